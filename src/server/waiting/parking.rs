//! Schedules blocking queries: parks them, wakes them, runs identical ones once, and sends the replies in batches.

use std::collections::VecDeque;
use std::time::Duration;

use crate::api::Access;
use crate::api::outcome::{Outcome, Park, Reply, ReplyResult, Shown};
use crate::base::id::{CallId, Index};
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::state::watch::{Touched, WatchKey};
use crate::wire::body::query::route_fields;
use crate::wire::class::ErrorKind;

use super::ahead::AheadIndexes;
use super::holding::JITTER_FRACTION;
use crate::server::context::{Next, ServerContext};
use crate::server::outputs::Outputs;
use crate::server::tables::calls::{ActiveCall, Call, Calls, Phase, Step};
use crate::server::tables::parked::{Parked, Query};

/// Maximum number of replies sent in one step of a wake-up, so that other connections are served in between.
const ANSWERS_A_STEP: usize = 256;

/// Bytes of a reply that count as one more reply in a step, because rendering and copying them takes as long.
const BYTES_AN_ANSWER: usize = 1024;

/// Most bytes of replies that wait for a later step. They are not yet in the memory budget.
const QUEUED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum number of groups run in one step of a wake-up, so that other connections are served in between.
pub(in crate::server) const RUNS_A_STEP: usize = 64;

/// Maximum number of parked queries rerouted to another leader in one step.
const MOVED_A_STEP: usize = 256;

/// The parked queries, and the queues of those that are about to be run, answered or rerouted.
#[derive(Default)]
pub(in crate::server) struct Parking {
    pub(in crate::server) parked: Parked,
    pub(in crate::server) ahead: AheadIndexes,
    woken: VecDeque<Key>,
    fanouts: VecDeque<Fanout>,
    /// Size of the replies in `fanouts`.
    queued_bytes: usize,
    /// Queries that wait to be rerouted, usually to a new leader.
    moving: VecDeque<CallId>,
}

/// One reply and the calls that it is to be sent to.
pub(in crate::server) struct Fanout {
    pub(in crate::server) query: Query,
    pub(in crate::server) reply: Reply,
    pub(in crate::server) waiters: std::vec::IntoIter<CallId>,
}

impl Fanout {
    /// Returns the share of [`ANSWERS_A_STEP`] that one waiter uses.
    fn weight(&self) -> usize {
        (1 + self.bytes() / BYTES_AN_ANSWER).min(ANSWERS_A_STEP)
    }

    fn bytes(&self) -> usize {
        if let ReplyResult::Body(body) = &self.reply.result { body.len() } else { 0 }
    }
}

/// Whether only the leader can answer a query.
fn needs_leader(query: &Query) -> bool {
    let fields = route_fields(&query.body, query.base).unwrap_or_default();
    matches!(query.method.access, Access::Read) && !fields.allow_stale
}

/// Returns whether a local reply to the query is valid: no other server can be leader, or the query needs no leader.
///
/// After a stall, replies are processed before the notice that another server leads.
pub(in crate::server) fn may_answer_locally(cx: &ServerContext<'_>, query: &Query) -> bool {
    cx.leader.leads_with_lease(cx.now) || !needs_leader(query)
}

/// Returns the deadline of a blocking query that asks to wait for `requested`, or its next step if it must not wait.
pub(in crate::server) fn deadline(
    cx: &mut ServerContext<'_>,
    id: CallId,
    requested: Duration,
) -> Result<Instant, Next> {
    let wait = cx.settings.query_time(requested);
    // Jitter comes after the clamp (R1.92).
    let deadline = cx.now + wait + cx.rng.jitter(wait / JITTER_FRACTION);
    let draining = cx.shutdown.is_draining();
    let Some(active) = cx.calls.active(id) else { return Err(Next::Wait) };
    let Step::Running { .. } = active.step() else { return Err(Next::Wait) };
    // A query that was rerouted from another leader keeps its original deadline.
    let deadline = active.until.unwrap_or(deadline);
    if draining || deadline <= cx.now {
        active.last_run = true;
        return Err(Next::Run);
    }
    if cx.caller_has_gone(id) { Err(Next::Wait) } else { Ok(deadline) }
}

/// Reroutes a parked query whose group's reply may be stale, so that it keeps waiting on the current leader.
pub(in crate::server) fn reroute_stale(cx: &mut ServerContext<'_>, id: CallId, query: &Query) -> Next {
    let Some(&Call { phase: Phase::Parked { deadline, .. }, .. }) = cx.calls.get(id) else { return Next::Wait };
    cx.calls.reactivate(id, cx.now, query.clone(), cx.notified_index, deadline);
    route_anew(cx, id)
}

/// Routes a query that was parked here again, so that it keeps waiting on the server that now serves it.
fn route_anew(cx: &mut ServerContext<'_>, id: CallId) -> Next {
    if let Some(active) = cx.calls.active(id) {
        active.last_run = false;
    }
    cx.outputs.metrics.count(Id::ForwardRetry);
    Next::Route
}

