//! The table of which servers can be reached, by the experience of this process.
//!
//! A server has *failed* if a call to it was lost or could not be sent, and is then tried last for a while. It is
//! *silent* if it does not answer probes.
//!
//! A hung server keeps its connections open, and other servers report only whether they hear it themselves. So a process
//! probes a server whose answer is late or whose connection fails. A relay avoids a silent server until it answers again.
//! Nomad's servers are also probed periodically, and name their leader in the reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::time::Instant;

use super::deadline::Deadline;
use super::servers::Neighbour;

/// Time for which a server that has failed is tried last, unless it answers again.
const FAILURE_MEMORY: Duration = Duration::from_secs(10);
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

/// The results of the calls and probes of one server.
#[derive(Clone, Debug, Default)]
struct Target {
    /// Time of the last failure, if that is recent and the server has not answered since.
    failed_at: Option<Instant>,
    /// Time at which the probe in flight was sent.
    probe: Option<Instant>,
    /// Time of the next probe, if one is wanted and none is in flight.
    due: Option<Instant>,
    /// Earliest time for a probe that a call asks for.
    not_before: Instant,
    /// Time at which the last answered probe was sent.
    alive_at: Instant,
    /// Time at which that probe was answered.
    answered_at: Instant,
    /// Probes in a row that failed.
    backoff: Backoff,
    /// Time since which the server is known to be silent.
    silent_since: Option<Instant>,
    /// Whether a relay's table of servers calls the server alive.
    is_listed: bool,
    /// The last time at which something waited for a server that is not listed, if that is recent.
    awaited_at: Option<Instant>,
    /// The leader that the server named last.
    leader: Arc<str>,
}

impl Target {
    fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }

    fn gets_probes(&self) -> bool {
        self.is_listed || self.awaited_at.is_some()
    }

    fn forget_probes(&mut self) {
        *self = Target { failed_at: self.failed_at, ..Target::default() };
    }

    fn want_probe(&mut self, now: Instant) {
        if self.gets_probes() && self.probe.is_none() {
            let at = now.max(self.not_before);
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
    }
}

/// The servers that have failed recently or are probed, by address.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reachability {
    targets: BTreeMap<Arc<str>, Target>,
    /// The leader that was named last; empty if no server that answers knows one.
    leader: Arc<str>,
}

impl Reachability {
    pub(super) fn note_failure(&mut self, now: Instant, address: &Arc<str>) {
        self.targets.entry(Arc::clone(address)).or_default().failed_at = Some(now);
    }

    /// Records that a server has answered a call.
    pub(crate) fn note_success(&mut self, address: &str) {
        if let Some(target) = self.targets.get_mut(address) {
            target.failed_at = None;
        }
    }

    /// Forgets the failures that are no longer recent, and the servers of which nothing else is known.
    pub(crate) fn forget_failures(&mut self, now: Instant) {
        self.targets.retain(|_, target| {
            target.failed_at.take_if(|at| now.since(*at) >= FAILURE_MEMORY);
            if target.awaited_at.take_if(|at| now.since(*at) >= FAILURE_MEMORY).is_some() && target.probe.is_none() {
                target.forget_probes();
            }
            target.failed_at.is_some() || target.gets_probes() || target.probe.is_some()
        });
    }

    /// Returns the time of a server's last failure, if that is recent.
    pub(super) fn failed_at(&self, address: &str) -> Option<Instant> {
        self.targets.get(address)?.failed_at
    }

    /// Adopts a relay's table of servers. A server that it calls dead is no longer silent when it returns.
    /// `polls` is true for servers that are probed periodically and name the leader.
    pub(crate) fn set_servers(&mut self, now: Instant, listed: &[Neighbour], polls: bool) {
        let alive = || listed.iter().filter(|server| server.is_alive).map(|server| &server.address);
        for (address, target) in &mut self.targets {
            let is_listed = alive().any(|other| other == address);
            if is_listed != target.is_listed && target.probe.is_none() {
                target.forget_probes();
            }
            target.is_listed &= is_listed;
        }
        let probes_new = polls || self.has_silent();
        for address in alive() {
            let target = self.targets.entry(Arc::clone(address)).or_default();
            target.awaited_at = None;
            if !std::mem::replace(&mut target.is_listed, true) && probes_new {
                target.want_probe(now);
            }
        }
    }

