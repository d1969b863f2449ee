//! Appends audit lines to their file or to standard error, and keeps those that fail. Every call may block.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use rustix::fs::{AtFlags, StatxFlags, statx};

use super::rotation::Rotation;
use super::status::Status;
use super::syncer::{OnSynced, Syncer};
use crate::edge::storage::files::{sync, sync_name};

/// The value of `audit.file` that selects standard error.
const STANDARD_ERROR: &str = "stderr";
/// Mode of the file. Only its owner may read it, because audit lines are sensitive.
pub(super) const FILE_MODE: u32 = 0o600;
/// The most rotated files whose last sync may be in progress.
const CLOSING_FILES_MAX: usize = 64;
/// Free bytes below which the file's disk counts as full. A file system may refuse writes before it reports none.
const FREE_BYTES_MIN: u64 = 64 * 1024;

/// An open audit file.
struct AuditFile {
    file: Arc<File>,
    syncer: Syncer,
    /// Whether this is a regular file that had a directory entry when it was opened.
    had_name: bool,
    /// `None` unless it had a name.
    rotation: Option<Rotation>,
}

impl AuditFile {
    fn open(path: &Path, status: &Arc<Status>) -> io::Result<AuditFile> {
        let file = Arc::new(OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?);
        // A new file needs its directory entry on disk too.
        let name = path.canonicalize().ok().filter(|path| path.is_file());
        let (shared, had_name) = (Arc::clone(&file), name.is_some());
        let rotation = name.clone().map(|name| Rotation::new(name, &file));
        let (mut is_new, mut has_warned) = (true, false);
        let sync_file = move |is_awaited| {
            sync(&shared)?;
            // A directory that cannot be synced now loses no line yet. The next sync tries again.
            match name.as_deref().filter(|_| is_new).map_or(Ok(()), sync_name) {
                Ok(()) => is_new = false,
                Err(error) if is_awaited => return Err(error),
                Err(_) if std::mem::replace(&mut has_warned, true) => {}
                Err(error) => {
                    log::warn!("directory of the audit log not synced: error=\"{error}\"")
                }
            }
            Ok(())
        };
        Ok(AuditFile { file, syncer: Syncer::start(sync_file, status)?, had_name, rotation })
    }

    fn is_deleted(&self) -> bool {
        self.had_name && link_count(&self.file).is_ok_and(|links| links == 0)
    }
}

/// Returns the number of a file's names, without reading its timestamps where the kernel allows that.
///
/// Once they were read, Linux from 6.13 on gives the next write a fine-grained timestamp, and advances those of all
/// later writes to other files too. Each sync of Raft's log could then have to write the log's inode as well.
fn link_count(file: &File) -> io::Result<u64> {
    match statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::NLINK) {
        Ok(status) if status.stx_mask & StatxFlags::NLINK.bits() != 0 => Ok(status.stx_nlink.into()),
        _ => Ok(file.metadata()?.nlink()),
    }
}

/// The destination of the audit log.
pub(super) struct Target {
    path: PathBuf,
    /// `None` stands for standard error.
    file: Option<AuditFile>,
    /// The threads that sync rotated files.
    closing: Vec<JoinHandle<()>>,
    /// Bytes of the backlog's first line that the file already has.
    torn_bytes: usize,
    /// Whether the last write succeeded, if there was one.
    was_written: Option<bool>,
    status: Arc<Status>,
}

impl Target {
    pub(super) fn open(path: &Path, status: Arc<Status>) -> io::Result<Target> {
        let is_file = path != Path::new(STANDARD_ERROR);
        let file = is_file.then(|| AuditFile::open(path, &status)).transpose()?;
        Ok(Target { path: path.to_owned(), file, closing: Vec::new(), torn_bytes: 0, was_written: None, status })
    }

    /// Whether the lines go to a file, and not to standard error.
    pub(super) fn is_file(&self) -> bool {
        self.file.is_some()
    }

    /// Whether lines wait for another attempt.
    pub(super) fn has_backlog(&self) -> bool {
        !self.status.backlog.is_empty()
    }

