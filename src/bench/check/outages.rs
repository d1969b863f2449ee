//! Checks the probes of each server: which reads it answered, and whether it reported a condition during each outage.
//!
//! An outage is a series of probes of one kind at one server that all fail. Reads may work while writes fail, so each
//! kind is followed separately.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::bench::check::history::{Consistency, Kind, Outcome, Record};

/// The error class of a health request that got no health report.
pub(crate) const NO_ANSWER: &str = "no-answer";
/// Time within which a server must report a condition once its calls fail.
const REPORT_WITHIN: Duration = Duration::from_secs(10);
/// Minimum number of green reports in that time. A bench that was itself suspended has fewer.
const REPORTS_MIN: usize = 4;

/// Counts of the probes, and of the outages that servers hid from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerFindings {
    /// Servers that were probed.
    pub(crate) probed: u64,
    /// Servers that answered each kind of read at least once.
    pub(crate) read: u64,
    /// Answered reads, by kind.
    pub(crate) reads: BTreeMap<Consistency, u64>,
    /// Reads and writes that failed or have an unknown outcome.
    pub(crate) failed: u64,
    pub(crate) health_requests: u64,
    /// Health requests that were answered without a condition.
    pub(crate) health_green: u64,
    /// Outages during which the server reported no condition for [`REPORT_WITHIN`].
    pub(crate) unreported: u64,
    /// Servers that answered calls but no health request, so that their health was not checked.
    pub(crate) unwatched: u64,
}

/// Checks the probes of a history, and passes a description of each finding to `say`.
pub(crate) fn check(records: &[Record], say: &mut dyn FnMut(String)) -> ServerFindings {
    let mut by_server: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| !record.server.is_empty() && !record.kind.is_of_watch()) {
        by_server.entry(&record.server).or_default().push(record);
    }
    let mut findings = ServerFindings::default();
    for (server, mut records) in by_server {
        records.sort_by_key(|record| record.call_ns);
        check_server(server, &records, &mut findings, say);
    }
    findings
}

/// Checks the probes of one server, which are ordered by their start.
fn check_server(server: &str, records: &[&Record], into: &mut ServerFindings, say: &mut dyn FnMut(String)) {
    let (health, calls): (Vec<&Record>, Vec<&Record>) = records.iter().partition(|one| one.kind == Kind::Health);
    let is_served = |call: &Record| call.outcome == Outcome::Ok || call.is_conflict();
    into.probed += 1;
    into.failed += calls.iter().filter(|call| !is_served(call)).count() as u64;
    into.health_requests += health.len() as u64;
    into.health_green += health.iter().filter(|report| report.outcome == Outcome::Ok).count() as u64;
    let mut unanswered = Vec::new();
    for consistency in Consistency::ALL.map(Some).into_iter().chain([None]) {
        let is_of_series = |call: &&Record| (call.kind == Kind::Read).then_some(call.consistency) == consistency;
        let series: Vec<&Record> = calls.iter().copied().filter(is_of_series).collect();
        if let Some(consistency) = consistency {
            let answered = series.iter().filter(|call| is_served(call)).count() as u64;
            *into.reads.entry(consistency).or_default() += answered;
            unanswered.extend((answered == 0).then_some(consistency.word()));
        }
        for outage in series.split(|call| is_served(call)) {
            let (Some(first), Some(last)) = (outage.first(), outage.last()) else { continue };
            if let Some((from, to)) = green_span(&health, first.call_ns, last.return_ns) {
                into.unreported += 1;
                let what = consistency.map_or_else(|| "writes".to_owned(), |kind| format!("{} reads", kind.word()));
                let (from, to, class) = (from as f64 / 1e9, to as f64 / 1e9, &last.class);
                say(format!(
                    "{what} failed ({class}) at {server} from {from:.1} to {to:.1} s, and it reported no condition"
                ));
            }
        }
    }
    if unanswered.is_empty() {
        into.read += 1;
    } else {
        say(format!("{server} answered no read of these kinds: {}", unanswered.join(", ")));
    }
    if let Some(request) = health.first()
        && health.iter().all(|report| report.class == NO_ANSWER)
        && calls.iter().any(|call| is_served(call))
    {
        into.unwatched += 1;
        say(format!(
            "the health of {server} was not checked: {} gave no report; see --health and --ca-file",
            request.key
        ));
    }
}

