//! The audit log writer: a thread that takes lines from a bounded queue and appends them to a file or to standard error
//! (R8.15).
//!
//! Queuing a line never blocks. A line is dropped and counted if the queue is full or the write fails. SIGHUP reopens
//! the file, so that it can be rotated.
//!
//! The event loop calls [`Audit::flush`] before it sends replies, so a crash of the process cannot lose the line of an
//! answered call. That wait needs a limit and a write to a file cannot time out, so a thread does the writing.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use crate::base::time::{Clock, Instant};
use crate::edge::sys::receive::{next_message, next_message_within};

const LOG_TARGET: &str = "holdfast::edge::audit";

/// Lines that may wait to be written; one more is lost and counted.
const QUEUED_LINES_MAX: usize = 8192;
/// Maximum number of lines in one write call.
const BATCH_LINES_MAX: u64 = 256;
/// The value of `audit.file` that selects standard error.
const STANDARD_ERROR: &str = "stderr";
/// Mode of the file. Only its owner may read it, because audit lines are sensitive.
const FILE_MODE: u32 = 0o600;
/// The longest wait of the event loop for the file.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// Time for which a stopping process waits for the last lines.
const FINISH_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between warnings about a slow file.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

enum Queued {
    Line(String),
    Reopen,
    /// Asks for a message once the earlier lines are written or counted as lost.
    Receipt,
}

/// Handle to the audit log thread.
#[derive(Debug)]
pub struct Audit {
    queue: Sender<Queued>,
    /// Wakes the thread. It does not wait on `queue`, where it would wake for each line of a batch of writes.
    bell: Sender<()>,
    lost: Arc<AtomicU64>,
    thread: JoinHandle<()>,
    receipts: Receiver<()>,
    waits: Waits,
}

/// The state of the event loop's waits for the file.
#[derive(Debug, Default)]
struct Waits {
    has_new_lines: bool,
    /// Whether the last receipt has not been received. No other wait begins until it has.
    lacks_receipt: bool,
    limit: Duration,
    /// Time by which the recent waits exceed the time between them. It counts against `limit`, so that the loop waits
    /// for at most half of its time.
    debt: Duration,
    last_end: Instant,
    next_warning: Instant,
}

impl Waits {
    /// Returns the limit of a wait that begins now.
    fn begin(&mut self, now: Instant) -> Duration {
        self.debt = self.debt.saturating_sub(now.since(self.last_end));
        self.limit.saturating_sub(self.debt)
    }

    fn end(&mut self, began: Instant, now: Instant) {
        (self.debt, self.last_end) = (self.limit.min(self.debt + now.since(began)), now);
    }
}

enum Target {
    StandardError,
    File(PathBuf, File),
}

impl Target {
    fn open(path: &Path) -> io::Result<Target> {
        if path == Path::new(STANDARD_ERROR) {
            return Ok(Target::StandardError);
        }
        let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?;
        Ok(Target::File(path.to_owned(), file))
    }

    /// Whether the file ends within a line, as it can after a failed write or a crash of the machine.
    fn is_torn(&self) -> bool {
        let Target::File(path, file) = self else { return false };
        let length = file.metadata().ok().filter(|metadata| metadata.is_file()).map_or(0, |metadata| metadata.len());
        let mut last = [0];
        length > 0
            && File::open(path).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_ok()
            && last != *b"\n"
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Target::StandardError => io::stderr().lock().write_all(bytes),
            Target::File(_, file) => file.write_all(bytes),
        }
    }
}

