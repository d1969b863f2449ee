//! The leader task that expires locks and Consul sessions, and grants them a grace period when leadership begins.
//!
//! Deadlines come from the state: only the time of the next check is kept here. Expiry is an ordinary log entry that
//! names the lock's ID, so a lock that was renewed, released or acquired by someone else in the meantime is unaffected
//! (R8.3). All deadlines are in log time, which setting the wall clock does not disturb.

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::id::Index;
use crate::base::metric::Id;
use crate::base::time::{Instant, SteadyTime, WallTime};
use crate::consensus::Resolution;
use crate::state::State;
use crate::state::kv::{KvSession, NEVER};
use crate::wire::entry::Command;
use crate::wire::entry::kv::KvSessionSpec;
use crate::wire::entry::var::LockName;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Grace period that a new leader grants: no lock expires before it has passed, so that holders who could not reach a
/// leader can renew (R8.3). Documented in `holdfastd(8)`.
pub(crate) const LOCK_LEADER_GRACE: Duration = Duration::from_secs(10);
/// Maximum number of locks named in one entry (R8.22).
const NAMES_AN_ENTRY: usize = 256;
/// Maximum number of lock expiry entries in flight.
const ENTRIES_AT_ONCE: usize = 4;
/// Minimum interval between two rounds of lock expiry.
const LOCKS_PAUSE: Duration = Duration::from_millis(20);
/// Delay after an entry that could not be written.
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// The schedule of lock expiry, and its entries in flight.
#[derive(Debug, Default)]
pub(in crate::server) struct LockExpiry {
    /// An estimate of log time, extrapolated from the last entry of this leadership.
    time: SteadyTime,
    /// Time of the next check; `None` while nothing can be due.
    next: Option<Instant>,
    locks_in_flight: usize,
    /// Whether an entry that expires Consul sessions is in flight.
    sessions_in_flight: bool,
    locks_not_before: Instant,
    grace: Grace,
    /// Whether any lock is held or any Consul session exists, so that a renewal may be expected.
    has_holders: bool,
    /// The API index at the last check.
    seen: Index,
}

/// Progress of this leadership's grace entry. No lock is expired before that entry is in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Grace {
    #[default]
    Wanted,
    InFlight,
    Given,
}

/// Logs and counts the end of a Consul session that its program has not asked for.
fn report(KvSessionSpec { id, name, node, .. }: &KvSessionSpec, how: &str, keys: usize, actions: &mut TaskActions) {
    // Programs routinely leave a session without keys to expire.
    let level = if keys > 0 { Level::Info } else { Level::Debug };
    let text = format!("Consul session {how}: id={id} name={name:?} node={node:?} held_keys={keys}");
    actions.extend([TaskAction::Count(Id::KvSessionsExpired, 1), TaskAction::Log(level, text)]);
}

impl LockExpiry {
    /// Returns the time of the next check.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Returns whether an entry that expires locks is in flight.
    pub(in crate::server) fn ends_locks(&self) -> bool {
        self.locks_in_flight > 0
    }

    /// Returns whether a renewal may be expected.
    pub(super) fn awaits_holders(&self) -> bool {
        self.has_holders
    }

    /// Schedules the grace entry of a new leadership at once, ignoring any retry delay left from the previous one.
    pub(super) fn begin(&mut self) {
        self.grace = Grace::Wanted;
        self.locks_not_before = Instant::ZERO;
        self.time = SteadyTime::default();
    }

    /// Schedules another grace period, so that holders can renew after a stall of this server, or after the state was
    /// replaced by one whose locks may be long overdue.
    pub(in crate::server) fn grace_again(&mut self) {
        if self.grace == Grace::Given {
            self.grace = Grace::Wanted;
        }
    }

