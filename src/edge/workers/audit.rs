//! The audit log writer: a thread that takes lines from a bounded queue and appends them to a file or to standard error
//! (R8.15).
//!
//! Queuing a line never blocks. A line is dropped and counted if the queue is full, or if writes have failed for too
//! many lines. SIGHUP reopens the file, so that it can be rotated.
//!
//! The event loop calls [`Audit::flush`] before it sends replies, so a crash of the process cannot lose the line of an
//! answered call. That wait needs a limit and a write to a file cannot time out, so a thread does the writing.

mod backlog;
mod rotation;
mod shutdown;
mod status;
mod syncer;
mod target;

use std::fmt;
use std::io;
use std::mem::take;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use self::status::Status;
use self::syncer::OnSynced;
use self::target::Target;
use crate::base::time::{Clock, Instant};
use crate::config::Config;
use crate::edge::sys::panics::lock;
use crate::edge::sys::receive::{next_message, next_message_within};

/// Lines that may wait to be written; one more is lost and counted.
const QUEUED_LINES_MAX: usize = 8192;
/// Number of queued lines at which the thread begins to write without being asked.
const BATCH_LINES: usize = 256;
/// Time after which a write counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The longest wait of the event loop for the file.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about a slow file.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between attempts to write the lines that the file has refused, and the shortest between checks of the free
/// space.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Lines that must be on disk before their calls may run.
struct SyncRequest(Vec<u8>, OnSynced);

impl fmt::Debug for SyncRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SyncRequest")
    }
}

/// The work that the thread has not taken yet.
#[derive(Debug, Default)]
struct Queue {
    /// Lines, each with its line feed.
    bytes: Vec<u8>,
    lines: usize,
    /// The offset in `bytes` at which the file is reopened.
    reopen_at: Option<usize>,
    /// Asks for a message once the lines are written, or their write has failed.
    wants_receipt: bool,
    sync: Option<SyncRequest>,
    /// The earlier lines, while the thread is writing them.
    writing: Weak<Vec<u8>>,
}

/// Handle to the audit log thread.
#[derive(Debug)]
pub(crate) struct Audit {
    queue: Arc<Mutex<Queue>>,
    /// Wakes the thread, and ends it when it is dropped.
    bell: Option<Sender<()>>,
    status: Arc<Status>,
    is_file: bool,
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

impl Audit {
    /// Opens the log and starts its thread. `path` is a file, or `stderr`.
    ///
    /// # Errors
    /// The file cannot be opened or the thread cannot be spawned. The message names the configuration key.
    pub(crate) fn start(path: &Path) -> Result<Audit, String> {
        let wrong = |error: io::Error| format!("audit.file = {path:?}: {error}");
        let (queue, status) = (Arc::default(), Arc::default());
        let target = Target::open(path, Arc::clone(&status)).map_err(wrong)?;
        let (bell, rung) = crossbeam_channel::bounded(1);
        let (written, receipts) = crossbeam_channel::bounded(1);
        let (lines, shared, is_file) = (Arc::clone(&queue), Arc::clone(&status), target.is_file());
        let thread = thread::Builder::new().name("audit-writer".to_owned());
        thread.spawn(move || write_lines(&lines, &rung, &written, target, &shared)).map_err(wrong)?;
        let waits = Waits { limit: WAIT_MAX, ..Waits::default() };
        Ok(Audit { queue, bell: Some(bell), status, is_file, receipts, waits })
    }

    /// Shortens the waits, if necessary, so that they cause no election.
    pub(in crate::edge) fn with_election_timeout(mut self, timeout: Duration) -> Audit {
        self.waits.limit = WAIT_MAX.min(timeout / 5);
        self
    }

    /// With `audit.enforce`, reports a full disk before a write fails. A follower writes few lines, and would otherwise
    /// seem fit to lead.
    pub(in crate::edge) fn with_enforcement(self, is_enforced: bool) -> Audit {
        self.status.watches_space.store(is_enforced, Ordering::Relaxed);
        self.wake();
        self
    }

    /// Lets the writer delete the oldest lines, unless the configuration forbids that.
    pub(in crate::edge) fn with_rotation(self, config: &Config) -> Audit {
        self.status.is_bounded.store(config.rotates_audit && !config.enforces_audit, Ordering::Relaxed);
        self.wake();
        self
    }

    /// Queues a line for writing. No reply waits for it.
    #[cfg(test)]
    pub(crate) fn line(&self, line: String) {
        self.push(&line);
        self.wake();
    }

    /// Queues one of several lines. Call [`Audit::flush`] after the last one.
    pub(in crate::edge) fn queue(&mut self, line: &str) {
        self.waits.has_new_lines = true;
        self.push(line);
    }

    /// Writes and syncs lines, and tells `done` whether they are on disk. Replaces a request that has not begun.
    pub(in crate::edge) fn sync(&self, lines: &[String], done: impl FnOnce(bool) + Send + 'static) {
        let text: String = lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect();
        lock(&self.queue).sync = Some(SyncRequest(text.into_bytes(), Box::new(done)));
        self.wake();
    }

    /// Whether [`Audit::flush`] has anything to wait for.
    pub(in crate::edge) fn has_new_lines(&self) -> bool {
        self.waits.has_new_lines
    }

