//! The peer table: the known servers of the region, their addresses, and the status that each last reported.
//!
//! Only a server's own hello changes its description. Other addresses that are reported for it are dialled too, so that
//! a server that has moved is found again (R8.19).

use std::collections::{BTreeMap, VecDeque};

use crate::base::time::{Instant, WallTime};
use crate::wire::raft::{Acknowledged, Beat, Hello, Rules, ServerHello};

/// Maximum number of servers in the table.
const SERVERS_MAX: usize = 64;
/// Maximum number of reported addresses kept for a server.
const REPORTED_MAX: usize = 4;

/// Another server.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct Peer {
    /// Identity and addresses of the server.
    pub(in crate::server) server: ServerHello,
    /// Details from the server's last hello to this process; `None` if it is known only through others.
    pub(in crate::server) hello: Option<HelloInfo>,
    /// Time of the last frame from the server.
    pub(in crate::server) heard: Option<Instant>,
    /// Status from the server's last heartbeat.
    pub(in crate::server) beat: Beat,
    /// Nanoseconds by which the server's wall clock was ahead of this one's at that heartbeat, if it said.
    pub(super) clock_ahead: Option<i64>,
    /// Time since which the server has been reachable and caught up, as the leader sees it.
    pub(in crate::server) stable: Option<(Instant, WallTime)>,
    /// Index of the newest committed entry that the server is known to have stored.
    pub(super) acknowledged: u64,
    /// Other addresses at which servers have reported it since its last hello.
    pub(super) reported: VecDeque<String>,
}

impl Peer {
    /// Whether the server has said that it belongs to this cluster and has not been removed.
    pub(super) fn belongs_to(&self, cluster_id: &str) -> bool {
        self.hello.as_ref().is_some_and(|hello| !hello.removed && hello.cluster_id == cluster_id)
    }
}

/// Details that are taken only from a server's own hello.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::server) struct HelloInfo {
    pub(in crate::server) cluster_id: String,
    pub(in crate::server) bootstrap_expect: u64,
    pub(in crate::server) founders: Vec<String>,
    pub(in crate::server) removed: bool,
    /// The server's acceptance rules.
    pub(in crate::server) rules: Rules,
    /// Number of the newest command that the server can apply.
    pub(in crate::server) newest_command: u64,
    /// The server's `limits.memory`.
    pub(super) memory_bytes: u64,
    /// The server's latest addresses.
    pub(super) addresses: Vec<String>,
}

/// All servers of the region that are known.
#[derive(Debug)]
pub(in crate::server) struct PeerTable {
    own: ServerHello,
    peers: BTreeMap<String, Peer>,
}

impl PeerTable {
    pub(super) fn new(own: ServerHello) -> PeerTable {
        PeerTable { own, peers: BTreeMap::new() }
    }

    /// This server.
    pub(in crate::server) fn own(&self) -> &ServerHello {
        &self.own
    }

    /// The others, by id.
    pub(in crate::server) fn peers(&self) -> impl Iterator<Item = (&String, &Peer)> {
        self.peers.iter()
    }

    pub(in crate::server) fn peer(&self, id: &str) -> Option<&Peer> {
        self.peers.get(id)
    }

    /// Returns the details of a server's last hello to this process.
    pub(super) fn hello_of(&self, id: &str) -> Option<&HelloInfo> {
        self.peer(id)?.hello.as_ref()
    }

    /// Applies `change` to every peer.
    pub(super) fn each(&mut self, change: impl FnMut(&mut Peer)) {
        self.peers.values_mut().for_each(change);
    }

    pub(super) fn peer_mut(&mut self, id: &str) -> Option<&mut Peer> {
        self.peers.get_mut(id)
    }

    pub(in crate::server) fn by_replica(&self, replica: u64) -> Option<&Peer> {
        self.peers.values().find(|peer| peer.server.replica == replica)
    }

    /// Removes the servers that `is_gone` selects.
    pub(super) fn forget(&mut self, is_gone: impl Fn(&Peer) -> bool) {
        self.peers.retain(|_, peer| !is_gone(peer));
    }

