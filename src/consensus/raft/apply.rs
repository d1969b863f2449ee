//! Applies committed raft entries to the state and to the group's configuration.

use raft::eraftpb::{Entry as RaftEntry, EntryType};

use super::RaftReplica;
use crate::base::id::{Index, Term};
use crate::base::time::Instant;
use crate::consensus::SlowResult;
use crate::consensus::raft::changes::read_change;

impl RaftReplica {
    /// Applies entries in order. One that cannot be read breaks an invariant and ends the replica.
    pub(super) fn apply(&mut self, committed: Vec<RaftEntry>) {
        if let Some(waiting) = self.deferred.as_mut().filter(|waiting| !waiting.is_empty()) {
            return waiting.extend(committed);
        }
        let mut committed = committed.into_iter();
        while let Some(raft_entry) = committed.next() {
            if let Some(waiting) = &mut self.deferred
                && raft_entry.get_entry_type() == EntryType::EntryNormal
                && self.applier.defers(Term(raft_entry.term), &raft_entry.data, &mut self.outputs)
            {
                waiting.extend([raft_entry].into_iter().chain(committed));
                break;
            }
            if let Err(why) = self.apply_one(&raft_entry) {
                self.fail(format!("entry {} of the log cannot be applied: {why}", raft_entry.index));
                return;
            }
        }
        self.node.advance_apply_to(self.applier.index().0);
        self.forget_applied();
    }

    /// Continues with the entries that have waited for the background.
    pub(super) fn on_applied(&mut self, now: Instant, result: Box<SlowResult>) {
        self.applier.on_applied(result);
        if let Some(waiting) = self.deferred.as_mut().filter(|waiting| !waiting.is_empty()).map(std::mem::take) {
            self.apply(waiting);
            self.answer_reads(now);
            self.note_leadership(now);
        }
    }

    fn apply_one(&mut self, raft_entry: &RaftEntry) -> Result<(), String> {
        let (index, term) = (Index(raft_entry.index), Term(raft_entry.term));
        match raft_entry.get_entry_type() {
            EntryType::EntryNormal => self.applier.apply(index, term, &raft_entry.data)?,
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                self.change_configuration(raft_entry)?;
                self.applier.apply_internal(index, term, raft_entry.data.len());
            }
        }
        self.settle_change(index, term);
        Ok(())
    }

    fn change_configuration(&mut self, entry: &RaftEntry) -> Result<(), String> {
        let change = read_change(entry.get_entry_type(), &entry.data)?.ok_or("it changes no member")?;
        if change.enter_joint().is_some() && self.applier.index().0 > 0 {
            // A snapshot lists one set of voters, so this is the last state to offer until the joint configuration
            // ends.
            self.make_offer();
        }
        self.node.apply_conf_change(&change).map(drop).map_err(|e| e.to_string())?;
        self.note_members();
        self.leave_if_removed();
        Ok(())
    }
}
