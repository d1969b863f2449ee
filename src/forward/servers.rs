//! The table of servers that calls can be forwarded to (R1.64).
//!
//! The table lists this region's servers, with which one leads and which are alive, and the servers of other regions,
//! which come from the configuration and from other servers. A server fills it from its links to its peers, a relay
//! from discovery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::rng::Rng;
use crate::base::time::Instant;

use super::reachability::Reachability;

/// Maximum number of regions learned from other servers.
pub(crate) const MAX_REGIONS: usize = 256;
/// Maximum number of learned servers per region.
const MAX_SERVERS: usize = 32;
/// Maximum length in bytes of a region's name and of an address.
const MAX_NAME: usize = 128;

/// Another server of this region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Neighbour {
    /// The server's RPC address. Never empty.
    pub address: Arc<str>,
    /// The server's ID.
    pub id: String,
    /// The server's name.
    pub name: String,
    /// Whether it leads.
    pub leads: bool,
    /// Whether the server was heard from recently and is not shutting down.
    pub is_alive: bool,
}

/// The known servers of this region and of other regions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Servers {
    own: String,
    neighbours: Vec<Neighbour>,
    configured: BTreeMap<String, Vec<Arc<str>>>,
    learned: BTreeMap<String, Vec<Arc<str>>>,
    /// The server that an operator asked to move traffic off. It is tried last.
    avoided: Option<Arc<str>>,
    /// The preferred server for calls that any server may answer, so that successive replies do not go back in time.
    preferred: Option<Arc<str>>,
    /// Whether this region's servers are Nomad's, which forward any call to their leader but never take one back. They
    /// neither support sessions nor report each other's silence.
    pub(crate) are_nomad: bool,
    /// The servers of this region that have failed or are silent.
    pub(crate) reachability: Reachability,
}

impl Servers {
    /// Creates the table for region `own`, with the configured servers of other regions.
    pub(crate) fn new(own: &str, configured: &[(String, Vec<String>)]) -> Servers {
        let shared = |addresses: &Vec<String>| addresses.iter().map(|address| Arc::from(address.as_str())).collect();
        let configured = configured.iter().filter(|(name, _)| name != own);
        Servers {
            own: own.to_owned(),
            configured: configured.map(|(name, addresses)| (name.clone(), shared(addresses))).collect(),
            ..Servers::default()
        }
    }

    /// Replaces the list of this region's other servers. Returns whether it changed.
    pub(crate) fn set_neighbours(&mut self, neighbours: Vec<Neighbour>) -> bool {
        let is_news = self.neighbours != neighbours;
        self.avoided = self.avoided.take().filter(|_| !is_news);
        self.preferred = self.preferred.take().filter(|_| !is_news);
        self.neighbours = neighbours;
        is_news
    }

    /// Returns the leader's address, if another server leads and is known.
    pub(crate) fn leader(&self) -> Option<&Arc<str>> {
        self.neighbours.iter().find(|server| server.leads).map(|server| &server.address)
    }

    /// Returns the address of the server in this region that `wanted` names: `leader`, an ID, a name, or `name.region`.
    pub(crate) fn named(&self, wanted: &str) -> Option<&Arc<str>> {
        if wanted == "leader" {
            return self.leader();
        }
        let name = wanted.strip_suffix(self.own.as_str()).and_then(|rest| rest.strip_suffix('.')).unwrap_or(wanted);
        let is_meant = |server: &&Neighbour| wanted == server.id || wanted == server.name || name == server.name;
        self.neighbours.iter().find(is_meant).map(|server| &server.address)
    }

    /// Returns the addresses of this region's other servers that are alive.
    pub(crate) fn alive(&self) -> impl Iterator<Item = &Arc<str>> {
        self.neighbours.iter().filter(|server| server.is_alive).map(|server| &server.address)
    }

    /// Whether the server at this address can be asked, as far as is known.
    pub(crate) fn is_alive(&self, address: &str) -> bool {
        self.neighbours.iter().all(|server| server.is_alive || *server.address != *address)
    }

    /// Returns the live servers in reverse order of preference: try the last one first.
    ///
    /// The preferred server is chosen at random and kept until the table changes. The others are shuffled on each call,
    /// except that a server passed to [`Servers::leave`] comes after them. Last come the servers that have just failed,
    /// in the order of their failures.
    pub(crate) fn alive_drawn(&mut self, rng: &mut Rng) -> Vec<Arc<str>> {
        let mut drawn = shuffled(self.alive().cloned().collect(), rng);
        drawn.sort_by_key(|address| match address {
            _ if self.avoided.as_ref() == Some(address) => 0,
            _ if self.preferred.as_ref() == Some(address) => 2,
            _ => 1,
        });
        drawn.sort_by_key(|address| std::cmp::Reverse(self.reachability.failed_at(address)));
        self.preferred = drawn.last().cloned();
        drawn
    }

