//! Lingering close: how long a draining connection stays open for late calls, and the reply that they get.
//!
//! A peer that keeps a connection or stream for reuse may be sending a call just as we close. It would see EOF instead
//! of a reply and could not tell whether its write was applied. A draining connection therefore keeps reading for a
//! while, and answers every call with an error that sends the peer to another server. Nomad's pool (`helper/pool`)
//! needs this, because it reuses its idle streams even after a GoAway.

use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::class::NO_LEADER;

/// Error returned for a late call. Agents retry it immediately on another server.
pub(super) const DRAINING_ERROR: &str = NO_LEADER;

/// Time without a call after which a draining connection is closed.
pub(super) const LINGER: Duration = Duration::from_secs(1);

/// Upper bound on lingering while no call is in progress, because some peers would keep calling forever.
const LINGER_MAX: Duration = Duration::from_secs(5);

/// The period in which a draining session answers new calls with an error.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger {
    quiet_at: Instant,
    end: Instant,
    /// Whether calls are in progress. The peer may reuse their streams once they are answered.
    waits: bool,
}

impl Linger {
    pub(super) fn new(now: Instant) -> Linger {
        Linger { quiet_at: now + LINGER, end: now + LINGER_MAX, waits: false }
    }

    /// Extends the period after a call from the peer, up to its limit.
    pub(super) fn on_call(&mut self, now: Instant) {
        self.quiet_at = (now + LINGER).min(self.end);
    }

    /// Records whether calls are in progress, and restarts the period when the last one ends.
    pub(super) fn watch(&mut self, now: Instant, is_busy: bool) {
        if self.waits && !is_busy {
            *self = Linger::new(now);
        }
        self.waits = is_busy;
    }

    /// Returns the time at which the connection can be closed, or `None` while calls are in progress.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.waits).then_some(self.quiet_at)
    }
}
