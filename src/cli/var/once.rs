//! `var lock --once-per`: decides whether a command is due, and records its successful runs.
//!
//! The record is an item of the locked variable, so it needs no further permission, and only the lock's holder can
//! change it. Both times are the variable's ModifyTime after an acquisition, which the servers set.

use std::time::{Duration, Instant};

use crate::api::history::tree::LAST_RUN_ITEM;
use crate::base::time::{WallTime, format_duration};
use crate::cli::Failure;
use crate::cli::connection::Connection;
use crate::cli::var::changes::RETRY_DELAYS;
use crate::cli::var::child::say;
use crate::cli::var::time;
use crate::client;
use crate::client::lock::Claim;
use crate::client::pauses::Pauses;
use crate::wire::body::var::{Variable, VariableLock, VariablesApplyRequest};
use crate::wire::methods::{self};

/// The item that holds the time at which the last successful run began, in RFC 3339 and UTC.
pub(super) const ITEM: &str = LAST_RUN_ITEM;

/// The start of the first aligned period, in nanoseconds since the Unix epoch: Monday, 5 January 1970, 00:00 UTC.
const FIRST_MONDAY_NANOS: i128 = 4 * 86_400 * 1_000_000_000;
/// Time before an aligned period in which a run already counts for it, since a machine's clock may be ahead of the
/// servers'. Cron starts jobs at whole minutes, so half a minute is furthest from them. Short periods use a tenth.
const EARLY_MAX: Duration = Duration::from_secs(30);

/// The decision about a run.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Due,
    /// A successful run began at this time, which is too recent.
    Skip(WallTime),
    /// The record is not a time, or lies far in the future. Trusting it could skip the command for ever.
    BadRecord,
}

/// Returns the start of the aligned period for which a run at `at` counts, in nanoseconds since the Unix epoch.
fn period_start(at: WallTime, period: Duration, offset: Duration) -> i128 {
    let nanos = |duration: Duration| duration.as_nanos().cast_signed();
    let at = i128::from(at.unix_nanos()) + nanos(EARLY_MAX.min(period / 10));
    at - (at - FIRST_MONDAY_NANOS - nanos(offset)).rem_euclid(nanos(period))
}

/// Decides about a run at the time `now`. Without an `offset` for aligned periods, the period begins with the last run,
/// and a tenth of it allows for timers that fire a little early or late.
fn decide(record: Option<&str>, now: WallTime, period: Duration, offset: Option<Duration>) -> Verdict {
    let Some(record) = record else { return Verdict::Due };
    let Some(last) = WallTime::from_rfc3339(record) else { return Verdict::BadRecord };
    let distance = Duration::from_nanos(now.unix_nanos().abs_diff(last.unix_nanos()));
    let is_recent = match offset {
        Some(offset) if last <= now => period_start(last, period, offset) == period_start(now, period, offset),
        Some(_) => distance < period,
        None => distance < period - period / 10,
    };
    if is_recent {
        Verdict::Skip(last)
    } else if last.unix_nanos() > now.unix_nanos() {
        Verdict::BadRecord
    } else {
        Verdict::Due
    }
}

/// Returns the time at which this run begins, or `None` if it is to be skipped. The lock has just been acquired.
///
/// # Errors
/// Fails if the variable cannot be read.
pub(super) fn begin(
    connection: &Connection,
    path: &str,
    period: Duration,
    offset: Option<Duration>,
) -> Result<Option<WallTime>, Failure> {
    let var = connection.read(path, 0, Duration::ZERO)?.data;
    let var = var.ok_or_else(|| Failure::Other(format!("{path} was removed just after it was locked")))?;
    let began = WallTime::from_unix_nanos(var.modify_time);
    match decide(var.items.as_ref().and_then(|items| items.get(ITEM)).map(String::as_str), began, period, offset) {
        Verdict::Due => {}
        Verdict::Skip(last) => {
            let next = offset.map(|offset| period_start(last, period, offset) + period.as_nanos().cast_signed());
            let next =
                next.map(|at| format!("; the next period begins at {}", time(at.try_into().unwrap_or(i64::MAX))));
            let (last, period, next) = (time(last.unix_nanos()), format_duration(period), next.unwrap_or_default());
            say(&format!("skipped: {path} runs once per {period}, and a successful run began at {last}{next}"));
            return Ok(None);
        }
        Verdict::BadRecord => say(&format!("warning: the item {ITEM} of {path} is not a past time, and is ignored")),
    }
    Ok(Some(began))
}

