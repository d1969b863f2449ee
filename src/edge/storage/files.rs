//! Basic operations on the data directory: creating it, the server ID, atomic writes, and error messages for files that
//! are inaccessible, missing or damaged.
//!
//! Everything in it is private to its owner (0700 and 0600). The directory is locked where the log is opened.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::log_store::{FOLDER, LOCK_PAUSE, LOCK_TRIES};
use super::{direct_read, format};
use crate::base::size::read_within;
use crate::edge::sys::{advice, entropy, service_file};

/// The file with the server's id.
pub(crate) const SERVER_ID_FILE: &str = "server-id";
/// A server's id is a UUID.
const SERVER_ID_BYTES: usize = 36;
/// Remedy for a data directory that has lost data. An old copy will not do: it may lack what the server has promised
/// since.
pub(crate) const START_ANEW: &str = "If the other servers of the cluster are well, have them remove this one, move the \
     data directory away and start it again as a new server; if it is the only one, move the data directory away and \
     restore a backup: see holdfast-backup(7)";

/// The data folder.
#[derive(Debug)]
pub(crate) struct DataFolder {
    path: PathBuf,
    /// Whether the directory is removed on drop (`--dev`).
    temporary: bool,
}

impl DataFolder {
    /// Opens a directory, creating it and its parents if necessary.
    ///
    /// # Errors
    /// The directory cannot be created, or its format is newer than this build knows. The message names the path.
    pub(crate) fn open(path: &Path) -> Result<DataFolder, String> {
        make_private_folder(path).map_err(|error| unusable("data_dir", path, &error))?;
        // Make the directory's entries durable before anything depends on them.
        sync_folder(path)?;
        format::check(path)?;
        Ok(DataFolder { path: path.to_owned(), temporary: false })
    }

    /// Creates a temporary directory, which is removed on drop.
    ///
    /// # Errors
    /// As [`DataFolder::open`].
    pub(crate) fn temporary() -> Result<DataFolder, String> {
        let path = std::env::temp_dir().join(format!("holdfast-dev-{}", entropy::uuid()?));
        // Not recursive: a folder that is there already is somebody else's.
        let made = DirBuilder::new().mode(0o700).create(&path);
        made.map_err(|error| format!("temporary data directory {}: {error}", path.display()))?;
        Ok(DataFolder { path, temporary: true })
    }

    /// Returns the directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns this server's ID, which is generated and stored at the first start.
    ///
    /// # Errors
    /// The file is damaged, inaccessible, or missing beside an existing log. The message names it.
    pub(crate) fn server_id(&self) -> Result<String, String> {
        let path = self.path.join(SERVER_ID_FILE);
        match direct_read::read_text(&path) {
            Ok(text) => {
                let id = text.trim();
                let fits = id.len() == SERVER_ID_BYTES && id.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-');
                if fits { Ok(id.to_owned()) } else { Err(damaged_id(&path, "it holds no UUID")) }
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(damaged_id(&path, "it holds no UUID")),
            // With another id it would be a stranger to the group that its own log knows.
            Err(error) if error.kind() == ErrorKind::NotFound && self.path.join(FOLDER).exists() => Err(format!(
                "{} is missing, but the directory has the data of a server: {PUT_ID_BACK}. {START_ANEW}",
                path.display()
            )),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let id = entropy::uuid()?;
                write_whole(&path, format!("{id}\n").as_bytes()).map_err(|error| unusable("writing", &path, &error))?;
                Ok(id)
            }
            Err(error) => Err(unusable("reading", &path, &error)),
        }
    }
}

/// Remedy for a lost server ID. The ID never changes, so a copy of any age will do.
const PUT_ID_BACK: &str = "put back a copy of the file, of any age";

fn damaged_id(path: &Path, what: &str) -> String {
    format!("{} is damaged: {what}; {PUT_ID_BACK}. {START_ANEW}", path.display())
}

