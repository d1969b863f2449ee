//! Checks client sessions: a write with a session ID and sequence number is applied at most once, however often it is
//! sent; every retry gets the same reply; a session lives as long as its owner keeps it alive, and accepts no writes
//! afterwards. (R2.22 to R2.32.)
//!
//! Replays the log in a small reference model, and compares that with the state machine's results and the clients'
//! replies.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::state::ApplyResult;
use crate::state::session::MAX_SERVER_SESSIONS;
use crate::wire::class::Class;
use crate::wire::entry::Command;

use super::super::history::{Operation, Outcome, Reply, Request};
use super::Case;
use super::rules::Replay;
use super::vars::check_written;
use crate::sim::clients::sessions::{SessionOp, Stamped};
use crate::sim::clients::variables::VarReply;
use crate::sim::oracle::Step;

/// The modelled state of a session.
#[derive(Debug, Default)]
struct Row {
    server_id: String,
    ttl: i64,
    active: i64,
    below: u64,
    /// Log index and command tag of each applied write, by sequence number.
    answers: BTreeMap<u64, (u64, u64)>,
}

/// The reason a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Closed,
    Expired,
    /// The server that owns the session opened too many newer ones.
    Replaced,
}

/// The reference model of the session table.
#[derive(Debug, Default)]
struct Sessions {
    rows: BTreeMap<u64, Row>,
    /// For each ended session, the index of the entry that ended it and the reason.
    ended: BTreeMap<u64, (u64, End)>,
}

/// The expected result of an entry that belongs to a session.
#[derive(Debug, PartialEq, Eq)]
enum Expected {
    Done,
    Repeated(u64),
    Nothing,
}

impl Sessions {
    fn end(&mut self, id: u64, index: u64, how: End) {
        if self.rows.remove(&id).is_some() {
            self.ended.insert(id, (index, how));
        }
    }

    fn expected(&mut self, step: &Step) -> Option<Expected> {
        let stamp = step.stamp.as_ref()?;
        let Some(row) = self.rows.get_mut(&stamp.session) else { return Some(Expected::Nothing) };
        row.active = row.active.max(step.time);
        row.below = row.below.max(stamp.acknowledged_below.min(stamp.sequence));
        let below = row.below;
        row.answers.retain(|sequence, _| *sequence >= below);
        if stamp.sequence < below {
            return Some(Expected::Nothing);
        }
        if let Some((index, tag)) = row.answers.get(&stamp.sequence) {
            return Some(if *tag == step.tag { Expected::Repeated(*index) } else { Expected::Nothing });
        }
        if !(stamp.forgets_refusal && step.result.is_refusal()) {
            row.answers.insert(stamp.sequence, (step.index, step.tag));
        }
        Some(Expected::Done)
    }

    fn follow(&mut self, step: &Step) {
        let refused = step.result.is_refusal();
        match &step.command {
            Command::SessionOpen(open) if !refused => {
                if !open.server_id.is_empty() {
                    let own = self.rows.iter().filter(|(_, row)| row.server_id == open.server_id);
                    let own: Vec<u64> = own.map(|(id, _)| *id).collect();
                    let too_many = (own.len() + 1).saturating_sub(MAX_SERVER_SESSIONS);
                    own.into_iter().take(too_many).for_each(|id| self.end(id, step.index, End::Replaced));
                }
                let (server_id, ttl, active) = (open.server_id.clone(), open.ttl, step.time);
                self.rows.insert(step.index, Row { server_id, ttl, active, ..Row::default() });
            }
            Command::SessionKeepAlive { id } => {
                if let Some(row) = self.rows.get_mut(id) {
                    row.active = row.active.max(step.time);
                }
            }
            Command::SessionClose { id } => self.end(*id, step.index, End::Closed),
            Command::SessionsExpire { ids } => {
                for id in ids {
                    if self.rows.get(id).is_some_and(|row| row.active + row.ttl <= step.time) {
                        self.end(*id, step.index, End::Expired);
                    }
                }
            }
            _ => {}
        }
    }
}

