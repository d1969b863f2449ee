//! Receives and sends raft messages, including snapshots.

use std::sync::Arc;

use raft::eraftpb::{Message, MessageType, SnapshotMetadata};
use raft::{CAMPAIGN_TRANSFER, SnapshotStatus, StateRole};

use super::{RaftReplica, check, wire};
use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::consensus::Notice;
use crate::consensus::raft::io;
use crate::state::State;
use crate::wire::raft::RaftMessage;

/// Number of pending reads at which the leader drops further read requests from followers.
const READS_MAX: usize = 1024;

impl RaftReplica {
    /// Handles incoming messages. Invalid ones are dropped, since raft tolerates the loss of any message.
    pub(super) fn take_messages(&mut self, now: Instant, messages: Vec<RaftMessage>) {
        for message in messages {
            let Some(message) = wire::from_wire(message) else { continue };
            // A snapshot comes as an input of its own, with its state.
            if message.get_msg_type() != MessageType::MsgSnapshot {
                self.take_message(now, message);
            }
        }
    }

    /// Handles a completely received snapshot. Ignores it while another is being installed.
    pub(super) fn take_snapshot(&mut self, now: Instant, message: RaftMessage, state: Arc<State>) {
        let Some(message) = wire::from_wire(message) else { return };
        let place = message.get_snapshot().get_metadata().index;
        if message.get_msg_type() != MessageType::MsgSnapshot || state.index().0 != place || self.disk.is_installing() {
            return;
        }
        self.arriving = Some(state);
        self.take_message(now, message);
        self.advance(now);
        self.arriving = None;
    }

    fn take_message(&mut self, now: Instant, mut message: Message) {
        let raft = &self.node.raft;
        let seen = check::ReplicaView {
            id: raft.id,
            term: raft.term,
            last_index: raft.raft_log.last_index(),
            leads: raft.state == StateRole::Leader,
            leader: raft.leader_id,
            knows_sender: raft.prs().get(message.from).is_some(),
        };
        match check::drop_reason(&seen, &message) {
            Some(check::COMMIT_BEYOND_LOG) => return self.lose_entries(now, message.commit),
            Some(_) => return,
            None if self.declines(now, &message) => return,
            None => self.confirm_loss(&message),
        }
        let snapshot_reserve_bytes = self.disks.snapshot_reserve_bytes;
        if message.get_msg_type() == MessageType::MsgAppend
            && !self.space.trim_append(&mut message, snapshot_reserve_bytes, self.applier.is_writing_snapshot())
        {
            return;
        }
        if seen.leads && seen.knows_sender {
            self.last_contact.insert(message.from, now);
            if message.term == seen.term {
                self.spare.on_message(&message);
            }
        }
        self.note_probe_answer(&message);
        // An error is a message that came too late to say anything.
        let _ = self.node.step(message);
    }

    /// Whether to ignore a valid message because of this replica's condition.
    fn declines(&self, now: Instant, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                // An empty replica cannot know what it had promised. One that has just begun may have acknowledged a
                // leader, whose lease rests on that; a leader that hands over has given up its own.
                let forced = message.context == CAMPAIGN_TRANSFER;
                !self.has_configuration() || self.loss.is_some() || (now < self.votes_from && !forced)
            }
            // As if it were lost: the leader sends it again, and hears from this replica all the same.
            MessageType::MsgAppend => self.disks.is_full,
            MessageType::MsgTimeoutNow => self.stopping || !self.may_campaign(),
            MessageType::MsgReadIndex => self.node.raft.pending_read_count() >= READS_MAX,
            _ => false,
        }
    }

    /// Queues messages for sending.
    pub(super) fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            match message.get_msg_type() {
                MessageType::MsgSnapshot => self.send_snapshot(&message),
                kind => {
                    if kind == MessageType::MsgTimeoutNow {
                        self.on_timeout_now_sent();
                    }
                    self.applier.notify(Notice::Raft(io::Notice::Send(Box::new(wire::to_wire(&message)))));
                }
            }
        }
    }

    fn send_snapshot(&mut self, message: &Message) {
        let index = message.get_snapshot().get_metadata().index;
        match self.offer.as_ref().filter(|state| state.index().0 == index) {
            Some(state) => {
                let (message, state) = (Box::new(wire::to_wire(message)), state.clone());
                self.applier.notify(Notice::Raft(io::Notice::SendSnapshot { message, state }));
            }
            // Not expected. Reporting a failure makes the crate retry.
            None => self.node.report_snapshot(message.to, SnapshotStatus::Failure),
        }
    }

    /// Offers the current state to the crate as the snapshot for replicas that are too far behind. During a joint
    /// configuration the earlier offer remains, because a snapshot lists one set of voters.
    pub(super) fn renew_offer(&mut self) {
        if !self.members.voters_outgoing.is_empty() {
            return;
        }
        if self.node.raft.state != StateRole::Leader || self.is_alone() || self.applier.index().0 == 0 {
            if self.offer.take().is_some() {
                self.node.mut_store().set_offer(None);
            }
        } else if self.offer.as_ref().is_none_or(|state| state.index().0 != self.applier.index().0) {
            self.make_offer();
        }
    }

    pub(super) fn make_offer(&mut self) {
        let Ok(term) = self.node.raft.raft_log.term(self.applier.index().0) else { return };
        let mut place = SnapshotMetadata { index: self.applier.index().0, term, ..SnapshotMetadata::default() };
        place.set_conf_state(self.node.raft.prs().conf().to_conf_state());
        self.offer = Some(self.applier.current_state());
        self.node.mut_store().set_offer(Some(place));
    }

    pub(super) fn snapshot_sent(&mut self, to: ReplicaId, ok: bool) {
        self.node.report_snapshot(to.0, if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
    }
}
