//! One line on a terminal that shows the current step of a long command, its amount and its time.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender};

use crate::cli::Context;

/// Interval between updates. A command that ends sooner shows nothing.
const INTERVAL: Duration = Duration::from_millis(500);
/// Moves the cursor to the start of the line and erases the line.
const CLEAR: &str = "\r\x1b[K";

/// The progress of a command. Dropping it erases the line.
pub(super) struct Progress {
    step: Arc<Mutex<Step>>,
    /// The thread that draws the line, which ends when the sender is dropped.
    painter: Option<(Sender<()>, JoinHandle<()>)>,
}

struct Step {
    name: &'static str,
    unit: Unit,
    done: u64,
    total: Option<u64>,
}

#[derive(Clone, Copy)]
enum Unit {
    Bytes,
    Variables,
    Keys,
    Objects,
}

impl Step {
    fn line(&self, elapsed: Duration) -> String {
        let (unit, shift) = match self.unit {
            Unit::Bytes => ("MiB", 20),
            Unit::Variables => ("variables", 0),
            Unit::Keys => ("keys", 0),
            Unit::Objects => ("objects", 0),
        };
        let (name, done, seconds) = (self.name, self.done >> shift, elapsed.as_secs());
        match self.total {
            Some(total) => {
                let percent = self.done * 100 / total.max(1);
                format!("{name}: {done} of {} {unit}, {percent}% ({seconds} s)", total >> shift)
            }
            None if self.done > 0 => format!("{name}: {done} {unit} ({seconds} s)"),
            None => format!("{name} ({seconds} s)"),
        }
    }
}

impl Progress {
    /// Starts with the step `name`. Shows nothing unless standard error is a terminal.
    pub(super) fn new(context: &Context, name: &'static str) -> Progress {
        let step = Arc::new(Mutex::new(Step { name, unit: Unit::Bytes, done: 0, total: None }));
        let painter = (context.shows_progress && !context.json).then(|| paint(Arc::clone(&step))).flatten();
        Progress { step, painter }
    }

    /// Starts the next step, which transfers `total` bytes if that is known.
    pub(super) fn begin(&self, name: &'static str, total: Option<u64>) {
        *self.step.lock().unwrap_or_else(PoisonError::into_inner) = Step { name, unit: Unit::Bytes, done: 0, total };
    }

    /// Starts the next step, which handles `total` variables if that is known.
    pub(super) fn begin_variables(&self, name: &'static str, total: Option<u64>) {
        *self.step.lock().unwrap_or_else(PoisonError::into_inner) =
            Step { name, unit: Unit::Variables, done: 0, total };
    }

    /// Starts the next step, which handles `total` of Consul's keys if that is known.
    pub(super) fn begin_keys(&self, name: &'static str, total: Option<u64>) {
        *self.step.lock().unwrap_or_else(PoisonError::into_inner) = Step { name, unit: Unit::Keys, done: 0, total };
    }

    /// Starts the next step, which handles `total` objects of several kinds.
    pub(super) fn begin_objects(&self, name: &'static str, total: usize) {
        *self.step.lock().unwrap_or_else(PoisonError::into_inner) =
            Step { name, unit: Unit::Objects, done: 0, total: Some(total as u64) };
    }

    pub(super) fn is_shown(&self) -> bool {
        self.painter.is_some()
    }

    /// Erases the line, and keeps it away while `print` writes to the terminal.
    #[allow(clippy::print_stderr)]
    pub(super) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        let _step = self.step.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_shown() {
            eprint!("{CLEAR}");
        }
        print()
    }

    /// Counts bytes or variables, whichever the step handles.
    pub(super) fn add(&self, count: usize) {
        self.step.lock().unwrap_or_else(PoisonError::into_inner).done += count as u64;
    }

    /// Erases the line, and returns the bytes of the last step.
    pub(super) fn end(self) -> u64 {
        self.step.lock().unwrap_or_else(PoisonError::into_inner).done
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.painter.take() {
            drop(stop);
            // A line that cannot be drawn is no failure of the command.
            let _ = thread.join();
        }
    }
}

/// Starts the thread that draws the line, since the command's own thread blocks while the server works.
#[allow(clippy::print_stderr)]
fn paint(step: Arc<Mutex<Step>>) -> Option<(Sender<()>, JoinHandle<()>)> {
    let (stop, stopped) = crossbeam_channel::bounded(0);
    let draw = move || {
        let (began, mut clear) = (Instant::now(), "");
        while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let step = step.lock().unwrap_or_else(PoisonError::into_inner);
            eprint!("{CLEAR}{}", step.line(began.elapsed()));
            clear = CLEAR;
        }
        eprint!("{clear}");
    };
    Some((stop, thread::Builder::new().name("progress".to_owned()).spawn(draw).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_the_known_amounts_and_elapsed_time() {
        let line =
            |done: u64, total| Step { name: "Step", unit: Unit::Bytes, done, total }.line(Duration::from_millis(7_500));
        assert_eq!(line(0, None), "Step (7 s)");
        assert_eq!(line(3 << 20, None), "Step: 3 MiB (7 s)");
        assert_eq!(line(1 << 30, Some(4 << 30)), "Step: 1024 of 4096 MiB, 25% (7 s)");
        let counted = Step { name: "Step", unit: Unit::Variables, done: 30, total: Some(120) };
        assert_eq!(counted.line(Duration::ZERO), "Step: 30 of 120 variables, 25% (0 s)");
    }
}
