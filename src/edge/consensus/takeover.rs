//! The takeover thread: continues the work of another thread that is blocked in a system call for too long.
//!
//! Handing each call to another thread costs two wake-ups. The takeover thread costs one per period, however many calls
//! there are, and none while there are no calls.

use std::io;
use std::thread::{self, Builder, Scope};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use crate::edge::sys::receive::next_message;

/// Interval between checks. A blocked call is noticed after one or two periods.
const PERIOD: Duration = Duration::from_millis(5);

/// Handle to the takeover thread, which ends when this is dropped.
pub(in crate::edge) struct TakeoverThread {
    calls: Sender<()>,
}

impl TakeoverThread {
    /// Starts the thread. It runs `take_over` when no further call has begun for a period, which means that the last
    /// call has either returned or hangs. `take_over` must find out which.
    pub(in crate::edge) fn start<'s>(
        scope: &'s Scope<'s, '_>,
        take_over: impl Fn() + Send + 's,
    ) -> io::Result<TakeoverThread> {
        let (calls, begun) = bounded(1);
        Builder::new().name("deputy".to_owned()).spawn_scoped(scope, move || {
            while next_message(&begun).is_some() {
                thread::sleep(PERIOD);
                if begun.is_empty() {
                    take_over();
                }
            }
        })?;
        Ok(TakeoverThread { calls })
    }

    /// Signals that a call is about to begin. Everything that `take_over` needs must already be unlocked.
    pub(super) fn on_call(&self) {
        // A full channel already holds the same signal.
        let _ = self.calls.try_send(());
    }
}
