//! Keeps a cluster apart from a cluster of copies of its servers.
//!
//! Copies that run only with each other look like a cluster whose addresses have all changed, and elect a leader. From
//! then on the two clusters have the same IDs and different logs. A copy must then not pass for its original even while
//! that is down. Its hello gives it away: it has met servers that are alive here at other addresses.
//!
//! A member that was away while the others moved has met them at other addresses too, but those were their own.

use crate::wire::class::server::DUPLICATE;
use crate::wire::raft::{Hello, MetServer, ServerHello};

use super::machine::PeerMachine;

/// Maximum number of its own addresses that a server remembers.
const ADDRESSES_MAX: usize = 32;

/// Returns the addresses that a server is to remember, the oldest first. `former` is that of its last run, if it differs.
pub(super) fn addresses(stored: &[String], former: Option<&str>, present: &str) -> Vec<String> {
    let mut all = stored.to_vec();
    let has_moved = former.is_some() || !stored.is_empty();
    for address in former.into_iter().chain(has_moved.then_some(present)) {
        all.retain(|other| other != address);
        all.push(address.to_owned());
    }
    all.split_off(all.len().saturating_sub(ADDRESSES_MAX))
}

/// Returns the part of `met` that contradicts the hello of a server that has not proved its membership, without the
/// addresses.
pub(super) fn contradicting(met: Vec<MetServer>, hello: &Hello) -> Vec<MetServer> {
    let claims = || std::iter::once(&hello.server).chain(&hello.known);
    let differs = |met: &MetServer| claims().any(|claim| claim.id == met.id && claim.rpc_addr != met.rpc_addr);
    met.into_iter().filter(differs).map(|met| MetServer { rpc_addr: String::new(), ..met }).collect()
}

impl PeerMachine {
    /// Returns the servers that this one has been linked to at its present address, in this process or an earlier one.
    pub(super) fn met(&self) -> Vec<MetServer> {
        let mut met: Vec<MetServer> = self
            .peer_table
            .known()
            .into_iter()
            .map(|ServerHello { id, rpc_addr, .. }| MetServer { id, rpc_addr })
            .collect();
        let own = self.peer_table.own();
        if self.bootstrap.address_of(&own.id) == Some(&own.rpc_addr) {
            for (id, rpc_addr) in self.bootstrap.known().iter().cloned() {
                if id != own.id && met.iter().all(|known| known.id != id) {
                    met.push(MetServer { id, rpc_addr });
                }
            }
        }
        met
    }

    /// Returns the reason to refuse a server that is not known at its address and has met a copy of this server, or of a server
    /// that is linked to this one. A server that has really moved meets the others where they are.
    pub(super) fn fork_objection(&self, hello: &Hello) -> Option<String> {
        let ServerHello { id, rpc_addr, .. } = &hello.server;
        let peer = self.peer_table.peer(id);
        let heard = peer.into_iter().flat_map(|peer| peer.reported.iter().chain([&peer.server.rpc_addr]));
        let stored = self.bootstrap.address_of(id).into_iter().chain(self.recorded.get(id).map(String::as_str));
        if heard.map(String::as_str).chain(stored).any(|known| known == rpc_addr) {
            return None;
        }
        let linked = self.peer_table.peers().filter(|(other, _)| *other != id && self.links.is_linked(other));
        let linked = linked.map(|(_, peer)| (&peer.server, peer.hello.as_ref().map_or(&[][..], |it| &it.addresses)));
        let alive: Vec<_> = linked.chain([(self.peer_table.own(), &*self.addresses)]).collect();
        let met_at = |server: &ServerHello| hello.met.iter().find(|met| met.id == server.id).map(|met| &met.rpc_addr);
        // A copy has the former address of its original too, but it has met the other copies since.
        let has_missed_move = alive.iter().any(|(server, former)| met_at(server).is_some_and(|at| former.contains(at)));
        if has_missed_move && self.met().iter().all(|met| met.id != *id) {
            return None;
        }
        let (copied, _) = alive.iter().find(|(server, _)| met_at(server).is_some_and(|at| *at != server.rpc_addr))?;
        Some(format!(
            "{DUPLICATE}: it has been linked to a copy of {}, so one of the two clusters is a copy",
            copied.name
        ))
    }

    /// Whether a server of another cluster has dialled this one because it knows a member at this address.
    pub(super) fn is_taken_for_a_member(&self, hello: &Hello) -> bool {
        let (own, cluster_id) = (self.peer_table.own(), self.bootstrap.cluster_id());
        let is_foreign = !cluster_id.is_empty() && !hello.cluster_id.is_empty() && hello.cluster_id != cluster_id;
        is_foreign && hello.met.iter().any(|met| met.rpc_addr == own.rpc_addr && met.id != own.id)
    }
}
