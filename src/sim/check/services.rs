//! Checks the lists of services against the nodes, the programs of the machines, and what clients were told.
//!
//! The timing of blocking queries is checked in `queries.rs`, and the order of events in `events.rs`.

mod answers;
mod catalog;
mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::time::Instant;
use crate::sim::agents::registrants::FIRST_PORT;
use crate::sim::agents::{FAILURES, INTERVAL, Machine, PROBE_TIMEOUT, STEADY_PORT, UNLIST_AFTER};
use crate::sim::clients::catalog::SERVICE as AGENTLESS_SERVICE;
use crate::sim::clients::services::{Listed, ServiceReply, ServiceRequest};
use crate::sim::history::{Outcome, Reply, Request};
use crate::sim::oracle::{Oracle, Step, listed};
use crate::state::State;
use crate::state::events::{Payload, SERVICE_REGISTRATION};
use crate::state::node::NodeStatus;
use crate::wire::entry::Command;
use crate::wire::entry::liveness::Contact;

use super::{Case, SLACK};

/// Time for which a machine must have been on and connected before its agent is expected to report at once.
const SETTLED: Duration = Duration::from_secs(20);
/// The most time that agents get to connect again after an outage, with that for writing the verdict.
const RECONNECTION: Duration = Duration::from_secs(25);

/// The registry after one entry.
struct Version<'a> {
    step: &'a Step,
    /// Time at which a server first applied the entry.
    at: Instant,
    state: State,
    /// The listed instances by ID.
    listed: BTreeMap<String, Listed>,
    /// IDs of the nodes that were drained and have not been eligible since.
    drained: BTreeSet<String>,
}

impl Version<'_> {
    fn lists(&self, node_id: &str, port: u16) -> bool {
        self.listed.values().any(|one| one.node_id == node_id && one.port == i64::from(port))
    }
}

type Check = fn(&Case<'_>, &[Version<'_>]) -> Result<(), String>;

/// The rules for what programs and their resolvers see.
const OF_PROGRAMS: &[Check] = &[
    listing::in_registry,
    listing::in_dns,
    listing::steady_registrant,
    listing::expired_ttls,
    answers::order,
    answers::freshness,
    catalog::agentless_instances,
    catalog::sessions,
];

pub(super) fn check(case: &Case<'_>, oracle: &Oracle, violations: &mut Vec<String>) {
    if case.history.machines.all.is_empty() {
        return;
    }
    let checks: [Check; 9] =
        [nodes, events, replies, streams, steady_instances, deaths, dead_machines, convergence, silence];
    violations.extend(case.history.machines.early_verdict.clone());
    let versions = versions(case, oracle);
    violations.extend(checks.iter().chain(OF_PROGRAMS).filter_map(|check| check(case, &versions).err()));
}

fn versions<'a>(case: &Case<'a>, oracle: &Oracle) -> Vec<Version<'a>> {
    let history = case.history;
    let drains = history.operations.iter().filter_map(|one| match (&one.request, &one.outcome) {
        (Request::Drain { node, .. }, Outcome::Done(Reply::Written(index))) => {
            Some((*index, history.nodes.get(*node)?))
        }
        _ => None,
    });
    let acknowledged_drains: BTreeMap<u64, &String> = drains.collect();
    let mut versions: Vec<Version<'a>> = Vec::new();
    for (step, state) in case.steps.iter().zip(oracle.states()) {
        let base = at_index(&versions, step.restored.as_ref().map_or(step.index, |(saved, _)| *saved));
        let mut drained = base.map(|base| base.drained.clone()).unwrap_or_default();
        drained.extend(state.nodes_from("").filter(|node| node.drain.is_some()).map(|node| node.id.to_string()));
        drained.extend(acknowledged_drains.get(&step.index).map(|id| (*id).clone()));
        drained.retain(|id| state.node(id).is_some_and(|node| !node.eligible));
        let applied =
            history.incarnations.iter().filter_map(|incarnation| incarnation.applied.get(&step.index)).min().copied();
        let at = applied.max(versions.last().map(|last| last.at)).unwrap_or(Instant::ZERO);
        versions.push(Version { step, at, listed: listed(&state), state, drained });
    }
    versions
}

fn at_index<'a, 'b>(versions: &'a [Version<'b>], index: u64) -> Option<&'a Version<'b>> {
    versions.iter().rfind(|version| version.step.index <= index)
}

fn at_time<'a, 'b>(versions: &'a [Version<'b>], time: Instant) -> Option<&'a Version<'b>> {
    versions.iter().rfind(|version| version.at <= time)
}

/// Returns each machine with the ID of its node.
fn machines<'a>(case: &Case<'a>) -> impl Iterator<Item = (&'a Machine, &'a str)> {
    let history = case.history;
    history.machines.all.iter().filter_map(|machine| Some((machine, history.nodes.get(machine.node)?.as_str())))
}