    /// Returns the ID of the server at `address`. Of several, that is the one last heard from at this address.
    pub(super) fn at_address(&self, address: &str) -> Option<&str> {
        let peers = || self.peers.values();
        let there = peers().filter(|peer| peer.server.rpc_addr == address).max_by_key(|peer| peer.heard);
        let reported = || peers().find(|peer| peer.reported.iter().any(|other| other == address));
        there.or_else(reported).map(|peer| peer.server.id.as_str())
    }

    /// Adds a server that is not known yet, or else notes the address that is reported for it. Returns whether it is new.
    pub(super) fn learn(&mut self, server: &ServerHello) -> bool {
        let useless = server.id.is_empty() || server.replica == 0 || server.rpc_addr.is_empty();
        if useless || server.id == self.own.id || server.region != self.own.region {
            return false;
        }
        let is_full = self.peers.len() >= SERVERS_MAX;
        let Some(known) = self.peers.get_mut(&server.id) else {
            if !is_full {
                self.peers.insert(server.id.clone(), Peer { server: server.clone(), ..Peer::default() });
            }
            return !is_full;
        };
        if known.server.rpc_addr != server.rpc_addr && !known.reported.contains(&server.rpc_addr) {
            known.reported.truncate(REPORTED_MAX - 1);
            known.reported.push_front(server.rpc_addr.clone());
        }
        false
    }

    /// Records a server's hello, including the other servers that it lists. Returns whether [`PeerTable::known`] changed.
    pub(super) fn hear(&mut self, now: Instant, hello: &Hello) -> bool {
        for server in std::iter::once(&hello.server).chain(&hello.known) {
            self.learn(server);
        }
        let Some(peer) = self.peers.get_mut(&hello.server.id) else { return false };
        let news = peer.hello.is_none() || peer.server != hello.server;
        if news {
            // The conditions were those of an earlier process.
            peer.beat.conditions.clear();
        }
        peer.server = hello.server.clone();
        peer.reported.clear();
        peer.hello = Some(HelloInfo {
            cluster_id: hello.cluster_id.clone(),
            bootstrap_expect: hello.bootstrap_expect,
            founders: hello.founders.clone(),
            removed: hello.removed,
            rules: hello.rules.clone().unwrap_or_default(),
            newest_command: hello.newest_command,
            memory_bytes: hello.memory_bytes,
            addresses: hello.addresses.clone(),
        });
        peer.heard = Some(now);
        // A hello comes from a running process, so the server is no longer leaving.
        peer.beat.leaving = false;
        news
    }

    /// Returns the descriptions of the servers that this process has heard from, for inclusion in a hello.
    pub(super) fn known(&self) -> Vec<ServerHello> {
        self.peers.values().filter(|peer| peer.hello.is_some()).map(|peer| peer.server.clone()).collect()
    }

    /// Returns what each server is known to have stored, for inclusion in a hello.
    pub(super) fn acknowledged(&self) -> Vec<Acknowledged> {
        let peers = self.peers.values().filter(|peer| peer.acknowledged > 0);
        peers.map(|peer| Acknowledged { replica: peer.server.replica, index: peer.acknowledged }).collect()
    }

