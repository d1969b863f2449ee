//! Syncs the audit file shortly after each write. That has a thread of its own, because replies wait for the writer.

use std::cell::Cell;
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
/// Files that may wait for a sync. There are several only after reloads.
const QUEUED_FILES_MAX: usize = 64;

/// The number of lines that one file has taken since its last sync, and the call that syncs it.
pub(super) struct Unsynced {
    lines: AtomicU64,
    sync: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
}

impl Unsynced {
    pub(super) fn new(sync: impl Fn() -> io::Result<()> + Send + Sync + 'static) -> Arc<Unsynced> {
        Arc::new(Unsynced { lines: AtomicU64::new(0), sync: Box::new(sync) })
    }
}

/// Handle to the thread that syncs the current file and the rotated ones.
pub(super) struct Syncer {
    files: Sender<Arc<Unsynced>>,
    status: Arc<Status>,
    thread: JoinHandle<()>,
    /// Whether the last file found the queue full.
    is_full: Cell<bool>,
}

impl Syncer {
    /// Starts the thread. The lines of a failed sync count as lost, because the kernel may have dropped them.
    pub(super) fn start(status: Arc<Status>) -> io::Result<Syncer> {
        let ((files, queued), shared) = (bounded::<Arc<Unsynced>>(QUEUED_FILES_MAX), Arc::clone(&status));
        let thread = thread::Builder::new().name("audit-sync".to_owned()).spawn(move || {
            let (mut next, mut is_failing) = (None, false);
            while let Some(file) = next.or_else(|| next_message(&queued)) {
                // A line in another file ends the delay, and so does a stop.
                next = next_message_within(&queued, SYNC_DELAY);
                let count = file.lines.swap(0, Ordering::AcqRel);
                let result = shared.sync.watch(STALLED_AFTER, &file.sync);
                if let Err(error) = &result {
                    shared.lost.fetch_add(count, Ordering::Relaxed);
                    if !is_failing {
                        log::error!(target: LOG_TARGET, "audit log not synced: error=\"{error}\"");
                    }
                }
                is_failing = result.is_err();
            }
        })?;
        Ok(Syncer { files, status, thread, is_full: Cell::new(false) })
    }

    /// Notes that the kernel has taken so many lines. Never waits.
    pub(super) fn on_written(&self, file: &Arc<Unsynced>, lines: u64) {
        if lines == 0 || file.lines.fetch_add(lines, Ordering::AcqRel) > 0 {
            return;
        }
        let was_full = self.is_full.replace(self.files.try_send(Arc::clone(file)).is_err());
        if self.is_full.get() {
            self.status.lost.fetch_add(file.lines.swap(0, Ordering::AcqRel), Ordering::Relaxed);
            if !was_full {
                log::error!(target: LOG_TARGET, "audit log not synced: {QUEUED_FILES_MAX} earlier files await their syncs");
            }
        }
    }

    /// Syncs the remaining lines at once, and waits for that.
    pub(super) fn finish(self) {
        drop(self.files);
        // A panic there has left its own line in the log.
        let _ = self.thread.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_count_as_lost_if_too_many_files_await_their_syncs() {
        let ((release, released), status) = (bounded::<()>(0), Arc::default());
        let syncer = Syncer::start(Arc::clone(&status)).unwrap();
        for released in vec![released; QUEUED_FILES_MAX + 10] {
            syncer.on_written(&Unsynced::new(move || released.recv().or(Ok(()))), 1);
        }
        drop(release);
        syncer.finish();
        // The thread has taken up to two files from the queue.
        assert!((8..=10).contains(&status.lost.load(Ordering::Relaxed)));
    }

    #[test]
    fn lines_are_synced_after_a_while_and_at_the_end_and_a_failure_counts_them_as_lost() {
        let ((called, syncs), status) = (bounded(8), Arc::default());
        let file = Unsynced::new(move || {
            called.send(()).unwrap();
            Err(io::Error::other("broken"))
        });
        let syncer = Syncer::start(Arc::clone(&status)).unwrap();
        syncer.on_written(&file, 3);
        syncs.recv_timeout(Duration::from_secs(30)).unwrap();
        syncer.on_written(&file, 2);
        syncer.finish();
        assert_eq!((syncs.len(), status.lost.load(Ordering::Relaxed)), (1, 5));
    }
}
