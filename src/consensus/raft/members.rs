//! Raft membership: changes by joint consensus, one at a time, and each member's replication progress. (Raft
//! dissertation 4.3.)

use std::collections::BTreeSet;

use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry as RaftEntry, EntryType,
};
use raft::{ProgressState, StateRole};

use super::{RaftReplica, wire};
use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::time::Instant;
use crate::consensus::raft::io::{self, MemberChange, Progress};
use crate::consensus::{LEASE_FOR_EVER, Membership, Notice, Resolution};
use crate::state::ApplyResult;
use crate::wire::class::ErrorKind;

/// Entries that a learner may lack when it gets its vote.
const PROMOTE_LAG_MAX: u64 = 1000;

/// A membership change that has been appended but not completed.
pub(super) struct PendingChange {
    id: CallId,
    index: Index,
    term: Term,
    /// Whether the first entry has been applied, so that only leaving the joint configuration remains.
    entered: bool,
}

impl RaftReplica {
    pub(super) fn change_member(&mut self, now: Instant, id: CallId, change: MemberChange) {
        if self.stopping || self.node.raft.state != StateRole::Leader {
            self.applier.resolve(id, Resolution::NotLeader);
            return;
        }
        if let Some(why) = self.refuse_change(change) {
            self.applier.resolve(id, Resolution::Rejected(ErrorKind::Other, why));
            return;
        }
        let gone = match change {
            MemberChange::Remove(gone) | MemberChange::Replace { old: gone, .. } => Some(gone),
            MemberChange::AddLearner(_) | MemberChange::Promote(_) => None,
        };
        if gone == Some(self.id) {
            // Nothing was appended, so the call is retried at the next leader.
            self.hand_over_before_removal(now, id);
            return;
        }
        let gone_votes = gone.is_some_and(|id| self.members.voters.contains(&id));
        match self.append_change(&conf_change(change, gone_votes)) {
            Ok(place) => self.changing = Some(PendingChange { id, index: place.0, term: place.1, entered: false }),
            Err(why) => self.applier.resolve(id, Resolution::Rejected(ErrorKind::Other, why)),
        }
    }

    fn refuse_change(&self, change: MemberChange) -> Option<String> {
        if self.changing.is_some() || self.node.raft.has_pending_conf() || !self.members.voters_outgoing.is_empty() {
            return Some(crate::wire::class::server::CHANGE_IN_PROGRESS.to_owned());
        }
        if !self.leadership.ready {
            return Some("this leader has not yet agreed on an entry of its own".to_owned());
        }
        if self.handing_over.is_some() {
            return Some("leadership is being handed over".to_owned());
        }
        let is_voter = |id: ReplicaId| self.members.voters.contains(&id);
        let is_learner = |id: ReplicaId| self.members.learners.contains(&id);
        match change {
            MemberChange::AddLearner(id) if id.0 == 0 => Some("0 names no replica".to_owned()),
            MemberChange::AddLearner(id) if is_voter(id) || is_learner(id) => {
                Some(format!("replica {id} is a member already"))
            }
            MemberChange::AddLearner(_) => None,
            MemberChange::Promote(id) => self.refuse_vote(id),
            MemberChange::Remove(id) if self.members.voters == [id] => {
                Some("the last member with a vote cannot be removed".to_owned())
            }
            MemberChange::Remove(id) => {
                (!is_voter(id) && !is_learner(id)).then(|| format!("replica {id} is not a member"))
            }
            MemberChange::Replace { old, .. } if !is_voter(old) => Some(format!("replica {old} has no vote")),
            MemberChange::Replace { new, .. } => self.refuse_vote(new),
        }
    }

    /// Returns the reason, if any, why `id` cannot be promoted to voter now.
    fn refuse_vote(&self, id: ReplicaId) -> Option<String> {
        if !self.members.learners.contains(&id) {
            return Some(format!("replica {id} is not a member without a vote"));
        }
        let raft = &self.node.raft;
        let progress = raft.prs().get(id.0)?;
        if progress.state == ProgressState::Snapshot {
            return Some(format!("replica {id} is getting a snapshot"));
        }
        let lag = raft.raft_log.last_index().saturating_sub(progress.matched);
        (lag > PROMOTE_LAG_MAX).then(|| format!("replica {id} is {lag} entries behind"))
    }

    fn append_change(&mut self, change: &ConfChangeV2) -> Result<(Index, Term), String> {
        let data = change.write_to_bytes().map_err(|e| format!("the change cannot be encoded: {e}"))?;
        let entry = RaftEntry { entry_type: EntryType::EntryConfChangeV2, data: data.into(), ..RaftEntry::default() };
        let index = self.append_entries(vec![entry]).map_err(|_| "the change cannot be made now")?;
        Ok((Index(index), Term(self.node.raft.term)))
    }

    /// Advances the pending membership change, if any, after an entry has been applied.
    pub(super) fn settle_change(&mut self, index: Index, term: Term) {
        let Some(changing) = &mut self.changing else { return };
        if !changing.entered {
            if index < changing.index {
                return;
            }
            if (index, term) != (changing.index, changing.term) {
                self.end_change(Resolution::NotLeader);
                return;
            }
            changing.entered = true;
        }
        if self.members.voters_outgoing.is_empty() {
            self.end_change(Resolution::Applied { index, result: ApplyResult::Done });
        }
    }

