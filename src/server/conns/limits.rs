//! Admission limits: connection counts per client address and certificate.
//!
//! Rules: R1.2, R1.8 to R1.12, R1.28, R1.102, R8.12.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use crate::base::id::ConnId;
use crate::base::network::is_localhost;

/// Number of a client's connections that streaming may not use, so that plain calls can always connect (R1.2).
const RESERVED_FROM_STREAMING: usize = 20;

/// Maximum number of connections per load balancer whose PROXY header has not arrived.
///
/// A balancer sends the header at once, so there are only as many as arrive within a round trip. They are counted
/// separately, so that they use up no client's limit.
const UNNAMED_MAX: usize = 4096;

/// Number of clients that the programs on a relay's own machine count as, since they all have one address.
const LOCAL_CLIENTS: usize = 40;

/// Number of connections that each client may have beyond its limit, until their requests are refused.
const OVER_LIMIT_PER_CLIENT_MAX: usize = 4;

/// Maximum number of over-limit connections of all clients together.
const OVER_LIMIT_TOTAL_MAX: usize = 1024;

/// The key under which a connection counts towards a limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientKey {
    /// A balancer's address, until its PROXY header is there.
    Unnamed(IpAddr),
    /// The client's address.
    Address(IpAddr),
    /// The client's address and certificate name. Clients that share an address get separate limits, and a fleet that
    /// shares a certificate is still counted by address.
    Certificate(IpAddr, Arc<str>),
    /// The address of a client that has reached its limit: see [`OverLimitConns`].
    Crowded(IpAddr),
    /// The ID of a node, for the connection that a trusted relay keeps on its behalf.
    Node(Arc<str>),
}

impl fmt::Display for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientKey::Unnamed(address) => write!(f, "address {address} before its PROXY headers"),
            ClientKey::Address(address) => write!(f, "address {address}"),
            ClientKey::Certificate(address, name) => write!(f, "certificate {name} at {address}"),
            ClientKey::Crowded(address) => write!(f, "address {address} beyond its places"),
            ClientKey::Node(id) => write!(f, "node {id}"),
        }
    }
}

/// Connection counts per client, for one listener.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnCounts {
    limit: usize,
    /// Whether `localhost` counts as [`LOCAL_CLIENTS`] clients.
    serves_host: bool,
    taken: BTreeMap<ClientKey, (usize, usize)>,
}

impl ConnCounts {
    /// Creates empty counts with a limit of `limit` connections per client; 0 for no limit.
    pub(crate) fn new(limit: usize) -> ConnCounts {
        ConnCounts { limit, serves_host: false, taken: BTreeMap::new() }
    }

    /// Creates the counts of a relay if `is_relay` is true, and else those of a server.
    pub(super) fn for_role(limit: usize, is_relay: bool) -> ConnCounts {
        ConnCounts { serves_host: is_relay, ..ConnCounts::new(limit) }
    }

    /// Changes the limit. Existing connections are not closed (R1.12).
    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Returns whether no connection is counted.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }

    /// Returns the connection limit for a key; 0 for no limit.
    pub(crate) fn limit_of(&self, place: &ClientKey) -> usize {
        match place {
            ClientKey::Unnamed(_) => UNNAMED_MAX,
            ClientKey::Address(at) | ClientKey::Certificate(at, _) if self.serves_host && is_localhost(*at) => {
                self.limit.saturating_mul(LOCAL_CLIENTS)
            }
            ClientKey::Address(_) | ClientKey::Certificate(..) | ClientKey::Node(_) => self.limit,
            ClientKey::Crowded(_) => OVER_LIMIT_PER_CLIENT_MAX,
        }
    }

    /// Returns the limit of streaming connections for a key, when there is one.
    pub(super) fn streaming_limit_of(&self, place: &ClientKey) -> Option<usize> {
        (self.limit > 0).then(|| self.limit_of(place).saturating_sub(RESERVED_FROM_STREAMING))
    }

    /// Counts a connection. Returns `false`, without counting it, if the key is at its limit.
    pub(crate) fn enter(&mut self, place: &ClientKey) -> bool {
        let limit = self.limit_of(place);
        let (all, _) = self.taken.entry(place.clone()).or_default();
        if limit > 0 && *all >= limit {
            return false;
        }
        *all += 1;
        true
    }

    /// Counts an admitted connection as streaming. Returns `false` if the key is at its streaming limit.
    pub(crate) fn enter_streaming(&mut self, place: &ClientKey) -> bool {
        let limit = self.streaming_limit_of(place);
        let (_, streaming) = self.taken.entry(place.clone()).or_default();
        if limit.is_some_and(|limit| *streaming >= limit) {
            return false;
        }
        *streaming += 1;
        true
    }

    /// Stops counting a connection. `streaming` says whether it was also counted as streaming.
    pub(crate) fn leave(&mut self, place: &ClientKey, streaming: bool) {
        if let Some((all, of_streaming)) = self.taken.get_mut(place) {
            *all = all.saturating_sub(1);
            *of_streaming = of_streaming.saturating_sub(usize::from(streaming));
            if *all == 0 {
                self.taken.remove(place);
            }
        }
    }
}

