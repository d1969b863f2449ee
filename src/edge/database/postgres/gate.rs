//! Gives lease renewals priority over appends. Both lock the same row, so a busy log could otherwise starve the
//! renewal.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::edge::sys::panics::lock;

/// Maximum time that an append waits for a renewal, which may never complete.
const WAIT_MAX: Duration = Duration::from_millis(250);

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
        *lock(&self.refreshing) = true;
        Refresh(self)
    }

    /// Waits until no renewal is in progress, for at most `WAIT_MAX`.
    pub(super) fn pass(&self) {
        let refreshing = lock(&self.refreshing);
        drop(self.done.wait_timeout_while(refreshing, WAIT_MAX, |refreshing| *refreshing));
    }
}

impl Drop for Refresh<'_> {
    fn drop(&mut self) {
        *lock(&self.0.refreshing) = false;
        self.0.done.notify_all();
    }
}