pub(super) fn check(case: &Case<'_>, replay: &Replay, violations: &mut Vec<String>) {
    let mut sessions = Sessions::default();
    for step in case.steps {
        let right = match (sessions.expected(step), &step.result) {
            (None, _) => true,
            (Some(Expected::Done), result) => !matches!(result, ApplyResult::Repeated(_) | ApplyResult::OutOfPlace(_)),
            (Some(Expected::Repeated(index)), ApplyResult::Repeated(answered)) => answered.index.0 == index,
            (Some(Expected::Nothing), result) => matches!(result, ApplyResult::OutOfPlace(_)),
            (Some(Expected::Repeated(_)), _) => false,
        };
        if !right {
            violations.push(format!("an entry has another place than its session says: {step:?}"));
        }
        sessions.follow(step);
    }
    let first_applied = first_applied(case);
    let tries = tries(case);
    for (place, tries) in &tries {
        check_tries(case, replay, (place, tries), violations);
    }
    check_replies(case, &sessions, &first_applied, violations);
    check_ends(case, &sessions, &first_applied, &tries, violations);
}

/// Returns the time at which any server first applied each entry.
fn first_applied(case: &Case<'_>) -> BTreeMap<u64, Instant> {
    let mut first: BTreeMap<u64, Instant> = BTreeMap::new();
    for (index, at) in case.history.incarnations.iter().flat_map(|incarnation| &incarnation.applied) {
        let known = first.entry(*index).or_insert(*at);
        *known = (*known).min(*at);
    }
    first
}

/// All attempts at each write, by session ID and sequence number.
type Attempts<'a> = BTreeMap<(u64, u64), Vec<(&'a Operation, &'a Stamped)>>;

fn tries<'a>(case: &Case<'a>) -> Attempts<'a> {
    let mut tries = Attempts::new();
    for operation in &case.history.operations {
        let Request::Stamped(stamped) = &operation.request else { continue };
        if !stamped.stranger {
            let place = (stamped.stamp.id, stamped.stamp.sequence);
            tries.entry(place).or_default().push((operation, stamped));
        }
    }
    tries
}

fn written(operation: &Operation) -> Option<&VarReply> {
    match &operation.outcome {
        Outcome::Done(Reply::Var(answered)) => Some(answered),
        _ => None,
    }
}

/// Checks that all answered attempts at a write got the same reply, and that the reply matches the log.
fn check_tries(
    case: &Case<'_>,
    replay: &Replay,
    (place, tries): (&(u64, u64), &Vec<(&Operation, &Stamped)>),
    violations: &mut Vec<String>,
) {
    let mut answers = tries.iter().filter_map(|(operation, stamped)| Some((*operation, *stamped, written(operation)?)));
    let done_in_log = |stamped: &Stamped| {
        stamped.write.all_writes().iter().any(|one| one.nonce > 0 && replay.done.contains_key(&one.nonce))
    };
    let Some((operation, stamped, first)) = answers.next() else {
        // A client that gets only refusals may assume that the write had no effect.
        let all_refused = tries.iter().all(|(operation, _)| {
            matches!(&operation.outcome, Outcome::Refused(text) if Class::of_text(text) == Class::Refused)
        });
        if all_refused && tries.first().is_some_and(|(_, stamped)| done_in_log(stamped)) {
            violations.push(format!("a refused write happened: {:?}", tries.first()));
        }
        return;
    };
    if let Err(why) = check_written(case, replay, &stamped.write, first) {
        violations.push(format!("{why}: {operation:?}"));
    }
    if let Some((other, _, _)) = answers.find(|(_, _, answer)| *answer != first) {
        violations.push(format!("the write at {place:?} was answered in two ways: {operation:?}, {other:?}"));
    }
}

