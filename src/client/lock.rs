//! Locks as guards. A thread renews the lock, dropping the guard releases it, and the guard reports when the lock is
//! lost.
//!
//! [`Claim`] makes the calls that acquire, renew and release a lock, for the guard and for `holdfast var lock`.
//!
//! The holder chooses the lock's ID itself, so that it can repeat or release an acquisition whose answer was lost. The
//! client measures the TTL from before it sends each request, with a clock that continues while the machine sleeps. The
//! holder therefore considers the lock lost before anybody else can acquire it. Rules: R8.1, R8.2, R8.28.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;

use ring::rand::{SecureRandom, SystemRandom};

use crate::base::time::Instant;
use crate::client::Client;
use crate::client::clock::{self, boot_now};
use crate::client::error::{Class, Error};
use crate::client::scope::{Caller, Scope};
use crate::client::vars::{Demands, Variables, Written};
use crate::wire::body::var::{
    Variable, VariableLock, VariablesApplyRequest, VariablesReadRequest, VariablesRenewLockRequest,
};
use crate::wire::class::split_status;
use crate::wire::methods;

/// Number of renewals per TTL.
pub(crate) const RENEWALS_A_TTL: u32 = 3;
/// Delay before a failed acquisition or renewal is retried.
pub(crate) const RETRY: Duration = Duration::from_millis(250);
/// The longest wait that servers allow for one acquisition request.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Time limit for releasing a lock when its guard is dropped or its acquisition is abandoned.
const RELEASE_LIMIT: Duration = Duration::from_secs(1);

/// Options for acquiring a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// Time for which the lock lasts without a renewal. Servers have a minimum TTL.
    pub ttl: Duration,
    /// Time after the lock's expiry during which no client can acquire it.
    pub delay: Duration,
    /// Maximum time to wait for the lock while another client holds it.
    pub wait: Duration,
    /// The name of the holder that other clients see.
    pub owner: String,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        let ttl = Duration::from_secs(15);
        LockOptions { ttl, delay: ttl, wait: Duration::ZERO, owner: String::new() }
    }
}

/// Writes the items of the variable whose lock is held.
type Put = dyn Fn(BTreeMap<String, String>) -> Result<Written, Error> + Send + Sync;

/// A lock that this client holds until [`LockGuard::is_lost`] returns true.
///
/// ```no_run
/// use std::time::Duration;
/// use holdfast::client::{Client, LockOptions, Scope, Settings, Variables};
///
/// let client = Client::new(Settings::new("10.0.0.1:4647,10.0.0.2:4647"));
/// let vars = Variables::new(&client, Scope::default());
/// let wait = Duration::from_secs(60);
/// if let Some(guard) = vars.lock("jobs/nightly", LockOptions { wait, ..LockOptions::default() })? {
///     guard.put([("by".to_owned(), "this machine".to_owned())].into())?.done()?;
///     while !guard.wait_lost(Duration::from_secs(1)) {
///         // A second's work. Whoever had the lock before can spoil nothing of it that is written so.
///         vars.put_when("report", &guard.demands(), [("state".to_owned(), "half".to_owned())].into())?.done()?;
///     }
/// }
/// # Ok::<(), holdfast::client::Error>(())
/// ```
pub struct LockGuard {
    shared: Arc<Shared>,
    fence: u64,
    path: String,
    put: Box<Put>,
    release: Box<dyn Fn(Duration) -> Result<(), Error> + Send + Sync>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    state: Mutex<Held>,
    changed: Condvar,
}

struct Held {
    /// The time from which another client may hold the lock.
    until: Instant,
    /// The reason why the lock was lost, if it was.
    lost: Option<String>,
    /// Whether the guard was released or dropped.
    over: bool,
}

impl<C: Caller> Variables<C> {
    /// Acquires the lock of a variable. Creates the variable if it does not exist, and leaves existing items unchanged.
    /// Returns `None` if another client still holds the lock after the waiting time.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`]. If it is unknown whether the lock was acquired, the client tries to
    /// release it; if that fails, the lock expires.
    pub fn lock(&self, path: &str, options: LockOptions) -> Result<Option<LockGuard>, Error> {
        let give_up = clock::now() + options.wait;
        let mut claim = Claim::new(self.scope.clone(), path.to_owned(), options)?;
        let policy =
            AcquirePolicy { clock: clock::now, give_up, always_renews: false, should_retry: &mut is_temporary };
        let grant =
            claim.acquire(&self.caller, policy).inspect_err(|_| claim.abandon(self.caller.client(), RELEASE_LIMIT));
        let grant = grant.map_err(|(AcquireError::Failed(error) | AcquireError::NotRenewed(error))| error)?;
        grant.map(|grant| LockGuard::start(self, claim, grant)).transpose()
    }
}