    /// Notes that a call or a stream waits for a server, whose last byte arrived at `received_at`.
    pub(crate) fn note_awaited(&mut self, now: Instant, address: &Arc<str>, received_at: Instant) {
        let target = self.targets.entry(Arc::clone(address)).or_default();
        target.awaited_at = (!target.is_listed).then_some(now);
        // A silent server that sends something is probably back, so its next probe skips the backoff.
        if target.is_silent() && now.since(received_at) < SILENCE && target.silent_since < Some(received_at) {
            target.due = target.due.map(|_| now);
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
        let (sent_at, was_silent) = (target.probe.take()?, target.is_silent());
        if !target.gets_probes() {
            target.forget_probes();
            return None;
        }
        let mut is_news = false;
        if let ProbeResult::Answered(leader) = result {
            (target.backoff, target.silent_since) = (Backoff::default(), None);
            (target.alive_at, target.answered_at, target.not_before) = (sent_at, now, now + LATE);
            if let Some(leader) = leader {
                is_news = *target.leader != *leader && *self.leader != *leader;
                target.leader = leader.into();
                if !leader.is_empty() {
                    self.leader = Arc::clone(&target.leader);
                }
            }
        } else {
            if result == ProbeResult::TimedOut || target.backoff.failures > 0 {
                target.silent_since.get_or_insert(now);
            }
            target.not_before = target.backoff.next_attempt(now, RETRY_MIN..=RETRY_MAX);
            target.due = Some(target.not_before);
        }
        let is_silent = target.is_silent();
        if is_silent && !was_silent {
            // The answers of the others show whether there is a better server.
            self.targets.values_mut().filter(|other| other.is_listed).for_each(|other| other.want_probe(now));
        }
        if polls {
            self.plan_polls(now, is_news);
        }
        (is_silent != was_silent).then_some(is_silent)
    }

    /// Schedules the periodic probes of the servers that answer: soon if `has_changed`, since all may have news.
    fn plan_polls(&mut self, now: Instant, has_changed: bool) {
        if self.targets.values().all(|target| target.is_silent() || target.leader.is_empty()) {
            self.leader = "".into();
        }
        let interval = if self.leader.is_empty() || self.is_silent(&self.leader) { POLL_LEADERLESS } else { POLL };
        for target in self.targets.values_mut().filter(|target| target.backoff.failures == 0) {
            target.want_probe(if has_changed { now } else { now + interval });
        }
    }

    /// Whether a server has not answered its probes.
    pub(crate) fn is_silent(&self, address: &str) -> bool {
        self.silent_since(address).is_some()
    }

    /// Returns the time since which a server is known to be silent.
    pub(crate) fn silent_since(&self, address: &str) -> Option<Instant> {
        self.targets.get(address)?.silent_since
    }

    /// Whether any server is silent.
    pub(crate) fn has_silent(&self) -> bool {
        self.targets.values().any(Target::is_silent)
    }

    /// Returns the time since which a relay knows that none of its servers answers.
    pub(crate) fn all_silent_since(&self) -> Option<Instant> {
        let mut listed = self.targets.values().filter(|target| target.is_listed).map(|target| target.silent_since);
        let first = listed.next()??;
        listed.try_fold(first, |latest, since| Some(latest.max(since?)))
    }

    /// Whether a relay has servers and none of them answers.
    pub(crate) fn are_all_silent(&self) -> bool {
        self.all_silent_since().is_some()
    }

    /// Returns the leader that the probed servers name; empty if they name none.
    pub(crate) fn leader(&self) -> &Arc<str> {
        &self.leader
    }

    /// Returns the table to route by. A silent server is avoided only once another has answered. Until then the fault
    /// may be the relay's own network, and calls and streams had better wait where they are.
    pub(crate) fn routable(&self, listed: &[Neighbour], leader: &str) -> Vec<Neighbour> {
        let answering = self.targets.values().filter(|target| target.is_listed && !target.is_silent());
        let answered_at = answering.map(|target| target.answered_at).max();
        let row = |server: &Neighbour| {
            let silence = self.silent_since(&server.address).zip(answered_at);
            let is_avoided = silence.is_some_and(|(since, answered_at)| since <= answered_at + LATE);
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
    fn an_unlisted_server_keeps_its_failure_for_a_while_and_gets_no_probe() {
        let (mut table, address, now) = (Reachability::default(), Arc::from("a:1"), Instant::ZERO);
        table.set_servers(
            now,
            &[Neighbour { address: Arc::clone(&address), is_alive: true, ..Neighbour::default() }],
            true,
        );
        table.note_failure(now, &address);
        table.begin_probe(now).unwrap();
        assert_eq!(table.on_result(now, &address, ProbeResult::TimedOut, true), Some(true));
        table.set_servers(now, &[], true);
        table.suspect(now, &address, now);
        table.forget_failures(now);
        assert_eq!((table.failed_at(&address), table.is_silent(&address), table.next()), (Some(now), false, None));
        table.forget_failures(now + FAILURE_MEMORY);
        assert!(table.targets.is_empty());
    }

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
