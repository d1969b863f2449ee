//! Decides which commit index a leader sends to its followers, and when.
//!
//! **Invariant:** a leader announces only entries that it has applied itself. The crate commits an entry once any
//! majority has stored it, but applies it only after the local sync. A follower that learned of the commit earlier
//! could show a write that the leader's lease reads do not show yet.
//!
//! A separate message for the index, with its reply, wakes five threads per follower, whereas the next append carries
//! it for free. While writes arrive in quick succession, the leader therefore waits briefly for the next append. Writes
//! and consistent reads are never delayed by this. Only stale reads on a follower see the last write of a series that
//! much later.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use crate::base::time::Instant;

/// Appends that are no further apart than this form a series.
const GAP_MAX: Duration = Duration::from_millis(20);
/// Writes of a series after which another append is expected. This many indicate sustained load, not a few commands.
const SERIES_MIN: usize = 64;
/// Maximum time that a new commit index waits for the next append.
const WAIT_MAX: Duration = Duration::from_millis(2);
/// The same after an append of [`BATCH_MIN`] writes or more, because many writers take longer to gather again.
const WAIT_AFTER_BATCH: Duration = Duration::from_millis(15);
const BATCH_MIN: usize = 12;

/// The commit index last sent to followers, and the timing of recent appends.
#[derive(Debug, Default)]
pub(super) struct CommitBroadcast {
    last_append: Instant,
    series: usize,
    /// Time for which the next commit index may wait.
    wait: Duration,
    announced: u64,
    due: Option<Instant>,
}

impl CommitBroadcast {
    /// Records that an append of so many `writes` has carried the commit index `applied` to the followers.
    pub(super) fn on_append(&mut self, now: Instant, writes: usize, applied: u64) {
        let series = if now.since(self.last_append) <= GAP_MAX { self.series.saturating_add(writes) } else { writes };
        let wait = if writes < BATCH_MIN { WAIT_MAX } else { WAIT_AFTER_BATCH };
        *self = CommitBroadcast { last_append: now, series, wait, announced: applied, due: None };
    }

    /// Whether another append is expected soon.
    pub(super) fn is_in_series(&self, now: Instant) -> bool {
        self.series >= SERIES_MIN && now.since(self.last_append) <= GAP_MAX
    }

    /// Records the leader's applied index. Returns whether it must be sent in a separate message now.
    pub(super) fn on_applied(&mut self, now: Instant, applied: u64) -> bool {
        let is_due =
            applied > self.announced && (self.series < SERIES_MIN || *self.due.get_or_insert(now + self.wait) <= now);
        if is_due {
            (self.announced, self.due) = (applied, None);
        }
        is_due
    }

    /// Returns the time at which [`CommitBroadcast::on_applied`] must be called again.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }
}

/// Removes from a leader's messages every mention of a commit beyond `applied`.
///
/// `is_ready` says whether `applied` is of the leader's own term. Only then does it cover everything that earlier leaders
/// have shown, and can serve as a read index. Until then read requests go unanswered, and followers repeat them.
pub(super) fn limit_to_applied(messages: &mut Vec<Message>, applied: u64, is_ready: bool) {
    messages.retain(|message| is_ready || message.get_msg_type() != MessageType::MsgReadIndexResp);
    for message in messages {
        match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => message.commit = message.commit.min(applied),
            MessageType::MsgReadIndexResp => message.index = message.index.min(applied),
            // A refused vote carries a commit index together with the term of that entry.
            _ if message.commit > applied => (message.commit, message.commit_term) = (0, 0),
            _ => {}
        }
    }
}
