//! Finds streams for the requests that wait at their server: blocking queries, lock waiters and streaming calls.
//!
//! A few of them share the connection of the other calls, so that most processes need only one. The rest get connections
//! of their own, because a peer accepts only so many streams on each.
//!
//! **Invariant:** such a request is queued here and never inside a connection, where other calls would be behind it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::Conn;
use crate::conn::table::Table;

use super::{Call, Outbound, OutboundResult, Output, Stage, Ticket};

/// The requests that wait may use this fraction of the streams of a shared connection. That is half of the accept
/// backlog, so a burst of them delays no other call.
const SHARED_FRACTION: usize = 32;
/// Time without a byte after which one of several connections to a server is pinged.
const PING_AFTER: Duration = Duration::from_millis(750);
/// Time by which a connection's last byte must be older than another's to the same server for it to be presumed dead.
const LAG_LIMIT: Duration = Duration::from_secs(2);

/// The room that one server has for the requests that wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitLimits {
    /// Maximum number of connections that carry only such requests. With 0, they are sent like any other call.
    pub conns: usize,
    /// Maximum number of streams on each connection.
    pub streams: usize,
}

/// The requests that have no stream to their server yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) tickets: BTreeSet<Ticket>,
    /// Time at which a request last got its stream.
    moved_at: Option<Instant>,
}

impl WaitLimits {
    /// Returns the number of busy streams from which a shared connection takes no more of these requests.
    fn shared(self) -> usize {
        self.streams.div_ceil(SHARED_FRACTION)
    }

    /// Returns the number of further requests that a connection can carry.
    fn room(self, conn: &Conn, is_for_waits: bool) -> usize {
        let Some(counts) = conn.stream_counts() else { return 0 };
        let unopened = self.streams.saturating_sub(counts.open);
        if is_for_waits { unopened } else { unopened.min(self.shared().saturating_sub(counts.busy)) }
    }
}

impl<P: Clone> Outbound<P> {
    /// Sends a request that waits, or queues it behind the earlier ones.
    pub(super) fn enqueue<T>(&mut self, now: Instant, conns: &mut Table<T>, ticket: Ticket, call: Call<P>) {
        let to = Arc::clone(&call.to);
        self.calls.insert(ticket, call);
        let mut queue = self.queues.remove(&to).unwrap_or_default();
        queue.tickets.insert(ticket);
        self.advance(now, conns, to, queue);
    }

    /// Sends the queued requests for which there are streams now. Must be called after every event of a connection.
    /// Returns whether there are new outputs.
    pub(crate) fn send_queued<T>(&mut self, now: Instant, conns: &mut Table<T>) -> bool {
        if self.queues.is_empty() {
            return false;
        }
        for (to, queue) in std::mem::take(&mut self.queues) {
            self.advance(now, conns, to, queue);
        }
        !self.outputs.is_empty()
    }

    /// Returns the time at which the queue that a request is in has last moved.
    pub(crate) fn queue_moved_at(&self, ticket: Ticket) -> Option<Instant> {
        self.queues.get(&self.calls.get(&ticket)?.to).filter(|queue| queue.tickets.contains(&ticket))?.moved_at
    }

    /// Whether more requests wait at a server than share its first connection.
    pub(crate) fn has_many_waits(&self, to: &str) -> bool {
        let queued = self.queues.get(to).map_or(0, |queue| queue.tickets.len());
        queued > self.wait_limits.shared() || !self.pool.sessions_for(to, true).is_empty()
    }

