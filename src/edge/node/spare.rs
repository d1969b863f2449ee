//! Reserves space for the files that must be saved on a full disk too, since a restart would otherwise undo a removal or
//! a maintenance.
//!
//! Each such file has a spare with the same reserved space. On a full disk, the new contents go into the spare, and the
//! two swap their names. That frees no block, so a program that goes on filling the disk cannot take the space.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with};

use super::state_dir::unwritable;
use crate::edge::storage::files::write_whole;

const EXTENSION: &str = "spare";
/// Space for growth, beyond twice the file's size. Appended changes can double a file before it is replaced.
const GROWTH_BYTES: u64 = 64 << 10;

/// Replaces a file with a value in JSON, and syncs it.
pub(super) fn write_json(path: &Path, value: &impl serde::Serialize) -> Result<(), String> {
    let bytes = serde_json::to_vec(value).map_err(|error| error.to_string())?;
    let written = match write_whole(path, &bytes) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            write_through_spare(path, &bytes).map_err(|_| error)
        }
        written => written.map(|()| reserve(path)),
    };
    written.map_err(|error| unwritable("writing", path, &error))
}

/// Reserves the space of a file and of its spare, as far as the file system can. Returns nothing, because the file is
/// usable without it.
pub(super) fn reserve(path: &Path) {
    let Ok(meta) = fs::metadata(path) else { return };
    for path in [path, &path.with_extension(EXTENSION)] {
        let _ = open(path).map(|file| fallocate(file, FallocateFlags::KEEP_SIZE, 0, 2 * meta.len() + GROWTH_BYTES));
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn write_through_spare(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let spare = path.with_extension(EXTENSION);
    let swap = || Ok(renameat_with(CWD, &spare, CWD, path, RenameFlags::EXCHANGE)?);
    let sync_names = || File::open(path.parent().ok_or(ErrorKind::InvalidInput)?)?.sync_all();
    overwrite(&spare, bytes).and_then(|()| swap()).and_then(|()| sync_names())?;
    // The old contents have the tokens of removed instances.
    overwrite(&spare, b"")
}

/// Fills the rest of the file with line ends, because truncating it would give up its reserved space.
fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (mut file, mut padded) = (open(path)?, bytes.to_vec());
    padded.resize(bytes.len().max(file.metadata()?.len() as usize), b'\n');
    file.write_all(&padded).and_then(|()| file.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_through_the_spare_leaves_no_old_contents() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file.json");
        write_json(&path, &"a long secret").unwrap();
        for value in ["second", "3"] {
            write_through_spare(&path, format!("{value:?}").as_bytes()).unwrap();
            assert_eq!(serde_json::from_slice::<String>(&fs::read(&path).unwrap()).unwrap(), value);
            assert_eq!(fs::read_to_string(path.with_extension(EXTENSION)).unwrap().trim(), "");
        }
    }
}
