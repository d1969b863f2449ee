//! Checks heartbeat expiry: a node that sends heartbeats in time is never marked down, and a silent node is marked down
//! after its TTL and the grace period, not before.

use std::time::Duration;

use crate::base::time::Instant;

use super::super::history::{NodeNumber, Operation, Outcome, ProcessRecord, Reply, Request, SERVER};
use super::super::options::{FAILOVER_TTL, GRACE, MIN_TTL};
use super::{Case, WRITE_SLACK};

/// Allowance for clock drift over the longest wait.
const SKEW: Duration = Duration::from_millis(30);
/// Duration of a call below which no server has given up an attempt for lack of an answer.
const REPEATED_AFTER_MIN: Duration = Duration::from_millis(200);

/// An operation that may have reset a node's heartbeat timer.
#[derive(Clone, Copy, Debug)]
struct Reset {
    /// Earliest time of the reset.
    from: Instant,
    /// Latest time of the reset.
    to: Instant,
    least: Duration,
    most: Duration,
    /// Whether the reset definitely happened.
    sure: bool,
}

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    if case.history.is_cluster {
        return check_cluster(case, violations);
    }
    for incarnation in 0..case.history.incarnations.len() {
        for node in 0..case.history.nodes.len() {
            check_node(case, incarnation, node, violations);
        }
    }
}

/// Checks that a leader marks no node down whose heartbeat it received in time, and none soon after taking over, since
/// it does not know of the heartbeats to its predecessor.
fn check_cluster(case: &Case<'_>, violations: &mut Vec<String>) {
    let expiries = case.history.operations.iter().filter(|one| one.client == SERVER);
    let is_recorded = |node| !case.history.machines.has_node(node);
    for expiry in expiries.filter(|one| matches!(one.request, Request::Expire { node, .. } if is_recorded(node))) {
        let (node, at) = (expiry.request.node(), expiry.invoked);
        let reigns =
            case.history.reigns.iter().filter(|reign| reign.incarnation == expiry.incarnation && reign.from <= at);
        let Some(began) = reigns.map(|reign| reign.from).max() else {
            violations.push(format!("node {node:?} was down by a server that does not lead at t={at}"));
            continue;
        };
        // A leader that continues into the next term without a break keeps the timers of the previous one.
        let led =
            case.history.incarnations.get(expiry.incarnation).into_iter().flat_map(|incarnation| &incarnation.led);
        let since = led.clone().map(|(from, _)| *from).filter(|from| *from <= at).max();
        let began = since.map_or(began, |since| since.min(began));
        let beats = case.history.operations.iter().filter(|one| one.request.node() == node && one.invoked >= began);
        let beats = beats.filter(|one| one.returned <= at).filter_map(reset).filter(|reset| reset.sure);
        let last = beats.max_by_key(|reset| reset.from);
        // A heartbeat whose answer was lost may have set a shorter time, and so may one that was asked before.
        let unsure = |from: Instant| {
            let others =
                case.history.operations.iter().filter(|one| one.request.node() == node && one.returned >= from);
            let resets = others.filter(|one| one.invoked <= at).filter_map(reset);
            resets.into_iter().any(|reset| !reset.sure || reset.from < began)
        };
        // A heartbeat on its way here when an earlier leadership ended was repeated elsewhere, and may still arrive.
        // Its TTL then replaces the failover TTL, but must not cut short a TTL that the node was given.
        let may_be_delayed = || {
            let mut ends = led.clone().filter_map(|(_, to)| *to).filter(|end| *end <= began);
            let resets = case.history.operations.iter().filter(|one| one.request.node() == node).filter_map(reset);
            at + SKEW >= began + MIN_TTL + GRACE
                && resets.clone().all(|one| one.to > at || one.from + one.least + GRACE <= at + SKEW)
                && ends.any(|end| resets.clone().any(|one| (one.from..=one.to).contains(&end)))
        };
        // A relay or a follower repeats a heartbeat that is not answered in time. A fault may hold the first copy
        // back until a later leader has begun, which then grants only what its predecessor may have granted.
        let is_held_back = |one: &Reset| case.history.troubles.iter().any(|(from, to)| *from <= one.to && *to >= began);
        let may_be_repeated = || {
            let resets = case.history.operations.iter().filter(|one| one.request.node() == node).filter_map(reset);
            at + SKEW >= began + 2 * MIN_TTL + GRACE
                && resets
                    .filter(is_held_back)
                    .any(|one| one.from < began && one.to.since(one.from) >= REPEATED_AFTER_MIN)
        };
        // A registration that its client has given up may still be held, and be served by this leader. If the node was
        // deregistered or down until then, it has the TTL of that reply, and never had the failover TTL.
        let may_be_held = || {
            let is_its =
                |one: &&Operation| matches!(one.request, Request::Register { .. }) && one.request.node() == node;
            let mut resets = case.history.operations.iter().filter(is_its).filter_map(reset);
            at + SKEW >= began + MIN_TTL + GRACE && resets.any(|one| !one.sure && (one.from..=one.to).contains(&began))
        };
        let is_excused = || unsure(began) || may_be_delayed() || may_be_repeated() || may_be_held();
        match last {
            Some(last) if at + SKEW < last.from + last.least + GRACE && !unsure(last.from) => {
                violations
                    .push(format!("node {node:?} was down at t={at}, heard at t={} for {:?}", last.from, last.least));
            }
            None if at + SKEW < began + FAILOVER_TTL && !is_excused() => {
                violations.push(format!("node {node:?} was down at t={at}, the leader began at t={began}"));
            }
            _ => {}
        }
    }
}

