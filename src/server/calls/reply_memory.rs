//! Claims the memory of a large reply from the budget.
//!
//! The size of a reply is known only once it is built. If there is no room to keep it, it is dropped, and its read runs
//! again when there is. A small reply therefore never waits for a large one.

use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::api::Access;
use crate::api::outcome::ReplyResult;
use crate::base::id::{CallId, ConnId, StreamId};
use crate::conn::report::Cause;
use crate::server::budget::pool::{Claim, Waiter};
use crate::server::budget::replies::SharedReply;
use crate::server::budget::{Budget, Part, Paused};
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::{Origin, Phase};
use crate::server::tables::parked::Query;
use crate::state::State;
use crate::wire::class::{ErrorKind, with_status};
use crate::wire::entry::Command;
use crate::wire::methods::AgentService;

/// Largest reply that is always copied to its connection, in bytes.
const TINY_BYTES: usize = 2 * 1024;
/// Largest reply that is rendered on the event loop, and copied to a connection that keeps up, in bytes. Rendering and
/// compressing run at about 100 MB/s.
const SMALL_BYTES: usize = 64 * 1024;
/// Unread bytes up to which a connection keeps up.
const BACKLOG_BYTES: usize = 1024 * 1024;
/// Size up to which the reads of a transaction claim no memory, in bytes.
const FREE_READ_BYTES: usize = 16 * 1024;
/// Memory of a reply and its rendering, as a multiple of what was read.
const READ_COPIES: usize = 3;

impl Budget {
    /// Returns the shared form of a reply, or `None` if it needs none. Breaks if the call must wait or is refused.
    #[inline]
    pub(in crate::server) fn claim_reply(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        parked: Option<&Query>,
        result: &ReplyResult,
    ) -> ControlFlow<Next, Option<Arc<SharedReply>>> {
        match result {
            ReplyResult::Body(body) if body.len() > TINY_BYTES => self.claim_body(cx, id, parked, body),
            _ => ControlFlow::Continue(None),
        }
    }

    fn claim_body(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        parked: Option<&Query>,
        body: &Arc<[u8]>,
    ) -> ControlFlow<Next, Option<Arc<SharedReply>>> {
        let now = cx.now;
        let Some(call) = cx.calls.get(id) else { return ControlFlow::Continue(None) };
        let query = if let Phase::Active(active) = &call.phase { Some(&active.query) } else { parked };
        let Some(query) = query else { return ControlFlow::Continue(None) };
        // An agent answers this method itself. Routing the call again would yield the servers' reply to its question.
        let is_local = query.method.access == Access::Local || query.method.is(AgentService);
        let is_read = !is_local && matches!(query.method.access, Access::Read | Access::LocalRegion);
        let (view, lags) = match call.origin {
            Origin::Http { view, .. } => (Some(view), false),
            // The reply is decoded at once.
            Origin::Dns | Origin::Agent(_) | Origin::Command(_) | Origin::Batch => return ControlFlow::Continue(None),
            Origin::Rpc { conn, .. } => (None, cx.conns.table.conn(conn).is_some_and(|c| c.unread().0 > BACKLOG_BYTES)),
        };
        if body.len() <= SMALL_BYTES && !(lags && is_read && !query.method.row().is_vital()) {
            return ControlFlow::Continue(None);
        }
        let (client, query) = (call.caller().peer.ip(), query.clone());
        let has_waited = cx.calls.active(id).and_then(|active| active.reply_claim.take()).is_some();
        let bytes = match self.share(now, client, (body, view), has_waited || !is_read) {
            Ok(reply) => {
                if let Some(Origin::Rpc { conn, stream, .. }) = cx.calls.get(id).map(|call| call.origin) {
                    self.watch_reply(cx, (conn, stream), &reply);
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
            cx.calls.reactivate(id, now, query, cx.notified_index, now);
            self.await_reply_memory(cx, id, client, bytes);
            ControlFlow::Break(Next::Wait)
        } else {
            let (status, text) = self.refuse_memory(cx, Part::Replies, client, bytes);
            if !is_local {
                // The error of an unknown outcome is not recognized as a refusal.
                cx.outputs.refuse_client(
                    now,
                    query.caller.peer,
                    Cause::OverBudget,
                    "",
                    format_args!(" error={text:?}"),
                );
            }
            ControlFlow::Break(match is_local {
                true => Next::refuse(ErrorKind::OverBudget, with_status(status, text)),
                false => Next::unknown(&text),
            })
        }
    }

    pub(in crate::server) fn watch_reply(
        &mut self,
        cx: &mut ServerContext<'_>,
        at: (ConnId, StreamId),
        reply: &SharedReply,
    ) {
        self.watch(cx.now, at, Part::Replies, reply.client, reply.claim.is_overdraft);
    }

    /// Claims the memory of a transaction's reads before it is proposed, because a write cannot run again once there is
    /// room for its reply. Returns `false` if the call waits or has been refused.
    pub(in crate::server) fn claim_kv_reads(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        state: &State,
        command: &Command,
    ) -> bool {
        let Command::KvTransact { ops } = command else { return true };
        let Some(active) = cx.calls.active(id).filter(|active| active.reply_claim.is_none()) else { return true };
        let read_bytes = state.kv_read_bytes_about(ops) as usize;
        if read_bytes <= FREE_READ_BYTES {
            return true;
        }
        let (client, bytes) = (active.query.caller.peer.ip(), READ_COPIES * read_bytes);
        active.reply_claim = self.pool(Part::Replies).take_any(client, bytes, false);
        let is_claimed = active.reply_claim.is_some();
        if !is_claimed {
            self.await_reply_memory(cx, id, client, bytes);
        }
        is_claimed
    }

    fn await_reply_memory(&mut self, cx: &mut ServerContext<'_>, id: CallId, client: IpAddr, bytes: usize) {
        if let Err(waiter) = self.wait(Part::Replies, Waiter { client, bytes, since: cx.now, work: Paused::Read(id) }) {
            self.end_read_wait(cx, id, &waiter, None);
        }
    }

    /// Runs a read again with the memory for its reply, or refuses it if it has got none.
    pub(in crate::server) fn end_read_wait(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        waiter: &Waiter<Paused>,
        claim: Option<Claim>,
    ) {
        let Some(active) = cx.calls.active(id) else { return };
        if claim.is_none() {
            let (status, text) = self.refuse_memory(cx, Part::Replies, waiter.client, waiter.bytes);
            return cx.calls.resume(id, Next::refuse(ErrorKind::OverBudget, with_status(status, text)));
        }
        active.restart_clock(cx.now);
        active.reply_claim = claim;
        cx.calls.resume(id, Next::Route);
    }
}