impl Parking {
    /// Returns whether work is queued, so that another step is due at once.
    pub(in crate::server) fn has_work(&self) -> bool {
        !self.woken.is_empty() || !self.fanouts.is_empty() || !self.moving.is_empty()
    }

    /// Parks a call, unless what it reads has changed since its run.
    pub(in crate::server) fn park(
        &mut self,
        calls: &mut Calls,
        id: CallId,
        (keys, shown): (&[WatchKey], Option<Shown>),
        deadline: Instant,
    ) -> Next {
        let Some(active) = calls.active(id) else { return Next::Wait };
        let Step::Running { seen } = *active.step() else { return Next::Wait };
        let Some(seat) = self.parked.park(id, active.query.clone(), keys, seen) else { return Next::Run };
        self.woken.extend(self.parked.set_shown(seat.group, shown));
        calls.park(id, seat, deadline);
        Next::Wait
    }

    /// Returns the outcome that parks a call without running its handler, if an identical query is parked and idle.
    ///
    /// That query's last run found nothing newer, and nothing that it watches has changed since.
    pub(in crate::server) fn park_like_twin(&self, active: &ActiveCall) -> Option<Park> {
        let max_query_time = Duration::from_nanos(u64::try_from(active.fields.max_query_time).unwrap_or(0));
        let waits = !active.last_run && self.parked.has_idle(&active.query);
        waits.then(|| Park { max_query_time, ..Park::default() })
    }

