//! Lets a server give up its vote: it says so in its heartbeats, and the leader removes it.
//!
//! The server keeps its data, so it founds no cluster and can join again like one that was removed for its silence. A
//! leader first hands over, so the last voter keeps its vote.

use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::consensus::raft::MemberChange;
use crate::server::context::ServerContext;
use crate::server::peers::Peers;

use super::{MemberCheck, Needed};

impl Peers {
    /// Whether a member's last heartbeat asks for its removal.
    fn gives_up_vote(&self, replica: u64) -> bool {
        self.machine.peer_table.by_replica(replica).is_some_and(|peer| peer.beat.leaving && peer.beat.gives_up_vote)
    }

    fn has_announced_stop(&self, replica: u64) -> bool {
        self.machine.peer_table.by_replica(replica).is_some_and(|peer| peer.beat.leaving)
    }

    /// Returns the removal of a member that asks for it, if a majority of the remaining voters runs.
    pub(super) fn departure(&self, at: &MemberCheck<'_>) -> Option<Needed> {
        let members = self.members.as_ref().filter(|_| at.lets_return && !at.is_leaving)?;
        // A new leader has heard nobody yet, so a short silence in its own term would prove nothing.
        let is_recent = |heard: Instant| at.now.since(heard) < at.settings.election_timeout * 2;
        let answers = |replica: u64| {
            let peer = self.machine.peer_table.by_replica(replica);
            replica == at.settings.replica.0
                || peer.is_some_and(|it| it.heard.is_some_and(is_recent) && self.machine.links.is_linked(&it.server.id))
        };
        // A server that gives up its vote runs on until it is removed.
        let runs =
            |replica: u64| answers(replica) && (!self.has_announced_stop(replica) || self.gives_up_vote(replica));
        let may_go = |leaver: u64| {
            let rest = || members.voters.iter().filter(|voter| voter.0 != leaver);
            rest().filter(|voter| runs(voter.0)).count() * 2 > rest().count()
        };
        let mut leavers = at.state.servers().filter(|it| self.is_member(it.replica) && self.gives_up_vote(it.replica));
        let record = leavers.find(|record| answers(record.replica) && may_go(record.replica))?;
        Some(Needed {
            change: MemberChange::Remove(ReplicaId(record.replica)),
            what: format!("removing a server that leaves: name={} id={}", record.name, record.id),
            absent: Some(record.id.clone()),
        })
    }

    /// Returns the voter that has the longest log among those that are linked and stay.
    pub(in crate::server::peers) fn staying_voter(&self, own: ReplicaId) -> Option<ReplicaId> {
        let stays = |voter: &ReplicaId| {
            *voter != own && !self.has_announced_stop(voter.0) && self.machine.links.to_replica(voter.0).is_some()
        };
        let voters = self.members.as_ref()?.voters.iter().copied();
        voters.filter(stays).max_by_key(|voter| self.progress.get(&voter.0).map(|progress| progress.matched))
    }

    /// Does the leader's part in a departure: hands over if it leaves itself, and otherwise checks the members soon.
    pub(in crate::server) fn attend_to_leavers(&mut self, cx: &mut ServerContext<'_>) {
        if !cx.leader.known.is_self || !self.unsettled.is_empty() {
            return;
        }
        if cx.shutdown.is_leaving() {
            self.hand_over_before_leaving(cx);
        } else if self.machine.peer_table.peers().any(|(_, peer)| self.gives_up_vote(peer.server.replica)) {
            self.schedule_member_check(cx);
        }
    }
}
