//! Checks variables: the state machine agrees with the reference model, every reply matches the log, and all operations
//! are linearizable. (R7.1, R7.4, R7.5, R8.29.)
//!
//! The log gives the order. A read must see the state at an index no lower than any that a write was acknowledged at,
//! or that a default or consistent read has shown, before its request, and no higher than the last one applied
//! before its reply.

use std::collections::BTreeMap;

use crate::base::time::Instant;
use crate::state::ApplyResult;
use crate::state::var::VarOutcome;
use crate::wire::entry::Command;
use crate::wire::entry::var::{VarOp, VarOpKind};

use super::super::history::{Operation, Outcome, Reply, Request};
use super::rules::Replay;
use super::{Case, is_unsure};
use crate::sim::clients::requests::nanos;
use crate::sim::clients::variables::{PATHS, SeenVar, VarReply, VarRequest, VarWrite, encrypted_nonce};
use crate::sim::oracle::Step;

pub(super) fn check(case: &Case<'_>, replay: &Replay, violations: &mut Vec<String>) {
    check_state(case, replay, violations);
    let times = Times::of(case);
    for (nonce, first, again) in &replay.doubled {
        violations.push(format!("the write with the nonce {nonce} was done at {first} and at {again}"));
    }
    let by_index: BTreeMap<u64, &Step> = case.steps.iter().map(|step| (step.index, step)).collect();
    for operation in &case.history.operations {
        let Request::Var(request) = &operation.request else { continue };
        let verdict = match &operation.outcome {
            Outcome::Done(Reply::Var(answered)) => {
                check_answer(&times, replay, &by_index, operation, request, answered)
            }
            Outcome::Refused(text) if !is_unsure(text) => {
                let happened =
                    request.all_writes().iter().any(|one| one.nonce > 0 && replay.done.contains_key(&one.nonce));
                if happened { Err("a refused write happened".to_owned()) } else { Ok(()) }
            }
            _ => Ok(()),
        };
        if let Err(why) = verdict {
            violations.push(format!("{why}: {operation:?}"));
        }
    }
}

/// Checks that the state machine gave each write the same result as the model.
fn check_state(case: &Case<'_>, replay: &Replay, violations: &mut Vec<String>) {
    for step in case.steps {
        let Some((expected, _)) = replay.results.get(&step.index) else { continue };
        let done = match &step.result {
            ApplyResult::Vars(outcomes) => outcomes.iter().all(|one| matches!(one, VarOutcome::Ok(_))),
            ApplyResult::Done => true,
            _ => false,
        };
        if done != *expected {
            violations.push(format!("the rules say {expected} to {:?}, the state {:?}", step.command, step.result));
        }
    }
}

/// The times at which indexes were acknowledged and applied.
struct Times {
    /// The time of each reply, with the highest index acknowledged or shown by then.
    acknowledged: Vec<(Instant, u64)>,
    /// For each process: when something was applied, and the index.
    applied: Vec<Vec<(Instant, u64)>>,
    /// In a cluster, the time of each apply on any server, with the highest index applied by then.
    anywhere: Option<Vec<(Instant, u64)>>,
}

/// Sorts indexes by their time, and raises each to the highest so far.
fn running_maximum(mut indexes: Vec<(Instant, u64)>) -> Vec<(Instant, u64)> {
    indexes.sort_unstable();
    let mut highest = 0;
    for (_, index) in &mut indexes {
        highest = highest.max(*index);
        *index = highest;
    }
    indexes
}

impl Times {
    fn of(case: &Case<'_>) -> Times {
        let mut acknowledged: Vec<(Instant, u64)> = Vec::new();
        for operation in &case.history.operations {
            let index = match &operation.outcome {
                Outcome::Done(Reply::Written(index) | Reply::Heard(index, _)) => *index,
                Outcome::Done(Reply::Var(VarReply::Written { index, .. })) => *index,
                Outcome::Done(Reply::Var(VarReply::Read(_, Some(seen)))) => seen.modify_index,
                Outcome::Done(Reply::Var(VarReply::List(_, listed))) => listed.values().copied().max().unwrap_or(0),
                _ => continue,
            };
            acknowledged.push((operation.returned, index));
        }
        let incarnations = case.history.incarnations.iter();
        let applied: Vec<Vec<(Instant, u64)>> = incarnations
            .map(|incarnation| incarnation.applied.iter().map(|(index, at)| (*at, *index)).collect())
            .collect();
        let anywhere = case.history.is_cluster.then(|| running_maximum(applied.concat()));
        Times { acknowledged: running_maximum(acknowledged), applied, anywhere }
    }

