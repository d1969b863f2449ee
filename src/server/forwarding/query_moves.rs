//! Follows the blocking queries that a relay moves to another server, to count the moves and to bound their time.
//!
//! A server does not acknowledge a blocking query, so a ping follows the moved ones. They have arrived once their new
//! server answers anything. If it stays silent, they move on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::forward::outbound::{OutboundRequest, Ticket};
use crate::server::context::{Next, ServerContext};
use crate::server::moves::{Move, MoveKind, MoveResult, attempt_limit};
use crate::server::tables::calls::{Destination, Step};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::methods::{self};

use super::{Forwarding, Purpose};

/// Number of forwarded calls that wait, of which a change of servers reroutes no more at once.
const REROUTED_AT_ONCE: usize = 128;

/// The blocking queries that are moving.
#[derive(Debug, Default)]
pub(super) struct QueryMoves {
    by_call: BTreeMap<CallId, QueryMove>,
    /// The ends of the moves' transfer timeouts.
    deadlines: Timers<CallId>,
    /// The servers that have been sent moving queries and have not answered since.
    unconfirmed: BTreeMap<Arc<str>, Unconfirmed>,
    /// The calls that wait and have not been rerouted since the servers changed. A few follow in each step.
    unrouted: VecDeque<CallId>,
}

#[derive(Debug)]
struct QueryMove {
    record: Move,
    /// Whether the old server works, so that the query returns there if the move fails.
    is_voluntary: bool,
    deadline: Instant,
}

#[derive(Debug)]
struct Unconfirmed {
    ping: Ticket,
    deadline: Instant,
    calls: BTreeSet<CallId>,
}

impl QueryMoves {
    /// Returns the earliest deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        let at_once = (!self.unrouted.is_empty()).then_some(Instant::ZERO);
        self.unconfirmed.values().map(|server| server.deadline).chain(self.deadlines.next()).chain(at_once).min()
    }

    /// Whether a query is moving, and must therefore reach a server itself.
    pub(super) fn contains(&self, id: CallId) -> bool {
        self.by_call.contains_key(&id)
    }

    /// Stops following a query, and returns its move.
    fn remove(&mut self, id: CallId) -> Option<QueryMove> {
        let moving = self.by_call.remove(&id)?;
        self.deadlines.cancel(moving.deadline, id);
        self.forget_attempt(id);
        Some(moving)
    }

    fn forget_attempt(&mut self, id: CallId) {
        for server in self.unconfirmed.values_mut() {
            server.calls.remove(&id);
        }
    }
}

/// Counts and logs the result of an attempt, unless the caller is gone.
fn report(cx: &mut ServerContext<'_>, id: CallId, record: &Move, result: MoveResult<'_>) {
    let Some(active) = cx.calls.active(id) else { return };
    let (client, method) = (active.query.caller.peer, active.query.method.name);
    record.report(cx.outputs, cx.now, format_args!("remote_addr={client} method={method}"), result);
}

impl Forwarding {
    /// Notes that a call has left the server at `from`: because of `error`, or voluntarily if there is none. For a
    /// relay's blocking query, this begins a move or fails its current attempt.
    pub(super) fn on_query_left(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        from: &Arc<str>,
        error: Option<&str>,
    ) {
        if self.queries.by_call.contains_key(&id) {
            return self.on_query_attempt_failed(cx, id, from, error.unwrap_or("the server is being left"));
        }
        let is_query = cx.calls.active(id).is_some_and(|active| active.fields.min_query_index > 0);
        if is_query && cx.settings.is_relay() && cx.settings.migrates() && !cx.shutdown.is_draining() {
            let record = Move { kind: MoveKind::Query, from: Arc::clone(from), since: cx.now };
            let deadline = cx.now + cx.settings.transfer_timeout();
            self.queries.by_call.insert(id, QueryMove { record, is_voluntary: error.is_none(), deadline });
            self.queries.deadlines.set(deadline, id);
        }
    }

    /// Counts a failed attempt at the server at `to`, if the call is a moving query.
    pub(super) fn on_query_attempt_failed(&mut self, cx: &mut ServerContext<'_>, id: CallId, to: &str, error: &str) {
        if let Some(moving) = self.queries.by_call.get(&id) {
            report(cx, id, &moving.record, MoveResult::Retried { to, error });
            self.queries.forget_attempt(id);
        }
    }

