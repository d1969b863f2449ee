//! Checks Consul's keys and sessions: the calls are linearizable, a key has one holder at a time, and no session ends
//! sooner than twice its TTL after its last renewal. A holder that watches its key is never left unaware of its loss.
//!
//! The log gives the order of the writes, so linearizability needs no search. The checks of holders and sessions use what
//! a client can know: the times of its requests and replies, and the TTL that it asked for.

pub(super) mod history;
mod model;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::sim::clients::kv::{KvReply, KvRequest, KvWrite, says_session_is_gone};
use crate::sim::history::{Operation, Outcome, Reply, Request};
use crate::sim::options::HOLD_TIMEOUT;
use crate::sim::oracle::Step;
use crate::state::ApplyResult;
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvOp, KvVerb};

use self::model::Model;
use super::{Case, SLACK, is_unsure};

/// The model from one entry on.
struct Version {
    index: u64,
    /// The time at which a server first had the entry applied.
    applied: Instant,
    model: Model,
}

/// A call of this workload.
struct Call<'a> {
    operation: &'a Operation,
    request: &'a KvRequest,
    reply: Option<&'a KvReply>,
}

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    let of_kv = case.history.operations.iter().filter_map(|operation| {
        let Request::Kv(request) = &operation.request else { return None };
        let reply = if let Outcome::Done(Reply::Kv(reply)) = &operation.outcome { Some(reply) } else { None };
        Some(Call { operation, request, reply })
    });
    let mut calls: Vec<Call<'_>> = of_kv.collect();
    if calls.is_empty() {
        return;
    }
    let steps: Vec<Step> = case.steps.iter().flat_map(single_writes).collect();
    let case = &Case { steps: &steps, ..*case };
    calls.sort_by_key(|call| call.operation.returned);
    let versions = replay(case, violations);
    check_once(case, &calls, violations);
    check_order(case, &calls, &versions, violations);
    let promised = promised_incarnations(case, &calls);
    check_holders(&calls, &promised, violations);
    check_incarnations(&calls, &promised, &versions, violations);
    check_guards(case, &calls, &versions, violations);
}

/// Returns the single writes that a batch stands for, or any other step unchanged.
fn single_writes(step: &Step) -> Vec<Step> {
    let (Command::KvBatch { ops }, ApplyResult::KvBatch { unmet, .. }) = (&step.command, &step.result) else {
        return vec![step.clone()];
    };
    let single = |(nth, op): (u64, &KvOp)| Step {
        index: step.index + 1 + nth - ops.len() as u64,
        command: Command::KvApply(op.clone()),
        result: if unmet & (1 << nth) == 0 { ApplyResult::Done } else { ApplyResult::NoMatch },
        ..step.clone()
    };
    (0..).zip(ops).map(single).collect()
}

/// Runs the log through the model, and compares the results with the state's.
fn replay(case: &Case<'_>, violations: &mut Vec<String>) -> Vec<Version> {
    let mut versions = vec![Version { index: 0, applied: Instant::ZERO, model: Model::default() }];
    let mut model = Model::default();
    for step in case.steps {
        if model.apply(step).is_some_and(|applies| applies == step.result.is_refusal()) {
            violations.push(format!("not linearizable: against the rules, {:?} gave {:?}", step.command, step.result));
        }
        if step.restored.as_ref().is_some_and(|(_, state)| !model.restore(state)) {
            violations.push(format!("two holders: the restore at {} changed the sessions or their keys", step.index));
        }
        if versions.last().is_none_or(|last| last.model != model) {
            let firsts = case
                .history
                .incarnations
                .iter()
                .filter_map(|incarnation| incarnation.applied.range(step.index..).next());
            let applied = firsts.map(|(_, at)| *at).min().unwrap_or(case.end);
            versions.push(Version { index: step.index, applied, model: model.clone() });
        }
    }
    versions
}

fn operations_of(step: &Step) -> &[KvOp] {
    match &step.command {
        Command::KvApply(op) => std::slice::from_ref(op),
        Command::KvTxn { ops } | Command::KvTransact { ops } => ops,
        _ => &[],
    }
}