/// Checks that no instance outlives its node, and that none is listed while its node is drained, or down
/// outside a mass silence.
fn nodes(_: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    for Version { step, state, drained, .. } in versions {
        for instance in state.instances_from("") {
            let why = match state.node(&instance.node.id) {
                None => "is missing",
                Some(_) if !instance.may_be_returned() => continue,
                Some(_) if !instance.is_live() && !state.has_mass_silence() => "is kept without a reason",
                Some(node) if node.status != NodeStatus::Ready && instance.is_live() => "is not ready",
                Some(node) if node.drain.is_some() || drained.contains(&*node.id) => "is drained",
                Some(_) => continue,
            };
            return Err(format!("an instance's node {why} at index {}: {}", step.index, instance.spec.name.id));
        }
    }
    Ok(())
}

/// Checks that a subscriber who applies each entry's events to the list has the list.
fn events(_: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let mut known: BTreeMap<String, u64> = BTreeMap::new();
    for Version { step, listed, .. } in versions {
        for event in &step.events {
            let Payload::Service(instance) = &event.payload else { continue };
            match event.kind == SERVICE_REGISTRATION {
                true => known.insert(event.key.to_string(), instance.modify_index),
                false => known.remove(&*event.key),
            };
        }
        let expected: BTreeMap<String, u64> = listed.iter().map(|(id, one)| (id.clone(), one.modify_index)).collect();
        // Subscribers learn of a restore by a gap.
        if step.restored.is_none() && known != expected {
            return Err(format!("the events up to index {} give {known:?}, the list has {expected:?}", step.index));
        }
        known = expected;
    }
    Ok(())
}

/// Checks that each reply shows the registry at the reply's index.
fn replies(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    for operation in &case.history.operations {
        let (Request::Service(request), Outcome::Done(Reply::Service(reply))) =
            (&operation.request, &operation.outcome)
        else {
            continue;
        };
        let listed = |index: u64| at_index(versions, index).into_iter().flat_map(|version| &version.listed);
        let is_right = match (request, reply) {
            (ServiceRequest::Read { name: Some(name), .. }, ServiceReply::Instances(index, instances)) => {
                listed(*index).filter(|(_, one)| one.service == *name).eq(instances)
            }
            (ServiceRequest::Read { name: None, .. }, ServiceReply::List(index, services)) => {
                let mut expected: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
                for (_, one) in listed(*index) {
                    expected.entry(one.service.clone()).or_default().extend(one.tags.iter().cloned());
                }
                // A lookup by the tag of an unconfirmed instance finds that instance or a live one.
                let stored = at_index(versions, *index).into_iter().flat_map(|then| then.state.instances_from(""));
                for one in stored.filter(|one| one.is_unconfirmed()) {
                    let tags = one.spec.tags.iter().map(ToString::to_string);
                    expected.entry(one.spec.name.service.to_string()).or_default().extend(tags);
                }
                expected == *services
            }
            (ServiceRequest::Delete(id), ServiceReply::Deleted(index)) => listed(*index).all(|(other, _)| other != id),
            // `catalog` checks these against the log.
            (ServiceRequest::Catalog(_), _) => true,
            _ => false,
        };
        if !is_right {
            return Err(format!("a reply differs from the registry at its index: {operation:?}"));
        }
    }
    Ok(())
}

/// Checks that a stream of services survives the loss of servers behind a relay, and that a stream which lasts until
/// the end has received the last change.
fn streams(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let machines = &case.history.machines;
    for stream in case.history.subscriptions.iter().filter(|stream| stream.of_services) {
        let (Some(begun), Some(ended)) = (stream.begun, stream.ended) else { continue };
        if machines.is_relayed && machines.only_loses_servers && !stream.whole {
            return Err(format!("the stream of services ended behind a relay at t={ended}"));
        }
        let is_due = |version: &&Version<'_>| {
            let has_events = version.step.events.iter().any(|event| matches!(event.payload, Payload::Service(_)));
            has_events && begun < version.at && version.at + SLACK < ended
        };
        let due = versions.iter().rfind(is_due).map(|version| version.step.index);
        if stream.whole && ended > machines.converged_at && stream.documents.last().map(|last| last.index) < due {
            return Err(format!("the stream of services never brought the events of index {due:?}"));
        }
    }
    Ok(())
}

/// Checks that the instance which nothing disturbs stays listed, through restarts and reloads of its relay and the loss
/// of servers. Other faults may mark its node down, but do not remove it or fail its check.
fn steady_instances(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let Some((_, id)) = machines(case).next() else { return Ok(()) };
    let end = case.history.machines.off_at;
    let mut was_listed = false;
    for version in versions.iter().take_while(|version| version.at < end) {
        let is_listed = version.lists(id, STEADY_PORT);
        was_listed = is_listed || (was_listed && version.step.restored.is_none());
        let passes =
            version.state.instances_on(id).any(|one| one.spec.port == STEADY_PORT && one.spec.failure.is_none());
        let (index, at) = (version.step.index, version.at);
        if was_listed && !passes {
            return Err(format!("a healthy instance failed or was removed at index {index}, t={at}"));
        }
        if was_listed && !is_listed && case.history.machines.only_loses_servers {
            return Err(format!("the loss of servers changed a list at index {index}, t={at}"));
        }
        // An agent that restarts while its node is down reports its checks as failing until they have passed.
        was_listed = is_listed;
    }
    Ok(())
}

