//! `bench check`: records every call of writers, readers, watchers and lock holders while faults are injected into the
//! cluster, then checks that the history is linearizable, that each write took effect once, that no watcher missed a
//! change, that no lock had two holders, and that no server hid an outage (R2.34).
//!
//! [`load`] runs the [`worker`] threads, whose jobs are in [`variables`], [`holders`], [`watchers`], [`health`] and
//! [`counter`]. A *probe* is a worker that makes one kind of call at one server, without retries. Calls are recorded in
//! the format of [`history`]. [`checker`], [`order`], [`indexes`], [`locks`], [`watches`], [`outages`] and
//! [`restores`] depend only on the history. [`fault`] runs the fault command given on the command line.

mod checker;
pub(super) mod counter;
mod fault;
mod health;
mod history;
mod holders;
mod indexes;
mod interrupt;
mod load;
mod locks;
mod order;
mod outages;
mod preflight;
mod restores;
mod values;
mod variables;
mod watchers;
mod watches;
pub(super) mod worker;

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::time::Duration;

use crate::bench::Bench;
use crate::bench::args::CheckLoad;
use crate::bench::check::checker::{Findings, check};
use crate::bench::check::history::{Consistency, Outcome, Record};
use crate::bench::report::{Latencies, Report};
use crate::console::{Exit, Failure};

/// Runs the load and checks its history, or checks a history file.
///
/// # Errors
/// Fails if a server is unreachable at the start, or the file cannot be written or is not a valid history.
pub(crate) fn run(bench: &Bench<'_>, params: &CheckLoad) -> Result<(Report, Exit), Failure> {
    if let Some(path) = &params.verify {
        let records = read_history(path)?;
        let mut report = Report::new("check", &path.display().to_string(), false);
        let findings = check(&records);
        calls(&mut report, &findings, &records);
        promises(&mut report, &findings);
        return Ok((report, exit(&findings)));
    }
    let loaded = load::run(bench, params)?;
    let mut report = bench.report("check");
    report.choice("mode", &params.mode);
    report.parameter("writers", params.workers.writers);
    report.parameter("readers", params.workers.readers);
    report.parameter("duration", format!("{:?}", params.workers.duration));
    report.parameter("holders", params.holders);
    if params.holders > 0 {
        report.parameter("lock_ttl", format!("{:?}", loaded.lock_ttl));
    }
    report.parameter("watchers", params.watchers);
    if let Some(target) = &params.restores {
        report.choice("restores", target);
    }
    if !params.pause.is_zero() {
        report.parameter("pause", format!("{:?}", params.pause));
    }
    if let Some(signal) = loaded.signal {
        report.note(format!("signal {signal} ended the load early"));
    }
    loaded.notes.iter().for_each(|note| report.note(note));
    let findings = check(&loaded.records);
    calls(&mut report, &findings, &loaded.records);
    // A server that was killed meanwhile has no figures.
    if let Some(usage) = &loaded.usage {
        report.generator(usage);
        report.row_if("server_cpu_us", "server CPU per call", usage.server_micros_each(findings.calls), "us");
        report.row_if("server_cores", "server CPU", usage.server_cores(), "cores");
    }
    if params.exec_fault.is_some() {
        report.row("faults", "faults", loaded.faults.begun as f64, "");
        report.row("faults_failed", "  of them failed", loaded.faults.failed as f64, "");
    }
    promises(&mut report, &findings);
    // An interrupted run ends with the status that a shell reports for the signal.
    Ok((report, loaded.signal.map_or_else(|| exit(&findings), |signal| Exit::Of(128 + signal))))
}

fn read_history(path: &Path) -> Result<Vec<Record>, Failure> {
    let file = File::open(path).map_err(|error| Failure::in_file(path, error))?;
    history::read(&mut BufReader::new(file)).map_err(|error| Failure::in_file(path, error))
}

/// Returns the exit status. An incomplete check counts as a failure.
fn exit(findings: &Findings) -> Exit {
    if findings.is_broken() || !findings.is_whole() { Exit::Failed } else { Exit::Done }
}