impl Drop for DataFolder {
    fn drop(&mut self) {
        if self.temporary
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            log::warn!("temporary data directory not removed: path={} error=\"{error}\"", self.path.display());
        }
    }
}

/// Formats an I/O error for an operator: the operation, the path, the cause and, for a permission error, the remedy.
/// Missing files are reported by callers, which know what their absence means.
pub(crate) fn unusable(doing: &str, path: &Path, error: &io::Error) -> String {
    if error.kind() != ErrorKind::PermissionDenied {
        return format!("{doing} {}: {error}", path.display());
    }
    let user = rustix::process::geteuid().as_raw();
    format!(
        "{doing} {}: {error}. This process runs as user {user}. If the permissions allow it, look in the system's log \
         for a denial by AppArmor or SELinux; otherwise {}",
        path.display(),
        advice::give_to(&user.to_string(), path)
    )
}

/// Creates a directory and its parents with mode 0700, unless they exist. The directory entry of each is durable on
/// return.
///
/// # Errors
/// Any I/O error.
pub(crate) fn make_private_folder(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|folder| !folder.as_os_str().is_empty() && !folder.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    // Also of one that was there: the process that made it may have ended before it was synced.
    path.ancestors().take(missing.max(1)).try_for_each(sync_name)
}

/// Makes a directory's own entry durable by syncing its parent.
///
/// # Errors
/// Any I/O error.
pub(crate) fn sync_name(folder: &Path) -> io::Result<()> {
    let Some(above) = folder.parent() else { return Ok(()) };
    match File::open(if above.as_os_str().is_empty() { Path::new(".") } else { above }) {
        Ok(above) => sync(&above),
        // The parent may be searchable but not readable. File systems sync a new directory's entry with the directory.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => sync(&File::open(folder)?),
        Err(error) => Err(error),
    }
}

/// Syncs an open file. Succeeds on read-only file systems, such as images, which neither support nor need a sync.
///
/// # Errors
/// Any other I/O error.
pub(crate) fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        done => done,
    }
}

/// Syncs a directory, which makes its entries durable.
///
/// # Errors
/// Any I/O error. The message names the directory.
pub(crate) fn sync_folder(folder: &Path) -> Result<(), String> {
    let synced = File::open(folder).and_then(|open| sync(&open));
    synced.map_err(|error| unusable("syncing the directory", folder, &error))
}

/// Removes a file and syncs its directory. The error names the path.
pub(super) fn remove_durably(path: &Path) -> Result<(), String> {
    fs::remove_file(path).map_err(|error| unusable("removing", path, &error))?;
    path.parent().map_or(Ok(()), sync_folder)
}

/// Replaces a file atomically and durably: writes a temporary file with mode 0600, syncs and renames it, then syncs the
/// directory.
///
/// # Errors
/// Any I/O error. The file is unchanged unless only the last sync failed.
pub(crate) fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let beside = path.with_extension("new");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&beside, path));
    if let Err(error) = written {
        // The error to tell is the first one; a file that is left beside is overwritten by the next try.
        let _ = fs::remove_file(&beside);
        return Err(error);
    }
    File::open(folder)?.sync_all()
}

