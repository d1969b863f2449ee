//! The report of a simulation: its statistics and violations.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;

use super::check;
use super::context::SimContext;
use super::history::{Operation, Outcome, Reply, Request, SERVER};
use super::options::HOLD_TIMEOUT;

/// The result of a simulation.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed that reproduces the run.
    pub seed: u64,
    /// The hash of everything that happened.
    pub hash: u64,
    /// Number of steps in the trace.
    pub steps: u64,
    /// Operations that were answered.
    pub answered: usize,
    /// Entries of the log.
    pub entries: u64,
    /// Entries that hold a batch of writes.
    pub batches: usize,
    /// Number of server processes started.
    pub incarnations: usize,
    /// Virtual duration of the run.
    pub time: Duration,
    /// Times that a server began to lead.
    pub reigns: usize,
    /// Number of injected faults, by kind.
    pub injected: BTreeMap<&'static str, u64>,
    /// Documents that subscribers got.
    pub documents: usize,
    /// Session writes that were answered.
    pub stamped: usize,
    /// Sessions of clients that were opened.
    pub sessions: usize,
    /// Writes outside a session that failed with an unknown-outcome error.
    pub unknown: usize,
    /// Writes counted in `unknown` that failed before the hold timeout.
    pub hurried: usize,
    /// Writes outside a session whose connection or server died before the reply.
    pub lost: usize,
    /// Client, request and times of each write counted in `unknown` or `lost`.
    pub unsure: Vec<String>,
    /// Number of times the mutant took effect.
    pub faults_done: u64,
    /// Descriptions of the violations; empty if the run passed.
    pub violations: Vec<String>,
    /// The last log lines, if `keep_log` was set.
    pub log: Vec<String>,
}

impl Report {
    /// Builds the report from the final state of a simulation.
    pub(super) fn of(cx: SimContext, violations: Vec<String>) -> Report {
        let history = &cx.history;
        let is_lost = |one: &Operation| is_plain_write(one) && one.outcome == Outcome::Unknown;
        let is_unknown = |one: &Operation| is_plain_write(one) && check::has_unsure_reply(one);
        let named = |one: &Operation| {
            let Operation { client, request, invoked, returned, outcome, .. } = one;
            format!("client {client}, {invoked:?} to {returned:?}: {request:?}: {outcome:?}")
        };
        Report {
            seed: cx.options.seed,
            hash: cx.trace.hash(),
            steps: cx.trace.steps(),
            answered: history.operations.iter().filter(|one| matches!(one.outcome, Outcome::Done(_))).count(),
            entries: cx.oracle.last(),
            batches: cx
                .oracle
                .indexes()
                .filter_map(|index| cx.oracle.entry(index))
                .filter(|entry| entry.command.write_count() > 1)
                .count(),
            incarnations: history.incarnations.len(),
            time: cx.now.since(Instant::ZERO),
            reigns: history.reigns.len(),
            injected: cx.injected.clone(),
            stamped: history
                .count(|one| matches!((&one.request, &one.outcome), (Request::Stamped(_), Outcome::Done(_)))),
            sessions: history.count(|one| matches!(one.outcome, Outcome::Done(Reply::Session(..)))),
            unknown: history.count(is_unknown),
            hurried: history.count(|one| is_unknown(one) && one.returned < one.invoked + HOLD_TIMEOUT),
            lost: history.count(is_lost),
            unsure: history.operations.iter().filter(|one| is_lost(one) || is_unknown(one)).map(named).collect(),
            documents: history.subscriptions.iter().map(|one| one.documents.len()).sum(),
            faults_done: cx.faults_done,
            violations,
            log: cx.log.into_iter().collect(),
        }
    }
}

/// Returns whether an operation is a client's write outside a session.
fn is_plain_write(operation: &Operation) -> bool {
    operation.client != SERVER && operation.request.writes() && !matches!(operation.request, Request::Stamped(_))
}
