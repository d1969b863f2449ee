//! Runs handlers: prepares their context, starts jobs on the handler pool, and dispatches the jobs' results.

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::outcome::{Outcome, ReplyResult, StreamOutcome};
use crate::api::{Caller, RaftFacts};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::calls::handlers::{self, own_caller};
use crate::server::calls::jobs::Wanted;
use crate::server::context::reach;
use crate::server::io::{JobOutcome, Output, Work};
use crate::server::report::stats;
use crate::server::tables::parked::Query;
use crate::server::tasks;
use crate::server::tasks::restore::Unpacked;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::msgpack::Msg;

impl Server {
    /// Refreshes the handler context for the next request. With `heartbeat`, also draws a heartbeat TTL.
    pub(super) fn fresh_ctx(&mut self, heartbeat: bool) {
        self.ctx.seed = self.rng.next_u64();
        if heartbeat {
            self.ctx.heartbeat_ttl = self.chores.silence.heartbeats.draw_ttl(&mut self.rng);
        }
        if self.ctx.is_leader {
            self.ctx.last_contact = Duration::ZERO;
        }
        if *self.ctx.cluster_id != *self.peers.machine.cluster_id() {
            self.ctx.cluster_id = self.peers.machine.cluster_id().into();
        }
        let term = self.leader.known.term.0;
        let members = self.peers.members.as_ref();
        self.ctx.raft = RaftFacts {
            last_term: term,
            last_index: self.notified_index,
            stable_since: self.leader.since,
            applied: self.notified_index,
            voters: members.map_or(1, |members| members.voters.len().max(1)) as u64,
            learners: members.map_or(0, |members| members.learners.len()) as u64,
            shares_log: self.settings.shares_log,
        };
    }

    /// Adds data that only the event loop has to the handler context, for the methods that need it.
    fn add_facts(&mut self, now: Instant, query: &Query) {
        self.ctx.node_conn_established = None;
        self.ctx.node_heard = None;
        self.ctx.connections = None;
        self.ctx.stats_json = None;
        match query.method.name {
            "Status.HasNodeConn" => {
                if let Ok(request) = NodeSpecificRequest::from_bytes(&query.body) {
                    let newest = self.conns.nodes.of(&request.node_id).next();
                    self.ctx.node_conn_established = newest.map(|(_, established)| established);
                }
            }
            "Holdfast.NodeHeard" => {
                if let Ok(request) = NodeSpecificRequest::from_bytes(&query.body) {
                    let heard = self.chores.silence.heartbeats.heard(&request.node_id);
                    self.ctx.node_heard = heard.map(|heard| now.since(heard));
                }
            }
            "Holdfast.LockRead" => self.ctx.lock_waiters = self.lock_queue.waiters_of(&query.body),
            "Holdfast.AgentSelf" => {
                self.ctx.stats_json =
                    Some(stats::stats_json(reach!(self, now), &self.peers, &self.parking.parked, &self.sources))
            }
            "Holdfast.Connections" => self.ctx.connections = Some(Arc::new(self.conns.list_conns())),
            _ => {}
        }
    }

    pub(super) fn run_light(&mut self, now: Instant, query: &Query, last_run: bool) -> Outcome {
        self.fresh_ctx(query.method.heartbeat);
        self.add_facts(now, query);
        handlers::run_light(reach!(self, now), query, last_run)
    }

    pub(super) fn run_heavy(&mut self, query: Query, last_run: bool, wanted: Wanted) {
        self.fresh_ctx(query.method.heartbeat);
        let work = Work::Call { method: query.method, body: query.body, base: query.base, last_run };
        self.hand_over_job(work, query.caller, wanted);
    }

    /// Submits the server's own work, which has no caller, to the handler pool.
    pub(super) fn run_own(&mut self, work: Work, wanted: Wanted) {
        self.fresh_ctx(false);
        self.hand_over_job(work, own_caller(), wanted);
    }

    /// Submits work to the handler pool with a copy of the handler context. Call [`Server::fresh_ctx`] first if the
    /// work needs the per-request values.
    pub(super) fn hand_over_job(&mut self, work: Work, caller: Arc<Caller>, wanted: Wanted) {
        self.voice.output(Output::Run(self.jobs.begin(work, caller, &self.ctx, wanted)));
    }

    /// Dispatches the outcome of a finished job according to its purpose.
    pub(super) fn on_ran(&mut self, now: Instant, job: CallId, outcome: JobOutcome) {
        let Some(wanted) = self.jobs.end(job) else { return };
        match (wanted, outcome) {
            (Wanted::Call(id), JobOutcome::Call(outcome)) => self.on_outcome(now, id, outcome),
            (Wanted::Group(group, seen), JobOutcome::Call(outcome)) => self.on_group_outcome(now, group, seen, outcome),
            (Wanted::Stream(key), JobOutcome::Streaming(outcome)) => {
                if let StreamOutcome::Refuse(message) = &outcome {
                    audit::refused_stream(reach!(self, now), &self.sources, key, message);
                }
                let since = self.root.load().index().0;
                self.streams(now, |sources, h| sources.on_outcome(h, key, outcome, since));
            }
            (Wanted::Show(showing), JobOutcome::Shown(reply)) => {
                self.hands(now).1.http_send_packed(showing.conn, reply)
            }
            (Wanted::Reseal(run), JobOutcome::Resealed(batch)) => {
                self.do_chores(now, tasks::Input::Resealed { run, batch });
            }
            (Wanted::Restore(run), JobOutcome::Unpacked(result)) => {
                let id = self.rng.next_u64();
                let known = |unpacked: Arc<Unpacked>| self.peers.all_know(unpacked.newest_command).map(|()| unpacked);
                let result = result.and_then(known);
                self.restores(now, |restores| restores.on_unpacked(id, run, result));
            }
            (Wanted::Digest, JobOutcome::Digested { index, digest }) => {
                self.with_peers(now, |peers, r| peers.on_digested(r, index, digest))
            }
            (Wanted::Show(showing), JobOutcome::Overloaded) => self.hands(now).1.show_here(&showing),
            (wanted, JobOutcome::Overloaded) => {
                self.voice.metrics.count(Id::HandlerOverload);
                self.fail_job(now, wanted, "server is overloaded: too many requests wait for a handler");
            }
            (wanted, outcome) => {
                self.voice.metrics.count(Id::HandlerPanic);
                let text = if let JobOutcome::Panicked(text) = outcome { text } else { "another outcome".to_owned() };
                self.voice.log(Level::Error, format!("a handler failed, please report this: {text}"));
                self.fail_job(now, wanted, "internal error");
            }
        }
    }

    fn fail_job(&mut self, now: Instant, wanted: Wanted, text: &str) {
        match wanted {
            Wanted::Call(id) => self.answer_error(now, id, text),
            Wanted::Group(group, _) => {
                self.parking.resolve(&mut self.voice, group, ReplyResult::Error(text.to_owned()))
            }
            // The stream ends with the error in its method's own wrapper.
            Wanted::Stream(key) => {
                self.streams(now, |sources, h| sources.refuse(h, key, &format!("RPC Error:: 500,{text}")))
            }
            Wanted::Show(showing) => self.hands(now).1.http_fail(showing.conn, text),
            Wanted::Reseal(run) => self.do_chores(now, tasks::Input::NotResealed { run }),
            Wanted::Restore(run) => self.restores(now, |restores| restores.on_unpacked(0, run, Err(text.to_owned()))),
            Wanted::Digest => self.peers.on_digest_failed(),
        }
    }
}
