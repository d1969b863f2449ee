//! The signals of the supervisor's own process: catching them, stopping by them and ending by them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_current_process_group, kill_process};
use signal_hook::flag;
use signal_hook::iterator::{Handle, Signals};

use crate::cli::Failure;
use crate::cli::var::child::job::{END_SIGNALS, FORWARDED_SIGNALS, STOP_SIGNALS};
use crate::client::boot_now as now;
use crate::edge::sys::os::{Disposition, with_disposition};

/// Maximum time for the handler of CONT to run after this process has been continued.
const CONTINUED_WAIT_MAX: Duration = Duration::from_millis(200);
/// Polling interval for that wait.
const CONTINUED_STEP: Duration = Duration::from_millis(2);

/// Whether no supervisor has taken over the signals yet.
static IS_UNSUPERVISED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));
/// Whether CONT has arrived since the last suspension.
static WAS_CONTINUED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
/// Whether one of [`END_SIGNALS`] has been caught, and has not reached the supervisor yet.
static IS_END_PENDING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Lets signals end this process until a supervisor takes them over, also as PID 1, which the kernel spares every signal
/// that it does not catch.
///
/// # Errors
/// Fails if a handler cannot be installed.
pub(crate) fn end_on_signals_as_init() -> Result<(), Failure> {
    if getpid().is_init() {
        for number in not_ignored(&END_SIGNALS) {
            flag::register_conditional_shutdown(number, 128 + number, Arc::clone(&IS_UNSUPERVISED)).map_err(failed)?;
        }
    }
    Ok(())
}

/// Passes the signals that this process receives to `deliver`, on a thread of their own, until the handle is closed or
/// `deliver` returns false.
pub(super) fn listen(has_terminal: bool, deliver: impl Fn(Signal) -> bool + Send + 'static) -> Result<Handle, Failure> {
    let mut wanted = not_ignored(&FORWARDED_SIGNALS);
    wanted.push(Signal::CHILD.as_raw());
    if has_terminal {
        wanted.extend(not_ignored(&STOP_SIGNALS));
        wanted.push(Signal::WINCH.as_raw());
        flag::register(Signal::CONT.as_raw(), Arc::clone(&WAS_CONTINUED)).map_err(failed)?;
        // Handlers run in the order of their registration, so the flag is set before the signal is passed on.
        for number in not_ignored(&END_SIGNALS) {
            flag::register(number, Arc::clone(&IS_END_PENDING)).map_err(failed)?;
        }
    }
    let mut signals = Signals::new(wanted).map_err(failed)?;
    IS_UNSUPERVISED.store(false, Ordering::SeqCst);
    let handle = signals.handle();
    thread::spawn(move || signals.forever().filter_map(Signal::from_named_raw).all(deliver));
    Ok(handle)
}

/// Records that a signal has reached the supervisor.
pub(super) fn note_delivered(signal: Signal) {
    if END_SIGNALS.contains(&signal) {
        IS_END_PENDING.store(false, Ordering::SeqCst);
    }
}

/// Returns whether a signal that asks this process to end is on its way to the supervisor.
pub(super) fn is_end_pending() -> bool {
    IS_END_PENDING.load(Ordering::SeqCst)
}

fn failed(error: std::io::Error) -> Failure {
    Failure::Other(format!("cannot catch signals: {error}"))
}

/// Stops this process's group with `signal` until it is continued. Returns false if the kernel did not stop it.
pub(super) fn suspend(signal: Signal) -> bool {
    WAS_CONTINUED.store(false, Ordering::SeqCst);
    let _ = with_disposition(signal, Disposition::Default, || kill_current_process_group(signal));
    let deadline = now() + CONTINUED_WAIT_MAX;
    while !WAS_CONTINUED.load(Ordering::SeqCst) && now() < deadline {
        thread::sleep(CONTINUED_STEP);
    }
    WAS_CONTINUED.load(Ordering::SeqCst)
}

/// Ends this process by INT, and with `whole_group` the script that runs it too. A shell continues its loop or script
/// after Ctrl-C unless the command died of the signal. Returns if this process is PID 1.
pub(super) fn interrupt(whole_group: bool) {
    let _ = with_disposition(Signal::INT, Disposition::Default, || {
        if whole_group { kill_current_process_group(Signal::INT) } else { kill_process(getpid(), Signal::INT) }
    });
}

/// Returns the numbers of the signals that this process does not ignore. Signals that were ignored at startup, such as
/// HUP under nohup(1), stay ignored, also for the command.
fn not_ignored(signals: &[Signal]) -> Vec<i32> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    signals.iter().map(|signal| signal.as_raw()).filter(|number| !is_ignored(&status, *number)).collect()
}

/// Whether a process with this status (proc(5)) ignores a signal.
fn is_ignored(status: &str, number: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    u32::try_from(number - 1).is_ok_and(|bit| mask.checked_shr(bit).is_some_and(|mask| mask & 1 == 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_that_were_ignored_stay_ignored() {
        let status = "Name:\tx\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001001\nSigCgt:\t0\n";
        let ignored: Vec<i32> = (1..=64).filter(|number| is_ignored(status, *number)).collect();
        assert_eq!(ignored, [1, 13]);
        assert!(!is_ignored("", 1) && !is_ignored(status, 0) && !is_ignored(status, 65));
    }
}
