//! The queries that wait for a recursor: forwarded questions, and those for the addresses of a CNAME's target.
//!
//! A *flight* asks one recursor after another, and takes the first answer, however late. Each attempt has its own
//! ticket, its own ID and its own socket, which is connected to the recursor and so receives from nobody else.
//!
//! **A loop ends.** A question that comes back from a recursor joins the flight that has sent it, and never prolongs it.
//! In case it comes back only after that flight has timed out, the query is not repeated for [`PAUSE`].

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use log::Level;

use crate::api::dns::{Aliases, Query, Question, Reply};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::config::recursion::RecursionOptions;
use crate::server::context::ServerContext;
use crate::server::io::{Output, RecursorFault};

use super::standings::Standings;
use super::{Client, WAITING_MAX};

/// Longest time after which a flight asks the next recursor too, or else repeats its query.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Number of queries from which a flight repeats none.
const QUERIES_MAX: usize = 3;
/// Maximum number of attempts, beside the newest of each flight, that wait for a late reply.
const LATE_ATTEMPTS_MAX: usize = 64;
/// Time for which a query fails at once after its flight has timed out (RFC 9520, section 3.2). It is longer than the
/// time in which another agent in a loop begins its attempts.
const PAUSE: Duration = Duration::from_secs(5);
/// Minimum time between two log lines about clients for which DNS does not forward.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The limits of one kind of flight. Each kind has its own, so that forwarding cannot starve the zone's answers.
struct Limits {
    flights_max: usize,
    /// Age of a flight from which it begins no further attempt. Clients commonly wait 5 seconds.
    retry_for: Duration,
    /// Age at which a flight ends, whatever the timeout is.
    wait_for: Duration,
}

const OF_FORWARDING: Limits =
    Limits { flights_max: 256, retry_for: Duration::from_millis(3400), wait_for: Duration::from_secs(60) };
/// The client must still be there for the bare CNAME.
const OF_TARGETS: Limits =
    Limits { flights_max: 64, retry_for: Duration::from_millis(1900), wait_for: Duration::from_secs(4) };

/// A question that needs a recursor's reply.
pub(super) struct Waiter {
    pub(super) client: Client,
    pub(super) question: Question,
    /// The zone's answer, which lacks addresses, and its outcome for the metrics; `None` if the question is forwarded.
    pub(super) aliases: Option<(Aliases, &'static str)>,
}

/// The use of a reply. A forwarded question keeps its client's transport.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    ForwardUdp,
    ForwardTcp,
    Target,
}

impl Purpose {
    fn limits(self) -> Limits {
        if self == Purpose::Target { OF_TARGETS } else { OF_FORWARDING }
    }
}

struct Flight {
    key: (Purpose, Query),
    waiting: Vec<Waiter>,
    began_at: Instant,
    /// The time of the last query.
    sent_at: Instant,
    /// The time at which the flight sends its next query, or ends.
    due: Instant,
    /// The recursors of the queries so far.
    tried: Vec<SocketAddr>,
    /// The attempts that wait for a reply, the oldest first.
    open: Vec<Attempt>,
}

struct Attempt {
    ticket: u64,
    to: SocketAddr,
    query: Query,
    is_tcp: bool,
    sent_at: Instant,
    /// The part of a reply over TCP that has arrived.
    received: Vec<u8>,
}

impl Attempt {
    fn id(&self, cx: &ServerContext<'_>) -> u16 {
        cx.settings.entropy.query_id(self.ticket)
    }

    fn send(&self, cx: &mut ServerContext<'_>) {
        let Attempt { ticket, to, is_tcp, .. } = *self;
        let mut bytes = self.query.with_id(self.id(cx));
        if is_tcp {
            bytes.splice(..0, (bytes.len() as u16).to_be_bytes());
        }
        cx.outputs.output(Output::AskRecursor { ticket, to, is_tcp, bytes });
    }
}

fn timeout(cx: &ServerContext<'_>) -> Duration {
    TIMEOUT.min(cx.settings.recursion.timeout)
}

