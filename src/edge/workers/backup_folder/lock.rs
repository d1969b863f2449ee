//! The lock by which servers that share a backup directory take turns.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(100);
/// Number of attempts, which together take ten minutes.
const ATTEMPTS_MAX: u32 = 6000;

/// A locked file, which is removed when this is dropped. A file that a dead process has left is not locked.
#[derive(Debug)]
pub(super) struct FolderLock {
    path: PathBuf,
    _file: File,
}

impl FolderLock {
    /// Waits for the lock. Returns `None` if the directory allows none, which is no reason to do without a backup.
    ///
    /// # Errors
    /// Another process holds the lock for too long.
    pub(super) fn take(path: PathBuf) -> Result<Option<FolderLock>, String> {
        for _ in 0..ATTEMPTS_MAX {
            let opened = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
            let Ok(file) = opened else { return Ok(None) };
            let inode = |found: std::io::Result<fs::Metadata>| found.ok().map(|found| found.ino());
            match file.try_lock() {
                // The last holder may have removed the file after it was opened here.
                Ok(()) if inode(file.metadata()) != inode(fs::metadata(&path)) => {}
                Ok(()) => return Ok(Some(FolderLock { path, _file: file })),
                Err(TryLockError::WouldBlock) => thread::sleep(PAUSE),
                Err(TryLockError::Error(_)) => return Ok(None),
            }
        }
        Err(format!("{} has been locked for ten minutes: check the other servers that use it", path.display()))
    }
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
