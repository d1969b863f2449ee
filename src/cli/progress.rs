//! One line on a terminal that shows the current step of a long command, its bytes and its time.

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
    bytes: u64,
    total: Option<u64>,
}

impl Step {
    fn line(&self, elapsed: Duration) -> String {
        let (name, mib, seconds) = (self.name, self.bytes >> 20, elapsed.as_secs());
        match self.total {
            Some(total) => {
                format!("{name}: {mib} of {} MiB, {}% ({seconds} s)", total >> 20, self.bytes * 100 / total.max(1))
            }
            None if self.bytes > 0 => format!("{name}: {mib} MiB ({seconds} s)"),
            None => format!("{name} ({seconds} s)"),
        }
    }
}

impl Progress {
    /// Starts with the step `name`. Shows nothing unless standard error is a terminal.
    pub(super) fn new(context: &Context, name: &'static str) -> Progress {
        let step = Arc::new(Mutex::new(Step { name, bytes: 0, total: None }));
        let painter = (context.shows_progress && !context.json).then(|| paint(Arc::clone(&step))).flatten();
        Progress { step, painter }
    }

    /// Starts the next step, which transfers `total` bytes if that is known.
    pub(super) fn begin(&self, name: &'static str, total: Option<u64>) {
        *self.step.lock().unwrap_or_else(PoisonError::into_inner) = Step { name, bytes: 0, total };
    }

    /// Counts transferred bytes.
    pub(super) fn add(&self, bytes: usize) {
        self.step.lock().unwrap_or_else(PoisonError::into_inner).bytes += bytes as u64;
    }

    /// Erases the line, and returns the bytes of the last step.
    pub(super) fn end(self) -> u64 {
        self.step.lock().unwrap_or_else(PoisonError::into_inner).bytes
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
            let line = step.lock().unwrap_or_else(PoisonError::into_inner).line(began.elapsed());
            eprint!("{CLEAR}{line}");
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
    fn a_line_shows_what_is_known_of_a_step() {
        let line = |bytes: u64, total| Step { name: "Step", bytes, total }.line(Duration::from_millis(7_500));
        assert_eq!(line(0, None), "Step (7 s)");
        assert_eq!(line(3 << 20, None), "Step: 3 MiB (7 s)");
        assert_eq!(line(1 << 30, Some(4 << 30)), "Step: 1024 of 4096 MiB, 25% (7 s)");
    }
}
