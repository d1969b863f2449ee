//! Sends a relay's probes, and corrects its table of servers by their results.

use std::sync::Arc;

use log::Level;

use super::{AFTER_NEWS, Discovery};
use crate::base::time::Instant;
use crate::forward::outbound::{OutboundRequest, OutboundResult};
use crate::forward::reachability::{LATE, ProbeResult};
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::msgpack::Msg;

impl Discovery {
    /// Notes that a call was forwarded or waits for a connection, so that its answer may become late.
    pub(in crate::server) fn expect_answer(&mut self, now: Instant) {
        self.check_at.get_or_insert(now + LATE);
    }

    /// Asks for probes of the servers whose answers are late. A call that may wait needs one sign of life; any other
    /// needs them until it is answered.
    fn check_calls(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) {
        let now = cx.now;
        self.check_at = None;
        for (purpose, to, _) in forwarding.outbound.under_way() {
            let Purpose::Call(id) = purpose else { continue };
            let Some(active) = cx.calls.active(*id) else { continue };
            let may_wait = active.may_wait();
            let Some(since) = active.forwarded_mut().map(|forwarded| forwarded.since) else { continue };
            let is_late = since + LATE <= now;
            if is_late {
                forwarding.servers.reachability.suspect(now, to, if may_wait { since } else { now });
            }
            if !is_late || !may_wait {
                // Not at each call's own time, since a check reads all calls.
                self.check_at = Some(now + LATE / 2);
            }
        }
    }

    /// Sends a probe that is due. Returns `false` if there is none.
    pub(super) fn probe_next(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) -> bool {
        let now = cx.now;
        if self.check_at.is_some_and(|at| at <= now) {
            self.check_calls(cx, forwarding);
        }
        let Some((to, deadline)) = forwarding.servers.reachability.begin_probe(now) else { return false };
        let method = if forwarding.fronts_nomad() { "Status.Leader" } else { "Status.Ping" };
        let query = QueryOptions { region: cx.settings.region.clone(), allow_stale: true, ..QueryOptions::default() };
        let request = OutboundRequest::call(method, GenericRequest { query }.to_shared());
        forwarding.call(cx, &to, Purpose::Liveness, request, Some(deadline));
        true
    }

    /// Handles the reply to a probe, or its failure. Returns whether the routing table changed.
    pub(in crate::server) fn on_probed(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        to: &Arc<str>,
        how: OutboundResult,
    ) -> bool {
        let leader = match &how {
            OutboundResult::Answered(Ok(body)) if forwarding.fronts_nomad() => String::from_bytes(body).ok(),
            _ => None,
        };
        let result = match how {
            OutboundResult::Answered(_) => ProbeResult::Answered(leader.as_deref()),
            OutboundResult::TimedOut => ProbeResult::TimedOut,
            _ => ProbeResult::Failed,
        };
        if result == ProbeResult::TimedOut && forwarding.servers.reachability.is_silent(to) {
            // After a second probe in vain, the fault may be the connection's.
            forwarding.outbound.redial(cx.now, to);
        }
        let polls = forwarding.fronts_nomad();
        match forwarding.servers.reachability.on_result(cx.now, to, result, polls) {
            Some(true) => {
                let error = how.answer().err().map(|refusal| refusal.text).unwrap_or_default();
                cx.outputs.log(Level::Warn, format!("server does not answer: server={to} error={error:?}"));
                // The server may have been replaced.
                self.watches.iter_mut().for_each(|watch| watch.next_at = watch.next_at.min(cx.now + AFTER_NEWS));
            }
            Some(false) => cx.outputs.log(Level::Info, format!("server answers again: server={to}")),
            None => {}
        }
        if forwarding.fronts_nomad() && self.leader != *forwarding.servers.reachability.leader() {
            self.leader = Arc::clone(forwarding.servers.reachability.leader());
            cx.outputs.log(Level::Info, format!("leader of the servers: leader={:?}", self.leader));
            forwarding.leader_changed();
        }
        self.publish(cx, forwarding)
    }
}
