//! The cap on all connections of a process, which follows its memory and its descriptors.
//!
//! Three reserves lie below the cap: for this host, for the region's servers, and for provisional connections. A new
//! connection that finds its part full is provisional, because only its first request shows what it is for. A link
//! between servers stays, and a probe of health is answered. Any other request takes the place of an idle connection, or
//! is refused. Connections that stay silent displace only each other.

use std::collections::VecDeque;

use crate::api::portions;
use crate::base::health::Condition;
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::Conn;
use crate::wire::class::with_status;

use super::http_cache::bare_reply;
use super::{ConnInfo, ConnOrigin, Connections};

/// The least cap that memory sets.
const BY_MEMORY_MIN: usize = 1024;
/// The divisor that gives each reserve's part of the cap, and the least reserve of a cap that can afford it.
const RESERVE_DIVISOR: usize = 96;
const RESERVE_MIN: usize = 16;
/// Number of provisional connections that may exist even if dials have used up their reserve.
const PROVISIONAL_MIN: usize = 4;
/// Number of connections among which the one that has been idle longest is sought.
const SEARCHED_MAX: usize = 1024;

/// The origin of a connection, which decides how many of the reserves it may use.
#[derive(Clone, Copy)]
pub(in crate::server) enum Rank {
    Client,
    Host,
    Server,
}

/// The cap, and the connections beyond their parts of it.
pub(in crate::server) struct Capacity {
    by_memory: usize,
    pub(in crate::server) by_descriptors: usize,
    /// The provisional connections, the oldest first.
    provisional: VecDeque<ConnId>,
    /// The connection at which the last search for an idle one ended.
    searched: ConnId,
}

impl Capacity {
    pub(super) fn new(memory_bytes: usize) -> Capacity {
        let by_memory = (portions::CONNECTIONS.of(memory_bytes) / portions::CONNECTION_BYTES).max(BY_MEMORY_MIN);
        Capacity { by_memory, by_descriptors: usize::MAX, provisional: VecDeque::new(), searched: ConnId(0) }
    }

    fn all(&self) -> usize {
        self.by_memory.min(self.by_descriptors)
    }

    /// Returns the number of connections from which those of this rank are provisional.
    pub(in crate::server) fn limit_of(&self, rank: Rank) -> usize {
        let reserve = (self.all() / RESERVE_DIVISOR).max(RESERVE_MIN).min(self.all() / 8);
        self.all() - reserve * (3 - rank as usize)
    }

    pub(in crate::server) fn provisional(&self) -> usize {
        self.provisional.len()
    }

    /// Returns the error for a connection that finds no room.
    pub(in crate::server) fn refusal(&self) -> String {
        let limit = self.limit_of(Rank::Client);
        match self.by_descriptors < self.by_memory {
            true => format!("too many connections: the limit on open files allows {limit} connections"),
            false => format!("no memory to spare: limits.memory allows {limit} connections"),
        }
    }

    /// Reports that `count` connections are nine tenths of what clients may have.
    pub(in crate::server) fn condition(&self, count: usize) -> Option<Condition> {
        let limit = self.limit_of(Rank::Client);
        (count >= limit - limit / 10).then(|| {
            let by = if self.by_descriptors < self.by_memory { "the limit on open files" } else { "limits.memory" };
            let cause = format!("nearly all of the {limit} connections that {by} allows are in use");
            Condition::degraded("many_connections", cause, format!("raise {by}, or find the client that holds them"))
        })
    }
}

fn is_idle(conn: &Conn, info: &ConnInfo) -> bool {
    let is_clients = matches!(info.via, ConnOrigin::Accepted(_)) && info.node.is_none() && !conn.is_peer;
    is_clients && !info.is_provisional && !info.is_busy() && conn.buffered_bytes() == 0 && !conn.transfers()
}

impl Connections {
    /// Marks a new connection as provisional. If `count` exceeds the cap, refuses the oldest such connection that is not
    /// among the `links` of other servers.
    pub(in crate::server) fn add_provisional(&mut self, now: Instant, id: ConnId, count: usize, links: &[ConnId]) {
        let Some(info) = self.info_mut(id) else { return };
        info.is_provisional = true;
        self.capacity.provisional.push_back(id);
        while count > self.capacity.all() && self.capacity.provisional() > PROVISIONAL_MIN {
            let oldest = self.capacity.provisional[0];
            self.end_provisional(oldest);
            if !links.contains(&oldest) {
                let text = self.capacity.refusal();
                return self.refuse(now, oldest, 503, &text);
            }
        }
    }

    /// Closes a connection for lack of room, and answers the requests that it has not delivered in full.
    pub(in crate::server) fn refuse(&mut self, now: Instant, id: ConnId, status: u16, text: &str) {
        let reply = bare_reply(self.status_at(id, status), text);
        self.with(now, id, |now, c| c.close_with_status(now, &reply, &with_status(status, text)));
    }

    /// Returns the HTTP status of a refusal on a connection. Consul's clients try again only after a 500.
    pub(in crate::server) fn status_at(&self, id: ConnId, status: u16) -> u16 {
        let is_consul = |info: &ConnInfo| matches!(info.via, ConnOrigin::Accepted(it) if it.is_consul());
        if self.table.own(id).is_some_and(is_consul) { 500 } else { status }
    }

    pub(in crate::server) fn is_provisional(&self, id: ConnId) -> bool {
        self.capacity.provisional() > 0 && self.table.own(id).is_some_and(|info| info.is_provisional)
    }

    /// Makes a provisional connection a regular one.
    pub(in crate::server) fn end_provisional(&mut self, id: ConnId) {
        if self.info_mut(id).is_some_and(|info| std::mem::take(&mut info.is_provisional)) {
            let provisional = &mut self.capacity.provisional;
            provisional.iter().position(|other| *other == id).and_then(|at| provisional.remove(at));
        }
    }

    /// Closes the connection that has been idle longest among a few, if possible one without a certificate. Returns whether it has.
    pub(in crate::server) fn close_idle(&mut self, now: Instant) -> bool {
        let searched = &mut self.capacity.searched;
        let found = (self.table.iter_after(*searched).take(SEARCHED_MAX))
            .inspect(|(id, ..)| *searched = *id)
            .filter(|(id, conn, info)| is_idle(conn, info) && !self.table.is_deferred(*id))
            .min_by_key(|(_, conn, _)| (conn.certificate().is_some(), conn.received_at))
            .map(|(id, ..)| id);
        found.and_then(|id| self.with(now, id, |now, c| c.close(now))).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_agents_with_two_connections_fit_into_a_gibibyte() {
        assert!(Capacity::new(1 << 30).limit_of(Rank::Client) > 21_000);
    }
}