    /// Takes a parked call out of its group, to be run alone.
    pub(in crate::server) fn unpark(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> bool {
        let Some(Call { phase: Phase::Parked { place, deadline, .. }, .. }) = cx.calls.get(id) else { return false };
        let (place, deadline) = (*place, *deadline);
        let query = self.parked.query(place.group).cloned();
        if let Some(moved) = self.parked.leave(place) {
            cx.calls.set_group_position(moved, place.at);
        }
        let Some(query) = query else { return false };
        cx.calls.reactivate(id, cx.now, query, cx.notified_index, deadline);
        true
    }

    /// Wakes the queries that watch anything that the entry at `index` changed.
    pub(in crate::server) fn touch(&mut self, touched: &Touched, index: Index) {
        self.woken.extend(self.parked.touch(touched, index.0));
    }

    /// Wakes the queries that match `concerns`.
    pub(in crate::server) fn recheck(&mut self, concerns: impl Fn(&Query) -> bool) {
        self.woken.extend(self.parked.recheck(concerns));
    }

    /// Wakes the relays' queries for the server table.
    pub(in crate::server) fn wake_relays(&mut self) {
        self.recheck(|query| query.method.row().watches_servers);
    }

    /// The next group that was woken.
    pub(in crate::server) fn pop_woken(&mut self) -> Option<Key> {
        self.woken.pop_front_if(|_| self.queued_bytes <= QUEUED_BYTES_MAX)
    }

    /// Marks a group as running and returns its query, or `None` if it is gone or already running.
    pub(in crate::server) fn start(&mut self, group: Key) -> Option<Query> {
        self.parked.start(group).then(|| self.parked.query(group).cloned())?
    }

    /// Handles the outcome of a group's run, which saw all changes up to `seen`. Returns `true` if it must run again.
    pub(in crate::server) fn on_outcome(
        &mut self,
        cx: &mut ServerContext<'_>,
        group: Key,
        seen: u64,
        outcome: Outcome,
    ) -> bool {
        match outcome {
            Outcome::Park(park) => {
                self.woken.extend(self.parked.set_shown(group, park.shown));
                return self.parked.wait_on(group, &park.keys, seen);
            }
            // This error is not sent: each waiter is routed again.
            Outcome::Reply(Reply { kind: ErrorKind::MissingKey | ErrorKind::TooStale, .. }) => {
                self.moving.extend(self.parked.disband(group));
            }
            Outcome::Reply(_) if self.parked.query(group).is_some_and(|query| !may_answer_locally(cx, query)) => {
                self.moving.extend(self.parked.disband(group));
            }
            Outcome::Reply(reply) => self.resolve(cx.outputs, group, reply),
            Outcome::Propose { .. }
            | Outcome::ProposeFromReserve(_)
            | Outcome::ToNode(_)
            | Outcome::Queue(_)
            | Outcome::MakeKey { .. }
            | Outcome::FetchKeys(_)
            | Outcome::FailOver(_)
            | Outcome::Cluster { .. } => {
                self.resolve(cx.outputs, group, Reply::error(ErrorKind::Other, "internal error"));
            }
        }
        false
    }

    /// Queues a group's reply. The waiters stay parked until their batch is sent, because updating very many of them at
    /// once would delay the writer.
    pub(in crate::server) fn resolve(&mut self, outputs: &mut Outputs, group: Key, reply: Reply) {
        let Some(query) = self.parked.query(group).cloned() else { return };
        let waiters = self.parked.resolve(group);
        outputs.metrics.add(Id::RpcQueryShared, waiters.len().saturating_sub(1) as u64);
        let fanout = Fanout { query, reply, waiters: waiters.into_iter() };
        self.queued_bytes += fanout.bytes();
        self.fanouts.push_back(fanout);
    }

    /// Takes the batch of replies to send in this step. Some of their waiters may have gone in the meantime.
    pub(in crate::server) fn take_answers(&mut self) -> Vec<Fanout> {
        let (mut answers, mut left) = (Vec::new(), ANSWERS_A_STEP);
        while let Some(whole) = self.fanouts.pop_front_if(|fanout| {
            fanout.waiters.len() * fanout.weight() <= left || self.queued_bytes > QUEUED_BYTES_MAX
        }) {
            left = left.saturating_sub(whole.waiters.len() * whole.weight());
            self.queued_bytes = self.queued_bytes.saturating_sub(whole.bytes());
            answers.push(whole);
        }
        if let Some(rest) = self.fanouts.front_mut() {
            let count = left / rest.weight();
            let waiters = rest.waiters.by_ref().take(count).collect::<Vec<_>>().into_iter();
            answers.push(Fanout { query: rest.query.clone(), reply: rest.reply.clone(), waiters });
        }
        answers
    }

    /// Queues the parked queries that need the leader for rerouting, because a former leader's replies may be stale
    /// (R1.89, R1.99).
    pub(in crate::server) fn reroute_to_leader(&mut self) {
        self.queue_for_rerouting(needs_leader);
    }

    /// Queues all parked reads of the state for rerouting, because no change reaches this replica.
    pub(in crate::server) fn reroute_reads(&mut self) {
        self.queue_for_rerouting(|query| query.method.access == Access::Read);
    }

    fn queue_for_rerouting(&mut self, concerns: impl Fn(&Query) -> bool) {
        for group in self.parked.all() {
            if self.parked.query(group).is_some_and(&concerns) {
                self.moving.extend(self.parked.waiters_of(group));
            }
        }
    }

    /// Takes the batch of queries to reroute in this step.
    pub(in crate::server) fn take_moving(&mut self) -> Vec<CallId> {
        self.moving.drain(..self.moving.len().min(MOVED_A_STEP)).collect()
    }

    /// Unparks a query and routes it again.
    pub(in crate::server) fn reroute(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        if self.unpark(cx, id) { route_anew(cx, id) } else { Next::Wait }
    }

    /// Ends a parked call's wait for shutdown, so that it is answered with the current state. Returns `None` if the
    /// call is not parked.
    pub(in crate::server) fn cut_short(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Option<Next> {
        self.unpark(cx, id).then(|| match cx.calls.active(id) {
            // The server or relay that forwarded the call retries it elsewhere for the remaining time.
            Some(active) if active.fields.caller.is_some() => Next::no_leader(),
            _ => Next::Run,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::calls::handlers::own_caller;
    use crate::server::tests::rig::Rig;
    use crate::wire::body::query::{GenericRequest, QueryOptions};

    #[test]
    fn a_step_answers_fewer_waiters_the_larger_the_reply_is() {
        let method = crate::api::method("Variables.Read").unwrap();
        for (bytes, a_step) in [(300, 256), (31 * 1024, 8), (16 * 1024 * 1024, 1)] {
            let mut parking = Parking::default();
            let query = Query { method, body: [].into(), base: 0, caller: own_caller() };
            let result = ReplyResult::Body(vec![0; bytes].into());
            let ids: Vec<_> = (0..10_240).map(CallId).collect();
            // One large group, then many groups of one.
            for group in [&ids[..10_000]].into_iter().chain(ids[10_000..].chunks(1)) {
                let waiters = Vec::from(group).into_iter();
                parking.fanouts.push_back(Fanout { query: query.clone(), reply: Reply::of(result.clone()), waiters });
            }
            for step in ids.chunks(a_step) {
                assert!(parking.has_work());
                assert_eq!(parking.take_answers().into_iter().flat_map(|one| one.waiters).collect::<Vec<_>>(), step);
            }
            assert!(!parking.has_work());
        }
    }

    // R1.92
    #[test]
    fn timeouts_of_simultaneous_queries_are_jittered() {
        let mut rig = Rig::new();
        let query = QueryOptions {
            region: "global".to_owned(),
            min_query_index: 1 << 40,
            max_query_time: 1_600_000_000,
            ..QueryOptions::default()
        };
        for _ in 0..64 {
            rig.call("Namespace.ListNamespaces", &GenericRequest { query: query.clone() });
        }
        rig.wait(Duration::from_millis(1_599));
        assert_eq!(rig.server.parking.parked.waiters(), 64, "none ends before its time");
        rig.wait(Duration::from_millis(51));
        assert!((8..56).contains(&rig.server.parking.parked.waiters()), "{} wait", rig.server.parking.parked.waiters());
        rig.wait(Duration::from_millis(50));
        assert_eq!(rig.server.parking.parked.waiters(), 0, "a sixteenth is over");
    }
}
