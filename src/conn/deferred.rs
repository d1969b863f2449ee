//! Rations the requests that one input may start, and queues the connections whose requests must wait.
//!
//! One read can hold thousands of requests. A step serves a few, and their connection then waits for another turn, with
//! its remaining events and without being read.

use std::collections::VecDeque;

use crate::base::id::ConnId;

use super::large::UNASKED_BYTES;
use super::{Conn, Event};

/// Number of calls that a step serves. An HTTP request takes a whole step, because its route and its response may each
/// cost as much as many calls.
pub(crate) const CALLS_A_STEP: usize = 16;

/// Returns the size of the request that an event holds, and the part of a step that it takes.
fn request_of(event: &Event) -> Option<(usize, usize)> {
    match event {
        Event::Call(call) => Some((call.body.len(), 1)),
        Event::Argument { body, .. } => Some((body.len(), 1)),
        Event::Streaming { .. } => Some((0, 1)),
        Event::Http(request) | Event::HttpHead(request) => Some((request.body.len(), CALLS_A_STEP)),
        _ => None,
    }
}

impl Conn {
    /// Returns the part of a step that the next event takes, if that is a request.
    pub(super) fn next_request_cost(&self) -> Option<usize> {
        Some(request_of(self.events.front()?)?.1)
    }

    /// Takes a large request out of the queue. It must not wait, because its grant has ended and only its call claims
    /// memory again. A read completes at most two of them.
    pub(super) fn take_large_request(&mut self) -> Option<Event> {
        let is_large = |event: &Event| match event {
            // The header of a streaming call must come first.
            Event::Argument { .. } => false,
            _ => request_of(event).is_some_and(|(bytes, _)| bytes > UNASKED_BYTES / 2),
        };
        self.events.remove(self.events.iter().position(is_large)?)
    }
}

/// The connections that wait for a turn. Those of other servers get every second turn.
#[derive(Debug)]
pub(super) struct Deferred {
    /// Number of calls that the present step may still serve.
    pub(super) calls_left: usize,
    /// The connections of clients, and those of servers.
    queues: [VecDeque<ConnId>; 2],
    /// The connection that had the last turn, and its queue.
    last: (Option<ConnId>, usize),
}

impl Default for Deferred {
    /// An owner that begins no steps has no limit.
    fn default() -> Deferred {
        Deferred { calls_left: usize::MAX, queues: Default::default(), last: (None, 0) }
    }
}

impl Deferred {
    pub(super) fn push(&mut self, conn: ConnId, is_peer: bool) {
        self.queues[usize::from(is_peer)].push_back(conn);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty)
    }

    /// Returns the connection whose turn it is. With `is_same`, the last one goes on if it has more.
    pub(super) fn pop(&mut self, is_same: bool) -> Option<ConnId> {
        let (last, queue) = self.last;
        if is_same && let Some(conn) = self.queues[queue].pop_back_if(|conn| Some(*conn) == last) {
            return Some(conn);
        }
        let queue = if self.queues[1 - queue].is_empty() { queue } else { 1 - queue };
        self.last = (self.queues[queue].pop_front(), queue);
        self.last.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_take_turns_and_a_server_gets_every_second() {
        let mut deferred = Deferred::default();
        [1, 2, 3, 9].into_iter().for_each(|conn| deferred.push(ConnId(conn), conn == 9));
        let turns = [false, false, true, false, false, false, false, false, false].map(|is_same| {
            let conn = deferred.pop(is_same).unwrap();
            deferred.push(conn, conn.0 == 9);
            conn.0
        });
        assert_eq!(turns, [9, 1, 1, 9, 2, 9, 3, 9, 1]);
    }
}
