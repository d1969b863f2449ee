//! The queries that wait for a recursor: forwarded questions, and those for the addresses of a CNAME's target.
//!
//! A *flight* asks one recursor after another. Each attempt has its own ticket, its own ID and its own socket, which is
//! connected to the recursor and so receives from nobody else.
//!
//! **A loop ends.** A question that comes back from a recursor joins the flight that has sent it, and causes no further
//! query. In case it comes back only after that flight has timed out, the query is not repeated for [`PAUSE`].

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use log::Level;

use crate::api::dns::{Aliases, Query, Question, Reply};
use crate::base::health::{Condition, Severity};
use crate::base::metric::Id;
use crate::base::service::recursion::RecursionOptions;
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::server::io::Output;

use super::{Client, REPORT_FOR, WAITING_MAX};

/// Time limit of one attempt.
const ATTEMPT_LIMIT: Duration = Duration::from_millis(1500);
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
}

const OF_FORWARDING: Limits = Limits { flights_max: 256, retry_for: Duration::from_millis(3400) };
const OF_TARGETS: Limits = Limits { flights_max: 64, retry_for: Duration::from_millis(1900) };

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
    /// The recursors of the attempts so far.
    tried: Vec<SocketAddr>,
    is_tcp: bool,
    has_timed_out: bool,
}

struct Attempt {
    flight: Flight,
    to: SocketAddr,
    id: u16,
    sent_at: Instant,
    /// The part of a reply over TCP that has arrived.
    received: Vec<u8>,
}

/// The recent behaviour of one recursor.
#[derive(Default)]
struct Standing {
    replied_at: Option<Instant>,
    /// The time of the last failure, unless a reply has followed it.
    failed_at: Option<Instant>,
    logged_at: Option<Instant>,
}

/// The state machine that asks the recursors. Each method that can end a flight returns its waiters, which need a
/// response.
#[derive(Default)]
pub(in crate::server) struct Recursors {
    /// By ticket. All attempts have the same time limit, so the first one is due first.
    attempts: BTreeMap<u64, Attempt>,
    last_ticket: u64,
    /// The queries that are not to be repeated yet, each after the end of its [`PAUSE`].
    paused: VecDeque<(Instant, (Purpose, Query))>,
    standings: BTreeMap<SocketAddr, Standing>,
    /// The gateways of the default routes, if they are known.
    pub(in crate::server) gateways: Option<Vec<IpAddr>>,
    refusal_logged_at: Option<Instant>,
}

