//! Appends audit lines to their file or to standard error, and counts those that fail. Every call may block.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::status::Status;
use super::syncer::{Syncer, Unsynced};
use super::{BATCH_LINES, LOG_TARGET};
use crate::edge::storage::files::{sync, sync_name};

/// The value of `audit.file` that selects standard error.
const STANDARD_ERROR: &str = "stderr";
/// Mode of the file. Only its owner may read it, because audit lines are sensitive.
const FILE_MODE: u32 = 0o600;

/// An open audit file.
struct AuditFile {
    file: Arc<File>,
    unsynced: Arc<Unsynced>,
    /// Whether this is a regular file that had a directory entry when it was opened.
    had_name: bool,
}

impl AuditFile {
    fn open(path: &Path) -> io::Result<AuditFile> {
        let file = Arc::new(OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?);
        // A new file needs its directory entry on disk too.
        let name = path.canonicalize().ok().filter(|path| path.is_file());
        let (shared, had_name) = (Arc::clone(&file), name.is_some());
        let (is_new, has_warned) = (AtomicBool::new(true), AtomicBool::new(false));
        let unsynced = Unsynced::new(move || {
            sync(&shared)?;
            // A directory that cannot be synced now loses no line yet. The next sync tries again.
            match name.as_deref().filter(|_| is_new.load(Ordering::Relaxed)).map_or(Ok(()), sync_name) {
                Ok(()) => is_new.store(false, Ordering::Relaxed),
                Err(_) if has_warned.swap(true, Ordering::Relaxed) => {}
                Err(error) => {
                    log::warn!(target: LOG_TARGET, "directory of the audit log not synced: error=\"{error}\"")
                }
            }
            Ok(())
        });
        Ok(AuditFile { file, unsynced, had_name })
    }

    fn is_deleted(&self) -> bool {
        self.had_name && self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }
}

/// The destination of the audit log.
pub(super) struct Target {
    path: PathBuf,
    /// `None` stands for standard error.
    file: Option<(AuditFile, Syncer)>,
    /// Whether the last write succeeded, if there was one.
    was_written: Option<bool>,
    status: Arc<Status>,
}

impl Target {
    pub(super) fn open(path: &Path, status: Arc<Status>) -> io::Result<Target> {
        let is_file = path != Path::new(STANDARD_ERROR);
        let file = if is_file { Some((AuditFile::open(path)?, Syncer::start(Arc::clone(&status))?)) } else { None };
        Ok(Target { path: path.to_owned(), file, was_written: None, status })
    }

    /// Whether the lines go to a file, and not to standard error.
    pub(super) fn is_file(&self) -> bool {
        self.file.is_some()
    }

    /// Writes whole lines, in batches, so that a transient error does not cost a whole backlog.
    pub(super) fn write(&mut self, mut lines: &[u8]) {
        while let Some((nth, end)) = memchr::memchr_iter(b'\n', lines).take(BATCH_LINES).enumerate().last() {
            self.write_batch(&lines[..=end], nth as u64 + 1);
            lines = &lines[end + 1..];
        }
    }

    fn write_batch(&mut self, mut lines: &[u8], count: u64) {
        let result = self.append(&mut lines);
        let lost = memchr::memchr_iter(b'\n', lines).count() as u64;
        if let Some((current, syncer)) = &self.file {
            syncer.on_written(&current.unsynced, count - lost);
        }
        if let Err(error) = &result {
            self.status.lost.fetch_add(lost, Ordering::Relaxed);
            if self.was_written != Some(false) {
                log::error!(target: LOG_TARGET, "audit log not written: error=\"{error}\"");
            }
        }
        self.was_written = Some(result.is_ok());
    }

    /// Leaves the unwritten part in `lines`.
    fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        let Some((current, _)) = &mut self.file else { return write_from(io::stderr().lock(), lines) };
        if current.is_deleted() {
            let explain =
                |error| io::Error::other(format!("the file was deleted, and cannot be created again: {error}"));
            (*current, self.was_written) = (AuditFile::open(&self.path).map_err(explain)?, None);
            log::warn!(target: LOG_TARGET, "audit log was deleted, continuing in a new file");
        }
        let mut file = &*current.file;
        if self.was_written != Some(true) && is_torn(file) {
            file.write_all(b"\n")?;
        }
        write_from(file, lines)
    }

    /// Continues in the file that has the path now, without waiting for the sync of the old one.
    pub(super) fn reopen(&mut self) {
        let Some((current, _)) = &mut self.file else { return };
        match AuditFile::open(&self.path) {
            Ok(new) => (*current, self.was_written) = (new, None),
            Err(error) => {
                log::error!(target: LOG_TARGET, "audit log not reopened, still writing to the old file: error=\"{error}\"")
            }
        }
    }

    /// Syncs and closes the file.
    pub(super) fn finish(self) {
        if let Some((_, syncer)) = self.file {
            syncer.finish();
        }
    }
}

