//! Checks blocking queries: each returns by its deadline, is woken by a change to the data it reads, never misses a
//! write, and never returns early without a change. Its index never decreases. (R1.85 to R1.98, R7.7.)

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;

use super::super::history::{Operation, Outcome, Reply, Request};
use super::super::options::HOLD_TIMEOUT;
use super::{Case, SLACK};
use crate::sim::clients::services::{ServiceReply, ServiceRequest};
use crate::sim::clients::variables::{VarReply, VarRequest};
use crate::sim::invariants::Reign;
use crate::sim::oracle::Step;

/// Tolerance for rounding before a reply counts as early.
const EARLY: Duration = Duration::from_millis(1);

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    check_order(case, violations);
    let acknowledged = acknowledged(case);
    for operation in &case.history.operations {
        if operation.outcome == Outcome::TimedOut {
            violations.push(format!("never answered: {operation:?}"));
        }
        let Some((min, wait_nanos)) = operation.request.query() else { continue };
        if let Some(index) = index_of(operation) {
            let wait = Duration::from_nanos(wait_nanos);
            check_answer(case, operation, (min, wait, index), violations);
            if let Some(change) = passed_over(case, &acknowledged, operation, (min, wait, index)) {
                violations.push(format!("its last answer is older than entry {change}: {operation:?}"));
            }
        }
    }
}

/// The index that a read was answered with.
fn index_of(operation: &Operation) -> Option<u64> {
    match &operation.outcome {
        Outcome::Done(Reply::Node(index, _) | Reply::Nodes(index, _)) => Some(*index),
        Outcome::Done(Reply::Var(VarReply::Read(index, _) | VarReply::List(index, _))) => Some(*index),
        Outcome::Done(Reply::Service(ServiceReply::Instances(index, _) | ServiceReply::List(index, _))) => Some(*index),
        _ => None,
    }
}

/// The object or collection that a read covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    Node(usize),
    Nodes,
    Var(usize),
    Vars(&'static str),
    Services,
}

fn object_of(request: &Request) -> Object {
    match request {
        Request::Var(VarRequest::Read { path, .. }) => Object::Var(*path),
        Request::Var(VarRequest::List { prefix, .. }) => Object::Vars(prefix),
        Request::Service(_) => Object::Services,
        request => request.node().map_or(Object::Nodes, Object::Node),
    }
}

/// A request or reply: its time, whether it is the reply, the reply's index, and the operation.
type Moment = (Instant, bool, u64, usize);

/// Checks that a read never returns a lower index than a reply that preceded its request.
fn check_order(case: &Case<'_>, violations: &mut Vec<String>) {
    let mut by_object: BTreeMap<Object, Vec<Moment>> = BTreeMap::new();
    for (at, operation) in case.history.operations.iter().enumerate() {
        let Some(index) = index_of(operation) else { continue };
        let times = by_object.entry(object_of(&operation.request)).or_default();
        times.push((operation.invoked, false, index, at));
        times.push((operation.returned, true, index, at));
    }
    for mut times in by_object.into_values() {
        times.sort_unstable();
        let mut highest = 0;
        let mut highest_at = BTreeMap::new();
        for (_, is_answer, index, at) in times {
            if !is_answer {
                highest_at.insert(at, highest);
            } else if highest_at.get(&at).is_some_and(|before| index < *before) {
                violations.push(format!("the index went back: {:?}", case.history.operations.get(at)));
            } else {
                highest = highest.max(index);
            }
        }
    }
}

