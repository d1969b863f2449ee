//! Decides when the reads or writes that have gathered are sent to the leader.
//!
//! A batch costs the servers the same wake-ups and syncs, however few calls it has. While many callers are active at a
//! time, a call therefore waits briefly for those of the others. With few callers, no call waits.

use std::time::Duration;

use crate::base::time::Instant;

/// Number of concurrent callers from which calls wait for each other, and the highest number that counts.
const CALLERS_MIN: usize = 16;
const CALLERS_MAX: usize = 128;
/// Time after which the callers are counted anew. Waiting raises the number of calls in progress, so a steady stream of
/// independent calls would otherwise go on waiting after one burst.
const RECOUNT_AFTER: Duration = Duration::from_secs(2);
/// Time for which reads wait for each other, and the longest time for writes.
const READ_DELAY: Duration = Duration::from_millis(2);
const WRITE_DELAY_MAX: Duration = Duration::from_millis(10);

/// Reads wait for half of the callers. The other half keeps the leader busy.
pub(super) type ReadPace = Pace<2>;
/// Writes wait for all callers, because each batch costs every server a sync.
pub(super) type WritePace = Pace<1>;

/// The number of calls that wait, and of those that are expected. The callers are divided among so many `BATCHES`.
#[derive(Debug)]
pub(super) struct Pace<const BATCHES: usize> {
    /// The most calls that were in progress at a time, reduced by each wait in vain.
    callers: usize,
    /// Time at which the count of `callers` began. No call waits or counts while it is in the future.
    counted_from: Instant,
    gathered: usize,
    first_at: Instant,
    delay: Duration,
}

impl Default for ReadPace {
    fn default() -> ReadPace {
        Pace::with_delay(READ_DELAY)
    }
}

impl Default for WritePace {
    fn default() -> WritePace {
        Pace::with_delay(Duration::ZERO)
    }
}

impl WritePace {
    /// Notes how long the leader took for a write. The next writes wait about as long: a longer wait would save
    /// more CPU time, but lower the rate of callers that pause between their writes.
    pub(super) fn on_completed(&mut self, took: Duration) {
        // A few stragglers complete quickly, which must not cut the next batch short.
        self.delay = (took + self.delay.saturating_sub(took) * 31 / 32).min(WRITE_DELAY_MAX);
    }
}

impl<const BATCHES: usize> Pace<BATCHES> {
    fn with_delay(delay: Duration) -> Self {
        Pace { callers: 0, counted_from: Instant::ZERO, gathered: 0, first_at: Instant::ZERO, delay }
    }

    /// Notes the number of calls in progress, including a new one. Returns whether there are many callers.
    pub(super) fn note_callers(&mut self, now: Instant, in_progress: usize) -> bool {
        if now.since(self.counted_from) >= RECOUNT_AFTER {
            // The last batch gets the time to wait and to complete.
            (self.callers, self.counted_from) = (0, now.max(self.first_at + self.delay * 2));
        }
        if now >= self.counted_from {
            self.callers = self.callers.max(in_progress.min(CALLERS_MAX));
        }
        self.callers >= CALLERS_MIN
    }

    pub(super) fn on_gathered(&mut self, now: Instant) {
        if self.gathered == 0 {
            self.first_at = now;
        }
        self.gathered += 1;
    }

    fn waits(&self) -> bool {
        self.callers >= CALLERS_MIN && (1..self.callers / BATCHES).contains(&self.gathered)
    }

    /// Returns the time at which to send the gathered calls.
    pub(super) fn send_at(&self) -> Instant {
        if self.waits() { self.first_at + self.delay } else { Instant::ZERO }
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
        pace.note_callers(Instant::ZERO, burst);
        let round = |_: &usize| {
            for in_progress in 1..=reads {
                pace.note_callers(Instant::ZERO, in_progress);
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

    #[test]
    fn the_delay_follows_many_quick_writes_but_not_a_few() {
        let delays = [4, 128].map(|quick| {
            let mut pace = WritePace::default();
            pace.on_completed(Duration::from_millis(6));
            (0..quick).for_each(|_| pace.on_completed(Duration::from_millis(1)));
            pace.delay.as_millis()
        });
        assert_eq!(delays, [5, 1]);
    }

    #[test]
    fn a_steady_stream_of_independent_writes_stops_waiting_after_a_burst() {
        for interval in [210, 250, 400].map(Duration::from_micros) {
            let (mut pace, took) = (WritePace::default(), Duration::from_millis(3));
            let (mut ends, mut last_wait) = (Vec::new(), Duration::ZERO);
            pace.on_completed(took);
            pace.note_callers(Instant::ZERO, 20);
            for elapsed in (0..32_000).map(|nth| interval * nth) {
                let now = Instant::ZERO + elapsed;
                ends.retain(|end| *end > now);
                pace.note_callers(now, ends.len() + pace.gathered + 1);
                pace.on_gathered(now);
                if pace.send_at() > now {
                    last_wait = elapsed;
                } else {
                    ends.resize(ends.len() + pace.gathered, now + took);
                    pace.on_sent();
                }
            }
            assert!(!last_wait.is_zero() && last_wait < Duration::from_secs(2), "{interval:?} {last_wait:?}");
        }
    }
}
