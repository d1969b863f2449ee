//! Decides when a leader sends the commit index to its followers.
//!
//! A separate message for the index, with its reply, wakes five threads per follower, whereas the next append carries
//! it for free. While writes arrive in quick succession, the leader therefore waits briefly for the next append. Writes
//! and consistent reads are never delayed by this. Only stale reads on a follower see the last write of a series that
//! much later.

use std::time::Duration;

use crate::base::time::Instant;

/// Appends that are no further apart than this form a series.
const GAP_MAX: Duration = Duration::from_millis(10);
/// Length of a series after which another append is expected. This many indicate sustained load, not a few commands.
const SERIES_MIN: u32 = 64;
/// Maximum time that a new commit index waits for the next append.
const WAIT_MAX: Duration = Duration::from_millis(2);

/// The commit index last sent to followers, and the timing of recent appends.
#[derive(Debug, Default)]
pub(super) struct CommitBroadcast {
    last_append: Instant,
    series: u32,
    told: u64,
    due: Option<Instant>,
}

impl CommitBroadcast {
    /// Records that an append has carried `committed` to the followers.
    pub(super) fn on_append(&mut self, now: Instant, committed: u64) {
        let series = if now.since(self.last_append) <= GAP_MAX { self.series.saturating_add(1) } else { 1 };
        *self = CommitBroadcast { last_append: now, series, told: committed, due: None };
    }

    /// Whether a new commit index waits for the next append. Otherwise the crate sends it immediately.
    pub(super) fn waits(&self) -> bool {
        self.series >= SERIES_MIN
    }

    /// Records the commit index. Returns whether it must be sent in a separate message now.
    pub(super) fn on_committed(&mut self, now: Instant, committed: u64) -> bool {
        let is_due = self.waits() && committed > self.told && *self.due.get_or_insert(now + WAIT_MAX) <= now;
        if is_due {
            (self.told, self.due) = (committed, None);
        }
        is_due
    }

    /// Returns the time at which [`CommitBroadcast::on_committed`] must be called again.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }
}