/// Reads the ID in a data directory, which a server may be using. The text is not checked.
///
/// # Errors
/// As [`service_file::open`].
pub(crate) fn read_server_id(data_dir: &Path) -> io::Result<String> {
    let bytes = service_file::read(&data_dir.join(SERVER_ID_FILE), 2 * SERVER_ID_BYTES as u64)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Reads at most `bytes_max` bytes from the start of a file or a pipe that the user or the configuration names.
pub(crate) fn read_start(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    if service_file::is_in_packaged_folder(path) {
        return service_file::read(path, bytes_max);
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Like [`read_start`], but fails if the file has more than `bytes_max` bytes.
pub(crate) fn read_whole(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_within(read_start(path, bytes_max + 1)?.as_slice(), bytes_max)
}

/// Returns the paths in a directory, in no particular order. The error names the directory.
pub(in crate::edge) fn list_folder(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let paths = fs::read_dir(folder).and_then(|listing| listing.map(|entry| Ok(entry?.path())).collect());
    paths.map_err(|error| unusable("listing", folder, &error))
}

/// Takes a non-blocking lock, which an exiting process or a child that has not yet called `exec` may hold briefly.
pub(in crate::edge) fn lock_with_retries(file: &File, operation: FlockOperation) -> Result<(), Errno> {
    for _ in 1..LOCK_TRIES {
        match flock(file, operation) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(LOCK_PAUSE),
            other => return other,
        }
    }
    flock(file, operation)
}

/// Returns the bytes available to this process on the file system of `path`, or `None` if that is unknown.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let found = rustix::fs::statvfs(path).ok()?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Returns the number of files that this process can still create on the file system of `path`. Returns `None` if that
/// is unknown or has no limit, as with btrfs.
pub(in crate::edge) fn free_inodes(path: &Path) -> Option<u64> {
    rustix::fs::statvfs(path).ok().filter(|found| found.f_files > 0).map(|found| found.f_favail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn a_folder_is_made_for_its_owner() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        DataFolder::open(&path).unwrap();
        assert_eq!(mode(&path), 0o700);
        fs::write(path.join("file"), "").unwrap();
        let error = DataFolder::open(&path.join("file/c")).unwrap_err();
        assert!(error.starts_with(&format!("data_dir {}/file/c: ", path.display())), "{error}");
    }

    #[test]
    fn the_id_is_made_once() {
        let parent = tempfile::tempdir().unwrap();
        let folder = DataFolder::open(parent.path()).unwrap();
        let id = folder.server_id().unwrap();
        assert_eq!(folder.server_id().unwrap(), id);
        assert_eq!(mode(&parent.path().join("server-id")), 0o600);
        fs::write(parent.path().join("server-id"), "no id").unwrap();
        let error = folder.server_id().unwrap_err();
        assert!(error.contains("server-id is damaged: it holds no UUID; put back a copy"), "{error}");
    }

    #[test]
    fn missing_server_id_is_not_recreated_beside_a_log() {
        let parent = tempfile::tempdir().unwrap();
        let folder = DataFolder::open(parent.path()).unwrap();
        folder.server_id().unwrap();
        fs::create_dir(parent.path().join("raft")).unwrap();
        folder.server_id().unwrap();
        let file = parent.path().join("server-id");
        fs::remove_file(&file).unwrap();
        let error = folder.server_id().unwrap_err();
        assert!(error.starts_with(&format!("{} is missing, but", file.display())), "{error}");
        assert!(!file.exists());
    }

    #[test]
    fn permission_error_includes_a_remedy() {
        let message = |kind: ErrorKind| unusable("reading", Path::new("/data/file"), &io::Error::from(kind));
        let denied = message(ErrorKind::PermissionDenied);
        assert!(denied.starts_with("reading /data/file: permission denied. This process runs as user "), "{denied}");
        assert!(denied.contains("SELinux; otherwise ") && !denied.contains("chown"), "{denied}");
        assert_eq!(message(ErrorKind::StorageFull), "reading /data/file: no storage space");
    }

    #[test]
    fn temporary_folder_is_removed_on_drop() {
        let folder = DataFolder::temporary().unwrap();
        let path = folder.path().to_owned();
        fs::write(path.join("file"), "x").unwrap();
        assert_eq!(mode(&path), 0o700);
        drop(folder);
        assert!(!path.exists());
    }

    #[test]
    fn a_file_that_cannot_be_written_stays_as_it_was() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("file");
        write_whole(&path, b"one").unwrap();
        fs::create_dir(path.with_extension("new")).unwrap();
        assert!(write_whole(&path, b"two").is_err());
        assert_eq!(fs::read(&path).unwrap(), b"one");
        assert_eq!(mode(&path), 0o600);
    }
}
