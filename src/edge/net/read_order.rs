//! Schedules the event loop's socket reads (R8.23).
//!
//! The sockets of other servers have a queue of their own, which is read first. Any other socket that has just become
//! readable gets a small share, which covers a heartbeat or a typical call. A socket with more data joins the backlog, of
//! which each turn reads a few. Many large requests at once therefore cause many short turns, instead of one long turn in
//! which the followers hear nothing from their leader.

use std::collections::VecDeque;

use crate::base::id::ConnId;

/// Sockets of the backlog in a turn.
const BACKLOG_PER_TURN: usize = 8;

/// A queue of sockets, which has its own slice of each turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::edge) enum ReadQueue {
    /// The sockets that lead to other servers.
    Peers,
    /// Other sockets that have just become readable.
    Fresh,
    /// Other sockets that had more data than their share.
    Backlog,
}

impl ReadQueue {
    /// Returns the bytes that are read from a socket before the next one has its turn.
    pub(in crate::edge) fn share_bytes(self) -> usize {
        match self {
            ReadQueue::Fresh => 64 * 1024,
            ReadQueue::Peers | ReadQueue::Backlog => 256 * 1024,
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    sockets: VecDeque<ConnId>,
    /// Number of sockets that may still be read in this turn.
    due: usize,
    /// Number of sockets that the present pass has yet to read.
    pass_left: usize,
}

/// The sockets that wait to be read.
#[derive(Debug, Default)]
pub(in crate::edge) struct ReadOrder([Queue; 3]);

impl ReadOrder {
    pub(super) fn push(&mut self, queue: ReadQueue, conn: ConnId) {
        self.0[queue as usize].sockets.push_back(conn);
    }

    /// Selects the sockets for a turn. Those for which it has no time are the first of the next turn.
    pub(in crate::edge) fn begin_turn(&mut self) {
        let begins_pass = self.has_completed_pass();
        for queue in &mut self.0 {
            queue.due = queue.sockets.len();
            if begins_pass {
                queue.pass_left = queue.due;
            }
        }
        let backlog = &mut self.0[ReadQueue::Backlog as usize];
        backlog.due = backlog.due.min(BACKLOG_PER_TURN);
    }

    /// Whether every socket that waited at the start of the pass has been read once.
    pub(in crate::edge) fn has_completed_pass(&self) -> bool {
        self.0.iter().all(|queue| queue.pass_left == 0)
    }

    /// Whether a queue has another socket for this turn.
    pub(in crate::edge) fn has_due(&self, queue: ReadQueue) -> bool {
        self.0[queue as usize].due > 0
    }

    /// Returns the next socket of a queue for this turn.
    pub(super) fn pop(&mut self, queue: ReadQueue) -> Option<ConnId> {
        let queue = &mut self.0[queue as usize];
        queue.due = queue.due.checked_sub(1)?;
        queue.pass_left = queue.pass_left.saturating_sub(1);
        queue.sockets.pop_front()
    }

    /// Whether no socket waits.
    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(|queue| queue.sockets.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fresh_socket_is_read_in_every_turn_and_the_backlog_by_turns() {
        let mut order = ReadOrder::default();
        (0..20).for_each(|nth| order.push(ReadQueue::Backlog, ConnId(nth)));
        for (sockets, completes) in [(0..8, false), (8..16, false), (16..24, true), (24..32, false)] {
            order.push(ReadQueue::Fresh, ConnId(99));
            order.begin_turn();
            assert_eq!(order.pop(ReadQueue::Fresh), Some(ConnId(99)));
            for conn in sockets.map(|nth| ConnId(nth % 20)) {
                assert_eq!(order.pop(ReadQueue::Backlog), Some(conn));
                order.push(ReadQueue::Backlog, conn);
            }
            assert_eq!((order.pop(ReadQueue::Backlog), order.has_completed_pass()), (None, completes));
        }
    }

    #[test]
    fn a_peer_passes_the_clients_for_which_earlier_turns_had_no_time() {
        let mut order = ReadOrder::default();
        (0..3).for_each(|nth| order.push(ReadQueue::Fresh, ConnId(nth)));
        for nth in 0..3 {
            order.push(ReadQueue::Peers, ConnId(99));
            order.begin_turn();
            assert_eq!(
                [order.pop(ReadQueue::Peers), order.pop(ReadQueue::Fresh)],
                [Some(ConnId(99)), Some(ConnId(nth))]
            );
            assert_eq!(order.has_completed_pass(), nth == 2);
        }
    }
}
