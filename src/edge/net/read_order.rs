//! Schedules the event loop's socket reads (R8.23).
//!
//! A socket that has just become readable is read in the same turn, with a small budget that covers a heartbeat or a
//! typical call. A socket with more data joins the backlog, of which each turn reads a few. Many large requests at once
//! therefore cause many short turns, instead of one long turn in which the followers hear nothing from their leader.

use std::collections::VecDeque;

use crate::base::id::ConnId;

/// Bytes read from a socket that has just become readable.
const FRESH_BYTES: usize = 64 * 1024;
/// Bytes read from a socket of the backlog.
const BACKLOG_BYTES: usize = 256 * 1024;
/// Sockets of the backlog in a turn.
const BACKLOG_PER_TURN: usize = 8;

/// The sockets that wait to be read.
#[derive(Debug, Default)]
pub(in crate::edge) struct ReadOrder {
    fresh: VecDeque<ConnId>,
    backlog: VecDeque<ConnId>,
    /// Number of sockets from `fresh` still to read in this turn.
    fresh_due: usize,
    /// Number of sockets from `backlog` still to read in this turn.
    backlog_due: usize,
    /// Sockets that the present pass through the backlog leaves to later turns.
    pass_left: usize,
}

impl ReadOrder {
    /// Queues a socket that has just become readable.
    pub(super) fn push_fresh(&mut self, conn: ConnId) {
        self.fresh.push_back(conn);
    }

    /// Queues a socket that had more data than its budget.
    pub(super) fn push_backlog(&mut self, conn: ConnId) {
        self.backlog.push_back(conn);
    }

    /// Selects the sockets for a turn. Returns whether they complete a pass, in which every socket has been read once.
    pub(super) fn begin_turn(&mut self) -> bool {
        if self.pass_left == 0 {
            self.pass_left = self.backlog.len();
        }
        self.fresh_due = self.fresh.len();
        self.backlog_due = self.pass_left.min(BACKLOG_PER_TURN);
        self.pass_left -= self.backlog_due;
        self.pass_left == 0
    }

    /// Returns the next socket of this turn, and its budget in bytes.
    pub(in crate::edge) fn pop(&mut self) -> Option<(ConnId, usize)> {
        if self.fresh_due > 0 {
            self.fresh_due -= 1;
            return Some((self.fresh.pop_front()?, FRESH_BYTES));
        }
        self.backlog_due = self.backlog_due.checked_sub(1)?;
        Some((self.backlog.pop_front()?, BACKLOG_BYTES))
    }

    /// Whether no socket waits.
    pub(in crate::edge) fn is_empty(&self) -> bool {
        self.fresh.is_empty() && self.backlog.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fresh_socket_is_read_in_every_turn_and_the_backlog_by_turns() {
        let mut order = ReadOrder::default();
        (0..20).for_each(|nth| order.push_backlog(ConnId(nth)));
        for (sockets, completes) in [(0..8, false), (8..16, false), (16..20, true), (0..8, false)] {
            order.push_fresh(ConnId(99));
            assert_eq!(order.begin_turn(), completes);
            assert_eq!(order.pop(), Some((ConnId(99), FRESH_BYTES)));
            for nth in sockets {
                assert_eq!(order.pop(), Some((ConnId(nth), BACKLOG_BYTES)));
                order.push_backlog(ConnId(nth));
            }
            assert_eq!(order.pop(), None);
        }
    }
}
