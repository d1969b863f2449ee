//! Reads and writes `<data_dir>/cluster.json`, a server's persistent cluster metadata. The file is small, and is
//! written rarely and atomically.
//!
//! The file records which cluster the server may join and which bootstrap set it has committed to. A damaged file is
//! therefore rejected: a guess could split one cluster into two. The checksum catches damage that is still valid JSON.
//!
//! Three fields of [`ClusterFile`] are marker files beside it, so that an operator can clear them by deleting a file.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::crc32c::crc32c;
use crate::consensus::Recovered;
use crate::consensus::raft::stored_members::Members;
use crate::server::io::ClusterFile;

use super::files::{sync_folder, unusable, write_whole};
use super::{direct_read, log_store};

/// The file's name.
const FILE: &str = "cluster.json";
/// Marker of a server that was refused as a duplicate. It contains the reason.
const DUPLICATE_FILE: &str = "duplicate";
/// Marker of a server that has lost acknowledged entries. It contains the index of the last.
const LOST_FILE: &str = "lost-entries";
/// Marker of a server that has moved. It contains [`ADDRESSES_FORMAT`] and the server's addresses, one to a line.
const ADDRESSES_FILE: &str = "addresses";
const ADDRESSES_FORMAT: &str = "format 1";
/// Version of the format.
const VERSION: u64 = 1;
/// Maximum size of a valid file, in bytes.
const BYTES_MAX: u64 = 1024 * 1024;

/// The file's content.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    version: u64,
    cluster_id: String,
    founders: Vec<String>,
    known: BTreeMap<String, String>,
    /// CRC-32C of the other fields, as computed by [`sum`].
    sum: u32,
}

fn path_of(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

/// Computes the checksum. Each string is prefixed with its length, so that bytes cannot move between fields unnoticed.
fn sum(content: &Content) -> u32 {
    let mut bytes = Vec::new();
    let mut add = |text: &str| {
        bytes.extend_from_slice(&(text.len() as u64).to_be_bytes());
        bytes.extend_from_slice(text.as_bytes());
    };
    add(&content.version.to_string());
    add(&content.cluster_id);
    add(&content.founders.len().to_string());
    content.founders.iter().for_each(|id| add(id));
    for (id, address) in &content.known {
        add(id);
        add(address);
    }
    crc32c(&bytes)
}

/// Logs a warning if the file is missing although the cluster has other members. A single server never has it.
pub(crate) fn warn_if_lost(data_dir: &Path, recovered: &Recovered) {
    if is_lost(data_dir, recovered) {
        // The other servers supply the cluster ID. This one will not bootstrap, because its log is not empty.
        let path = path_of(data_dir);
        log::warn!("{} is missing: this server restores it from the other servers", path.display());
    }
}

fn is_lost(data_dir: &Path, recovered: &Recovered) -> bool {
    // An unreadable log is reported when the replica starts.
    let members = Members::of(recovered).unwrap_or_default();
    members.voters.len() + members.learners.len() > 1 && !path_of(data_dir).exists()
}

/// Reads the file. Returns empty metadata if it does not exist.
///
/// # Errors
/// The file is damaged or unreadable. The message names the file and the remedy.
pub(crate) fn read(data_dir: &Path) -> Result<ClusterFile, String> {
    // A marker counts whatever it contains.
    let duplicate = read_marker(data_dir, DUPLICATE_FILE)?;
    let duplicate = duplicate.map(|text| if text.is_empty() { "this server is a duplicate".to_owned() } else { text });
    let lost_entries = read_marker(data_dir, LOST_FILE)?.map_or(0, |text| text.parse().unwrap_or(0).max(1));
    let addresses = read_marker(data_dir, ADDRESSES_FILE)?.unwrap_or_default();
    let addresses = addresses.strip_prefix(ADDRESSES_FORMAT).unwrap_or_default();
    let addresses = addresses.split_whitespace().map(str::to_owned).collect();
    Ok(ClusterFile { duplicate: duplicate.unwrap_or_default(), lost_entries, addresses, ..read_json(data_dir)? })
}

/// Reads the file at the start of a Raft server, before its log is opened. If the server has had peers and its log is
/// gone, records that it has lost entries.
///
/// # Errors
/// As [`read`] and [`keep`].
pub(in crate::edge) fn read_and_check_log(data_dir: &Path) -> Result<ClusterFile, String> {
    let mut file = read(data_dir)?;
    if !file.known.is_empty() && file.lost_entries == 0 && !log_store::has_files(data_dir) {
        log::error!(
            "the log is gone, so this server does not vote until it has the entries again: path={}",
            data_dir.join(log_store::FOLDER).display()
        );
        file.lost_entries = 1;
        keep(data_dir, &file)?;
    }
    Ok(file)
}

fn read_marker(data_dir: &Path, name: &str) -> Result<Option<String>, String> {
    let bytes = direct_read::read_if_present(&data_dir.join(name))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned()))
}

/// Writes a marker durably, or removes it if `text` is empty.
fn keep_marker(data_dir: &Path, name: &str, text: &str) -> Result<(), String> {
    let path = data_dir.join(name);
    if !text.is_empty() {
        return write_whole(&path, format!("{text}\n").as_bytes()).map_err(|error| unusable("writing", &path, &error));
    }
    match fs::remove_file(&path) {
        Ok(()) => sync_folder(data_dir),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(unusable("removing", &path, &error)),
    }
}

