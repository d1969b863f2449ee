//! Monotonic clocks that return the `Instant` type of the sans-IO modules.

use std::sync::OnceLock;
use std::time;

use rustix::time::{ClockId, clock_gettime};

use crate::base::time::Instant;

/// Returns the time since the first call of this function, not counting system suspend.
pub(crate) fn now() -> Instant {
    static START: OnceLock<time::Instant> = OnceLock::new();
    Instant::ZERO + START.get_or_init(time::Instant::now).elapsed()
}

/// Returns the time since the host booted, including system suspend.
pub(crate) fn boot_now() -> Instant {
    Instant::ZERO + time::Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}
