//! Drives the calls that wait for a change or for a lock, and wakes them when entries are applied.

use crate::api::outcome::Park;
use crate::base::id::{CallId, Index};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::consensus::LEASE_FOR_EVER;
use crate::server::Server;
use crate::server::calls::handlers::{is_heavy, own_caller};
use crate::server::calls::jobs::JobPurpose;
use crate::server::conns::rechecks;
use crate::server::context::{Next, context};
use crate::server::enrolment::guard::close_revoked;
use crate::server::forwarding::quiet_limit;
use crate::server::tables::calls::{Call, Phase};
use crate::server::waiting::parking::{self, Fanout};
use crate::state::offsets::SKIPS_KEPT;
use crate::state::watch::{Touched, WatchKey};

impl Server {
    pub(super) fn park(&mut self, now: Instant, id: CallId, park: Park) -> Next {
        match parking::deadline(context!(self, now), id, park.max_query_time) {
            Ok(deadline) => {
                self.effects_for(now, id, park.effects);
                self.parking.park(&mut self.calls, id, (&park.keys, park.shown), deadline)
            }
            Err(next) => next,
        }
    }

    /// Returns the time at which to call [`Server::step_parked`].
    pub(super) fn next_parked_step(&self) -> Option<Instant> {
        self.parking.has_work().then_some(Instant::ZERO).or_else(|| self.lapse_at())
    }

    /// Returns the time at which a leader without a lease stops keeping queries and lock waiters. If its consensus thread is stalled, it
    /// never learns of its successor.
    fn lapse_at(&self) -> Option<Instant> {
        let has_waiters = || self.parking.parked.waiters() > 0 || self.lock_queue.len() > 0;
        let keeps_queries = self.leader.known.is_self && !self.leader.has_lapsed && has_waiters();
        keeps_queries.then(|| self.leader.lease + quiet_limit(&self.settings)).filter(|at| *at < LEASE_FOR_EVER)
    }

    /// Does one bounded batch of work on the parked queries: reroutes some, runs woken groups and sends replies.
    pub(super) fn step_parked(&mut self, now: Instant) {
        if self.lapse_at().is_some_and(|at| at <= now) {
            self.leader.has_lapsed = true;
            self.parking.reroute_to_leader();
            for id in self.lock_queue.all() {
                self.lock_queue.run_turn(context!(self, now), id, false);
            }
        }
        for id in self.parking.take_moving() {
            let next = self.parking.reroute(context!(self, now), id);
            self.calls.resume(id, next);
        }
        for _ in 0..parking::RUNS_A_STEP {
            let Some(group) = self.parking.pop_woken() else { break };
            self.run_group(now, group);
        }
        for Fanout { query, reply, waiters } in self.parking.take_answers() {
            let (is_true_now, code) = (parking::may_answer_locally(context!(self, now), &query), reply.code());
            for id in waiters {
                if !is_true_now {
                    let next = parking::reroute_stale(context!(self, now), id, &query);
                    self.calls.resume(id, next);
                } else if let Some(Call { phase: Phase::Parked { .. }, .. }) = self.calls.get(id) {
                    let next = self.answer(now, id, Some(&query), (&reply.result, code));
                    self.calls.resume(id, next);
                }
            }
        }
    }

    /// Runs a group's query, until its outcome is based on every change that the group has been told of.
    pub(super) fn run_group(&mut self, now: Instant, group: Key) {
        while let Some(query) = self.parking.start(group) {
            self.outputs.metrics.count(Id::RpcQuery);
            let seen = self.notified_index;
            self.ctx.shown = self.parking.parked.shown(group);
            if is_heavy(&self.current_state, &query) {
                self.run_heavy(now, query, false, JobPurpose::Group(group, seen));
                return self.ctx.shown = None;
            }
            let outcome = self.run_light(now, None, &query, false);
            self.ctx.shown = None;
            if !self.parking.on_outcome(context!(self, now), group, seen, outcome) {
                return;
            }
        }
    }

