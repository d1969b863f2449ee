//! Checks the rules of time, whose bounds holdfastd(8) states: a call ends, a stream delivers or ends, and a stop does
//! not wait for what only waits.
//!
//! Each rule limits the time for which a call or stream may stay open while a condition holds in every sample. Time in
//! which its process is paused, or its client's connection does not work, never counts.

use std::time::Duration;

use crate::base::time::Instant;
use crate::sim::clients::services::ServiceRequest;
use crate::sim::history::{Operation, Request, SERVER, Subscription};
use crate::sim::options::{ELECTION_TIMEOUT, HOLD_TIMEOUT};
use crate::sim::samples::{HostSample, Sample};

use super::{Case, WRITE_SLACK};

/// Allowance for timers, threads and the client's own connection.
const MARGIN: Duration = Duration::from_secs(1);
/// Time after which a process knows that the server of a plain call is silent.
const SILENT_AFTER: Duration = Duration::from_millis(2_750);
/// The same for a call that asks to wait, and for a stream.
const QUIET_AFTER: Duration = Duration::from_secs(5);
/// Time after which a relay leaves a server that is behind.
const BEHIND_AFTER: Duration = Duration::from_secs(7);
/// Time that a relay spends on a server that does not take over its stream.
const MOVE_ATTEMPT: Duration = Duration::from_millis(3_750);
/// Time after which a draining process has handed back a call that waits, even one that came late.
const HANDED_BACK_AFTER: Duration = Duration::from_secs(4);

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    // A node may take minutes to answer.
    let has_bound = |one: &&Operation| one.client != SERVER && !matches!(one.request, Request::CallNode { .. });
    for operation in case.history.operations.iter().filter(has_bound) {
        let found = late_call(case, operation).or_else(|| {
            // A waiter's answer is a log entry.
            let needs_disk = |sample: &Sample| operation.request.writes() && sample.at <= sample.disks_stall_until;
            let open = (operation.client, operation.invoked, operation.returned);
            waits(operation).then(|| delayed_stop(case, open, needs_disk))?
        });
        violations.extend(found.map(|what| format!("{what}: {operation:?}")));
    }
    for Subscription { client, opened, ended, .. } in &case.history.subscriptions {
        let found = delayed_stop(case, (*client, *opened, ended.unwrap_or(case.end)), |_| false);
        violations.extend(found.map(|what| format!("{what}: the stream of client {client}")));
    }
}

/// A client, and the times between which it waits.
type Open = (usize, Instant, Instant);

/// Returns the time from which a condition has held for longer than `bound` while a client was waiting.
fn outlasts(
    case: &Case<'_>,
    (client, from, to): Open,
    bound: Duration,
    holds: impl Fn(&Sample, &HostSample) -> bool,
) -> Option<Instant> {
    let samples = &case.history.samples;
    let mut since = None;
    for sample in samples[samples.partition_point(|it| it.at < from)..].iter().take_while(|it| it.at < to) {
        if !sample.host_of(client).is_some_and(|host| holds(sample, host)) {
            since = None;
        } else if sample.at.since(*since.get_or_insert(sample.at)) > bound + MARGIN {
            return since;
        }
    }
    None
}

/// Whether a call asks to wait for a change or for a lock.
fn waits(operation: &Operation) -> bool {
    !operation.request.wait().is_zero() && operation.request.query().is_none_or(|(min, _)| min > 0)
}

/// Describes the bound that a call has exceeded, if any.
fn late_call(case: &Case<'_>, operation: &Operation) -> Option<String> {
    let Operation { client, invoked, returned, request, .. } = operation;
    let open = (*client, *invoked, *returned);
    // A query that accepts stale data bridges an outage until the end of its own wait.
    let bridges =
        matches!(request, Request::Service(ServiceRequest::Read { .. }) | Request::Kv(_)) && !request.writes();
    let unserved = (*client, if bridges { *invoked + request.wait() } else { *invoked }, *returned);
    let noticed = if waits(operation) { QUIET_AFTER } else { SILENT_AFTER };
    let late = |what: &str, open, bound, holds: &dyn Fn(&Sample, &HostSample) -> bool| {
        let since = outlasts(case, open, bound, holds)?;
        Some(format!("a call has not ended {bound:?} after t={since}, {what}"))
    };
    let is_steady = |sample: &Sample| case.history.is_cluster && case.is_steady(sample.at, sample.at);
    late("when its process was cut off", unserved, noticed + HOLD_TIMEOUT, &|_, host| host.is_cut_off)
        .or_else(|| {
            late("when its process reported the outage", unserved, HOLD_TIMEOUT, &|_, host| {
                host.is_cut_off && host.reports_outage
            })
        })
        // A relay and its server may each hold the call.
        .or_else(|| late("when nobody led", unserved, noticed + 2 * HOLD_TIMEOUT, &|sample, _| !sample.has_leader))
        .or_else(|| late("without any fault", open, request.wait() + WRITE_SLACK, &|sample, _| is_steady(sample)))
}

/// Describes how a call or stream that only waits has kept its process from stopping, if it has.
fn delayed_stop(case: &Case<'_>, open: Open, is_excused: impl Fn(&Sample) -> bool) -> Option<String> {
    // A leader first hands over.
    let bound = 2 * ELECTION_TIMEOUT + HANDED_BACK_AFTER;
    let since = outlasts(case, open, bound, |sample, host| host.is_stopping && !is_excused(sample))?;
    Some(format!("a stop still waits {bound:?} after t={since} for what only waits"))
}

/// Describes how a stream has stayed open for too long without the events of `index`, if it has. It lacked them from
/// `from`, by which they were committed, to `to`.
pub(super) fn silent_stream(case: &Case<'_>, client: usize, index: u64, from: Instant, to: Instant) -> Option<String> {
    let open = (client, from, to);
    let applied =
        |host: &HostSample| case.history.incarnations.get(host.incarnation).map(|incarnation| &incarnation.applied);
    let has_entry = |sample: &Sample, host: &HostSample| {
        applied(host).and_then(|applied| applied.range(index..).next()).is_some_and(|(_, at)| *at <= sample.at)
    };
    // A server that is slow, but keeps applying entries, is not silent.
    let catches_up = |sample: &Sample, host: &HostSample| {
        let mut earlier = applied(host).into_iter().flat_map(|applied| applied.range(..index).rev());
        earlier.find(|(_, at)| **at <= sample.at).is_some_and(|(_, at)| sample.at.since(*at) < MARGIN)
    };
    let direct = QUIET_AFTER + HOLD_TIMEOUT;
    let is_silent = |sample: &Sample, host: &HostSample| has_entry(sample, host) || !catches_up(sample, host);
    if let Some(since) = outlasts(case, open, direct, |sample, host| !host.is_relay && is_silent(sample, host)) {
        return Some(format!("a stream at a server is silent about {index} for {direct:?} after t={since}"));
    }
    // Beside the server that it leaves and the current one, each may cost the relay an attempt.
    let servers = case.history.servers;
    let relayed = BEHIND_AFTER + MOVE_ATTEMPT * servers.saturating_sub(2) as u32;
    (0..servers).find_map(|server| {
        let since = outlasts(case, open, relayed, |sample, host| {
            let has_it = || sample.hosts[server].as_ref().is_some_and(|server| has_entry(sample, server));
            host.is_relay && host.current_servers.contains(&server) && has_it()
        })?;
        Some(format!(
            "a stream at a relay is silent about {index} for {relayed:?} after t={since}, unlike server {server}"
        ))
    })
}
