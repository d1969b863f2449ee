//! The counter and deadlines by which the threads of the audit log report trouble to the event loop.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use crate::edge::sys::panics::lock;

#[derive(Debug, Default)]
pub(super) struct Status {
    /// Number of lost lines.
    pub(super) lost: AtomicU64,
    pub(super) write: Deadline,
    pub(super) sync: Deadline,
}

/// The time at which a blocking call counts as stalled, while one is in progress.
#[derive(Debug, Default)]
pub(super) struct Deadline(Mutex<Option<Instant>>);

impl Deadline {
    pub(super) fn watch<T>(&self, limit: Duration, call: impl FnOnce() -> T) -> T {
        *lock(&self.0) = Some(Instant::now() + limit);
        let result = call();
        *lock(&self.0) = None;
        result
    }

    pub(super) fn has_passed(&self) -> bool {
        lock(&self.0).is_some_and(|at| at <= Instant::now())
    }
}
