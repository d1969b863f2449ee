//! Checks locks from their holders' point of view: at most one holder at a time, no write with an outdated fence,
//! waiters served in arrival order, and timely expiry. (R7.6, R7.17, R8.1, R8.3, R8.28.)

use std::time::Duration;

use crate::base::time::Instant;
use crate::server::tasks::expiry::LOCK_LEADER_GRACE;
use crate::wire::entry::var::VarOpKind;

use super::super::history::{Operation, Outcome, Reply, Request};
use super::rules::{Hold, Replay};
use super::{Case, SLACK, WRITE_SLACK};
use crate::sim::clients::variables::{PATHS, PathNumber, VarReply, VarRequest, VarWrite};

/// Upper bound on the delays of a request or a reply while only the leader changes, apart from the elections.
const CALM_SLACK: Duration = Duration::from_millis(500);
/// Time from the start of a leadership until every process forwards to that leader.
const LEADER_FOUND_AFTER: Duration = Duration::from_secs(2);

/// An acknowledged lock acquisition.
struct Held<'a> {
    write: &'a VarWrite,
    operation: &'a Operation,
    index: u64,
    fence: u64,
    /// The lock is held at least until this time.
    until: Instant,
    /// Time of the holder's first attempt to release the lock.
    released: Option<Instant>,
}

/// Returns the write, index, success and fence of an answered single write.
pub(super) fn written(operation: &Operation) -> Option<(&VarWrite, u64, bool, u64)> {
    match (&operation.request, &operation.outcome) {
        (Request::Var(VarRequest::Apply(write)), Outcome::Done(Reply::Var(VarReply::Written { index, ok, fence }))) => {
            Some((write, *index, *ok, *fence))
        }
        _ => None,
    }
}

pub(super) fn check(case: &Case<'_>, replay: &Replay, violations: &mut Vec<String>) {
    for path in 0..PATHS.len() {
        let holds = holds(case, path);
        check_holders(case, &holds, violations);
        check_fences(case, path, &holds, violations);
        check_turns(case, path, violations);
        check_log_time(case, replay, &holds, violations);
    }
    for hold in &replay.holds {
        check_end(case, hold, violations);
    }
}

fn holds<'a>(case: &Case<'a>, path: PathNumber) -> Vec<Held<'a>> {
    let mut holds = Vec::new();
    for operation in &case.history.operations {
        let Some((write, index, true, fence)) = written(operation) else { continue };
        if write.path != path || write.kind != VarOpKind::LockAcquire {
            continue;
        }
        let mut until = operation.invoked + write.ttl;
        let mut released = None;
        for other in &case.history.operations {
            match &other.request {
                Request::Var(VarRequest::Renew { lock_id, .. })
                    if *lock_id == write.lock_id && matches!(other.outcome, Outcome::Done(_)) =>
                {
                    until = until.max(other.invoked + write.ttl);
                }
                Request::Var(VarRequest::Apply(one))
                    if one.kind == VarOpKind::LockRelease && one.lock_id == write.lock_id =>
                {
                    released = released.or(Some(other.invoked));
                }
                _ => {}
            }
        }
        // Time spent waiting in the queue does not extend the lock.
        until = until.max(operation.invoked + write.ttl);
        holds.push(Held { write, operation, index, fence, until, released });
    }
    holds.sort_by_key(|held| held.index);
    holds
}

/// Checks that a lock has one holder at a time, that the next holder waits out the lock delay, and that fences
/// increase.
fn check_holders(case: &Case<'_>, holds: &[Held<'_>], violations: &mut Vec<String>) {
    for (first, second) in holds.iter().zip(holds.iter().skip(1)) {
        let granted_at = second.operation.returned;
        let least = first.write.ttl + first.write.delay;
        let early = granted_at + case.skew(least) < first.until + first.write.delay;
        if first.released.is_none_or(|at| at > granted_at) && early {
            violations.push(format!(
                "two holders: one until t={} and its delay {:?}, the next at t={granted_at}: {:?} and {:?}",
                first.until, first.write.delay, first.operation, second.operation
            ));
        }
        if second.fence <= first.fence {
            violations.push(format!("the fence {} after {}: {:?}", second.fence, first.fence, second.operation));
        }
    }
}

/// Checks that log time advances no faster than real time while a lock is held. A jump shortens the lock, but only
/// rarely by enough to show as two holders.
fn check_log_time(case: &Case<'_>, replay: &Replay, holds: &[Held<'_>], violations: &mut Vec<String>) {
    for held in holds {
        let Some(hold) = replay.holds.iter().find(|hold| hold.acquired == held.index) else { continue };
        let tenure = hold.acquired..=hold.ended.unwrap_or(u64::MAX);
        let mut steps = case.steps.iter().filter(|step| tenure.contains(&step.index));
        let Some(first) = steps.next() else { continue };
        let jump = steps.find_map(|step| {
            let applied = case
                .history
                .incarnations
                .iter()
                .filter_map(|incarnation| incarnation.applied.get(&step.index))
                .min()?;
            let passed = applied.since(held.operation.invoked);
            let counted = Duration::from_nanos(u64::try_from(step.time - first.time).ok()?);
            (counted > passed + case.skew(passed)).then_some((step.index, counted, passed))
        });
        if let Some((index, counted, passed)) = jump {
            violations.push(format!(
                "log time advanced by {counted:?} in {passed:?}, from the lock of entry {} to entry {index}",
                held.index
            ));
        }
    }
}

