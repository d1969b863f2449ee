//! Drives a large reply from its handler to its connections: claims its memory, renders it once, and sends it.
//!
//! The size of a reply is known only once it is built. If there is no room to keep it, it is dropped, and its read runs
//! again when there is. A small reply therefore never waits for a large one.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::api::Access;
use crate::api::outcome::ReplyResult;
use crate::base::id::{CallId, ConnId, StreamId};
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::server::Server;
use crate::server::budget::pool::Waiter;
use crate::server::budget::replies::SharedReply;
use crate::server::budget::{Part, Paused};
use crate::server::calls::jobs::JobPurpose;
use crate::server::context::Next;
use crate::server::io::Work;
use crate::server::tables::calls::{Origin, Phase};
use crate::server::tables::parked::Query;
use crate::wire::class::{OUTCOME_UNKNOWN, with_status};
use crate::wire::http::HttpReply;

/// Largest reply that is always copied to its connection, in bytes.
const TINY_BYTES: usize = 2 * 1024;
/// Largest reply that is rendered on the event loop, and copied to a connection that keeps up, in bytes. Rendering and
/// compressing run at about 100 MB/s.
const SMALL_BYTES: usize = 64 * 1024;
/// Unread bytes up to which a connection keeps up.
const BACKLOG_BYTES: usize = 1024 * 1024;

impl Server {
    /// Returns the shared form of a reply, or `None` if it needs none. Breaks if the call must wait or is refused.
    #[inline]
    pub(super) fn claim_reply(
        &mut self,
        now: Instant,
        id: CallId,
        parked: Option<&Query>,
        result: &ReplyResult,
    ) -> ControlFlow<Next, Option<Arc<SharedReply>>> {
        match result {
            ReplyResult::Body(body) if body.len() > TINY_BYTES => self.claim_body(now, id, parked, body),
            _ => ControlFlow::Continue(None),
        }
    }

    fn claim_body(
        &mut self,
        now: Instant,
        id: CallId,
        parked: Option<&Query>,
        body: &Arc<[u8]>,
    ) -> ControlFlow<Next, Option<Arc<SharedReply>>> {
        let Some(call) = self.calls.get(id) else { return ControlFlow::Continue(None) };
        let query = if let Phase::Active(active) = &call.phase { Some(&active.query) } else { parked };
        let Some(query) = query else { return ControlFlow::Continue(None) };
        // An agent answers this method itself. Routing the call again would yield the servers' reply to its question.
        let is_local = query.method.access == Access::Local || query.method.row().at_agent;
        let is_read = !is_local && matches!(query.method.access, Access::Read | Access::LocalRegion);
        let (view, lags) = match call.origin {
            Origin::Http { view, .. } => (Some(view), false),
            // The reply is decoded at once.
            Origin::Dns | Origin::Agent(_) | Origin::Command(_) | Origin::Batch => return ControlFlow::Continue(None),
            Origin::Rpc { conn, .. } => {
                (None, self.conns.table.conn(conn).is_some_and(|c| c.unread().0 > BACKLOG_BYTES))
            }
        };
        if body.len() <= SMALL_BYTES && !(lags && is_read && !query.method.row().is_vital()) {
            return ControlFlow::Continue(None);
        }
        let (client, query) = (call.caller().peer.ip(), query.clone());
        let has_waited = self.calls.active(id).and_then(|active| active.reply_claim.take()).is_some();
        let bytes = match self.budget.share(now, client, (body, view), has_waited || !is_read) {
            Ok(reply) => {
                if let Some(Origin::Rpc { conn, stream, .. }) = self.calls.get(id).map(|call| call.origin) {
                    self.watch_reply(now, (conn, stream), &reply);
                }
                return ControlFlow::Continue(Some(reply));
            }
            Err(bytes) => bytes,
        };
        // The reply to a write mostly repeats its request, for which there was room.
        if !is_read && body.len() <= SMALL_BYTES + query.body.len() {
            return ControlFlow::Continue(None);
        }
        if is_read || parked.is_some() {
            // The query has finished blocking, so its next run must not wait.
            self.calls.reactivate(id, now, query, self.notified_index, now);
            self.await_memory(now, Part::Replies, Waiter { client, bytes, since: now, work: Paused::Read(id) });
            ControlFlow::Break(Next::Wait)
        } else {
            let (status, text) = self.refuse_memory(Part::Replies, client, bytes);
            if !is_local {
                // The error of an unknown outcome is not recognized as a refusal.
                self.outputs.refuse_client(
                    now,
                    query.caller.peer,
                    Cause::OverBudget,
                    "",
                    format_args!(" error={text:?}"),
                );
            }
            let text = if is_local { with_status(status, text) } else { format!("{OUTCOME_UNKNOWN}: {text}") };
            ControlFlow::Break(Next::Fail(text))
        }
    }

    fn watch_reply(&mut self, now: Instant, at: (ConnId, StreamId), reply: &SharedReply) {
        self.budget.watch(now, at, Part::Replies, reply.client, reply.claim.is_overdraft);
    }

    /// Sends a shared reply as an HTTP response, once the handler pool has rendered it.
    pub(super) fn respond_shared(&mut self, now: Instant, conn: ConnId, reply: Arc<SharedReply>) {
        if let Some(response) = reply.response() {
            self.watch_reply(now, (conn, StreamId(0)), &reply);
            self.stream_context(now).1.send_shared(conn, response, reply.clone());
        } else if let (Some(view), Some(caller)) = (reply.view, self.conns.caller_of(conn))
            && self.budget.replies.await_response(&reply, conn)
        {
            let result = ReplyResult::Body(Arc::clone(&reply.body));
            self.submit_job(Work::Show { view, result }, caller, JobPurpose::Show(reply));
        }
    }

    pub(super) fn on_rendered(&mut self, now: Instant, reply: &Arc<SharedReply>, response: HttpReply) {
        for conn in self.budget.on_rendered(reply, response) {
            self.respond_shared(now, conn, Arc::clone(reply));
        }
    }
}
