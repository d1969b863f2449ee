//! Decides which gossip key `holdfastd agent` uses: the one in `encrypt`, or the one from Consul's key ring.
//!
//! Consul 1.16.4 reads `encrypt` only while it has no key ring, so after `consul keyring` that setting has a retired
//! key. The first start therefore copies the ring's primary key into holdfast's directory, where it outlasts Consul's
//! files. From then on, the `encrypt` of that start stands for the copy, and any other `encrypt` replaces it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base64::Engine;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::server_dir::{AGENT_DIR, OWN_DIR};
use crate::base::secret::Token;
use crate::config::consul::FormerAgent;
use crate::edge::node::identity;
use crate::edge::storage::files::{DataFolder, SERVER_ID_FILE, read_whole, unusable, write_whole};

/// Consul's list of gossip keys, in JSON. The first is the primary key.
const KEYRING: &str = "serf/local.keyring";
/// The file in [`OWN_DIR`] that has the [`Inherited`] key, and the number of its format.
const INHERITED: &str = "gossip-key";
const FORMAT: u32 = 1;
/// An empty file in [`OWN_DIR`], which says that the server has run with a gossip key.
const HAD_KEY: &str = "had-gossip-key";
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The primary key of Consul's key ring, as holdfast first found it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Inherited {
    format: u32,
    /// The key, in hexadecimal.
    key: String,
    /// The [`fingerprint`] of the `encrypt` that the key has superseded, if there was one.
    superseded: Option<String>,
    /// Whether the last start used another key. A lost `encrypt` then must not bring this one back.
    is_replaced: bool,
}

impl std::fmt::Debug for Inherited {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Inherited(is_replaced: {})", self.is_replaced)
    }
}

/// The gossip key of a process, and what its data directory must remember of it.
#[derive(Clone, Debug, Default)]
pub(in crate::edge) struct GossipKey {
    /// The key in use, in hexadecimal; empty if there is none.
    pub(super) key: Token,
    /// Whether the directory has had a key, so that a server must not admit everybody without one.
    pub(super) had_key: bool,
    pub(super) warnings: Vec<String>,
    /// The contents of [`INHERITED`], if these must be written.
    unsaved: Option<Inherited>,
    /// Whether [`HAD_KEY`] must be written.
    is_unmarked: bool,
    /// Whether holdfast has run in the directory before.
    has_run: bool,
}

/// Returns a gossip key in hexadecimal, given its Base64.
pub(super) fn decode(text: &str) -> Option<String> {
    let bytes = base64::engine::general_purpose::STANDARD.decode(text.trim()).ok()?;
    [16, 24, 32].contains(&bytes.len()).then(|| hex::encode(bytes))
}

fn fingerprint(key: &str) -> String {
    hex::encode(digest(&SHA256, format!("holdfast: a superseded gossip key {key}").as_bytes()))
}

/// Returns the contents of a file, if it exists.
fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match read_whole(path, FILE_BYTES_MAX) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        read => read.map(Some),
    }
}

/// Returns the primary key of the key ring at `path`, if there is one.
fn primary_key(path: &Path) -> Result<Option<String>, String> {
    let unreadable = |why: &dyn std::fmt::Display| {
        format!(
            "{} may have Consul's present gossip key, but cannot be read ({why}): mend that, or move the file away and \
             give the key in encrypt",
            path.display()
        )
    };
    let Some(bytes) = read(path).map_err(|error| unreadable(&error))? else { return Ok(None) };
    let keys: Vec<String> = serde_json::from_slice(&bytes).unwrap_or_default();
    let primary = keys.into_iter().next().filter(|text| !text.is_empty());
    primary.map(|text| Some(decode(&text).unwrap_or(text))).ok_or_else(|| unreadable(&"it is no list of keys"))
}

impl Inherited {
    fn read(path: &Path) -> Result<Option<Inherited>, String> {
        let Some(bytes) = read(path).map_err(|error| unusable("reading", path, &error))? else { return Ok(None) };
        let found = serde_json::from_slice(&bytes).ok().filter(|it: &Inherited| it.format == FORMAT);
        let remedy = "give the present gossip key in encrypt, and delete the file";
        found.map(Some).ok_or_else(|| format!("{} is damaged or from a newer version; {remedy}", path.display()))
    }