    /// Returns the lowest and highest index that a read may have seen.
    fn window(&self, operation: &Operation) -> (u64, u64) {
        let before = self.acknowledged.partition_point(|(at, _)| *at < operation.invoked);
        let least = before.checked_sub(1).and_then(|at| self.acknowledged.get(at)).map_or(0, |(_, index)| *index);
        let of_incarnation = self.applied.get(operation.incarnation).map_or(&[][..], Vec::as_slice);
        // In a cluster any server may have answered.
        let applied = self.anywhere.as_deref().unwrap_or(of_incarnation);
        let until = applied.partition_point(|(at, _)| *at <= operation.returned);
        let most = match until.checked_sub(1).and_then(|at| applied.get(at)) {
            Some((_, index)) => *index,
            None => applied.first().map_or(u64::MAX, |(_, index)| index - 1),
        };
        // A connection that a paused process never accepted can be served by its successor.
        let later = self.applied.iter().skip(operation.incarnation).skip(1).filter(|_| self.anywhere.is_none());
        let of_successors = later.flat_map(|applied| applied.iter().take_while(|(at, _)| *at <= operation.returned));
        (least, of_successors.map(|(_, index)| *index).fold(most, u64::max))
    }
}

fn check_answer(
    times: &Times,
    replay: &Replay,
    by_index: &BTreeMap<u64, &Step>,
    operation: &Operation,
    request: &VarRequest,
    answered: &VarReply,
) -> Result<(), String> {
    let (least, most) = times.window(operation);
    match (request, answered) {
        (request, VarReply::Written { index, ok, fence }) => {
            if *index <= least {
                return Err(format!("written at an index that is not above {least}"));
            }
            check_entry(by_index.get(index).copied(), replay, request, (*index, *ok, *fence))
        }
        (VarRequest::Read { path, .. }, VarReply::Read(index, seen)) => {
            let expected = seen.map(|SeenVar { modify_index, nonce, locked }| (modify_index, nonce, locked));
            let spans = replay.spans(*path, |version| version.seen == expected);
            let spans = meet(&spans, &[(least, most)]);
            if spans.is_empty() {
                let versions = replay.versions.get(*path).map_or(&[][..], Vec::as_slice);
                return Err(format!("nothing like it was there from {least} to {most}: {versions:?}"));
            }
            check_index(replay, *index, seen.map(|seen| seen.modify_index), &spans)
        }
        (VarRequest::List { prefix, .. }, VarReply::List(index, listed)) => {
            let mut spans = vec![(least, most)];
            for (path, name) in PATHS.iter().enumerate().filter(|(_, name)| name.starts_with(prefix)) {
                let modify_index = listed.get(&path).copied();
                let of_path = replay.spans(path, |version| version.seen.map(|(index, ..)| index) == modify_index);
                spans = meet(&spans, &of_path);
                if spans.is_empty() {
                    return Err(format!("no such list was there from {least} to {most}, {name} does not fit"));
                }
            }
            check_index(replay, *index, None, &spans)
        }
        _ => Ok(()),
    }
}

/// Checks that the reply to a write matches the effect of its log entry.
pub(super) fn check_written(
    case: &Case<'_>,
    replay: &Replay,
    request: &VarRequest,
    answered: &VarReply,
) -> Result<(), String> {
    let VarReply::Written { index, ok, fence } = answered else { return Err("no answer to a write".to_owned()) };
    check_entry(case.steps.iter().find(|step| step.index == *index), replay, request, (*index, *ok, *fence))
}

fn check_entry(
    step: Option<&Step>,
    replay: &Replay,
    request: &VarRequest,
    (index, ok, fence): (u64, bool, u64),
) -> Result<(), String> {
    let Some(Command::VarApply(body)) = step.map(|step| &step.command) else {
        return Err("an acknowledged write is lost".to_owned());
    };
    let writes = request.all_writes();
    if body.ops.len() != writes.len() || !body.ops.iter().zip(writes).all(|(op, one)| is_of(op, one)) {
        return Err(format!("its entry is another one: {body:?}"));
    }
    match replay.results.get(&index) {
        Some((done, of_entry)) if *done == ok && (!ok || fence == 0 || fence == *of_entry) => Ok(()),
        other => Err(format!("the rules say {other:?}")),
    }
}

/// Checks the index of a reply: the variable's own, or the table's at some point at which the read may have happened.
pub(super) fn check_index(replay: &Replay, index: u64, own: Option<u64>, spans: &[(u64, u64)]) -> Result<(), String> {
    let fits = |(from, to): &(u64, u64)| match own {
        Some(own) => index == own,
        None => (replay.table_at(*from).max(1)..=replay.table_at(*to).max(1)).contains(&index),
    };
    if spans.iter().any(fits) { Ok(()) } else { Err(format!("its index does not fit what was there in {spans:?}")) }
}

/// Returns the intersection of two lists of index ranges.
pub(super) fn meet(some: &[(u64, u64)], others: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let both = some.iter().flat_map(|a| others.iter().map(move |b| (a.0.max(b.0), a.1.min(b.1))));
    both.filter(|(from, to)| from <= to).collect()
}

/// Returns whether a write in a log entry is the requested one.
fn is_of(op: &VarOp, request: &VarWrite) -> bool {
    let is_lock = request.kind == VarOpKind::LockAcquire;
    op.kind == request.kind
        && PATHS.get(request.path) == Some(&&*op.path)
        && encrypted_nonce(&op.path, op.encrypted.as_ref()) == Some(request.nonce)
        && op.check_index == request.check
        && op.fence == request.fence
        && crate::state::secret::is_secret(&request.lock_id, &op.lock_id)
        && (!is_lock || (op.ttl, op.lock_delay) == (nanos(request.ttl), nanos(request.delay)))
}