/// Adds the number, rate, latency and outcomes of the calls to the report.
fn calls(report: &mut Report, findings: &Findings, records: &[Record]) {
    let seconds = Duration::from_nanos(findings.span_ns).as_secs_f64();
    let mut latencies = Latencies::default();
    for record in records.iter().filter(|record| record.outcome == Outcome::Ok && record.is_of_load()) {
        latencies.record(Duration::from_nanos(record.return_ns.saturating_sub(record.call_ns)));
    }
    report.row("calls", "calls", findings.calls as f64, "");
    report.row("writes", "  of them writes", findings.writes as f64, "");
    report.row("reads", "  of them reads", findings.reads as f64, "");
    report.row("rate_per_s", "rate", findings.calls as f64 / seconds.max(1e-9), "/s");
    report.quantiles("latency", "latency", &latencies);
    report.row("longest_gap_ms", "longest gap of one caller", findings.longest_gap_ns as f64 / 1e6, "ms");
    report.row("conflicts", "refused because another came first", findings.conflicts as f64, "");
    report.row("failed", "failed", findings.failed as f64, "");
    report.row("unknown", "of unknown outcome", findings.unknown as f64, "");
    for ((outcome, class), count) in &findings.classes {
        let what = if *outcome == Outcome::Unknown { "unknown" } else { "failed" };
        report.row(&format!("{what}_{}", class.replace('-', "_")), &format!("  {what}: {class}"), *count as f64, "");
    }
    report.row("unknown_applied", "of unknown outcome and applied", findings.unknown_applied as f64, "");
}

/// Adds a row for each count, which is given with its JSON key and its label.
fn add_counts(report: &mut Report, counts: &[(&str, &str, u64)]) {
    for (key, words, count) in counts {
        report.row(key, words, *count as f64, "");
    }
}

/// Adds the count of each kind of violation to the report.
fn promises(report: &mut Report, findings: &Findings) {
    let counts = [
        ("lost", "acknowledged or seen, and lost", findings.lost),
        ("doubled", "applied twice", findings.doubled),
        ("stale", "stale reads", findings.stale),
        ("refused_there", "refused, but applied", findings.refused_there),
        ("invented", "read, but never written", findings.invented),
        ("indexes_reused", "with an index that did not grow", findings.indexes_reused),
        ("keys", "variables", findings.keys),
        ("keys_unordered", "  without an order that fits", findings.unordered),
        ("keys_undecided", "  with too many orders", findings.undecided),
        ("keys_unread", "  not read back", findings.unread),
        ("watches", "blocking queries answered", findings.watches.answered),
        ("watches_changed", "  with a change", findings.watches.changed),
        ("watches_slept", "  that slept through a change", findings.watches.slept),
        ("watches_index_fell", "  with an index that fell", findings.watches.index_fell),
    ];
    add_counts(report, &counts);
    if findings.restores > 0 {
        let counts = [
            ("restores", "restores", findings.restores),
            ("undone", "  writes that they undid", findings.undone),
            ("locks_forgotten", "  locks lost or shared in a new cluster", findings.locks.forgotten),
        ];
        add_counts(report, &counts);
    }
    locks_and_servers(report, findings);
    findings.examples.iter().for_each(|example| report.note(example));
}

/// Adds what the lock holders and the probes observed to the report.
fn locks_and_servers(report: &mut Report, findings: &Findings) {
    let (locks, servers) = (&findings.locks, &findings.servers);
    let counts = [
        ("locks_acquired", "locks acquired", locks.acquired),
        ("locks_released", "  released", locks.released),
        ("locks_expired", "  left to expire", locks.expired),
        ("locks_lapsed", "  lost, not renewed in time", locks.lapsed),
        ("locks_denied", "  lost, renewals refused", locks.denied),
        ("locks_lost_early", "  lost within their TTL", locks.lost_early),
        ("locks_two_holders", "  while another held them", locks.two_holders),
        ("locks_fence_not_grown", "  with a fence that did not grow", locks.fence_not_grown),
        ("lock_renewals", "lock renewals", locks.renewals),
        ("lock_conflicts", "locks found taken", locks.conflicts),
        ("lock_calls_failed", "lock calls failed or unknown", locks.failed),
        ("servers_probed", "servers probed", servers.probed),
        ("servers_read", "  that answered each kind of read", servers.read),
    ];
    add_counts(report, &counts);
    for consistency in Consistency::ALL {
        let (word, count) = (consistency.word(), servers.reads.get(&consistency).copied().unwrap_or(0));
        report.row(&format!("probe_reads_{word}"), &format!("probe reads answered: {word}"), count as f64, "");
    }
    report.row("probes_failed", "probes failed or unknown", servers.failed as f64, "");
    if servers.health_requests > 0 {
        report.row("health_requests", "health requests", servers.health_requests as f64, "");
        report.row("health_green", "  without a condition", servers.health_green as f64, "");
        report.row("outages_unreported", "outages without a condition", servers.unreported as f64, "");
        report.row("servers_unwatched", "servers without a health report", servers.unwatched as f64, "");
    }
}

#[cfg(test)]
mod tests;