/// Returns the first span between `from` and `to` that lasts [`REPORT_WITHIN`] and has only green reports.
fn green_span(health: &[&Record], from: u64, to: u64) -> Option<(u64, u64)> {
    let begin = health.partition_point(|report| report.call_ns < from);
    let end = health.partition_point(|report| report.call_ns <= to);
    health.get(begin..end)?.split(|report| report.outcome != Outcome::Ok).find_map(|green| {
        let (first, last) = (green.first()?.return_ns, green.last()?.call_ns);
        let is_long = Duration::from_nanos(last.saturating_sub(first)) >= REPORT_WITHIN;
        (is_long && green.len() >= REPORTS_MIN).then_some((first, last))
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::bench::check::checker::check as check_history;

    const SECOND: u64 = 1_000_000_000;

    /// Returns one probe per second for 40 s. Those within `failing` end with `failure`.
    fn series(server: &str, kind: Kind, failing: Range<u64>, failure: (Outcome, &str)) -> Vec<Record> {
        let probe = |second: u64| {
            let (outcome, class) = if failing.contains(&second) { failure } else { (Outcome::Ok, "") };
            let request = Record::new(0, kind, "key", None, second * SECOND);
            Record { outcome, class: class.to_owned(), server: server.to_owned(), ..request }
        };
        (0..40).map(probe).collect()
    }

    fn writes(failing: Range<u64>) -> Vec<Record> {
        series("a", Kind::Set, failing, (Outcome::Fail, "refused"))
    }

    fn health(server: &str, reporting: Range<u64>) -> Vec<Record> {
        series(server, Kind::Health, reporting, (Outcome::Fail, "condition"))
    }

    fn findings(parts: &[Vec<Record>]) -> ServerFindings {
        check(&parts.concat(), &mut drop)
    }

    // R2.34
    #[test]
    fn an_outage_without_a_condition_is_found() {
        let reads = |failing| series("a", Kind::Read, failing, (Outcome::Fail, "not-leader"));
        let timed_out = Record { return_ns: 20 * SECOND, ..writes(5..6).swap_remove(5) };
        for (what, parts) in [
            ("writes fail while reads work", vec![writes(5..16), reads(0..0), health("a", 0..0)]),
            ("reads fail", vec![reads(5..40), health("a", 0..0)]),
            (
                "outcomes are unknown",
                vec![series("a", Kind::Set, 5..20, (Outcome::Unknown, "broken")), health("a", 0..0)],
            ),
            ("one call hangs", vec![vec![timed_out], health("a", 0..0)]),
            ("the report is late", vec![writes(5..30), health("a", 16..30)]),
            ("the report ends early", vec![writes(5..30), health("a", 6..12)]),
            ("another server reports", vec![writes(5..30), health("a", 0..0), health("b", 0..40)]),
        ] {
            assert_eq!(findings(&parts).unreported, 1, "{what}");
        }
        let overall = check_history(&[reads(5..40), health("a", 0..0)].concat());
        let text = "default reads failed (not-leader) at a from 5.0 to 39.0 s, and it reported no condition";
        assert!(overall.is_broken() && overall.examples.contains(&text.to_owned()), "{:?}", overall.examples);
    }

    #[test]
    fn short_and_reported_outages_are_accepted() {
        let suspended = |records: Vec<Record>| -> Vec<Record> {
            records.into_iter().filter(|record| !(6 * SECOND..25 * SECOND).contains(&record.call_ns)).collect()
        };
        for (what, parts) in [
            ("it is short", vec![writes(5..15), health("a", 0..0)]),
            ("it is reported in time", vec![writes(5..30), health("a", 15..30)]),
            ("the server is down", vec![writes(5..30), series("a", Kind::Health, 5..30, (Outcome::Fail, NO_ANSWER))]),
            ("the bench was suspended", vec![suspended(writes(5..26)), suspended(health("a", 0..0))]),
            ("health is not watched", vec![writes(0..40)]),
        ] {
            let findings = findings(&parts);
            assert_eq!((findings.unreported, findings.unwatched), (0, 0), "{what}");
        }
    }

    #[test]
    fn a_server_that_never_gives_a_health_report_is_not_checked() {
        let silent = series("a", Kind::Health, 0..40, (Outcome::Fail, NO_ANSWER));
        let overall = check_history(&[series("a", Kind::Read, 0..0, (Outcome::Ok, "")), silent.clone()].concat());
        assert!(!overall.is_whole() && !overall.is_broken());
        assert_eq!(findings(&[writes(0..40), silent]).unwatched, 0, "this server is down");
    }
}
