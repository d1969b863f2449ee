//! Waiting for conditions that have no event of their own.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

/// Default time limit of a wait, far above what any condition needs.
pub const TIMEOUT: Duration = Duration::from_secs(45);
/// Interval between two evaluations of a cheap condition.
const INTERVAL: Duration = Duration::from_millis(10);
/// Interval for a condition that puts load on a cluster.
const SLOW_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the default deadline of a wait that begins now.
pub fn default_deadline() -> Instant {
    Instant::now() + TIMEOUT
}

/// Calls `check` every `interval` until it succeeds. Panics with its last error after `limit`.
#[track_caller]
pub fn poll<T>(limit: Duration, interval: Duration, what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let begun = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(last) => assert!(begun.elapsed() < limit, "waited {limit:?} for {what}: {last}"),
        }
        quiet_for(interval);
    }
}

/// Polls a cheap condition for at most `limit`.
#[track_caller]
pub fn within<T>(limit: Duration, what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    poll(limit, INTERVAL, what, check)
}

/// Polls a cheap condition until it returns a value.
#[track_caller]
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    within(TIMEOUT, what, || check().ok_or_else(|| "no result".to_owned()))
}

/// Polls a condition that puts load on a cluster.
#[track_caller]
pub fn until<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    poll(TIMEOUT, SLOW_INTERVAL, what, check)
}

/// Turns a condition into a result for [`poll`], with `seen` as the error.
pub fn require(holds: bool, seen: impl Debug) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{seen:?}")) }
}

/// Runs the assertions in `check` repeatedly for `time`.
pub fn throughout(time: Duration, mut check: impl FnMut()) {
    let begun = Instant::now();
    while begun.elapsed() < time {
        check();
        quiet_for(2 * SLOW_INTERVAL);
    }
}

/// Leaves the processor to others between two rounds of a client's loop.
pub fn pause_briefly() {
    quiet_for(INTERVAL);
}

/// Lets `time` pass, for a test of what must not happen meanwhile.
pub fn quiet_for(time: Duration) {
    thread::sleep(time);
}
