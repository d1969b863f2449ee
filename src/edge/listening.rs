//! How far the loop has listened: a time by which everything that had arrived was handed to the machine.
//!
//! A process that stood still wakes up to sockets full of what came meanwhile, and to timers that are all due. Whoever
//! is taken for silent at a time must have been silent until then, so a deadline counts only once the loop has listened
//! up to it.
//!
//! It is reckoned in rounds. A round begins before a poll. It is over once a poll had no more events to report and every
//! socket was read until it had nothing more; peers that send without end cannot draw it out for ever.

use crate::base::time::Instant;

/// Passes through all sockets after which a round is over, although some still have bytes. Each has then given more than
/// the system usually keeps for it.
const PASSES_MAX: u32 = 16;

/// The rounds of one loop.
#[derive(Debug, Default)]
pub(super) struct Listening {
    heard: Instant,
    round: Option<Round>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    /// What had arrived by then is read in this round.
    began: Instant,
    /// Sockets that may have been ready then and were not reported yet.
    unreported: usize,
    /// Passes since all were.
    passes: u32,
}

impl Listening {
    /// A poll of so many sockets is about to begin.
    pub(super) fn before_poll(&mut self, now: Instant, sockets: usize) {
        self.round.get_or_insert(Round { began: now, unreported: sockets.max(1), passes: 0 });
    }

    /// The poll reported so many events, of `most` that it can. A socket that was reported comes again only behind all
    /// others. Not to be called for a poll that was interrupted.
    pub(super) fn after_poll(&mut self, events: usize, most: usize) {
        if let Some(round) = &mut self.round {
            round.unreported = if events < most { 0 } else { round.unreported.saturating_sub(events) };
        }
    }

    /// The poll found nothing until this time.
    pub(super) fn was_quiet(&mut self, until: Instant) {
        if let Some(round) = &mut self.round {
            round.began = round.began.max(until);
        }
    }

    /// Each socket that waited was read once more; `left` says whether there may be more to read.
    pub(super) fn after_reads(&mut self, left: bool) {
        let Some(round) = self.round.as_mut().filter(|round| round.unreported == 0) else { return };
        round.passes += 1;
        if !left || round.passes >= PASSES_MAX {
            self.heard = self.heard.max(round.began);
            self.round = None;
        }
    }

    /// Everything that had arrived by then was handed in.
    pub(super) fn heard(&self) -> Instant {
        self.heard
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn what_came_before_a_poll_is_heard_once_all_is_read() {
        let mut listening = Listening::default();
        listening.before_poll(at(1), 10);
        listening.after_poll(3, 1024);
        listening.after_reads(true);
        listening.before_poll(at(2), 10);
        listening.after_poll(1, 1024);
        assert_eq!(listening.heard(), at(0), "a socket has more still");
        listening.after_reads(false);
        assert_eq!(listening.heard(), at(1), "later things may have come after the poll");
    }

    #[test]
    fn more_sockets_than_a_poll_reports_are_all_waited_for() {
        let mut listening = Listening::default();
        for turn in 1..=3 {
            assert_eq!(listening.heard(), at(0));
            listening.before_poll(at(turn), 2_500);
            listening.after_poll(1024, 1024);
            listening.after_reads(false);
        }
        assert_eq!(listening.heard(), at(1));
    }

    #[test]
    fn a_poll_that_a_stop_interrupted_says_nothing() {
        let mut listening = Listening::default();
        listening.before_poll(at(1), 10);
        listening.after_reads(false);
        assert_eq!(listening.heard(), at(0));
        // What came during the stop is reported and read now.
        for turn in [30, 31] {
            listening.before_poll(at(turn), 10);
            listening.after_poll(5, 1024);
            listening.after_reads(false);
        }
        assert_eq!(listening.heard(), at(31));
    }

    #[test]
    fn a_quiet_time_is_heard_to_its_end() {
        let mut listening = Listening::default();
        listening.before_poll(at(1), 10);
        listening.after_poll(0, 1024);
        listening.was_quiet(at(9));
        listening.after_reads(false);
        assert_eq!(listening.heard(), at(9));
    }

    #[test]
    fn a_peer_that_sends_without_end_holds_nobody_up_for_ever() {
        let mut listening = Listening::default();
        for turn in 1..=u64::from(PASSES_MAX) {
            assert_eq!(listening.heard(), at(0));
            listening.before_poll(at(turn), 10);
            listening.after_poll(1, 1024);
            listening.after_reads(true);
        }
        assert_eq!(listening.heard(), at(1));
    }
}