    /// Waits for a sign of life from the server that a call was sent to, if the call is a moving query.
    pub(super) fn on_query_sent(&mut self, cx: &mut ServerContext<'_>, id: CallId) {
        if !self.queries.by_call.contains_key(&id) {
            return;
        }
        let Some(to) = cx.calls.active(id).and_then(|active| active.forwarded_mut()).map(|sent| Arc::clone(&sent.to))
        else {
            return;
        };
        if let Some(server) = self.queries.unconfirmed.get_mut(&to).filter(|server| !server.calls.is_empty()) {
            server.calls.insert(id);
            return;
        }
        let query = QueryOptions { region: cx.settings.region.clone(), allow_stale: true, ..QueryOptions::default() };
        let ping = OutboundRequest::of(methods::StatusPing, &GenericRequest { query });
        let ping = self.call(cx, &to, Purpose::MovePing, ping, None);
        let server = Unconfirmed { ping, deadline: cx.now + attempt_limit(cx.settings), calls: BTreeSet::from([id]) };
        if let Some(earlier) = self.queries.unconfirmed.insert(to, server) {
            self.outbound.give_up(cx.now, &mut cx.conns.table, earlier.ping);
        }
    }

    /// Completes the moves of the queries that were sent to a server that has answered a call.
    pub(super) fn confirm_queries(&mut self, cx: &mut ServerContext<'_>, to: &str) {
        let Some(server) = self.queries.unconfirmed.remove(to) else { return };
        self.outbound.give_up(cx.now, &mut cx.conns.table, server.ping);
        for id in server.calls {
            let Some(moving) = self.queries.remove(id) else { continue };
            let bytes = cx.calls.active(id).map_or(0, |active| active.query.body.len());
            report(cx, id, &moving.record, MoveResult::Arrived { to, bytes });
        }
    }

    /// Counts a fatal error if a call that is about to fail with `error` is a moving query.
    pub(in crate::server) fn on_query_failed(&mut self, cx: &mut ServerContext<'_>, id: CallId, error: &str) {
        if let Some(moving) = self.queries.remove(id) {
            report(cx, id, &moving.record, MoveResult::Fatal { error });
        }
    }

    /// Whether a call is one of very many queries that a follower passes on, although this relay reaches the leader. An
    /// election leaves them there, and the follower may have less room for them.
    pub(super) fn is_on_detour(&self, cx: &mut ServerContext<'_>, id: CallId) -> bool {
        let (Some(leader), Some(active)) = (self.servers.leader(), cx.calls.active(id)) else { return false };
        let Step::Forwarded(call) = active.step() else { return false };
        matches!(call.destination, Destination::Any { .. })
            && call.to != *leader
            && active.fields.min_query_index > 0
            && active.needs_own_leader(cx.settings)
            && cx.settings.migrates()
            && !(self.fronts_nomad() || self.servers.leader_has_failed())
            && self.outbound.has_many_waits(&call.to)
    }

    /// Returns the forwarded calls to reroute at once after a change of servers. Of those that wait, which may be tens
    /// of thousands, the rest is left to [`Forwarding::pop_due_query`].
    pub(in crate::server) fn begin_rerouting(&mut self) -> Vec<CallId> {
        let (mut at_once, mut waiting) = (Vec::new(), 0);
        self.queries.unrouted.clear();
        for (purpose, .., waits) in self.outbound.purposes() {
            let Purpose::Call(id) = purpose else { continue };
            waiting += usize::from(waits);
            if waits && waiting > REROUTED_AT_ONCE {
                self.queries.unrouted.push_back(*id);
            } else {
                at_once.push(*id);
            }
        }
        at_once
    }

    /// Returns the next step of a query that has yet to be rerouted, or whose move or attempt has run out of time.
    pub(in crate::server) fn pop_due_query(&mut self, cx: &mut ServerContext<'_>) -> Option<(CallId, Next)> {
        if let Some(id) = self.queries.unrouted.pop_front() {
            return Some((id, self.reroute_forward(cx, id)));
        }
        if let Some((_, id)) = self.queries.deadlines.pop_due(cx.now) {
            self.cancel_forward(cx, id);
            if self.queries.by_call.get(&id).is_some_and(|moving| !moving.is_voluntary) {
                self.on_query_failed(cx, id, "no server took over in time");
                return Some((id, Next::no_leader()));
            }
            let record = self.queries.remove(id)?.record;
            report(cx, id, &record, MoveResult::Stayed { error: "given up, the query returns" });
            return Some((id, self.forward_to(cx, id, record.from, Destination::Any { rest: Vec::new() })));
        }
        loop {
            let (to, server) = self.queries.unconfirmed.iter_mut().find(|(_, server)| server.deadline <= cx.now)?;
            let (to, ping) = (Arc::clone(to), server.ping);
            if let Some(id) = server.calls.pop_first() {
                self.servers.note_failure(cx.now, &to);
                self.on_query_attempt_failed(cx, id, &to, "no answer in time");
                return Some((id, if self.cancel_forward(cx, id).is_some() { Next::Route } else { Next::Wait }));
            }
            self.outbound.give_up(cx.now, &mut cx.conns.table, ping);
            self.queries.unconfirmed.remove(&to);
        }
    }
}
