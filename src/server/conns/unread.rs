//! Counts each client's unread reply bytes across its connections, and picks the connection to close when there are too
//! many.
//!
//! Clients are identified as for the connection limits ([`ClientKey`]): by address, by the address that a load balancer
//! reports, and by certificate.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::NEGLIGIBLE_BACKLOG_BYTES;
use crate::server::conns::limits::ClientKey;

/// Unread replies that one client may have on all of its connections together, RPC and HTTP, bytes.
pub(in crate::server) const UNREAD_BYTES_MAX: usize = 48 * 1024 * 1024;

/// Unread bytes below which a connection is not counted, so that ordinary replies cost no lookup.
pub(in crate::server) const COUNTED_BYTES_MIN: usize = NEGLIGIBLE_BACKLOG_BYTES;

/// A connection whose client has read anything within this time is considered active and is not closed.
pub(in crate::server) const READING: Duration = Duration::from_secs(1);

/// The unread bytes of one connection.
#[derive(Clone, Copy, Debug)]
struct UnreadConn {
    bytes: usize,
    /// A counter that changes whenever the client reads.
    taken: u64,
    /// Time at which the client last read.
    since: Instant,
}

/// The decision about a client's unread bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum UnreadVerdict {
    /// The client is within its limit.
    Fine,
    /// The client is over its limit but still reading. Check this connection again at this time.
    LookAgain(ConnId, Instant),
    /// Close this connection. Also holds the client's total of unread bytes.
    Close(ConnId, usize),
}

/// The unread bytes of each client, by connection.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct Unread {
    by_client: BTreeMap<ClientKey, BTreeMap<ConnId, UnreadConn>>,
}

impl Unread {
    /// Records a connection's unread bytes and read progress.
    pub(in crate::server) fn note(&mut self, now: Instant, place: &ClientKey, conn: ConnId, bytes: usize, taken: u64) {
        if bytes < COUNTED_BYTES_MIN {
            return self.forget(place, conn);
        }
        let conns = match self.by_client.get_mut(place) {
            Some(conns) => conns,
            None => self.by_client.entry(place.clone()).or_default(),
        };
        let waiting = conns.entry(conn).or_insert(UnreadConn { bytes, taken, since: now });
        waiting.bytes = bytes;
        if waiting.taken != taken {
            (waiting.taken, waiting.since) = (taken, now);
        }
    }

    /// Stops counting a connection that has closed or is attributed to another client.
    pub(in crate::server) fn forget(&mut self, place: &ClientKey, conn: ConnId) {
        if let Some(conns) = self.by_client.get_mut(place) {
            conns.remove(&conn);
            if conns.is_empty() {
                self.by_client.remove(place);
            }
        }
    }

    fn bytes(&self, place: &ClientKey) -> usize {
        self.by_client.get(place).into_iter().flat_map(BTreeMap::values).map(|waiting| waiting.bytes).sum()
    }

    /// Checks a client against its limit, and selects its longest-unread connection if it is over.
    pub(in crate::server) fn check(&self, now: Instant, place: &ClientKey) -> UnreadVerdict {
        let Some(conns) = self.by_client.get(place) else { return UnreadVerdict::Fine };
        let bytes = self.bytes(place);
        let Some((conn, waiting)) = conns.iter().min_by_key(|(_, waiting)| waiting.since) else {
            return UnreadVerdict::Fine;
        };
        match (bytes > UNREAD_BYTES_MAX, waiting.since + READING) {
            (false, _) => UnreadVerdict::Fine,
            (true, at) if at > now => UnreadVerdict::LookAgain(*conn, at),
            (true, _) => UnreadVerdict::Close(*conn, bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn longest_unread_connection_is_closed() {
        let (one, other) = (ClientKey::Address([127, 0, 0, 1].into()), ClientKey::Address([127, 0, 0, 2].into()));
        let mut unread = Unread::default();
        for number in 0..3 {
            unread.note(at(number), &one, ConnId(number), 15 * MIB, 0);
            unread.note(at(number), &other, ConnId(10 + number), 15 * MIB, 0);
        }
        assert_eq!(unread.check(at(5000), &one), UnreadVerdict::Fine);
        unread.note(at(5000), &one, ConnId(3), 15 * MIB, 0);
        // The first one has been read from since.
        unread.note(at(5000), &one, ConnId(0), 14 * MIB, 1);
        assert_eq!(unread.check(at(5000), &one), UnreadVerdict::Close(ConnId(1), 59 * MIB));
        assert_eq!(unread.check(at(5000), &other), UnreadVerdict::Fine);
        unread.forget(&one, ConnId(1));
        assert_eq!(unread.check(at(5000), &one), UnreadVerdict::Fine);
        // Little counts for nothing.
        for number in 0..4 {
            unread.note(at(5000), &one, ConnId(number), 1000, 2);
        }
        assert!(!unread.by_client.contains_key(&one));
    }

    #[test]
    fn client_that_keeps_reading_is_not_closed() {
        let place = ClientKey::Address([127, 0, 0, 1].into());
        let mut unread = Unread::default();
        for round in 0..10 {
            for number in 0..4 {
                unread.note(at(round * 900), &place, ConnId(number), 20 * MIB, round);
            }
            assert_eq!(
                unread.check(at(round * 900), &place),
                UnreadVerdict::LookAgain(ConnId(0), at(round * 900 + 1000)),
                "{round}"
            );
        }
        assert_eq!(unread.check(at(9100), &place), UnreadVerdict::Close(ConnId(0), 80 * MIB));
    }
}