    /// Whether the disk of a regular file is full. A file system that reports no size is never full.
    pub(super) fn lacks_space(&self) -> bool {
        let file = self.file.as_ref().filter(|current| current.had_name);
        let disk = file.and_then(|current| rustix::fs::fstatvfs(&*current.file).ok());
        disk.is_some_and(|disk| disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN)
    }

    /// Writes the backlog, and then these whole lines. The lines that fail join the backlog, as far as they fit.
    pub(super) fn write(&mut self, lines: &[u8]) {
        let current = self.file.as_mut().filter(|_| self.status.is_bounded.load(Ordering::Relaxed));
        let Some(AuditFile { file, rotation: Some(rotation), .. }) = current else { return self.write_all(lines) };
        let (lines, is_moved) = rotation.admit(file, lines);
        self.closing.extend(rotation.take_trimming());
        if is_moved {
            self.reopen();
        }
        self.write_all(&lines);
    }

    fn write_all(&mut self, lines: &[u8]) {
        let written = self.try_write(&self.status.backlog.lines());
        self.status.backlog.remove(written);
        let rest = if self.has_backlog() { lines } else { &lines[self.try_write(lines)..] };
        for line in rest.split_inclusive(|byte| *byte == b'\n') {
            if !self.status.backlog.keep(line) {
                self.status.lost.fetch_add(1, Ordering::Relaxed);
                if !self.has_backlog() {
                    self.torn_bytes = 0;
                }
            }
        }
    }

    /// Writes and syncs whole lines. Of those that fail, only a torn one is kept, because their calls are refused.
    pub(super) fn write_durably(&mut self, lines: &[u8], done: OnSynced) {
        if self.has_backlog() || self.replace_deleted().is_err() {
            return done(false);
        }
        let failures = self.file.as_ref().map_or(0, |current| current.syncer.failures());
        let rest = &lines[self.try_write(lines)..];
        if self.torn_bytes > 0 {
            self.write(rest.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default());
        }
        match (rest.is_empty(), &self.file) {
            (true, Some(current)) => current.syncer.sync_now(failures, done),
            (is_written, _) => done(is_written),
        }
    }

    /// Returns the bytes of the lines that were written completely.
    fn try_write(&mut self, lines: &[u8]) -> usize {
        if lines.is_empty() {
            return 0;
        }
        let mut rest = lines;
        let result = self.append(&mut rest);
        let written = &lines[..lines.len() - rest.len()];
        if let Some(current) = &self.file {
            current.syncer.on_written(memchr::memchr_iter(b'\n', written).count() as u64);
        }
        if let Err(error) = &result
            && self.was_written != Some(false)
        {
            log::error!("audit log not written: error=\"{error}\"");
        }
        self.was_written = Some(result.is_ok());
        let whole = memchr::memrchr(b'\n', written).map_or(0, |end| end + 1);
        self.torn_bytes += written.len() - whole;
        whole
    }

