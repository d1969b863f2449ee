//! Exponential backoff with jitter, so that processes that fail together do not retry together.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::rng::Rng;
#[cfg(feature = "server")]
use super::time::Instant;

/// The nominal delay after the first failure, and the longest one.
pub(crate) type Delays = RangeInclusive<Duration>;

/// Counts consecutive failures. Each doubles the nominal delay, and a delay lasts between half and all of that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backoff {
    /// Number of failures since the last success.
    pub(crate) failures: u32,
}

impl Backoff {
    /// Records a failure, and returns the delay before the next attempt.
    pub(crate) fn next_delay(&mut self, delays: Delays, rng: &mut Rng) -> Duration {
        let half = self.next_nominal(delays) / 2;
        half + rng.jitter(half)
    }

    /// Records a failure, and returns the delay without jitter, for an attempt that concerns no other process.
    pub(crate) fn next_nominal(&mut self, delays: Delays) -> Duration {
        let nominal = delays.start().saturating_mul(2u32.saturating_pow(self.failures)).min(*delays.end());
        self.failures = self.failures.saturating_add(1);
        nominal
    }

    /// Records a failure, and returns the time of the next attempt. The jitter is drawn from `now`, which differs
    /// between processes. Many attempts of one process that can fail at once need [`Backoff::next_delay`].
    #[cfg(feature = "server")]
    pub(crate) fn next_attempt(&mut self, now: Instant, delays: Delays) -> Instant {
        now + self.next_delay(delays, &mut Rng::from_seed(now.as_nanos()))
    }

    /// Records a success.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_longest_and_differ_between_seeds() {
        let delays = |seed| {
            let (mut backoff, mut rng) = (Backoff::default(), Rng::from_seed(seed));
            [(); 100].map(|()| backoff.next_delay(Duration::from_secs(1)..=Duration::from_secs(10), &mut rng))
        };
        for (delay, nominal) in delays(1).into_iter().zip([1, 2, 4, 8].into_iter().chain([10; 96])) {
            let nominal = Duration::from_secs(nominal);
            assert!((nominal / 2..nominal).contains(&delay), "{delay:?} of {nominal:?}");
        }
        assert_ne!(delays(1)[0], delays(2)[0]);
    }
}
