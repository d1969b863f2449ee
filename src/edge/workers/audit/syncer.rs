//! Syncs the audit file shortly after each write. That has a thread of its own, because replies wait for the writer.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use super::LOG_TARGET;
use super::status::Status;
use crate::edge::sys::receive::{next_message, next_message_within};

/// Time for which lines gather for one sync.
const SYNC_DELAY: Duration = Duration::from_secs(1);
/// Time after which a sync counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Handle to the thread that syncs one file.
pub(super) struct Syncer {
    unsynced: Arc<AtomicU64>,
    bell: Sender<()>,
    /// Ends the thread's delay when it is dropped.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Syncer {
    /// Starts the thread. The lines of a failed sync count as lost, because the kernel may have dropped them.
    pub(super) fn start(
        mut sync: impl FnMut() -> io::Result<()> + Send + 'static,
        status: Arc<Status>,
    ) -> io::Result<Syncer> {
        let ((bell, rung), (stop, stopped)) = (bounded(1), bounded(0));
        let unsynced = Arc::new(AtomicU64::new(0));
        let lines = Arc::clone(&unsynced);
        let thread = thread::Builder::new().name("audit-sync".to_owned()).spawn(move || {
            let mut is_failing = false;
            while next_message(&rung).is_some() {
                next_message_within(&stopped, SYNC_DELAY);
                let count = lines.swap(0, Ordering::AcqRel);
                let result = status.sync.watch(STALLED_AFTER, &mut sync);
                if let Err(error) = &result {
                    status.lost.fetch_add(count, Ordering::Relaxed);
                    if !is_failing {
                        log::error!(target: LOG_TARGET, "audit log not synced: error=\"{error}\"");
                    }
                }
                is_failing = result.is_err();
            }
        })?;
        Ok(Syncer { unsynced, bell, stop, thread })
    }

    /// Notes that the kernel has taken so many lines.
    pub(super) fn on_written(&self, lines: u64) {
        if self.unsynced.fetch_add(lines, Ordering::AcqRel) == 0 {
            // A full channel already holds the same signal.
            let _ = self.bell.try_send(());
        }
    }

    /// Syncs the remaining lines at once, and waits for that.
    pub(super) fn finish(self) {
        drop((self.bell, self.stop));
        // A panic there has left its own line in the log.
        let _ = self.thread.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_synced_after_a_while_and_at_the_end_and_a_failure_counts_them_as_lost() {
        let ((called, syncs), status) = (bounded(8), Arc::default());
        let sync = move || {
            called.send(()).unwrap();
            Err(io::Error::other("broken"))
        };
        let syncer = Syncer::start(sync, Arc::clone(&status)).unwrap();
        syncer.on_written(3);
        syncs.recv_timeout(SYNC_DELAY * 30).unwrap();
        syncer.on_written(2);
        syncer.finish();
        assert_eq!((syncs.len(), status.lost.load(Ordering::Relaxed)), (1, 5));
    }
}
