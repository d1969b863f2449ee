//! Checks that a healthy instance stays listed, and that a dead one goes within its bound, in the registry and in DNS.
//!
//! The bounds hold once the cluster and the machine have settled. Two narrower rules also hold while servers and agents
//! die and come back: [`steady_registrant`] and [`expired_ttls`].

use std::iter::successors;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use crate::base::time::Instant;
use crate::sim::agents::registrants::{CheckKind, Mode, Registrant, STEADY_PORT, TTL, TURN};
use crate::sim::agents::{FAILURES, INTERVAL, Machine, PROBE_TIMEOUT};
use crate::sim::check::{Case, SLACK};
use crate::sim::history::ProcessRecord;

use super::{Version, machines};

/// Time within which a change at an agent is in the registry.
const PUBLICATION: Duration = Duration::from_secs(3);
/// Time for which the cluster must have been calm. An agent's next heartbeat repairs a publication that came late.
const CLUSTER_SETTLED: Duration = Duration::from_secs(20);
/// Time for which an agent must have had one leader, a path to it, and its node. It covers the backoff after an outage,
/// and the takeover after a reboot.
const AGENT_SETTLED: Duration = Duration::from_secs(30);
/// Interval at which a wrong list is tested for an excuse.
const SAMPLE_EVERY: Duration = Duration::from_millis(500);

/// A period in which an instance belongs in the lists, or does not. It begins when the bound has passed.
struct Claim<'a> {
    machine: &'a Machine,
    node_id: &'a str,
    service: &'static str,
    port: u16,
    is_healthy: bool,
    period: Range<Instant>,
}

/// Returns the time that lies `length` before `at`, or the start of the simulation.
pub(super) fn before(at: Instant, length: Duration) -> Instant {
    Instant::ZERO + at.since(Instant::ZERO + length)
}

/// Returns the versions that are current at some time from `from` to `to`.
fn during<'a, 'b>(versions: &'a [Version<'b>], from: Instant, to: Instant) -> &'a [Version<'b>] {
    let first = versions.partition_point(|version| version.at <= from).saturating_sub(1);
    versions.get(first..versions.partition_point(|version| version.at <= to)).unwrap_or_default()
}

/// Returns the processes that have run on a machine.
fn agents<'a>(case: &Case<'a>, machine: &'a Machine) -> impl Iterator<Item = &'a ProcessRecord> {
    case.history.incarnations.iter().filter(|incarnation| incarnation.host == machine.host)
}

/// Returns whether a process ran from `from` to `to` without being asked to stop.
pub(super) fn runs(incarnation: &ProcessRecord, from: Instant, to: Instant) -> bool {
    incarnation.started <= from && incarnation.stopping.or(incarnation.ended).is_none_or(|end| to < end)
}

/// Returns whether nothing can delay a machine's messages. The first machine always has a fault of its connections.
pub(super) fn has_sound_links(case: &Case<'_>, machine: &Machine) -> bool {
    let machines = &case.history.machines;
    let is_first = machines.all.first().is_some_and(|first| first.host == machine.host);
    machines.only_loses_servers && !is_first && machine.conditions().all(|condition| !condition.is_cut_off)
}

/// Returns whether a machine's agent and the cluster have had time to recover from all faults by `at`.
pub(super) fn is_settled(case: &Case<'_>, machine: &Machine, at: Instant) -> bool {
    // A leader that is about to be replaced may have stopped working.
    let (from, to) = (before(at, CLUSTER_SETTLED), at + SLACK);
    let is_calm = has_sound_links(case, machine) || case.history.is_calm(from, to);
    let start = before(at, AGENT_SETTLED);
    let mut changes = machine.conditions().zip(machine.conditions().skip(1));
    let was_cut_off = changes.any(|(one, next)| one.is_cut_off && one.since <= to && start <= next.since);
    at >= case.history.machines.bounds_hold_from
        && is_calm
        && case.history.is_one_reign(start, to)
        && !was_cut_off
        && agents(case, machine).any(|incarnation| runs(incarnation, start, to))
}

