//! Schedules our keepalive pings and their timeouts. The session itself answers the peer's pings.
//!
//! Source: yamux `spec.md`, "Ping", and `keepalive()` in `session.go` of yamux 0.1.2: an interval runs from the start
//! or from the last answer, never from the last ping.

use std::time::Duration;

use crate::base::time::Instant;

/// A deadline that never comes.
pub(crate) const NEVER: Instant = Instant::from_nanos(u64::MAX);

/// The deadline `after` from `now`; zero means never.
pub(crate) fn deadline(now: Instant, after: Duration) -> Instant {
    if after.is_zero() { NEVER } else { now + after }
}

/// The action that the keepalive timer requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepaliveAction {
    /// No action is due.
    Nothing,
    /// A ping with this value is to be sent.
    Ping(u32),
    /// The last ping was not answered in time.
    Dead,
}

/// The keepalive timer. At most one ping is outstanding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keepalive {
    /// Deadline for sending the next ping, or for the answer to the outstanding one.
    deadline: Instant,
    /// Value of the next ping; they count up from 0.
    next_value: u32,
    waiting: bool,
}

impl Keepalive {
    /// Starts the timer at `now`. With a zero interval no ping is ever sent.
    pub(crate) fn new(now: Instant, interval: Duration) -> Keepalive {
        Keepalive { deadline: deadline(now, interval), next_value: 0, waiting: false }
    }

    /// Returns the time at which to call [`Keepalive::handle_timeout`].
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        (self.deadline != NEVER).then_some(self.deadline)
    }

    /// Returns the action due at `now`. A returned ping counts as sent and must be answered within `timeout` (zero: no
    /// limit).
    pub(crate) fn handle_timeout(&mut self, now: Instant, timeout: Duration) -> KeepaliveAction {
        if self.deadline == NEVER || now < self.deadline {
            return KeepaliveAction::Nothing;
        }
        if self.waiting {
            return KeepaliveAction::Dead;
        }
        let value = self.next_value;
        self.next_value = value.wrapping_add(1);
        self.waiting = true;
        self.deadline = deadline(now, timeout);
        KeepaliveAction::Ping(value)
    }

    /// Restarts the wait for an answer, because stream data has moved and the ping or its answer may be behind more.
    pub(super) fn on_progress(&mut self, now: Instant, timeout: Duration) {
        if self.waiting {
            self.deadline = deadline(now, timeout);
        }
    }

    /// The peer answered a ping. An answer to anything but the ping under way is ignored.
    pub(crate) fn answered(&mut self, now: Instant, value: u32, interval: Duration) {
        if self.waiting && value == self.next_value.wrapping_sub(1) {
            self.waiting = false;
            self.deadline = deadline(now, interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(30);
    const TIMEOUT: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn an_interval_runs_from_the_last_answer() {
        // R1.32
        let mut keepalive = Keepalive::new(at(0), INTERVAL);
        assert_eq!(keepalive.poll_timeout(), Some(at(30)));
        assert_eq!(keepalive.handle_timeout(at(29), TIMEOUT), KeepaliveAction::Nothing);
        assert_eq!(keepalive.handle_timeout(at(31), TIMEOUT), KeepaliveAction::Ping(0));
        assert_eq!(keepalive.poll_timeout(), Some(at(41)));
        for unknown in [1, 7, u32::MAX] {
            keepalive.answered(at(32), unknown, INTERVAL);
            assert_eq!(keepalive.poll_timeout(), Some(at(41)), "{unknown}");
        }
        keepalive.answered(at(33), 0, INTERVAL);
        keepalive.answered(at(50), 0, INTERVAL);
        assert_eq!(keepalive.poll_timeout(), Some(at(63)));
        assert_eq!(keepalive.handle_timeout(at(63), TIMEOUT), KeepaliveAction::Ping(1));
        assert_eq!(keepalive.handle_timeout(at(72), TIMEOUT), KeepaliveAction::Nothing);
        assert_eq!(keepalive.handle_timeout(at(73), TIMEOUT), KeepaliveAction::Dead);
    }

    #[test]
    fn zero_disables_the_keepalive_interval_or_timeout() {
        let mut keepalive = Keepalive::new(at(0), Duration::ZERO);
        assert_eq!(
            (keepalive.poll_timeout(), keepalive.handle_timeout(NEVER, TIMEOUT)),
            (None, KeepaliveAction::Nothing)
        );
        let mut keepalive = Keepalive::new(at(0), INTERVAL);
        assert_eq!(keepalive.handle_timeout(at(30), Duration::ZERO), KeepaliveAction::Ping(0));
        assert_eq!(keepalive.poll_timeout(), None);
    }
}