/// Checks that no write with a nonce is applied twice, or at all if it was refused.
fn check_once(case: &Case<'_>, calls: &[Call<'_>], violations: &mut Vec<String>) {
    let mut applied = BTreeMap::new();
    for step in case.steps.iter().filter(|step| !step.result.is_refusal()) {
        let nonce = match &step.command {
            Command::KvSessionCreate(spec) => spec.name.parse().ok(),
            _ => operations_of(step).iter().map(|op| op.flags).find(|flags| *flags > 0),
        };
        if let Some(first) = nonce.and_then(|nonce: u64| applied.insert(nonce, step.index)) {
            violations.push(format!("not linearizable: the write at {first} was applied again at {}", step.index));
        }
    }
    for Call { operation, request, .. } in calls {
        let is_applied = match request {
            KvRequest::Create { nonce, .. } => applied.contains_key(nonce),
            KvRequest::Write(ops) => ops.iter().any(|op| applied.contains_key(&op.flags)),
            _ => false,
        };
        if is_applied && matches!(&operation.outcome, Outcome::Refused(text) if !is_unsure(text)) {
            violations.push(format!("not linearizable: a refused write was applied: {operation:?}"));
        }
    }
}

/// Checks that each answered call takes effect at one index, which is not before that of any call that had returned
/// when it began. `calls` are ordered by their return.
fn check_order(case: &Case<'_>, calls: &[Call<'_>], versions: &[Version], violations: &mut Vec<String>) {
    let steps: BTreeMap<u64, &Step> = case.steps.iter().map(|step| (step.index, step)).collect();
    // The highest index that clients have seen, from each time on.
    let mut floors = vec![(Instant::ZERO, 0)];
    for call in calls {
        let Operation { invoked, returned, outcome, .. } = call.operation;
        let floor = floors[floors.partition_point(|(at, _)| at < invoked).saturating_sub(1)].1;
        let first = versions.partition_point(|version| version.index <= floor).saturating_sub(1);
        let mut possible = versions.iter().skip(first).take_while(|version| version.applied <= *returned);
        let mut read = |fits: &dyn Fn(&Model) -> bool| possible.find(|one| fits(&one.model)).map(|one| one.index);
        let placed = match (call.request, call.reply, outcome) {
            (KvRequest::Read { key, .. } | KvRequest::Guard { key, .. }, Some(KvReply::Keys { index, keys }), _) => {
                let is_read = |name: &String| name == key || key.ends_with('/') && name.starts_with(key);
                let has_index = keys
                    .iter()
                    .all(|(name, row)| row.modify_index == *index || name != key && row.modify_index < *index);
                read(&|model| {
                    let there = model.keys.iter().filter(|(name, _)| is_read(name));
                    has_index && there.map(|(name, row)| (name.clone(), row.clone())).eq(keys.iter().cloned())
                })
            }
            (KvRequest::Destroy(id), Some(_), _) => read(&|model| !model.sessions.contains_key(id)),
            (request, Some(reply @ (KvReply::Created { index, .. } | KvReply::Written { index, .. })), _) => steps
                .get(index)
                .filter(|step| *index > floor && is_entry_of(request, reply, step))
                .map(|step| step.index),
            (request, _, Outcome::Refused(text)) if says_session_is_gone(text) => {
                read(&|model| session_of(request).is_some_and(|id| !model.sessions.contains_key(id)))
            }
            _ => continue,
        };
        match placed {
            Some(index) if floors.last().is_some_and(|(_, highest)| index > *highest) => {
                floors.push((*returned, index))
            }
            Some(_) => {}
            None => {
                violations.push(format!("not linearizable: nothing from index {floor} on fits {:?}", call.operation))
            }
        }
    }
}

/// Returns the session that a request needs.
fn session_of(request: &KvRequest) -> Option<&String> {
    match request {
        KvRequest::Renew(id) => Some(id),
        KvRequest::Write(ops) => ops.first().map(|op| &op.session),
        _ => None,
    }
}

/// Returns whether an entry is that of a write, and had the result that its reply reports.
fn is_entry_of(request: &KvRequest, reply: &KvReply, step: &Step) -> bool {
    let applied = !matches!(reply, KvReply::Written { applied: false, .. });
    let is_same = |(request, op): (&KvWrite, &KvOp)| {
        (request.verb, request.key, request.flags, request.index, &request.session)
            == (op.verb, &*op.key, op.flags, op.index, &op.session)
    };
    applied != step.result.is_refusal()
        && match (request, reply, &step.command) {
            (KvRequest::Create { .. }, KvReply::Created { id, .. }, Command::KvSessionCreate(spec)) => **id == *spec.id,
            (KvRequest::Renew(request), _, Command::KvSessionRenew { id }) => request == id,
            (KvRequest::Write(ops), ..) => {
                ops.len() == operations_of(step).len() && ops.iter().zip(operations_of(step)).all(is_same)
            }
            _ => false,
        }
}

