//! The pauses between the attempts of a call, for the client and the commands.

use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::{Duration, Instant};

use crate::base::backoff::{Backoff, Delays};
use crate::base::rng::Rng;
#[cfg(feature = "server")]
use crate::client::error::{Class, Error};

/// The library's first and longest pause between two rounds of attempts.
const DEFAULT_DELAYS: Delays = Duration::from_millis(25)..=Duration::from_secs(1);

/// A series of growing pauses with jitter.
pub(crate) struct Pauses {
    delays: Delays,
    backoff: Backoff,
}

impl Default for Pauses {
    fn default() -> Pauses {
        Pauses::new(DEFAULT_DELAYS)
    }
}

impl Pauses {
    pub(crate) fn new(delays: Delays) -> Pauses {
        Pauses { delays, backoff: Backoff::default() }
    }

    /// Starts again with the shortest pause.
    pub(crate) fn reset(&mut self) {
        self.backoff.reset();
    }

    /// Records a failure, and returns the pause before the next attempt.
    pub(crate) fn next_pause(&mut self) -> Duration {
        self.backoff.next_delay(self.delays.clone(), &mut Rng::from_seed(RandomState::new().hash_one(0)))
    }

    /// Sleeps before an attempt that must end by `deadline`. Returns false, without sleeping, if the pause would reach
    /// the deadline.
    pub(crate) fn wait(&mut self, deadline: Instant) -> bool {
        let pause = self.next_pause();
        if deadline.saturating_duration_since(Instant::now()) <= pause {
            return false;
        }
        thread::sleep(pause);
        true
    }

    /// Sleeps before an attempt that has a time limit of its own and must begin by `deadline`. Returns false if the
    /// deadline has passed.
    #[cfg(feature = "server")]
    pub(crate) fn wait_to_begin(&mut self, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        thread::sleep(left.min(self.next_pause()));
        !left.is_zero()
    }

    /// Repeats an idempotent operation that has failed with `error`. No attempt begins after `deadline`.
    ///
    /// # Errors
    /// Returns a refusal at once. At the deadline, returns the last unknown outcome, or else the last error.
    #[cfg(feature = "server")]
    pub(crate) fn repeat<T>(
        mut self,
        mut error: Error,
        deadline: Instant,
        mut attempt: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        while error.class() != Class::Refused && self.wait_to_begin(deadline) {
            match attempt() {
                Ok(reply) => return Ok(reply),
                // An earlier attempt may have been applied, even if this one was not sent.
                Err(next)
                    if error.is_outcome_unknown()
                        && !matches!(next.class(), Class::Refused | Class::OutcomeUnknown) => {}
                Err(next) => error = next,
            }
        }
        Err(error)
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;

    #[test]
    fn repeating_ends_with_success_or_a_refusal_and_else_keeps_an_unknown_outcome() {
        let (unknown, unsent) = (Error::answered("outcome unknown"), Error::NotSent(String::new()));
        let repeat = |limit_ms, last: Result<(), Error>| {
            let (pauses, mut first) = (Pauses::new(Duration::ZERO..=Duration::ZERO), Some(Err(unsent.clone())));
            let deadline = Instant::now() + Duration::from_millis(limit_ms);
            pauses.repeat(unknown.clone(), deadline, || first.take().unwrap_or_else(|| last.clone()))
        };
        for last in [Ok(()), Err(Error::answered("Permission denied"))] {
            assert_eq!(repeat(60_000, last.clone()), last);
        }
        assert_eq!(repeat(10, Err(unsent.clone())), Err(unknown.clone()));
    }
}
