//! The leader task that expires client sessions.
//!
//! A session ends by a log entry, which takes effect only if the session's deadline has passed in log time. The leader
//! proposes that entry only after a further full TTL without activity, measured on its own monotonic clock from when it
//! saw the deadline pass. A wall clock change, a new leader or a stalled cluster thus never shortens a session (R2.27).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::metric::Id;
use crate::base::time::{Instant, SteadyTime, WallTime};
use crate::consensus::Resolution;
use crate::state::session::Session;
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Sessions named in one entry (R8.22).
const IDS_AN_ENTRY: usize = 1_024;
/// Minimum interval between two checks for expired sessions.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum interval between two checks while there are sessions.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The schedule of session expiry, and the sessions that are overdue.
#[derive(Debug, Default)]
pub(in crate::server) struct SessionExpiry {
    time: SteadyTime,
    next: Option<Instant>,
    in_flight: bool,
    /// Sessions past their deadline: the log time of their last activity, and since when this leader has seen no more.
    silent: BTreeMap<u64, (i64, Instant)>,
}

impl SessionExpiry {
    /// Returns the time of the next check.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Restarts the wait for all overdue sessions after a stall, during which no keepalive could be read.
    pub(super) fn on_stall(&mut self) {
        self.silent.clear();
    }

    /// Proposes the expiries that are due and schedules the next check. Cheap if no session can be due.
    pub(super) fn look(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        self.next = None;
        if !at.leads() {
            self.silent.clear();
            self.in_flight = false;
            self.time = SteadyTime::default();
            return;
        }
        if self.in_flight {
            return;
        }
        let (now, state) = (at.now, at.state);
        let Some(look) = state.next_session_look() else { return self.silent.clear() };
        // Extrapolate the log's time: the wall clock does not predict the timestamp of the next entry.
        let time = self.time.read(now, WallTime::default(), state.time_unix_nanos(), false);
        // Cap the pause, since a session that is opened later may expire sooner.
        let pause = |until: i64| {
            let wait = Duration::from_nanos(u64::try_from(until.saturating_sub(time)).unwrap_or(0));
            Some(now + wait.clamp(PAUSE, LONGEST_PAUSE))
        };
        if look > time {
            self.next = pause(look);
            return;
        }
        let (over, later) = self.over(at, time);
        self.next = pause(later);
        if !over.is_empty() {
            self.in_flight = true;
            actions.push_back(TaskAction::Propose(
                Command::SessionsExpire { ids: over.clone() },
                WritePurpose::SessionsExpired(over),
            ));
        }
    }

    /// Runs a check unless one is scheduled or in flight. Called when the sessions or the leadership may have changed.
    pub(super) fn look_again(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        if self.next.is_none() && !self.in_flight {
            self.look(at, actions);
        }
    }

    /// Returns the sessions that have been silent for their whole TTL, and the earliest deadline of the others.
    ///
    /// An entry must name no other session: log time may jump before the entry gets its timestamp, which would end a
    /// live one.
    fn over(&mut self, at: &TaskContext<'_>, time: i64) -> (Vec<u64>, i64) {
        let silent = &mut self.silent;
        let (mut over, mut later) = (Vec::new(), i64::MAX);
        for session in &at.state.sessions_to_look_at(time, usize::MAX) {
            if session.deadline() > time {
                later = later.min(session.deadline());
                silent.remove(&session.id);
                continue;
            }
            let seen = silent.entry(session.id).or_insert((session.active, at.now));
            if seen.0 != session.active {
                *seen = (session.active, at.now);
            }
            if at.read_until.since(seen.1) >= wait_of(session) {
                over.push(session.id);
            } else {
                later = time;
            }
        }
        silent.retain(|id, _| at.state.session(*id).is_some());
        over.truncate(IDS_AN_ENTRY);
        (over, later)
    }

    pub(super) fn on_settled(
        &mut self,
        at: &TaskContext<'_>,
        ids: &[u64],
        resolution: &Resolution,
        actions: &mut TaskActions,
    ) {
        self.in_flight = false;
        // If log time lags behind the estimate, nothing has expired. Estimate it again from the last entry.
        self.time = SteadyTime::default();
        if matches!(resolution, Resolution::Applied { .. }) {
            let over = ids.iter().filter(|id| at.state.session(**id).is_none()).count();
            actions.push_back(TaskAction::Count(Id::SessionsExpired, over as u64));
        }
        self.look(at, actions);
    }
}

/// Returns how long the leader waits for activity after a session's deadline. This is the full TTL, because after a
/// jump in log time the last activity may be that recent.
fn wait_of(session: &Session) -> Duration {
    Duration::from_nanos(u64::try_from(session.open.ttl).unwrap_or(0))
}
