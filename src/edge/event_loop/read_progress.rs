//! Tracks the event loop's read progress: the time up to which all received input has been passed to the state machine.
//!
//! A stalled process wakes up to full sockets and to timers that are all due. A peer may only be considered silent at
//! some time if it really was silent until then, so a deadline takes effect only once the loop has read everything that
//! arrived before it.
//!
//! Progress advances in rounds. A round begins before a poll, and ends once a poll has no more events to report and
//! every socket has been drained. Peers that send without pause cannot prolong it indefinitely.

use std::time::Duration;

use crate::base::time::Instant;

/// Number of passes over all sockets after which a round ends even if some still have data. By then each socket has
/// delivered more than the kernel usually buffers for it.
const PASSES_MAX: u32 = 16;

/// Time after which a round ends even so, once every socket has been read in it. Deadlines wait for that.
const ROUND_MAX: Duration = Duration::from_millis(500);

/// Read progress of one event loop.
#[derive(Debug, Default)]
pub(in crate::edge) struct ReadProgress {
    read_until: Instant,
    round: Option<Round>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    /// Start of the round. Input that had arrived by this time is read in it.
    began: Instant,
    /// Number of sockets that may have been ready at the start and have not been reported yet.
    unreported: usize,
    /// Number of passes since all sockets were reported.
    passes: u32,
}

impl ReadProgress {
    /// Starts a round, if none is in progress, before polling `sockets` sockets.
    pub(super) fn before_poll(&mut self, now: Instant, sockets: usize) {
        self.round.get_or_insert(Round { began: now, unreported: sockets.max(1), passes: 0 });
    }

    /// Records a poll that returned `events` of at most `most` events. A reported socket is reported again only after
    /// all others. Must not be called for an interrupted poll.
    pub(super) fn after_poll(&mut self, events: usize, most: usize) {
        if let Some(round) = &mut self.round {
            round.unreported = if events < most { 0 } else { round.unreported.saturating_sub(events) };
        }
    }

    /// Records that the poll had no events up to `until`.
    pub(super) fn was_quiet(&mut self, until: Instant) {
        if let Some(round) = &mut self.round {
            round.began = round.began.max(until);
        }
    }

    /// Records a pass in which every waiting socket was read once. `left` is whether there may be more to read.
    pub(super) fn after_reads(&mut self, left: bool, now: Instant) {
        self.end_pass(now, |passes| !left || passes >= PASSES_MAX);
    }

    /// Records a pass after which requests still wait for their turns. Their sockets have not been read meanwhile.
    pub(super) fn after_deferring(&mut self, now: Instant) {
        self.end_pass(now, |_| false);
    }

    fn end_pass(&mut self, now: Instant, is_last: impl FnOnce(u32) -> bool) {
        let Some(round) = self.round.as_mut().filter(|round| round.unreported == 0) else { return };
        round.passes += 1;
        // The first pass may have begun before the round.
        if is_last(round.passes) || (round.passes > 1 && now.since(round.began) >= ROUND_MAX) {
            self.read_until = self.read_until.max(round.began);
            self.round = None;
        }
    }

    /// Returns the time up to which all received input has been passed to the state machine.
    pub(in crate::edge) fn read_until(&self) -> Instant {
        self.read_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn read_progress_reaches_the_poll_time_once_all_sockets_are_drained() {
        let mut progress = ReadProgress::default();
        progress.before_poll(at(1), 10);
        progress.after_poll(3, 1024);
        progress.after_reads(true, at(1));
        progress.before_poll(at(2), 10);
        progress.after_poll(1, 1024);
        assert_eq!(progress.read_until(), at(0), "a socket has more still");
        progress.after_reads(false, at(1));
        assert_eq!(progress.read_until(), at(1), "later things may have come after the poll");
    }

    #[test]
    fn more_sockets_than_a_poll_reports_are_all_waited_for() {
        let mut progress = ReadProgress::default();
        for turn in 1..=3 {
            assert_eq!(progress.read_until(), at(0));
            progress.before_poll(at(turn), 2_500);
            progress.after_poll(1024, 1024);
            progress.after_reads(false, at(1));
        }
        assert_eq!(progress.read_until(), at(1));
    }

    #[test]
    fn interrupted_poll_does_not_advance_read_progress() {
        let mut progress = ReadProgress::default();
        progress.before_poll(at(1), 10);
        progress.after_reads(false, at(1));
        assert_eq!(progress.read_until(), at(0));
        // Input that arrived during the stop is reported and read now.
        for turn in [30, 31] {
            progress.before_poll(at(turn), 10);
            progress.after_poll(5, 1024);
            progress.after_reads(false, at(1));
        }
        assert_eq!(progress.read_until(), at(31));
    }

    #[test]
    fn read_progress_advances_to_the_end_of_a_quiet_period() {
        let mut progress = ReadProgress::default();
        progress.before_poll(at(1), 10);
        progress.after_poll(0, 1024);
        progress.was_quiet(at(9));
        progress.after_reads(false, at(1));
        assert_eq!(progress.read_until(), at(9));
    }

    #[test]
    fn endless_sender_delays_read_progress_by_bounded_passes() {
        let mut progress = ReadProgress::default();
        for turn in 1..=u64::from(PASSES_MAX) {
            assert_eq!(progress.read_until(), at(0));
            progress.before_poll(at(turn), 10);
            progress.after_poll(1, 1024);
            progress.after_reads(true, at(1));
        }
        assert_eq!(progress.read_until(), at(1));
    }

    #[test]
    fn deferred_requests_delay_read_progress_by_a_bounded_time() {
        let mut progress = ReadProgress::default();
        progress.before_poll(at(1), 10);
        progress.after_poll(1, 1024);
        (0..100).for_each(|_| progress.after_deferring(at(1)));
        assert_eq!(progress.read_until(), at(0));
        progress.after_deferring(at(1) + ROUND_MAX);
        assert_eq!(progress.read_until(), at(1));
    }
}
