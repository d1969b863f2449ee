//! Opens the files in a service's directories, which its user controls and which commands also read as root.
//!
//! That user must not make root wait at a pipe, read a device, or read a file that the user may not read.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::as_user::as_user;
use super::service_user::{USERS, id_of, of_owner};

/// The users that the package creates.
const PACKAGED_USERS: [&str; 2] = ["holdfast", "holdfast-relay"];

/// Opens a regular file for reading. Root follows a link only to a file that the owners of the link and of its directory
/// may read.
///
/// # Errors
/// Any I/O error, or the file is not regular, or the link is refused.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    match open_regular(path) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::LOOP) => {
            let real = fs::canonicalize(path)?;
            // The directory may itself be a link, to one of root's in which everybody can make links.
            let owners = [fs::metadata(folder_of(path))?, fs::symlink_metadata(path)?];
            if geteuid().is_root() && !owners.iter().all(|owner| of_owner(owner).may_read(&real)) {
                let text = "it is a link to a file that the link's or the directory's owner may not read";
                return Err(io::Error::new(ErrorKind::InvalidInput, text));
            }
            // Opening a device can have effects.
            if real.is_file() { open_regular(&real) } else { Err(not_regular()) }
        }
        opened => opened,
    }
}

/// Like [`open`], but follows no link.
///
/// # Errors
/// Any I/O error, or the path is not that of a regular file.
pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let kind = file.metadata()?.file_type();
    if kind.is_dir() {
        return Err(Errno::ISDIR.into());
    }
    if kind.is_file() { Ok(file) } else { Err(not_regular()) }
}

fn not_regular() -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, "it is not a regular file")
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Reads at most `bytes_max` bytes from the start of a file.
///
/// # Errors
/// As [`open`].
pub(crate) fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether this process is root's, and a file is in a directory of one of the package's users.
pub(crate) fn is_in_packaged_folder(path: &Path) -> bool {
    let is_packaged = |uid| PACKAGED_USERS.iter().any(|name| id_of(USERS, name) == Some(uid));
    geteuid().is_root() && fs::metadata(folder_of(path)).is_ok_and(|meta| meta.uid() != 0 && is_packaged(meta.uid()))
}

/// Runs `work` as the owner of a directory. It runs as the caller if that is not root, or if the owner cannot reach the
/// directory, as with a copy in root's home.
///
/// # Errors
/// `work` has failed.
pub(crate) fn as_owner<T: Send>(dir: &Path, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
    let owner = fs::metadata(dir).ok().filter(|meta| geteuid().is_root() && meta.uid() != 0);
    let reaches = |user: &(u32, u32)| as_user(Some(*user), &[], || Ok(dir.exists())) == Ok(true);
    as_user(owner.map(|meta| (meta.uid(), meta.gid())).filter(reaches), &[], work)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    use rustix::fs::{CWD, FileType, mknodat};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn root_reads_only_regular_files_that_the_directorys_owner_may_read() {
        assert!(geteuid().is_root(), "SKIP: needs root");
        let parent = tempfile::tempdir().unwrap();
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        let [data, outside] = ["data", "outside"].map(|name| parent.path().join(name));
        set(parent.path(), 0o755);
        fs::create_dir(&data).unwrap();
        chown(&data, Some(54_321), Some(54_321)).unwrap();
        fs::write(&outside, "12345").unwrap();
        symlink(&outside, data.join("link")).unwrap();
        mknodat(CWD, data.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();

        set(&outside, 0o644);
        assert_eq!(read(&data.join("link"), 3).unwrap(), b"123");
        assert!(open_regular(&data.join("link")).is_err());
        set(&outside, 0o600);
        for name in ["link", "pipe"] {
            assert_eq!(open(&data.join(name)).unwrap_err().kind(), ErrorKind::InvalidInput, "{name}");
        }
        assert_eq!(as_owner(&data, || Ok(fs::write(data.join("link"), "").is_err())), Ok(true));
    }
}
