//! Gives lease renewals priority over appends. Both lock the same row, so a busy log could otherwise starve the
//! renewal.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// Maximum time that an append waits for a renewal, which may never complete.
const PATIENCE: Duration = Duration::from_millis(250);

/// The gate between the thread that appends entries and the one that renews the lease.
#[derive(Debug, Default)]
pub(super) struct Gate {
    refreshing: Mutex<bool>,
    done: Condvar,
}

/// Guard of a renewal in progress, which ends when this is dropped.
pub(super) struct Refresh<'a>(&'a Gate);

impl Gate {
    /// Marks the start of a renewal.
    pub(super) fn refresh(&self) -> Refresh<'_> {
        *self.refreshing.lock().unwrap_or_else(PoisonError::into_inner) = true;
        Refresh(self)
    }

    /// Waits until no renewal is in progress, for at most `PATIENCE`.
    pub(super) fn pass(&self) {
        let refreshing = self.refreshing.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.done.wait_timeout_while(refreshing, PATIENCE, |refreshing| *refreshing));
    }
}

impl Drop for Refresh<'_> {
    fn drop(&mut self) {
        *self.0.refreshing.lock().unwrap_or_else(PoisonError::into_inner) = false;
        self.0.done.notify_all();
    }
}
