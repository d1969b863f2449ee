//! Outbound calls: picks a connection for each and reports how it ended.
//!
//! A call to an address uses a pooled connection, which is dialled on demand. A call to a node uses the connection that
//! the node dialled. Connections are reached through the [`Table`] passed in. Calls are never interpreted: the owner
//! attaches a purpose `P` to each.
//!
//! **Invariant:** every call ends in exactly one [`Output::Ended`], unless its owner cancels it first.

mod waits;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::conn::Refusal;
use crate::conn::liveness::DeadReason;
use crate::conn::table::Table;
use crate::wire::class::Class;
use crate::wire::methods::RpcMethod;
use crate::wire::msgpack::Msg;

use self::waits::Queue;
pub(crate) use self::waits::WaitLimits;
use super::checks::Checks;
use super::deadline::Deadline;
use super::pool::{Pool, TOO_MANY_CALLS, Wait};
use super::suspects::Suspects;

/// ID of an outbound call. Never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// A request to send.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OutboundRequest {
    /// The method.
    pub method: Arc<str>,
    /// The request body. For a streaming call, the argument, which the owner sends once the stream is acknowledged.
    pub body: Arc<[u8]>,
    /// Whether a stream is opened, rather than a call made.
    pub is_stream: bool,
    /// Whether the request may keep its stream for minutes, so that it must stay out of the way of other calls.
    pub waits: bool,
    /// If set, the request uses only a connection established after this time, because an older one failed it (R3.11).
    pub newer_than: Option<Instant>,
    /// Whether the request may go to a server of any cluster. Any other waits until its connection has been checked.
    pub is_for_any_cluster: bool,
}

impl OutboundRequest {
    /// A plain call.
    pub(crate) fn call(method: &str, body: Arc<[u8]>) -> OutboundRequest {
        OutboundRequest {
            method: method.into(),
            body,
            is_stream: false,
            waits: false,
            newer_than: None,
            is_for_any_cluster: false,
        }
    }

    /// A plain call of a declared method.
    pub(crate) fn of<M: RpcMethod>(_: M, request: &M::Request) -> OutboundRequest {
        OutboundRequest::call(M::NAME, request.to_shared())
    }

    /// Hands the request to a connection. Returns `None` if that accepts no more.
    fn start<T>(&self, now: Instant, conns: &mut Table<T>, conn: ConnId) -> Option<StreamId> {
        let started = conns.work(conn, |c| match self.is_stream {
            true => c.open_streaming(now, &self.method),
            false => c.call(now, &self.method, &self.body),
        });
        started?.ok()
    }
}

/// The result of an outbound call.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OutboundResult {
    /// The other side answered.
    Answered(Result<Box<[u8]>, Refusal>),
    /// The stream is open and passes to the owner, who must still send the argument on it.
    Opened((ConnId, StreamId), Arc<[u8]>),
    /// The request was sent, at least in part, and then its stream or connection was lost.
    Lost,
    /// No byte of the request was sent.
    Unsent {
        /// The error.
        error: Arc<str>,
        /// Whether the request had been queued on a connection that was then lost.
        had_connection: bool,
        /// Whether the server has closed its last connection before any answer.
        is_turned_away: bool,
    },
    /// The request was not sent, because it waits, and the server's [`WaitLimits`] are reached.
    Full,
    /// The call's deadline has passed. The request may have been sent.
    TimedOut,
}

impl OutboundResult {
    /// Returns the reply, or an error that describes why there is none.
    pub(crate) fn answer(self) -> Result<Box<[u8]>, Refusal> {
        match self {
            OutboundResult::Answered(result) => result,
            OutboundResult::Unsent { error, .. } => Err(Refusal::own(Class::NotSent, error)),
            OutboundResult::Full => Err(Refusal::own(Class::NotSent, TOO_MANY_CALLS)),
            OutboundResult::Opened(..) | OutboundResult::Lost => Err(Refusal::own(Class::Broken, "stream closed")),
            OutboundResult::TimedOut => Err(Refusal::own(Class::Broken, "no answer in time")),
        }
    }
}

