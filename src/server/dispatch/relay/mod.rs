//! Dispatch for relays only: drives the [`RelayRole`], reacts to its events, and passes on calls to its nodes.

mod commands;
pub(super) mod membership;
mod registrations;

use std::sync::Arc;

use crate::api::agent::monitor_of_node;
use crate::api::http::ConsulNode;
use crate::api::outcome::{Redacted, ToNode};
use crate::base::id::ConnId;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::conn::{Answer, RpcCall};
use crate::server::Server;
use crate::server::calls::handlers;
use crate::server::conns::StreamUse;
use crate::server::context::{ServerContext, context};
use crate::server::dispatch::settle::Stage;
use crate::server::forwarding::Forwarding;
use crate::server::io::NodeSetup;
use crate::server::relay::agent::{Links, NodeAgent, unsupported};
use crate::server::relay::node_sessions::{NO_PATH, NodeSessions};
use crate::server::relay::role::{RelayEvent, RelayRole};
use crate::server::streams::MoveReason;
use crate::server::tables::calls::Origin;
use crate::wire::http::HttpRequest;

impl Server {
    /// Runs `work` on a relay. Returns `None` on a server.
    pub(super) fn with_relay<R>(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut RelayRole, &mut ServerContext<'_>, &mut Forwarding) -> R,
    ) -> Option<R> {
        Some(work(self.relay.as_mut()?, context!(self, now), &mut self.forwarding))
    }

    pub(super) fn on_relay_event(&mut self, now: Instant, event: RelayEvent) {
        if let Some((name, linked)) = self.relay.as_mut().and_then(|relay| relay.discovery.sites.take()) {
            // Nomad's servers name no datacenter.
            self.set_site_names(&if name.is_empty() { self.settings.datacenter.clone() } else { name }, linked);
        }
        let Some(relay) = &mut self.relay else { return };
        match event {
            RelayEvent::ServersChanged => {
                let leader = Arc::clone(&relay.discovery.leader);
                self.on_servers_changed(now, leader);
            }
            RelayEvent::RulesChecked => {
                self.http.info.visitors = relay.server_rules.origin_policy(&self.settings);
                // The relay is ready only now, so that it treats its first HTTP request like every later one.
                if relay.server_rules.allows_serving() {
                    self.status.report_ready(context!(self, now), self.forwarding.servers.neighbours().len());
                }
            }
            RelayEvent::TableChecked => {}
            RelayEvent::ClusterChanged => self.lookups.clear(),
            RelayEvent::TokenRefused(token) => {
                self.lookups.on_refusal(context!(self, now), &mut self.forwarding, &token.0, false)
            }
        }
        self.answer_joins(now);
        self.health.check_soon();
    }