    fn supersedes(&self, encrypt: &str) -> bool {
        self.superseded == Some(fingerprint(encrypt))
    }
}

impl GossipKey {
    /// Finds the key to use, given the one in `encrypt`. Changes nothing.
    ///
    /// # Errors
    /// The key depends on a file that cannot be read.
    pub(super) fn find(
        encrypt: Option<&str>,
        former: Option<&FormerAgent>,
        is_server: bool,
    ) -> Result<GossipKey, String> {
        let token = |key: Option<&str>| Token(key.unwrap_or_default().to_owned());
        let Some(FormerAgent { data_dir, persists_gossip_keys, .. }) = former else {
            return Ok(GossipKey { key: token(encrypt), ..GossipKey::default() });
        };
        let (own, ring_path) = (data_dir.join(OWN_DIR), data_dir.join(KEYRING));
        let has = |name: PathBuf| fs::symlink_metadata(own.join(name)).is_ok();
        let has_run = has(SERVER_ID_FILE.into()) || has(Path::new(AGENT_DIR).join(identity::FILE));
        let saved = Inherited::read(&own.join(INHERITED))?;
        let ring_counts = *persists_gossip_keys || encrypt.is_none();
        let takes_over = ring_counts && !has_run;
        let ring = match primary_key(&ring_path) {
            Err(why) if takes_over || (is_server && encrypt.is_none() && saved.is_none()) => return Err(why),
            found => found.ok().flatten(),
        };
        let mut inherited = match (ring.clone(), saved.clone()) {
            (Some(key), _) if takes_over => {
                let superseded = encrypt.filter(|encrypt| *encrypt != key).map(fingerprint);
                Some(Inherited { format: FORMAT, key, superseded, is_replaced: false })
            }
            // Without `encrypt`, a server has been using the ring's key, and a client none.
            (Some(key), None) => Some(Inherited { format: FORMAT, key, superseded: None, is_replaced: !is_server }),
            (_, saved) => saved,
        };
        let mut warnings = Vec::new();
        if let (Some(inherited), Some(encrypt)) = (&mut inherited, encrypt) {
            inherited.is_replaced = encrypt != inherited.key && !inherited.supersedes(encrypt);
            warnings.extend(inherited.supersedes(encrypt).then(|| {
                format!(
                    "encrypt is ignored, because the primary key in {} has superseded it: give that key to new servers \
                     and clients; if encrypt is the right key after all, move that file and {} away",
                    ring_path.display(),
                    own.join(INHERITED).display()
                )
            }));
        }
        let key = inherited.as_ref().filter(|it| !it.is_replaced).map(|it| it.key.as_str()).or(encrypt);
        if ring_counts && ring.is_some() && ring.as_deref() != key {
            warnings.push(format!(
                "the primary key in {} is not the gossip key in use: if it is the present one, give it to all servers \
                 and clients in encrypt; otherwise delete the file once you no longer need Consul",
                ring_path.display()
            ));
        }
        Ok(GossipKey {
            key: token(key),
            had_key: has(HAD_KEY.into()) || saved.is_some(),
            warnings,
            is_unmarked: is_server && key.is_some() && !has(HAD_KEY.into()),
            unsaved: inherited.filter(|it| Some(it) != saved.as_ref()),
            has_run,
        })
    }

    /// Stores what later starts must know of the key.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(in crate::edge) fn remember(&self, data_dir: &Path) -> Result<(), String> {
        let write = |name: &str, bytes: &[u8]| {
            let path = DataFolder::open(&data_dir.join(OWN_DIR))?.path().join(name);
            write_whole(&path, bytes).map_err(|error| unusable("writing", &path, &error))
        };
        if self.is_unmarked {
            write(HAD_KEY, b"")?;
        }
        let Some(inherited) = &self.unsaved else { return Ok(()) };
        match write(INHERITED, &serde_json::to_vec(inherited).map_err(|error| error.to_string())?) {
            // A full disk must not keep a member from starting. The same settings lead to the same key again.
            Err(why) if self.has_run => log::warn!("{why}"),
            written => written?,
        }
        Ok(())
    }
}