    /// Waits until the kernel has the queued lines, unless the file is too slow.
    pub(in crate::edge) fn flush(&mut self, clock: &impl Clock) {
        if !take(&mut self.waits.has_new_lines) || self.await_receipt(clock) {
            return;
        }
        if clock.now() >= self.waits.next_warning {
            self.waits.next_warning = clock.now() + WARNING_INTERVAL;
            log::warn!("audit log is slow: replies are sent before their lines are written");
        }
    }

    /// Makes the thread write the queued lines. Returns whether it has finished in time.
    fn await_receipt(&mut self, clock: &impl Clock) -> bool {
        self.waits.lacks_receipt &= self.receipts.try_recv().is_err();
        let has_requested = !self.waits.lacks_receipt;
        lock(&self.queue).wants_receipt |= has_requested;
        self.wake();
        if has_requested {
            let began = clock.now();
            self.waits.lacks_receipt = next_message_within(&self.receipts, self.waits.begin(began)).is_none();
            self.waits.end(began, clock.now());
        }
        has_requested && !self.waits.lacks_receipt
    }

    /// Whether writes fail or are about to, or a write or sync has been in progress for a long time.
    pub(in crate::edge) fn is_stalled(&self) -> bool {
        self.status.is_stalled() || self.status.lacks_space.load(Ordering::Relaxed)
    }

    fn push(&self, line: &str) {
        let mut queue = lock(&self.queue);
        if queue.lines == QUEUED_LINES_MAX {
            self.status.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        queue.bytes.extend_from_slice(line.as_bytes());
        queue.bytes.push(b'\n');
        queue.lines += 1;
        if queue.lines == BATCH_LINES {
            self.wake();
        }
    }

    /// Makes the thread write the queued lines.
    fn wake(&self) {
        // A full channel already holds the same signal.
        let _ = self.bell.as_ref().map(|bell| bell.try_send(()));
    }

    /// Reopens the file once the lines queued so far are written.
    pub(crate) fn reopen(&self) {
        let mut queue = lock(&self.queue);
        queue.reopen_at = queue.reopen_at.or(Some(queue.bytes.len()));
        self.wake();
    }

    /// Returns the number of lines lost.
    pub(crate) fn lost(&self) -> u64 {
        self.status.lost.load(Ordering::Relaxed)
    }

    /// Writes and syncs the queued lines, and ends the thread. If the file has stalled, they go to standard error.
    pub(crate) fn finish(self) {
        drop(self);
    }
}

/// Writes lines until the sender of `rung` is dropped.
fn write_lines(queue: &Mutex<Queue>, rung: &Receiver<()>, written: &Sender<()>, mut target: Target, status: &Status) {
    let watches_space = || status.watches_space.load(Ordering::Relaxed);
    let mut space_checked_at = None::<std::time::Instant>;
    loop {
        let is_last = match target.has_backlog() || watches_space() {
            true => rung.recv_timeout(RETRY_INTERVAL).is_err_and(|error| error.is_disconnected()),
            false => next_message(rung).is_none(),
        };
        let mut queue = lock(queue);
        let Queue { bytes, reopen_at, wants_receipt, sync, .. } = take(&mut *queue);
        let bytes = Arc::new(bytes);
        queue.writing = Arc::downgrade(&bytes);
        drop(queue);
        let (before, after) = bytes.split_at(reopen_at.unwrap_or(0));
        status.write.watch(STALLED_AFTER, || {
            if reopen_at.is_some() {
                target.write(before);
                target.reopen();
            }
            target.write(after);
            if let Some(SyncRequest(lines, done)) = sync {
                target.write_durably(&lines, done);
            }
            if watches_space() && space_checked_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
                status.lacks_space.store(target.lacks_space(), Ordering::Relaxed);
                space_checked_at = Some(std::time::Instant::now());
            }
        });
        drop(bytes);
        if wants_receipt {
            // The channel has room, because only one receipt is outstanding at a time.
            let _ = written.try_send(());
        }
        if is_last {
            return target.finish(io::stderr());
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
    fn a_stalled_file_is_reported_and_neither_prevents_a_stop_nor_loses_lines_in_it() {
        let ((mut reader, writer), clock) = (io::pipe().unwrap(), crate::edge::sys::clock::SystemClock::start());
        let mut audit = Audit::start(Path::new(&format!("/proc/self/fd/{}", writer.as_raw_fd()))).unwrap();
        let (long, status) = ("x".repeat(2 * 1024 * 1024), Arc::clone(&audit.status));
        assert!(!audit.is_stalled());
        audit.queue(&long);
        audit.flush(&clock);
        io::Read::read_exact(&mut reader, &mut [0]).unwrap();
        (0..=QUEUED_LINES_MAX).for_each(|_| audit.queue("y"));
        assert_eq!(audit.lost(), 1);
        let (fallback, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let (stopped, result) = crossbeam_channel::bounded(1);
        thread::spawn(move || {
            audit.shut_down(Some(fallback));
            stopped.send(())
        });
        assert_eq!(result.recv_timeout(Duration::from_secs(30)), Ok(()));
        assert!(status.write.has_passed());
        assert!(fs::read_to_string(&path).unwrap() == long + "\n" + &"y\n".repeat(QUEUED_LINES_MAX));
        // A file that recovers still gets every line.
        drop(writer);
        assert!(io::read_to_string(reader).unwrap() == fs::read_to_string(&path).unwrap()[1..]);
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
        let status = Arc::clone(&audit.status);
        audit.finish();
        assert_eq!(status.lost.load(Ordering::Relaxed), 10);
    }
}
