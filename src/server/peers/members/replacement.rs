//! Lets a new server take the place of a voter that is missing, and lets such a voter join again.
//!
//! A replacement is one change of the configuration, so it neither lowers the number of voters nor needs the missing one.
//! A server that returns keeps its ID and its log, which Raft treats like that of any member that is behind.

use std::time::Duration;

use crate::base::id::ReplicaId;
use crate::consensus::raft::MemberChange;
use crate::wire::body::operator::AutopilotConfig;
use crate::wire::entry::Command;
use crate::wire::entry::server::ServerRecord;
use crate::wire::raft::ServerHello;

use super::{MemberCheck, Needed};
use crate::server::peers::Peers;
use crate::server::peers::table::Peer;

/// Silence after which a voter that has announced no shutdown loses its place to a new server.
const REPLACED_AFTER: Duration = Duration::from_secs(5);
/// Number of removed servers that may return. The oldest removal is forgotten first.
const ABSENT_MAX: usize = 64;

/// Returns the voter that a new server was before it lost its data: the one with its name and address, or else the only
/// one with its name. An address alone proves nothing, since addresses are reassigned.
fn former_self<'a>(voters: &[&'a ServerRecord], name: &str, address: &str) -> Option<&'a ServerRecord> {
    let named: Vec<&ServerRecord> = voters.iter().copied().filter(|record| record.name == name).collect();
    named.iter().copied().find(|record| record.rpc_addr == address || named.len() == 1)
}

impl Peers {
    /// Returns the change that gives a stable learner its vote, in the place of a missing voter if there is one.
    pub(super) fn promotion(&self, at: &MemberCheck<'_>, config: &AutopilotConfig) -> Option<Needed> {
        let wait = Duration::from_nanos(u64::try_from(config.server_stabilization_time).unwrap_or(0));
        let learners = &self.members.as_ref()?.learners;
        let peer = learners.iter().find_map(|replica| {
            let peer = self.machine.peer_table.by_replica(replica.0)?;
            peer.stable.is_some_and(|(since, _)| at.now.since(since) >= wait && !peer.beat.leaving).then_some(peer)
        })?;
        let (ServerHello { name, id, rpc_addr, .. }, new) = (&peer.server, ReplicaId(peer.server.replica));
        let records = at.state.servers().map(|record| &**record);
        let voters: Vec<_> =
            records.filter(|record| record.replica != new.0 && self.is_voter(record.replica)).collect();
        let is_unlinked =
            |voter: &&ServerRecord| voter.id != at.settings.server_id && !self.machine.links.is_linked(&voter.id);
        let replace = |old: &ServerRecord| MemberChange::Replace { old: ReplicaId(old.replica), new };
        if let Some(former) = former_self(&voters, name, rpc_addr).filter(is_unlinked) {
            let what = format!("replacing a server that lost its data: name={name} id={id} former_id={}", former.id);
            return self.is_silent(at, former).then(|| Needed { change: replace(former), what, absent: None });
        }
        let may_remove = config.cleanup_dead_servers && !at.settings.dead_server_after.is_zero() && at.lets_return;
        // The inbound link of a machine that is off stays open for a while.
        let missing =
            voters.into_iter().filter(|voter| may_remove && (is_unlinked(voter) || self.is_silent(at, voter)));
        let Some(old) = missing.max_by_key(|voter| self.silence(at, voter.replica)) else {
            let what = format!("making a server a voter: name={name} id={id}");
            return Some(Needed { change: MemberChange::Promote(new), what, absent: None });
        };
        let has_stopped = self.machine.peer_table.peer(&old.id).is_some_and(|peer| peer.beat.leaving);
        let is_gone = has_stopped || (self.is_silent(at, old) && self.silence(at, old.replica) >= REPLACED_AFTER);
        let what = format!("replacing a server that is missing: name={name} id={id} former_name={}", old.name);
        is_gone.then(|| Needed { change: replace(old), what, absent: Some(old.id.clone()) })
    }

    /// Returns the removal of a silent member whose name and address a voter has taken. Such a member remains where no
    /// promotion replaced it: it was a learner, or the engine has none.
    pub(super) fn superseded(&self, at: &MemberCheck<'_>) -> Option<Needed> {
        let members = || at.state.servers().filter(|record| self.is_member(record.replica));
        let is_alive = |id: &str| id == at.settings.server_id || self.machine.links.to_server(id).is_some();
        let former = members().filter(|former| self.is_silent(at, former)).find(|former| {
            let mut voters = members().filter(|record| self.is_voter(record.replica) && is_alive(&record.id));
            voters.any(|record| {
                record.id != former.id && (&record.name, &record.rpc_addr) == (&former.name, &former.rpc_addr)
            })
        })?;
        let what = format!("removing a server that another has replaced: name={} id={}", former.name, former.id);
        Some(Needed { change: MemberChange::Remove(ReplicaId(former.replica)), what, absent: None })
    }

    fn is_silent(&self, at: &MemberCheck<'_>, member: &ServerRecord) -> bool {
        self.silence(at, member.replica) >= at.settings.election_timeout * 2
    }

    /// Whether a server that is no member any more may join again with its data.
    pub(super) fn may_return(&self, at: &MemberCheck<'_>, Peer { server, beat, .. }: &Peer) -> bool {
        let is_kept_out = beat.leaving || self.changes.removed.get(&server.replica) == Some(&Some(server.since));
        !is_kept_out
            && (at.settings.like_consul.has_consul_membership || at.state.absent_servers().contains(&server.id))
    }

    /// Returns the command that updates the list of absent servers, if that is outdated. `next` is about to be removed.
    pub(super) fn absences(&self, at: &MemberCheck<'_>, next: Option<&String>) -> Option<Command> {
        let is_changing = !self.unsettled.is_empty() || !self.members.as_ref()?.voters_outgoing.is_empty();
        if is_changing || !at.lets_return || at.settings.like_consul.has_consul_membership {
            return None;
        }
        let is_member = |id: &&String| at.state.server(id).is_some_and(|record| self.is_member(record.replica));
        let mut ids: Vec<_> =
            at.state.absent_servers().iter().filter(|id| !is_member(id)).chain(next).cloned().collect();
        ids.drain(..ids.len().saturating_sub(ABSENT_MAX));
        (ids != at.state.absent_servers()).then_some(Command::ServersMayReturn { ids })
    }
}
