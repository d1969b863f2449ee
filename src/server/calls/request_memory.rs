//! Claims the memory of a call's request from the budget, and words the refusals.

use std::net::IpAddr;

use crate::api::cost::SMALL_BODY_BYTES;
use crate::base::id::{CallId, ConnId};
use crate::base::metric::Id;
use crate::conn::large::UNASKED_BYTES;
use crate::conn::report::Cause;
use crate::conn::{Answer, RpcCall};
use crate::server::budget::pool::Claim;
use crate::server::budget::{Budget, Part};
use crate::server::context::{Next, ServerContext};
use crate::wire::class::{Class, ErrorKind, with_status};

/// Copies of a message that exist at once: as it arrived, decoded or patched, and in a log entry or on its way.
pub(in crate::server) const COPIES: usize = 3;
/// Estimated memory of a call without its request, in bytes.
pub(in crate::server) const CALL_BYTES: usize = 512;
/// Number of calls, and size of each in bytes, up to which calls claim nothing.
const FREE_CALLS: usize = 1024;
const FREE_BYTES: usize = 2048;

impl Budget {
    /// Returns the status and text of a refusal for lack of memory. The answer of a
    /// call or stream attributes it to its client; any other needs [`Budget::attribute_refusal`].
    pub(in crate::server) fn refuse_memory(
        &mut self,
        cx: &mut ServerContext<'_>,
        part: Part,
        client: IpAddr,
        bytes: usize,
    ) -> (u16, String) {
        cx.outputs.metrics.count(Id::BudgetRefused);
        self.refusal(part, client, bytes)
    }

    /// Counts a refusal outside a call against the peer of a connection, and logs the first.
    pub(in crate::server) fn attribute_refusal(&mut self, cx: &mut ServerContext<'_>, conn: ConnId, text: &str) {
        let now = cx.now;
        if let Some(caller) = cx.conns.caller_of(conn) {
            cx.outputs.refuse_client(now, caller.peer, Cause::OverBudget, "", format_args!(" error={text:?}"));
        }
    }

    /// Claims the memory of a routable call with a request of `bytes`. Returns `false` if the call has been refused.
    #[inline]
    pub(in crate::server) fn charge_call(&mut self, cx: &mut ServerContext<'_>, id: CallId, bytes: usize) -> bool {
        (bytes <= FREE_BYTES && cx.calls.len() <= FREE_CALLS) || self.claim_for_call(cx, id, bytes)
    }

    fn claim_for_call(&mut self, cx: &mut ServerContext<'_>, id: CallId, bytes: usize) -> bool {
        let Some(active) = cx.calls.active(id) else { return false };
        let (client, waits) = (active.query.caller.peer.ip(), active.may_wait());
        let is_vital = bytes <= UNASKED_BYTES && active.query.method.row().is_vital();
        let cost = CALL_BYTES + COPIES * bytes;
        // A call that may wait for minutes must not keep others from being received.
        let claim = match cx.calls.set_claim(id, None) {
            _ if waits => self.pool(Part::Calls).take(client, cost),
            None if is_vital => {
                let reserved = self.pool(Part::Vital).take_sparingly(client, cost);
                reserved.or_else(|| self.claim_received(client, bytes))
            }
            None => self.claim_received(client, bytes),
            held => held,
        };
        if claim.is_none() {
            let (status, text) = self.refuse_memory(cx, Part::Calls, client, cost);
            cx.calls.resume(id, Next::refuse(ErrorKind::OverBudget, with_status(status, text)));
            return false;
        }
        cx.calls.set_claim(id, claim);
        true
    }

    /// Claims the memory of an RPC that has yet to be parsed, or refuses it.
    pub(in crate::server) fn claim_unparsed(
        &mut self,
        cx: &mut ServerContext<'_>,
        conn: ConnId,
        client: IpAddr,
        call: &RpcCall,
    ) -> Option<Claim> {
        let claim = self.claim_received(client, call.body.len());
        if claim.is_none() {
            let (status, text) = self.refuse_memory(cx, Part::Requests, client, COPIES * call.body.len());
            self.attribute_refusal(cx, conn, &text);
            let text = with_status(status, text);
            // Only the body tells whether an earlier attempt may have been applied, so the class leaves that open.
            let answer = Answer::Coded(&text, Class::NotSent, ErrorKind::OverBudget);
            cx.with_conn(conn, |now, c| c.reply(now, call.stream, call.seq, &call.method, answer));
        }
        claim
    }

    /// Counts and logs the end of a transfer whose memory others need. Returns the status and text of the refusal.
    pub(in crate::server) fn note_cut_off(
        &mut self,
        cx: &mut ServerContext<'_>,
        conn: ConnId,
        part: Part,
    ) -> Option<(u16, String)> {
        let caller = cx.conns.caller_of(conn)?;
        let (status, text) = self.refuse_memory(cx, part, caller.peer.ip(), 0);
        self.attribute_refusal(cx, conn, &text);
        Some((status, text))
    }

    /// Claims the memory of a request that has arrived. A large one takes the place of the grants that it has returned.
    fn claim_received(&mut self, client: IpAddr, bytes: usize) -> Option<Claim> {
        let (cost, requests) = (CALL_BYTES + COPIES * bytes, self.pool(Part::Requests));
        let claim =
            if bytes > SMALL_BODY_BYTES { requests.take_any(client, cost, true) } else { requests.take(client, cost) };
        claim.or_else(|| self.pool(Part::Calls).take(client, cost))
    }
}