/// Checks that no live session was reported as expired, no correct key was refused and no wrong one accepted, and no
/// stored reply was dropped before its acknowledgement.
fn check_replies(
    case: &Case<'_>,
    sessions: &Sessions,
    first_applied: &BTreeMap<u64, Instant>,
    violations: &mut Vec<String>,
) {
    // For each session, the time at which each `acknowledged_below` was first sent.
    let mut acknowledged: BTreeMap<u64, BTreeMap<u64, Instant>> = BTreeMap::new();
    for operation in &case.history.operations {
        if let Request::Stamped(stamped) = &operation.request {
            let of = acknowledged.entry(stamped.stamp.id).or_default();
            of.entry(stamped.stamp.acknowledged_below).or_insert(operation.invoked);
        }
    }
    for operation in &case.history.operations {
        let (id, stamped) = match &operation.request {
            Request::Stamped(stamped) => (stamped.stamp.id, Some(stamped)),
            Request::Session(SessionOp::KeepAlive { id, .. } | SessionOp::Close { id, .. }) => (*id, None),
            _ => continue,
        };
        let stranger = stamped.is_some_and(|stamped| stamped.stranger);
        if stranger && matches!(operation.outcome, Outcome::Done(_)) {
            violations.push(format!("a stranger wrote in a session: {operation:?}"));
        }
        let Outcome::Refused(text) = &operation.outcome else { continue };
        if Class::of_text(text) == Class::SessionExpired {
            let over = sessions.ended.get(&id).and_then(|(index, _)| first_applied.get(index));
            if over.is_none_or(|over| *over > operation.returned) {
                violations.push(format!("a session that lives was told to be over: {operation:?}"));
            }
        }
        if text.contains("session key is wrong") && !stranger {
            violations.push(format!("the right key was refused: {operation:?}"));
        }
        if text.contains("was acknowledged")
            && let Some(stamped) = stamped
        {
            let of = acknowledged.get(&id);
            let above = of.map(|of| of.range(stamped.stamp.sequence + 1..));
            if !above.is_some_and(|mut above| above.any(|(_, sent)| *sent <= operation.returned)) {
                violations.push(format!("an answer that nobody acknowledged is gone: {operation:?}"));
            }
        }
    }
}

/// Checks that a session ends only when its owner closes it or stays silent for its TTL.
fn check_ends(
    case: &Case<'_>,
    sessions: &Sessions,
    first_applied: &BTreeMap<u64, Instant>,
    tries: &Attempts<'_>,
    violations: &mut Vec<String>,
) {
    let mut closed: BTreeMap<u64, Instant> = BTreeMap::new();
    // Answered calls that kept each session alive: their log index and the earliest time they were sent.
    let mut signs: BTreeMap<u64, Vec<(u64, Instant)>> = BTreeMap::new();
    let mut ttls: BTreeMap<u64, Duration> = BTreeMap::new();
    for operation in &case.history.operations {
        match (&operation.request, &operation.outcome) {
            (Request::Session(SessionOp::Close { id, .. }), _) => {
                closed.entry(*id).or_insert(operation.invoked);
            }
            (Request::Session(SessionOp::Open { ttl }), Outcome::Done(Reply::Session(id, _))) => {
                ttls.insert(*id, *ttl);
                signs.entry(*id).or_default().push((*id, operation.invoked));
            }
            (Request::Session(SessionOp::KeepAlive { id, .. }), Outcome::Done(Reply::Written(index))) => {
                signs.entry(*id).or_default().push((*index, operation.invoked))
            }
            _ => {}
        }
    }
    for ((id, _), tries) in tries {
        let first = tries.iter().map(|(operation, _)| operation.invoked).min();
        let index = tries.iter().find_map(|(operation, _)| match written(operation)? {
            VarReply::Written { index, .. } => Some(*index),
            _ => None,
        });
        if let (Some(first), Some(index)) = (first, index) {
            signs.entry(*id).or_default().push((index, first));
        }
    }
    for (id, (index, how)) in &sessions.ended {
        let Some(at) = first_applied.get(index) else { continue };
        let Some(ttl) = ttls.get(id) else { continue };
        match how {
            End::Closed if closed.get(id).is_none_or(|request| request > at) => {
                violations.push(format!("session {id} was closed by nobody, at entry {index}"));
            }
            End::Expired => {
                let least = *ttl - case.skew(*ttl);
                let of = signs.get(id).into_iter().flatten();
                if let Some((sign, given)) = of.filter(|(sign, _)| sign < index).find(|(_, given)| *given + least > *at)
                {
                    violations.push(format!(
                        "session {id} ended at t={at}, entry {index}: entry {sign} was a sign of life at t={given}, {ttl:?} are its time"
                    ));
                }
            }
            _ => {}
        }
    }
}
