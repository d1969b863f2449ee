//! The system's monotonic and wall clocks. The only file that reads either for the daemon.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::base::time::{Clock, Instant, WallTime};

/// The system clocks. Monotonic time counts from the creation of this value. It includes system suspend, during which
/// the other servers go on and a leader's lease runs out. A hypervisor may pause a machine without advancing this clock,
/// so only consistent reads, which do not rely on the lease, are safe there.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    began: Duration,
}

impl SystemClock {
    /// Returns a clock whose monotonic time starts at zero.
    pub fn start() -> SystemClock {
        SystemClock { began: since_boot() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::ZERO + since_boot().saturating_sub(self.began)
    }

    fn wall(&self) -> WallTime {
        wall()
    }
}

/// Reads `CLOCK_BOOTTIME`. The standard library's `CLOCK_MONOTONIC` stops during suspend.
fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Returns the wall-clock time.
pub(crate) fn wall() -> WallTime {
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

    // A time namespace whose boot clock is ahead of its monotonic clock looks like a machine that was suspended.
    #[test]
    #[ignore = "needs root, to make a namespace"]
    fn time_includes_suspend() {
        const INSIDE: &str = "HOLDFAST_TEST_SUSPENDED";
        const SUSPENDED: Duration = Duration::from_secs(1_000_000_000);
        if std::env::var_os(INSIDE).is_some() {
            let since_boot = SystemClock { began: Duration::ZERO }.now();
            return assert!(since_boot >= Instant::ZERO + SUSPENDED);
        }
        let suspended = || {
            let mut command = std::process::Command::new("unshare");
            command.args(["--time", "--fork", "--boottime", &SUSPENDED.as_secs().to_string()]).env(INSIDE, "1");
            command
        };
        let works = suspended().arg("true").output().is_ok_and(|ran| ran.status.success());
        assert!(works, "SKIP: time namespaces cannot be made here");
        let ran = suspended()
            .arg(std::env::current_exe().unwrap())
            .args(["--ignored", "time_includes_suspend"])
            .output()
            .unwrap();
        let output = String::from_utf8_lossy(&ran.stdout);
        assert!(output.contains("1 passed"), "{output}");
    }
}
