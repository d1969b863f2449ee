//! Runs a fault-injection shell command at intervals during the load.

use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::edge::sys::child;

/// Interval for polling whether the command has exited or the load has ended.
const LOOK: Duration = Duration::from_millis(20);
/// Time a command may keep running after the load has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts of the fault commands that were run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    pub(crate) begun: u64,
    /// Commands that failed to start, exited with a nonzero status, or had to be killed.
    pub(crate) failed: u64,
}

/// Runs a shell command once per interval, one at a time, until the load ends. `HOLDFAST_FAULT` holds the number of the
/// run.
pub(crate) fn run(command: &str, every: Duration, over: &AtomicBool) -> Faults {
    let mut faults = Faults::default();
    let mut due = Instant::now() + every;
    while !over.load(Ordering::Relaxed) {
        if Instant::now() < due {
            thread::sleep(LOOK.min(due.saturating_duration_since(Instant::now())));
            continue;
        }
        due += every;
        faults.begun += 1;
        let child = child::command("/bin/sh")
            .args(["-c", command])
            .env("HOLDFAST_FAULT", faults.begun.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        let done = child.map(|child| ended_well(child, over));
        faults.failed += u64::from(!done.unwrap_or(false));
    }
    faults
}

/// Waits for a command and returns whether it succeeded. Kills it if it outlives the load by `EXIT_TIMEOUT`.
fn ended_well(mut child: Child, over: &AtomicBool) -> bool {
    let mut until = None;
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return status.success(),
            Ok(None) => {}
            Err(_) => return false,
        }
        if over.load(Ordering::Relaxed) {
            let until = *until.get_or_insert_with(|| Instant::now() + EXIT_TIMEOUT);
            if Instant::now() >= until {
                // The command may have exited already, which is fine.
                let _ = child.kill();
                return child.wait().is_ok_and(|status| status.success());
            }
        }
        thread::sleep(LOOK);
    }
}