fn check_node(case: &Case<'_>, incarnation: usize, node: NodeNumber, violations: &mut Vec<String>) {
    let Some(of_incarnation) = case.history.incarnations.get(incarnation) else { return };
    let of_node = || case.history.operations.iter().filter(|one| one.request.node() == Some(node));
    let resets: Vec<Reset> = of_node().filter_map(|one| reset_in(one, incarnation, of_incarnation)).collect();
    let expiries = of_node().filter(|one| one.incarnation == incarnation);
    let expiries = expiries.filter(|one| one.client == SERVER && matches!(one.request, Request::Expire { .. }));
    for expiry in expiries {
        let at = expiry.invoked;
        let before: Vec<&Reset> = resets.iter().filter(|reset| reset.from <= at).collect();
        // A reset that another one surely followed before the expiry does not count any more.
        let counts = |one: &&&Reset| !before.iter().any(|other| other.sure && other.from > one.to && other.to <= at);
        let least = before.iter().filter(counts).map(|reset| reset.from + reset.least + GRACE).min();
        let any_sure = before.iter().any(|reset| reset.sure && reset.to <= at);
        let failover = (!any_sure).then_some(of_incarnation.started + FAILOVER_TTL);
        if let Some(least) = least.into_iter().chain(failover).min()
            && at < least
        {
            violations.push(format!("node {node} was down at t={at}, heard until t={least}"));
        }
    }
    check_downs(case, incarnation, node, &resets, violations);
}

fn reset(operation: &Operation) -> Option<Reset> {
    if !matches!(operation.request, Request::Register { .. } | Request::Status { .. }) {
        return None;
    }
    let (from, to) = (operation.invoked, operation.returned);
    match &operation.outcome {
        Outcome::Done(Reply::Heard(_, 0)) | Outcome::Refused(_) => None,
        Outcome::Done(Reply::Heard(_, ttl)) => {
            let ttl = Duration::from_nanos(*ttl);
            Some(Reset { from, to, least: ttl, most: ttl, sure: true })
        }
        // The outcome and its time are unknown.
        _ => Some(Reset { from, to: to + WRITE_SLACK, least: MIN_TTL, most: 2 * MIN_TTL, sure: false }),
    }
}

/// Returns the reset that an operation may have caused in one process. An operation that began before the process
/// started or returned after it ended may have been served by another process, since a connection can wait for the next
/// one to accept it.
fn reset_in(operation: &Operation, number: usize, incarnation: &ProcessRecord) -> Option<Reset> {
    let ended = incarnation.ended.unwrap_or(Instant::from_nanos(u64::MAX));
    let reset = reset(operation)?;
    let whole = operation.incarnation == number && reset.to <= ended;
    let overlaps = reset.from <= ended && reset.to >= incarnation.started;
    overlaps.then(|| Reset { from: reset.from.max(incarnation.started), sure: reset.sure && whole, ..reset })
}

