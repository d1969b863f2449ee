//! Reconstructs the Raft membership from a server's own disk: that of the last snapshot, plus the changes logged after
//! it.
//!
//! Used only at startup. At run time Raft tracks the membership itself.

use std::collections::BTreeSet;

use raft::eraftpb::ConfChangeType;

use crate::base::id::ReplicaId;
use crate::consensus::raft::changes::read_stored_change;
use crate::consensus::{LogEntry, Recovered, SnapshotMeta};

/// Members with and without a vote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) voters: BTreeSet<ReplicaId>,
    pub(crate) learners: BTreeSet<ReplicaId>,
}

impl Members {
    /// Returns the members after the last log entry, whether or not that is known to be committed.
    ///
    /// # Errors
    /// An entry cannot be decoded. The message gives its index.
    pub(crate) fn of(recovered: &Recovered) -> Result<Members, String> {
        let mut members = recovered.snapshot.as_ref().map(|(meta, _)| Members::at(meta)).unwrap_or_default();
        for entry in &recovered.entries {
            members.change(entry).map_err(|why| format!("entry {} of the log cannot be read: {why}", entry.index))?;
        }
        Ok(members)
    }

    pub(super) fn at(meta: &SnapshotMeta) -> Members {
        Members { voters: meta.voters.iter().copied().collect(), learners: meta.learners.iter().copied().collect() }
    }

    pub(super) fn change(&mut self, entry: &LogEntry) -> Result<(), String> {
        let Some(whole) = read_stored_change(entry.kind, &entry.data)? else { return Ok(()) };
        for change in whole.get_changes() {
            let replica = ReplicaId(change.node_id);
            self.voters.remove(&replica);
            self.learners.remove(&replica);
            match change.get_change_type() {
                ConfChangeType::AddNode => drop(self.voters.insert(replica)),
                ConfChangeType::AddLearnerNode => drop(self.learners.insert(replica)),
                ConfChangeType::RemoveNode => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Index, Term};
    use crate::state::State;
    use protobuf::Message as _;
    use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeV2};

    /// `LogEntry::kind` of a change of one member, and of several.
    const KIND_CHANGE: u8 = 1;
    const KIND_CHANGES: u8 = 2;

    fn single(kind: ConfChangeType, id: u64) -> ConfChangeSingle {
        let mut change = ConfChangeSingle { node_id: id, ..ConfChangeSingle::default() };
        change.set_change_type(kind);
        change
    }

    fn entry(index: u64, kind: u8, data: Vec<u8>) -> LogEntry {
        LogEntry { index: Index(index), term: Term(1), kind, data }
    }

    #[test]
    fn membership_applies_log_changes_on_top_of_the_snapshot() {
        let mut added = ConfChange { node_id: 4, ..ConfChange::default() };
        added.set_change_type(ConfChangeType::AddLearnerNode);
        let mut swapped = ConfChangeV2::default();
        swapped.mut_changes().push(single(ConfChangeType::AddNode, 4));
        swapped.mut_changes().push(single(ConfChangeType::RemoveNode, 2));
        let meta = SnapshotMeta {
            index: Index(5),
            term: Term(1),
            voters: vec![ReplicaId(1), ReplicaId(2)],
            ..SnapshotMeta::default()
        };
        let mut recovered = Recovered {
            snapshot: Some((meta, State::new())),
            entries: vec![
                entry(6, KIND_CHANGE, added.write_to_bytes().unwrap()),
                entry(7, 0, vec![9, 9, 9]),
                entry(8, KIND_CHANGES, swapped.write_to_bytes().unwrap()),
                // The joint configuration is left.
                entry(9, KIND_CHANGES, Vec::new()),
            ],
            ..Recovered::default()
        };
        let members = Members::of(&recovered).unwrap();
        assert!(members.voters.iter().map(|id| id.0).eq([1, 4]) && members.learners.is_empty());
        recovered.entries.truncate(2);
        let members = Members::of(&recovered).unwrap();
        assert!(members.voters.iter().map(|id| id.0).eq([1, 2]) && members.learners.iter().map(|id| id.0).eq([4]));
        recovered.entries.push(entry(8, KIND_CHANGE, vec![0xff; 3]));
        assert!(Members::of(&recovered).unwrap_err().starts_with("entry 8 of the log cannot be read"));
    }
}
