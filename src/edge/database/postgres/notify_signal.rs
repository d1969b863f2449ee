//! Signals to the notifying thread that entries were written.
//!
//! A notification in each entry's transaction would take a lock that is global to the database server, and would wake
//! every listener each time. Instead one notification is sent shortly afterwards, for everything written meanwhile.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};

/// A flag and a wake-up pipe, shared by the notifying thread and the threads that signal it.
#[derive(Debug)]
pub(super) struct NotifySignal {
    is_set: AtomicBool,
    wake: UnixStream,
    woken: UnixStream,
}

impl NotifySignal {
    pub(super) fn new() -> io::Result<NotifySignal> {
        let (wake, woken) = UnixStream::pair()?;
        wake.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        Ok(NotifySignal { is_set: AtomicBool::new(false), wake, woken })
    }

    /// Records that entries were written, and wakes the notifying thread.
    pub(super) fn set(&self) {
        if !self.is_set.swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Wakes the notifying thread. If the pipe is full, a wake-up is already pending.
    pub(super) fn wake(&self) {
        let _ = (&self.wake).write(&[1]);
    }

    /// Whether entries were written since the last notification.
    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Clears the flag, because a notification is about to be sent.
    pub(super) fn clear(&self) {
        self.is_set.store(false, Ordering::Release);
    }

    /// Returns a descriptor that becomes readable on a wake-up.
    pub(super) fn woken(&self) -> BorrowedFd<'_> {
        self.woken.as_fd()
    }

    /// Drains pending wake-ups.
    pub(super) fn rest(&self) {
        let _ = (&self.woken).read(&mut [0; 64]);
    }
}