    /// Fills the connections from a queue that was taken out of the table, and puts the rest back.
    fn advance<T>(&mut self, now: Instant, conns: &mut Table<T>, to: Arc<str>, mut queue: Queue) {
        let (limits, mut room) = (self.wait_limits, 0);
        for is_for_waits in [false, true] {
            for conn in self.pool.sessions_for(&to, is_for_waits) {
                if queue.tickets.is_empty() {
                    return;
                }
                if self.discard_if_dead(now, conns, &to, conn) {
                    continue;
                }
                if self.checks.admits(conn) {
                    while self.send_first(now, conns, &mut queue, conn, is_for_waits).is_some() {
                        queue.moved_at = Some(now);
                    }
                } else if self.checks.begin(conn) {
                    self.outputs.push_back(Output::Check(Arc::clone(&to), conn));
                }
                room += conns.conn(conn).map_or(0, |c| limits.room(c, is_for_waits));
            }
        }
        if queue.tickets.len() > room {
            self.make_room(now, &to, &mut queue, room);
        }
        if !queue.tickets.is_empty() {
            self.queues.insert(to, queue);
        }
    }

    /// Sends the first request of a queue, if the connection has a stream for it at once.
    fn send_first<T>(
        &mut self,
        now: Instant,
        conns: &mut Table<T>,
        queue: &mut Queue,
        conn: ConnId,
        is_for_waits: bool,
    ) -> Option<()> {
        let ticket = *queue.tickets.first()?;
        let Stage::Waiting(request) = self.stage(ticket)? else { return None };
        let counts = conns.conn(conn)?.stream_counts()?;
        let has_room = is_for_waits || self.wait_limits.room(conns.conn(conn)?, false) > 0;
        if !has_room || !(counts.can_open || (counts.has_idle && !request.is_stream)) {
            return None;
        }
        let stream = request.start(now, conns, conn)?;
        queue.tickets.pop_first();
        self.outputs.push_back(Output::Count(Id::PoolCheck));
        let mut call = self.take(now, ticket)?;
        let deadline = call.deadline.take();
        self.on_started(now, ticket, call, (conn, stream));
        self.set_deadline(ticket, deadline);
        Some(())
    }

    /// Dials for the requests beyond the `room` of the present connections, and ends those that can get none.
    fn make_room(&mut self, now: Instant, to: &Arc<str>, queue: &mut Queue, room: usize) {
        let missing = self.wait_limits.conns.saturating_sub(self.pool.sessions_for(to, true).len());
        let dialled = if missing > 0 { self.pool.dial_for_waits(now, to) } else { Ok(false) };
        if dialled == Ok(true) {
            self.outputs.extend([Output::Count(Id::PoolDial), Output::Dial(Arc::clone(to))]);
        }
        let (kept, how) = match dialled {
            Ok(_) => (room + missing * self.wait_limits.streams, OutboundResult::Full),
            Err(error) => (room, OutboundResult::Unsent { error, had_connection: false, is_turned_away: false }),
        };
        let excess = queue.tickets.len().saturating_sub(kept);
        let newest: Vec<Ticket> = (0..excess).filter_map(|_| queue.tickets.pop_last()).collect();
        for ticket in newest.into_iter().rev() {
            if let Some(Call { purpose, to, .. }) = self.take(now, ticket) {
                self.outputs.push_back(Output::Ended { ticket, purpose, to, how: how.clone() });
            }
        }
    }

    /// Pings the quiet connections of the servers that have some for waits, and gives up those that stay silent while
    /// another works. A probe of the server would test only one of them. Must be called each second while calls wait.
    pub(crate) fn compare_connections<T>(&mut self, now: Instant, conns: &mut Table<T>) {
        for address in self.pool.addresses_with_waits() {
            let sessions = self.pool.sessions_inline(&address);
            let heard: Vec<_> = sessions.iter().filter_map(|id| Some((*id, conns.conn(*id)?.received_at))).collect();
            let latest = heard.iter().map(|(_, at)| *at).max().unwrap_or_default();
            for (conn, received_at) in heard {
                if now.since(received_at) >= PING_AFTER {
                    conns.work(conn, |c| c.ping(now));
                }
                if latest.since(received_at) >= LAG_LIMIT {
                    self.suspects.add_lagging(now, conn, &address, received_at);
                }
            }
        }
    }
}