    /// Resolves the pending change as unknown if a snapshot up to `index` has replaced its entry.
    pub(super) fn changing_skipped(&mut self, index: Index) {
        if self.changing.as_ref().is_some_and(|changing| changing.index <= index) {
            self.end_change(Resolution::Unknown);
        }
    }

    /// Resolves a change that is still pending at its deadline, after a loss of leadership or during shutdown.
    pub(super) fn give_change_up(&mut self) {
        // Once the joint configuration is entered the change is certain, because any leader completes it.
        let entered = self.changing.as_ref().filter(|changing| changing.entered).map(|changing| changing.index);
        let resolution = match entered {
            Some(index) => Resolution::Applied { index, result: ApplyResult::Done },
            None => Resolution::Unknown,
        };
        self.end_change(resolution);
    }

    fn end_change(&mut self, resolution: Resolution) {
        if let Some(changing) = self.changing.take() {
            self.applier.resolve(changing.id, resolution);
        }
    }

    /// Reports the membership if it has changed.
    pub(super) fn note_members(&mut self) {
        let conf = self.node.raft.prs().conf().to_conf_state();
        let mut learners = conf.learners.clone();
        learners.extend_from_slice(&conf.learners_next);
        let members = Membership {
            voters: wire::sorted(&conf.voters),
            learners: wire::sorted(&learners),
            voters_outgoing: wire::sorted(&conf.voters_outgoing),
        };
        if members != self.members {
            let kept: BTreeSet<u64> = self.node.raft.prs().iter().map(|(id, _)| *id).collect();
            self.last_contact.retain(|id, _| kept.contains(id));
            self.applier
                .set_rank(members.voters.iter().chain(&members.learners).position(|id| *id == self.id).unwrap_or(0));
            self.members = members.clone();
            self.applier.notify(Notice::Members(members));
        }
    }

    /// Steps down immediately if this leader is no longer a voter, because the crate cannot handle a leader outside its
    /// configuration. Tells the most up-to-date voter to campaign.
    pub(super) fn leave_if_removed(&mut self) {
        let raft = &self.node.raft;
        let votes = self.members.voters.contains(&self.id) || self.members.voters_outgoing.contains(&self.id);
        if raft.state != StateRole::Leader || votes {
            return;
        }
        let place = |id: &ReplicaId| (raft.prs().get(id.0).map(|one| one.matched), !self.disks.short.contains(id));
        let next = self.members.voters.iter().max_by_key(|id| place(id)).copied();
        self.step_down_for(next);
    }

    /// Reports each member's progress, periodically and whenever a member becomes active or inactive.
    pub(super) fn note_progress(&mut self, now: Instant) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || self.is_alone() {
            return;
        }
        let limit = self.election_timeout();
        let active: BTreeSet<u64> =
            self.last_contact.iter().filter(|(_, at)| now.since(**at) < limit).map(|(id, _)| *id).collect();
        if self.progress_at.is_some_and(|at| now < at) && active == self.active {
            return;
        }
        self.progress_at = Some(now + super::PROGRESS_EVERY);
        let mut progress: Vec<Progress> = raft
            .prs()
            .iter()
            .map(|(id, one)| Progress {
                replica: ReplicaId(*id),
                matched: Index(one.matched),
                heard: if *id == self.id.0 { Some(now) } else { self.last_contact.get(id).copied() },
                snapshot: one.state == ProgressState::Snapshot,
            })
            .collect();
        progress.sort_unstable_by_key(|one| one.replica);
        self.active = active;
        self.applier.notify(Notice::Raft(io::Notice::Progress(progress)));
    }

    /// Whether this replica is the only member.
    pub(super) fn is_alone(&self) -> bool {
        self.members.voters == [self.id] && self.members.voters_outgoing.is_empty() && self.members.learners.is_empty()
    }

    /// Adjusts the lease to the role and membership. A sole voter's lease never expires; any other leader must obtain
    /// one with a round of heartbeats.
    pub(super) fn fit_lease(&mut self) {
        let leads = self.node.raft.state == StateRole::Leader;
        if leads && !self.lease_barred && self.node.raft.prs().is_singleton() {
            self.set_lease(LEASE_FOR_EVER);
        } else if !leads || self.lease == LEASE_FOR_EVER {
            self.set_lease(Instant::ZERO);
        }
    }
}

fn conf_change(change: MemberChange, gone_votes: bool) -> ConfChangeV2 {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    let (singles, joint) = match change {
        MemberChange::AddLearner(id) => (vec![(AddLearnerNode, id)], false),
        MemberChange::Promote(id) => (vec![(AddNode, id)], true),
        MemberChange::Remove(id) => (vec![(RemoveNode, id)], gone_votes),
        MemberChange::Replace { old, new } => (vec![(RemoveNode, old), (AddNode, new)], true),
    };
    let mut whole = ConfChangeV2::default();
    whole.set_transition(if joint { ConfChangeTransition::Implicit } else { ConfChangeTransition::Auto });
    for (change_type, id) in singles {
        whole.mut_changes().push(ConfChangeSingle { change_type, node_id: id.0, ..ConfChangeSingle::default() });
    }
    whole
}
