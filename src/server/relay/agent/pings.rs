//! Sends the agent's pings, and learns from them through which server the leader can be reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::agent::ping_schedule::PingSchedule;
use crate::base::time::Instant;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{OutboundRequest, OutboundResult, Ticket};
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::wire::body::node_agent::{NodePingReply, NodePingRequest};
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

/// Time after which a ping is given up, which bounds the number in flight.
const PING_LIMIT: Duration = Duration::from_secs(4);
/// Time for which a server may hold a ping while it has no leader. The next attempt follows soon anyway.
const HOLD_NANOS: u64 = 200_000_000;
/// Time of pings without a byte from any server after which the connections are presumed dead. One silent server is not
/// enough, or the whole fleet would dial a leader that is only overloaded.
const REDIAL_AFTER: Duration = Duration::from_millis(1400);
/// Lateness from which a ping no longer waits for its timer.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// The pings of one agent.
#[derive(Debug, Default)]
pub(super) struct Pings {
    pub(super) schedule: PingSchedule,
    /// The server and the time of each ping in flight.
    in_flight: BTreeMap<Ticket, (Arc<str>, Instant)>,
    /// The server that got the last ping.
    last: Arc<str>,
    /// The server through which the last round was answered.
    via: Option<Arc<str>>,
    /// A server to which a connection has just been opened while the round is late.
    fresh: Option<Arc<str>>,
    /// Whether the last ping said that the instances are published.
    has_published: bool,
    /// Time at which the last ping was sent that a leader has accepted.
    pub(super) accepted_at: Option<Instant>,
}

impl Pings {
    /// Returns the time at which to call [`Pings::on_due`].
    pub(super) fn due(&self) -> Instant {
        if self.fresh.is_some() { Instant::ZERO } else { self.schedule.due() }
    }

    /// Returns whether a ping is to go ahead of its timer, which fires only once all clients have been read. One that
    /// would judge a server as silent must wait, because that server's answer may be unread.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.schedule.due() + OVERDUE_AFTER <= now && (!self.schedule.is_open() || self.in_flight.is_empty())
    }

    /// Returns the server that is most likely to get a call to the leader.
    pub(super) fn best_server(&self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) -> Option<Arc<str>> {
        let servers = &mut forwarding.servers;
        let is_usable = |address: &&Arc<str>| servers.alive().any(|alive| alive == *address);
        let leader = servers.leader().filter(|_| !servers.leader_has_failed());
        let known = leader.into_iter().chain(&self.via).find(is_usable).cloned();
        known.or_else(|| servers.alive_drawn(cx.rng).pop())
    }

    /// Notes a new connection to a server, which may work where the old ones do not.
    pub(super) fn on_connected(&mut self, address: &Arc<str>) {
        if self.schedule.is_late() {
            self.fresh = Some(Arc::clone(address));
        }
    }

    /// Notes that the instances are published, so that the leader may list them without waiting for the next round.
    pub(super) fn on_published(&mut self, now: Instant) {
        if !self.has_published {
            self.schedule.restart(now);
        }
    }

    /// Sends the pings that are due.
    pub(super) fn on_due(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, ping: NodePingRequest) {
        let now = cx.now;
        let is_member = |to: &Arc<str>| forwarding.servers.neighbours().iter().any(|server| server.address == *to);
        let mut targets = Vec::from_iter(self.fresh.take().filter(is_member));
        if self.schedule.due() <= now {
            targets.extend(self.attempt(cx, forwarding));
        }
        self.has_published = ping.has_published;
        let slack_millis = u64::try_from(self.schedule.slack(now).as_millis()).unwrap_or(u64::MAX);
        let body = NodePingRequest { slack_millis, hold_nanos: HOLD_NANOS, ..ping }.to_shared();
        for to in targets {
            let request = OutboundRequest::call(methods::NodePing::NAME, Arc::clone(&body));
            let ticket = forwarding.call(cx, &to, Purpose::Agent, request, Some(Deadline::at(now + PING_LIMIT)));
            self.in_flight.insert(ticket, (to, now));
        }
    }

    /// Begins an attempt, and returns the servers to ping.
    fn attempt(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) -> Vec<Arc<str>> {
        let round = self.schedule.attempt(cx.now);
        if round.attempts == 0
            && let Some(best) = self.best_server(cx, forwarding)
        {
            self.last = Arc::clone(&best);
            return vec![best];
        }
        if self.in_flight.values().any(|(to, _)| *to == self.last) {
            forwarding.servers.note_failure(cx.now, &self.last);
            forwarding.servers.reachability.suspect(cx.now, &self.last, round.since);
        }
        // Servers that the table calls dead are included, since it may be that of a server which is cut off.
        let all: Vec<_> = forwarding.servers.neighbours().iter().map(|server| Arc::clone(&server.address)).collect();
        let next = all.iter().position(|address| *address == self.last).map_or(0, |nth| nth + 1);
        // Two attempts cover all other servers.
        let targets: Vec<_> = all.iter().cycle().skip(next).take((all.len() / 2).max(1)).cloned().collect();
        let quiet_since = round.since.max(all.iter().map(|to| cx.conns.received_at(to)).max().unwrap_or_default());
        for to in &targets {
            if cx.now.since(quiet_since) >= REDIAL_AFTER {
                forwarding.outbound.redial(cx.now, to);
            }
            self.last = Arc::clone(to);
        }
        targets
    }

    /// Handles the result of a call, if it is a ping. Returns whether the servers lack the node as this agent knows it:
    /// it is down, gone or held by another machine.
    pub(super) fn on_result(&mut self, now: Instant, ticket: Ticket, how: &OutboundResult) -> bool {
        let Some((to, sent_at)) = self.in_flight.remove(&ticket) else { return false };
        let is_ready = match how {
            OutboundResult::Answered(Ok(body)) => {
                let reply = NodePingReply::from_bytes(body).unwrap_or_default();
                self.schedule.interval = Duration::from_millis(reply.interval_millis);
                reply.is_ready
            }
            OutboundResult::Answered(Err(refusal)) => match refusal.kind {
                ErrorKind::NodeNotFound | ErrorKind::NodeHeld => false,
                _ => {
                    self.schedule.on_refused();
                    return false;
                }
            },
            OutboundResult::Lost | OutboundResult::Unsent { .. } => {
                self.schedule.on_failed(sent_at);
                return false;
            }
            _ => return false,
        };
        self.accepted_at = self.accepted_at.max(is_ready.then_some(sent_at));
        let is_news = self.schedule.on_answered(now, sent_at);
        if is_news {
            self.via = Some(to);
        }
        is_news && !is_ready
    }
}
