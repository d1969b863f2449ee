//! The state by which the threads of the audit log report trouble to the event loop.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use super::backlog::Backlog;
use crate::edge::sys::panics::lock;

#[derive(Debug, Default)]
pub(super) struct Status {
    /// Number of lost lines.
    pub(super) lost: AtomicU64,
    /// Whether the writer checks the free space of the file's disk, and whether it has found too little.
    pub(super) watches_space: AtomicBool,
    pub(super) lacks_space: AtomicBool,
    /// Whether the oldest lines are deleted.
    pub(super) is_bounded: AtomicBool,
    pub(super) write: Deadline,
    pub(super) backlog: Backlog,
    /// One for each open file.
    syncs: Mutex<Vec<Weak<Deadline>>>,
}

impl Status {
    /// Returns the deadline for the syncs of one more file.
    pub(super) fn watch_syncs(&self) -> Arc<Deadline> {
        let (deadline, mut syncs) = (Arc::default(), lock(&self.syncs));
        syncs.retain(|other| other.strong_count() > 0);
        syncs.push(Arc::downgrade(&deadline));
        deadline
    }

    pub(super) fn is_stalled(&self) -> bool {
        !self.backlog.is_empty()
            || self.write.has_passed()
            || lock(&self.syncs).iter().filter_map(Weak::upgrade).any(|sync| sync.has_passed())
    }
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
