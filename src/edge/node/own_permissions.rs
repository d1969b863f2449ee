//! The file in `node.state_dir` with the services that the agent's own token may publish.
//!
//! Without the file, an agent that has not reached a server since its start refuses new registrations.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::background_file::FileKind;
use crate::edge::sys::service_file;
use crate::wire::body::registration::OwnPermissions;

pub(super) const FILE: FileKind = FileKind {
    name: "permissions.json",
    warning: "after a restart, new registrations will fail until a server answers",
    write: super::renewals::replace,
};
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(flatten)]
    rights: OwnPermissions,
}

pub(super) fn to_bytes(rights: OwnPermissions) -> Vec<u8> {
    serde_json::to_vec(&Stored { format: FORMAT, rights }).unwrap_or_default()
}

/// Returns the stored permissions. An unusable file counts as absent.
pub(super) fn read(state_dir: &Path) -> Option<OwnPermissions> {
    let bytes = service_file::read(&state_dir.join(FILE.name), FILE_BYTES_MAX).ok()?;
    serde_json::from_slice(&bytes).ok().filter(|stored: &Stored| stored.format == FORMAT).map(|stored| stored.rights)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &[u8] = include_bytes!("../../../tests/released/node/permissions-1");

    #[test]
    fn format_1_is_read_and_a_damaged_file_counts_as_absent() {
        let folder = tempfile::tempdir().unwrap();
        let stored = |bytes: &[u8]| {
            (FILE.write)(&folder.path().join(FILE.name), bytes).unwrap();
            read(folder.path())
        };
        let rights = stored(FORMAT_1).unwrap();
        assert_eq!((rights.has_acls, &*rights.rules[0].name), (true, "web*"));
        assert_eq!(to_bytes(rights), FORMAT_1.trim_ascii_end());
        assert!(stored(&FORMAT_1[..20]).is_none());
        assert!(
            stored(&to_bytes(OwnPermissions { is_drained: true, ..OwnPermissions::default() })).unwrap().is_drained
        );
    }
}
