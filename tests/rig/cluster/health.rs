//! The invariant that health is accurate: valid calls never fail at a server for 10 s while it reports no condition.
//!
//! Every [`Caller`] reports its calls for variables here, so the invariant holds in every test that uses one. A thread
//! asks a server for its health only while calls fail or hang there, which leaves other tests undisturbed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::caller::Caller;
use crate::rig::http::{RequestError, Response};

/// Time for which calls may fail without a condition.
const LIMIT: Duration = Duration::from_secs(10);
/// Longest time without any failing call that does not end an outage.
const GAP: Duration = Duration::from_secs(3);
/// Time for which calls must fail or hang before the server is asked for its health.
const SUSPICION: Duration = Duration::from_secs(2);
/// Interval between those questions, and the time limit of one.
const POLL: Duration = Duration::from_millis(250);
const POLL_LIMIT: Duration = Duration::from_secs(1);

/// Parts of the errors that are not the caller's fault.
const FAILURES: [&str; 12] = [
    "No cluster leader",
    "Not ready to serve",
    "leadership lost",
    "outcome unknown",
    "no answer in time",
    "stream closed",
    "failed to get conn",
    "key ring",
    "writes are refused",
    "server is overloaded",
    "too many writes",
    "timed out enqueuing",
];

/// What is known of the reads or of the writes at one server.
#[derive(Default)]
struct Calls {
    /// Start times of the calls in flight.
    in_flight: Vec<Instant>,
    succeeded_at: Option<Instant>,
    /// The start of the current outage, and the end of its latest failed call.
    outage: Option<(Instant, Instant)>,
    /// The last time at which the server reported a condition or did not answer for its health.
    unwell_at: Option<Instant>,
    /// The last time at which a request was sent that the server answered with no condition.
    well_at: Option<Instant>,
}

/// The calls by server, and by whether they write.
static CALLS: Mutex<BTreeMap<(SocketAddr, bool), Calls>> = Mutex::new(BTreeMap::new());

fn calls() -> MutexGuard<'static, BTreeMap<(SocketAddr, bool), Calls>> {
    CALLS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A call in flight that the invariant covers.
pub struct WatchedCall {
    key: (SocketAddr, bool),
    began: Instant,
}

impl WatchedCall {
    /// Returns `None` for a call that may rightly wait, that needs no leader, or that is for another region.
    pub fn begin(to: SocketAddr, method: &str, target: &str) -> Option<WatchedCall> {
        static POLLER: Once = Once::new();
        let query = target.strip_prefix("/v1/var/")?.split_once('?').map_or("", |(_, query)| query);
        if ["stale", "index=", "wait=", "region="].iter().any(|part| query.contains(part)) {
            return None;
        }
        POLLER.call_once(|| drop(thread::spawn(poll)));
        let call = WatchedCall { key: (to, method != "GET"), began: Instant::now() };
        calls().entry(call.key).or_default().in_flight.push(call.began);
        Some(call)
    }

    /// Records the outcome, and panics if it breaks the invariant.
    pub fn end(self, outcome: &Result<Response, RequestError>) {
        let (now, mut all) = (Instant::now(), calls());
        let calls = all.entry(self.key).or_default();
        if let Some(at) = calls.in_flight.iter().position(|began| *began == self.began) {
            calls.in_flight.swap_remove(at);
        }
        let error = match outcome {
            Ok(response) if response.status < 429 => {
                (calls.succeeded_at, calls.outage) = (Some(now), None);
                return;
            }
            Ok(response) if FAILURES.iter().any(|part| response.text().contains(part)) => response.text(),
            Err(RequestError::TimedOut(_)) => "no answer".to_owned(),
            _ => return,
        };
        let from = calls.succeeded_at.map_or(self.began, |at| at.max(self.began));
        let since = calls.outage.filter(|(_, latest)| from <= *latest + GAP).map_or(from, |(since, _)| since);
        calls.outage = Some((since, now));
        let since = calls.unwell_at.map_or(since, |at| at.max(since));
        let is_broken = calls.well_at.is_some_and(|at| at >= since + LIMIT);
        drop(all);
        assert!(!is_broken, "{} reports no condition, though calls have failed for {LIMIT:?}: {error}", self.key.0);
    }
}

fn poll() {
    loop {
        thread::park_timeout(POLL);
        let is_suspect = |calls: &Calls| {
            let outage = calls.outage.filter(|(_, latest)| latest.elapsed() <= GAP || !calls.in_flight.is_empty());
            outage.map(|(since, _)| since).iter().chain(&calls.in_flight).any(|since| since.elapsed() >= SUSPICION)
        };
        let suspects: Vec<_> = calls().iter().filter(|(_, calls)| is_suspect(calls)).map(|(key, _)| *key).collect();
        for key in suspects {
            let sent_at = Instant::now();
            let response = Caller::default().request(key.0, "GET", "/v1/holdfast/health", b"", POLL_LIMIT);
            let mut all = calls();
            let calls = all.entry(key).or_default();
            match response.is_ok_and(|response| response.json_or_null()["Status"] == "ok") {
                true => calls.well_at = Some(sent_at),
                false => calls.unwell_at = Some(Instant::now()),
            }
        }
    }
}
