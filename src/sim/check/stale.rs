//! Checks stale reads, which any server may answer from its own state: the value existed at some point, a server's own
//! index never decreases, and the reported last contact with the leader is true. (R1.83, R1.99, R7.8.)

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;

use super::super::history::{Operation, Outcome, ProcessRecord, Reply, Request};
use super::Case;
use super::rules::Replay;
use super::vars::{check_index, meet};
use crate::sim::clients::variables::{SeenVar, VarReply, VarRequest};

pub(super) fn check(case: &Case<'_>, replay: &Replay, violations: &mut Vec<String>) {
    // For each process and path, the time and index of every reply.
    let mut replies: BTreeMap<(usize, usize), Vec<(Instant, u64)>> = BTreeMap::new();
    for operation in &case.history.operations {
        let (Request::Var(VarRequest::Glance { path }), Outcome::Done(Reply::Var(answered))) =
            (&operation.request, &operation.outcome)
        else {
            continue;
        };
        let VarReply::Glanced { index, seen, last_contact } = answered else { continue };
        let Some(incarnation) = case.history.incarnations.get(operation.incarnation) else { continue };
        // A connection that a paused process never accepted can be served by its successor.
        let is_successor =
            |other: &ProcessRecord| other.host == incarnation.host && other.started <= operation.returned;
        let was_replaced = case.history.incarnations.iter().skip(operation.incarnation + 1).any(is_successor);
        let began_before = incarnation.started <= operation.invoked && !was_replaced;
        // A server that lacks a key or disk space forwards the read to the leader, whose last contact is zero.
        let led_throughout = |(from, to): &(Instant, Option<Instant>)| {
            *from <= operation.invoked && to.is_none_or(|to| to >= operation.returned)
        };
        let is_leaders = last_contact.is_zero() && !incarnation.led.iter().any(led_throughout);
        let violations_by = |answerer: &ProcessRecord| {
            let incarnations = if is_leaders { &case.history.incarnations[..] } else { std::slice::from_ref(answerer) };
            let applied = incarnations
                .iter()
                .flat_map(|incarnation| &incarnation.applied)
                .filter(|(_, at)| **at <= operation.returned);
            let applied = applied.map(|(index, _)| *index).max();
            // A process that has applied nothing yet serves the state recovered from its disk.
            let most = applied.filter(|_| !was_replaced).unwrap_or(u64::MAX);
            let mut found = Vec::from_iter(check_value(replay, *path, (*index, *seen), most).err());
            if began_before && !had_contact(case, operation, answerer, *last_contact) {
                found.push(format!("it had not heard its leader {last_contact:?} before"));
            }
            found
        };
        let as_own = violations_by(incarnation);
        let is_forwarded = !as_own.is_empty()
            && presumed_leaders(case, operation, incarnation).any(|other| violations_by(other).is_empty());
        if !is_forwarded {
            violations.extend(as_own.iter().map(|why| format!("{why}: {operation:?}")));
        }
        if began_before {
            let own = (!is_leaders && !is_forwarded).then_some((operation.returned, *index));
            replies.entry((operation.incarnation, *path)).or_default().extend(own);
            let before = replies.get(&(operation.incarnation, *path)).map_or(&[][..], Vec::as_slice);
            if before.iter().any(|(at, before)| *at < operation.invoked && before > index) {
                violations.push(format!("a server went back: {operation:?}"));
            }
        }
    }
}

/// Checks that a reply's index and variable were current at some index up to `most`.
fn check_value(replay: &Replay, path: usize, (index, seen): (u64, Option<SeenVar>), most: u64) -> Result<(), String> {
    let expected = seen.map(|SeenVar { modify_index, nonce, locked }| (modify_index, nonce, locked));
    let spans = meet(&replay.spans(path, |version| version.seen == expected), &[(0, most)]);
    if spans.is_empty() {
        return Err(format!("nothing like it was ever there up to {most}"));
    }
    check_index(replay, index, seen.map(|seen| seen.modify_index), &spans)
}

/// Returns the processes to which `incarnation` may have forwarded a read. One that is elected but not ready, or that has
/// been deposed, answers from its own state and with its own last contact, as a follower does.
fn presumed_leaders<'a>(
    case: &Case<'a>,
    operation: &Operation,
    incarnation: &ProcessRecord,
) -> impl Iterator<Item = &'a ProcessRecord> {
    let (invoked, returned) = (operation.invoked, operation.returned);
    // The answer to a forwarded read is itself a contact with the presumed leader.
    let has_heard = incarnation.heard.iter().any(|at| (invoked..=returned).contains(at));
    // A server forwards stale reads only while it lacks disk space or a key, and health reports both.
    let has_reason = incarnation.unwell.iter().any(|(from, to)| *from <= returned && to.is_none_or(|to| to >= invoked));
    case.history.incarnations.iter().filter(move |other| {
        has_heard
            && has_reason
            && other.ended.is_none_or(|at| at >= invoked)
            && other.led.iter().any(|(from, _)| *from <= returned)
    })
}

/// Returns whether the server heard from its presumed leader, or was the leader, `before` its reply. The reply was made
/// at some moment between the call's start and return; the check allows for clock drift.
fn had_contact(case: &Case<'_>, operation: &Operation, incarnation: &ProcessRecord, before: Duration) -> bool {
    let skew = case.skew(before);
    let back = |from: Instant, by: Duration| Some(Instant::ZERO + from.since(Instant::ZERO).checked_sub(by)?);
    let Some(to) = back(operation.returned + skew, before) else {
        // The server reports that it never heard from a leader.
        return true;
    };
    let from = back(operation.invoked, before + skew).unwrap_or(Instant::ZERO);
    let led = incarnation.led.iter().any(|(begin, end)| *begin <= to && end.is_none_or(|end| end >= from));
    // A server that lacks a key forwards the read to the leader, which may step down before it answers.
    let during_call = operation.invoked..=operation.returned;
    let mut reigns = case.history.incarnations.iter().flat_map(|incarnation| &incarnation.led);
    let is_former_leaders =
        reigns.any(|(begin, end)| *begin <= to && end.is_some_and(|end| during_call.contains(&end)));
    led || is_former_leaders
        || incarnation.heard.get(incarnation.heard.partition_point(|at| *at < from)).is_some_and(|at| *at <= to)
}
