//! Drives outbound calls to other servers and to nodes, and dispatches their results.

use std::sync::Arc;

use log::Level;

use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::table::Table;
use crate::forward::outbound::{self, Ended, Outbound, Ticket};
use crate::server::Server;
use crate::server::conns::{Facts, Via};
use crate::server::context::{Next, Reach, reach};
use crate::server::forwarding::{Forwarding, Opening, Purpose, Verdict, Who};

impl Server {
    /// Runs `work` on the forwarding state machine, then carries out the step that it returns for the call.
    pub(super) fn forward(
        &mut self,
        now: Instant,
        id: CallId,
        work: impl FnOnce(&mut Forwarding, &mut Reach<'_>) -> Next,
    ) {
        let next = work(&mut self.forwarding, reach!(self, now));
        self.go_on(now, id, next);
    }

    pub(super) fn on_forwarding_due(&mut self, now: Instant) {
        self.call_out(now, |calls, conns| calls.on_due(now, conns, Facts::is_busy));
        self.forwarding.ask_regions(reach!(self, now));
        self.follow_outbound(now);
        while self.scout.ask_next(reach!(self, now), &mut self.forwarding) {
            self.follow_outbound(now);
        }
        self.stand_ins.on_due(reach!(self, now), &mut self.forwarding.servers);
        while let Some(verdict) = self.forwarding.asks.pop_due(now) {
            self.on_found(now, verdict);
        }
        for key in self.forwarding.due_streams(now) {
            self.forward_stream(now, key, |forwarding, r, sources| forwarding.on_stream_due(r, sources, key));
        }
        self.forwarding.stamps.on_due(now);
    }

    /// Runs `work` on the outbound calls, then handles their outputs.
    pub(in crate::server) fn call_out<R>(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut Outbound<Purpose>, &mut Table<Facts>) -> R,
    ) -> R {
        let result = work(&mut self.forwarding.outbound, &mut self.conns.table);
        self.follow_outbound(now);
        result
    }

    /// Handles the outputs of the outbound calls: dials, metrics, and the results of finished calls.
    pub(super) fn follow_outbound(&mut self, now: Instant) {
        while let Some(output) = self.forwarding.outbound.poll_output() {
            match output {
                outbound::Output::Dial(address) => self.dials.dial(&mut self.voice, Via::Pool(address)),
                outbound::Output::Sent(ticket, Purpose::Call(id)) => {
                    self.forwarding.on_carried(reach!(self, now), id, ticket)
                }
                outbound::Output::Sent(..) => {}
                outbound::Output::Ended { ticket, purpose, to, how } => {
                    self.on_outbound(now, ticket, purpose, &to, how)
                }
                outbound::Output::Count(id) => self.voice.metrics.count(id),
                outbound::Output::Discarded { to, idle, reason } => {
                    self.voice.metrics.count_labelled(Id::PoolDiscard, reason);
                    let millis = idle.as_millis();
                    let text = format!("closing bad idle connection: server={to} idle_ms={millis} error={reason:?}");
                    self.voice.log(Level::Debug, text);
                }
            }
        }
    }

