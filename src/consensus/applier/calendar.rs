//! Keeps the dates of a leader's entries close to its wall clock, by setting the offset from log time to the calendar.
//!
//! Until the first offset is set, log time is the calendar, and jumps forward to the wall clock while no lock is held.
//! That covers a restart. It cannot cover a clock that is set back or downtime with a
//! lock held. Once an offset is set, log time only measures durations.

use crate::base::time::WallTime;
use crate::state::State;
use crate::state::offsets::LARGE_STEP;

/// Largest difference between a date and the leader's wall clock that is not corrected, in nanoseconds.
const TOLERANCE: u64 = 1_000_000_000;

/// The leader's view of the calendar offset.
#[derive(Debug, Default)]
pub(super) struct Calendar {
    /// The last offset that this leader has put into the log, which may not be applied yet.
    written: Option<i64>,
}

impl Calendar {
    fn offset(&self, state: &State) -> Option<i64> {
        self.written.or(state.calendar_offset())
    }

    /// Returns whether log time may jump from `time` to the wall clock. A large step is left to the offset,
    /// because only that can be undone.
    pub(super) fn lets_log_time_jump(&self, state: &State, wall: WallTime, time: i64) -> bool {
        self.offset(state).is_none() && wall.unix_nanos().saturating_sub(time) <= LARGE_STEP
    }

    /// Returns the offset to write before the next entry, if the log time `time` would not be dated `wall` without it.
    pub(super) fn correct(&mut self, state: &State, wall: WallTime, time: i64) -> Option<i64> {
        let current = self.offset(state).unwrap_or(0);
        let offset = wall.unix_nanos().saturating_sub(time);
        (offset.abs_diff(current) > TOLERANCE).then(|| *self.written.insert(offset))
    }

    /// Forgets the last offset written, because its entry may not be in the log.
    pub(super) fn forget_written(&mut self) {
        self.written = None;
    }
}
