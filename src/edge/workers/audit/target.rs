//! Appends audit lines to their file or to standard error, and counts those that fail. Every call may block.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::LOG_TARGET;
use super::status::Status;
use super::syncer::Syncer;
use crate::edge::storage::files::{sync, sync_name};

/// The value of `audit.file` that selects standard error.
const STANDARD_ERROR: &str = "stderr";
/// Mode of the file. Only its owner may read it, because audit lines are sensitive.
const FILE_MODE: u32 = 0o600;

/// The destination of the audit log.
pub(super) struct Target {
    path: PathBuf,
    /// `None` stands for standard error.
    file: Option<Arc<File>>,
    syncer: Option<Syncer>,
    /// Whether the last write succeeded, if there was one.
    was_written: Option<bool>,
    status: Arc<Status>,
}

impl Target {
    pub(super) fn open(path: &Path, status: Arc<Status>) -> io::Result<Target> {
        let open = || OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path).map(Arc::new);
        let file = (path != Path::new(STANDARD_ERROR)).then(open).transpose()?;
        let start = |file: Arc<File>| {
            // A new file needs its directory entry on disk too.
            let mut name = path.canonicalize().ok().filter(|path| path.is_file());
            let work = move || sync(&file).and_then(|()| name.take().map_or(Ok(()), |name| sync_name(&name)));
            Syncer::start(work, Arc::clone(&status))
        };
        let syncer = file.clone().map(start).transpose()?;
        Ok(Target { path: path.to_owned(), file, syncer, was_written: None, status })
    }

    /// Writes whole lines.
    pub(super) fn write(&mut self, lines: &[u8]) {
        let count @ 1.. = memchr::memchr_iter(b'\n', lines).count() as u64 else { return };
        let result = self.append(lines);
        match &result {
            Ok(()) => self.syncer.iter().for_each(|syncer| syncer.on_written(count)),
            Err(error) => {
                self.status.lost.fetch_add(count, Ordering::Relaxed);
                if self.was_written != Some(false) {
                    log::error!(target: LOG_TARGET, "audit log not written: error=\"{error}\"");
                }
            }
        }
        self.was_written = Some(result.is_ok());
    }

    fn append(&self, lines: &[u8]) -> io::Result<()> {
        let Some(mut file) = self.file.as_deref() else { return io::stderr().lock().write_all(lines) };
        if self.was_written != Some(true) && is_torn(&self.path, file) {
            file.write_all(b"\n")?;
        }
        file.write_all(lines)
    }

    /// Continues in the file that has the path now.
    pub(super) fn reopen(&mut self) {
        match Target::open(&self.path, Arc::clone(&self.status)) {
            Ok(new) => std::mem::replace(self, new).finish(),
            Err(error) => {
                log::error!(target: LOG_TARGET, "audit log not reopened, still writing to the old file: error=\"{error}\"")
            }
        }
    }

    /// Syncs and closes the file.
    pub(super) fn finish(self) {
        self.syncer.into_iter().for_each(Syncer::finish);
    }
}

/// Whether a file ends within a line, as it can after a failed write or a crash of the machine.
fn is_torn(path: &Path, file: &File) -> bool {
    let length = file.metadata().ok().filter(|metadata| metadata.is_file()).map_or(0, |metadata| metadata.len());
    let mut last = [0];
    length > 0 && File::open(path).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_ok() && last != *b"\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_a_full_disk_has_torn_does_not_spoil_the_next_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut target = Target::open(file.path(), Arc::default()).unwrap();
        target.write(b"one\n");
        let working = target.file.replace(Arc::new(File::options().write(true).open("/dev/full").unwrap()));
        target.write(b"torn\n");
        working.as_deref().unwrap().write_all(b"to").unwrap();
        target.file = working;
        target.write(b"two\n");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "one\nto\ntwo\n");
        assert_eq!(target.status.lost.load(Ordering::Relaxed), 1);
    }
}
