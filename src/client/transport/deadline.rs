//! The deadline of a call on its connection, which a large request or reply postpones while it makes progress.

use std::time::{Duration, Instant};

use crate::base::progress::extended;

/// Bytes that a call may transfer without moving its deadline. The limit of a lock renewal, for example, is exact.
const SMALL_CALL_BYTES: usize = 64 * 1024;

/// The time at which a call gives up.
#[derive(Debug)]
pub(crate) struct Deadline {
    at: Instant,
    /// The time that the call had at first, and may have again after any progress.
    timeout: Duration,
    moved_bytes: usize,
}

impl Deadline {
    pub(crate) fn new(now: Instant, at: Instant) -> Deadline {
        Deadline { at, timeout: at.saturating_duration_since(now), moved_bytes: 0 }
    }

    pub(crate) fn at(&self) -> Instant {
        self.at
    }

    /// Records that `bytes` were sent or received.
    pub(crate) fn advance(&mut self, now: Instant, bytes: usize) {
        self.moved_bytes = self.moved_bytes.saturating_add(bytes);
        if self.moved_bytes > SMALL_CALL_BYTES {
            self.at = extended(self.at, now, bytes, self.timeout);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_transfer_moves_the_deadline() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut deadline = Deadline::new(start, start + 2 * second);
        deadline.advance(start + second, SMALL_CALL_BYTES);
        assert_eq!(deadline.at(), start + 2 * second);
        deadline.advance(start + second, SMALL_CALL_BYTES);
        assert_eq!(deadline.at(), start + 3 * second);
    }
}