/// One client's claim to a lock: the parameters of the calls that acquire, renew and release it.
#[derive(Clone)]
pub(crate) struct Claim {
    scope: Scope,
    /// The path of the variable.
    pub(crate) path: String,
    /// The lock's ID, a bearer secret.
    pub(crate) id: String,
    options: LockOptions,
    /// Whether the lock is refused in a namespace that is not in use.
    pub(crate) checks_namespace: bool,
    /// Whether the servers may have granted the lock, as far as their last answer tells.
    may_hold: bool,
}

/// The result of a successful acquisition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    /// The fencing token; 0 if the servers do not support fencing tokens.
    pub(crate) fence: u64,
    /// The time, by [`boot_now`], just before the request that started the current TTL was sent.
    pub(crate) since: Instant,
}

/// The decisions that [`Claim::acquire`] leaves to its caller.
pub(crate) struct AcquirePolicy<'a> {
    /// The clock that measures the wait. The TTL is always measured by [`boot_now`].
    pub(crate) clock: fn() -> Instant,
    /// The end of the wait, by that clock.
    pub(crate) give_up: Instant,
    /// Whether to renew a granted lock even if the request that got it did not wait at the server.
    pub(crate) always_renews: bool,
    /// Returns whether to retry after an error. It is called only if there is time for a retry.
    pub(crate) should_retry: &'a mut dyn FnMut(&Error) -> bool,
}

/// The reason why an acquisition failed.
#[derive(Debug)]
pub(crate) enum AcquireError {
    /// The last request for the lock failed.
    Failed(Error),
    /// The lock was granted, but the renewal that starts its TTL failed.
    NotRenewed(Error),
}

impl Claim {
    /// Creates a claim with a new lock ID.
    ///
    /// # Errors
    /// Fails if the system's random number generator fails.
    pub(crate) fn new(scope: Scope, path: String, options: LockOptions) -> Result<Claim, Error> {
        Ok(Claim { scope, path, id: new_id()?, options, checks_namespace: false, may_hold: false })
    }

    /// Replaces the ACL token and the region of later calls.
    #[cfg(feature = "server")]
    pub(crate) fn set_scope(&mut self, scope: &Scope) {
        self.scope.clone_from(scope);
    }

    /// Acquires the lock. Returns `None` if another client still holds it after the waiting time.
    ///
    /// # Errors
    /// Returns the error of the last call. The caller then either tries again, which keeps its place among the waiters,
    /// or calls [`Claim::abandon`].
    pub(crate) fn acquire(
        &mut self,
        caller: &impl Caller,
        policy: AcquirePolicy<'_>,
    ) -> Result<Option<Grant>, AcquireError> {
        let AcquirePolicy { clock, give_up, always_renews, should_retry } = policy;
        loop {
            let since = boot_now();
            let wait = give_up.since(clock()).min(WAIT_MAX);
            let failure = match self.try_acquire(caller, wait) {
                Ok(Some(fence)) if wait.is_zero() && !always_renews => return Ok(Some(Grant { fence, since })),
                // The time of the grant within the wait is unknown. A renewal gives the TTL a known start.
                Ok(Some(fence)) => {
                    let since = boot_now();
                    let Err(error) = self.renew(caller.client()) else { return Ok(Some(Grant { fence, since })) };
                    // A stopping server may grant the lock and refuse the renewal. The next attempt gets the same lock.
                    self.may_hold = true;
                    Some(AcquireError::NotRenewed(error))
                }
                Ok(None) => {
                    self.may_hold = false;
                    None
                }
                Err(error) => {
                    self.may_hold |= error.is_outcome_unknown();
                    Some(AcquireError::Failed(error))
                }
            };
            let is_over = clock() + RETRY >= give_up;
            let goes_on = !is_over
                && match &failure {
                    None => true,
                    Some(AcquireError::NotRenewed(error)) => says_lost(error) || should_retry(error),
                    Some(AcquireError::Failed(error)) => should_retry(error),
                };
            if !goes_on {
                return failure.map_or(Ok(None), Err);
            }
            thread::sleep(RETRY);
        }
    }

    /// Tries to release the lock after a failed acquisition, if the servers may have granted it.
    pub(crate) fn abandon(&self, client: &Client, limit: Duration) {
        if self.may_hold {
            let _ = self.release(client, limit);
        }
    }

