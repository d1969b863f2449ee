//! The retry budget of a call: how long it has waited to be served, and how often it was lost at another server.
//!
//! The hold timeout counts from when the call began to wait. Losing the call with a server restarts the timeout, but
//! only a limited number of times. Time that is known to have passed without a leader always counts.

use std::time::Duration;

use crate::base::time::Instant;

/// Number of losses after which a call uses a freshly dialled connection (R3.11).
const POOLED_TRIES: u8 = 2;
/// Number of losses after which a further loss no longer restarts the hold timeout.
const MAX_LOSSES: u8 = 3;
/// A blocking call that has waited this long at a server is assumed not to have caused that server's failure.
const HARMLESS_AFTER: Duration = Duration::from_secs(1);

/// The retry budget of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RetryBudget {
    /// Time from which the hold timeout counts.
    held_since: Option<Instant>,
    losses: u8,
    /// Time of the last loss.
    lost_at: Instant,
}

/// A failed attempt to have another server serve a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedAttempt {
    /// Whether the server or the connection was lost, as opposed to an error being returned.
    pub was_lost: bool,
    /// Duration of the attempt.
    pub lasted: Duration,
    /// Whether the call is cheap to run, so that it takes long only by waiting for a change or a lock.
    pub is_light: bool,
    /// Whether the wait that the caller asked for has time left.
    pub is_awaited: bool,
    /// Whether the call was sent to the leader and a different server leads by now.
    pub leads_another: bool,
    /// Time since which the leader that the call needs is known to be missing.
    pub leaderless_since: Option<Instant>,
}

impl RetryBudget {
    /// Creates the budget of a call that has just arrived.
    pub(crate) fn new(now: Instant) -> RetryBudget {
        RetryBudget { held_since: None, losses: 0, lost_at: now }
    }

    /// Starts the hold timeout unless it is running, and returns the time from which it counts.
    pub(crate) fn wait(&mut self, now: Instant) -> Instant {
        *self.held_since.get_or_insert(now)
    }

    /// Resets the hold timeout, so that it starts again with the next wait.
    pub(crate) fn start_anew(&mut self) {
        self.held_since = None;
    }

    /// Restarts the hold timeout after an attempt that began at `began`: from the time at which the leader went missing,
    /// or else from now.
    pub(crate) fn restart(&mut self, now: Instant, began: Instant, leaderless_since: Option<Instant>) {
        self.held_since = Some(leaderless_since.map_or(now, |since| since.max(self.held_since.unwrap_or(began))));
    }

    /// Returns the part of the hold timeout `hold` that is left.
    pub(crate) fn left(&self, now: Instant, hold: Duration) -> Duration {
        self.held_since.map_or(hold, |since| hold.saturating_sub(now.since(since)))
    }

    /// Records that a connection was lost while it carried the call.
    pub(crate) fn lose(&mut self, now: Instant) {
        (self.losses, self.lost_at) = (self.losses.saturating_add(1), now);
    }

    /// Returns the time after which a connection must have been established to carry the call, if it was lost
    /// repeatedly.
    pub(crate) fn newer_than(&self) -> Option<Instant> {
        (self.losses >= POOLED_TRIES).then_some(self.lost_at)
    }

    /// Returns whether the budget allows trying the last remaining server again.
    pub(crate) fn may_repeat(&self) -> bool {
        self.losses < MAX_LOSSES
    }

