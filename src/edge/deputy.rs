//! A thread that takes over the work of another one which stays in a system call for too long.
//!
//! Handing each call to another thread costs two wake-ups. A deputy costs one in each period, however many calls there
//! are, and none while there are no calls.

use std::io;
use std::thread::{self, Builder, Scope};
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use super::receive::next_message;

/// Between two looks. A call is noticed after one or two of these.
const PERIOD: Duration = Duration::from_millis(5);

/// The way to the thread, which ends when this is dropped.
pub(super) struct Deputy {
    calls: Sender<()>,
}

impl Deputy {
    /// Starts the thread. It runs `take_over` when no further call has begun for a period: the last one has ended, or it
    /// hangs. `take_over` has to find out which.
    pub(super) fn start<'s>(scope: &'s Scope<'s, '_>, take_over: impl Fn() + Send + 's) -> io::Result<Deputy> {
        let (calls, begun) = bounded(1);
        Builder::new().name("deputy".to_owned()).spawn_scoped(scope, move || {
            while next_message(&begun).is_some() {
                thread::sleep(PERIOD);
                if begun.is_empty() {
                    take_over();
                }
            }
        })?;
        Ok(Deputy { calls })
    }

    /// A call begins. All that `take_over` needs must be unlocked by now.
    pub(super) fn on_call(&self) {
        // In a full channel the same news waits already.
        let _ = self.calls.try_send(());
    }
}
