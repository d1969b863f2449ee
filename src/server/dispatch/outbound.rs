//! Drives outbound calls to other servers and to nodes, and dispatches their results.

use std::sync::Arc;

use log::Level;

use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::forward::outbound::{self, OutboundResult, Ticket};
use crate::server::Server;
use crate::server::conns::ConnOrigin;
use crate::server::context::{Next, ServerContext, context};
use crate::server::forwarding::{Forwarding, Purpose, SearchOwner, SearchResult, SessionOpenResult};
use crate::server::streams::MoveReason;
use crate::wire::class::ErrorKind;

use super::settle::Stage;

impl Server {
    /// Runs `work` on the forwarding state machine, and queues the step that it returns for the call.
    pub(super) fn forward(
        &mut self,
        now: Instant,
        id: CallId,
        work: impl FnOnce(&mut Forwarding, &mut ServerContext<'_>) -> Next,
    ) {
        let next = work(&mut self.forwarding, context!(self, now));
        self.calls.resume(id, next);
    }

    pub(super) fn on_forwarding_due(&mut self, now: Instant) {
        for id in self.forwarding.unconfirmed_reads(context!(self, now)) {
            self.forwarding.cancel_forward(context!(self, now), id);
            self.calls.resume(id, Next::after_hold(self.leader.view()));
        }
        while self.with_relay(now, |relay, cx, forwarding| relay.discovery.send_next(cx, forwarding)) == Some(true) {}
        self.forwarding.check_servers(context!(self, now));
        for key in self.forwarding.due_streams(now) {
            self.forward_stream(now, key, |forwarding, cx, streams| forwarding.on_stream_due(cx, streams, key));
        }
        self.forwarding.forward_due_batches(context!(self, now));
        self.forwarding.stamps.on_due(now);
        self.on_sites_due(now);
    }

    /// Continues one query that moves or has waited for an equal one. The next query of a group is forwarded only if this
    /// one is not.
    pub(super) fn on_queries_due(&mut self, now: Instant, left: usize) {
        let cx = context!(self, now);
        if let Some((id, next)) = self.forwarding.pop_due_query(cx).or_else(|| self.forwarding.shared.pop_due(cx)) {
            self.calls.resume(id, next);
            if left > 1 {
                self.stages.push_front(Stage::QueriesDue(left - 1));
            }
        }
    }

    /// Asks for a check of the other servers if calls wait for a connection.
    pub(super) fn watch_dials(&mut self, now: Instant) {
        if self.forwarding.outbound.waiting() > 0 {
            self.forwarding.expect_answer(now);
        }
    }

    /// Handles an output of the outbound calls: a dial, a metric, or the result of a call.
    pub(super) fn on_outbound_output(&mut self, now: Instant, output: outbound::Output<Purpose>) {
        match output {
            outbound::Output::Dial(address) => self.dials.dial(&mut self.outputs, ConnOrigin::Pool(address)),
            outbound::Output::Check(to, conn) => self.forwarding.check_cluster(context!(self, now), to, conn),
            outbound::Output::Sent(ticket, Purpose::Call(id)) => {
                self.forwarding.expect_answer(now);
                self.forwarding.on_forward_sent(context!(self, now), id, ticket)
            }
            outbound::Output::Sent(..) => {}
            outbound::Output::Ended { ticket, purpose, to, how } => self.on_outbound(now, ticket, purpose, &to, how),
            outbound::Output::Count(id) => self.outputs.metrics.count(id),
            outbound::Output::Discarded { to, idle, reason } => {
                self.outputs.metrics.count_labelled(Id::PoolDiscard, reason);
                let millis = idle.as_millis();
                let text = format!("closing bad idle connection: server={to} idle_ms={millis} error={reason:?}");
                self.outputs.log(Level::Debug, text);
            }
        }
    }

    /// Dispatches the result of an outbound call according to its purpose.
    fn on_outbound(&mut self, now: Instant, ticket: Ticket, purpose: Purpose, to: &Arc<str>, how: OutboundResult) {
        self.forwarding.note_result(context!(self, now), to, &how);
        if purpose == Purpose::Agent
            && matches!(&how, OutboundResult::Answered(Err(it)) if it.kind == ErrorKind::NotEnrolled)
        {
            self.on_relay_refused();
        }
        match (purpose, how) {
            (Purpose::Call(id), how) => {
                if let OutboundResult::Answered(Err(refusal)) = &how
                    && refusal.kind.rejects_token()
                    && let Some(request) = self.calls.active(id).map(|active| Arc::clone(&active.query.body))
                {
                    self.on_token_refused(now, &request, refusal.kind);
                }
                self.forward(now, id, |forwarding, cx| forwarding.on_forward_result(cx, id, ticket, how))
            }
            (Purpose::NodeCall(id), how) => {
                self.forward(now, id, |forwarding, cx| forwarding.on_node_answer(cx, id, how))
            }
            (Purpose::Stream(key), OutboundResult::Opened(at, argument)) => {
                self.forwarding.stop_waiting(context!(self, now), key);
                let is_nomad = self.forwarding.fronts_nomad();
                self.with_streams(now, |streams, cx| streams.bridge_to_server(cx, key, at, argument, is_nomad));
            }
            (Purpose::Stream(key), OutboundResult::Unsent { error, .. }) => {
                self.forward_stream(now, key, |forwarding, cx, streams| {
                    forwarding.on_stream_unsent(cx, streams, key, ticket, &error)
                })
            }
            (Purpose::Stream(key), OutboundResult::Full) => self.forward_stream(now, key, |forwarding, cx, streams| {
                forwarding.on_no_room_for_stream(cx, streams, key, ticket)
            }),
            (Purpose::Stream(_) | Purpose::MovePing, _) => {}
            (Purpose::NodeSearch(ask), how) => {
                if let Some(verdict) = self.forwarding.searches.on_answer(ask, to, how) {
                    self.on_node_located(now, verdict);
                }
            }
            (Purpose::Peers(region), how) => {
                let result = how.answer().map_err(|refusal| refusal.text);
                if let Err(error) = self.forwarding.on_peers(now, &region, result) {
                    let text = format!("servers of a region could not be asked for: region={region} server={to}");
                    self.outputs.log(Level::Debug, format!("{text} error={error:?}"));
                }
                self.peers.machine.regions.extend([self.forwarding.servers.row(region)]);
            }
            (Purpose::Top(id), how) => {
                let next = self.top_calls.on_answer(context!(self, now), id, to, how);
                self.calls.resume(id, next);
            }
            (Purpose::Site(call), how) => {
                self.forwarding.on_site_result(context!(self, now), (call, to), how);
                self.publish_site_news();
            }
            (Purpose::Join(id), how) => self.on_join_answer(now, id, to, how),
            (Purpose::Lookup, how) => {
                self.lookups.on_result(context!(self, now), &mut self.forwarding, (ticket, to), how)
            }
            (Purpose::ClusterCheck(to, conn), how) => {
                self.forwarding.on_cluster_checked(context!(self, now), (&to, conn), how)
            }
            (Purpose::Confirmation, how) => self.forwarding.on_leader_probed(now, to, how),
            (Purpose::Liveness, how) if self.relay.is_none() => {
                _ = self.forwarding.on_probed(context!(self, now), to, how)
            }
            (Purpose::Probe, how) => self.health.outages.on_probed(now, how.answer().is_ok()),
            (
                purpose @ (Purpose::Table(_)
                | Purpose::Liveness
                | Purpose::Rules
                | Purpose::Search
                | Purpose::NodeSession(..)
                | Purpose::NodeSessionCheck(..)
                | Purpose::Agent),
                how,
            ) => {
                self.with_relay(now, |relay, cx, forwarding| {
                    relay.on_result(cx, forwarding, (ticket, purpose, to), how)
                });
            }
            (Purpose::Session, OutboundResult::Answered(result)) => {
                self.on_session_open_result(now, SessionOpenResult::answered(result))
            }
            (Purpose::Session, _) => self.on_session_open_result(now, SessionOpenResult::Unsent),
            (Purpose::SessionUpkeep(id), OutboundResult::Answered(result)) => {
                self.forwarding.stamps.on_upkeep_reply(id, &result)
            }
            // The next keepalive will do as well, and a session that failed to close expires by itself.
            (Purpose::SessionUpkeep(_) | Purpose::LastClose, _) => {}
        }
    }

    /// Continues a call or stream once the search for its node's server has ended, with or without success.
    fn on_node_located(&mut self, now: Instant, verdict: SearchResult) {
        match verdict.who {
            SearchOwner::Call(id) => {
                self.forward(now, id, |forwarding, cx| forwarding.on_found_for_call(cx, id, verdict))
            }
            SearchOwner::Stream(key) => self.forward_stream(now, key, |forwarding, cx, streams| {
                forwarding.on_found_for_stream(cx, streams, key, verdict)
            }),
        }
    }

    /// Sends the leader the pending requests of this server's own sessions: open, keepalive and close.
    pub(super) fn drive_own_sessions(&mut self, now: Instant) {
        let ctx = self.own_ctx();
        let pass = self.leader.known.leader.map(|leader| self.peers.machine.own_pass(leader.0));
        self.forwarding.send_session_action(context!(self, now), &ctx, pass.unwrap_or_default());
    }

    /// Handles the result of opening one of this server's own sessions.
    pub(super) fn on_session_open_result(&mut self, now: Instant, opening: SessionOpenResult) {
        let mut level = Level::Debug;
        match (&opening, &mut self.relay) {
            (SessionOpenResult::Opened(..), Some(relay)) => relay.server_rules.on_session_opened(),
            (SessionOpenResult::Refused(refusal), Some(relay)) if self.forwarding.stamps.note_denial(refusal) => {
                relay.server_rules.ask_soon();
                level = Level::Warn;
            }
            _ => {}
        }
        if let SessionOpenResult::Refused(refusal) = &opening {
            self.outputs.log(level, format!("no session for forwarded writes: error={:?}", refusal.text));
        }
        if self.forwarding.stamps.on_open_result(now, opening) {
            self.calls.retry_held();
        }
    }

    /// Reroutes parked, forwarded and held calls after the leader or its address may have changed.
    pub(super) fn reroute_after_leader_change(&mut self, now: Instant) {
        let view = self.leader.view();
        if !view.is_self {
            self.parking.reroute_to_leader();
        }
        for id in self.forwarding.begin_rerouting() {
            self.forward(now, id, |forwarding, cx| forwarding.reroute_forward(cx, id));
        }
        if !view.is_self && self.forwarding.servers.leader().is_none() && self.relay.is_none() {
            return;
        }
        for key in self.forwarding.streams_for_leader() {
            self.route_stream(now, key);
        }
        // A stalled server sends nothing on its streams either, so move them.
        let servers = &self.forwarding.servers;
        for conn in self.conns.pooled(|address| !servers.is_alive(address)) {
            self.with_streams(now, |streams, cx| streams.move_off(cx, conn, MoveReason::Forced));
        }
        self.calls.retry_held();
    }
}