/// An event or a request for the owner of an [`Outbound`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Output<P> {
    /// Dial this address, then report the result with [`Outbound::on_ready`] or [`Outbound::on_dial_failed`].
    Dial(Arc<str>),
    /// Find out whether this connection to this address leads to the own cluster, and tell [`Outbound::on_checked`].
    Check(Arc<str>, ConnId),
    /// A call was sent: from now on it may be carried out.
    Sent(Ticket, P),
    /// A call has ended.
    Ended {
        /// ID of the call.
        ticket: Ticket,
        /// The purpose that the owner attached to the call.
        purpose: P,
        /// Address that the call was sent to.
        to: Arc<str>,
        /// The call's result.
        how: OutboundResult,
    },
    /// A connection was removed from the pool.
    Discarded {
        /// Address of the remote server.
        to: Arc<str>,
        /// Time for which the connection had been idle.
        idle: Duration,
        /// Reason for the removal, used as a metric label.
        reason: &'static str,
    },
    /// Increment this counter.
    Count(Id),
}

/// The progress of an outbound call.
#[derive(Debug)]
pub(crate) enum Stage {
    /// Waiting for a connection to be dialled or checked, or for a stream.
    Waiting(OutboundRequest),
    /// Sent on this stream.
    Sent((ConnId, StreamId)),
}

#[derive(Debug)]
struct Call<P> {
    purpose: P,
    to: Arc<str>,
    stage: Stage,
    /// [`OutboundRequest::waits`].
    waits: bool,
    /// The time at which the call was sent, or else made.
    since: Instant,
    /// Bytes of the answer that had arrived at the last [`Outbound::answer_has_grown`].
    answer_bytes: usize,
    deadline: Option<Deadline>,
}

impl<P> Call<P> {
    fn new(since: Instant, purpose: P, to: Arc<str>, stage: Stage) -> Call<P> {
        let waits = matches!(&stage, Stage::Waiting(request) if request.waits);
        Call { purpose, to, stage, waits, since, answer_bytes: 0, deadline: None }
    }
}

/// The outbound calls in flight, and the connection pool that they use.
#[derive(Debug)]
pub(crate) struct Outbound<P> {
    pool: Pool<Ticket>,
    suspects: Suspects,
    checks: Checks<Ticket>,
    wait_limits: WaitLimits,
    queues: BTreeMap<Arc<str>, Queue>,
    calls: BTreeMap<Ticket, Call<P>>,
    by_stream: BTreeMap<(ConnId, StreamId), Ticket>,
    deadlines: Timers<Ticket>,
    last: Ticket,
    outputs: VecDeque<Output<P>>,
}

impl<P: Clone> Outbound<P> {
    /// Creates an empty table. Pooled connections are closed after `idle_timeout` without a call.
    pub(crate) fn new(idle_timeout: Duration, wait_limits: WaitLimits) -> Outbound<P> {
        Outbound {
            pool: Pool::new(idle_timeout),
            suspects: Suspects::default(),
            checks: Checks::default(),
            wait_limits,
            queues: BTreeMap::new(),
            calls: BTreeMap::new(),
            by_stream: BTreeMap::new(),
            deadlines: Timers::default(),
            last: Ticket(0),
            outputs: VecDeque::new(),
        }
    }

    /// Returns the next output.
    pub(crate) fn poll_output(&mut self) -> Option<Output<P>> {
        self.outputs.pop_front()
    }

