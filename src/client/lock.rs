//! Locks as guards. A thread renews the lock, dropping the guard releases it, and the guard reports when the lock is
//! lost.
//!
//! The holder chooses the lock's ID itself, so that it can repeat or release an acquisition whose answer was lost. The
//! client measures the TTL from before it sends each request, with a clock that continues while the machine sleeps. The
//! holder therefore considers the lock lost before anybody else can acquire it. Rules: R8.1, R8.2, R8.28.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ring::rand::{SecureRandom, SystemRandom};

use crate::base::time;
use crate::client::clock::boot_now;
use crate::client::error::{Class, Error};
use crate::client::scope::Caller;
use crate::client::vars::{Demands, Variables, Written};
use crate::wire::body::var::{
    Variable, VariableLock, VariablesApplyRequest, VariablesApplyResponse, VariablesReadRequest, VariablesReadResponse,
    VariablesRenewLockRequest, VariablesRenewLockResponse,
};

/// Number of renewals per TTL.
const RENEWALS_A_TTL: u32 = 3;
/// Delay before a failed acquisition or renewal is retried.
const RETRY: Duration = Duration::from_millis(250);
/// The longest wait that servers allow for one acquisition request.
const TURN_MAX: Duration = Duration::from_secs(300);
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
    until: time::Instant,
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
        let claim = Claim { vars: self.clone(), path: path.to_owned(), id: new_id()?, options };
        claim.acquire()?.map(|(fence, until)| claim.guard(fence, until)).transpose()
    }
}

/// A lock that is wanted.
#[derive(Clone)]
struct Claim<C: Caller> {
    vars: Variables<C>,
    path: String,
    /// A bearer secret.
    id: String,
    options: LockOptions,
}

impl<C: Caller> Claim<C> {
    /// Asks until it is ours or the time is over: the fence, and until when.
    fn acquire(&self) -> Result<Option<(u64, time::Instant)>, Error> {
        let give_up = Instant::now() + self.options.wait;
        loop {
            let since = boot_now();
            let wait = give_up.saturating_duration_since(Instant::now()).min(TURN_MAX);
            let failure = match self.ask(wait) {
                Ok(Some(fence)) if wait.is_zero() => return Ok(Some((fence, since + self.options.ttl))),
                // How long its turn took is not known; a renewal counts from now.
                Ok(Some(fence)) => {
                    let since = boot_now();
                    return match self.renew() {
                        Ok(()) => Ok(Some((fence, since + self.options.ttl))),
                        Err(error) => {
                            let _ = self.release(RELEASE_LIMIT);
                            Err(error)
                        }
                    };
                }
                Ok(None) => None,
                Err(error) => Some(error),
            };
            let is_over = Instant::now() + RETRY >= give_up;
            match failure {
                None if is_over => return Ok(None),
                Some(error) if is_over || !passes(&error) => {
                    if error.is_outcome_unknown() {
                        let _ = self.release(RELEASE_LIMIT);
                    }
                    return Err(error);
                }
                _ => thread::sleep(RETRY),
            }
        }
    }

    /// Asks once; the fence, or `None` when another holds it.
    fn ask(&self, wait: Duration) -> Result<Option<u64>, Error> {
        let (caller, scope) = (&self.vars.caller, &self.vars.scope);
        // For servers that put the items of the request in the place of those that are there.
        let read = VariablesReadRequest { path: self.path.clone(), query: scope.fresh() };
        let there: VariablesReadResponse = caller.call("Variables.Read", &read)?;
        let items = there.data.and_then(|var| var.items).unwrap_or_default();
        let lock = VariableLock {
            id: self.id.clone(),
            ttl: nanos(self.options.ttl),
            // 0 would stand for the server's default.
            lock_delay: nanos(self.options.delay).max(1),
        };
        let request = VariablesApplyRequest {
            op: "lock-acquire".to_owned(),
            var: Some(Variable { lock: Some(lock), ..self.vars.variable(&self.path, 0, Some(items)) }),
            owner: self.options.owner.clone(),
            wait_time: nanos(wait),
            keep_items: true,
            write: scope.write(),
            ..VariablesApplyRequest::default()
        };
        let limit = caller.client().settings().timeout.saturating_add(wait);
        let reply: VariablesApplyResponse = caller.call_within("Variables.Apply", &request, limit)?;
        Ok((reply.result == "ok").then_some(reply.fence))
    }