    /// Records a failed attempt and returns whether to retry the call. `hold` is the hold timeout.
    pub(crate) fn goes_on(&mut self, now: Instant, hold: Duration, stay: &FailedAttempt) -> bool {
        let began = Instant::ZERO + now.since(Instant::ZERO).saturating_sub(stay.lasted);
        // A server without a leader holds a call for the time that its forwarder has left.
        let was_held = |time: Duration| (time..time + HARMLESS_AFTER).contains(&stay.lasted);
        if stay.was_lost {
            if stay.is_light && stay.lasted >= HARMLESS_AFTER {
                self.losses = 0;
            }
            self.lose(now);
            if self.losses <= MAX_LOSSES {
                self.restart(now, began, stay.leaderless_since);
            }
        } else if stay.is_awaited
            // The time went into the wait that the caller asked for, unless it matches a hold timeout without a leader.
            && stay.lasted >= HARMLESS_AFTER
            && (stay.leaderless_since.is_some() || !(was_held(hold) || was_held(self.left(began, hold))))
        {
            self.restart(now, began, stay.leaderless_since);
        } else if stay.leaderless_since.is_some() {
            // The other server has held the call.
            self.wait(began);
        }
        if self.held_since.is_none_or(|since| now.since(since) < hold) {
            return true;
        }
        // The time was spent at a former leader, and the current one has not been tried yet.
        if !stay.leads_another || !self.may_repeat() {
            return false;
        }
        self.losses += 1;
        self.restart(now, began, stay.leaderless_since);
        stay.leaderless_since.is_none() || !self.left(now, hold).is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLD: Duration = Duration::from_secs(5);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn stay(seconds: u64) -> FailedAttempt {
        let lasted = Duration::from_secs(seconds);
        FailedAttempt {
            was_lost: false,
            lasted,
            is_light: false,
            is_awaited: false,
            leads_another: false,
            leaderless_since: None,
        }
    }

    #[test]
    fn error_does_not_reset_the_retry_budget() {
        let mut tries = RetryBudget::new(at(0));
        assert_eq!(tries.wait(at(1)), at(1));
        assert!(tries.goes_on(at(5), HOLD, &stay(1)));
        assert_eq!(tries.wait(at(5)), at(1));
        assert!(!tries.goes_on(at(6), HOLD, &stay(1)));
        // Whoever leads now is asked, a few times.
        let stay = FailedAttempt { leads_another: true, ..stay(1) };
        for round in 1..=4 {
            assert_eq!(tries.goes_on(at(10 * round), HOLD, &stay), round < 4);
            tries.wait(at(10 * round));
        }
    }

    #[test]
    fn lost_server_resets_the_retry_budget_up_to_three_times() {
        let lost = FailedAttempt { was_lost: true, ..stay(6) };
        let mut tries = RetryBudget::new(at(0));
        tries.wait(at(0));
        for (round, pooled) in [(1, true), (2, false), (3, false)] {
            assert!(tries.goes_on(at(10 * round), HOLD, &lost));
            assert_eq!(tries.newer_than().is_none(), pooled);
        }
        assert!(!tries.may_repeat());
        assert!(!tries.goes_on(at(40), HOLD, &lost));
        // A call that only waits has not brought the servers down.
        let waited = FailedAttempt { is_light: true, ..lost };
        assert!((5..50).all(|round| tries.goes_on(at(10 * round), HOLD, &waited)));
    }

    #[test]
    fn time_without_a_leader_counts_whatever_ends_the_attempt() {
        let leaderless = FailedAttempt { leaderless_since: Some(at(56)), ..stay(60) };
        for attempt in [
            FailedAttempt { was_lost: true, ..leaderless },
            FailedAttempt { is_awaited: true, ..leaderless },
            FailedAttempt { leads_another: true, ..leaderless },
            FailedAttempt { lasted: Duration::from_secs(4), ..leaderless },
        ] {
            let mut budget = RetryBudget::new(at(0));
            assert!(budget.goes_on(at(60), HOLD, &attempt), "{attempt:?}");
            assert_eq!(budget.left(at(60), HOLD), Duration::from_secs(1), "{attempt:?}");
            assert!(!budget.goes_on(at(61), HOLD, &attempt), "{attempt:?}");
        }
    }

    #[test]
    fn a_server_that_holds_a_query_for_the_rest_of_the_timeout_uses_it_up() {
        let mut budget = RetryBudget::new(at(0));
        budget.wait(at(0));
        assert!(!budget.goes_on(at(5), HOLD, &FailedAttempt { is_awaited: true, ..stay(4) }));
    }

    #[test]
    fn requested_blocking_time_does_not_use_the_retry_budget() {
        for (lasted, goes_on) in [(0, false), (2, true), (5, false), (7, true)] {
            let mut tries = RetryBudget::new(at(0));
            tries.wait(at(0));
            let stay = FailedAttempt { is_awaited: true, ..stay(lasted) };
            assert_eq!(tries.goes_on(at(20), HOLD, &stay), goes_on, "{lasted}");
        }
    }
}
