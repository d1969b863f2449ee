//! Counts the data that streams have yet to pass on against the memory budget, and ends streams while it is too much.
//!
//! The connection of such a stream stays, because a forwarder's also carries the calls of other clients.

use std::sync::Arc;

use crate::base::slab::Key;
use crate::server::budget::Part;

use super::context::StreamContext;
use super::{ServedStream, ServedStreams, StreamAction, StreamKind};

impl ServedStream {
    /// Whether this is an event stream without a claim. Such a stream has no backlog unless its queues have one.
    pub(super) fn is_plain_subscriber(&self) -> bool {
        matches!(self.kind, StreamKind::Events { .. }) && self.backlog.is_none() && self.resumable.is_none()
    }

    /// Returns the estimated memory of the data that waits in either direction.
    fn backlog_bytes(&self) -> usize {
        if self.download.is_some() {
            return self.counted_bytes;
        }
        // Subscribers share a message with each other and with the event buffer, which may drop it first.
        let queued = self.unsent.iter().chain(self.http.iter().flat_map(|http| &http.out));
        let outward: usize = queued.map(|(bytes, _)| bytes.len() / (Arc::strong_count(bytes) - 1).max(1)).sum();
        let inward = match &self.kind {
            StreamKind::Starting { early, .. } => early.len(),
            StreamKind::Bridge(bridge) => bridge.onward_bytes_max(),
            _ => 0,
        };
        outward + inward + self.resumable.as_ref().map_or(0, |resumable| resumable.held())
    }
}

impl ServedStreams {
    /// Claims the memory of a stream's backlog. That may end any stream, including this one.
    pub(super) fn count_backlog(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let before = served.backlog.take().map_or(0, |claim| claim.bytes());
        let bytes = served.backlog_bytes();
        if bytes == 0 {
            return;
        }
        let Some(caller) = cx.conns.caller_of(served.conn) else { return };
        served.backlog = Some(cx.budget.pool(Part::Streams).force(caller.peer.ip(), bytes));
        if bytes > before {
            self.shed_backlogs(cx);
        }
    }

    /// Ends the largest streams of the client that has most, until the pool is exceeded by at most one.
    fn shed_backlogs(&mut self, cx: &mut StreamContext<'_>) {
        while let excess @ 1.. = cx.budget.pool(Part::Streams).excess_bytes() {
            let claims = self.by_key.iter().filter_map(|(key, it)| Some((key, it.conn, it.backlog.as_ref()?)));
            let largest = claims.max_by_key(|(_, _, claim)| (claim.client_bytes(), claim.bytes()));
            let Some((key, conn, _)) = largest.filter(|(_, _, claim)| claim.bytes() < excess) else { return };
            self.actions.push_back(StreamAction::CutOff(conn));
            self.remove_stream(cx, key, None);
        }
    }
}
