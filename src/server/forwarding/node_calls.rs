//! Forwards calls to a node over the connection that the node dialled.

use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult, ToNode};
use crate::base::id::{CallId, ConnId};
use crate::forward::outbound::OutboundResult;
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::Step;

use super::Forwarding;
use super::Purpose;
use super::SearchOwner;

/// Time allowed for a node to answer a call.
const NODE_CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The error of a call whose node went away.
const NODE_LOST: &str = "connection to the node ended before it answered";

impl Forwarding {
    /// Sends a call to its node, or searches the other servers if the node is not connected here.
    pub(in crate::server) fn call_node(&mut self, cx: &mut ServerContext<'_>, id: CallId, to_node: &ToNode) -> Next {
        let conns: Vec<ConnId> = cx.conns.nodes.of(&to_node.node_id).map(|(conn, _)| conn).collect();
        for conn in conns {
            let outgoing = (to_node.method.as_ref(), to_node.body.as_ref());
            let outbound = &mut self.outbound;
            if let Some(ticket) = outbound.call_over(cx.now, &mut cx.conns.table, conn, Purpose::NodeCall(id), outgoing)
            {
                cx.calls.enter(id, Step::AtNode { ticket, deadline: cx.now + NODE_CALL_TIMEOUT });
                return Next::Wait;
            }
        }
        // None here: another server may have one (R1.61).
        let hop = cx.calls.active(id).is_none_or(|active| active.fields.hop);
        let verdict = self.locate_node(cx, SearchOwner::Call(id), to_node, hop);
        verdict.map_or(Next::Wait, |verdict| self.on_found_for_call(cx, id, verdict))
    }

    /// Answers a call with the node's reply, or with an error if the stream was lost.
    pub(in crate::server) fn on_node_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        how: OutboundResult,
    ) -> Next {
        if !self.cancel_node_call(cx, id) {
            return Next::Wait;
        }
        Next::Answer(match how {
            OutboundResult::Answered(Ok(body)) => Reply::of(ReplyResult::Body(body.into())),
            OutboundResult::Answered(Err(refusal)) => Reply::error(refusal.kind, refusal.text),
            _ => Reply::of(ReplyResult::Error(NODE_LOST.to_owned())),
        })
    }

    /// Fails a call that the node did not answer in time.
    pub(in crate::server) fn on_node_due(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        if self.cancel_node_call(cx, id) { Next::fail("node did not answer in time") } else { Next::Wait }
    }

    /// Cancels a call to a node. Returns `false` if the call was not waiting for one.
    fn cancel_node_call(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> bool {
        let Some(Step::AtNode { ticket, .. }) = cx.calls.active(id).map(|active| active.step()) else { return false };
        self.outbound.give_up(cx.now, &mut cx.conns.table, *ticket);
        true
    }
}
