//! The file in `node.state_dir` with the time at which each TTL check was last renewed.
//!
//! The file is written too often to be synced. If it is lost, a start knows only an earlier renewal, and so may take a
//! check for critical until its program renews it, but never a dead one for passing.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::background_file::FileKind;
use crate::edge::sys::service_file;

pub(super) const FILE: FileKind = FileKind {
    name: "renewals.json",
    warning: "after a restart, TTL checks may be critical until they are renewed",
    write: replace,
};
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    /// Milliseconds since the Unix epoch, by the ID of the check.
    checks: BTreeMap<String, i64>,
}

pub(super) fn to_bytes(checks: BTreeMap<String, i64>) -> Vec<u8> {
    serde_json::to_vec(&Stored { format: FORMAT, checks }).unwrap_or_default()
}

/// Returns the stored times. An unusable file counts as empty.
pub(super) fn read(state_dir: &Path) -> BTreeMap<String, i64> {
    let bytes = service_file::read(&state_dir.join(FILE.name), FILE_BYTES_MAX).unwrap_or_default();
    let stored = serde_json::from_slice(&bytes).ok().filter(|stored: &Stored| stored.format == FORMAT);
    stored.map(|stored| stored.checks).unwrap_or_default()
}

pub(super) fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let beside = path.with_extension("new");
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?.write_all(contents)?;
    fs::rename(&beside, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &[u8] = include_bytes!("../../../tests/released/node/renewals-1");

    #[test]
    fn format_1_is_read_and_a_damaged_file_counts_as_empty() {
        let folder = tempfile::tempdir().unwrap();
        let stored = |bytes: &[u8]| {
            replace(&folder.path().join(FILE.name), bytes).unwrap();
            read(folder.path())
        };
        let times = stored(FORMAT_1);
        assert_eq!(times, [("service:vault".to_owned(), 1_798_000_000_000)].into());
        assert_eq!(to_bytes(times), FORMAT_1.trim_ascii_end());
        assert!(stored(&FORMAT_1[..20]).is_empty());
    }
}