impl Audit {
    /// Opens the log and starts its thread. `path` is a file, or `stderr`.
    ///
    /// # Errors
    /// The file cannot be opened or the thread cannot be spawned. The message names the configuration key.
    pub fn start(path: &Path) -> Result<Audit, String> {
        let wrong = |error: io::Error| format!("audit.file = {path:?}: {error}");
        let target = Target::open(path).map_err(wrong)?;
        let (queue, lines) = crossbeam_channel::bounded(QUEUED_LINES_MAX);
        let (bell, rung) = crossbeam_channel::bounded(1);
        let (written, receipts) = crossbeam_channel::bounded(1);
        let lost = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&lost);
        let thread = thread::Builder::new().name("audit-writer".to_owned());
        let thread = thread.spawn(move || write_lines(&lines, &rung, &written, target, &counter)).map_err(wrong)?;
        Ok(Audit { queue, bell, lost, thread, receipts, waits: Waits { limit: WAIT_MAX, ..Waits::default() } })
    }

    /// Shortens the waits, if necessary, so that they cause no election.
    pub(in crate::edge) fn with_election_timeout(mut self, timeout: Duration) -> Audit {
        self.waits.limit = WAIT_MAX.min(timeout / 5);
        self
    }

    /// Queues a line for writing. No reply waits for it.
    pub fn line(&self, line: String) {
        self.push(line);
        self.wake();
    }

    /// Queues one of several lines. Call [`Audit::flush`] after the last one.
    pub(in crate::edge) fn queue(&mut self, line: String) {
        self.waits.has_new_lines = true;
        self.push(line);
    }

    /// Whether [`Audit::flush`] has anything to wait for.
    pub(in crate::edge) fn has_new_lines(&self) -> bool {
        self.waits.has_new_lines
    }

    /// Waits until the kernel has the queued lines, unless the file is too slow.
    pub(in crate::edge) fn flush(&mut self, clock: &impl Clock) {
        if !std::mem::take(&mut self.waits.has_new_lines) || self.await_receipt(clock) {
            return;
        }
        if clock.now() >= self.waits.next_warning {
            self.waits.next_warning = clock.now() + WARNING_INTERVAL;
            log::warn!(target: LOG_TARGET, "audit log is slow: replies are sent before their lines are written");
        }
    }

    /// Makes the thread write the queued lines. Returns whether it has finished in time.
    fn await_receipt(&mut self, clock: &impl Clock) -> bool {
        self.waits.lacks_receipt &= self.receipts.try_recv().is_err();
        let has_asked = !self.waits.lacks_receipt && self.queue.try_send(Queued::Receipt).is_ok();
        self.wake();
        if has_asked {
            let began = clock.now();
            self.waits.lacks_receipt = next_message_within(&self.receipts, self.waits.begin(began)).is_none();
            self.waits.end(began, clock.now());
        }
        has_asked && !self.waits.lacks_receipt
    }

    fn push(&self, line: String) {
        if self.queue.try_send(Queued::Line(line)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        if self.queue.len() as u64 >= BATCH_LINES_MAX {
            self.wake();
        }
    }

    /// Makes the thread write the queued lines.
    fn wake(&self) {
        // A full channel already holds the same signal.
        let _ = self.bell.try_send(());
    }

    /// Reopens the file once the lines queued so far are written.
    pub fn reopen(&self) {
        // If the queue is full, the operator must send the signal again once it has drained.
        if self.queue.try_send(Queued::Reopen).is_err() {
            log::warn!(target: LOG_TARGET, "audit log not reopened: too many lines are waiting");
        }
        self.wake();
    }

    /// Returns the number of lines lost.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Writes the queued lines and joins the thread, unless the file has stalled.
    pub fn finish(self) {
        drop(self.bell);
        // The channel disconnects when the thread ends. At most one receipt precedes that.
        let end = self.receipts.recv_timeout(FINISH_MAX).and_then(|()| self.receipts.recv_timeout(FINISH_MAX));
        if end.is_err_and(|error| error.is_timeout()) {
            log::error!(target: LOG_TARGET, "audit log has stalled: stopping without its last lines");
            return;
        }
        // A panic there has left its own line in the log.
        let _ = self.thread.join();
    }
}

