//! The deadline of an outbound call, which covers its wait for a connection and for the answer.

use std::time::Duration;

use crate::base::time::Instant;

/// The time at which an outbound call is given up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(super) at: Instant,
    /// Time by which each byte from the called server postpones the deadline, up to `latest`.
    silence: Duration,
    latest: Instant,
}

impl Deadline {
    /// Returns a deadline that is never postponed.
    pub(crate) fn at(at: Instant) -> Deadline {
        Deadline { at, silence: Duration::ZERO, latest: at }
    }

    /// Returns a deadline that passes once the server has sent nothing for `silence`, or else after `limit`. The answer
    /// may wait behind those of other calls.
    pub(crate) fn after_silence(now: Instant, silence: Duration, limit: Duration) -> Deadline {
        Deadline { at: now + silence, silence, latest: now + limit }
    }

    /// Postpones the deadline by the time of the server's last byte, and returns whether it has passed nevertheless.
    pub(crate) fn has_passed(&mut self, now: Instant, received_at: impl FnOnce() -> Instant) -> bool {
        if self.at < self.latest {
            self.at = self.at.max(received_at() + self.silence).min(self.latest);
        }
        self.at <= now
    }
}
