//! The retry policy: decides from the class of an error whether, where and when a call is retried within its deadline.
//!
//! | class | a read | a write | a write in a session |
//! |---|---|---|---|
//! | not sent | again, 3 tries | again, 3 tries | again until the deadline |
//! | broken | again, 3 tries | never: outcome unknown | again until the deadline |
//! | not leader | at another server | at another server | at another server |
//! | leadership lost | - | never: outcome unknown | again until the deadline |
//! | refused, stale binding, session expired | never | never | never |
//!
//! The first two of three attempts may use a pooled connection; the last uses a newly dialled one (R3.11). A server
//! that cannot be dialled is skipped. If none can be dialled, the call fails at once, unless it is a write in a session
//! (R3.12). Rules: R2.1 to R2.13, R2.21, R3.9 to R3.12.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::client::Core;
use crate::client::counters::add;
use crate::client::error::{Class, Error};
use crate::client::pauses::Pauses;
use crate::wire::class::client::says_first_hop_has_no_leader;
use crate::wire::class::{ErrorKind, NO_LEADER};
use crate::wire::methods::{self, RpcMethod, renews_lock};
use crate::wire::msgpack::Msg;

/// Number of connections that a call is tried on (R3.11). The last is newly dialled.
const TRIES: u32 = 3;

/// Time within which a server without a leader refuses a write: the default of `rpc.hold_timeout`, and a margin.
const HELD_MAX: Duration = Duration::from_secs(6);

/// A server that lacks a leader holds a call for longer than this before it refuses.
const REFUSED_AT_ONCE: Duration = Duration::from_secs(1);

/// The kind of a call, which determines whether a retry is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// A call that changes nothing.
    Read,
    /// A call that must not be repeated once it may have been applied.
    Write,
    /// A call that is applied at most once, however often it is sent.
    Repeatable,
}

/// The failure of a call after its last attempt.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) error: Error,
    /// Whether any attempt may have been applied.
    pub(crate) may_be_done: bool,
}

/// The retry state of one call.
struct RetryState<'a> {
    core: &'a Core,
    kind: CallKind,
    deadline: Instant,
    /// Index of the address to try next.
    at: usize,
    /// Number of connections lost in this round.
    lost: u32,
    /// Number of attempts that failed for lack of a leader.
    leaderless: usize,
    /// Whether the request itself has been sent, and not only the probe for a leader.
    was_attempted: bool,
    /// Time at which the last attempt began.
    attempted_at: Instant,
    pauses: Pauses,
}