/// Checks that a fenced write fails if another client has acquired the lock since.
fn check_fences(case: &Case<'_>, path: PathNumber, holds: &[Held<'_>], violations: &mut Vec<String>) {
    for operation in &case.history.operations {
        let Some((write, index, true, _)) = written(operation) else { continue };
        if write.path != path || write.fence == 0 {
            continue;
        }
        if let Some(newer) = holds.iter().find(|held| held.index < index && held.fence > write.fence) {
            violations
                .push(format!("a write came through with an old fence, {} was given: {operation:?}", newer.fence));
        }
    }
}

/// Checks that waiters acquire a lock in arrival order. Any other fault than a change of the leader excuses them.
fn check_turns(case: &Case<'_>, path: PathNumber, violations: &mut Vec<String>) {
    let waits = |operation: &&Operation| match &operation.request {
        Request::Var(VarRequest::Apply(write)) => {
            write.path == path && write.kind == VarOpKind::LockAcquire && !write.wait.is_zero()
        }
        _ => false,
    };
    let waiters: Vec<&Operation> = case.history.operations.iter().filter(waits).collect();
    let slack = if case.history.only_leaders_change { CALM_SLACK } else { SLACK };
    for first in &waiters {
        let Some((write, own, ok, _)) = written(first) else { continue };
        let same = |one: &&&Operation| match case.history.is_cluster {
            // The first one has reached a leader at once, which had the time to tell the other servers.
            true if case.history.only_leaders_change => {
                let found = Instant::ZERO + first.invoked.since(Instant::ZERO + LEADER_FOUND_AFTER);
                case.history.is_one_reign(found, first.invoked + slack)
            }
            true => case.is_steady(first.invoked, first.returned.max(one.returned)),
            false => one.incarnation == first.incarnation,
        };
        for second in waiters.iter().filter(|one| one.invoked > first.invoked + slack).filter(same) {
            // The first one waited all the time from before the second one came.
            let waited =
                first.returned > second.returned + slack && first.invoked + write.wait > second.returned + slack;
            if waited
                && let Some((later, other, true, _)) = written(second)
                // A call whose wait is over takes a free lock, even one that a new leader keeps for an absent waiter.
                && (second.invoked + later.wait > second.returned || case.history.is_one_reign(first.invoked, second.returned))
                && (!ok || other < own)
            {
                violations.push(format!("had its turn before {first:?}: {second:?}"));
            }
        }
    }
}

