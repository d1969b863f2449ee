//! Runs one cluster change from request to resolution: adding or removing a member, or transferring leadership.

use std::time::Duration;

use log::Level;

use crate::api::outcome::{ClusterChange, Reply};
use crate::base::id::{CallId, ReplicaId};
use crate::consensus::raft::{self, MemberChange};
use crate::consensus::{self, Resolution};
use crate::server::context::consensus_queue::{ConsensusQueue, OwnProposal};
use crate::server::context::{Next, ServerContext};
use crate::server::tables::calls::Written;
use crate::wire::class::ErrorKind;
use crate::wire::raft::disk::Shortage;

use super::PeerEvent;
use super::Peers;
use super::members::MEMBER_CHECK_INTERVAL;

/// Time after which an unresolved change no longer blocks others. The next check shows whether it took effect.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A change of the cluster and who waits for it.
#[derive(Clone, Debug)]
pub(super) struct Change {
    call: Option<(CallId, Box<Reply>)>,
    what: String,
    /// The replica that the change removes, if any.
    removes: Option<u64>,
    /// Whether to retry the call at the next leader. A leader removes itself by transferring leadership first.
    again: bool,
    /// Whether this is a leadership transfer to a server with free disk space.
    for_space: bool,
}

impl Peers {
    /// Starts a membership change that the periodic check found necessary.
    pub(super) fn start_automatic_change(&mut self, cx: &mut ServerContext<'_>, change: MemberChange, what: String) {
        let removes = match change {
            MemberChange::Remove(old) | MemberChange::Replace { old, .. } => Some(old.0),
            MemberChange::AddLearner(_) | MemberChange::Promote(_) => None,
        };
        cx.outputs.log(Level::Info, format!("changing the members of the cluster: {what}"));
        self.change_member(cx, change, Change { removes, ..Change::own(what) });
    }

    fn change_member(&mut self, cx: &mut ServerContext<'_>, change: MemberChange, waits: Change) {
        self.changes.under_way = Some(cx.now + CHANGE_TIMEOUT);
        let id = cx.writes.id_of(OwnProposal::Member);
        self.unsettled.insert(id, waits);
        cx.writes.send_input(consensus::Input::Raft(raft::Input::ChangeMember { id, change }));
    }

    /// Handles the resolution of a change, and resumes the call that waits for it.
    pub(in crate::server) fn on_change_resolved(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        resolution: Resolution,
    ) {
        let Some(change) = self.unsettled.remove(&id) else { return };
        // A refused change would be refused again at once, so it waits for the next check.
        let is_done = matches!(resolution, Resolution::Applied { .. });
        self.changes.under_way = (!is_done).then_some(cx.now + MEMBER_CHECK_INTERVAL);
        if change.for_space {
            self.news.push_back(PeerEvent::SpaceTransferEnded);
        }
        if let (Some(replica), Resolution::Applied { .. }) = (change.removes, &resolution) {
            let process = self.machine.peer_table.by_replica(replica).map(|peer| peer.server.since);
            self.changes.removed.insert(replica, process.filter(|_| change.call.is_some()));
        }
        let (level, text) = change.log_line(&resolution);
        cx.outputs.log(level, text);
        self.schedule_member_check(cx);
        let Some((call, reply)) = change.call else { return };
        let Some(active) = cx.calls.active(call) else { return };
        let next = match resolution {
            Resolution::Applied { .. } if change.again => Next::Hold,
            Resolution::Applied { index, .. } => {
                active.written = Some(Written::at(index));
                Next::Answer(*reply)
            }
            Resolution::NotLeader => Next::Hold,
            Resolution::Rejected(kind, why) => Next::refuse(kind, why),
            Resolution::Unknown => Next::leadership_lost(),
        };
        cx.calls.resume(call, next);
    }

