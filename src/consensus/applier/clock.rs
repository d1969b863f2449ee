//! The clock that timestamps log entries.
//!
//! Locks expire in log time, while their holders count real time. So between two entries, log time must never advance
//! by more than real time while a lock is held (R7.17). Log time may fall behind: an entry reaches the next leader some
//! time after it was stamped, and a restarted server cannot know for how long it was down. What a server read from this
//! clock in an earlier term is therefore useless, and each term starts from the log alone.

use crate::base::time::{Instant, SteadyTime, WallTime};

/// The source of log time, in nanoseconds. An empty log starts at the wall clock.
#[derive(Debug)]
pub(super) struct EntryClock {
    steady: SteadyTime,
    /// The latest timestamp assigned or found in the log. No new entry gets an earlier one.
    latest: i64,
    /// A time by which the last applied entry had been stamped. `None` until the end of the input that applies it.
    stamped_by: Option<Instant>,
}

impl EntryClock {
    /// Starts from the time of a state.
    pub(super) fn new(latest: i64) -> EntryClock {
        EntryClock { steady: SteadyTime::default(), latest, stamped_by: None }
    }

    /// Returns the current log time. With `follows_wall`, it first jumps forward to the wall clock.
    pub(super) fn read(&mut self, now: Instant, wall: WallTime, follows_wall: bool) -> i64 {
        self.steady.read(now, wall, self.latest, follows_wall)
    }

    /// Returns the earliest timestamp that a new entry may get.
    pub(super) fn latest(&self) -> i64 {
        self.latest
    }

    /// Records the timestamp of a new entry.
    pub(super) fn on_stamped(&mut self, time: i64) {
        self.latest = self.latest.max(time);
    }

    /// Records the timestamp of an applied entry or an installed snapshot.
    pub(super) fn on_applied(&mut self, time: i64) {
        self.on_stamped(time);
        self.stamped_by = None;
    }

    /// Records the end of an input that was handled at `now`.
    pub(super) fn on_input_handled(&mut self, now: Instant) {
        self.stamped_by.get_or_insert(now);
    }

    /// Restarts the clock from the log: from the state's time, or from that of the last entry if it is not applied yet.
    ///
    /// The time since the last entry was applied counts, so that a quick succession of leaders does not stop the clock.
    pub(super) fn begin_term(&mut self, now: Instant, applied: i64, unapplied: Option<i64>) {
        let (since, time) = match unapplied {
            Some(time) => (now, time.max(applied)),
            None => (self.stamped_by.unwrap_or(now), applied),
        };
        self.latest = time;
        // An empty log has no time yet.
        self.steady = if time > 0 { SteadyTime::starting_at(since, time) } else { SteadyTime::default() };
    }
}