    /// Passes on the locks that were kept for absent waiters, and tells the other servers the order of the waiters.
    pub(super) fn on_lock_order_due(&mut self, now: Instant) {
        if self.lock_queue.order.end_awaiting(now) {
            self.lock_queue.advance_queues(context!(self, now), &[], true);
        }
        // The waiters that a draining leader hands back go on waiting at the next one.
        let Some(waiters) = self.lock_queue.order.take_list(now).filter(|_| !self.shutdown.is_draining()) else {
            return;
        };
        // A leader that has restarted may lead again. Only a server without a list takes one of term 0.
        let term = self.lock_queue.order.own_term(&self.leader.known).unwrap_or(0);
        self.peers.send_lock_waiters(context!(self, now), term, waiters);
    }

    /// Tells the queries and subscribers that wait at a skipped index. They have seen writes that are lost.
    pub(super) fn on_skipped_indexes(&mut self, skipped: std::ops::Range<u64>) {
        self.streams.events.skip_indexes(skipped.clone());
        self.streams.notify_subscribers();
        let earlier = self.ctx.skipped_indexes.iter().cloned();
        self.ctx.skipped_indexes = std::iter::once(skipped).chain(earlier).take(SKIPS_KEPT).collect();
        self.parking.touch(&Touched { everything: true, ..Touched::default() }, Index(self.notified_index));
    }

    /// Takes the skipped indexes from a state that has come as a snapshot, unless its own are newer.
    fn recall_skipped_indexes(&mut self) {
        let recorded = self.current_state.load().skipped_indexes().clone();
        if recorded.first().map(|newest| newest.end) > self.ctx.skipped_indexes.first().map(|newest| newest.end) {
            self.ctx.skipped_indexes = recorded;
        }
    }

    /// Wakes the queries, lock queues and permission checks that the entry at `index` affects.
    pub(super) fn on_touched(&mut self, now: Instant, index: Index, touched: &Touched) {
        self.notified_index = self.notified_index.max(index.0);
        if touched.everything {
            self.recall_skipped_indexes();
        }
        self.parking.touch(touched, index);
        let state = self.current_state.load();
        if state.liveness_index().max(state.services_index()).0 >= index.0 + self.index_offset {
            self.parking.touch(&Touched::from([WatchKey::agents()]), index);
        }
        if self.enrolled.is_some() && (touched.everything || touched.keys.contains(&WatchKey::revocations())) {
            let all = self.conns.conn_ids();
            close_revoked(context!(self, now), self.enrolled.as_mut(), &all);
        }
        self.lock_queue.advance_queues(context!(self, now), &touched.vars, touched.everything);
        if touched.everything {
            if index.0 > self.start_index {
                let api_index = index.0 + self.index_offset;
                self.streams.events.begin_anew(api_index);
                self.with_streams(now, |streams, cx| streams.close_subscribers(cx, api_index));
            }
            self.tasks.expiry.grace_again();
            self.tasks.serf_health.on_restore(now, &state);
            self.recheck_permissions(now, touched);
            let index = self.current_state.load().index();
            for id in self.conns.nodes.ids() {
                self.recheck_node(now, index, &id);
            }
        } else if touched.keys.contains(&WatchKey::acl()) {
            self.recheck_permissions(now, touched);
        }
    }

    /// Ends the queries and streams of the tokens with these keys. No entry tells of an expiry in time.
    pub(super) fn on_tokens_expired(&mut self, now: Instant, tokens: Vec<WatchKey>) {
        let touched = Touched { names: tokens, ..Touched::default() };
        self.parking.touch(&touched, Index(self.notified_index));
        self.recheck_permissions(now, &touched);
    }

    /// Rechecks the permissions of the subscriptions that a change of ACLs concerns, and of the few other streams. A
    /// parked query watches the keys of its permissions itself.
    fn recheck_permissions(&mut self, now: Instant, touched: &Touched) {
        if !self.settings.acl_enabled {
            return;
        }
        let (state, ctx, caller) = (self.current_state.load_full(), self.own_ctx(), own_caller());
        self.with_streams(now, |streams, cx| {
            streams.recheck_subscribers(cx, &state, &ctx, touched);
            streams.recheck_streams(cx, &state, &ctx, &caller);
        });
    }

    /// Unbinds the connections of a previous holder of this node ID, and runs the node's parked query again.
    pub(super) fn recheck_node(&mut self, now: Instant, index: Index, id: &str) {
        for conn in rechecks::unbind_others(&mut self.conns, &self.current_state.load(), id) {
            self.with_streams(now, |streams, cx| streams.end_bridges_over(cx, conn));
        }
        self.parking.touch(&Touched::from([WatchKey::node_allocs(id)]), index);
    }
}