    /// Dispatches the result of an outbound call according to its purpose.
    fn on_outbound(&mut self, now: Instant, ticket: Ticket, purpose: Purpose, to: &Arc<str>, how: Ended) {
        match (purpose, how) {
            (Purpose::Call(id), how) => {
                self.forward(now, id, |forwarding, r| forwarding.on_carried_end(r, id, ticket, how))
            }
            (Purpose::NodeCall(id), how) => {
                self.forward(now, id, |forwarding, r| forwarding.on_node_answer(r, id, how))
            }
            (Purpose::Stream(key), Ended::Opened(at, argument)) => {
                self.forwarding.stop_waiting(reach!(self, now), key);
                self.streams(now, |sources, h| sources.bridge_to_server(h, key, at, argument));
            }
            (Purpose::Stream(key), Ended::Unsent { error, .. }) => {
                self.forward_stream(now, key, |forwarding, r, sources| {
                    forwarding.on_stream_unsent(r, sources, key, ticket, &error)
                })
            }
            (Purpose::Stream(_), _) => {}
            (Purpose::Ask(ask), how) => {
                let result = how.answer().map_err(|refusal| refusal.text);
                if let Some(verdict) = self.forwarding.asks.on_answer(now, ask, to, result) {
                    self.on_found(now, verdict);
                }
            }
            (Purpose::Peers(region), how) => {
                let result = how.answer().map_err(|refusal| refusal.text);
                if let Err(error) = self.forwarding.on_peers(now, &region, result) {
                    let text = format!("servers of a region could not be asked for: region={region} server={to}");
                    self.voice.log(Level::Debug, format!("{text} error={error:?}"));
                }
                self.peers.machine.regions.extend([self.forwarding.servers.row(region)]);
            }
            (Purpose::Introduced(node_id, conn), how) => {
                self.stand_ins.on_introduced(reach!(self, now), &node_id, conn, how)
            }
            (Purpose::Table(nth), how) => self.on_table(now, nth, to, how.answer()),
            (Purpose::Session, Ended::Answered(result)) => self.on_opening(now, Opening::answered(result)),
            (Purpose::Session, _) => self.on_opening(now, Opening::Unsent),
            (Purpose::SessionSign(id), Ended::Answered(result)) => self.forwarding.stamps.on_sign(id, &result),
            // The next keepalive will do as well, and a session that failed to close expires by itself.
            (Purpose::SessionSign(_), _) => {}
        }
    }

    /// Continues a call or stream once the search for its node's server has ended, with or without success.
    fn on_found(&mut self, now: Instant, verdict: Verdict) {
        match verdict.who {
            Who::Call(id) => self.forward(now, id, |forwarding, r| forwarding.on_found_for_call(r, id, verdict)),
            Who::Stream(key) => self.forward_stream(now, key, |forwarding, r, sources| {
                forwarding.on_found_for_stream(r, sources, key, verdict)
            }),
        }
    }

    /// Sends the leader the pending requests of this server's own sessions: open, keepalive and close.
    pub(super) fn see_to_sessions(&mut self, now: Instant) {
        if self.leader.leads_alone(now) && self.forwarding.stamps.wishes_to_open() {
            self.fresh_ctx(false);
        }
        // Not from the handler context, which is not filled in until a handler has run.
        let cluster_id = self.peers.machine.cluster_id();
        let pass = self.leader.known.leader.map(|leader| self.peers.machine.own_pass(leader.0));
        self.forwarding.see_to_sessions(reach!(self, now), cluster_id, pass.unwrap_or_default());
        self.follow_outbound(now);
    }

    /// Handles the result of opening one of this server's own sessions.
    pub(super) fn on_opening(&mut self, now: Instant, opening: Opening) {
        if let Opening::Refused(text) = &opening {
            self.voice.log(Level::Debug, format!("no session for forwarded writes: error={text:?}"));
        }
        if self.forwarding.stamps.on_opening(now, opening) {
            self.retry_held(now);
        }
    }

    /// Reroutes parked, forwarded and held calls after the leader or its address may have changed.
    pub(super) fn on_leader_news(&mut self, now: Instant) {
        let view = self.leader.view();
        if !view.is_self {
            self.parking.leave_to_leader();
        }
        if !view.is_self && self.forwarding.servers.leader().is_none() && !self.settings.is_relay() {
            return;
        }
        for id in self.forwarding.carried_to(|_| true) {
            self.forward(now, id, |forwarding, r| forwarding.take_back(r, id));
        }
        for key in self.forwarding.streams_for_leader() {
            self.route_stream(now, key);
        }
        // A stalled server sends nothing on its streams either, so move them.
        let servers = &self.forwarding.servers;
        for conn in self.conns.pooled(|address| !servers.is_alive(address)) {
            self.streams(now, |sources, h| sources.leave_server(h, conn));
        }
        self.retry_held(now);
    }
}
