//! Checkers for a finished simulation. They see only the history and the log, not the simulator's state.

mod dates;
mod durable;
mod events;
pub(super) mod fences;
mod health;
mod heartbeats;
mod history;
mod kv;
mod linear;
mod locks;
mod model;
mod queries;
mod restores;
mod revocations;
mod rules;
mod services;
mod sessions;
mod stale;
mod time;
mod vars;

use std::time::Duration;

use crate::base::time::Instant;

use super::history::{History, Operation, Outcome};
use super::oracle::{Oracle, Step};

/// Upper bound on the delays without faults: network, threads and a process pause.
pub(crate) const SLACK: Duration = Duration::from_secs(5);
/// The upper bound when a disk write, which may be slow, is also needed.
pub(crate) const WRITE_SLACK: Duration = Duration::from_secs(15);

/// A clock drifts by at most one part in this many.
const SKEW_PARTS: u32 = 1000;

/// Prefixes of the errors after which a write may still have taken effect.
const UNSURE: [&str; 3] =
    ["leadership lost while committing log", "outcome unknown", "failed to reset heartbeat since server is not leader"];

/// Returns whether this error text leaves the outcome of a write unknown.
pub(crate) fn is_unsure(text: &str) -> bool {
    // Another server may have passed it on.
    let text = text.trim_start_matches("rpc error: ");
    UNSURE.iter().any(|unsure| text.starts_with(unsure))
}

/// Returns whether the operation failed with an error that leaves its outcome unknown.
pub(crate) fn has_unsure_reply(operation: &Operation) -> bool {
    matches!(&operation.outcome, Outcome::Refused(text) if is_unsure(text))
}

/// The input of the checkers.
pub(crate) struct Case<'a> {
    pub(crate) history: &'a History,
    /// The effect of each log entry.
    pub(crate) steps: &'a [Step],
    /// Time at which the simulation ended.
    pub(crate) end: Instant,
}

impl Case<'_> {
    /// Returns the most that a server's clock can gain on simulated time over `time`. Clocks drift only in a cluster.
    pub(crate) fn skew(&self, time: Duration) -> Duration {
        if self.history.is_cluster { time / SKEW_PARTS } else { Duration::ZERO }
    }

    /// Returns whether the cluster had no faults and a single leader during the interval.
    pub(crate) fn is_steady(&self, from: Instant, to: Instant) -> bool {
        self.history.is_calm(from, to) && self.history.is_one_reign(from, to)
    }

    /// Whether some process was about to stop within this time.
    pub(crate) fn is_stopping(&self, from: Instant, to: Instant) -> bool {
        let incarnations = self.history.incarnations.iter();
        incarnations
            .filter_map(|incarnation| Some((incarnation.stopping?, incarnation.ended.unwrap_or(self.end))))
            .any(|(at, end)| at <= to && from <= end)
    }
}

/// Runs all checkers. Returns a description of each violation.
pub(crate) fn all(history: &History, oracle: &Oracle, end: Instant) -> Vec<String> {
    let steps = oracle.replay();
    let history = &*restores::as_clients_see_it(history, oracle, &steps);
    let case = Case { history, steps: &steps, end };
    let mut violations = Vec::new();
    health::check(history, &mut violations);
    durable::check(&case, &mut violations);
    dates::check(&case, &mut violations);
    linear::check(&case, &mut violations);
    queries::check(&case, &mut violations);
    events::check(&case, &mut violations);
    time::check(&case, &mut violations);
    heartbeats::check(&case, &mut violations);
    let replay = rules::Replay::of(&steps);
    vars::check(&case, &replay, &mut violations);
    history::check(oracle, &steps, &mut violations);
    kv::history::check(oracle, &steps, &mut violations);
    revocations::check(&case, oracle, &mut violations);
    locks::check(&case, &replay, &mut violations);
    stale::check(&case, &replay, &mut violations);
    sessions::check(&case, &replay, &mut violations);
    kv::check(&case, &mut violations);
    services::check(&case, oracle, &mut violations);
    violations
}
