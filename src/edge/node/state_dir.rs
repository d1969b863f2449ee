//! Creates, locks and checks `node.state_dir`.
//!
//! Every relay holds a shared lock on the directory itself, so that locking writes nothing. A relay must first get the
//! lock exclusively, unless it is the successor of a relay that holds it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, FlockOperation, access, flock};
use rustix::io::Errno;

use super::identity;
use crate::config::node::NodeConfig;
use crate::edge::storage::files::{free_bytes, lock_with_retries, make_private_folder, unusable, write_whole};
use crate::edge::sys::service_user::ServiceUser;
use crate::edge::sys::{advice, service_file};

/// The locked state directory. The lock lasts until this is dropped.
#[derive(Debug)]
pub(in crate::edge) struct StateDir {
    _folder: File,
}

impl StateDir {
    /// Creates the directory if necessary, and locks it. `predecessor` is the PID of the relay that this one replaces.
    ///
    /// # Errors
    /// The directory cannot be created, or another relay uses it.
    pub(in crate::edge) fn open(path: &Path, predecessor: Option<u32>) -> Result<StateDir, String> {
        make_private_folder(path).map_err(|error| unwritable("creating", path, &error))?;
        let folder = File::open(path).map_err(|error| unusable("opening", path, &error))?;
        if !predecessor.is_some_and(|pid| has_open(pid, &folder)) {
            lock(&folder, FlockOperation::NonBlockingLockExclusive)?;
        }
        lock(&folder, FlockOperation::NonBlockingLockShared)?;
        Ok(StateDir { _folder: folder })
    }
}

/// Whether a relay holds the lock of a directory. A relay that starts meanwhile tries again.
pub(crate) fn is_in_use(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|folder| flock(&folder, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK))
}

fn lock(folder: &File, operation: FlockOperation) -> Result<(), String> {
    lock_with_retries(folder, operation).map_err(|error| match error {
        Errno::WOULDBLOCK => "another relay uses it: stop that relay, or give this one a directory of its own".into(),
        _ => format!("cannot lock it: {error}"),
    })
}

/// Whether a process has the directory open. True if its descriptors are hidden.
fn has_open(pid: u32, folder: &File) -> bool {
    let (Ok(own), Ok(entries)) = (folder.metadata(), fs::read_dir(format!("/proc/{pid}/fd"))) else { return true };
    let mut targets = entries.filter_map(|entry| fs::metadata(entry.ok()?.path()).ok());
    targets.any(|target| (target.dev(), target.ino()) == (own.dev(), own.ino()))
}

/// Formats the error of a write, with the remedy.
pub(super) fn unwritable(doing: &str, path: &Path, error: &io::Error) -> String {
    let remedy = match error.kind() {
        ErrorKind::ReadOnlyFilesystem => "; choose a writable directory, and under systemd name it in ReadWritePaths=",
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "; free some space",
        _ => "",
    };
    format!("{}{remedy}", unusable(doing, path, error))
}

/// Reads a file of the directory, if there is one. A crash on a full disk can leave it empty or full of zeros, and it then
/// counts as `if_empty`, unless that is `None`.
///
/// # Errors
/// The file is unreadable, or `parse` refuses it. The message then ends in `remedy`.
pub(super) fn read_stored<T>(
    (path, bytes_max): (&Path, u64),
    parse: impl FnOnce(&[u8]) -> Option<T>,
    if_empty: Option<T>,
    remedy: &str,
) -> Result<Option<T>, String> {
    let bytes = match service_file::read(path, bytes_max) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| unusable("reading", path, &error))?,
    };
    if if_empty.is_some() && bytes.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace()) {
        log::warn!("{} is empty, so its contents are lost", path.display());
        return Ok(if_empty);
    }
    parse(&bytes).map(Some).ok_or_else(|| format!("{} is damaged or from a newer version; {remedy}", path.display()))
}

/// Replaces a file of the directory with a value in JSON, and syncs it.
pub(super) fn write_json(path: &Path, value: &impl serde::Serialize) -> Result<(), String> {
    let bytes = serde_json::to_vec(value).map_err(|error| error.to_string())?;
    write_whole(path, &bytes).map_err(|error| unwritable("writing", path, &error))
}

/// Checks, without changing anything, that the relay could read or create its identity. `user` runs the relay, if that
/// is not the user of this process.
///
/// # Errors
/// The reason why it could not, with the key and its line.
pub(in crate::edge) fn check_state_dir(node: &NodeConfig, user: Option<&ServiceUser>) -> Result<(), String> {
    if node.enabled { check(&node.state_dir, user).map_err(|why| node.state_dir_error(&why)) } else { Ok(()) }
}

fn check(path: &Path, user: Option<&ServiceUser>) -> Result<(), String> {
    let path = std::path::absolute(path).map_err(|error| error.to_string())?;
    let existing = path.ancestors().find_map(|folder| Some((folder, fs::metadata(folder).ok()?)));
    let (folder, meta) = existing.ok_or("no part of the path exists")?;
    if !meta.is_dir() {
        return Err(format!("{} is not a directory", folder.display()));
    }
    let file = path.join(identity::FILE);
    let has_identity = identity::read(&path)?.is_some();
    if let Some(user) = user
        && !(user.may_read(&file) && (has_identity || user.may_use(&meta)))
    {
        let (name, remedy) = (&user.name, advice::give_to(&user.name, &path));
        return Err(format!("the user {name}, who runs the relay, may not use it; {remedy}"));
    }
    if has_identity {
        return super::registrations::read(&path).map(drop);
    }
    match access(folder, Access::WRITE_OK | Access::EXEC_OK) {
        Err(Errno::ACCESS) => Err(format!("this user may not write to {}", folder.display())),
        Ok(()) if free_bytes(folder) == Some(0) => Err("its file system is full; free some space".to_owned()),
        other => other.map_err(|error| unwritable("writing to", folder, &io::Error::from(error))),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_the_successor_of_the_holder_shares_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        let first = StateDir::open(&path, None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o700);
        let successor = StateDir::open(&path, Some(std::process::id())).unwrap();
        drop(first);
        let mut other = Command::new("sleep").arg("60").spawn().unwrap();
        let refused = [None, Some(other.id())].map(|predecessor| StateDir::open(&path, predecessor));
        other.kill().unwrap();
        other.wait().unwrap();
        for result in refused {
            assert!(result.unwrap_err().contains("another relay uses it"));
        }
        drop(successor);
        StateDir::open(&path, None).unwrap();
    }

    #[test]
    fn the_check_finds_an_unusable_directory_and_creates_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("state");
        assert_eq!((check(&path, None), path.exists()), (Ok(()), false));
        let stranger = ServiceUser { name: "one".to_owned(), uid: 54_321, gids: vec![54_321] };
        assert!(check(&path, Some(&stranger)).unwrap_err().contains("the user one"));
        fs::write(parent.path().join(identity::FILE), "x").unwrap();
        assert!(check(parent.path(), None).unwrap_err().contains("is damaged"));
        fs::write(&path, "").unwrap();
        assert!(check(&path.join("below"), None).unwrap_err().contains("is not a directory"));
    }
}