    /// Requests the lock once. Returns the fencing token, or `None` if another client holds the lock.
    fn try_acquire(&self, caller: &impl Caller, wait: Duration) -> Result<Option<u64>, Error> {
        // Nomad servers ignore `keep_items` and replace the items with those of the request, so send the current ones.
        let read = VariablesReadRequest { path: self.path.clone(), query: self.scope.fresh() };
        let there = caller.invoke(methods::VariablesRead, &read)?;
        let items = there.data.and_then(|var| var.items).unwrap_or_default();
        let lock = VariableLock {
            id: self.id.clone(),
            ttl: nanos(self.options.ttl),
            // 0 would stand for the server's default.
            lock_delay: nanos(self.options.delay).max(1),
        };
        let request = VariablesApplyRequest {
            op: "lock-acquire".to_owned(),
            var: Some(Variable { items: Some(items), ..self.variable(lock) }),
            owner: self.options.owner.clone(),
            wait_time: nanos(wait),
            keep_items: true,
            check_namespace: self.checks_namespace,
            write: self.scope.write(),
            ..VariablesApplyRequest::default()
        };
        let limit = caller.client().settings().timeout.saturating_add(wait);
        let reply = caller.invoke_within(methods::VariablesApply, &request, limit)?;
        Ok((reply.result == "ok").then_some(reply.fence))
    }

    /// Restarts the TTL. Never uses a session: a late renewal must not be carried out for a lock that has ended.
    ///
    /// # Errors
    /// Returns the call's error; [`says_lost`] tells whether it means that the lock is lost.
    pub(crate) fn renew(&self, client: &Client) -> Result<(), Error> {
        let (path, lock_id) = (self.path.clone(), self.id.clone());
        let request = VariablesRenewLockRequest { path, lock_id, write: self.scope.write() };
        let limit = (self.options.ttl / RENEWALS_A_TTL).min(client.settings().timeout);
        client.invoke_within(methods::VariablesRenewLock, &request, limit).map(|_| ())
    }

    /// Releases the lock. Returns false if another client holds it.
    ///
    /// # Errors
    /// Returns the call's error.
    pub(crate) fn release(&self, client: &Client, limit: Duration) -> Result<bool, Error> {
        let request = VariablesApplyRequest {
            op: "lock-release".to_owned(),
            var: Some(self.variable(VariableLock { id: self.id.clone(), ..VariableLock::default() })),
            write: self.scope.write(),
            ..VariablesApplyRequest::default()
        };
        let reply = client.invoke_within(methods::VariablesApply, &request, limit)?;
        Ok(reply.result == "ok")
    }

    fn variable(&self, lock: VariableLock) -> Variable {
        let (namespace, path) = (self.scope.namespace.clone(), self.path.clone());
        Variable { namespace, path, lock: Some(lock), ..Variable::default() }
    }
}

impl Shared {
    fn held(&self) -> MutexGuard<'_, Held> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews until the guard is gone or the lock is lost.
    fn renew_on(&self, claim: &Claim, client: &Client) {
        let step = claim.options.ttl / RENEWALS_A_TTL;
        let mut pause = step;
        loop {
            let held = self.held();
            let (held, _) =
                self.changed.wait_timeout_while(held, pause, |held| !held.over).unwrap_or_else(PoisonError::into_inner);
            if held.over {
                return;
            }
            drop(held);
            let since = boot_now();
            let renewed = claim.renew(client);
            let mut held = self.held();
            match renewed {
                Ok(()) if since < held.until => {
                    held.until = since + claim.options.ttl;
                    pause = step;
                    continue;
                }
                Err(error) if !says_lost(&error) && boot_now() < held.until => {
                    log::info!("the lock on {} was not renewed, trying again: {error}", claim.path);
                    pause = RETRY.min(step);
                    continue;
                }
                Ok(()) => held.lost = Some("it was not renewed in time".to_owned()),
                Err(error) => held.lost = Some(error.to_string()),
            }
            drop(held);
            self.changed.notify_all();
            return;
        }
    }
}

impl LockGuard {
    /// Starts the thread that renews a granted lock. Releases the lock if the thread cannot be started.
    fn start<C: Caller>(vars: &Variables<C>, claim: Claim, Grant { fence, since }: Grant) -> Result<LockGuard, Error> {
        let held = Held { until: since + claim.options.ttl, lost: None, over: false };
        let shared = Arc::new(Shared { state: Mutex::new(held), changed: Condvar::new() });
        let renew = {
            let (shared, claim, caller) = (Arc::clone(&shared), claim.clone(), vars.caller.clone());
            move || shared.renew_on(&claim, caller.client())
        };
        let thread = thread::Builder::new().name("holdfast-lock".to_owned()).spawn(renew).map_err(|error| {
            let _ = claim.release(vars.caller.client(), RELEASE_LIMIT);
            Error::System(format!("no thread can be started: {error}"))
        })?;
        let put = {
            let (vars, path) = (vars.clone(), claim.path.clone());
            let demands = Demands { index: None, fence, lock_id: claim.id.clone() };
            Box::new(move |items| vars.put_when(&path, &demands, items))
        };
        let (path, caller) = (claim.path.clone(), vars.caller.clone());
        let release = Box::new(move |limit| {
            let released = claim.release(caller.client(), limit)?;
            if released { Ok(()) } else { Err(Error::answered("another holds the lock")) }
        });
        Ok(LockGuard { shared, fence, path, put, release, thread: Some(thread) })
    }