    /// Records that a server could not be reached, closed a connection or stayed silent.
    pub(crate) fn note_failure(&mut self, now: Instant, address: &str) {
        if let Some(server) = self.neighbours.iter().find(|server| *server.address == *address) {
            self.reachability.note_failure(now, &server.address);
        }
    }

    /// Returns whether the leader has failed recently.
    pub(crate) fn leader_has_failed(&self) -> bool {
        self.leader().is_some_and(|leader| self.reachability.failed_at(leader).is_some())
    }

    /// Returns the server through which a relay calls the leader: the leader itself, unless it is unknown or has failed
    /// recently. Another server may still reach it.
    pub(crate) fn toward_leader(&mut self, rng: &mut Rng) -> Option<Arc<str>> {
        self.leader().filter(|_| !self.leader_has_failed()).cloned().or_else(|| self.alive_drawn(rng).pop())
    }

    /// Makes a server the last choice until the table changes.
    pub(crate) fn leave(&mut self, address: &str) {
        self.avoided = Some(address.into());
    }

    /// Returns this region's other servers.
    pub(crate) fn neighbours(&self) -> &[Neighbour] {
        &self.neighbours
    }

    /// Merges the regions that another server reported. Returns whether any region is new.
    pub(crate) fn learn(&mut self, told: &[(String, Vec<String>)]) -> bool {
        let mut is_new = false;
        for (name, addresses) in told {
            let fits = |text: &str| !text.is_empty() && text.len() <= MAX_NAME;
            if *name == self.own || !fits(name) || addresses.is_empty() {
                continue;
            }
            if !self.learned.contains_key(name) && self.learned.len() >= MAX_REGIONS {
                continue;
            }
            is_new |= !self.knows(name);
            let known = self.learned.entry(name.clone()).or_default();
            for address in addresses.iter().filter(|address| fits(address)) {
                if !known.iter().any(|held| **held == **address) {
                    // The most recently reported address is the likeliest to be reachable.
                    known.insert(0, Arc::from(address.as_str()));
                    known.truncate(MAX_SERVERS);
                }
            }
        }
        is_new
    }

    /// Replaces a region's learned servers with the list that one of them reported. Configured servers are kept.
    pub(crate) fn replace(&mut self, name: &str, addresses: Vec<String>) {
        if self.servers(name).is_empty() || addresses.is_empty() {
            return;
        }
        self.learned.remove(name);
        self.learn(&[(name.to_owned(), addresses)]);
    }

    /// All regions, this one included, sorted.
    pub(crate) fn names(&self) -> Vec<String> {
        let names: BTreeSet<&String> =
            self.configured.keys().chain(self.learned.keys()).chain(std::iter::once(&self.own)).collect();
        names.into_iter().cloned().collect()
    }

    /// Whether a server of that region is known.
    pub(crate) fn knows(&self, region: &str) -> bool {
        self.configured.contains_key(region) || self.learned.contains_key(region)
    }

    /// Returns a region's servers, without duplicates.
    pub(crate) fn servers(&self, region: &str) -> Vec<Arc<str>> {
        let mut servers: Vec<Arc<str>> = Vec::new();
        for address in [&self.configured, &self.learned].into_iter().filter_map(|table| table.get(region)).flatten() {
            if !servers.contains(address) {
                servers.push(Arc::clone(address));
            }
        }
        servers
    }

    /// Returns a region's servers in a fresh random order, in which they are to be tried.
    pub(crate) fn drawn(&self, region: &str, rng: &mut Rng) -> Vec<Arc<str>> {
        shuffled(self.servers(region), rng)
    }

    /// The region of an address; `None` when no other region has it.
    pub(crate) fn region_of(&self, address: &str) -> Option<&str> {
        let tables = [&self.configured, &self.learned];
        let mut rows = tables.into_iter().flatten();
        rows.find(|(_, held)| held.iter().any(|one| **one == *address)).map(|(name, _)| name.as_str())
    }

    /// All other regions with their servers, for telling others.
    pub(crate) fn table(&self) -> Vec<(String, Vec<String>)> {
        let others = self.names().into_iter().filter(|name| *name != self.own);
        others.map(|name| self.row(name)).collect()
    }

    /// Returns one region's row of [`Servers::table`].
    pub(crate) fn row(&self, region: String) -> (String, Vec<String>) {
        let servers = self.servers(&region).iter().map(ToString::to_string).collect();
        (region, servers)
    }
}