/// The state machine that asks the recursors. Each method that can end a flight returns its waiters, which need a
/// response.
#[derive(Default)]
pub(in crate::server) struct Recursors {
    /// By the ticket of their first attempt.
    flights: BTreeMap<u64, Flight>,
    timers: Timers<u64>,
    /// The flight of each open attempt, by its ticket.
    tickets: BTreeMap<u64, u64>,
    last_ticket: u64,
    /// The queries that are not to be repeated yet, each after the end of its [`PAUSE`].
    paused: VecDeque<(Instant, (Purpose, Query))>,
    pub(super) standings: Standings,
    /// The gateways of the default routes, if they are known.
    pub(in crate::server) gateways: Option<Vec<IpAddr>>,
    /// The machine's own addresses, if outsiders may appear under them.
    pub(in crate::server) own_addresses: Vec<IpAddr>,
    refusal_logged_at: Option<Instant>,
}

impl Recursors {
    /// Returns the time at which to call [`Recursors::pop_due`].
    pub(super) fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.flights.is_empty()
    }

    /// Forgets past failures, which a reload may have mended. Flights take the new recursors for their next attempts.
    pub(in crate::server) fn on_reload(&mut self) {
        self.paused.clear();
        self.standings = Standings::default();
    }

    pub(super) fn forwards_for(&self, options: &RecursionOptions, client: IpAddr) -> bool {
        options.forwards_for(client, self.gateways.as_deref()) && !self.is_own(options, client)
    }

    fn is_own(&self, options: &RecursionOptions, client: IpAddr) -> bool {
        options.needs_gateways() && !client.is_loopback() && self.own_addresses.contains(&client)
    }

    /// Logs that a client is not served, if the operator has not chosen the networks and so may not expect that.
    pub(super) fn note_refusal(&mut self, cx: &mut ServerContext<'_>, client: IpAddr) {
        let is_due = self.refusal_logged_at.is_none_or(|at| cx.now.since(at) >= REFUSAL_LOG_INTERVAL);
        if is_due && cx.settings.recursion.needs_gateways() {
            self.refusal_logged_at = Some(cx.now);
            let why = match self.is_own(&cx.settings.recursion, client) {
                true => {
                    "DNS forwards for this machine's own address only if dns.forward_for lists it, because outsiders \
                     have that address behind a port forwarder; programs on the machine can ask 127.0.0.1"
                }
                false => "DNS forwards for a gateway or a public address only if dns.forward_for lists it",
            };
            cx.outputs.log(Level::Warn, format!("{why}: remote_addr={client}"));
        }
    }

    /// Adds a waiter to the flight of its query, or begins that flight. Returns the waiter if neither is possible.
    pub(super) fn ask(&mut self, cx: &mut ServerContext<'_>, waiter: Waiter) -> Vec<Waiter> {
        let key = match (&waiter.aliases, waiter.client) {
            (Some((aliases, _)), _) => (Purpose::Target, waiter.question.for_target(aliases)),
            (None, Client::Udp { .. }) => (Purpose::ForwardUdp, waiter.question.forwarded()),
            (None, Client::Tcp(_)) => (Purpose::ForwardTcp, waiter.question.forwarded()),
        };
        while self.paused.pop_front_if(|(until, _)| *until <= cx.now).is_some() {}
        let (mut flights, mut waiting, mut equal) = (0, 0, None);
        let of_kind = |flight: &&mut Flight| (flight.key.0 == Purpose::Target) == (key.0 == Purpose::Target);
        for flight in self.flights.values_mut().filter(of_kind) {
            (flights, waiting) = (flights + 1, waiting + flight.waiting.len());
            if flight.key == key {
                equal = Some(flight);
            }
        }
        let is_full = waiting >= WAITING_MAX || (equal.is_none() && flights >= key.0.limits().flights_max);
        if is_full || self.paused.iter().any(|(_, paused)| *paused == key) {
            cx.outputs.metrics.count_labelled(Id::DnsRecursorQueries, if is_full { "over_limit" } else { "paused" });
            return vec![waiter];
        }
        if let Some(flight) = equal {
            flight.waiting.push(waiter);
            // A long timeout must not keep a client's retry from a recursor that is back.
            let is_idle =
                cx.now.since(flight.began_at) >= key.0.limits().retry_for && cx.now.since(flight.sent_at) >= TIMEOUT;
            if is_idle && key.0 == Purpose::ForwardUdp {
                flight.sent_at = cx.now;
                flight.open.iter().for_each(|attempt| attempt.send(cx));
            }
            return Vec::new();
        }
        let (waiting, tried, open) = (vec![waiter], Vec::new(), Vec::new());
        self.advance(
            cx,
            self.last_ticket + 1,
            Flight { key, waiting, began_at: cx.now, sent_at: cx.now, due: cx.now, tried, open },
        )
    }

    /// Sends the next query of a flight, or waits for the replies to its earlier ones, or ends it.
    fn advance(&mut self, cx: &mut ServerContext<'_>, id: u64, mut flight: Flight) -> Vec<Waiter> {
        let (now, options, is_draining) = (cx.now, &cx.settings.recursion, cx.shutdown.is_draining());
        let may_send =
            flight.tried.is_empty() || (now.since(flight.began_at) < flight.key.0.limits().retry_for && !is_draining);
        let tries = |to: &SocketAddr| flight.tried.iter().filter(|tried| *tried == to).count();
        let untried = options.recursors.iter().filter(|to| tries(to) == 0);
        let next = untried.min_by_key(|to| self.standings.failed_at(now, to)).copied();
        if let Some(to) = next.filter(|_| may_send) {
            let (query, is_tcp) = (flight.key.1.clone(), flight.key.0 == Purpose::ForwardTcp);
            return self.begin(cx, id, flight, (to, query, is_tcp));
        }
        let latest = flight.began_at + flight.key.0.limits().wait_for;
        let limits = flight.open.iter().map(|attempt| latest.min(attempt.sent_at + options.timeout));
        let (ends_at, is_due) = (limits.max().filter(|at| *at > now && !is_draining), flight.due <= now);
        let silent = flight.open.iter().filter(|attempt| !attempt.is_tcp).min_by_key(|attempt| tries(&attempt.to));
        match (silent.filter(|_| is_due && may_send && flight.tried.len() < QUERIES_MAX), ends_at) {
            (Some(attempt), _) => {
                attempt.send(cx);
                flight.tried.push(attempt.to);
                (flight.sent_at, flight.due) = (now, now + timeout(cx));
            }
            (None, _) if !is_due && !flight.open.is_empty() => {}
            (None, Some(ends_at)) => flight.due = ends_at,
            (None, None) => {
                if !flight.open.is_empty() {
                    self.paused.push_back((now + PAUSE, flight.key.clone()));
                }
                return self.end(cx, flight);
            }
        }
        self.keep(id, flight)
    }

    /// Begins an attempt, with its recursor, its query, and whether it uses TCP.
    fn begin(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: u64,
        mut flight: Flight,
        (to, query, is_tcp): (SocketAddr, Query, bool),
    ) -> Vec<Waiter> {
        if !flight.open.is_empty() && self.tickets.len() > self.flights.len() + LATE_ATTEMPTS_MAX {
            self.give_up(cx, &flight.open.remove(0));
        }
        self.last_ticket += 1;
        let attempt = Attempt { ticket: self.last_ticket, to, query, is_tcp, sent_at: cx.now, received: Vec::new() };
        attempt.send(cx);
        self.tickets.insert(attempt.ticket, id);
        flight.open.push(attempt);
        flight.tried.push(to);
        (flight.sent_at, flight.due) = (cx.now, cx.now + timeout(cx));
        self.keep(id, flight)
    }

    fn keep(&mut self, id: u64, flight: Flight) -> Vec<Waiter> {
        self.timers.set(flight.due, id);
        self.flights.insert(id, flight);
        Vec::new()
    }

    fn end(&mut self, cx: &mut ServerContext<'_>, flight: Flight) -> Vec<Waiter> {
        flight.open.iter().for_each(|attempt| self.give_up(cx, attempt));
        flight.waiting
    }

    /// Closes an attempt that has had no reply. Its recursor has failed if it has had time for one.
    fn give_up(&mut self, cx: &mut ServerContext<'_>, attempt: &Attempt) {
        let is_late = cx.now.since(attempt.sent_at) >= timeout(cx);
        self.close(cx, attempt.ticket, if is_late { "timeout" } else { "overtaken" });
        if is_late {
            self.standings.on_failure(cx, (attempt.to, attempt.sent_at), Some(&attempt.query), "no reply in time");
        }
    }

    fn close(&mut self, cx: &mut ServerContext<'_>, ticket: u64, outcome: &'static str) {
        self.tickets.remove(&ticket);
        cx.outputs.output(Output::CloseRecursor { ticket });
        cx.outputs.metrics.count_labelled(Id::DnsRecursorQueries, outcome);
    }

    /// Closes an attempt. Returns it with its flight, which must be kept or ended.
    fn take(
        &mut self,
        cx: &mut ServerContext<'_>,
        ticket: u64,
        outcome: &'static str,
    ) -> Option<(u64, Flight, Attempt)> {
        let (id, mut flight) = self.flights.remove_entry(self.tickets.get(&ticket)?)?;
        self.timers.cancel(flight.due, id);
        self.close(cx, ticket, outcome);
        let attempt = flight.open.extract_if(.., |attempt| attempt.ticket == ticket).next()?;
        Some((id, flight, attempt))
    }

    /// Handles a datagram, or some bytes of a connection. If they end a flight, also returns the reply for its waiters.
    /// `buffer` holds a reply over TCP.
    pub(super) fn on_bytes<'a>(
        &mut self,
        cx: &mut ServerContext<'_>,
        ticket: u64,
        mut bytes: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> (Vec<Waiter>, Option<Reply<'a>>) {
        let flight = self.tickets.get(&ticket).and_then(|id| self.flights.get_mut(id));
        let attempt = flight.and_then(|flight| flight.open.iter_mut().find(|attempt| attempt.ticket == ticket));
        let Some(attempt) = attempt else { return Default::default() };
        if attempt.is_tcp {
            attempt.received.extend_from_slice(bytes);
            let framed = attempt.received.split_first_chunk();
            let message = framed.and_then(|(length, rest)| rest.get(..usize::from(u16::from_be_bytes(*length))));
            let Some(message) = message else { return Default::default() };
            buffer.extend_from_slice(message);
            bytes = buffer;
        }
        let reply = match attempt.query.match_reply(attempt.id(cx), bytes) {
            Some(reply) => reply,
            None if attempt.is_tcp => {
                let fault = RecursorFault::Unreachable("its reply does not match the query".to_owned());
                return (self.on_fault(cx, ticket, &fault), None);
            }
            // A forged datagram must not keep the true reply from being read.
            None => return Default::default(),
        };
        let refusal = reply.refusal();
        let outcome = refusal.map_or(if reply.is_failure() { "servfail" } else { "answered" }, |_| "error");
        let Some((id, flight, Attempt { to, query, is_tcp, sent_at, .. })) = self.take(cx, ticket, outcome) else {
            return Default::default();
        };
        // A server that lacks EDNS answers FORMERR (RFC 6891, section 7).
        if let Some(plain) = query.without_edns().filter(|_| reply.is_format_error()) {
            return (self.begin(cx, id, flight, (to, plain, is_tcp)), None);
        }
        match refusal {
            // Some recursors take no query of the type ANY, for example.
            Some(_) if reply.is_unsupported() => {}
            Some(error) => self.standings.on_failure(cx, (to, sent_at), Some(&query), error),
            None => self.standings.on_reply(cx.now, to),
        }
        if refusal.is_some() || reply.is_failure() {
            return (self.advance(cx, id, flight), None);
        }
        if reply.is_truncated() && flight.key.0 == Purpose::Target && !is_tcp {
            return (self.begin(cx, id, flight, (to, query, true)), None);
        }
        (self.end(cx, flight), Some(reply))
    }

    /// Ends an attempt whose socket has failed.
    pub(super) fn on_fault(&mut self, cx: &mut ServerContext<'_>, ticket: u64, fault: &RecursorFault) -> Vec<Waiter> {
        let outcome = if *fault == RecursorFault::NoSocket { "over_limit" } else { "error" };
        let Some((id, flight, attempt)) = self.take(cx, ticket, outcome) else { return Vec::new() };
        if let RecursorFault::Unreachable(error) = fault {
            // A recursor that lacks TCP still resolves most names.
            let query = attempt.is_tcp.then_some(&attempt.query);
            self.standings.on_failure(cx, (attempt.to, attempt.sent_at), query, error);
        }
        self.advance(cx, id, flight)
    }

    /// Advances a flight whose time was up at `read_until`, if there is one.
    pub(super) fn pop_due(&mut self, cx: &mut ServerContext<'_>, read_until: Instant) -> Option<Vec<Waiter>> {
        let (id, flight) = self.flights.remove_entry(&self.timers.pop_due(read_until)?.1)?;
        Some(self.advance(cx, id, flight))
    }
}
