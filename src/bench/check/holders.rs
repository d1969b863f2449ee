//! The workload on locks: holders that contend for a lock, renew it, and release it or let it expire.
//!
//! The holders do not use the library's lock guard, which would hide what the servers answer. Each attempt to acquire a
//! lock has a new lock ID, so a lock that was granted to an ID and then lost is never granted to it again.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use crate::base::rng::Rng;
use crate::bench::check::history::{CONFLICT, Kind, NOT_HOLDER, Outcome};
use crate::bench::check::worker::{Worker, classify_error};
use crate::client;
use crate::client::lock::says_lost;
use crate::wire::body::var::{
    Variable, VariableLock, VariablesApplyRequest, VariablesApplyResponse, VariablesRenewLockRequest,
    VariablesRenewLockResponse,
};
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self};

/// Holders that contend for the same lock.
const HOLDERS_A_LOCK: usize = 2;
/// Maximum pause before a holder tries again to acquire or renew its lock.
const RETRY: Duration = Duration::from_millis(100);
/// The lock delay in nanoseconds: the shortest possible, because 0 selects the server's default.
const DELAY_NS: i64 = 1;
/// Number of renewals per TTL while a lock is held for long.
const RENEWALS_A_TTL: u32 = 4;
/// Number of times that a holder tries to release a lock before it lets it expire.
const RELEASE_TRIES: u32 = 3;

/// The way in which a holder uses a lock that it has acquired.
struct Plan {
    /// Number of successful renewals.
    renewals: u64,
    /// Pause before each renewal.
    interval: Duration,
    /// Whether the holder releases the lock; otherwise it lets the lock expire.
    releases: bool,
}

impl Plan {
    /// Chooses a plan. Each lock has one of three styles, so that the slow styles do not starve the quick one.
    fn choose(lock: usize, ttl: Duration, rng: &mut Rng) -> Plan {
        let brief = Plan { renewals: rng.below(3), interval: Duration::ZERO, releases: true };
        match lock % 3 {
            0 => brief,
            1 => Plan { renewals: u64::from(2 * RENEWALS_A_TTL), interval: ttl / RENEWALS_A_TTL, releases: true },
            _ => Plan { releases: rng.chance(1, 2), ..brief },
        }
    }
}

/// One attempt to acquire a lock.
pub(crate) struct Claim {
    path: String,
    /// The claim's name in the history.
    name: String,
    /// The lock ID, which is never recorded.
    id: String,
}

impl Claim {
    pub(crate) fn new(path: &str, name: String) -> Claim {
        let id = Rng::from_seed(RandomState::new().hash_one(&name)).uuid();
        Claim { path: path.to_owned(), name, id }
    }

    /// Asks for the lock without recording the call.
    pub(crate) fn send_acquire(&self, worker: &Worker, ttl: Duration) -> Result<VariablesApplyResponse, client::Error> {
        let ttl = i64::try_from(ttl.as_nanos()).unwrap_or(i64::MAX);
        worker.apply("lock-acquire", self.variable(VariableLock { id: self.id.clone(), ttl, lock_delay: DELAY_NS }))
    }

    /// Releases the lock without recording the call.
    pub(crate) fn send_release(&self, worker: &Worker) -> Result<VariablesApplyResponse, client::Error> {
        let var = Some(self.variable(VariableLock { id: self.id.clone(), ..VariableLock::default() }));
        let (op, write) = ("lock-release".to_owned(), worker.shared.write.clone());
        let request = VariablesApplyRequest { op, var, write, ..VariablesApplyRequest::default() };
        worker.caller.call_without_session(methods::VariablesApply, &request)
    }

    fn variable(&self, lock: VariableLock) -> Variable {
        Variable { path: self.path.clone(), lock: Some(lock), ..Variable::default() }
    }