/// Returns whether an operator has drained or purged a node so recently that its instances may be missing at `at`.
fn is_withdrawn(versions: &[Version<'_>], node_id: &str, at: Instant) -> bool {
    during(versions, before(at, SLACK), at + SLACK).iter().any(|version| version.drained.contains(node_id))
        || during(versions, before(at, AGENT_SETTLED), at + SLACK).iter().any(|one| one.state.node(node_id).is_none())
}

/// Returns each mode of a program with its period.
fn phases<'a>(case: &Case<'_>, one: &'a Registrant) -> impl Iterator<Item = (Mode, Range<Instant>)> + use<'a> {
    let ends = one.phases.iter().skip(1).map(|(since, _)| *since).chain([case.history.machines.off_at]);
    one.phases.iter().zip(ends).map(|((since, mode), end)| (*mode, *since..end))
}

fn claims<'a>(case: &Case<'a>) -> Vec<Claim<'a>> {
    let probing = INTERVAL * FAILURES + PROBE_TIMEOUT;
    let mut claims = Vec::new();
    for (machine, node_id) in machines(case) {
        let mut claim = |service, port, is_healthy, phase: Range<Instant>, bound: Duration| {
            let period = phase.start + bound + PUBLICATION..phase.end;
            claims.extend((!period.is_empty()).then_some(Claim {
                machine,
                node_id,
                service,
                port,
                is_healthy,
                period,
            }));
        };
        for (condition, next) in machine.conditions().zip(machine.conditions().skip(1)) {
            for one in &condition.programs {
                claim(one.service, one.port, one.is_healthy(), condition.since..next.since, probing);
            }
        }
        for one in &machine.registrants {
            for (mode, phase) in phases(case, one) {
                let bound = match (mode, one.check) {
                    // A program registers in one turn, and passes its check in one of the next two.
                    (Mode::Serving, _) => 2 * TURN,
                    (Mode::Left, _) | (Mode::Failing, CheckKind::Ttl) => Duration::ZERO,
                    (Mode::Dead, CheckKind::Ttl) => TTL,
                    (Mode::Failing | Mode::Dead, CheckKind::Http | CheckKind::Tcp) => probing,
                };
                claim(one.service, one.port, mode == Mode::Serving, phase, bound);
            }
        }
    }
    claims
}

impl Claim<'_> {
    /// Returns whether the claim holds at a time of its period.
    fn is_binding(&self, case: &Case<'_>, versions: &[Version<'_>], at: Instant) -> bool {
        is_settled(case, self.machine, at) && !(self.is_healthy && is_withdrawn(versions, self.node_id, at))
    }

    fn violation(&self, place: &str, at: Instant) -> String {
        let Claim { service, port, machine, period, .. } = self;
        let what = if self.is_healthy {
            "a healthy instance is missing from"
        } else {
            "a dead instance outlasts its bound in"
        };
        format!(
            "{what} {place} at t={at}: {service} on port {port} of server {}, due at t={}",
            machine.host, period.start
        )
    }

    fn check_registry(&self, case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
        let versions_then = during(versions, self.period.start, self.period.end);
        let ends = versions_then.iter().skip(1).map(|next| next.at).chain([self.period.end]);
        for (version, end) in versions_then.iter().zip(ends) {
            if version.lists(self.node_id, self.port) == self.is_healthy {
                continue;
            }
            let times = successors(Some(version.at.max(self.period.start)), |at| Some(*at + SAMPLE_EVERY));
            if let Some(at) = times.take_while(|at| *at < end).find(|at| self.is_binding(case, versions, *at)) {
                return Err(self.violation("the registry", at));
            }
        }
        Ok(())
    }

    fn check_dns(&self, case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
        let (machines, instance) = (&case.history.machines, SocketAddr::from((self.machine.address(), self.port)));
        for lookup in machines.lookups.iter().filter(|one| one.service == self.service) {
            let (requested_at, answer) = (lookup.requested_at, lookup.answer.as_ref());
            let is_listed = answer.is_some_and(|answer| answer.instances.contains(&instance));
            let is_wrong = if self.is_healthy { !is_listed && lookup.tag.is_none() } else { is_listed };
            if is_wrong
                && self.period.contains(&requested_at)
                && answer.is_none_or(|answer| self.period.contains(&answer.at))
                && machines.on_host(lookup.host).is_some_and(|request| is_settled(case, request, requested_at))
                && self.is_binding(case, versions, requested_at)
            {
                return Err(format!("{}: {lookup:?}", self.violation("DNS", requested_at)));
            }
        }
        Ok(())
    }
}