/// Checks that a node stayed up only while its timer had been reset recently.
fn check_downs(case: &Case<'_>, incarnation: usize, node: NodeNumber, resets: &[Reset], violations: &mut Vec<String>) {
    let (Some(of_incarnation), Some(id)) = (case.history.incarnations.get(incarnation), case.history.nodes.get(node))
    else {
        return;
    };
    let Some(ready) = of_incarnation.ready else { return };
    let end = of_incarnation.ended.unwrap_or(case.end).min(of_incarnation.stopping.unwrap_or(case.end));
    let mut alive = false;
    let mut changes: Vec<(Instant, bool)> = Vec::new();
    for step in case.steps.iter().filter(|step| step.touched.contains(id)) {
        alive = step.alive.contains(id);
        let at = of_incarnation.applied.get(&step.index).copied();
        match at {
            Some(at) => changes.push((at, alive)),
            None if step.index < of_incarnation.applied.keys().next().copied().unwrap_or(u64::MAX) => {
                changes.push((of_incarnation.started, alive));
            }
            None => {}
        }
    }
    let _ = alive;
    changes.push((end, changes.last().is_some_and(|(_, alive)| *alive)));
    let mut is_alive = false;
    for (at, now_alive) in changes {
        if is_alive && at > ready {
            let resumed =
                of_incarnation.shortage_ends.iter().copied().filter(|end| *end <= at).fold(ready, Instant::max);
            let failover = resumed + FAILOVER_TTL + GRACE;
            let of_resets = resets.iter().filter(|reset| reset.from <= at).map(|reset| reset.to + reset.most + GRACE);
            let latest = of_resets.chain([failover]).max().unwrap_or(failover) + WRITE_SLACK;
            if at > latest {
                violations.push(format!("node {node} was up at t={at}, heard for the last time until t={latest}"));
                return;
            }
        }
        is_alive = now_alive;
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::history::History;
    use super::*;
    use crate::sim::invariants::Reign;
    use crate::state::node::NodeStatus;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    /// Returns the violations for a node that gets a TTL of 12 s during `heard` and is marked down at `down`. One
    /// process ends at 10 s and the next starts at 12 s.
    fn violations(incarnation: usize, beat_times: (u64, u64), down: u64) -> Vec<String> {
        let beat = Operation {
            client: 0,
            incarnation,
            request: Request::Status { node: 0, status: NodeStatus::Ready },
            invoked: at(beat_times.0),
            returned: at(beat_times.1),
            outcome: Outcome::Done(Reply::Heard(0, 12_000_000_000)),
        };
        let request = Request::Expire { node: 0, expected: 1 };
        let expiry = Operation { client: SERVER, incarnation: 1, request, invoked: at(down), ..beat.clone() };
        let incarnations = vec![
            ProcessRecord { ended: Some(at(10)), ..ProcessRecord::default() },
            ProcessRecord { started: at(12), ready: Some(at(12)), ..ProcessRecord::default() },
        ];
        let history =
            History { nodes: vec!["n".to_owned()], operations: vec![beat, expiry], incarnations, ..History::default() };
        let mut violations = Vec::new();
        check(&Case { history: &history, steps: &[], end: at(200) }, &mut violations);
        violations
    }

    #[test]
    fn node_marked_down_early_is_a_violation() {
        assert_eq!(violations(1, (13, 14), 29).len(), 1);
        assert_eq!(violations(1, (13, 14), 31), Vec::<String>::new());
        assert_eq!(violations(0, (3, 4), 31).len(), 1, "nobody is missed so soon after the start");
        assert_eq!(violations(0, (3, 4), 43), Vec::<String>::new());
    }

    #[test]
    fn node_deadlines_carry_over_only_under_continuous_leadership() {
        let violations = |led: Vec<(Instant, Option<Instant>)>, down| {
            let beat = Operation {
                client: 0,
                incarnation: 0,
                request: Request::Status { node: 0, status: NodeStatus::Ready },
                invoked: at(5),
                returned: at(6),
                outcome: Outcome::Done(Reply::Heard(0, 12_000_000_000)),
            };
            let request = Request::Expire { node: 0, expected: 1 };
            let expiry = Operation { client: SERVER, request, invoked: at(down), ..beat.clone() };
            let reigns = vec![
                Reign { incarnation: 0, term: 1, from: at(1), to: Some(at(10)) },
                Reign { incarnation: 0, term: 2, from: at(10), to: None },
            ];
            let history = History {
                nodes: vec!["n".to_owned()],
                operations: vec![beat, expiry],
                incarnations: vec![ProcessRecord { led, ..ProcessRecord::default() }],
                reigns,
                troubles: vec![(at(5), at(11))],
                is_cluster: true,
                ..History::default()
            };
            let mut violations = Vec::new();
            check(&Case { history: &history, steps: &[], end: at(200) }, &mut violations);
            violations.len()
        };
        assert_eq!(violations(vec![(at(1), None)], 23), 0);
        assert_eq!(violations(vec![(at(1), None)], 20), 1);
        assert_eq!(
            violations(vec![(at(1), Some(at(9))), (at(10), None)], 23),
            1,
            "another may have heard it in between"
        );
        let with_a_break = |down| violations(vec![(at(1), Some(at(9))), (at(10), None)], down);
        assert_eq!([34, 35].map(with_a_break), [1, 0], "a slow heartbeat may arrive twice");
    }

    // In 0.1.3, seed 1799097370043 of the world `cluster` failed for this reason.
    #[test]
    fn an_abandoned_registration_may_be_served_by_the_next_leader() {
        let violations = |abandoned, down| {
            let register = Operation {
                client: 0,
                incarnation: 0,
                request: Request::Register { node: 0, nonce: 1 },
                invoked: at(abandoned - 1),
                returned: at(abandoned),
                outcome: Outcome::Unknown,
            };
            let request = Request::Expire { node: 0, expected: 1 };
            let expiry = Operation { client: SERVER, request, invoked: at(down), ..register.clone() };
            let history = History {
                nodes: vec!["n".to_owned()],
                operations: vec![register, expiry],
                reigns: vec![Reign { incarnation: 0, term: 1, from: at(41), to: None }],
                is_cluster: true,
                ..History::default()
            };
            let mut violations = Vec::new();
            check(&Case { history: &history, steps: &[], end: at(200) }, &mut violations);
            violations.len()
        };
        assert_eq!([violations(40, 63), violations(40, 55), violations(20, 63)], [0, 1, 1]);
    }

    #[test]
    fn a_heartbeat_that_was_asked_before_the_start_may_be_the_first() {
        assert_eq!(violations(0, (9, 13), 30), Vec::<String>::new());
        assert_eq!(violations(0, (9, 13), 28).len(), 1);
    }
}