fn check_answer(case: &Case<'_>, operation: &Operation, request: (u64, Duration, u64), violations: &mut Vec<String>) {
    let (min, wait, index) = request;
    let took = operation.returned - operation.invoked;
    let drained = match case.history.is_cluster {
        true => case.is_stopping(operation.invoked, operation.returned),
        false => {
            let mut may_have_answered = case.history.incarnations.iter().skip(operation.incarnation);
            may_have_answered.any(|incarnation| incarnation.stopping.is_some_and(|at| at <= operation.returned))
        }
    };
    let well = !case.history.is_cluster || case.is_steady(operation.invoked, operation.returned);
    if index == 0 {
        violations.push(format!("answered with the index 0: {operation:?}"));
    }
    if min > 0 && index <= min && took + EARLY + case.skew(wait) < wait && !drained {
        violations.push(format!("answered after {took:?} with nothing new: {operation:?}"));
    }
    let longest = if min > 0 { wait + wait / 16 } else { Duration::ZERO } + HOLD_TIMEOUT + SLACK;
    if took > longest && well {
        violations.push(format!("answered after {took:?}, {longest:?} is the most: {operation:?}"));
    }
    if let Some(change) = change_at(case, operation, min)
        && well
        && operation.returned > change.max(operation.invoked) + SLACK + HOLD_TIMEOUT / 5
        && min > 0
    {
        violations.push(format!("slept past a write at t={change}: {operation:?}"));
    }
}

/// Returns the time at which each entry was acknowledged to its writer.
fn acknowledged(case: &Case<'_>) -> BTreeMap<u64, Instant> {
    let mut times = BTreeMap::new();
    for operation in &case.history.operations {
        if let Outcome::Done(
            Reply::Written(index) | Reply::Heard(index, _) | Reply::Var(VarReply::Written { index, ok: true, .. }),
        ) = &operation.outcome
        {
            let at = times.entry(*index).or_insert(operation.returned);
            *at = (*at).min(operation.returned);
        }
    }
    times
}

/// Returns an entry that a query missed: one that concerns it and was acknowledged before its deadline. A query that
/// times out without a change must reflect the state at its deadline, whichever server led when it began (R1.89,
/// R1.99).
fn passed_over(
    case: &Case<'_>,
    acknowledged: &BTreeMap<u64, Instant>,
    operation: &Operation,
    request: (u64, Duration, u64),
) -> Option<u64> {
    let (min, wait, index) = request;
    if min == 0 || index > min || case.is_stopping(operation.invoked, operation.returned) {
        return None;
    }
    let deadline = operation.invoked + wait.saturating_sub(EARLY + case.skew(wait));
    let known = |index: &u64| acknowledged.get(index).is_some_and(|at| *at < deadline);
    let steps = case.steps.iter().filter(|step| step.index > min && known(&step.index));
    steps.into_iter().find(|step| concerns(case, operation, step)).map(|step| step.index)
}

/// Whether an entry changed what a query reads.
fn concerns(case: &Case<'_>, operation: &Operation, step: &Step) -> bool {
    let id = operation.request.node().and_then(|node| case.history.nodes.get(node));
    match (&operation.request, id) {
        (Request::Var(request), _) => step.vars.iter().any(|path| request.reads(path)),
        (Request::Service(ServiceRequest::Read { name, .. }), _) => {
            step.services.iter().any(|changed| name.is_none_or(|name| name == changed))
        }
        (_, Some(id)) => step.touched.contains(id),
        (_, None) => step.touched_nodes,
    }
}

/// Returns the time at which the first entry that the query waits for became readable.
fn change_at(case: &Case<'_>, operation: &Operation, min: u64) -> Option<Instant> {
    // In a cluster the leader answers, whoever was asked.
    let leads =
        |reign: &&Reign| reign.from <= operation.invoked && reign.to.is_none_or(|end| end >= operation.returned);
    let incarnation = match case.history.is_cluster {
        true => case.history.reigns.iter().find(leads)?.incarnation,
        false => operation.incarnation,
    };
    let incarnation = case.history.incarnations.get(incarnation)?;
    let first = case.steps.iter().filter(|step| step.index > min).find(|step| concerns(case, operation, step))?;
    let last_applied = *incarnation.applied.last_key_value()?.0;
    if first.index > last_applied {
        return None;
    }
    // An entry older than this process was readable from its start.
    let ready = if case.history.is_cluster { incarnation.started } else { incarnation.ready? };
    // An entry received in a snapshot became readable with the next index applied.
    let there = match case.history.is_cluster {
        true => incarnation.applied.range(first.index..).next().map(|(_, at)| *at),
        false => incarnation.applied.get(&first.index).copied(),
    };
    Some(there.unwrap_or(incarnation.started).max(ready))
}