    /// Returns the reason, if any, to refuse the server that sent `hello`.
    pub(super) fn refusal_reason(&self, hello: &Hello, version: u64, cluster_id: &str) -> Option<String> {
        let server = &hello.server;
        if hello.version != version {
            return Some(format!("it speaks version {} of the servers' protocol, not {version}", hello.version));
        }
        if server.region != self.own.region {
            return Some(format!("it is of region {:?}, not {:?}", server.region, self.own.region));
        }
        if !hello.cluster_id.is_empty() && !cluster_id.is_empty() && hello.cluster_id != cluster_id {
            return Some(format!("it belongs to cluster {}, not {cluster_id}", hello.cluster_id));
        }
        if server.id.is_empty() || server.replica == 0 || server.rpc_addr.is_empty() {
            return Some("it does not say who it is".to_owned());
        }
        let clash = |other: &ServerHello| other.replica == server.replica && other.id != server.id;
        if clash(&self.own) || self.peers.values().any(|peer| clash(&peer.server)) {
            return Some(format!("replica {} is another server", server.replica));
        }
        if self.peers.len() >= SERVERS_MAX && !self.peers.contains_key(&server.id) && server.id != self.own.id {
            return Some(format!("more than {SERVERS_MAX} servers are known"));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(id: &str, replica: u64, address: &str, since: i64) -> ServerHello {
        ServerHello {
            id: id.to_owned(),
            replica,
            region: "global".to_owned(),
            rpc_addr: address.to_owned(),
            since,
            ..ServerHello::default()
        }
    }

    #[test]
    fn only_a_server_itself_changes_its_address_whatever_the_clocks_say() {
        // R8.19
        let mut table = PeerTable::new(server("a", 1, "a:1", 1));
        let hello = |server| Hello { server, ..Hello::default() };
        let address = |table: &PeerTable| table.peer("b").unwrap().server.rpc_addr.clone();
        assert!(table.hear(Instant::from_nanos(1), &hello(server("b", 2, "b:1", 5))));
        assert!(!table.learn(&server("b", 2, "b:2", 6)));
        assert_eq!((address(&table).as_str(), table.at_address("b:2")), ("b:1", Some("b")));
        assert!(table.hear(Instant::from_nanos(2), &hello(server("b", 2, "b:0", 4))));
        assert_eq!((address(&table).as_str(), table.at_address("b:2")), ("b:0", None));
        assert!(!table.learn(&server("a", 1, "other:1", 9)) && !table.learn(&server("d", 0, "d:1", 9)));
        assert!(table.hear(Instant::from_nanos(3), &hello(server("c", 3, "b:0", 1))));
        assert_eq!(table.at_address("b:0"), Some("c"), "the server that was heard last is there");
    }

    #[test]
    fn a_new_process_does_not_inherit_the_conditions_of_the_last() {
        let mut table = PeerTable::new(server("a", 1, "a:1", 1));
        let mut conditions_after_hello = |since| {
            table.hear(Instant::ZERO, &Hello { server: server("b", 2, "b:1", since), ..Hello::default() });
            let conditions = &mut table.peer_mut("b").unwrap().beat.conditions;
            std::mem::replace(conditions, vec![crate::wire::body::health::HealthCondition::default()]).len()
        };
        assert_eq!([5, 5, 6].map(&mut conditions_after_hello), [0, 1, 0]);
    }

    #[test]
    fn peer_table_is_bounded() {
        // R6.9
        let mut table = PeerTable::new(server("a", 1, "a:1", 1));
        for n in 2..200 {
            table.learn(&server(&format!("s{n}"), n, "x:1", 1));
        }
        assert_eq!(table.peers().count(), SERVERS_MAX);
    }

    #[test]
    fn incompatible_hello_is_refused_with_its_reason() {
        let mut table = PeerTable::new(server("a", 1, "a:1", 1));
        table.learn(&server("c", 3, "c:1", 1));
        let hello = |change: fn(&mut Hello)| {
            let mut hello =
                Hello { version: 1, cluster_id: "x".to_owned(), server: server("b", 2, "b:1", 1), ..Hello::default() };
            change(&mut hello);
            hello
        };
        type Case = (&'static str, fn(&mut Hello), Option<&'static str>);
        let cases: [Case; 7] = [
            ("fine", |_| {}, None),
            ("no cluster yet", |h| h.cluster_id.clear(), None),
            ("version", |h| h.version = 2, Some("version 2")),
            ("region", |h| h.server.region = "mars".to_owned(), Some("region \"mars\"")),
            ("cluster", |h| h.cluster_id = "y".to_owned(), Some("cluster y, not x")),
            ("nobody", |h| h.server.id.clear(), Some("who it is")),
            ("clash", |h| h.server.replica = 3, Some("another server")),
        ];
        for (name, change, expected) in cases {
            let got = table.refusal_reason(&hello(change), 1, "x");
            match expected {
                None => assert_eq!(got, None, "{name}"),
                Some(part) => assert!(got.as_ref().is_some_and(|text| text.contains(part)), "{name}: {got:?}"),
            }
        }
    }
}