/// Like `write_all`, but leaves the unwritten part in `rest`.
fn write_from(mut out: impl Write, rest: &mut &[u8]) -> io::Result<()> {
    while !rest.is_empty() {
        match out.write(rest) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => *rest = &rest[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether a file ends within a line, as it can after a failed write or a crash of the machine.
fn is_torn(file: &File) -> bool {
    // The file is open only for writing, and may have been renamed.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let length = file.metadata().ok().filter(|metadata| metadata.is_file()).map_or(0, |metadata| metadata.len());
    let mut last = [0];
    length > 0 && File::open(path).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_ok() && last != *b"\n"
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::{UnixDatagram, UnixStream};
    use std::time::Duration;

    use super::*;

    fn current(target: &mut Target) -> &mut AuditFile {
        &mut target.file.as_mut().unwrap().0
    }

    #[test]
    fn a_rotation_does_not_wait_for_the_sync_of_the_old_file_but_a_stop_does() {
        let (file, status) = (tempfile::NamedTempFile::new().unwrap(), Arc::default());
        let mut target = Target::open(file.path(), Arc::clone(&status)).unwrap();
        let (release, released) = crossbeam_channel::bounded(1);
        let stalled = move || released.recv_timeout(Duration::from_secs(30)).map_err(io::Error::other);
        current(&mut target).unsynced = Unsynced::new(stalled);
        target.write(b"old\n");
        std::fs::remove_file(&file).unwrap();
        target.reopen();
        target.write(b"new\n");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "new\n");
        release.send(()).unwrap();
        target.finish();
        assert_eq!((release.len(), status.lost.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn a_failed_write_costs_only_one_batch_of_a_backlog() {
        let (reader, writer) = UnixDatagram::pair().unwrap();
        reader.set_nonblocking(true).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        current(&mut target).file = Arc::new(OwnedFd::from(writer).into());
        // The first batch is too large for a datagram.
        target.write(("x".repeat(32 << 20) + &"\n".repeat(BATCH_LINES) + "last\n").as_bytes());
        assert_eq!(target.status.lost.load(Ordering::Relaxed), BATCH_LINES as u64);
        assert_eq!(reader.recv(&mut [0; 16]).unwrap(), "last\n".len());
    }

    #[test]
    fn lines_count_as_lost_after_a_failed_reopen_once_the_old_file_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let (path, old) = (folder.path().join("audit"), folder.path().join("old"));
        let mut target = Target::open(&path, Arc::default()).unwrap();
        std::fs::rename(&path, &old).unwrap();
        std::fs::create_dir(&path).unwrap();
        target.reopen();
        target.write(b"kept\n");
        std::fs::remove_file(&old).unwrap();
        target.write(b"lost\n");
        std::fs::remove_dir(&path).unwrap();
        target.reopen();
        target.write(b"new\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new\n");
        assert_eq!(target.status.lost.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_file_that_is_deleted_without_a_reload_is_created_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        std::fs::remove_file(&file).unwrap();
        target.write(b"kept\n");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "kept\n");
    }

    #[test]
    fn only_the_unwritten_lines_of_a_failed_write_count_as_lost() {
        let (mut reader, writer) = UnixStream::pair().unwrap();
        writer.set_nonblocking(true).unwrap();
        let (file, status) = (tempfile::NamedTempFile::new().unwrap(), Arc::default());
        let mut target = Target::open(file.path(), Arc::clone(&status)).unwrap();
        current(&mut target).file = Arc::new(OwnedFd::from(writer).into());
        target.write(("x".repeat(9_999) + "\n").repeat(3_000).as_bytes());
        target.finish();
        let written = reader.read_to_end(&mut Vec::new()).unwrap() as u64 / 10_000;
        assert!((1..3_000).contains(&written), "{written}");
        assert_eq!(status.lost.load(Ordering::Relaxed), 3_000 - written);
    }

    #[test]
    fn a_line_that_a_full_disk_has_torn_does_not_spoil_the_next_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        target.write(b"one\n");
        let full = Arc::new(File::options().write(true).open("/dev/full").unwrap());
        let mut working = std::mem::replace(&mut current(&mut target).file, full);
        target.write(b"torn\n");
        working.write_all(b"to").unwrap();
        current(&mut target).file = working;
        let moved = tempfile::NamedTempFile::new().unwrap();
        std::fs::rename(&file, &moved).unwrap();
        target.write(b"two\n");
        assert_eq!(std::fs::read_to_string(&moved).unwrap(), "one\nto\ntwo\n");
        assert_eq!(target.status.lost.load(Ordering::Relaxed), 1);
    }
}
