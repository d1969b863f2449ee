//! Lets concurrent writes of keys and variables wait for each other, so that the leader commits them with one sync.
//!
//! Each write remains a call of its own, with its own sequence number, retries and reply. It waits at most once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::server::tables::calls::{ActiveCall, Step};

use super::pace::WritePace;
use super::read_batches::{WAIT_MAX, waiting};

/// Size of the largest request that waits, in bytes. A larger one gains little.
const BYTES_MAX: usize = 4 * 1024;

/// Whether a call may wait for other writes. Heartbeats, renewals and changes of health never do.
fn is_batched(active: &ActiveCall) -> bool {
    let name = active.query.method.name;
    matches!(name, "Holdfast.KVApply" | "Holdfast.KVTxn" | "Holdfast.VariablesTxn" | "Variables.Apply")
        && active.query.body.len() <= BYTES_MAX
        && !active.may_wait()
}

/// The writes that wait to be forwarded to the leader.
#[derive(Debug, Default)]
pub(in crate::server) struct WriteBatches {
    /// Each write in progress that could have joined a batch has a reference, so the references count them.
    in_progress: Arc<()>,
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
        if cx.shutdown.is_draining() {
            return false;
        }
        let is_new = |active: &&mut ActiveCall| active.batch_count.is_none() && is_batched(active);
        let Some(active) = cx.calls.active(id).filter(is_new) else { return false };
        active.batch_count = Some(Arc::clone(&self.in_progress));
        if !self.pace.note_callers(cx.now, Arc::strong_count(&self.in_progress) - 1) && self.gathered.is_empty() {
            return false;
        }
        self.pace.on_gathered(cx.now);
        self.gathered.push_back(id);
        active.retries.wait(cx.now);
        cx.calls.enter(id, Step::Sharing { deadline: cx.now + WAIT_MAX });
        true
    }

    /// Notes how long the leader took to answer a call.
    pub(super) fn on_reply(&mut self, active: &ActiveCall, took: Duration) {
        if is_batched(active) {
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