/// Returns for each session the time until which its owner may count on it: twice its TTL from the sending of its
/// last renewal that succeeded.
fn promised_incarnations<'a>(case: &Case<'_>, calls: &[Call<'a>]) -> BTreeMap<&'a str, Instant> {
    let mut incarnations: BTreeMap<&str, (Duration, Instant)> = BTreeMap::new();
    for call in calls {
        match (call.request, call.reply) {
            (KvRequest::Create { ttl, .. }, Some(KvReply::Created { id, .. })) => {
                incarnations.insert(id, ((2 * *ttl).saturating_sub(case.skew(2 * *ttl)), call.operation.invoked));
            }
            (KvRequest::Renew(id), Some(_)) => {
                incarnations.entry(id).and_modify(|(_, renewed)| *renewed = call.operation.invoked);
            }
            _ => {}
        }
    }
    incarnations.into_iter().map(|(id, (incarnation, renewed))| (id, renewed + incarnation)).collect()
}

/// Checks that two clients never both have reason to believe that they hold a key.
fn check_holders(calls: &[Call<'_>], promised: &BTreeMap<&str, Instant>, violations: &mut Vec<String>) {
    // For each key, the session that acquired it last, and the time until which it may act as the holder.
    let mut holders: BTreeMap<&str, (&str, Instant)> = BTreeMap::new();
    for call in calls {
        let (KvRequest::Write(ops), Some(KvReply::Written { applied: true, .. })) = (call.request, call.reply) else {
            continue;
        };
        let Some(KvWrite { key, session, .. }) = ops.iter().find(|op| op.verb == KvVerb::Lock) else { continue };
        let from = call.operation.returned;
        let gives_it_up = |later: &&Call<'_>| {
            let is_meant = |(id, of): (&str, Option<&str>)| id == session && of.is_none_or(|of| of == *key);
            later.operation.invoked >= from && later.request.gives_up().is_some_and(is_meant)
        };
        let ends = calls.iter().filter(gives_it_up).map(|later| later.operation.invoked);
        let Some(until) = ends.chain(promised.get(&**session).copied()).min().filter(|until| from < *until) else {
            continue;
        };
        if let Some((other, _)) =
            holders.insert(key, (session, until)).filter(|(other, until)| other != session && from < *until)
        {
            violations.push(format!("two holders: {other} still held the key at {:?}", call.operation));
        }
    }
}

/// Checks that only its owner's request ends a session before its time.
fn check_incarnations(
    calls: &[Call<'_>],
    promised: &BTreeMap<&str, Instant>,
    versions: &[Version],
    violations: &mut Vec<String>,
) {
    for (before, after) in versions.iter().zip(versions.iter().skip(1)) {
        for id in before.model.sessions.keys().filter(|id| !after.model.sessions.contains_key(*id)) {
            let destroys = |call: &Call<'_>| {
                call.request.gives_up() == Some((id, None)) && call.operation.invoked <= after.applied
            };
            if let Some(until) = promised.get(&**id).filter(|until| after.applied < **until)
                && !calls.iter().any(destroys)
            {
                violations.push(format!("a session ended early: {id} at {}, before {until}", after.applied));
            }
        }
    }
}

/// Checks that a holder's query ends soon after its key has changed: with the change, or for lack of a leader.
fn check_guards(case: &Case<'_>, calls: &[Call<'_>], versions: &[Version], violations: &mut Vec<String>) {
    for Call { operation, request, .. } in calls {
        // Any other outcome is that of the client's own connection.
        let (KvRequest::Guard { key, min, .. }, Outcome::Done(_) | Outcome::Refused(_)) = (request, &operation.outcome)
        else {
            continue;
        };
        let has_changed =
            |it: &&Version| it.index > *min && it.model.keys.get(*key).is_none_or(|row| row.modify_index > *min);
        let Some(change) = versions.iter().find(has_changed) else { continue };
        let (from, to) = (change.applied.max(operation.invoked), operation.returned);
        let pauses =
            case.history.pauses.iter().map(|(_, begin, end)| (*end).min(to).since((*begin).max(operation.invoked)));
        if to > from + HOLD_TIMEOUT + SLACK + pauses.sum::<Duration>() {
            violations.push(format!("a holder was left in silence: its key changed at {from}: {operation:?}"));
        }
    }
}
