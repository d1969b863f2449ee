//! A relay's own check of whether its servers answer.
//!
//! A hung server keeps its connections open, and only holdfast's servers report each other's silence. So the relay
//! probes a server whose answer is late or whose connection fails, and avoids it until it answers again. Nomad's
//! servers are also probed periodically, and name their leader in the reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::time::Instant;

use super::deadline::Deadline;
use super::servers::Neighbour;

/// Time after which an answer is late, and the minimum interval between probes of a server that answers them.
pub(crate) const LATE: Duration = Duration::from_millis(500);
/// Time without a byte from a probed server after which it counts as silent.
const SILENCE: Duration = Duration::from_secs(2);
/// Time limit of a probe while other data keeps arriving. A server's largest backlog of replies takes 40 s at 10 Mbit/s.
const PROBE_LIMIT: Duration = Duration::from_secs(60);
/// Bounds of the exponential backoff between probes that fail.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Interval between probes of a Nomad server, while there is a leader and while there is none.
const POLL: Duration = Duration::from_secs(15);
const POLL_LEADERLESS: Duration = Duration::from_secs(2);

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeResult<'a> {
    /// The server answered, and perhaps named the leader. An empty name means that it knows none.
    Answered(Option<&'a str>),
    /// The connection failed. One such failure may be that of an old connection.
    Failed,
    /// The server did not answer in time.
    TimedOut,
}

/// The results of the probes of one server.
#[derive(Debug, Default)]
struct Target {
    /// Time at which the probe in flight was sent.
    probe: Option<Instant>,
    /// Time of the next probe, if one is wanted and none is in flight.
    due: Option<Instant>,
    /// Earliest time for a probe that a call asks for.
    not_before: Instant,
    /// Time at which the last answered probe was sent.
    alive_at: Instant,
    /// Probes in a row that failed.
    backoff: Backoff,
    is_silent: bool,
    /// Whether the table no longer calls the server alive, so that it is kept only until its probe has ended.
    is_unlisted: bool,
    /// The leader that the server named last.
    leader: Arc<str>,
}

impl Target {
    fn want_probe(&mut self, now: Instant) {
        if self.probe.is_none() {
            let at = now.max(self.not_before);
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
    }
}

/// The probes of all servers that the table of servers calls alive.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    targets: BTreeMap<Arc<str>, Target>,
    /// The leader that was named last; empty if no server that answers knows one.
    leader: Arc<str>,
}

impl Reachability {
    /// Adopts the table of servers. A server that it calls dead is forgotten, and so is trusted when it returns.
    /// `polls` is true for servers that are probed periodically and name the leader.
    pub(crate) fn set_servers(&mut self, now: Instant, listed: &[Neighbour], polls: bool) {
        let alive = || listed.iter().filter(|server| server.is_alive).map(|server| &server.address);
        self.targets.retain(|address, target| {
            target.is_unlisted = !alive().any(|other| other == address);
            !target.is_unlisted || target.probe.is_some()
        });
        for address in alive() {
            let due = polls.then_some(now);
            self.targets.entry(Arc::clone(address)).or_insert_with(|| Target { due, ..Target::default() });
        }
    }

    /// Asks for a probe of a server, unless it has answered one that was sent after `since`.
    pub(crate) fn suspect(&mut self, now: Instant, address: &str, since: Instant) {
        if let Some(target) = self.targets.get_mut(address).filter(|target| target.alive_at <= since) {
            target.want_probe(now);
        }
    }

    /// Returns the time at which a probe is due.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.targets.values().filter_map(|target| target.due).min()
    }

    /// Begins a probe that is due, and returns the server to call and the deadline of the call.
    pub(crate) fn begin_probe(&mut self, now: Instant) -> Option<(Arc<str>, Deadline)> {
        let (address, target) = self.targets.iter_mut().find(|(_, target)| target.due.is_some_and(|at| at <= now))?;
        (target.probe, target.due) = (Some(now), None);
        Some((Arc::clone(address), Deadline::after_silence(now, SILENCE, PROBE_LIMIT)))
    }

    /// Ends a probe and schedules the next. Returns whether the server is silent, if that has changed.
    pub(crate) fn on_result(
        &mut self,
        now: Instant,
        address: &str,
        result: ProbeResult<'_>,
        polls: bool,
    ) -> Option<bool> {
        let target = self.targets.get_mut(address)?;
        let (sent_at, was_silent) = (target.probe.take()?, target.is_silent);
        if target.is_unlisted {
            self.targets.remove(address);
            return None;
        }
        let mut is_news = false;
        if let ProbeResult::Answered(leader) = result {
            (target.backoff, target.is_silent) = (Backoff::default(), false);
            (target.alive_at, target.not_before) = (sent_at, now + LATE);
            if let Some(leader) = leader {
                is_news = *target.leader != *leader && *self.leader != *leader;
                target.leader = leader.into();
                if !leader.is_empty() {
                    self.leader = Arc::clone(&target.leader);
                }
            }
        } else {
            target.is_silent |= result == ProbeResult::TimedOut || target.backoff.failures > 0;
            target.not_before = target.backoff.next_attempt(now, RETRY_MIN..=RETRY_MAX);
            target.due = Some(target.not_before);
        }
        let is_silent = target.is_silent;
        if polls {
            self.plan_polls(now, is_news || (is_silent && !was_silent));
        }
        (is_silent != was_silent).then_some(is_silent)
    }

    /// Schedules the periodic probes of the servers that answer: soon if `has_changed`, since all may have news.
    fn plan_polls(&mut self, now: Instant, has_changed: bool) {
        if self.targets.values().all(|target| target.is_silent || target.leader.is_empty()) {
            self.leader = "".into();
        }
        let interval = if self.leader.is_empty() || self.is_silent(&self.leader) { POLL_LEADERLESS } else { POLL };
        for target in self.targets.values_mut().filter(|target| target.backoff.failures == 0) {
            target.want_probe(if has_changed { now } else { now + interval });
        }
    }

    pub(crate) fn is_silent(&self, address: &str) -> bool {
        self.targets.get(address).is_some_and(|target| target.is_silent)
    }

    /// Whether there are servers and none of them answers.
    pub(crate) fn are_all_silent(&self) -> bool {
        let listed = || self.targets.values().filter(|target| !target.is_unlisted);
        listed().next().is_some() && listed().all(|target| target.is_silent)
    }

    /// Returns the leader that the probed servers name; empty if they name none.
    pub(crate) fn leader(&self) -> &Arc<str> {
        &self.leader
    }

    /// Returns the table to route by. If no server answers, none is avoided: calls had better wait than fail.
    pub(crate) fn routable(&self, listed: &[Neighbour], leader: &str) -> Vec<Neighbour> {
        let avoids = !self.are_all_silent();
        let row = |server: &Neighbour| {
            let is_avoided = avoids && self.is_silent(&server.address);
            let (leads, is_alive) = (*server.address == *leader && !is_avoided, server.is_alive && !is_avoided);
            Neighbour { leads, is_alive, ..server.clone() }
        };
        listed.iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_waits_behind_a_backlog_for_as_long_as_bytes_arrive() {
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        for (last_byte, expected) in [(0, 2), (40, 42), (100, 60)] {
            let mut probes = Reachability::default();
            probes.targets.insert("a:1".into(), Target { due: Some(at(0)), ..Target::default() });
            let (_, mut deadline) = probes.begin_probe(at(0)).unwrap();
            let overdue = (0..100).find(|now| deadline.has_passed(at(*now), || at(last_byte.min(*now))));
            assert_eq!(overdue, Some(expected));
        }
    }
}
