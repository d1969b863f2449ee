//! The file in `node.state_dir` that keeps the services in maintenance across restarts.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::spare::{self, write_json};
use super::state_dir::read_stored;
use crate::base::service::Maintenance;

const FILE: &str = "maintenance.json";
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The contents of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Stored {
    format: u32,
    node_id: String,
    services: Vec<Maintenance>,
}

impl Stored {
    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// The file is unreadable, damaged or too new. Ignoring it would send traffic to services in maintenance.
    pub(super) fn read(state_dir: &Path) -> Result<Stored, String> {
        let parse = |bytes: &[u8]| serde_json::from_slice(bytes).ok().filter(|stored: &Stored| stored.format == FORMAT);
        let (path, remedy) = (state_dir.join(FILE), "delete it to end all maintenance");
        read_stored((&path, FILE_BYTES_MAX), parse, Some(Stored::default()), remedy).map(Option::unwrap_or_default)
    }

    /// Returns the orders for a node. A clone that has become a new node has none.
    pub(super) fn of(self, node_id: &str) -> Vec<Maintenance> {
        if self.node_id == node_id { self.services } else { Vec::new() }
    }
}

/// Replaces the file and syncs it.
pub(super) fn save(state_dir: &Path, node_id: String, services: Vec<Maintenance>) -> Result<(), String> {
    write_json(&state_dir.join(FILE), &Stored { format: FORMAT, node_id, services })
}

/// Reserves the file's space. A missing file is created, since the first maintenance may begin on a full disk.
pub(super) fn reserve(state_dir: &Path, node_id: &str) {
    let path = state_dir.join(FILE);
    if matches!(path.try_exists(), Ok(false)) {
        let _ = save(state_dir, node_id.to_owned(), Vec::new());
    }
    spare::reserve(&path);
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str =
        r#"{"format":1,"node_id":"n","services":[{"namespace":"a","name":"b","port":1,"reason":"c"}]}"#;

    #[test]
    fn format_1_is_read_for_its_own_node_only() {
        let folder = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            std::fs::write(folder.path().join(FILE), text).unwrap();
            Stored::read(folder.path())
        };
        let order = Maintenance {
            namespace: "a".into(),
            name: "b".into(),
            port: 1,
            reason: "c".into(),
            is_of_program: false,
            id: None,
        };
        assert_eq!(["n", "clone"].map(|id| read(FORMAT_1).unwrap().of(id)), [vec![order], vec![]]);
        assert_eq!(read("").unwrap().of("n"), []);
        for text in ["{", &FORMAT_1.replacen('1', "2", 1)] {
            assert!(read(text).unwrap_err().contains("maintenance.json is damaged or from a newer version"));
        }
    }
}
