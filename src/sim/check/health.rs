//! Checks that health is accurate: valid calls never keep failing at a server or relay for 10 s while it reports no
//! condition.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::sim::clients::variables::VarRequest;
use crate::sim::history::{History, Operation, Outcome, ProcessRecord, Request, SERVER};
use crate::wire::class::{Class, ErrorKind, without_prefixes};

/// Time for which calls may fail without a condition.
const LIMIT: Duration = Duration::from_secs(10);
/// Longest time without any failing call that does not end an outage.
const GAP: Duration = Duration::from_secs(3);

/// Returns whether an operation is a write, or `None` if its outcome says nothing about the server's health. Stale
/// reads succeed without a leader, and calls to nodes or about members fail for reasons of their own.
fn is_write(operation: &Operation) -> Option<bool> {
    match &operation.request {
        _ if operation.client == SERVER => None,
        Request::Ping | Request::CallNode { .. } | Request::Transfer { .. } | Request::Remove { .. } => None,
        Request::Var(VarRequest::Glance { .. }) | Request::Key(_) | Request::Login(_) => None,
        Request::Session(_) => Some(true),
        request => Some(request.writes()),
    }
}

fn is_failure(outcome: &Outcome) -> bool {
    let Outcome::Refused(text) = outcome else { return *outcome == Outcome::TimedOut };
    let text = without_prefixes(text);
    match Class::of_text(text) {
        Class::Refused => {
            matches!(ErrorKind::of_foreign(text), ErrorKind::MissingKey | ErrorKind::Overloaded | ErrorKind::TimedOut)
        }
        Class::SessionExpired | Class::StaleBinding => false,
        _ => true,
    }
}

/// Returns the process that answered an operation. Operations at a relay carry no process number.
fn process_of(history: &History, operation: &Operation) -> Option<usize> {
    let runs = |incarnation: &ProcessRecord| {
        incarnation.started <= operation.returned && incarnation.ended.is_none_or(|end| operation.returned <= end)
    };
    match history.incarnations.get(operation.incarnation) {
        Some(incarnation) => runs(incarnation).then_some(operation.incarnation),
        None => {
            let agent = history.agent_clients.get(&operation.client);
            let is_called =
                |incarnation: &ProcessRecord| agent.map_or(incarnation.is_relay, |host| incarnation.host == *host);
            history.incarnations.iter().position(|incarnation| is_called(incarnation) && runs(incarnation))
        }
    }
}

/// Returns the time since which a process had been running and reporting no condition at `at`.
fn green_since(history: &History, incarnation: &ProcessRecord, at: Instant) -> Instant {
    let unwell = incarnation.unwell.iter().map(|(from, to)| (*from, to.unwrap_or(at)));
    let pauses = history.pauses.iter().filter(|(host, ..)| *host == incarnation.host).map(|(_, from, to)| (*from, *to));
    unwell
        .chain(pauses)
        .filter(|(from, _)| *from <= at)
        .map(|(_, to)| to.min(at))
        .fold(incarnation.started, Instant::max)
}

/// The calls of one kind at one process.
#[derive(Default)]
struct Calls {
    succeeded_at: Instant,
    /// The start of the current outage, and the end of its latest failed call.
    outage: Option<(Instant, Instant)>,
}

pub(super) fn check(history: &History, violations: &mut Vec<String>) {
    let mut operations: Vec<&Operation> = history.operations.iter().collect();
    operations.sort_by_key(|operation| operation.returned);
    let mut all: BTreeMap<(usize, bool), Calls> = BTreeMap::new();
    for operation in operations {
        let (Some(is_write), Some(process)) = (is_write(operation), process_of(history, operation)) else { continue };
        let (calls, at) = (all.entry((process, is_write)).or_default(), operation.returned);
        if matches!(operation.outcome, Outcome::Done(_)) {
            *calls = Calls { succeeded_at: at, outage: None };
        }
        if !is_failure(&operation.outcome) {
            continue;
        }
        // A call that asks to wait was not failing while it waited.
        let from = (operation.invoked + operation.request.wait()).min(at).max(calls.succeeded_at);
        let Some((since, _)) = calls.outage.filter(|(_, latest)| from.since(*latest) <= GAP) else {
            // A single call proves nothing: its own connection may have been cut.
            calls.outage = Some((from, at));
            continue;
        };
        calls.outage = Some((since, at));
        let Some(incarnation) = history.incarnations.get(process) else { continue };
        let since = since.max(green_since(history, incarnation, at));
        if at.since(since) >= LIMIT {
            let (host, outcome) = (incarnation.host, &operation.outcome);
            violations.push(format!(
                "server {host} reports no condition while calls fail from {since:?} to {at:?}: {outcome:?}"
            ));
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::history::Reply;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    /// Returns whether the checker objects to writes of 5 s each that start at these times and fail with `text`.
    fn objects(starts: &[u64], text: &str, success: Option<u64>, unwell: &[(u64, u64)]) -> bool {
        let unwell = unwell.iter().map(|(from, to)| (at(*from), Some(at(*to)))).collect();
        let mut history =
            History { incarnations: vec![ProcessRecord { unwell, ..ProcessRecord::default() }], ..History::default() };
        let failures = starts.iter().map(|start| (*start, start + 5, Outcome::Refused(text.to_owned())));
        for (from, to, outcome) in failures.chain(success.map(|time| (time, time, Outcome::Done(Reply::Fine)))) {
            let operation = history.ask(0, 0, at(from), Request::Deregister { node: 0 });
            history.end(operation, at(to), outcome);
        }
        let mut violations = Vec::new();
        check(&history, &mut violations);
        !violations.is_empty()
    }

    #[test]
    fn only_a_lasting_outage_without_a_condition_is_a_violation() {
        let leaderless = "No cluster leader";
        assert!(objects(&[1, 6], leaderless, None, &[]));
        assert!(objects(&[1, 6, 11, 16], leaderless, None, &[(6, 8)]), "the condition ended too soon");
        assert!(!objects(&[1, 6], leaderless, None, &[(9, 20)]));
        assert!(!objects(&[1, 5], leaderless, None, &[]), "9 s");
        assert!(!objects(&[1, 6], leaderless, Some(4), &[]));
        assert!(!objects(&[1, 20], leaderless, None, &[]));
        assert!(!objects(&[1, 6], "node not found", None, &[]));
    }
}