    /// Proposes the expiries that are due and schedules the next check. Cheap if nothing is due.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        self.next = None;
        let seen = std::mem::replace(&mut self.seen, at.state.api_index());
        // This need not wait for the keys: nothing is encrypted here.
        if !at.leads() {
            self.grace = Grace::Wanted;
            return;
        }
        let (now, state) = (at.now, at.state);
        self.has_holders = state.lock_count() + state.kv_session_count() > 0;
        if self.grace == Grace::Wanted {
            self.give_grace(now, actions);
        } else {
            for ending in state.kv_endings_after(seen) {
                report(&ending.spec, &format!("ended with its checks ({:?})", ending.cause), ending.held_keys, actions);
            }
        }
        let Some(due) = state.next_lock_due().into_iter().chain(state.next_kv_due()).min() else { return };
        let time = self.time.read(now, WallTime::default(), state.time_unix_nanos(), false);
        if self.is_in_flight() || self.grace != Grace::Given {
            return;
        }
        let when = now + Duration::from_nanos(u64::try_from(due.saturating_sub(time)).unwrap_or(0));
        // A renewal may be waiting unread in a socket, so expire only up to the time by which all input has been read.
        let unread = i64::try_from(now.since(at.read_until).as_nanos()).unwrap_or(i64::MAX);
        let read_until = time.saturating_sub(unread);
        if self.locks_not_before <= now && due <= read_until {
            self.end_locks(now, read_until, state, actions);
            self.end_kv_sessions(read_until, state, actions);
        }
        self.next = (!self.is_in_flight()).then(|| when.max(self.locks_not_before));
    }

    fn is_in_flight(&self) -> bool {
        self.locks_in_flight > 0 || self.sessions_in_flight
    }

    fn give_grace(&mut self, now: Instant, actions: &mut TaskActions) {
        if !self.has_holders {
            self.grace = Grace::Given;
        } else if now >= self.locks_not_before {
            self.grace = Grace::InFlight;
            let grace = i64::try_from(LOCK_LEADER_GRACE.as_nanos()).unwrap_or(i64::MAX);
            actions.push_back(TaskAction::Propose(Command::KvGrace { grace }, WritePurpose::Grace));
        } else {
            self.next = Some(self.locks_not_before);
        }
    }

    fn end_locks(&mut self, now: Instant, time: i64, state: &State, actions: &mut TaskActions) {
        let due = state.locks_due(time, NAMES_AN_ENTRY * ENTRIES_AT_ONCE);
        self.locks_not_before = now + LOCKS_PAUSE;
        for locks in due.chunks(NAMES_AN_ENTRY) {
            self.locks_in_flight += 1;
            let command = Command::LocksExpire { locks: locks.to_vec() };
            actions.push_back(TaskAction::Propose(command, WritePurpose::LocksExpired(locks.to_vec())));
        }
    }

    fn end_kv_sessions(&mut self, time: i64, state: &State, actions: &mut TaskActions) {
        if state.next_kv_due().is_none_or(|due| due > time) {
            return;
        }
        let ids = state.kv_sessions_due(time, NAMES_AN_ENTRY);
        let with_keys = |id: &Arc<str>| Some((Arc::clone(state.kv_session(id)?), state.kv_held_count(Some(id))));
        let purpose = WritePurpose::KvSessionsExpired(ids.iter().filter_map(with_keys).collect());
        self.sessions_in_flight = true;
        actions.push_back(TaskAction::Propose(Command::KvSessionsExpire { ids }, purpose));
    }

    pub(super) fn on_kv_sessions(
        &mut self,
        at: &TaskContext<'_>,
        due: &[(Arc<KvSession>, usize)],
        resolution: &Resolution,
        actions: &mut TaskActions,
    ) {
        self.sessions_in_flight = false;
        if matches!(resolution, Resolution::Applied { .. }) {
            self.time = SteadyTime::default();
            for (session, keys) in due.iter().filter(|(session, _)| at.state.kv_session(&session.spec.id).is_none()) {
                let how = match session.spec.lifetime {
                    // Its grace period is over, and `check` names the cause.
                    _ if session.deadline > at.state.time_unix_nanos() => continue,
                    NEVER => "ended with its node",
                    _ => "expired",
                };
                report(&session.spec, how, *keys, actions);
            }
        } else {
            self.locks_not_before = at.now + LONG_PAUSE;
        }
        self.check(at, actions);
    }

    pub(super) fn on_grace(&mut self, at: &TaskContext<'_>, resolution: &Resolution, actions: &mut TaskActions) {
        if matches!(resolution, Resolution::Applied { .. }) {
            self.grace = Grace::Given;
            actions.push_back(TaskAction::Count(Id::LockGraces, 1));
        } else {
            self.grace = Grace::Wanted;
            self.locks_not_before = at.now + LONG_PAUSE;
        }
        self.check(at, actions);
    }

    pub(super) fn on_locks(
        &mut self,
        at: &TaskContext<'_>,
        locks: &[LockName],
        resolution: &Resolution,
        actions: &mut TaskActions,
    ) {
        self.locks_in_flight = self.locks_in_flight.saturating_sub(1);
        if matches!(resolution, Resolution::Applied { .. }) {
            // An estimate that is ahead of log time would propose the same expiry in vain, round after round.
            self.time = SteadyTime::default();
            let is_over = |name: &&LockName| {
                let lock = at.state.var(&name.namespace, &name.path).and_then(|var| var.lock.as_ref());
                lock.is_none_or(|lock| *lock.id != *name.lock_id)
            };
            let over: Vec<&LockName> = locks.iter().filter(is_over).collect();
            actions.push_back(TaskAction::Count(Id::LocksExpired, over.len() as u64));
            actions.extend(over.into_iter().map(|lock| {
                let text = format!("lock expired: namespace={} path={:?}", lock.namespace, lock.path);
                TaskAction::Log(Level::Debug, text)
            }));
        } else {
            self.locks_not_before = at.now + LONG_PAUSE;
        }
        self.check(at, actions);
    }
}