/// Connections of clients that have reached their limit. Their requests are refused, except for health checks, so
/// that monitoring still works from a host that has opened too many connections.
///
/// Each client gets a few. They are kept in arrival order, because an idle one is evicted to admit the next.
#[derive(Clone, Debug, Default)]
pub(crate) struct OverLimitConns {
    waiting: BTreeMap<IpAddr, Vec<ConnId>>,
    all: usize,
}

impl OverLimitConns {
    /// Adds a connection. Returns `false`, without adding it, if the client's or the total limit is reached.
    pub(crate) fn enter(&mut self, address: IpAddr, conn: ConnId) -> bool {
        if self.all >= OVER_LIMIT_TOTAL_MAX || self.of(address).len() >= OVER_LIMIT_PER_CLIENT_MAX {
            return false;
        }
        self.waiting.entry(address).or_default().push(conn);
        self.all += 1;
        true
    }

    /// The connections of a client, in the order in which they came.
    pub(crate) fn of(&self, address: IpAddr) -> &[ConnId] {
        self.waiting.get(&address).map_or(&[], Vec::as_slice)
    }

    /// Removes a connection that has closed or has been admitted within the regular limit.
    pub(crate) fn leave(&mut self, address: IpAddr, conn: ConnId) {
        let Some(waiting) = self.waiting.get_mut(&address) else { return };
        let before = waiting.len();
        waiting.retain(|other| *other != conn);
        self.all -= before - waiting.len();
        if waiting.is_empty() {
            self.waiting.remove(&address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> ClientKey {
        ClientKey::Address([127, 0, 0, last].into())
    }

    #[test]
    fn connections_are_limited_per_address() {
        // R1.8, R1.9, R1.10
        let (a, b) = (address(1), address(2));
        let mut places = ConnCounts::new(26);
        assert!((0..26).all(|_| places.enter(&a)));
        assert!(!places.enter(&a) && places.enter(&b));
        places.leave(&a, false);
        assert!(places.enter(&a) && !places.enter(&a));
        // R1.12
        places.set_limit(10);
        assert!(!places.enter(&a));
        places.set_limit(0);
        assert!((0..1000).all(|_| places.enter(&a)));
    }

    #[test]
    fn certificate_names_at_one_address_have_separate_limits() {
        // R8.12
        let at = |last: u8, name: &str| ClientKey::Certificate([127, 0, 0, last].into(), name.into());
        let mut places = ConnCounts::new(26);
        for place in [address(1), at(1, "web-1"), at(1, "web-2"), at(2, "web-1")] {
            assert!((0..26).all(|_| places.enter(&place)) && !places.enter(&place), "{place}");
        }
        let unnamed = ClientKey::Unnamed([127, 0, 0, 1].into());
        assert!((0..UNNAMED_MAX).all(|_| places.enter(&unnamed)) && !places.enter(&unnamed));
        // Such connections have a limit of their own, also where clients have none.
        places.set_limit(0);
        assert!(!places.enter(&unnamed) && places.enter(&address(1)));
        for (place, text) in [
            (address(1), "address 127.0.0.1"),
            (at(1, "web-1"), "certificate web-1 at 127.0.0.1"),
            (unnamed, "address 127.0.0.1 before its PROXY headers"),
        ] {
            assert_eq!(place.to_string(), text);
        }
    }

    #[test]
    fn streaming_limit_reserves_connections_for_calls() {
        // R1.28
        let a = address(1);
        let mut places = ConnCounts::new(30);
        assert!((0..11).all(|_| places.enter(&a)));
        assert!((0..10).all(|_| places.enter_streaming(&a)));
        assert!(!places.enter_streaming(&a));
        places.leave(&a, true);
        assert!(places.enter(&a) && places.enter_streaming(&a));
    }

    #[test]
    fn waiting_connections_are_bounded_per_client_and_in_total() {
        let address = |number: u32| IpAddr::from(number.to_be_bytes());
        let mut crowd = OverLimitConns::default();
        assert!((0..4).all(|conn| crowd.enter(address(1), ConnId(conn))));
        assert!(!crowd.enter(address(1), ConnId(4)) && crowd.enter(address(2), ConnId(5)));
        assert_eq!(crowd.of(address(1)), [0, 1, 2, 3].map(ConnId));
        crowd.leave(address(1), ConnId(0));
        crowd.leave(address(1), ConnId(0));
        assert!(crowd.enter(address(1), ConnId(4)));
        assert_eq!(crowd.of(address(1)), [1, 2, 3, 4].map(ConnId));
        let entered = (0..10_000).filter(|number| crowd.enter(address(100 + number), ConnId(6))).count();
        assert_eq!(entered, OVER_LIMIT_TOTAL_MAX - 5);
        (0..10_000).for_each(|number| crowd.leave(address(100 + number), ConnId(6)));
        (1..5).for_each(|conn| crowd.leave(address(1), ConnId(conn)));
        crowd.leave(address(2), ConnId(5));
        assert!(crowd.waiting.is_empty() && crowd.all == 0);
    }
}