/// Checks that a lock that is not renewed expires in time.
fn check_end(case: &Case<'_>, hold: &Hold, violations: &mut Vec<String>) {
    let applied = |index: u64| {
        case.history.incarnations.iter().filter_map(move |incarnation| incarnation.applied.get(&index)).min()
    };
    let ended = match hold.ended {
        Some(_) if !hold.expired => return,
        Some(index) => applied(index).copied().unwrap_or(case.end),
        None => case.end,
    };
    let renewed = applied(hold.renewed).copied().unwrap_or(Instant::ZERO);
    let path = PATHS.get(hold.path);
    // A new leader must first find the lock, and gives it a grace period.
    let ready = if case.history.is_cluster {
        let reigns = case.history.reigns.iter().filter(|reign| reign.from <= ended);
        reigns.map(|reign| reign.from).max().filter(|from| case.history.is_calm(*from, ended))
    } else {
        let mut incarnations = case.history.incarnations.iter().filter(|incarnation| incarnation.started <= ended);
        incarnations.next_back().and_then(|incarnation| incarnation.ready)
    };
    let Some(ready) = ready else { return };
    // An expiry proposed by the previous leader may be applied just after the change.
    if hold.expired && !hold.graced && renewed < ready && ended > ready + SLACK {
        violations.push(format!(
            "a lock on {path:?} of index {} ended at t={ended} without a grace, a server began to lead at t={ready}",
            hold.acquired
        ));
    }
    let time = |nanos: i64| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0));
    let latest = renewed.max(ready) + time(hold.ttl) + LOCK_LEADER_GRACE + time(hold.delay) + WRITE_SLACK;
    if ended > latest {
        violations.push(format!("a lock on {path:?} of index {} ended at t={ended}, not by t={latest}", hold.acquired));
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::history::{History, ProcessRecord};
    use super::*;
    use crate::sim::oracle::Step;
    use crate::state::ApplyResult;
    use crate::state::events::Events;
    use crate::wire::entry::Command;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    fn write(kind: VarOpKind, lock_id: &str, fence: u64, wait: u64) -> VarWrite {
        VarWrite {
            kind,
            path: 4,
            nonce: 1,
            check: 0,
            lock_id: lock_id.to_owned(),
            ttl: Duration::from_secs(5),
            delay: Duration::from_secs(2),
            fence,
            wait: Duration::from_secs(wait),
            padding_bytes: 0,
        }
    }

    fn op(write: VarWrite, times: (u64, u64), index: u64, ok: bool, fence: u64) -> Operation {
        let outcome = Outcome::Done(Reply::Var(VarReply::Written { index, ok, fence }));
        let request = Request::Var(VarRequest::Apply(write));
        Operation { client: 0, incarnation: 0, request, invoked: at(times.0), returned: at(times.1), outcome }
    }

    fn violations(operations: Vec<Operation>) -> usize {
        let history = History { operations, ..History::default() };
        let case = Case { history: &history, steps: &[], end: at(100) };
        let mut violations = Vec::new();
        check(&case, &Replay::of(&[]), &mut violations);
        violations.len()
    }

    fn acquire(lock_id: &str, times: (u64, u64), index: u64) -> Operation {
        op(write(VarOpKind::LockAcquire, lock_id, 0, 0), times, index, true, index)
    }

    #[test]
    fn two_concurrent_holders_are_a_violation() {
        assert_eq!(
            violations(vec![acquire("a", (0, 1), 10), acquire("b", (8, 9), 20)]),
            0,
            "its time and delay were over"
        );
        assert_eq!(violations(vec![acquire("a", (0, 1), 10), acquire("b", (3, 4), 20)]), 1);
        assert_eq!(violations(vec![acquire("a", (0, 1), 10), acquire("b", (5, 6), 20)]), 1, "in its delay");
        let release = op(write(VarOpKind::LockRelease, "a", 0, 0), (2, 3), 15, true, 10);
        assert_eq!(violations(vec![acquire("a", (0, 1), 10), release, acquire("b", (3, 4), 20)]), 0);
        let request = Request::Var(VarRequest::Renew { path: 4, lock_id: "a".to_owned() });
        let outcome = Outcome::Done(Reply::Var(VarReply::Renewed));
        let renewal = Operation { client: 0, incarnation: 0, request, invoked: at(4), returned: at(5), outcome };
        assert_eq!(violations(vec![acquire("a", (0, 1), 10), renewal, acquire("b", (8, 9), 20)]), 1, "it was renewed");
        let again = op(write(VarOpKind::LockAcquire, "b", 0, 0), (8, 9), 20, true, 10);
        assert_eq!(violations(vec![acquire("a", (0, 1), 10), again]), 1, "the fence did not rise");
    }

    #[test]
    fn a_jump_of_log_time_under_a_lock_is_reported() {
        let step = |index, seconds: i64| Step {
            tag: Command::Noop.tag(),
            index,
            time: seconds * 1_000_000_000,
            date: 0,
            restored: None,
            command: Command::Noop,
            stamp: None,
            result: ApplyResult::Done,
            events: Events::new(),
            vars: Vec::new(),
            services: Vec::new(),
            touched_nodes: false,
            touched: Vec::new(),
            alive: Vec::new(),
        };
        let incarnation = ProcessRecord { applied: [(10, at(1)), (11, at(3))].into(), ..ProcessRecord::default() };
        let history = History {
            operations: vec![acquire("a", (0, 1), 10)],
            incarnations: vec![incarnation],
            ..History::default()
        };
        for (seconds, ended, expected) in [(103, None, 0), (104, None, 1), (104, Some(11), 1), (104, Some(10), 0)] {
            let mut replay = Replay::of(&[]);
            let (id, expired, graced) = ("a".to_owned(), false, false);
            replay.holds.push(Hold {
                path: 4,
                id,
                acquired: 10,
                renewed: 10,
                ttl: 0,
                delay: 0,
                ended,
                expired,
                graced,
            });
            let case = Case { history: &history, steps: &[step(10, 100), step(11, seconds)], end: at(100) };
            let mut violations = Vec::new();
            check_log_time(&case, &replay, &holds(&case, 4), &mut violations);
            assert_eq!(violations.len(), expected, "{seconds} {ended:?}");
        }
    }

    #[test]
    fn accepted_stale_fence_is_a_violation() {
        let late = |fence, ok| op(write(VarOpKind::Set, "", fence, 0), (20, 21), 30, ok, 30);
        let holds = || vec![acquire("a", (0, 1), 10), acquire("b", (8, 9), 20)];
        for (fence, ok, expected) in [(10, true, 1), (10, false, 0), (20, true, 0), (0, true, 0)] {
            let operations = holds().into_iter().chain([late(fence, ok)]).collect();
            assert_eq!(violations(operations), expected, "fence {fence} done {ok}");
        }
    }

    #[test]
    fn lock_granted_out_of_order_is_a_violation() {
        let wait =
            |lock_id: &str, times, index| op(write(VarOpKind::LockAcquire, lock_id, 0, 60), times, index, true, index);
        assert_eq!(violations(vec![wait("a", (0, 30), 10), wait("b", (10, 40), 20)]), 0);
        assert_eq!(violations(vec![wait("a", (0, 40), 20), wait("b", (10, 30), 10)]), 1);
        assert_eq!(violations(vec![wait("a", (9, 40), 20), wait("b", (10, 30), 10)]), 0, "nobody knows who was first");
    }
}