/// Checks that the registry has the healthy instances and no dead ones.
pub(super) fn in_registry(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    claims(case).iter().try_for_each(|claim| claim.check_registry(case, versions))
}

/// Checks that every agent's DNS answers with the healthy instances and no dead ones.
pub(super) fn in_dns(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    claims(case).iter().try_for_each(|claim| claim.check_dns(case, versions))
}

/// Checks that the registered instance which nothing disturbs stays listed through restarts and reloads of its agent
/// and the loss of servers, for as long as its program can renew its TTL.
pub(super) fn steady_registrant(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let history = case.history;
    let Some((machine, id)) = machines(case).next().filter(|_| history.machines.only_loses_servers) else {
        return Ok(());
    };
    let steady = machine.registrants.iter().find(|one| one.port == STEADY_PORT);
    let renewed_until =
        steady.filter(|one| one.check == CheckKind::Ttl).map(|one| one.renewed_until.unwrap_or_default());
    let end = history.machines.off_at.min(renewed_until.unwrap_or(case.end));
    let mut listed = versions.iter().take_while(|one| one.at < end).skip_while(|one| !one.lists(id, STEADY_PORT));
    // After a fault, a publication from before the registration may still be on its way.
    if listed.next().is_none_or(|first| !history.is_calm(Instant::ZERO, first.at)) {
        return Ok(());
    }
    match listed.find(|version| !version.lists(id, STEADY_PORT)) {
        Some(Version { step, at, .. }) => {
            Err(format!("a healthy registered instance left the registry at index {}, t={at}", step.index))
        }
        None => Ok(()),
    }
}

/// Returns the time at which the TTL of a program that died at `died` has run out, as its agent must know at `at`.
fn ttl_end(case: &Case<'_>, machine: &Machine, died: Instant, at: Instant) -> Instant {
    // An agent that starts before the TTL has run out gives it a whole new one.
    let starts = agents(case, machine)
        .map(|incarnation| incarnation.started)
        .filter(|started| *started <= at.min(died + TTL + TURN));
    starts.fold(died, Instant::max) + TTL
}

/// Checks that an instance whose TTL has run out does not return to the registry, as after a reboot of its machine.
pub(super) fn expired_ttls(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    for (machine, id) in machines(case).filter(|(machine, _)| has_sound_links(case, machine)) {
        for one in machine.registrants.iter().filter(|one| one.check == CheckKind::Ttl) {
            for (_, dead) in phases(case, one).filter(|(mode, _)| *mode == Mode::Dead) {
                let versions_then = during(versions, dead.start, dead.end);
                let mut changes = versions_then.iter().zip(versions_then.iter().skip(1));
                let is_live =
                    |then: &Version<'_>| then.state.instances_on(id).any(|it| it.spec.port == one.port && it.is_live());
                // A drain may end while the agent is away, and a new leader commits what its predecessor has left.
                let returns_late = |(old, new): &(&Version<'_>, &Version<'_>)| {
                    !is_live(old)
                        && is_live(new)
                        && !old.drained.contains(id)
                        && case.history.is_one_reign(before(new.at, SLACK), new.at)
                        && new.at > ttl_end(case, machine, dead.start, new.at) + PUBLICATION
                };
                if let Some((_, Version { at, .. })) = changes.find(returns_late) {
                    let (host, died) = (machine.host, dead.start);
                    return Err(format!(
                        "a dead instance returns at t={at}: that of server {host}, dead since t={died}"
                    ));
                }
            }
        }
    }
    Ok(())
}