/// Splits the pool's name for a server of another site into the key that the server must have, which is empty for any,
/// and its address. Returns `None` for any other address.
pub(crate) fn site_server(pooled: &str) -> Option<(&str, &str)> {
    pooled.split_once('@').map(|(key, address)| (key.trim_end_matches('?'), address))
}

fn shuffled(mut servers: Vec<Arc<str>>, rng: &mut Rng) -> Vec<Arc<str>> {
    for at in (1..servers.len()).rev() {
        servers.swap(at, rng.below(at as u64 + 1) as usize);
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(rows: &[(&str, &[&str])]) -> Vec<(String, Vec<String>)> {
        let texts = |list: &[&str]| list.iter().map(ToString::to_string).collect();
        rows.iter().map(|(name, list)| (name.to_string(), texts(list))).collect()
    }

    #[test]
    fn configured_and_learned_servers_share_one_table() {
        // R1.64
        let mut regions = Servers::new("global", &rows(&[("west", &["w1:1"]), ("global", &["g:1"])]));
        assert_eq!(regions.names(), ["global", "west"]);
        assert!(regions.learn(&rows(&[("east", &["e1:1"]), ("west", &["w2:1", "w1:1"]), ("global", &["x:1"])])));
        assert!(!regions.learn(&rows(&[("east", &["e1:1"]), ("", &["e:1"]), ("north", &[])])));
        assert_eq!(regions.names(), ["east", "global", "west"]);
        assert_eq!(regions.servers("west").iter().map(|a| &**a).collect::<Vec<_>>(), ["w1:1", "w2:1"]);
        assert!(regions.servers("global").is_empty() && !regions.knows("global"));
        assert_eq!(regions.region_of("w2:1"), Some("west"));
        assert_eq!(regions.region_of("x:1"), None);
        assert_eq!(regions.table().len(), 2);
    }

    #[test]
    fn a_neighbour_is_known_by_its_id_its_name_and_as_the_leader() {
        let server = |nth: u8, leads| Neighbour {
            address: format!("{nth}:1").as_str().into(),
            id: format!("id{nth}"),
            name: format!("hf{nth}"),
            leads,
            is_alive: nth != 3,
        };
        let mut servers = Servers::new("global", &[]);
        assert_eq!((servers.leader(), servers.named("leader")), (None, None));
        servers.set_neighbours(vec![server(1, false), server(2, true), server(3, false)]);
        assert_eq!(servers.leader().map(|to| &**to), Some("2:1"));
        for (wanted, found) in [
            ("leader", Some("2:1")),
            ("id3", Some("3:1")),
            ("hf1", Some("1:1")),
            ("hf1.global", Some("1:1")),
            ("hf1.west", None),
            ("", None),
        ] {
            assert_eq!(servers.named(wanted).map(|to| &**to), found, "{wanted}");
        }
        assert_eq!(servers.alive().map(|to| &**to).collect::<Vec<_>>(), ["1:1", "2:1"]);
    }

    #[test]
    fn servers_that_are_gone_are_forgotten_but_those_configured_stay() {
        let mut regions = Servers::new("global", &rows(&[("west", &["w1:1"])]));
        regions.learn(&rows(&[("west", &["w2:1"])]));
        regions.replace("west", vec!["w3:1".to_owned()]);
        assert_eq!(regions.servers("west").iter().map(|a| &**a).collect::<Vec<_>>(), ["w1:1", "w3:1"]);
        regions.replace("nowhere", vec!["n:1".to_owned()]);
        assert!(!regions.knows("nowhere"));
    }

    #[test]
    fn learned_servers_and_regions_are_bounded() {
        let mut regions = Servers::new("global", &[]);
        for at in 0..1000 {
            regions.learn(&rows(&[("west", &[&format!("w{at}:1")]), (&format!("r{at}"), &["a:1"])]));
        }
        assert_eq!(regions.servers("west").len(), MAX_SERVERS);
        assert_eq!(regions.names().len(), MAX_REGIONS + 1);
    }

    #[test]
    fn every_server_of_a_region_is_drawn_first_at_some_time() {
        // R1.64: 300 calls reach all its servers.
        let regions = Servers::new("global", &rows(&[("west", &["w1:1", "w2:1", "w3:1"])]));
        let mut rng = Rng::from_seed(7);
        let firsts: BTreeSet<Arc<str>> = (0..300).filter_map(|_| regions.drawn("west", &mut rng).pop()).collect();
        assert_eq!(firsts.len(), 3);
    }
}
