//! Pooled connections that have fallen silent beside another, as after a firewall has lost their state.
//!
//! Such a connection is closed only once its server has answered on another, and it has stayed silent nevertheless. The
//! calls on it then move without waiting for the keepalive, while those at a server that was only stalled go on.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::time::Instant;

/// Time for which a connection may stay silent after its server has answered on another.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Suspect {
    conn: ConnId,
    address: Arc<str>,
    /// Time of the connection's last byte.
    received_at: Instant,
    close_at: Option<Instant>,
}

/// The silent connections that are still open.
#[derive(Debug, Default)]
pub(super) struct Suspects(Vec<Suspect>);

impl Suspects {
    pub(super) fn add(&mut self, conn: ConnId, address: &Arc<str>, received_at: Instant) {
        self.0.push(Suspect { conn, address: Arc::clone(address), received_at, close_at: None });
    }

    /// Adds a connection whose server is already known to answer on another.
    pub(super) fn add_lagging(&mut self, now: Instant, conn: ConnId, address: &Arc<str>, received_at: Instant) {
        self.0.push(Suspect { conn, address: Arc::clone(address), received_at, close_at: Some(now + GRACE) });
    }

    pub(super) fn remove(&mut self, conn: ConnId) {
        self.0.retain(|suspect| suspect.conn != conn);
    }

    /// Notes that the server at this address has answered a call.
    pub(super) fn on_answer(&mut self, now: Instant, address: &str) {
        for suspect in self.0.iter_mut().filter(|suspect| *suspect.address == *address) {
            suspect.close_at.get_or_insert(now + GRACE);
        }
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.0.iter().filter_map(|suspect| suspect.close_at).min()
    }

    /// Removes a connection whose grace has ended, and returns it with the time of its last known byte.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(ConnId, Instant)> {
        let is_due = |suspect: &mut Suspect| suspect.close_at.is_some_and(|at| at <= now);
        self.0.extract_if(.., is_due).next().map(|suspect| (suspect.conn, suspect.received_at))
    }
}
