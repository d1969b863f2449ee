//! Looks into the data directory of `holdfastd agent`, which Consul may have used before.

use std::path::Path;

use crate::edge::storage::files::SERVER_ID_FILE;

/// The directory of holdfast's data in Consul's.
pub(super) const OWN_DIR: &str = "holdfast";
/// The directory of the agent's state in [`OWN_DIR`].
pub(in crate::edge) const AGENT_DIR: &str = "agent";
/// The files or directories in which a Consul server keeps its log.
const RAFT_DATA: [&str; 2] = ["raft/raft.db", "raft/wal"];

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
