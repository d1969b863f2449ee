//! Handles a replica that has lost entries which it had acknowledged, because its data directory was put back to an
//! earlier copy or its log was deleted.
//!
//! Its vote could elect a leader that lacks those entries. It therefore neither votes nor campaigns until it has
//! everything that a current leader had committed. It still follows, and what it acknowledges from then on is true.

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::{RaftReplica, io};
use crate::base::id::{Index, ReplicaId};
use crate::base::time::Instant;

/// The progress of recovery from a loss of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Loss {
    /// Index up to which the log must be committed and stored again.
    through: u64,
    /// Whether `through` covers a leader's commit index. Other reports give only a lower bound of what was lost.
    is_confirmed: bool,
}

impl RaftReplica {
    /// Checks the log against a committed entry that this replica is known to have stored.
    pub(super) fn check_acknowledged(&mut self, now: Instant, index: u64) {
        if index > self.node.raft.raft_log.last_index() {
            self.lose_entries(now, index);
        }
    }

    /// Stops voting until the log is repaired, at least up to `through`.
    pub(super) fn lose_entries(&mut self, now: Instant, through: u64) {
        if self.node.raft.state == StateRole::Leader {
            self.step_down(now);
        } else if self.node.raft.state != StateRole::Follower {
            self.become_follower();
        }
        self.raise_loss(through, self.loss.is_some_and(|loss| loss.is_confirmed));
    }

    fn raise_loss(&mut self, through: u64, is_confirmed: bool) {
        let before = self.loss.map(|loss| loss.through);
        let through = through.max(before.unwrap_or(0));
        self.loss = Some(Loss { through, is_confirmed });
        if before != Some(through) {
            self.applier.notify(io::Notice::LostEntries(Some(Index(through))).into());
        }
    }

    /// Takes the extent of a loss from the first entries or snapshot that a leader sends after it.
    pub(super) fn confirm_loss(&mut self, message: &Message) {
        if self.loss.is_none_or(|loss| loss.is_confirmed) || message.term < self.node.raft.term {
            return;
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => self.raise_loss(message.commit, true),
            MessageType::MsgSnapshot => self.raise_loss(message.get_snapshot().get_metadata().index, true),
            _ => {}
        }
    }

    /// Ends the loss once the log is repaired. A commit in the leader's own term covers those of all earlier leaders.
    pub(super) fn check_repaired(&mut self) {
        let Some(Loss { through, is_confirmed: true }) = self.loss else { return };
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        let stored = log.committed.min(log.persisted);
        if stored >= through && log.term(stored).is_ok_and(|term| term == raft.term) {
            self.loss = None;
            self.applier.notify(io::Notice::LostEntries(None).into());
        }
    }

    /// Forgets how far a member's log matches, as a new leader would, since the next link may lead to a process with a
    /// shorter log. The raft crate never lowers that index by itself.
    pub(super) fn forget_progress(&mut self, now: Instant, replica: ReplicaId) {
        if self.node.raft.state != StateRole::Leader || replica == self.id {
            return;
        }
        // The last report tells the server what the member has acknowledged.
        self.progress_at = None;
        self.note_progress(now);
        if let Some(progress) = self.node.raft.mut_prs().get_mut(replica.0) {
            if progress.state == ProgressState::Replicate {
                progress.become_probe();
            }
            progress.matched = 0;
        }
    }
}