    /// Runs `work` on a relay's agent.
    pub(super) fn with_agent(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut NodeAgent, &mut ServerContext<'_>, &mut Links<'_>),
    ) {
        self.with_relay(now, |relay, cx, forwarding| {
            work(&mut relay.agent, cx, &mut Links { forwarding, sessions: &mut relay.node_sessions })
        });
    }

    /// Gives the agent the services of its reloaded files, and answers the calls that have waited for them.
    pub(super) fn on_node_setup(&mut self, now: Instant, result: Result<Arc<NodeSetup>, String>) {
        if let Some((relay, setup)) = self.settings.relay.as_mut().zip(result.as_ref().ok()) {
            relay.node = Some(Arc::clone(setup));
            self.http.info.consul_token.0.clone_from(&setup.default_token.0);
            let is_ordered = self.reloads.token_orders().is_some_and(|orders| {
                orders.dns.is_some() || (orders.default.is_some() && setup.dns_token == setup.default_token)
            });
            self.reload_dns_token(now, setup.dns_token.clone(), is_ordered);
            self.with_agent(now, |agent, cx, links| agent.reload(cx, links));
            self.health.check_soon();
        }
        self.reloads.on_services_reloaded(context!(self, now), result.map(|setup| setup.unread_file.clone()));
    }

    /// Updates the Consul listener's record of this process and of the relay's node, if the request may need it.
    pub(super) fn refresh_consul_node(&mut self, request: &HttpRequest) {
        let is_self = request.path == "/v1/agent/self";
        if is_self {
            let of_relay = self.relay.as_ref().and(self.forwarding.servers.leader());
            Arc::make_mut(&mut self.http.info.agent).leader = of_relay.unwrap_or(&self.ctx.leader_rpc_addr).to_string();
        }
        let (Some(relay), Some(settings)) = (&self.relay, &self.settings.relay) else { return };
        if ["/v1/session/", "/v1/agent/", "/v1/status/"].iter().any(|start| request.path.starts_with(start)) {
            let agent = Arc::make_mut(&mut self.http.info.agent);
            agent.awaits_join = settings.keys.servers.is_empty() && self.forwarding.servers.neighbours().is_empty();
            agent.lacks_servers = !relay.discovery.reaches_a_server(&self.forwarding.servers);
            agent.lacks_acls = relay.server_rules.lacks_acls();
            // The settings have the node even while the agent is stopping, when a session must still be tied.
            agent.node = settings.node.as_ref().map(|setup| ConsulNode {
                id: setup.id.clone(),
                name: setup.name.clone(),
                secret: Redacted(setup.secret.0.clone()),
                boot_id: setup.boot_id.clone(),
                meta: if is_self { setup.meta.clone() } else { Default::default() },
                address: relay.agent.node_address(),
            });
        }
    }

    /// Runs `work` on the sessions of a relay's nodes.
    pub(super) fn with_node_sessions(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut NodeSessions, &mut ServerContext<'_>),
    ) {
        if let Some(relay) = &mut self.relay {
            work(&mut relay.node_sessions, context!(self, now));
        }
    }

    /// Moves traffic off a server at an operator's request. Calls and streams that cannot move stay there.
    pub(in crate::server) fn leave(&mut self, now: Instant, server: &str) {
        self.forwarding.servers.leave(server);
        for conn in self.conns.pooled(|address| address == server) {
            self.with_streams(now, |streams, cx| streams.move_off(cx, conn, MoveReason::Voluntary));
        }
        self.with_node_sessions(now, |sessions, cx| sessions.leave_servers(cx, |to| to == server));
        for id in self.forwarding.forwarded_to(|to| to == server) {
            self.forward(now, id, |forwarding, cx| forwarding.recall_query(cx, id));
        }
    }

    /// Moves traffic to the servers that the changed routing table prefers.
    fn on_servers_changed(&mut self, now: Instant, leader: Arc<str>) {
        let is_new_leader = self.ctx.leader_rpc_addr != leader;
        (self.ctx.known_leader, self.ctx.leader_rpc_addr) = (!leader.is_empty(), leader);
        if let Some(relay) = &mut self.relay {
            relay.node_sessions.leave_servers(context!(self, now), |to| !self.forwarding.servers.is_alive(to));
            if is_new_leader && self.ctx.known_leader {
                relay.agent.on_new_leader(now, &mut self.rng);
            }
        }
        self.reroute_after_leader_change(now);
        if self.forwarding.fronts_nomad() && is_new_leader {
            self.stages.push_back(Stage::NomadLeader);
        }
    }

    /// Takes over a streaming call if a server has made it to the relay's own node. Returns `false` for any other.
    pub(super) fn intercept_agent_stream(&mut self, now: Instant, key: Key) -> bool {
        let Some(relay) = &self.relay else { return false };
        let Some((conn, _, method, body)) = self.streams.starting(key) else { return false };
        if !self.conns.represented_node(conn).is_some_and(|node_id| relay.node_sessions.is_own(&node_id)) {
            return false;
        }
        self.with_streams(now, |streams, cx| match method.row().logs {
            true => streams.on_outcome(cx, key, monitor_of_node(&body), 0),
            false => streams.refuse(cx, key, &unsupported(method.name)),
        });
        true
    }

    /// Passes a server's call on to a node behind this relay.
    pub(super) fn on_call_for_node(&mut self, now: Instant, conn: ConnId, node_id: Arc<str>, call: RpcCall) {
        let Some(relay) = &mut self.relay else { return };
        if relay.node_sessions.is_own(&node_id) {
            return self.with_agent(now, |agent, cx, links| agent.on_call(cx, links, conn, &call));
        }
        let Some(caller) = self.conns.caller_of(conn) else { return };
        let method = match relay.node_methods.unary(&call.method) {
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
        self.forward(now, id, |forwarding, cx| forwarding.call_node(cx, id, &to_node));
    }
}