/// Checks that a program that dies leaves the list within its failure threshold plus a second, while all else is well.
fn deaths(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    // A restore brings back the health of an earlier time, until the next heartbeat.
    if case.history.machines.has_restores {
        return Ok(());
    }
    let limit = INTERVAL * FAILURES + PROBE_TIMEOUT + Duration::from_secs(1);
    for (machine, id) in machines(case) {
        let periods = || machine.conditions().zip(machine.conditions().skip(1));
        for after in machine.conditions() {
            let (died, due) = (after.since, after.since + limit);
            let is_alone = machine.conditions().all(|other| other.since <= died || other.since > due);
            let mut recent = periods().filter(|(one, next)| one.since <= died && died < next.since + SETTLED);
            let is_settled = after.is_on && recent.all(|(one, _)| one.is_on && !one.is_cut_off);
            if !(is_alone && is_settled && case.is_steady(died, due)) {
                continue;
            }
            let is_listed = |port| at_time(versions, due).is_some_and(|then| then.lists(id, port));
            if let Some(program) = after.programs.iter().find(|one| !one.is_healthy() && is_listed(one.port)) {
                return Err(format!(
                    "a dead instance is still listed at t={due}: {program:?} of node {}",
                    machine.node
                ));
            }
        }
    }
    Ok(())
}

/// Checks that a machine which is off leaves the lists once a leader serves, unless it is kept in a mass silence.
fn dead_machines(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let history = case.history;
    // The last machines die long after the faults. Other deaths may follow an outage, or slow answers.
    let last = (history.machines.off_at, UNLIST_AFTER + Duration::from_secs(2));
    let deaths = history.machines.all.iter().flat_map(Machine::conditions).map(|condition| condition.since);
    let starts =
        deaths.chain(history.reigns.iter().map(|reign| reign.from)).filter(|_| history.machines.only_loses_servers);
    for (from, limit) in starts.map(|from| (from, UNLIST_AFTER + RECONNECTION)).chain([last]) {
        let due = from + limit;
        let Some(version) = at_time(versions, due).filter(|_| history.is_one_reign(from, due)) else { continue };
        for (machine, id) in machines(case) {
            let was_off = machine.conditions().filter(|one| one.since <= from).last().is_some_and(|one| !one.is_on);
            let returns = machine.conditions().any(|one| one.is_on && (from..due).contains(&one.since));
            let is_watched = version.state.agent(id).is_some() || from == last.0;
            if was_off && !returns && is_watched && version.state.instances_on(id).any(|one| one.is_live()) {
                return Err(format!("a dead machine is still listed at t={due}: node {}", machine.node));
            }
        }
    }
    Ok(())
}

/// Checks that exactly the healthy instances are listed after the faults, and none once all machines are off.
fn convergence(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    // A brief run ends while the machines are on.
    let all_off = (case.end > case.history.machines.off_at).then_some(case.end);
    for time in [case.history.machines.converged_at].into_iter().chain(all_off) {
        let Some(version) = at_time(versions, time) else { return Err("the log is empty".to_owned()) };
        let mut expected = BTreeSet::new();
        for (machine, id) in machines(case).filter(|(_, id)| !version.drained.contains(*id)) {
            let condition = machine.conditions().filter(|condition| condition.since <= time).last();
            let programs = condition.filter(|condition| condition.is_on).into_iter().flat_map(|one| &one.programs);
            for one in programs.filter(|program| program.is_healthy()) {
                expected.insert((id, one.service, machine.address().to_string(), i64::from(one.port), &one.tags));
            }
        }
        // `listing` checks the registered instances while their machines are on.
        let found = version.listed.values().filter(|one| one.port < FIRST_PORT.into() || Some(time) == all_off);
        let found = found.filter(|one| one.service != AGENTLESS_SERVICE);
        let count = found.clone().count();
        let found: BTreeSet<_> =
            found.map(|one| (&*one.node_id, &*one.service, one.address.clone(), one.port, &one.tags)).collect();
        if found != expected || found.len() != count {
            let (missing, extra) = (&expected - &found, &found - &expected);
            return Err(format!("the lists have not converged at t={time}: missing {missing:?}, extra {extra:?}"));
        }
    }
    Ok(())
}

/// Checks that the machines write nothing while nothing changes.
fn silence(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let period = case.history.machines.converged_at..case.history.machines.off_at;
    let writes = |version: &&Version<'_>| {
        let Step { command, touched, .. } = version.step;
        matches!(command, Command::ServicesUpdate(_) | Command::ServicesRegister { .. } | Command::ServicesCheck { .. })
            || command.liveness_updates().is_some_and(|all| all.iter().any(|one| one.contact == Contact::MassSilent))
            || machines(case).any(|(_, id)| touched.iter().any(|one| one == id))
    };
    match versions.iter().filter(|version| period.contains(&version.at)).find(writes) {
        Some(Version { step, at, .. }) => Err(format!("written while nothing changed, at t={at}: {:?}", step.command)),
        None => Ok(()),
    }
}