fn read_json(data_dir: &Path) -> Result<ClusterFile, String> {
    let path = path_of(data_dir);
    let damaged = |what: &str| {
        format!(
            "{} is damaged: {what}. Put back a copy of it; or, if the other servers are well, have them remove this one, \
             move the data directory away and start it again as a new server",
            path.display()
        )
    };
    let bytes = direct_read::read_small(&path, BYTES_MAX, || damaged("it is too large"))?;
    let Some(bytes) = bytes else { return Ok(ClusterFile::default()) };
    let content: Content = serde_json::from_slice(&bytes).map_err(|error| damaged(&error.to_string()))?;
    if content.version != VERSION {
        return Err(damaged(&format!("its version {} is unknown to this build", content.version)));
    }
    if content.sum != sum(&content) {
        return Err(damaged("its checksum is another"));
    }
    Ok(ClusterFile {
        cluster_id: content.cluster_id,
        founders: content.founders,
        known: content.known.into_iter().collect(),
        ..ClusterFile::default()
    })
}

/// Writes the file atomically and durably.
///
/// # Errors
/// The write failed. The message names the file.
pub(crate) fn keep(data_dir: &Path, file: &ClusterFile) -> Result<(), String> {
    let path = path_of(data_dir);
    let mut content = Content {
        version: VERSION,
        cluster_id: file.cluster_id.clone(),
        founders: file.founders.clone(),
        known: file.known.iter().cloned().collect(),
        sum: 0,
    };
    content.sum = sum(&content);
    let mut text = serde_json::to_string_pretty(&content).map_err(|error| format!("{}: {error}", path.display()))?;
    text.push('\n');
    // The markers come last: recovery clears them only once the server belongs to a new cluster.
    write_whole(&path, text.as_bytes()).map_err(|error| unusable("writing", &path, &error))?;
    keep_marker(data_dir, DUPLICATE_FILE, &file.duplicate)?;
    let addresses = (!file.addresses.is_empty()).then(|| format!("{ADDRESSES_FORMAT}\n{}", file.addresses.join("\n")));
    keep_marker(data_dir, ADDRESSES_FILE, &addresses.unwrap_or_default())?;
    keep_marker(data_dir, LOST_FILE, &if file.lost_entries > 0 { file.lost_entries.to_string() } else { String::new() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::ReplicaId;
    use crate::consensus::SnapshotMeta;
    use crate::state::State;

    fn sample() -> ClusterFile {
        ClusterFile {
            cluster_id: "0a-1b".to_owned(),
            founders: vec!["a".to_owned(), "b".to_owned(), "c".to_owned()],
            known: vec![("a".to_owned(), "10.0.0.1:4647".to_owned()), ("b".to_owned(), "hf2:4647".to_owned())],
            ..ClusterFile::default()
        }
    }

    #[test]
    fn cluster_file_round_trips() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(folder.path()), Ok(ClusterFile::default()));
        let addresses = vec!["10.0.0.1:4647".to_owned(), "[fd00::2]:4647".to_owned()];
        fs::write(folder.path().join("addresses"), include_bytes!("../../../tests/released/addresses-1")).unwrap();
        assert_eq!(read(folder.path()).unwrap().addresses, addresses);
        let marked = ClusterFile { duplicate: "a copy".to_owned(), lost_entries: 7, addresses, ..sample() };
        for file in [sample(), ClusterFile::default(), marked, sample()] {
            keep(folder.path(), &file).unwrap();
            assert_eq!(read(folder.path()), Ok(file));
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "nothing is left beside it");
    }

    // R8.20 and the rules of bootstrap rest on this file.
    #[test]
    fn damaged_cluster_file_is_refused() {
        // In memory: each read syncs first.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        keep(folder.path(), &sample()).unwrap();
        let path = folder.path().join("cluster.json");
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            fs::write(&path, &damaged).unwrap();
            // White space may become other white space; what it says may not change.
            match read(folder.path()) {
                Ok(file) => assert_eq!(file, sample(), "byte {at}"),
                Err(why) => assert!(why.contains("cluster.json is damaged") && why.contains("Put back"), "{why}"),
            }
            fs::write(&path, &whole[..at]).unwrap();
            if at + 1 < whole.len() {
                assert!(read(folder.path()).is_err(), "{at} bytes");
            }
        }
    }

    #[test]
    fn missing_cluster_file_counts_as_lost_only_with_other_members() {
        let folder = tempfile::tempdir().unwrap();
        let with = |voters: &[u64], learners: &[u64]| {
            let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect();
            let meta = SnapshotMeta { voters: ids(voters), learners: ids(learners), ..SnapshotMeta::default() };
            Recovered { snapshot: Some((meta, State::new())), ..Recovered::default() }
        };
        assert!(!is_lost(folder.path(), &Recovered::default()));
        assert!(!is_lost(folder.path(), &with(&[7], &[])));
        for members in [with(&[7, 8], &[]), with(&[7], &[8])] {
            assert!(is_lost(folder.path(), &members));
        }
        keep(folder.path(), &sample()).unwrap();
        assert!(!is_lost(folder.path(), &with(&[7, 8], &[])));
    }

    #[test]
    fn an_unknown_version_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let text = r#"{"version":2,"cluster_id":"","founders":[],"known":{},"sum":0}"#;
        fs::write(folder.path().join("cluster.json"), text).unwrap();
        assert!(read(folder.path()).unwrap_err().contains("version 2 is unknown"));
    }
}
