//! Ends the load early on SIGINT or SIGTERM, so that an interrupted run is still checked and cleaned up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use crate::bench::check::worker::POLL;
use crate::console::Failure;

/// Catches the first signal during the load. Any later signal ends the process.
pub(crate) struct Interrupt {
    /// The number of the signal that arrived, or 0.
    signal: Arc<AtomicUsize>,
    /// Whether a signal has its default effect. Handlers cannot be removed without leaving the signal ignored.
    is_fatal: Arc<AtomicBool>,
}

impl Interrupt {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// Fails if the system refuses a handler.
    pub(crate) fn catch() -> Result<Interrupt, Failure> {
        let interrupt = Interrupt { signal: Arc::default(), is_fatal: Arc::default() };
        for number in [SIGINT, SIGTERM] {
            let value = usize::try_from(number).unwrap_or(0);
            flag::register_conditional_default(number, Arc::clone(&interrupt.is_fatal))
                .and_then(|_| flag::register_usize(number, Arc::clone(&interrupt.signal), value))
                .map_err(|error| Failure::Other(format!("cannot catch signals: {error}")))?;
        }
        Ok(interrupt)
    }

    /// Sleeps for `time` or until a signal arrives, and returns the number of that signal.
    pub(crate) fn wait(self, time: Duration) -> Option<u8> {
        let begun = Instant::now();
        loop {
            let signal = u8::try_from(self.signal.load(Ordering::SeqCst)).ok().filter(|number| *number > 0);
            let left = time.saturating_sub(begun.elapsed());
            if signal.is_some() || left.is_zero() {
                return signal;
            }
            thread::sleep(left.min(POLL));
        }
    }
}

impl Drop for Interrupt {
    fn drop(&mut self) {
        self.is_fatal.store(true, Ordering::SeqCst);
    }
}