    fn acquire(&self, worker: &mut Worker, ttl: Duration) -> Outcome {
        let mut record = worker.begin_record(Kind::Acquire, &self.path, Some(self.name.clone()));
        record.ttl_ns = u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX);
        let reply = self.send_acquire(worker, ttl);
        record.return_ns = worker.shared.now();
        match reply {
            Ok(reply) if reply.result == "ok" => {
                (record.outcome, record.index, record.fence) = (Outcome::Ok, reply.meta.index, reply.fence);
            }
            Ok(_) => (record.outcome, record.class) = (Outcome::Fail, CONFLICT.to_owned()),
            Err(error) => (record.outcome, record.class) = classify_error(&error),
        }
        let outcome = record.outcome;
        worker.record_call(record);
        outcome
    }

    /// Renews or releases the lock. Returns whether the claim held the lock, or `None` if the reply does not tell.
    fn update(&self, worker: &mut Worker, kind: Kind) -> Option<bool> {
        let mut record = worker.begin_record(kind, &self.path, Some(self.name.clone()));
        let reply = if kind == Kind::Renew {
            let (path, lock_id, write) = (self.path.clone(), self.id.clone(), worker.shared.write.clone());
            let request = VariablesRenewLockRequest { path, lock_id, write };
            worker
                .caller
                .call_without_session(methods::VariablesRenewLock, &request)
                .map(|_: VariablesRenewLockResponse| true)
        } else {
            self.send_release(worker).map(|reply| reply.result == "ok")
        };
        record.return_ns = worker.shared.now();
        // The errors of a release have no status code.
        let is_lost = |error: &client::Error| says_lost(error) || error.kind() == ErrorKind::NotLocked;
        let reply = reply.or_else(|error| if is_lost(&error) { Ok(false) } else { Err(error) });
        (record.outcome, record.class) = match &reply {
            Ok(true) => (Outcome::Ok, String::new()),
            Ok(false) => (Outcome::Fail, NOT_HOLDER.to_owned()),
            Err(error) => classify_error(error),
        };
        worker.record_call(record);
        reply.ok()
    }

    /// Renews the lock as planned, or until the load ends. Returns false if the lock was lost.
    fn hold(&self, worker: &mut Worker, plan: &Plan) -> bool {
        let (mut renewed, mut pause) = (0, plan.interval);
        while renewed < plan.renewals && !worker.is_over() {
            worker.wait(pause);
            match self.update(worker, Kind::Renew) {
                Some(true) => (renewed, pause) = (renewed + 1, plan.interval),
                Some(false) => return false,
                None => pause = RETRY,
            }
        }
        true
    }

    fn release(&self, worker: &mut Worker) {
        for _ in 0..RELEASE_TRIES {
            if self.update(worker, Kind::Release).is_some() || worker.is_over() {
                return;
            }
            worker.wait(RETRY);
        }
    }
}

/// Returns the path of the lock that the `nth` holder contends for.
pub(crate) fn path(folder: &str, nth: usize) -> String {
    format!("{folder}/lock/{}", nth / HOLDERS_A_LOCK)
}

/// Acquires, holds and gives up the `nth` holder's lock until the load ends.
pub(crate) fn contend(worker: &mut Worker, nth: usize, ttl: Duration) {
    let path = path(&worker.shared.folder, nth);
    let (mut number, mut abandoned) = (0u64, None);
    while !worker.is_over() {
        number += 1;
        let claim = Claim::new(&path, format!("{}-{number}", worker.process));
        match claim.acquire(worker, ttl) {
            Outcome::Ok => {
                let plan = Plan::choose(nth / HOLDERS_A_LOCK, ttl, &mut worker.rng);
                abandoned = None;
                match (claim.hold(worker, &plan), plan.releases) {
                    (true, true) => claim.release(worker),
                    (true, false) => abandoned = Some(claim),
                    (false, _) => {}
                }
            }
            Outcome::Unknown => claim.release(worker),
            Outcome::Fail => {}
        }
        let pause = worker.rng.jitter(RETRY);
        worker.wait(pause);
    }
    // A locked variable cannot be deleted, so the cleanup would have to wait for the expiry.
    if let Some(claim) = abandoned {
        worker.is_final = true;
        claim.release(worker);
    }
}
