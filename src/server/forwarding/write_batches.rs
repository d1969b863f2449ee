//! Lets concurrent writes of keys and variables wait for each other, so that the leader commits them with one sync.
//!
//! A write waits at most once. Afterwards, `merged_writes` may put several writes of keys into one call.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::server::tables::calls::ActiveCall;
use crate::wire::methods::{self};

use super::batching::{InProgress, await_batch, fits, waiting};
use super::pace::WritePace;

/// The writes that wait to be forwarded to the leader.
#[derive(Debug, Default)]
pub(in crate::server) struct WriteBatches {
    in_progress: InProgress,
    pace: WritePace,
    gathered: VecDeque<CallId>,
}

impl WriteBatches {
    /// Returns the time at which to call [`WriteBatches::pop_due`].
    pub(super) fn next(&self) -> Option<Instant> {
        self.gathered.front().map(|_| self.pace.send_at())
    }

    /// Considers a call that is about to be forwarded to the leader. Returns `true` if it waits in a batch instead.
    pub(super) fn join(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> bool {
        let active = cx.calls.active(id).filter(|active| active.query.method.row().batched);
        let Some(in_progress) = active.and_then(|active| self.in_progress.count(active)) else { return false };
        if !self.pace.note_callers(cx.now, in_progress) && self.gathered.is_empty() {
            return false;
        }
        self.pace.on_gathered(cx.now);
        self.gathered.push_back(id);
        await_batch(cx, id);
        true
    }

    /// Notes how long the leader took to answer a call.
    pub(super) fn on_reply(&mut self, active: &ActiveCall, took: Duration) {
        if active.query.method.is(methods::KvBatch) || (active.query.method.row().batched && fits(active)) {
            self.pace.on_completed(took);
        }
    }

    /// Returns the next write to route again, in the order of arrival. Call it until it returns `None`.
    pub(in crate::server) fn pop_due(&mut self, cx: &mut ServerContext<'_>) -> Option<CallId> {
        self.next().filter(|at| *at <= cx.now || cx.shutdown.is_draining())?;
        // From here on, the rest of the batch is due too.
        self.pace.on_sent();
        std::iter::from_fn(|| self.gathered.pop_front()).find(|id| waiting(cx.calls, *id).is_some())
    }
}
