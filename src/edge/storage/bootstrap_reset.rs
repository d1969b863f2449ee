//! Reads the file `acl-bootstrap-reset`. An operator who lost the first management token writes into it the reset index
//! that a repeated bootstrap reported, and may then bootstrap again.
//!
//! The file is never written or removed here: once used, its index is stale. Source: Nomad `nomad/acl_endpoint.go`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Maximum number of bytes read, which is more than any index needs.
const FILE_BYTES_MAX: u64 = 64;

/// Possible locations of the reset file.
#[derive(Clone, Debug)]
pub struct BootstrapReset {
    places: [PathBuf; 2],
}

impl BootstrapReset {
    /// Looks for the file in `<data_dir>/server`, as Nomad does, and in `data_dir` itself.
    pub fn new(data_dir: &Path) -> BootstrapReset {
        const NAME: &str = "acl-bootstrap-reset";
        BootstrapReset { places: [data_dir.join("server").join(NAME), data_dir.join(NAME)] }
    }

    /// Returns the index from the first file that exists and holds a nonzero number.
    pub fn read(&self) -> Option<u64> {
        self.places.iter().find_map(|path| {
            let mut text = String::new();
            File::open(path).ok()?.take(FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
            text.trim().parse().ok().filter(|index| *index > 0)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_number_is_read_where_it_lies() {
        let folder = tempfile::tempdir().unwrap();
        let reset = BootstrapReset::new(folder.path());
        assert_eq!(reset.read(), None);
        let top = folder.path().join("acl-bootstrap-reset");
        for (text, number) in [
            ("15", Some(15)),
            (" 15\n", Some(15)),
            ("0", None),
            ("", None),
            ("-1", None),
            ("x", None),
            (&*"1".repeat(100), None),
        ] {
            fs::write(&top, text).unwrap();
            assert_eq!(reset.read(), number, "{text:?}");
        }
        fs::write(&top, "15").unwrap();
        fs::create_dir(folder.path().join("server")).unwrap();
        assert_eq!(reset.read(), Some(15));
        fs::write(folder.path().join("server/acl-bootstrap-reset"), "16").unwrap();
        assert_eq!(reset.read(), Some(16));
        fs::remove_file(&top).unwrap();
        fs::write(folder.path().join("server/acl-bootstrap-reset"), b"\xff").unwrap();
        assert_eq!(reset.read(), None);
    }
}
