//! Passes to the lease replica the information that only other servers can supply.

use crate::consensus::Input;
use crate::consensus::lease::io;
use crate::server::context::ServerContext;

use super::Peers;

impl Peers {
    /// Tells the replica of a newer timeline in another member's heartbeat, and of this server's removal.
    pub(super) fn inform_lease_replica(&self, cx: &mut ServerContext<'_>) {
        if let Some(own) = cx.leader.database.timeline {
            // A server that is no member may be running on a promoted copy, as in a restore drill.
            let members = self.machine.peer_table.peers().filter(|(_, peer)| self.is_member(peer.server.replica));
            let reported = members.filter_map(|(_, peer)| peer.beat.timeline);
            if let Some(newest) =
                reported.filter(|reported| own.is_before(*reported)).max_by_key(|reported| reported.number)
            {
                cx.writes.send_input(Input::Lease(io::Input::PeerTimeline(newest)));
            }
        }
        if cx.settings.shares_log && self.machine.removed {
            cx.writes.send_input(Input::Lease(io::Input::Removed));
        }
    }
}
