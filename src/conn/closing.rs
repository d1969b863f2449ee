//! Delays the end of a connection whose last reply is large, for as long as the peer keeps reading it.
//!
//! The owner keeps such a connection until [`Event::Closed`], so it still counts towards its client's limits on
//! connections and unread bytes, and a shutdown waits for it.

use std::time::Duration;

use crate::base::progress::extended;
use crate::base::time::Instant;

use super::layers::Layer;
use super::{Conn, Event, NEGLIGIBLE_BACKLOG_BYTES};

/// Time without progress after which the rest of the reply is dropped.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(120);

impl Conn {
    /// Ends a connection whose layer is over. The driver's lingering close writes a small rest.
    pub(super) fn end_after_flush(&mut self, now: Instant) {
        // A yamux session or a raft link ends only when its peer is of no use any more, or has nothing left to read.
        if matches!(self.layer, Layer::Single(_) | Layer::Http(_)) && self.outbox.len() > NEGLIGIBLE_BACKLOG_BYTES {
            self.stop();
            self.flush_until = Some(now + FLUSH_TIMEOUT);
        } else {
            self.end();
        }
    }

    /// Continues a delayed end, if there is one, after the socket has accepted `bytes` or time has passed.
    pub(super) fn continue_flush(&mut self, now: Instant, bytes: usize) {
        let Some(until) = &mut self.flush_until else { return };
        *until = extended(*until, now, bytes, FLUSH_TIMEOUT);
        if *until <= now {
            self.close(now);
        } else if self.outbox.is_empty() {
            self.flush_until = None;
            self.events.push_back(Event::Closed);
        }
    }
}