    /// Starts a change that an operator requested. Holds the call if this server is not the leader.
    pub(in crate::server) fn change_cluster(
        &mut self,
        cx: &mut ServerContext<'_>,
        call: CallId,
        change: ClusterChange,
        reply: Reply,
    ) -> Next {
        if !cx.leader.view().is_self {
            return Next::Hold;
        }
        let (id, is_transfer) = match &change {
            ClusterChange::RemovePeer { id } => (id, false),
            ClusterChange::TransferLeadership { to: Some(id) } => (id, true),
            ClusterChange::TransferLeadership { to: None } => {
                self.transfer(cx.writes, None, Change::requested(call, reply, "handing leadership over".to_owned()));
                return Next::Wait;
            }
            ClusterChange::RotateSecret => {
                let Some(text) = cx.space.refusal_from(Shortage::Exhausted) else {
                    return self.rotate_secret(cx, call, reply);
                };
                return Next::refuse(ErrorKind::Overloaded, text);
            }
        };
        let server = cx.ctx.servers.iter().find(|server| server.id == *id && server.is_member);
        let Some(replica) = server.map(|server| ReplicaId(server.replica)) else {
            return Next::fail(format!("id {id:?} was not found in the Raft configuration"));
        };
        let is_self = replica == cx.settings.replica;
        match is_transfer {
            true if is_self => return Next::Answer(reply),
            true => {
                let what = format!("handing leadership over: to={id}");
                self.transfer(cx.writes, Some(replica), Change::requested(call, reply, what));
            }
            false if is_self => {
                let what = format!("handing leadership over before removal: id={id}");
                self.transfer(cx.writes, None, Change { again: true, ..Change::requested(call, reply, what) });
            }
            false => {
                let what = format!("removing a server as asked: id={id}");
                let waits = Change { removes: Some(replica.0), ..Change::requested(call, reply, what) };
                self.change_member(cx, MemberChange::Remove(replica), waits);
            }
        }
        Next::Wait
    }

    fn transfer(&mut self, writes: &mut ConsensusQueue, to: Option<ReplicaId>, waits: Change) {
        let id = writes.id_of(OwnProposal::Member);
        self.unsettled.insert(id, waits);
        writes.send_input(consensus::Input::Transfer { id, to });
    }

    /// Hands leadership over before this server stops. False when there is nobody to hand it to.
    pub(in crate::server) fn hand_over(&mut self, cx: &mut ServerContext<'_>) -> bool {
        if !cx.leader.known.is_self || !self.has_other_voters() {
            return false;
        }
        let what = "handing leadership over before the stop".to_owned();
        let has_leavers = self.machine.peer_table.peers().any(|(_, peer)| peer.beat.leaving);
        let to = self.staying_voter(cx.settings.replica).filter(|_| has_leavers);
        self.transfer(cx.writes, to, Change::own(what));
        true
    }

    /// Hands leadership over to a voter that stays, if there is one.
    pub(super) fn hand_over_before_leaving(&mut self, cx: &mut ServerContext<'_>) {
        if let Some(to) = self.staying_voter(cx.settings.replica) {
            self.transfer(cx.writes, Some(to), Change::own("handing leadership over before leaving".to_owned()));
        }
    }

    /// Transfers leadership to a server that has more free disk space.
    pub(in crate::server) fn transfer_for_space(&mut self, writes: &mut ConsensusQueue, to: ReplicaId, what: String) {
        self.transfer(writes, Some(to), Change { for_space: true, ..Change::own(what) });
    }
}

impl Change {
    /// Returns the log line for the change's resolution.
    fn log_line(&self, resolution: &Resolution) -> (Level, String) {
        let what = &self.what;
        match resolution {
            Resolution::Applied { .. } => (Level::Info, format!("cluster changed: {what}")),
            Resolution::NotLeader => {
                (Level::Info, format!("members of the cluster not changed, leadership lost: {what}"))
            }
            Resolution::Rejected(_, why) => {
                (Level::Warn, format!("members of the cluster not changed: {what} error={why:?}"))
            }
            Resolution::Unknown => (Level::Warn, format!("members of the cluster may have changed: {what}")),
        }
    }

    fn requested(call: CallId, reply: Reply, what: String) -> Change {
        Change { call: Some((call, Box::new(reply))), ..Change::own(what) }
    }

    fn own(what: String) -> Change {
        Change { call: None, what, removes: None, again: false, for_space: false }
    }
}
