//! The system's monotonic and wall clocks. The only file that reads either for the daemon.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::time::{Clock, Instant, WallTime};

/// The system clocks. Monotonic time counts from the creation of this value.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    began: std::time::Instant,
}

impl SystemClock {
    /// Returns a clock whose monotonic time starts at zero.
    pub fn start() -> SystemClock {
        SystemClock { began: std::time::Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::from_nanos(u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn wall(&self) -> WallTime {
        wall()
    }
}

/// Returns the wall-clock time.
pub fn wall() -> WallTime {
    // A time before 1970 means that the clock was never set, and the epoch is as good as any other wrong time.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime::from_unix_nanos(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_begins_at_zero_and_never_goes_back() {
        let clock = SystemClock::start();
        let first = clock.now();
        assert!(first.as_nanos() < 10_000_000_000);
        assert!(clock.now() >= first);
        assert!(clock.wall().unix_seconds() > 1_700_000_000);
    }
}
