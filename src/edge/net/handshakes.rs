//! Schedules the reads of TLS handshakes, each of which costs 0.1 to several milliseconds of cryptography.
//!
//! A turn reads established connections first and then spends a limited time on handshakes, so that thousands of
//! clients that connect at once delay neither other callers nor the links between servers.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::server::machine::HandshakeStage;

/// Time after which a turn starts no further read of a handshake.
const TIME_PER_TURN: Duration = Duration::from_millis(2);
/// Number of waiting handshakes at which their listener stops accepting. Further clients wait in the kernel's backlog,
/// where their handshake timeout does not run yet.
const WAITING_MAX: usize = 256;

/// The sockets whose handshake bytes wait to be read.
#[derive(Debug, Default)]
pub(in crate::edge) struct Handshakes {
    /// Handshakes that have begun. They go first, so that none times out after its costly part is done.
    begun: VecDeque<ConnId>,
    /// New handshakes by listener. The listeners take turns, so that a peer does not wait behind clients of HTTPS.
    new: Vec<VecDeque<ConnId>>,
    /// The listener whose turn is next.
    next: usize,
    /// End of this turn's time, once its first handshake has been read.
    until: Option<Instant>,
}

impl Handshakes {
    /// Queues a socket that the listener with this number accepted.
    pub(super) fn push(&mut self, conn: ConnId, listener: usize, stage: HandshakeStage) {
        if stage == HandshakeStage::Begun {
            return self.begun.push_back(conn);
        }
        if self.new.len() <= listener {
            self.new.resize_with(listener + 1, VecDeque::new);
        }
        self.new[listener].push_back(conn);
    }

    /// Returns the next socket of this turn. `None` ends the turn, which has at least one socket if any waits.
    pub(super) fn pop(&mut self, now: Instant) -> Option<ConnId> {
        let has_time = now < *self.until.get_or_insert(now + TIME_PER_TURN);
        let conn = if has_time { self.begun.pop_front().or_else(|| self.pop_new()) } else { None };
        if conn.is_none() {
            self.until = None;
        }
        conn
    }

    fn pop_new(&mut self) -> Option<ConnId> {
        (0..self.new.len()).find_map(|_| {
            let listener = self.next % self.new.len();
            self.next = listener + 1;
            self.new[listener].pop_front()
        })
    }

    /// Whether a listener may accept further connections.
    pub(in crate::edge) fn has_space(&self, listener: usize) -> bool {
        self.new.get(listener).is_none_or(|waiting| waiting.len() < WAITING_MAX)
    }

    /// Whether no socket waits.
    pub(in crate::edge) fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.new.iter().all(VecDeque::is_empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sockets of one turn in which each read takes `cost_micros`.
    fn turn(handshakes: &mut Handshakes, cost_micros: u64) -> Vec<u64> {
        let times = (0..).map(|nth| Instant::ZERO + Duration::from_micros(nth * cost_micros));
        times.map_while(|now| handshakes.pop(now)).map(|conn| conn.0).collect()
    }

    fn storm() -> Handshakes {
        let mut handshakes = Handshakes::default();
        (0..5_000).for_each(|nth| handshakes.push(ConnId(nth), 1, HandshakeStage::New));
        handshakes
    }

    #[test]
    fn a_turn_takes_as_many_handshakes_as_fit_its_time_and_at_least_one() {
        let mut handshakes = storm();
        assert_eq!(turn(&mut handshakes, 500), [0, 1, 2, 3]);
        assert_eq!(turn(&mut handshakes, 1_000_000), [4]);
        assert_eq!(turn(&mut handshakes, 0), (5..5_000).collect::<Vec<_>>());
        assert!(handshakes.is_empty() && handshakes.has_space(1));
    }

    #[test]
    fn a_storm_delays_neither_begun_handshakes_nor_other_listeners() {
        let mut handshakes = storm();
        handshakes.push(ConnId(6_000), 0, HandshakeStage::New);
        handshakes.push(ConnId(6_001), 0, HandshakeStage::New);
        handshakes.push(ConnId(7_000), 1, HandshakeStage::Begun);
        assert_eq!([0, 1, 2].map(|listener| handshakes.has_space(listener)), [true, false, true]);
        assert_eq!(turn(&mut handshakes, 400), [7_000, 6_000, 0, 6_001, 1]);
    }
}
