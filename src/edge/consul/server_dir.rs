//! Looks into the data directory of `holdfastd agent`, which Consul may have used before.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::edge::storage::files::{DataFolder, SERVER_ID_FILE, read_whole, unusable, write_whole};

/// The directory of holdfast's data in Consul's.
pub(super) const OWN_DIR: &str = "holdfast";
/// The files or directories in which a Consul server keeps its log.
const RAFT_DATA: [&str; 2] = ["raft/raft.db", "raft/wal"];
/// Consul's list of gossip keys, in JSON, and the most bytes that are read of it.
const KEYRING: &str = "serf/local.keyring";
const KEYRING_BYTES_MAX: u64 = 64 * 1024;
/// An empty file in [`OWN_DIR`], which says that the server has run with a gossip key.
const HAD_KEY: &str = "had-gossip-key";

/// Refuses to start a new server beside the data of one of Consul's, whose clients would find no keys.
///
/// # Errors
/// The message, with the remedies.
pub(in crate::edge) fn check_no_consul_data(data_dir: &Path) -> Result<(), String> {
    if data_dir.join(OWN_DIR).join(SERVER_ID_FILE).exists() {
        return Ok(());
    }
    // A directory that this user cannot search may have such data too.
    let found = RAFT_DATA.iter().map(|name| data_dir.join(name)).find(|path| !matches!(path.try_exists(), Ok(false)));
    let Some(found) = found else { return Ok(()) };
    Err(format!(
        "{} is the data of a Consul server, which holdfast cannot read, so this server would start without its keys. \
         Start the old image and save them with \"consul kv export >keys.json\". Then start this server with \
         \"--set consul.start_empty=true\" and run \"consul kv import - <keys.json\". Consul's files stay as they are",
        found.display()
    ))
}

/// Returns the gossip key that Consul has stored. Consul needs `encrypt` only at its first start.
///
/// # Errors
/// There may be a key, but it cannot be read.
pub(super) fn stored_gossip_key(data_dir: &Path) -> Result<Option<String>, String> {
    let path = data_dir.join(KEYRING);
    let keys = match read_whole(&path, KEYRING_BYTES_MAX) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        read => read.ok().and_then(|bytes| serde_json::from_slice::<Vec<String>>(&bytes).ok()),
    };
    let unreadable =
        || format!("{} may have Consul's gossip key, but cannot be read: give the key in encrypt", path.display());
    keys.and_then(|keys| keys.into_iter().next()).map(Some).ok_or_else(unreadable)
}

/// Whether the server has run with a gossip key, so that it must not admit everybody without one.
pub(super) fn had_gossip_key(data_dir: &Path) -> bool {
    fs::symlink_metadata(data_dir.join(OWN_DIR).join(HAD_KEY)).is_ok()
}

/// Records that the server runs with a gossip key.
///
/// # Errors
/// The directory cannot be written.
pub(in crate::edge) fn remember_gossip_key(data_dir: &Path) -> Result<(), String> {
    if had_gossip_key(data_dir) {
        return Ok(());
    }
    let path = DataFolder::open(&data_dir.join(OWN_DIR))?.path().join(HAD_KEY);
    write_whole(&path, b"").map_err(|error| unusable("writing", &path, &error))
}