    fn renew(&self) -> Result<(), Error> {
        let (path, lock_id) = (self.path.clone(), self.id.clone());
        let request = VariablesRenewLockRequest { path, lock_id, write: self.vars.scope.write() };
        let limit = (self.options.ttl / RENEWALS_A_TTL).min(self.vars.caller.client().settings().timeout);
        // Never through a session: a renewal that comes late must not be carried out for a lock that is over.
        let client = self.vars.caller.client();
        client.call_within::<_, VariablesRenewLockResponse>("Variables.RenewLock", &request, limit).map(|_| ())
    }

    fn release(&self, limit: Duration) -> Result<(), Error> {
        let lock = VariableLock { id: self.id.clone(), ..VariableLock::default() };
        let request = VariablesApplyRequest {
            op: "lock-release".to_owned(),
            var: Some(Variable { lock: Some(lock), ..self.vars.variable(&self.path, 0, None) }),
            write: self.vars.scope.write(),
            ..VariablesApplyRequest::default()
        };
        let client = self.vars.caller.client();
        let reply: VariablesApplyResponse = client.call_within("Variables.Apply", &request, limit)?;
        match reply.result.as_str() {
            "ok" => Ok(()),
            _ => Err(Error::answered("another holds the lock")),
        }
    }

    fn guard(self, fence: u64, until: time::Instant) -> Result<LockGuard, Error> {
        let held = Held { until, lost: None, over: false };
        let shared = Arc::new(Shared { state: Mutex::new(held), changed: Condvar::new() });
        let (renewed, claim) = (Arc::clone(&shared), self.clone());
        let thread = thread::Builder::new().name("holdfast-lock".to_owned()).spawn(move || renewed.renew_on(&claim));
        let thread = thread.map_err(|error| {
            let _ = self.release(RELEASE_LIMIT);
            Error::System(format!("no thread can be started: {error}"))
        })?;
        let (path, writer) = (self.path.clone(), self.clone());
        let demands = Demands { index: None, fence, lock_id: self.id.clone() };
        Ok(LockGuard {
            shared,
            fence,
            path,
            put: Box::new(move |items| writer.vars.put_when(&writer.path, &demands, items)),
            release: Box::new(move |limit| self.release(limit)),
            thread: Some(thread),
        })
    }
}

impl Shared {
    fn held(&self) -> MutexGuard<'_, Held> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews until the guard is gone or the lock is lost.
    fn renew_on<C: Caller>(&self, claim: &Claim<C>) {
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
            let renewed = claim.renew();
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
fn says_lost(error: &Error) -> bool {
    error.answer().is_some_and(|text| text.starts_with("RPC Error:: 404,") || text.starts_with("RPC Error:: 409,"))
}

/// Returns whether to retry an acquisition. A retry with the same ID is safe, whatever the outcome of the last attempt.
fn passes(error: &Error) -> bool {
    error.class() == Class::OutcomeUnknown || error.class().may_try_again(true)
}

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

/// Returns a random UUID that cannot be guessed.
pub(crate) fn new_id() -> Result<String, Error> {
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
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_a_random_uuid() {
        let ids = [new_id().unwrap(), new_id().unwrap()];
        assert_ne!(ids[0], ids[1]);
        for id in ids {
            let bytes = id.as_bytes();
            assert_eq!((id.len(), bytes[14]), (36, b'4'), "{id}");
            assert!(matches!(bytes[19], b'8' | b'9' | b'a' | b'b'), "{id}");
            for (at, byte) in bytes.iter().enumerate() {
                assert_eq!(*byte == b'-', [8, 13, 18, 23].contains(&at), "{id}");
            }
        }
    }
}
