//! Builds the context of one run of a handler, from that which all runs share.

use std::sync::Arc;
use std::time::Duration;

use crate::api::{Ctx, RaftStatus};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::context;
use crate::server::report::stats;
use crate::server::tables::parked::Query;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::msgpack::Msg;

impl Server {
    /// Returns the context for work that belongs to no call, with a seed of its own.
    pub(in crate::server::dispatch) fn own_ctx(&mut self) -> Ctx {
        if *self.ctx.cluster_id != *self.peers.machine.cluster_id() {
            self.ctx.cluster_id = self.peers.machine.cluster_id().into();
        }
        let mut ctx = self.ctx_with_status();
        ctx.seed = self.rng.next_u64();
        ctx
    }

    /// Returns the shared context with the present status of the log and the members.
    pub(in crate::server::dispatch) fn ctx_with_status(&self) -> Ctx {
        let members = self.peers.members.as_ref();
        let mut ctx = self.ctx.clone();
        ctx.raft = RaftStatus {
            last_term: self.leader.known.term.0,
            last_index: self.notified_index,
            stable_since: self.leader.since,
            applied: self.notified_index,
            voters: members.map_or(1, |members| members.voters.len().max(1)) as u64,
            learners: members.map_or(0, |members| members.learners.len()) as u64,
            shares_log: self.settings.shares_log,
        };
        if ctx.is_leader {
            ctx.last_contact = Duration::ZERO;
        }
        ctx
    }

    /// Adds a call's stamp to a context, and a new TTL if the call is a heartbeat.
    pub(in crate::server::dispatch) fn add_call(&mut self, ctx: &mut Ctx, id: CallId) {
        let Some(active) = self.calls.active(id) else { return };
        ctx.stamp.clone_from(&active.stamp);
        if active.query.method.heartbeat {
            active.heartbeat_ttl = self.tasks.heartbeat_expiry.heartbeats.draw_ttl(&mut self.rng);
            ctx.heartbeat_ttl = active.heartbeat_ttl;
        }
    }

    /// Returns the context for a query's handler, with the data that its method needs and only the event loop has.
    pub(in crate::server::dispatch) fn query_ctx(&mut self, now: Instant, query: &Query) -> Ctx {
        if matches!(query.method.name, "Holdfast.Health" | "Holdfast.ServerConditions" | "Operator.ServerHealth") {
            if self.relay.is_some() {
                self.health.outages.want_probe();
            }
            self.check_health(now);
        }
        let mut ctx = self.own_ctx();
        match query.method.name {
            "Status.HasNodeConn" => {
                if let Ok(request) = NodeSpecificRequest::from_bytes(&query.body) {
                    let newest = self.conns.nodes.of(&request.node_id).next();
                    ctx.node_conn_established = newest.map(|(_, established)| established);
                }
            }
            "Holdfast.NodeHeard" => {
                if let Ok(request) = NodeSpecificRequest::from_bytes(&query.body) {
                    let heard = self.tasks.heartbeat_expiry.heartbeats.heard(&request.node_id);
                    let heard = heard.max(self.tasks.liveness.heard(&request.node_id));
                    ctx.node_heard = heard.map(|heard| now.since(heard));
                }
            }
            "Holdfast.ServicePublish" => self.add_growth_refusals(now, &mut ctx, query.body.len()),
            "Holdfast.LockList" => ctx.waiters_by_lock = Some(Arc::new(self.lock_queue.waiters_by_lock())),
            "Holdfast.LockRead" => ctx.lock_waiters = self.lock_queue.waiters_of(&query.body),
            "Holdfast.AgentSelf" => {
                let (peers, parked) = (&self.peers, &self.parking.parked);
                ctx.stats_json = Some(stats::stats_json(context!(self, now), peers, parked, &self.streams));
            }
            "Holdfast.Connections" => ctx.connections = Some(Arc::new(self.conns.list_conns())),
            _ => {}
        }
        ctx
    }
}