impl Core {
    /// Makes a call, with retries. `body` builds the request for each attempt, and returns `None` to stop retrying.
    ///
    /// # Errors
    /// Returns the error of the last attempt.
    pub(crate) fn perform(
        &self,
        method: &str,
        kind: CallKind,
        deadline: Instant,
        body: &mut dyn FnMut() -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>, Failed> {
        let Some(interactive) = &self.interactive else { return self.retry(method, kind, deadline, body) };
        // The limit of a renewal follows from the TTL of its lock.
        let (began, deadline) = (Instant::now(), if renews_lock(method) { deadline } else { self.shortened(deadline) });
        let result = self.retry(method, kind, deadline, body);
        interactive.note_end(began.elapsed(), !result.as_ref().is_err_and(|failed| failed.error.answer().is_none()));
        result
    }

    fn retry(
        &self,
        method: &str,
        kind: CallKind,
        deadline: Instant,
        body: &mut dyn FnMut() -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>, Failed> {
        let at = self.preferred.load(Ordering::Relaxed);
        let mut retry_state = RetryState {
            core: self,
            kind,
            deadline,
            at,
            lost: 0,
            leaderless: 0,
            was_attempted: false,
            attempted_at: Instant::now(),
            pauses: Pauses::default(),
        };
        let mut failed = Failed { error: Error::Deadline { sent: false }, may_be_done: false };
        while let Some(body) = body() {
            let answer = retry_state.check_leader(method).and_then(|()| {
                retry_state.was_attempted = true;
                retry_state.attempt(method, &body, deadline)
            });
            match answer {
                Ok(body) => return Ok(body),
                Err((error, reached)) => {
                    self.counters.error(error.class());
                    if let Some(interactive) = &self.interactive
                        && error.kind() == ErrorKind::Denied
                    {
                        interactive.record(method, &body);
                    }
                    let may_be_done = failed.may_be_done || !error.class().surely_not_applied();
                    failed = Failed { error, may_be_done };
                    if !retry_state.should_retry(&failed.error, reached) {
                        break;
                    }
                }
            }
        }
        Err(failed)
    }
}

/// The index of the address that an attempt reached, and whether its connection was reused. `None` if it got no
/// connection.
type Reached = Option<(usize, bool)>;

impl RetryState<'_> {
    /// Fails if a command's write would only wait at a server that knows no leader. If the deadline passed during that
    /// wait, the outcome would be unknown although nothing was proposed. Asks only if time is short, or if a server has
    /// had no leader already.
    fn check_leader(&mut self, method: &str) -> Result<(), (Error, Reached)> {
        let (core, now) = (self.core, Instant::now());
        let left = self.deadline.saturating_duration_since(now);
        // A renewal has no time to spare, and its sender repeats it whatever the outcome was.
        let is_at_risk = self.kind == CallKind::Write && !renews_lock(method);
        let Some(interactive) = core.interactive.as_ref().filter(|_| is_at_risk) else { return Ok(()) };
        if left >= HELD_MAX && self.leaderless == 0 {
            return Ok(());
        }
        match self.attempt(methods::StatusLeader::NAME, &interactive.leader_query, now + left / 2) {
            Ok(reply) => {
                self.at = core.preferred.load(Ordering::Relaxed);
                let is_leaderless = String::from_bytes(&reply).is_ok_and(|leader| leader.is_empty());
                if is_leaderless { Err((Error::answered(NO_LEADER), Some((self.at, true)))) } else { Ok(()) }
            }
            Err((_, reached)) if self.leaderless > 0 => Err((Error::answered(NO_LEADER), reached)),
            // The write itself finds out what is wrong.
            Err(_) => Ok(()),
        }
    }

    /// Makes one attempt on one connection.
    fn attempt(&mut self, method: &str, body: &[u8], deadline: Instant) -> Result<Vec<u8>, (Error, Reached)> {
        self.attempted_at = Instant::now();
        let fresh = self.lost >= TRIES - 1;
        if fresh {
            add(&self.core.counters.fresh);
        }
        let (mut lease, at) = self.core.take(self.at, fresh, deadline).map_err(|error| (error, None))?;
        let reached = Some((at, lease.is_used));
        let seq = self.core.last_seq.fetch_add(1, Ordering::Relaxed) + 1;
        let Some(link) = lease.link() else { return Err((Error::NotSent("no connection".to_owned()), reached)) };
        let ended = link.call(method, body, seq, deadline);
        lease.give_back(ended.discard);
        if let Err(Error::Malformed(what)) = &ended.outcome {
            log::warn!("an answer to {method} cannot be read, closing the connection: {what}");
        }
        if ended.outcome.is_ok() {
            self.core.preferred.store(at, Ordering::Relaxed);
        }
        ended.outcome.map_err(|error| (error, reached))
    }

    /// Returns whether to make another attempt, after sleeping for any backoff that is due.
    fn should_retry(&mut self, error: &Error, reached: Reached) -> bool {
        let class = error.class();
        if !class.may_try_again(self.kind != CallKind::Write) || Instant::now() >= self.deadline {
            return false;
        }
        log::debug!("trying again: {class}: {error}");
        match (error, class) {
            (Error::Deadline { .. } | Error::System(_), _) => false,
            (Error::Connect { .. }, _) => self.kind == CallKind::Repeatable && self.pauses.wait(self.deadline),
            (_, Class::NotSent | Class::Broken) => self.on_lost(reached),
            _ => self.on_leaderless(reached) || self.leave_draining_connection(error, reached),
        }
    }

    /// Prepares one more attempt, on a new connection, if a reused one was refused at once. A server that closes its
    /// connections, as after a change of its certificate, answers late calls as if it had no leader.
    fn leave_draining_connection(&mut self, error: &Error, reached: Reached) -> bool {
        let Some((at, true)) = reached else { return false };
        let may_be_draining =
            error.answer().is_some_and(says_first_hop_has_no_leader) && self.attempted_at.elapsed() < REFUSED_AT_ONCE;
        // The probe for a leader reports its result as such a refusal, also on a new connection.
        if !may_be_draining || !self.was_attempted || self.lost >= TRIES - 1 {
            return false;
        }
        (self.at, self.lost) = (at, TRIES - 1);
        true
    }

    fn on_lost(&mut self, reached: Reached) -> bool {
        self.lost += 1;
        if let Some((at, is_used)) = reached {
            // A dead pooled connection says nothing about its server, so try the same address again.
            self.at = self.other(at, !is_used);
        }
        if self.lost < TRIES {
            add(&self.core.counters.retry);
            return true;
        }
        self.lost = 0;
        self.kind == CallKind::Repeatable && self.pauses.wait(self.deadline)
    }

    fn on_leaderless(&mut self, reached: Reached) -> bool {
        self.leaderless += 1;
        if let Some((at, _)) = reached {
            self.at = self.other(at, true);
        }
        if !self.leaderless.is_multiple_of(self.core.pool.addresses().len().max(1)) {
            return true;
        }
        // A request that no server has held yet gets its wait for an election here.
        let waits = self.core.settings.waits_for_leader || self.kind == CallKind::Repeatable || !self.was_attempted;
        waits && self.pauses.wait(self.deadline)
    }

    fn other(&self, at: usize, is_wanted: bool) -> usize {
        (at + usize::from(is_wanted)) % self.core.pool.addresses().len().max(1)
    }
}