    /// Returns the time at which to call [`Outbound::on_due`], and to look for overdue calls.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.pool.next().into_iter().chain(self.deadlines.next()).chain(self.suspects.next()).min()
    }

    // Sending.

    /// Makes a call to an address.
    pub(crate) fn call<T>(
        &mut self,
        now: Instant,
        conns: &mut Table<T>,
        to: &Arc<str>,
        purpose: P,
        mut request: OutboundRequest,
    ) -> Ticket {
        self.last.0 += 1;
        let ticket = self.last;
        if let Some(lost_at) = request.newer_than.take() {
            self.outputs.push_back(Output::Count(Id::PoolFresh));
            for conn in self.pool.sessions_by(to, lost_at) {
                self.discard(now, conns, to, conn, "suspect");
            }
        }
        let waits = request.waits && self.wait_limits.conns > 0;
        let call = Call::new(now, purpose, Arc::clone(to), Stage::Waiting(request));
        if waits {
            self.enqueue(now, conns, ticket, call);
        } else {
            self.send(now, conns, ticket, call);
        }
        ticket
    }

    /// Makes a call over an existing connection. Returns `None` if the connection is gone or accepts no more calls.
    pub(crate) fn call_over<T>(
        &mut self,
        now: Instant,
        conns: &mut Table<T>,
        conn: ConnId,
        purpose: P,
        (method, body): (&str, &[u8]),
    ) -> Option<Ticket> {
        let stream = conns.work(conn, |c| c.call(now, method, body))?.ok()?;
        self.last.0 += 1;
        self.by_stream.insert((conn, stream), self.last);
        self.calls.insert(self.last, Call::new(now, purpose, "".into(), Stage::Sent((conn, stream))));
        Some(self.last)
    }

    fn send<T>(&mut self, now: Instant, conns: &mut Table<T>, ticket: Ticket, call: Call<P>) {
        let (to, Stage::Waiting(request)) = (Arc::clone(&call.to), &call.stage) else { return };
        let mut unchecked = None;
        for conn in self.pool.sessions_for(&to, false) {
            self.outputs.push_back(Output::Count(Id::PoolCheck));
            if self.discard_if_dead(now, conns, &to, conn) {
                continue;
            }
            if !request.is_for_any_cluster && !self.checks.admits(conn) {
                unchecked.get_or_insert(conn);
                continue;
            }
            if let Some(stream) = request.start(now, conns, conn) {
                return self.on_started(now, ticket, call, (conn, stream));
            }
        }
        if let Some(conn) = unchecked {
            if !self.checks.wait(&to, ticket) {
                return self.unsent(ticket, call, TOO_MANY_CALLS, false);
            }
            self.calls.insert(ticket, call);
            return self.outputs.extend(self.checks.begin(conn).then_some(Output::Check(to, conn)));
        }
        match self.pool.wait(now, &to, ticket) {
            Wait::Refused(_, error) => self.unsent(ticket, call, &error, false),
            wait => {
                self.calls.insert(ticket, call);
                if wait == Wait::Dial {
                    self.outputs.push_back(Output::Count(Id::PoolDial));
                    self.outputs.push_back(Output::Dial(to));
                }
            }
        }
    }

    /// Records that a request has got its stream.
    fn on_started(&mut self, now: Instant, ticket: Ticket, mut call: Call<P>, at: (ConnId, StreamId)) {
        if let Stage::Waiting(OutboundRequest { is_stream: true, body, .. }) = &call.stage {
            self.pool.touch(now, &call.to, at.0);
            let how = OutboundResult::Opened(at, Arc::clone(body));
            return self.outputs.push_back(Output::Ended { ticket, purpose: call.purpose, to: call.to, how });
        }
        self.pool.began(now, &call.to, at.0);
        self.outputs.push_back(Output::Sent(ticket, call.purpose.clone()));
        (call.stage, call.since) = (Stage::Sent(at), now);
        self.by_stream.insert(at, ticket);
        self.calls.insert(ticket, call);
    }

    /// Sets the deadline of a call that has just been made, unless it has ended already.
    pub(crate) fn set_deadline(&mut self, ticket: Ticket, deadline: Option<Deadline>) {
        if let Some((call, deadline)) = self.calls.get_mut(&ticket).zip(deadline) {
            debug_assert!(call.deadline.is_none());
            call.deadline = Some(deadline);
            self.deadlines.set(deadline.at, ticket);
        }
    }

    /// Returns a call whose deadline has passed, which must be ended with [`Outbound::time_out`]. `received_at` gives
    /// the time of the last byte from an address.
    pub(crate) fn pop_overdue(&mut self, now: Instant, received_at: impl Fn(&str) -> Instant) -> Option<Ticket> {
        loop {
            let (_, ticket) = self.deadlines.pop_due(now)?;
            let Some(Call { to, deadline: Some(deadline), .. }) = self.calls.get_mut(&ticket) else { continue };
            if deadline.has_passed(now, || received_at(to)) {
                return Some(ticket);
            }
            self.deadlines.set(deadline.at, ticket);
        }
    }

    /// Ends a call with [`OutboundResult::TimedOut`] and resets its stream, if open.
    pub(crate) fn time_out<T>(&mut self, now: Instant, conns: &mut Table<T>, ticket: Ticket) {
        let Some(call) = self.calls.get(&ticket) else { return };
        let (purpose, to) = (call.purpose.clone(), Arc::clone(&call.to));
        self.give_up(now, conns, ticket);
        self.outputs.push_back(Output::Ended { ticket, purpose, to, how: OutboundResult::TimedOut });
    }

    /// Cancels a call and resets its stream, if open. Only its outputs that are queued still arrive.
    pub(crate) fn give_up<T>(&mut self, now: Instant, conns: &mut Table<T>, ticket: Ticket) {
        if let Some(Stage::Sent((conn, stream))) = self.take(now, ticket).map(|call| call.stage) {
            conns.work(conn, |c| c.reset(now, stream));
        }
    }

    /// Removes a call and releases its use of the pooled connection.
    fn take(&mut self, now: Instant, ticket: Ticket) -> Option<Call<P>> {
        let call = self.calls.remove(&ticket)?;
        if let Some(deadline) = call.deadline {
            self.deadlines.cancel(deadline.at, ticket);
        }
        if let Stage::Sent(at) = call.stage {
            self.by_stream.remove(&at);
            self.pool.ended(now, &call.to, at.0);
        } else if let Some(queue) = self.queues.get_mut(&call.to) {
            queue.tickets.remove(&ticket);
        }
        Some(call)
    }

    fn unsent(&mut self, ticket: Ticket, call: Call<P>, error: &str, had_connection: bool) {
        let is_turned_away = !had_connection && self.pool.is_turned_away(&call.to);
        let how = OutboundResult::Unsent { error: error.into(), had_connection, is_turned_away };
        self.outputs.push_back(Output::Ended { ticket, purpose: call.purpose, to: call.to, how });
    }

    // Connection events.

    /// Ends a call with the reply that arrived on its stream.
    pub(crate) fn on_answer(
        &mut self,
        now: Instant,
        conn: ConnId,
        stream: StreamId,
        result: Result<Box<[u8]>, Refusal>,
    ) {
        let Some(ticket) = self.by_stream.get(&(conn, stream)).copied() else { return };
        let Some(Call { purpose, to, .. }) = self.take(now, ticket) else { return };
        self.pool.answered(&to, conn);
        self.suspects.on_answer(now, &to);
        self.outputs.push_back(Output::Ended { ticket, purpose, to, how: OutboundResult::Answered(result) });
    }

    /// Ends a call whose stream was lost. `written` is true if any byte of the request may have been sent.
    pub(crate) fn on_lost(&mut self, now: Instant, conn: ConnId, stream: StreamId, written: bool) {
        let Some(ticket) = self.by_stream.get(&(conn, stream)).copied() else { return };
        let Some(call) = self.take(now, ticket) else { return };
        if written {
            let Call { purpose, to, .. } = call;
            self.outputs.push_back(Output::Ended { ticket, purpose, to, how: OutboundResult::Lost });
        } else {
            self.unsent(ticket, call, "stream closed", true);
        }
    }

    /// Ends all calls on a connection that has closed. `address` is set if it was dialled for the pool.
    pub(crate) fn on_closed(&mut self, now: Instant, conn: ConnId, address: Option<&Arc<str>>) {
        let on_it = (conn, StreamId(0))..=(conn, StreamId(u32::MAX));
        let lost: Vec<StreamId> = self.by_stream.range(on_it).map(|((_, stream), _)| *stream).collect();
        for stream in lost {
            self.on_lost(now, conn, stream, true);
        }
        let Some(address) = address else { return };
        self.suspects.remove(conn);
        self.pool.lost(now, address, conn);
        self.forget(now, address, conn, "closed");
        let waited = self.pool.closed(now, address, conn);
        self.fail(now, waited, "connection closed before it was ready");
    }

    /// Removes a connection from the pool because the remote end accepts no more calls on it.
    pub(crate) fn on_going_away(&mut self, now: Instant, conn: ConnId, address: &Arc<str>) {
        self.forget(now, address, conn, DeadReason::GoneAway.text());
    }

    /// Allows the next dial of an address at once, because its server is known to be back.
    pub(crate) fn end_backoff(&mut self, address: &str) {
        self.pool.end_backoff(address);
    }

    /// Adds a dialled connection to the pool and sends the calls that waited for it.
    pub(crate) fn on_ready<T>(&mut self, now: Instant, conns: &mut Table<T>, conn: ConnId, address: &Arc<str>) {
        let is_needless = self.pool.take_redial(address).is_some_and(|at| self.retire_silent(now, conns, address, at));
        let mut waiters = self.pool.ready(now, address, conn);
        if is_needless && waiters.is_empty() {
            return self.discard(now, conns, address, conn, "idle");
        }
        waiters.extend(self.checks.take_waiters(address));
        self.send_all(now, conns, waiters);
    }

    /// Has every connection checked before its next call, or none.
    pub(crate) fn set_checked(&mut self, is_on: bool) {
        self.checks.reset(is_on);
    }

    /// Sends the calls that waited for the check of a connection, or fails them with its error.
    pub(crate) fn on_checked<T>(
        &mut self,
        now: Instant,
        conns: &mut Table<T>,
        (address, conn): (&str, ConnId),
        result: Result<(), String>,
    ) {
        let sessions = self.pool.sessions_inline(address);
        self.checks.end(conn, result.is_ok() && sessions.contains(&conn));
        let mut waiters = self.checks.take_waiters(address);
        match result {
            // A connection that has been replaced says nothing about its successor.
            Err(error) if sessions.is_empty() || sessions.contains(&conn) => {
                waiters.extend(self.queues.remove(address).into_iter().flat_map(|queue| queue.tickets));
                self.fail(now, waiters, &error)
            }
            _ => self.send_all(now, conns, waiters),
        }
    }

    fn send_all<T>(&mut self, now: Instant, conns: &mut Table<T>, waiters: Vec<Ticket>) {
        for ticket in waiters {
            // The call may have been given up while it waited.
            if let Some(mut call) = self.take(now, ticket) {
                let deadline = call.deadline.take();
                self.send(now, conns, ticket, call);
                self.set_deadline(ticket, deadline);
            }
        }
    }

    /// Fails the calls that waited for a connection to `address`.
    pub(crate) fn on_dial_failed(&mut self, now: Instant, address: &str, error: &str) {
        let waited = self.pool.dial_failed(now, address, error);
        self.fail(now, waited, error);
    }

    fn fail(&mut self, now: Instant, waited: Vec<Ticket>, error: &str) {
        for ticket in waited {
            if let Some(call) = self.take(now, ticket) {
                self.unsent(ticket, call, error, false);
            }
        }
    }

    // Connections.

    /// Dials a server that has not answered on its pooled connections. They stay in use until the new one is ready.
    pub(crate) fn redial(&mut self, now: Instant, address: &Arc<str>) {
        if self.pool.redial(now, address) {
            self.outputs.extend([Output::Count(Id::PoolDial), Output::Dial(Arc::clone(address))]);
        }
    }

    /// Takes the connections that have been silent since `since` out of the pool. Returns whether one is left for
    /// plain calls.
    fn retire_silent<T>(&mut self, now: Instant, conns: &mut Table<T>, address: &Arc<str>, since: Instant) -> bool {
        for conn in self.pool.sessions_inline(address) {
            if let Some(received_at) = conns.conn(conn).map(|c| c.received_at).filter(|at| *at <= since) {
                self.suspects.add(conn, address, received_at);
                self.discard(now, conns, address, conn, "suspect");
            }
        }
        !self.pool.sessions_for(address, false).is_empty()
    }

    /// Closes dead and idle connections. `is_used` identifies those that carry something other than a call, which are
    /// not idle.
    pub(crate) fn on_due<T>(&mut self, now: Instant, conns: &mut Table<T>, is_used: impl Fn(&T) -> bool) {
        while let Some((conn, received_at)) = self.suspects.pop_due(now) {
            if conns.conn(conn).is_some_and(|c| c.received_at <= received_at) {
                conns.work(conn, |c| c.close(now));
            }
        }
        for (address, conn) in self.pool.idle(now) {
            if conns.get(conn).is_some_and(|(_, own)| is_used(own)) {
                self.pool.touch(now, &address, conn);
            } else {
                self.discard(now, conns, &address, conn, "idle");
            }
        }
    }

    /// Discards a connection that can carry no more calls. Returns whether it did.
    fn discard_if_dead<T>(&mut self, now: Instant, conns: &mut Table<T>, address: &Arc<str>, conn: ConnId) -> bool {
        let Some(reason) = conns.conn(conn).map_or(Some("closed"), |c| c.unusable()) else { return false };
        self.outputs.push_back(Output::Count(Id::PoolCheckDead));
        self.discard(now, conns, address, conn, reason);
        true
    }

    /// Removes a connection from the pool and drains it: calls in flight on it continue (R3.15).
    fn discard<T>(
        &mut self,
        now: Instant,
        conns: &mut Table<T>,
        address: &Arc<str>,
        conn: ConnId,
        reason: &'static str,
    ) {
        if self.forget(now, address, conn, reason) {
            conns.work(conn, |c| c.drain(now));
        }
    }

    /// Removes a connection from the pool. Returns `false` if it was not pooled.
    fn forget(&mut self, now: Instant, address: &Arc<str>, conn: ConnId, reason: &'static str) -> bool {
        let Some(idle) = self.pool.idle_for(now, address, conn) else { return false };
        self.pool.forget(address, conn);
        self.checks.forget(conn);
        self.outputs.push_back(Output::Discarded { to: Arc::clone(address), idle, reason });
        true
    }

    // Accessors.

    /// Whether a call was sent, and is not over.
    pub(crate) fn is_sent(&self, ticket: Ticket) -> bool {
        matches!(self.stage(ticket), Some(Stage::Sent(_)))
    }

    /// Returns the stage of a call, or `None` if it is over. Its result may then still be among the outputs.
    pub(crate) fn stage(&self, ticket: Ticket) -> Option<&Stage> {
        self.calls.get(&ticket).map(|call| &call.stage)
    }

    /// Returns the time of the last byte on the connection that carries a call, if the call was sent.
    pub(crate) fn received_at<T>(&self, conns: &Table<T>, ticket: Ticket) -> Option<Instant> {
        let Stage::Sent((conn, _)) = self.stage(ticket)? else { return None };
        conns.conn(*conn).map(|c| c.received_at)
    }

    /// Whether more of a call's answer has arrived since this was last asked.
    pub(crate) fn answer_has_grown<T>(&mut self, conns: &Table<T>, ticket: Ticket) -> bool {
        let Some(Call { stage: Stage::Sent((conn, stream)), answer_bytes, .. }) = self.calls.get_mut(&ticket) else {
            return false;
        };
        let arrived = conns.conn(*conn).map_or(0, |c| c.partial_answer_bytes(*stream));
        arrived > std::mem::replace(answer_bytes, arrived)
    }

    /// Returns the purpose, address and stream of each call in flight, oldest first.
    pub(crate) fn under_way(&self) -> impl Iterator<Item = (&P, &Arc<str>, Option<(ConnId, StreamId)>)> {
        self.calls.values().map(|call| {
            let at = match call.stage {
                Stage::Sent(at) => Some(at),
                Stage::Waiting(_) => None,
            };
            (&call.purpose, &call.to, at)
        })
    }

    /// Returns the purpose and address of each call in flight, oldest first, the time at which it was sent or else made,
    /// and whether its request [waits](OutboundRequest::waits).
    pub(crate) fn purposes(&self) -> impl Iterator<Item = (&P, &Arc<str>, Instant, bool)> {
        self.calls.values().map(|call| (&call.purpose, &call.to, call.since, call.waits))
    }

    /// Returns the number of pooled connections, and the number of those that are idle.
    pub(crate) fn connections(&self) -> (usize, usize) {
        self.pool.counts()
    }

    /// Returns the number of calls that wait for a connection to be dialled or checked, or for a stream.
    pub(crate) fn waiting(&self) -> usize {
        self.pool.waiting()
            + self.checks.waiting()
            + self.queues.values().map(|queue| queue.tickets.len()).sum::<usize>()
    }
}
