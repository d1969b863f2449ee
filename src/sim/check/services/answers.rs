//! Checks that each DNS answer shows a version of the registry, and that an agent's answers never go back in time.
//!
//! An answer has no index, so the checker gives it the oldest version that fits. An agent keeps its last results in
//! memory and by service, so the order is that of one process and one service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::sim::agents::dns::{Answer, Lookup};
use crate::sim::check::Case;
use crate::sim::history::ProcessRecord;

use super::Version;
use super::listing::{before, has_sound_links, is_settled, runs};

/// Time by which the read that answers a question may precede it, since questions share a read.
const READ_LIMIT: Duration = Duration::from_millis(2500);
/// Time after which an agent is connected to a server that has started: after a restart, and after a longer outage.
const CONNECTED_AFTER: Duration = Duration::from_secs(5);
const RECONNECTED_AFTER: Duration = Duration::from_secs(25);
/// The longest time for which a server that is restarted stays away.
const RESTART_MAX: Duration = Duration::from_millis(3100);

/// Returns whether an answer has the live instances of a version, and no others unless a mass silence may keep them.
fn shows(version: &Version<'_>, lookup: &Lookup, answer: &Answer) -> bool {
    let (mut live, mut allowed) = (BTreeSet::new(), BTreeSet::new());
    let may_keep = version.state.has_mass_silence();
    for one in version.state.instances_from("").filter(|one| *one.spec.name.service == *lookup.service) {
        let has_tag = lookup.tag.is_none_or(|tag| one.spec.tags.iter().any(|own| **own == *tag));
        let address = one.spec.address.parse().ok().filter(|_| has_tag).map(|ip| SocketAddr::new(ip, one.spec.port));
        live.extend(address.filter(|_| one.is_live()));
        allowed.extend(address.filter(|_| one.is_live() || (may_keep && one.spec.failure.is_none())));
    }
    live.is_subset(&answer.instances) && answer.instances.is_subset(&allowed)
}

/// Returns the position of the first version from `first` on that an answer may show.
fn oldest_shown(versions: &[Version<'_>], first: usize, lookup: &Lookup, answer: &Answer) -> Option<usize> {
    // A server that starts has entries which it has not been seen to apply.
    let exists = |version: &Version<'_>| version.at <= answer.at || version.step.index <= lookup.newest_index;
    let mut candidates = versions.iter().enumerate().skip(first).take_while(|(_, version)| exists(version));
    candidates.find(|(_, version)| shows(version, lookup, answer)).map(|(position, _)| position)
}

/// Returns the lookups that were answered, in the order of their answers.
fn answered<'a>(case: &Case<'a>) -> Vec<(&'a Lookup, &'a Answer)> {
    let lookups = case.history.machines.lookups.iter();
    let mut all: Vec<_> = lookups.filter_map(|lookup| Some((lookup, lookup.answer.as_ref()?))).collect();
    all.sort_by_key(|(_, answer)| answer.order);
    all
}

/// Checks that no answer is older than one that its agent has already given.
pub(super) fn order(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let mut given: BTreeMap<(usize, &str), (usize, &Lookup)> = BTreeMap::new();
    for (lookup, answer) in answered(case) {
        let last = given.get(&(lookup.incarnation, lookup.service));
        let Some(position) = oldest_shown(versions, last.map_or(0, |(position, _)| *position), lookup, answer) else {
            return Err(match last.filter(|_| oldest_shown(versions, 0, lookup, answer).is_some()) {
                Some((_, last)) => format!("a DNS answer is older than an earlier one: {lookup:?} follows {last:?}"),
                None => format!("a DNS answer shows no version of the registry: {lookup:?}"),
            });
        };
        given.insert((lookup.incarnation, lookup.service), (position, lookup));
    }
    Ok(())
}

/// Returns the processes of the servers.
fn servers<'a>(case: &Case<'a>) -> impl Iterator<Item = &'a ProcessRecord> {
    let history = case.history;
    history
        .incarnations
        .iter()
        .filter(|incarnation| !incarnation.is_relay && history.machines.on_host(incarnation.host).is_none())
}

/// Returns whether the agent of a lookup could reach a server for certain, with or without a leader.
fn reaches_server(case: &Case<'_>, lookup: &Lookup, answer: &Answer) -> bool {
    let (Some(machine), Some(agent)) =
        (case.history.machines.on_host(lookup.host), case.history.incarnations.get(lookup.incarnation))
    else {
        return false;
    };
    let is_connected = |server: &ProcessRecord| {
        let mut ends = servers(case).filter(|other| other.host == server.host).filter_map(|other| other.ended);
        let is_restart = ends.any(|end| end <= server.started && server.started <= end + RESTART_MAX);
        let was_outage = servers(case).all(|other| !runs(other, before(server.started, RESTART_MAX), server.started));
        let wait = if is_restart && !was_outage { CONNECTED_AFTER } else { RECONNECTED_AFTER };
        runs(server, before(lookup.requested_at, wait), answer.at)
    };
    is_settled(case, machine, lookup.requested_at)
        || (has_sound_links(case, machine)
            && agent.started + CONNECTED_AFTER <= lookup.requested_at
            && servers(case).any(is_connected))
}

/// Returns the highest index that every server which may have answered a lookup had applied.
fn applied_by_all(case: &Case<'_>, lookup: &Lookup, answer: &Answer) -> u64 {
    let from = before(lookup.requested_at, READ_LIMIT);
    let running = servers(case)
        .filter(|incarnation| incarnation.started <= answer.at && incarnation.ended.is_none_or(|end| from <= end));
    let applied = |incarnation: &ProcessRecord| {
        incarnation.applied.iter().rfind(|(_, at)| **at <= from).map_or(0, |(index, _)| *index)
    };
    running.map(applied).min().unwrap_or(0)
}

/// Checks that an agent which reaches a server gives no answer that is older than what all servers had applied.
pub(super) fn freshness(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    for (lookup, answer) in answered(case) {
        let index = applied_by_all(case, lookup, answer);
        let first = versions.partition_point(|version| version.step.index <= index).saturating_sub(1);
        if oldest_shown(versions, first, lookup, answer).is_none() && reaches_server(case, lookup, answer) {
            return Err(format!("a DNS answer is older than index {index}, which all servers had applied: {lookup:?}"));
        }
    }
    Ok(())
}
