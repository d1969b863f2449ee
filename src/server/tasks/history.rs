//! The leader task that removes the versions of one store that are too old, or for which there is no room any more. For
//! keys, it also begins the history and works off its backlog.
//!
//! Versions age by the calendar, but not by a large step that it has just made: a removal cannot be undone when the
//! clock is corrected.

use std::time::Duration;

use log::Level;

use crate::base::health::{Condition, HISTORY_FULL, Severity};
use crate::base::time::{Instant, SteadyTime, WallTime};
use crate::state::State;
use crate::state::history::{Store, trimmed_bytes};
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Minimum interval between two entries, so that versions which expire in quick succession share one.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The same after an entry that has made room, which a restore or fast growth of the data may need soon.
const TRIM_PAUSE: Duration = Duration::from_millis(50);
/// The most that one such entry removes, in bytes. It bounds the time for applying the entry.
const TRIM_BYTES_MAX: u64 = 8 << 20;
/// Time for which health says that versions have gone early.
const NOTICE_TIME: Duration = Duration::from_secs(3600);
/// Maximum interval between two checks. It bounds the effect of setting the clock, and of a room that has shrunk.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Minimum interval between two log lines about a shrinking history.
const LOG_PAUSE: Duration = Duration::from_secs(600);

/// The leader's limits that no write enforces.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct Retention {
    /// `variables.history_time`.
    pub(in crate::server) time: Duration,
    /// For each of [`Store::ALL`], unless there is nothing to do for it.
    pub(in crate::server) rooms: [Option<Room>; 2],
}

/// The room of one store's history.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct Room {
    pub(in crate::server) bytes_max: u64,
    /// Whether `HistoryTrim` makes room. If the history is turned off, the oldest versions go instead.
    pub(in crate::server) is_fair: bool,
    pub(in crate::server) must_begin: bool,
}

/// Returns the health notice, if versions have lately gone before their time.
pub(in crate::server) fn condition(state: &State, wall: WallTime) -> Option<Condition> {
    let early = state.early_drops();
    let age = Duration::from_nanos(wall.unix_nanos().abs_diff(early.last_date));
    (early.count > 0 && age < NOTICE_TIME).then(|| Condition {
        name: HISTORY_FULL,
        severity: Severity::Notice,
        cause:
            "earlier versions of variables or keys have gone before their time in the last hour, because the history \
                lacks memory or disk space; the directories with the most history lose theirs first"
                .to_owned(),
        remedy: "give the servers more memory or disk space, or rewrite large values less often".to_owned(),
    })
}

/// The schedule of the removal of versions.
#[derive(Debug)]
pub(in crate::server) struct HistoryExpiry {
    store: Store,
    next: Option<Instant>,
    /// An estimate of log time, extrapolated from the last entry.
    time: SteadyTime,
    /// The pause that follows the entry in flight, if there is one.
    in_flight: Option<Duration>,
    not_before: Instant,
    /// Time before which a shrinking history is not logged again.
    quiet_until: Instant,
}

impl HistoryExpiry {
    pub(super) fn new(store: Store) -> HistoryExpiry {
        let (next, time, in_flight, not_before, quiet_until) = Default::default();
        HistoryExpiry { store, next, time, in_flight, not_before, quiet_until }
    }

    /// Returns the time of the next check.
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// Proposes a removal if one is due, and schedules the next check. Cheap otherwise.
    pub(super) fn check(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        self.next = None;
        let Some(Retention { time, rooms }) = at.retention.filter(|_| self.in_flight.is_none()) else { return };
        let Some(Room { bytes_max, is_fair, must_begin }) = rooms[self.store as usize] else { return };
        let history = at.state.history(self.store);
        let (is_behind, is_crowded) = (must_begin || history.has_backlog(), history.bytes() > bytes_max);
        let log_time = self.time.read(at.now, WallTime::default(), at.state.time_unix_nanos(), false);
        let date = at.wall.unix_nanos().saturating_sub(at.state.untrusted_step(log_time));
        let expired = date.saturating_sub(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
        let left_nanos = history.oldest_version_end().map_or(i64::MAX, |end| end.saturating_sub(expired));
        let left_nanos = if is_behind || is_crowded { 0 } else { u64::try_from(left_nanos).unwrap_or(0) };
        let due = (at.now + Duration::from_nanos(left_nanos).min(MAX_PAUSE)).max(self.not_before);
        if due > at.now {
            self.next = Some(due);
            return;
        }
        if is_crowded && !is_behind && at.now >= self.quiet_until {
            self.quiet_until = at.now + LOG_PAUSE;
            let text = format!(
                "the history of {}s shrinks, because it is turned off or memory or disk space is short: bytes={} \
                 room={bytes_max}",
                self.store.noun(),
                history.bytes()
            );
            actions.push_back(TaskAction::Log(Level::Info, text));
        }
        let trim = |bytes_max| match self.store {
            Store::Variables => Command::HistoryTrim { bytes_max },
            Store::Keys => Command::KvHistoryTrim { bytes_max },
        };
        let expire = |bytes_max| match self.store {
            Store::Variables => Command::HistoryExpire { bytes_max, expired },
            Store::Keys => Command::KvHistoryExpire { bytes_max, expired },
        };
        let (command, pause) = if is_behind {
            (trim(u64::MAX), TRIM_PAUSE)
        } else if is_fair && is_crowded {
            (trim(trimmed_bytes(bytes_max).max(history.bytes().saturating_sub(TRIM_BYTES_MAX))), TRIM_PAUSE)
        } else {
            (expire(if is_fair { u64::MAX } else { bytes_max }), MIN_PAUSE)
        };
        self.in_flight = Some(pause);
        actions.push_back(TaskAction::Propose(command, WritePurpose::HistoryExpired(self.store)));
    }

    /// Schedules the next removal, once the last one is resolved.
    pub(super) fn on_settled(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        (self.not_before, self.time) = (at.now + self.in_flight.take().unwrap_or(MIN_PAUSE), SteadyTime::default());
        self.check(at, actions);
    }
}
