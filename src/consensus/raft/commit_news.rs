//! When a leader tells its followers that entries are committed.
//!
//! A message of its own for that, with its answer, wakes five threads for each follower. The next entries carry the same
//! news for nothing. While writes follow each other closely, the leader therefore waits a moment for those. Writers never
//! wait for it, nor do consistent reads: only stale ones at a follower see the last write of a series that much later.

use std::time::Duration;

use crate::base::time::Instant;

/// Appends that are no further apart than this form a series.
const GAP_MAX: Duration = Duration::from_millis(10);
/// Appends of a series after which another one is expected. So many come from lasting load, not from a few commands.
const SERIES_MIN: u32 = 64;
/// How long the news waits for it.
const WAIT_MAX: Duration = Duration::from_millis(2);

/// What the followers were told.
#[derive(Debug, Default)]
pub(super) struct CommitNews {
    last_append: Instant,
    series: u32,
    told: u64,
    due: Option<Instant>,
}

impl CommitNews {
    /// Entries go to the followers, with this commit index.
    pub(super) fn on_append(&mut self, now: Instant, committed: u64) {
        let series = if now.since(self.last_append) <= GAP_MAX { self.series.saturating_add(1) } else { 1 };
        *self = CommitNews { last_append: now, series, told: committed, due: None };
    }

    /// Whether the news waits. Otherwise the crate sends it at once.
    pub(super) fn waits(&self) -> bool {
        self.series >= SERIES_MIN
    }

    /// Takes note of the commit index. Says whether it is to be sent by itself now.
    pub(super) fn on_committed(&mut self, now: Instant, committed: u64) -> bool {
        let is_due = self.waits() && committed > self.told && *self.due.get_or_insert(now + WAIT_MAX) <= now;
        if is_due {
            (self.told, self.due) = (committed, None);
        }
        is_due
    }

    /// When [`CommitNews::on_committed`] is wanted again.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }
}