/// Records a successful run. Repeats the write, which is idempotent, for up to `--timeout`.
///
/// # Errors
/// Fails if the lock is gone, or the write is refused or still fails after that time.
pub(super) fn record(connection: &mut Connection, claim: &Claim, began: WallTime) -> Result<(), Failure> {
    let deadline = Instant::now() + connection.client().settings().timeout;
    connection.reload();
    let is_held = write(connection, claim, began).or_else(|error| {
        Pauses::new(RETRY_DELAYS).repeat(error, deadline, || {
            connection.try_next_server();
            connection.reload();
            write(connection, claim, began)
        })
    })?;
    if is_held { Ok(()) } else { Err(Failure::Other("the lock was lost".to_owned())) }
}

/// Adds the record to the variable's items. Returns false if the claim no longer holds the lock.
fn write(connection: &Connection, claim: &Claim, began: WallTime) -> Result<bool, client::Error> {
    let mut items = connection.read(&claim.path, 0, Duration::ZERO)?.data.and_then(|var| var.items).unwrap_or_default();
    items.insert(ITEM.to_owned(), began.rfc3339());
    let var = Variable {
        namespace: connection.scope().namespace.clone(),
        path: claim.path.clone(),
        lock: Some(VariableLock { id: claim.id.clone(), ..VariableLock::default() }),
        items: Some(items),
        ..Variable::default()
    };
    let (op, write) = ("set".to_owned(), connection.scope().write());
    let request = VariablesApplyRequest { op, var: Some(var), write, ..VariablesApplyRequest::default() };
    let reply = connection.client().invoke(methods::VariablesApply, &request)?;
    Ok(reply.result == "ok")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aligned_run_is_due_once_in_each_period_of_the_calendar() {
        // The 2nd is a Monday.
        for (days, offset_hours, last, now, is_due) in [
            (1, 0, "02T09:00:00", "03T03:00:00", true),
            (1, 0, "02T00:00:01", "02T23:59:00", false),
            (1, 0, "02T00:00:01", "02T23:59:58", true),
            (1, 0, "02T23:59:58", "03T00:00:01", false),
            (1, 0, "03T00:00:01", "02T23:00:00", false),
            (1, 18, "02T09:00:00", "02T22:00:00", true),
            (1, 18, "02T22:00:00", "03T09:00:00", false),
            (7, 0, "02T03:00:00", "08T23:00:00", false),
            (7, 0, "08T23:00:00", "09T03:00:00", true),
        ] {
            let [last, now] = [last, now].map(|time| format!("2026-03-{time}Z"));
            let [period, offset] = [days * 24, offset_hours].map(|hours: u64| Duration::from_secs(hours * 3600));
            let wanted = if is_due { Verdict::Due } else { Verdict::Skip(WallTime::from_rfc3339(&last).unwrap()) };
            assert_eq!(
                decide(Some(&last), WallTime::from_rfc3339(&now).unwrap(), period, Some(offset)),
                wanted,
                "{last} {now}"
            );
        }
    }

    #[test]
    fn a_run_is_due_after_nine_tenths_of_the_period() {
        let record = "2026-03-01T03:00:00.25Z";
        let last = WallTime::from_rfc3339(record).unwrap();
        assert_eq!(last.rfc3339(), record);
        let day = Duration::from_secs(24 * 3600);
        let after = |nanos: i64| decide(Some(record), WallTime::from_unix_nanos(last.unix_nanos() + nanos), day, None);
        let limit = 77_760 * 1_000_000_000;
        assert_eq!(
            [after(0), after(limit - 1), after(limit)],
            [Verdict::Skip(last), Verdict::Skip(last), Verdict::Due]
        );
        // The servers' clock was set back: a little, or by more than can be waited out.
        assert_eq!([after(-1_000_000_000), after(-limit)], [Verdict::Skip(last), Verdict::BadRecord]);
        assert_eq!(decide(None, last, day, None), Verdict::Due);
        for wrong in ["", "yesterday", "2026-03-01", "2026-02-30T03:00:00Z"] {
            assert_eq!(decide(Some(wrong), last, day, None), Verdict::BadRecord, "{wrong}");
        }
    }
}
