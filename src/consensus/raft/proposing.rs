//! Appends a leader's proposals to its log.

use raft::StateRole;
use raft::eraftpb::{Entry as RaftEntry, Message, MessageType};

use super::RaftReplica;
use crate::base::id::{Index, Term};
use crate::base::time::{Instant, WallTime};
use crate::consensus::Proposal;
use crate::consensus::applier::Stamped;
use crate::consensus::proposals::PendingProposal;

impl RaftReplica {
    pub(super) fn propose(&mut self, now: Instant, wall: WallTime, batches: Vec<(Instant, Vec<Proposal>)>) {
        if self.stopping || self.handing_over.is_some() || self.node.raft.state != StateRole::Leader {
            return self.applier.reject_not_leader(&batches);
        }
        let writes = batches.iter().flat_map(|(_, all)| all).map(|one| one.command.write_count()).sum();
        let stamped = self.applier.stamp(now, wall, batches);
        if stamped.is_empty() {
            return;
        }
        let mut taken = Vec::with_capacity(stamped.len());
        let mut entries = Vec::with_capacity(stamped.len());
        for Stamped { id, data, entry } in stamped {
            taken.push(PendingProposal { id, bytes: data.len(), entry });
            entries.push(RaftEntry { data: data.into(), ..RaftEntry::default() });
        }
        // The crate drops proposals whole, while leadership is handed over: nothing was appended then.
        let Ok(first) = self.append_entries(entries) else {
            return taken.into_iter().for_each(|one| self.applier.drop_stamped(one.id));
        };
        if !self.is_alone() {
            self.commit_news.on_append(now, writes, self.applier.index().0);
            self.disk.timer.on_append(now, first);
        }
        let term = Term(self.node.raft.term);
        for (index, waiting) in (first..).zip(taken) {
            self.applier.wait(Index(index), term, waiting);
        }
    }

    /// Hands entries to the crate as one message, so that their indexes are consecutive. Returns the first index.
    pub(super) fn append_entries(&mut self, entries: Vec<RaftEntry>) -> raft::Result<u64> {
        let first = self.node.raft.raft_log.last_index() + 1;
        let (msg_type, from) = (MessageType::MsgPropose, self.id.0);
        self.node.raft.step(Message { msg_type, from, entries: entries.into(), ..Message::default() })?;
        Ok(first)
    }
}
