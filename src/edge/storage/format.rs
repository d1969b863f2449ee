//! The format version of a data directory, stored in `<data_dir>/format` as a number and a newline.
//!
//! The version is raised when a build writes data that an earlier one would misread. A directory without the file has
//! version 1. A build opens every version up to its own, and never touches a later one.

use std::path::Path;

use super::direct_read;
use super::files::{unusable, write_whole};

/// The format version that this build writes.
pub(crate) const DATA_FORMAT: u32 = 1;
/// Version of a directory that has no format file.
const FIRST: u32 = 1;
const FORMAT_FILE: &str = "format";
/// Maximum size of a valid format file, in bytes.
const FILE_BYTES_MAX: u64 = 64;

/// Checks that this build supports a data directory's format, without changing anything. A missing directory passes.
///
/// # Errors
/// The format is newer, or its file cannot be read. The message names the directory or the file.
pub(crate) fn check(data_dir: &Path) -> Result<(), String> {
    read(data_dir).map(drop)
}

/// Runs [`check`], then writes the format file if there is none.
///
/// # Errors
/// As [`check`], or the file cannot be written.
pub(crate) fn check_and_mark(data_dir: &Path) -> Result<(), String> {
    if read(data_dir)?.is_some() {
        return Ok(());
    }
    let path = data_dir.join(FORMAT_FILE);
    write_whole(&path, format!("{DATA_FORMAT}\n").as_bytes()).map_err(|error| unusable("writing", &path, &error))
}

/// Reads and checks the version. Returns `None` if there is no format file.
fn read(data_dir: &Path) -> Result<Option<u32>, String> {
    let path = data_dir.join(FORMAT_FILE);
    let damaged = || {
        format!(
            "{}: it holds no number of a format: it is damaged. Write the number into it that the version has which used \
             the directory last (holdfastd --version), {DATA_FORMAT} for this one",
            path.display()
        )
    };
    let Some(text) = direct_read::read_small(&path, FILE_BYTES_MAX, damaged)? else { return Ok(None) };
    let version: u32 = std::str::from_utf8(&text).ok().and_then(|text| text.trim().parse().ok()).ok_or_else(damaged)?;
    match version {
        0 => Err(damaged()),
        FIRST..=DATA_FORMAT => Ok(Some(version)),
        _ => Err(format!(
            "the data directory {} is of format {version}, and this build knows up to {DATA_FORMAT}: a later version \
             of holdfastd wrote it",
            data_dir.display()
        )),
    }
}

/// Whether a server has opened this directory.
pub(super) fn is_marked(data_dir: &Path) -> bool {
    data_dir.join(FORMAT_FILE).exists()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    // R6.20
    #[test]
    fn a_directory_is_marked_once_and_a_later_one_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let (dir, file) = (folder.path(), folder.path().join("format"));
        check(&dir.join("not/there")).unwrap();
        check(dir).unwrap();
        assert!(!file.exists());
        check_and_mark(dir).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "1\n");
        check_and_mark(dir).unwrap();
        fs::write(&file, "2\n").unwrap();
        for refusal in [check(dir), check_and_mark(dir)] {
            let refusal = refusal.unwrap_err();
            assert!(
                refusal.starts_with(&format!("the data directory {} is of format 2, and", dir.display())),
                "{refusal}"
            );
        }
        assert_eq!(fs::read_to_string(&file).unwrap(), "2\n");
        for wrong in ["", "one", "-1", "0", "99999999999", &"1".repeat(100)] {
            fs::write(&file, wrong).unwrap();
            assert!(check(dir).is_err(), "{wrong}");
        }
    }
}
