//! Checks that a write is dated by the wall clock of a server that led while it was under way.

use std::collections::BTreeMap;

use crate::base::time::Instant;
use crate::sim::clients::variables::VarReply;
use crate::sim::context::EPOCH_UNIX_NANOS;
use crate::sim::history::{History, Operation, Outcome, Reply, Request};
use crate::sim::host::machine::HostNumber;

use super::Case;

/// The difference from the clock that servers tolerate, and a margin for drift, in nanoseconds.
const TOLERANCE: i64 = 1_100_000_000;

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    let history = case.history;
    let dates: BTreeMap<u64, i64> = case.steps.iter().map(|step| (step.index, step.date)).collect();
    for operation in history.operations.iter().filter(|one| matches!(one.request, Request::Var(_))) {
        let Outcome::Done(Reply::Var(VarReply::Written { index, .. })) = operation.outcome else { continue };
        let Some(date) = dates.get(&index) else { continue };
        let wall = |at: Instant| EPOCH_UNIX_NANOS + i64::try_from(at.as_nanos()).unwrap_or(0);
        let right = wall(operation.invoked) - TOLERANCE..=wall(operation.returned) + TOLERANCE;
        let led = history
            .reigns
            .iter()
            .filter(|reign| reign.from <= operation.returned && reign.to.is_none_or(|end| end >= operation.invoked));
        let leaders = led.filter_map(|reign| history.incarnations.get(reign.incarnation));
        if !leaders
            .flat_map(|incarnation| offsets(history, incarnation.host, operation))
            .any(|by| right.contains(&(date - by)))
        {
            let off = (date - wall(operation.invoked)) / 1_000_000;
            violations.push(format!("dated {off} ms from its time, which no leader's clock showed: {operation:?}"));
        }
    }
}

/// Returns the offsets that a host's wall clock had during an operation.
fn offsets(history: &History, host: HostNumber, operation: &Operation) -> Vec<i64> {
    let settings = history.calendars.iter().filter(|(other, at, _)| *other == host && *at <= operation.returned);
    let (before, during): (Vec<_>, Vec<_>) =
        settings.map(|(_, at, by)| (*at, *by)).partition(|(at, _)| *at < operation.invoked);
    during.into_iter().map(|(_, by)| by).chain([before.last().map_or(0, |(_, by)| *by)]).collect()
}