    /// Returns the lock's fencing token, a number that increases with each holder. A system that receives it can reject
    /// earlier holders. It is 0 if the servers do not support fencing tokens.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Writes the items of the locked variable. The servers refuse the write if the lock was lost, however late the
    /// request arrives.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn put(&self, items: BTreeMap<String, String>) -> Result<Written, Error> {
        (self.put)(items)
    }

    /// Returns the conditions for writes to other variables, for use with [`Variables::put_when`]. The servers refuse
    /// such a write once a later holder has written to the same variable with its own conditions.
    pub fn demands(&self) -> Demands {
        Demands { fence: self.fence, ..Demands::default() }
    }

    /// Returns whether another client may hold the lock by now.
    pub fn is_lost(&self) -> bool {
        let held = self.shared.held();
        held.lost.is_some() || boot_now() >= held.until
    }

    /// Returns the reason why the lock was lost, or `None` if it is still held.
    pub fn why_lost(&self) -> Option<String> {
        let held = self.shared.held();
        let late = || (boot_now() >= held.until).then(|| "it was not renewed in time".to_owned());
        held.lost.clone().or_else(late)
    }

    /// Waits until the lock is lost. Returns false if it is still held after `limit`.
    pub fn wait_lost(&self, limit: Duration) -> bool {
        let end = boot_now() + limit;
        let mut held = self.shared.held();
        loop {
            let now = boot_now();
            if held.lost.is_some() || now >= held.until {
                return true;
            }
            if now >= end {
                return false;
            }
            let wait = end.min(held.until).since(now);
            held = self.shared.changed.wait_timeout(held, wait).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Releases the lock and reports whether that succeeded. Dropping the guard also releases the lock, but reports no
    /// error.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`], and an error if the lock was already lost. A lock that could not be
    /// released expires after its TTL.
    pub fn release(mut self) -> Result<(), Error> {
        self.end(RELEASE_LIMIT * 5)
    }

    fn end(&mut self, limit: Duration) -> Result<(), Error> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        let lost = {
            let mut held = self.shared.held();
            held.over = true;
            held.lost.clone()
        };
        self.shared.changed.notify_all();
        // A renewal under way is not waited for: it may still be refused when it comes after the release.
        drop(thread);
        match lost {
            Some(why) => Err(Error::answered(why)),
            None => (self.release)(limit),
        }
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if let Err(error) = self.end(RELEASE_LIMIT) {
            log::info!("the lock on {} was not released and ends after its TTL: {error}", self.path);
        }
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard").field("path", &self.path).field("fence", &self.fence).finish_non_exhaustive()
    }
}

/// Returns whether the error of a renewal means that the lock is lost: the variable is missing, is not locked, or has
/// another holder. Other errors, such as a missing leader, say nothing about the lock.
pub(crate) fn says_lost(error: &Error) -> bool {
    matches!(error.answer().and_then(split_status), Some((404 | 409, _)))
}

/// Returns whether to retry an acquisition. A retry with the same ID is safe, whatever the outcome of the last attempt.
fn is_temporary(error: &Error) -> bool {
    error.class() == Class::OutcomeUnknown || error.may_pass()
}

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

/// Returns a random UUID that cannot be guessed.
fn new_id() -> Result<String, Error> {
    let mut bytes = [0; 16];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Error::System("the system's random number generator failed".to_owned()))?;
    let number = u128::from_be_bytes(bytes);
    // Version 4, variant 1 (RFC 9562, section 5.4).
    let number = number & !(0xf000_u128 << 64) | (0x4000_u128 << 64);
    let number = number & !(0xc000_u128 << 48) | (0x8000_u128 << 48);
    let hex = format!("{number:032x}");
    let parts: Vec<&str> = [0..8, 8..12, 12..16, 16..20, 20..32].into_iter().filter_map(|at| hex.get(at)).collect();
    Ok(parts.join("-"))
}

#[cfg(test)]
mod tests;