/// Writes lines until the sender of `rung` is dropped.
fn write_lines(
    lines: &Receiver<Queued>,
    rung: &Receiver<()>,
    written: &Sender<()>,
    mut target: Target,
    lost: &AtomicU64,
) {
    let mut failing = false;
    let mut reopen = false;
    let mut is_new_file = true;
    while !lines.is_empty() || next_message(rung).is_some() || !lines.is_empty() {
        let Ok(first) = lines.try_recv() else { continue };
        let mut batch = Vec::new();
        if (std::mem::take(&mut is_new_file) || failing) && target.is_torn() {
            batch.push(b'\n');
        }
        let mut count: u64 = 0;
        let mut wants_receipt = false;
        let mut next = Some(first);
        while let Some(queued) = next.take() {
            match queued {
                Queued::Reopen => reopen = true,
                Queued::Receipt => wants_receipt = true,
                Queued::Line(line) => {
                    batch.extend_from_slice(line.as_bytes());
                    batch.push(b'\n');
                    count += 1;
                }
            }
            if !reopen && count < BATCH_LINES_MAX {
                next = lines.try_recv().ok();
            }
        }
        match target.write(&batch) {
            Ok(()) => failing &= count == 0,
            Err(error) => {
                lost.fetch_add(count, Ordering::Relaxed);
                // Once, not for every line.
                if !std::mem::replace(&mut failing, true) {
                    log::error!(target: LOG_TARGET, "audit log not written: error=\"{error}\"");
                }
            }
        }
        if wants_receipt {
            // The channel has room, because only one receipt is outstanding at a time.
            let _ = written.try_send(());
        }
        if std::mem::take(&mut reopen)
            && let Target::File(path, _) = &target
        {
            match Target::open(path) {
                Ok(new) => (target, is_new_file) = (new, true),
                Err(error) => {
                    log::error!(
                        target: LOG_TARGET,
                        "audit log not reopened, still writing to the old file: error=\"{error}\""
                    )
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    // R8.15
    #[test]
    fn lines_are_appended_and_the_file_can_be_moved_away() {
        let folder = tempfile::tempdir().unwrap();
        let (path, old) = (folder.path().join("audit.json"), folder.path().join("audit.json.1"));
        fs::write(&path, "before\n").unwrap();
        let audit = Audit::start(&path).unwrap();
        audit.line("one".to_owned());
        fs::rename(&path, &old).unwrap();
        audit.reopen();
        audit.line("two".to_owned());
        assert_eq!(audit.lost(), 0);
        audit.finish();
        assert_eq!(fs::read_to_string(&old).unwrap(), "before\none\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "two\n");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_torn_line_does_not_spoil_the_next_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "to").unwrap();
        let audit = Audit::start(file.path()).unwrap();
        audit.line("one".to_owned());
        audit.finish();
        assert_eq!(fs::read_to_string(&file).unwrap(), "to\none\n");
    }

    #[test]
    fn a_stalled_file_does_not_prevent_a_stop() {
        let (_reader, writer) = io::pipe().unwrap();
        let audit = Audit::start(Path::new(&format!("/proc/self/fd/{}", writer.as_raw_fd()))).unwrap();
        audit.line("x".repeat(2 * 1024 * 1024));
        let (stopped, result) = crossbeam_channel::bounded(1);
        thread::spawn(move || {
            audit.finish();
            stopped.send(())
        });
        assert_eq!(result.recv_timeout(FINISH_MAX * 6), Ok(()));
    }

    #[test]
    fn a_slow_file_takes_at_most_half_of_the_time_and_a_recovered_one_is_awaited_again() {
        let (mut waits, mut now) = (Waits { limit: WAIT_MAX, ..Waits::default() }, Instant::ZERO);
        let waited = [0, 1, 1, 5, 30, 100].map(|pause| {
            let began = now + Duration::from_millis(pause);
            now = began + waits.begin(began).min(Duration::from_millis(60));
            waits.end(began, now);
            now.since(began).as_millis()
        });
        assert_eq!(waited, [60, 41, 1, 5, 30, 60]);
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("none").join("audit.json");
        let error = Audit::start(&path).unwrap_err();
        assert!(error.starts_with("audit.file = ") && error.contains("No such file"), "{error}");
    }

    #[test]
    fn lines_that_the_disk_does_not_take_are_counted() {
        let full = Path::new("/dev/full");
        assert!(full.exists(), "SKIP: this host has no /dev/full");
        let audit = Audit::start(full).unwrap();
        for _ in 0..10 {
            audit.line("x".to_owned());
        }
        let lost = Arc::clone(&audit.lost);
        audit.finish();
        assert_eq!(lost.load(Ordering::Relaxed), 10);
    }
}
