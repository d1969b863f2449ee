//! Waits for the audit writer when the process ends, and copies the lines of a stalled file to standard error.

use std::io::{self, IsTerminal, Write};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FileType, fstat};

use super::Audit;
use crate::edge::sys::panics::lock;

/// Time after which the unwritten lines are copied. The relay's unit leaves only one second after a full drain.
const COPY_AFTER: Duration = Duration::from_millis(400);
/// The longest wait if every line is written or copied, and the longest wait otherwise.
const WAIT_MAX: Duration = Duration::from_secs(3);
const WAIT_WITHOUT_COPY_MAX: Duration = Duration::from_secs(30);

/// An event loop that fails or panics must not lose its last lines either.
impl Drop for Audit {
    fn drop(&mut self) {
        self.shut_down((self.is_file && !discards_standard_error()).then(io::stderr));
    }
}

impl Audit {
    /// Ends the thread. A second call does nothing.
    pub(super) fn shut_down(&mut self, fallback: Option<impl Write + Send + 'static>) {
        if self.bell.take().is_none() {
            return;
        }
        let began = Instant::now();
        if self.ends_by(began + COPY_AFTER) {
            return;
        }
        let lines = self.unwritten();
        let is_kept = lines.is_empty() || fallback.is_some_and(|to| copy(lines, to, began + WAIT_MAX));
        if !self.ends_by(began + if is_kept { WAIT_MAX } else { WAIT_WITHOUT_COPY_MAX }) {
            let outcome = if is_kept { "the file may lack its last lines" } else { "its last lines may be lost" };
            log::error!("audit log has stalled: {outcome}");
        }
    }

    /// Returns a copy of the lines that the kernel may not have yet.
    fn unwritten(&self) -> Vec<u8> {
        let queue = lock(&self.queue);
        // Lines move from `writing` to the backlog, so they are read in that order.
        let writing = queue.writing.upgrade().unwrap_or_default();
        [&self.status.backlog.lines()[..], &writing, &queue.bytes].concat()
    }

    fn ends_by(&self, deadline: Instant) -> bool {
        // The channel disconnects when the thread ends. At most one receipt precedes that.
        let receive = || self.receipts.recv_deadline(deadline);
        !receive().and_then(|()| receive()).is_err_and(|error| error.is_timeout())
    }
}

/// Whether standard error is a device such as `/dev/null`.
fn discards_standard_error() -> bool {
    let kind = fstat(io::stderr()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    kind == Ok(FileType::CharacterDevice) && !io::stderr().is_terminal()
}

/// Returns whether the lines were written in time. Standard error may have stalled too.
fn copy(lines: Vec<u8>, mut to: impl Write + Send + 'static, deadline: Instant) -> bool {
    log::error!("audit log has stalled: its unwritten lines go to standard error");
    let (done, ended) = crossbeam_channel::bounded(1);
    let thread = thread::Builder::new().name("audit-rest".to_owned());
    thread.spawn(move || done.send(to.write_all(&lines).is_ok())).is_ok() && ended.recv_deadline(deadline) == Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsRawFd;
    use std::path::Path;

    use super::*;

    #[test]
    fn a_dropped_log_has_written_its_lines() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut audit = Audit::start(file.path()).unwrap();
        audit.queue("one");
        drop(audit);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "one\n");
    }

    #[test]
    fn a_stop_copies_the_backlog_if_its_write_hangs() {
        let ((reader, writer), copy) = (io::pipe().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let mut audit = Audit::start(Path::new(&format!("/proc/self/fd/{}", writer.as_raw_fd()))).unwrap();
        let kept = "x".repeat(2 << 20) + "\n";
        assert!(audit.status.backlog.keep(kept.as_bytes()));
        audit.queue("last");
        audit.shut_down(Some(copy.reopen().unwrap()));
        drop(writer);
        let expected = kept + "last\n";
        assert!(io::read_to_string(reader).unwrap() == expected);
        assert!(std::fs::read_to_string(&copy).unwrap() == expected);
    }

    #[test]
    fn a_stop_waits_longer_for_lines_that_it_could_not_copy() {
        let (reader, writer) = io::pipe().unwrap();
        let mut audit = Audit::start(Path::new(&format!("/proc/self/fd/{}", writer.as_raw_fd()))).unwrap();
        drop(writer);
        audit.queue(&"x".repeat(2 << 20));
        let (stopped, result) = crossbeam_channel::bounded(1);
        thread::spawn(move || {
            audit.shut_down(Some(File::options().write(true).open("/dev/full").unwrap()));
            stopped.send(())
        });
        assert!(result.recv_timeout(WAIT_MAX + Duration::from_secs(1)).is_err());
        assert_eq!(io::read_to_string(reader).unwrap().len(), (2 << 20) + 1);
        assert_eq!(result.recv_timeout(Duration::from_secs(30)), Ok(()));
    }
}
