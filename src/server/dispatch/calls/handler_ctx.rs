//! Builds the context of one run of a handler: the part that all runs share, and the values of that run.

use std::mem::swap;
use std::sync::Arc;
use std::time::Duration;

use crate::api::methods::Need;
use crate::api::outcome::Outcome;
use crate::api::{Ctx, RaftStatus};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::handlers;
use crate::server::calls::jobs::JobPurpose;
use crate::server::context::context;
use crate::server::io::{Output, Work};
use crate::server::report::stats;
use crate::server::tables::parked::Query;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::session::WriteStamp;
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::Msg;

/// The fields of a [`Ctx`] that belong to one run of a handler.
pub(in crate::server::dispatch) struct RunValues {
    seed: u64,
    raft: RaftStatus,
    heartbeat_ttl: Duration,
    pub(in crate::server::dispatch) stamp: Option<Arc<WriteStamp>>,
}

impl RunValues {
    fn swap(&mut self, ctx: &mut Ctx) {
        swap(&mut self.seed, &mut ctx.seed);
        swap(&mut self.raft, &mut ctx.raft);
        swap(&mut self.heartbeat_ttl, &mut ctx.heartbeat_ttl);
        swap(&mut self.stamp, &mut ctx.stamp);
    }

    /// Returns a context of its own for the run.
    pub(in crate::server::dispatch) fn with(mut self, mut shared: Ctx) -> Ctx {
        self.swap(&mut shared);
        shared
    }

    /// Lends `work` the context of the run, and leaves `shared` as it was. A copy would cost a small call 4 % more.
    pub(in crate::server::dispatch) fn lend<R>(mut self, shared: &mut Ctx, work: impl FnOnce(&Ctx) -> R) -> R {
        self.swap(shared);
        let result = work(shared);
        self.swap(shared);
        result
    }
}

impl Server {
    /// Returns the values for a run: a new seed and, for a call, its stamp and a new TTL if it is a heartbeat.
    pub(in crate::server::dispatch) fn run_values(&mut self, call: Option<CallId>) -> RunValues {
        if self.ctx.is_leader {
            self.ctx.last_contact = Duration::ZERO;
        }
        let (seed, raft) = (self.rng.next_u64(), self.raft_status());
        let Some(active) = call.and_then(|id| self.calls.active(id)) else {
            return RunValues { seed, raft, heartbeat_ttl: Duration::ZERO, stamp: None };
        };
        if active.query.method.heartbeat {
            active.heartbeat_ttl = self.tasks.heartbeat_expiry.heartbeats.draw_ttl(&mut self.rng);
        }
        RunValues { seed, raft, heartbeat_ttl: active.heartbeat_ttl, stamp: active.stamp.clone() }
    }

    /// Returns the context for work that belongs to no call.
    pub(in crate::server::dispatch) fn own_ctx(&mut self) -> Ctx {
        self.run_values(None).with(self.ctx.clone())
    }

    pub(in crate::server::dispatch) fn raft_status(&self) -> RaftStatus {
        let members = self.peers.members.as_ref();
        RaftStatus {
            last_term: self.leader.known.term.0,
            last_index: self.notified_index,
            stable_since: self.leader.since,
            applied: self.notified_index,
            voters: members.map_or(1, |members| members.voters.len().max(1)) as u64,
            learners: members.map_or(0, |members| members.learners.len()) as u64,
            shares_log: self.settings.shares_log,
        }
    }

    /// Runs a query's handler on the event loop.
    pub(in crate::server::dispatch) fn run_light(
        &mut self,
        now: Instant,
        call: Option<CallId>,
        query: &Query,
        last_run: bool,
    ) -> Outcome {
        let (values, mut own) = (self.run_values(call), self.ctx_with_loop_info(now, query));
        values.lend(own.as_deref_mut().unwrap_or(&mut self.ctx), |ctx| {
            handlers::run_light((&self.current_state, ctx), &mut self.outputs, query, last_run)
        })
    }

    /// Submits a query's handler to the pool.
    pub(in crate::server::dispatch) fn run_heavy(
        &mut self,
        now: Instant,
        query: Query,
        last_run: bool,
        wanted: JobPurpose,
    ) {
        let call = if let JobPurpose::Call(id) = wanted { Some(id) } else { None };
        let (values, own) = (self.run_values(call), self.ctx_with_loop_info(now, &query));
        let ctx = values.with(own.map_or_else(|| self.ctx.clone(), |own| *own));
        let work = Work::Call { method: query.method, body: query.body, base: query.base, last_run };
        self.outputs.output(Output::Run(self.jobs.begin(work, query.caller, ctx, wanted)));
    }

    fn has_earlier_member(&self) -> bool {
        self.peers.check_all_support(&self.current_state.load(), CommandTag::Extended as u64).is_err()
    }

    /// Returns a copy of the shared context with data that only the event loop has, if the query's method needs any.
    fn ctx_with_loop_info(&mut self, now: Instant, query: &Query) -> Option<Box<Ctx>> {
        let node_id = || NodeSpecificRequest::from_bytes(&query.body).ok().map(|request| request.node_id);
        Some(Box::new(match query.method.row().needs? {
            Need::NodeConn => {
                let (_, established) = self.conns.nodes.of(&node_id()?).next()?;
                Ctx { node_conn_established: Some(established), ..self.ctx.clone() }
            }
            Need::NodeHeard => {
                let id = node_id()?;
                let heard = self.tasks.heartbeat_expiry.heartbeats.heard(&id).max(self.tasks.liveness.heard(&id))?;
                Ctx { node_heard: Some(now.since(heard)), ..self.ctx.clone() }
            }
            Need::FreeSpace => Ctx {
                has_earlier_member: self.has_earlier_member(),
                ..self.ctx_with_growth_refusals(now, query.body.len())
            },
            Need::Versions => Ctx { has_earlier_member: self.has_earlier_member(), ..self.ctx.clone() },
            Need::HistorySpace => {
                Ctx { history_space: self.history_space(&self.current_state.load()), ..self.ctx.clone() }
            }
            Need::AllWaiters => {
                Ctx { waiters_by_lock: Some(Arc::new(self.lock_queue.waiters_by_lock())), ..self.ctx.clone() }
            }
            Need::Waiters => Ctx { lock_waiters: self.lock_queue.waiters_of(&query.body), ..self.ctx.clone() },
            Need::Stats => {
                let json = stats::stats_json(context!(self, now), &self.peers, &self.parking.parked, &self.streams);
                Ctx { stats_json: Some(json), ..self.ctx.clone() }
            }
            Need::Connections => Ctx { connections: Some(Arc::new(self.conns.list_conns())), ..self.ctx.clone() },
            Need::Health => {
                if self.relay.is_some() {
                    self.health.outages.want_probe();
                }
                self.check_health(now);
                return None;
            }
        }))
    }
}
