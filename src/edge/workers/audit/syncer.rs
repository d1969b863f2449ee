//! Syncs an audit file shortly after each write, or at once on request.
//!
//! Each file has a thread for that, so a sync that hangs delays neither the writer nor the file after a rotation.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::status::Status;
use crate::edge::sys::receive::{next_message, next_message_within};

/// Time for which lines gather for one sync.
const SYNC_DELAY: Duration = Duration::from_secs(1);
/// Time after which a sync counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Receives whether the lines of a request are on disk.
pub(super) type OnSynced = Box<dyn FnOnce(bool) + Send>;

#[derive(Default)]
struct Counts {
    /// Lines that the file has taken since its last sync.
    unsynced: AtomicU64,
    failed_syncs: AtomicU64,
}

/// Handle to the thread that syncs one file.
pub(super) struct Syncer {
    /// `None` only announces new lines.
    requests: Sender<Option<OnSynced>>,
    counts: Arc<Counts>,
    thread: JoinHandle<()>,
}

impl Syncer {
    /// Starts the thread. The argument of `sync` says whether a request awaits the result.
    pub(super) fn start(
        sync: impl FnMut(bool) -> io::Result<()> + Send + 'static,
        status: &Arc<Status>,
    ) -> io::Result<Syncer> {
        let ((requests, queued), counts) = (bounded(4), Arc::default());
        let (shared, status) = (Arc::clone(&counts), Arc::clone(status));
        let thread = thread::Builder::new().name("audit-sync".to_owned());
        let thread = thread.spawn(move || run(sync, &queued, &shared, &status))?;
        Ok(Syncer { requests, counts, thread })
    }

    /// Notes that the kernel has taken so many lines. Never waits.
    pub(super) fn on_written(&self, lines: u64) {
        if lines > 0 && self.counts.unsynced.fetch_add(lines, Ordering::AcqRel) == 0 {
            // A full channel causes a sync too.
            let _ = self.requests.try_send(None);
        }
    }

    /// Returns the number of syncs that have failed.
    pub(super) fn failures(&self) -> u64 {
        self.counts.failed_syncs.load(Ordering::Acquire)
    }

    /// Syncs without the delay. `failures` is the count from before the lines were written, because the kernel reports
    /// their loss only once, possibly to an earlier sync.
    pub(super) fn sync_now(&self, failures: u64, done: OnSynced) {
        let counts = Arc::clone(&self.counts);
        let done = move |is_synced| done(is_synced && counts.failed_syncs.load(Ordering::Acquire) == failures);
        if let Err(Some(done)) = self.requests.try_send(Some(Box::new(done))).map_err(|error| error.into_inner()) {
            done(false);
        }
    }

    /// Syncs the remaining lines at once. Returns the thread, which ends after that.
    pub(super) fn finish(self) -> JoinHandle<()> {
        self.thread
    }
}

/// The lines of a failed sync count as lost, because the kernel may have dropped them.
fn run(
    mut sync: impl FnMut(bool) -> io::Result<()>,
    requests: &Receiver<Option<OnSynced>>,
    counts: &Counts,
    status: &Status,
) {
    let (deadline, mut is_failing) = (status.watch_syncs(), false);
    while let Some(first) = next_message(requests) {
        // A request ends the delay, and so does a rotation or a stop.
        let done = first.or_else(|| next_message_within(requests, SYNC_DELAY).flatten());
        let count = counts.unsynced.swap(0, Ordering::AcqRel);
        let result =
            deadline.watch(if done.is_some() { super::STALLED_AFTER } else { STALLED_AFTER }, || sync(done.is_some()));
        if let Err(error) = &result {
            counts.failed_syncs.fetch_add(1, Ordering::AcqRel);
            status.lost.fetch_add(count, Ordering::Relaxed);
            if !is_failing {
                log::error!("audit log not synced: error=\"{error}\"");
            }
        }
        is_failing = result.is_err();
        if let Some(done) = done {
            done(!is_failing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn lines_are_synced_after_a_while_and_at_the_end_and_a_failure_counts_them_as_lost() {
        let ((called, syncs), status) = (bounded(8), Arc::default());
        let sync = move |_| {
            called.send(()).unwrap();
            Err(io::Error::other("broken"))
        };
        let syncer = Syncer::start(sync, &status).unwrap();
        syncer.on_written(3);
        syncs.recv_timeout(TIMEOUT).unwrap();
        syncer.on_written(2);
        syncer.finish().join().unwrap();
        assert_eq!((syncs.len(), status.lost.load(Ordering::Relaxed)), (1, 5));
    }

    #[test]
    fn a_request_fails_if_an_earlier_sync_has_received_the_error_of_its_lines() {
        let (results, next) = bounded(0);
        let syncer = Syncer::start(move |_| next.recv().unwrap(), &Arc::default()).unwrap();
        syncer.on_written(1);
        results.send(Err(io::Error::other("broken"))).unwrap();
        for (failures, is_durable) in [(0, false), (1, true)] {
            let (done, answer) = bounded(1);
            syncer.sync_now(failures, Box::new(move |result| done.send(result).unwrap()));
            results.send(Ok(())).unwrap();
            assert_eq!(answer.recv_timeout(TIMEOUT), Ok(is_durable));
        }
    }
}