impl Recursors {
    /// Returns the time at which to call [`Recursors::pop_due`].
    pub(super) fn next(&self) -> Option<Instant> {
        self.attempts.first_key_value().map(|(_, attempt)| attempt.sent_at + ATTEMPT_LIMIT)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Forgets past failures, which a reload may have mended. Flights take the new recursors for their next attempts.
    pub(in crate::server) fn on_reload(&mut self) {
        self.paused.clear();
        self.standings.clear();
    }

    pub(super) fn forwards_for(&self, options: &RecursionOptions, client: IpAddr) -> bool {
        options.forwards_for(client, self.gateways.as_deref())
    }

    /// Logs that a client is not served, if the operator has not chosen the networks and so may not expect that.
    pub(super) fn note_refusal(&mut self, cx: &mut ServerContext<'_>, client: IpAddr) {
        let is_due = self.refusal_logged_at.is_none_or(|at| cx.now.since(at) >= REFUSAL_LOG_INTERVAL);
        if is_due && cx.settings.recursion.needs_gateways() {
            self.refusal_logged_at = Some(cx.now);
            let why = "DNS forwards for a gateway or a public address only if dns.forward_for lists it";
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
        for flight in self.attempts.values_mut().map(|attempt| &mut attempt.flight).filter(of_kind) {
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
            return Vec::new();
        }
        let (waiting, is_tcp) = (vec![waiter], key.0 == Purpose::ForwardTcp);
        let flight = Flight { key, waiting, began_at: cx.now, tried: Vec::new(), is_tcp, has_timed_out: false };
        self.advance(cx, flight, false)
    }

    /// Begins the next attempt of a flight, or ends it. A recursor is asked again only if `may_repeat`.
    fn advance(&mut self, cx: &mut ServerContext<'_>, mut flight: Flight, may_repeat: bool) -> Vec<Waiter> {
        let tries = |to: &SocketAddr| flight.tried.iter().filter(|tried| *tried == to).count();
        let candidates = cx.settings.recursion.recursors.iter().filter(|to| may_repeat || tries(to) == 0);
        let next = candidates.min_by_key(|to| (tries(to), self.failed_at(cx.now, to)));
        let has_time = cx.now.since(flight.began_at) < flight.key.0.limits().retry_for && !cx.shutdown.is_draining();
        let Some(&to) = next.filter(|_| has_time || flight.tried.is_empty()) else {
            if flight.has_timed_out {
                self.paused.push_back((cx.now + PAUSE, flight.key));
            }
            return flight.waiting;
        };
        self.last_ticket += 1;
        let (ticket, is_tcp) = (self.last_ticket, flight.is_tcp);
        let id = cx.settings.entropy.query_id(ticket);
        let mut bytes = flight.key.1.with_id(id);
        if is_tcp {
            bytes.splice(..0, (bytes.len() as u16).to_be_bytes());
        }
        cx.outputs.output(Output::AskRecursor { ticket, to, is_tcp, bytes });
        flight.tried.push(to);
        self.attempts.insert(ticket, Attempt { flight, to, id, sent_at: cx.now, received: Vec::new() });
        Vec::new()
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
        let Some(attempt) = self.attempts.get_mut(&ticket) else { return Default::default() };
        let is_tcp = attempt.flight.is_tcp;
        if is_tcp {
            attempt.received.extend_from_slice(bytes);
            let framed = attempt.received.split_first_chunk();
            let message = framed.and_then(|(length, rest)| rest.get(..usize::from(u16::from_be_bytes(*length))));
            let Some(message) = message else { return Default::default() };
            buffer.extend_from_slice(message);
            bytes = buffer;
        }
        let reply = match attempt.flight.key.1.match_reply(attempt.id, bytes) {
            Some(reply) if reply.is_refusal() => return (self.on_error(cx, ticket, "it answers REFUSED"), None),
            Some(reply) => reply,
            None if is_tcp => return (self.on_error(cx, ticket, "its reply does not match the query"), None),
            // A forged datagram must not keep the true reply from being read.
            None => return Default::default(),
        };
        let outcome = if reply.is_failure() { "servfail" } else { "answered" };
        let Some(Attempt { mut flight, to, .. }) = self.end_attempt(cx, ticket, outcome) else {
            return Default::default();
        };
        let standing = self.standings.entry(to).or_default();
        (standing.replied_at, standing.failed_at) = (Some(cx.now), None);
        if reply.is_failure() {
            return (self.advance(cx, flight, false), None);
        }
        if reply.is_truncated() && flight.key.0 == Purpose::Target && !is_tcp {
            flight.is_tcp = true;
            flight.tried.pop();
            return (self.advance(cx, flight, false), None);
        }
        (flight.waiting, Some(reply))
    }

    /// Ends an attempt whose recursor is unreachable or of no use.
    pub(super) fn on_error(&mut self, cx: &mut ServerContext<'_>, ticket: u64, error: &str) -> Vec<Waiter> {
        let Some(attempt) = self.end_attempt(cx, ticket, "error") else { return Vec::new() };
        self.note_failure(cx, &attempt, error);
        self.advance(cx, attempt.flight, false)
    }

    /// Ends an attempt whose time was up at `read_until`, if there is one.
    pub(super) fn pop_due(&mut self, cx: &mut ServerContext<'_>, read_until: Instant) -> Option<Vec<Waiter>> {
        self.next().filter(|at| *at <= read_until)?;
        let attempt = self.end_attempt(cx, *self.attempts.keys().next()?, "timeout")?;
        self.note_failure(cx, &attempt, "no reply in time");
        Some(self.advance(cx, Flight { has_timed_out: true, ..attempt.flight }, true))
    }

    fn end_attempt(&mut self, cx: &mut ServerContext<'_>, ticket: u64, outcome: &'static str) -> Option<Attempt> {
        let attempt = self.attempts.remove(&ticket)?;
        cx.outputs.output(Output::CloseRecursor { ticket });
        cx.outputs.metrics.count_labelled(Id::DnsRecursorQueries, outcome);
        Some(attempt)
    }

    fn note_failure(&mut self, cx: &mut ServerContext<'_>, Attempt { to, sent_at, .. }: &Attempt, error: &str) {
        let standing = self.standings.entry(*to).or_default();
        // If the recursor has answered another query meanwhile, the fault is with the name.
        if standing.replied_at.is_some_and(|at| at > *sent_at) {
            return;
        }
        standing.failed_at = Some(cx.now);
        if standing.logged_at.is_none_or(|at| cx.now.since(at) >= REPORT_FOR) {
            standing.logged_at = Some(cx.now);
            cx.outputs.log(Level::Warn, format!("a DNS recursor does not answer: recursor={to} error=\"{error}\""));
        }
    }

    /// Returns the time of a recursor's last failure, while that puts it behind the others.
    fn failed_at(&self, now: Instant, recursor: &SocketAddr) -> Option<Instant> {
        self.standings.get(recursor)?.failed_at.filter(|at| now.since(*at) < REPORT_FOR)
    }

    /// Returns the condition while recursors do not answer.
    pub(super) fn condition(&self, now: Instant, options: &RecursionOptions) -> Option<Condition> {
        let (severity, cause) = match options.recursors.iter().filter(|it| self.failed_at(now, it).is_some()).count() {
            0 => return None,
            failing if failing < options.recursors.len() => (Severity::Notice, "some DNS recursors do not answer"),
            _ => (Severity::Degraded, "no DNS recursor answers, so names outside the zone do not resolve"),
        };
        let remedy = "check the servers of dns.recursors that the log names, and that none of them asks this process";
        Some(Condition { name: "dns_recursors_failing", severity, cause: cause.into(), remedy: remedy.into() })
    }
}
