//! The memory limits of the other servers, each of which must hold the state.
//!
//! A server announces its `limits.memory` in its hello. The leader copies it into the server's record, as it does the
//! newest command (`support.rs`), so that a later leader knows it while the server is down.

use crate::api::memory::state_bytes;
use crate::api::portions;
use crate::base::health::Condition;
use crate::state::State;
use crate::wire::entry::server::recorded_memory;

use super::Peers;
use super::table::Peer;

/// Machines of one type differ in memory by up to its size divided by this.
const TOLERANCE_DIVISOR: u64 = 32;

/// Returns the least `limits.memory` with which a server may join, in bytes.
///
/// A server of the smallest member's size always may, whoever leads, so that a cluster whose data has reached the limit
/// can replace a member.
pub(super) fn needed_to_join(state: &State, smallest_bytes: u64) -> u64 {
    let data_bytes = (state_bytes(state) as u64).saturating_add(state.restore_bytes());
    portions::DATA.limit_for(data_bytes).min(smallest_bytes - smallest_bytes / TOLERANCE_DIVISOR)
}

/// Whether a server has announced a limit below `needed_bytes`.
pub(super) fn is_too_small(peer: &Peer, needed_bytes: u64) -> bool {
    peer.hello.as_ref().is_some_and(|hello| (1..needed_bytes).contains(&hello.memory_bytes))
}

fn remedy(server: &str, needed_bytes: u64) -> String {
    let mib = needed_bytes.div_ceil(1 << 20);
    format!(
        "restart {server} with at least {mib} MiB of memory and limits.memory, or delete keys, or variables and their history"
    )
}

impl Peers {
    /// Returns another server's limit in bytes, or 0 if it is unknown.
    pub(super) fn memory_of(&self, state: &State, peer: &Peer) -> u64 {
        let announced = peer.hello.as_ref().map_or(0, |hello| hello.memory_bytes);
        if self.machine.links.to_server(&peer.server.id).is_some() {
            return announced;
        }
        // Either may be the newer one.
        let recorded = state.server(&peer.server.id).map_or(0, |record| recorded_memory(&record.build));
        [announced, recorded].into_iter().filter(|bytes| *bytes > 0).min().unwrap_or(0)
    }

    /// Returns the condition of a leader that refuses servers for their memory, or of such a server.
    pub(super) fn memory_condition(&self) -> Option<Condition> {
        let (name, table) = ("too_small_to_join", &self.machine.peer_table);
        if let Some(peer) = self.changes.too_small.iter().find_map(|replica| table.by_replica(*replica)) {
            let (server, mib) = (format!("server {}", peer.server.name), peer.hello.as_ref()?.memory_bytes >> 20);
            let cause = format!("{server} is not added: the data exceeds 3/8 of its limits.memory of {mib} MiB");
            return Some(Condition::degraded(name, cause, remedy(&server, self.changes.needed_memory_bytes)));
        }
        let own = table.own().replica;
        let linked = table.peers().filter(|(id, _)| self.machine.links.to_server(id).is_some());
        let beat = linked.map(|(_, peer)| &peer.beat).find(|beat| beat.too_small.contains(&own))?;
        let mib = self.machine.memory_bytes >> 20;
        let cause =
            format!("the leader does not add this server: the data exceeds 3/8 of its limits.memory of {mib} MiB");
        // After a restart with more memory, the leader's heartbeat may still name this server.
        (self.machine.memory_bytes < beat.needed_memory_bytes && !self.is_member(own))
            .then(|| Condition::unavailable(name, cause, remedy("this server", beat.needed_memory_bytes)))
    }
}
