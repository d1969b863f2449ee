//! Decides when the reads that have gathered are sent to the leader.
//!
//! Reads usually wait only for the inputs that are pending. While many callers read at a time, they also wait briefly for
//! half of those callers. The other half then keeps the leader busy, and the leader wakes less often.

use std::time::Duration;

use crate::base::time::Instant;

/// Number of concurrent callers from which reads wait for each other, and the highest number that counts.
const CALLERS_MIN: usize = 16;
const CALLERS_MAX: usize = 128;
/// Time for which reads wait for each other.
const DELAY_MAX: Duration = Duration::from_millis(1);

/// The number of reads that wait, and of those that are expected.
#[derive(Debug, Default)]
pub(super) struct ReadPace {
    /// The most reads that were in progress at a time, reduced by each wait in vain.
    callers: usize,
    gathered: usize,
    first_at: Instant,
}

impl ReadPace {
    /// Notes the number of reads in progress, including a new one. Returns whether others are likely to join that one.
    pub(super) fn expects_others(&mut self, in_progress: usize) -> bool {
        self.callers = self.callers.max(in_progress.min(CALLERS_MAX));
        in_progress > 1 || self.callers >= CALLERS_MIN
    }

    pub(super) fn on_gathered(&mut self, now: Instant) {
        if self.gathered == 0 {
            self.first_at = now;
        }
        self.gathered += 1;
    }

    fn waits(&self) -> bool {
        self.callers >= CALLERS_MIN && (1..self.callers / 2).contains(&self.gathered)
    }

    /// Returns the time at which to send the gathered reads.
    pub(super) fn send_at(&self) -> Instant {
        if self.waits() { self.first_at + DELAY_MAX } else { Instant::ZERO }
    }

    pub(super) fn on_sent(&mut self) {
        if self.waits() {
            self.callers = if self.gathered == 1 { 0 } else { self.callers * 3 / 4 };
        }
        self.gathered = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 100 rounds of so many reads wait, after a burst.
    fn waits(burst: usize, reads: usize) -> usize {
        let mut pace = ReadPace::default();
        pace.expects_others(burst);
        let round = |_: &usize| {
            for in_progress in 1..=reads {
                pace.expects_others(in_progress);
                pace.on_gathered(Instant::ZERO);
            }
            let send_at = pace.send_at();
            pace.on_sent();
            send_at > Instant::ZERO
        };
        (0..100).filter(round).count()
    }

    #[test]
    fn reads_soon_stop_waiting_for_callers_that_have_gone() {
        let cases = [(15, 2), (64, 32), (64, 1), (64, 20), (64, 2), (10_000, 2)];
        assert_eq!(cases.map(|(burst, reads)| waits(burst, reads)), [0, 0, 1, 2, 5, 8]);
    }
}
