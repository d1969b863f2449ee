//! Dispatch for relays only: moves, calls to its nodes, and updates of its server table.

use std::sync::Arc;

use crate::api;
use crate::api::outcome::{Outcome, ToNode};
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::{Answer, Refusal, RpcCall};
use crate::forward::outbound::OutboundResult;
use crate::server::Server;
use crate::server::calls::handlers;
use crate::server::conns::StreamUse;
use crate::server::context::context;
use crate::server::forwarding::node_proof;
use crate::server::relay::node_sessions::NO_PATH;
use crate::server::streams::MoveReason;
use crate::server::tables::calls::Origin;

impl Server {
    /// Moves traffic off a server at an operator's request. Calls and streams that cannot move stay there.
    pub(in crate::server) fn leave(&mut self, now: Instant, server: &str) {
        self.forwarding.servers.leave(server);
        for conn in self.conns.pooled(|address| address == server) {
            self.with_streams(now, |sources, cx| sources.move_off(cx, conn, MoveReason::Voluntary));
        }
        self.node_sessions.leave_servers(context!(self, now), |to| to == server);
        for id in self.forwarding.forwarded_to(|to| to == server) {
            self.forward(now, id, |forwarding, cx| forwarding.recall_query(cx, id));
        }
    }

    /// Handles a server's reply to a request for the server table, or the failure of that request.
    pub(super) fn on_table(&mut self, now: Instant, nth: usize, to: &Arc<str>, result: Result<Box<[u8]>, Refusal>) {
        if result.is_err() || !self.discovery.reaches_a_server() {
            // The server may come back with other rules.
            self.server_rules.ask_soon();
        }
        if self.discovery.on_answer(context!(self, now), &mut self.forwarding, (nth, to), result) {
            self.on_servers_changed(now);
        }
        if self.forwarding.servers.alive().next().is_some() {
            self.health.check_soon();
        }
    }

    /// Sends the probes that are due, and ends those that are overdue.
    pub(super) fn probe_servers(&mut self, now: Instant) {
        while let Some(has_changed) = self.discovery.probe_next(context!(self, now), &mut self.forwarding) {
            self.process_outbound(now);
            if has_changed {
                self.on_servers_changed(now);
            }
        }
    }

    /// Handles a server's reply to a probe, or the failure of that probe.
    pub(super) fn on_probed(&mut self, now: Instant, to: &str, how: OutboundResult) {
        if self.discovery.on_probed(context!(self, now), &mut self.forwarding, to, how) {
            self.on_servers_changed(now);
        }
    }

    /// Moves traffic to the servers that the changed routing table prefers.
    fn on_servers_changed(&mut self, now: Instant) {
        let former_leader = std::mem::replace(&mut self.ctx.leader_rpc_addr, Arc::clone(&self.discovery.leader));
        self.ctx.known_leader = !self.discovery.leader.is_empty();
        self.process_outbound(now);
        self.node_sessions.leave_servers(context!(self, now), |to| !self.forwarding.servers.is_alive(to));
        self.reroute_after_leader_change(now);
        if self.forwarding.fronts_nomad() && former_leader != self.discovery.leader {
            for id in self.forwarding.forwarded_to(|_| true) {
                self.forward(now, id, |forwarding, cx| forwarding.repeat_at_leader(cx, id));
            }
        }
        self.health.check_soon();
    }

    /// Returns whether a relay keeps a connection's credential although a reply has proven `node`. Replies to a node's
    /// calls arrive in any order.
    pub(super) fn knows_better_credential(&mut self, conn: ConnId, node: &api::ProvenNode) -> bool {
        let caller = self.conns.caller_of(conn).filter(|_| self.settings.is_relay());
        caller.is_some_and(|caller| caller.proven_node.as_ref().is_some_and(|known| node_proof::is_better(known, node)))
    }

    /// Finds the method of a streaming call. A relay passes on any that a server sends to a node.
    pub(super) fn streaming_method(
        &mut self,
        conn: ConnId,
        name: &str,
    ) -> Result<&'static api::StreamingMethod, api::UnknownMethod> {
        if !self.settings.is_relay() {
            return api::streaming_method(name);
        }
        self.node_methods.streaming(name, self.conns.represented_node(conn).is_some())
    }

    /// Passes a server's call on to a node behind this relay.
    pub(super) fn on_call_for_node(&mut self, now: Instant, conn: ConnId, node_id: Arc<str>, call: RpcCall) {
        if self.node_sessions.is_own(&node_id) {
            return self.with_agent(now, |agent, cx, links| agent.on_call(cx, links, conn, &call));
        }
        let Some(caller) = self.conns.caller_of(conn) else { return };
        let method = match self.node_methods.unary(&call.method) {
            Ok(method) => method,
            Err(unknown) => {
                self.conns.with(now, conn, |now, c| {
                    c.reply(now, call.stream, call.seq, &call.method, Answer::Error(&unknown.0));
                });
                return;
            }
        };
        let origin = Origin::Rpc { conn, stream: call.stream, seq: call.seq };
        let body: Arc<[u8]> = call.body.into();
        let id = handlers::begin(context!(self, now), origin, method, Arc::clone(&body), call.base, caller);
        self.conns.set_busy(conn, call.stream, Some(StreamUse::Call(id)));
        let to_node = ToNode { node_id, method: call.method, body, no_path: NO_PATH.into() };
        self.on_outcome(now, id, Outcome::ToNode(to_node));
    }
}