    /// Leaves the unwritten part in `lines`.
    fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        self.replace_deleted()?;
        let mut file = self.file.as_ref().map(|current| &*current.file);
        let is_torn = if self.was_written == Some(true) { Some(false) } else { file.and_then(is_torn) };
        let out: &mut dyn Write = match &mut file {
            Some(file) => file,
            None => &mut io::stderr().lock(),
        };
        match (is_torn, self.torn_bytes) {
            (Some(false), _) | (None, 0) => {}
            (Some(true), done @ 1..) => *lines = &lines[done..],
            // The fragment cannot be continued, so the line starts again after it.
            _ => out.write_all(b"\n")?,
        }
        self.torn_bytes = 0;
        write_from(out, lines)
    }

    fn replace_deleted(&mut self) -> io::Result<()> {
        if self.file.as_ref().is_some_and(AuditFile::is_deleted) {
            let explain =
                |error| io::Error::other(format!("the file was deleted, and cannot be created again: {error}"));
            self.replace_file().map_err(explain)?;
            log::warn!("audit log was deleted, continuing in a new file");
        }
        Ok(())
    }

    /// Continues in the file that has the path now, without waiting for the sync of the old one.
    pub(super) fn reopen(&mut self) {
        if self.is_file()
            && let Err(error) = self.replace_file()
        {
            log::error!("audit log not reopened, still writing to the old file: error=\"{error}\"");
        }
    }

    fn replace_file(&mut self) -> io::Result<()> {
        self.closing.retain(|thread| !thread.is_finished());
        if self.closing.len() == CLOSING_FILES_MAX {
            return Err(io::Error::other(format!("{CLOSING_FILES_MAX} earlier files await their syncs")));
        }
        let old = self.file.replace(AuditFile::open(&self.path, &self.status)?);
        self.closing.extend(old.map(|old| old.syncer.finish()));
        (self.was_written, self.torn_bytes) = (None, 0);
        Ok(())
    }

    /// Syncs and closes the files. The backlog goes to `fallback`, and counts as lost.
    pub(super) fn finish(mut self, mut fallback: impl Write) {
        self.closing.extend(self.file.take().map(|last| last.syncer.finish()));
        if self.has_backlog() {
            let lines = self.status.backlog.lines();
            self.status.lost.fetch_add(memchr::memchr_iter(b'\n', &lines).count() as u64, Ordering::Relaxed);
            log::error!("audit log not written: its unwritten lines go to standard error");
            // There is no other place for the lines, or for an error.
            let _ = fallback.write_all(&lines);
            self.status.backlog.remove(lines.len());
        }
        // A panic there has left its own line in the log.
        self.closing.into_iter().for_each(|thread| drop(thread.join()));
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

/// Whether a file ends within a line, as it can after a failed write or a crash of the machine. Returns `None` if
/// its end cannot be read.
fn is_torn(file: &File) -> Option<bool> {
    // The file is open only for writing, and may have been renamed.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let mut last = *b"\n";
    if let Some(end) = file.metadata().ok().filter(|metadata| metadata.is_file())?.len().checked_sub(1) {
        File::open(path).ok()?.read_exact_at(&mut last, end).ok()?;
    }
    Some(last != *b"\n")
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::super::backlog::BACKLOG_BYTES_MAX;
    use super::*;

    fn current(target: &mut Target) -> &mut AuditFile {
        target.file.as_mut().unwrap()
    }

    fn full_disk() -> Arc<File> {
        Arc::new(File::options().write(true).open("/dev/full").unwrap())
    }

    fn is_durable(target: &mut Target, lines: &[u8]) -> bool {
        let (done, answer) = crossbeam_channel::bounded(1);
        target.write_durably(lines, Box::new(move |result| done.send(result).unwrap()));
        answer.recv_timeout(Duration::from_secs(20)).unwrap()
    }

    #[test]
    fn a_rotation_does_not_wait_for_the_sync_of_the_old_file_but_a_stop_does() {
        let (file, status) = (tempfile::NamedTempFile::new().unwrap(), Arc::default());
        let mut target = Target::open(file.path(), Arc::clone(&status)).unwrap();
        let (release, released) = crossbeam_channel::bounded(1);
        let stalled = move |_| released.recv_timeout(Duration::from_secs(30)).map_err(io::Error::other);
        current(&mut target).syncer = Syncer::start(stalled, &status).unwrap();
        target.write(b"old\n");
        std::fs::remove_file(&file).unwrap();
        target.reopen();
        assert!(is_durable(&mut target, b"new\n"));
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "new\n");
        release.send(()).unwrap();
        target.finish(io::sink());
        assert_eq!((release.len(), status.lost.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn a_file_stays_in_use_if_too_many_others_await_their_syncs() {
        let (file, (_release, released)) =
            (tempfile::NamedTempFile::new().unwrap(), crossbeam_channel::bounded::<()>(0));
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        for (nth, released) in vec![released; CLOSING_FILES_MAX + 1].into_iter().enumerate() {
            current(&mut target).syncer = Syncer::start(move |_| released.recv().or(Ok(())), &target.status).unwrap();
            target.write(b"line\n");
            assert_eq!(target.replace_file().is_ok(), nth < CLOSING_FILES_MAX);
        }
    }

    #[test]
    fn a_full_disk_loses_only_the_lines_beyond_the_backlog() {
        let (file, line) = (tempfile::NamedTempFile::new().unwrap(), "x".repeat(BACKLOG_BYTES_MAX / 4 - 1) + "\n");
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        current(&mut target).file = full_disk();
        assert!(!is_durable(&mut target, b"refused\n"));
        target.write(line.repeat(6).as_bytes());
        assert!(target.status.is_stalled());
        target.reopen();
        target.write(b"");
        assert!(std::fs::read_to_string(&file).unwrap() == line.repeat(4));
        assert_eq!((target.status.is_stalled(), target.status.lost.load(Ordering::Relaxed)), (false, 2));
    }

    #[test]
    fn lines_are_kept_after_a_failed_reopen_once_the_old_file_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let (path, old) = (folder.path().join("audit"), folder.path().join("old"));
        let mut target = Target::open(&path, Arc::default()).unwrap();
        std::fs::rename(&path, &old).unwrap();
        std::fs::create_dir(&path).unwrap();
        target.reopen();
        target.write(b"kept\n");
        std::fs::remove_file(&old).unwrap();
        target.write(b"late\n");
        std::fs::remove_dir(&path).unwrap();
        target.reopen();
        target.write(b"new\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "late\nnew\n");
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
    fn a_stop_copies_and_counts_only_the_unwritten_lines_of_a_failed_write() {
        let (mut reader, writer) = UnixStream::pair().unwrap();
        writer.set_nonblocking(true).unwrap();
        let (file, status) = (tempfile::NamedTempFile::new().unwrap(), Arc::default());
        let mut target = Target::open(file.path(), Arc::clone(&status)).unwrap();
        current(&mut target).file = Arc::new(OwnedFd::from(writer).into());
        target.write(("x".repeat(9_999) + "\n").repeat(400).as_bytes());
        let mut copy = Vec::new();
        target.finish(&mut copy);
        let written = reader.read_to_end(&mut Vec::new()).unwrap() as u64 / 10_000;
        assert!((1..400).contains(&written), "{written}");
        assert_eq!(status.lost.load(Ordering::Relaxed), 400 - written);
        assert_eq!(copy.len() as u64, (400 - written) * 10_000);
    }

    #[test]
    fn a_torn_line_starts_again_on_a_line_of_its_own_if_the_file_cannot_be_read() {
        let (mut reader, writer) = UnixStream::pair().unwrap();
        [&reader, &writer].iter().for_each(|end| end.set_nonblocking(true).unwrap());
        let (file, line) = (tempfile::NamedTempFile::new().unwrap(), "x".repeat(9_999));
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        current(&mut target).file = Arc::new(OwnedFd::from(writer).into());
        target.write(format!("{line}\n").repeat(400).as_bytes());
        let mut read = String::new();
        for _ in 0..400 {
            // The second attempt finds no room even for a line break.
            target.write(b"");
            target.write(b"");
            reader.read_to_string(&mut read).unwrap_err();
        }
        assert_eq!(read.lines().filter(|it| *it == line).count(), 400);
        assert!(read.lines().count() > 400);
    }

    #[test]
    fn a_line_that_a_full_disk_has_torn_does_not_spoil_the_next_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        target.write(b"one\n");
        let mut working = std::mem::replace(&mut current(&mut target).file, full_disk());
        target.write(b"torn\n");
        working.write_all(b"to").unwrap();
        current(&mut target).file = working;
        let moved = tempfile::NamedTempFile::new().unwrap();
        std::fs::rename(&file, &moved).unwrap();
        target.write(b"two\n");
        assert_eq!(std::fs::read_to_string(&moved).unwrap(), "one\nto\ntorn\ntwo\n");
    }
}
