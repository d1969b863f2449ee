//! Applies the log to a snapshot outside a running replica.
//!
//! A replica starts with all entries after its snapshot in memory. Writes that outrun the snapshots can leave more than
//! fit beside the state, so a long log is first applied in batches, and the result becomes a new snapshot.

use std::time::Duration;

use crate::base::id::{Index, ReplicaId};
use crate::base::time::Instant;
use crate::consensus::raft::RaftReplica;
use crate::consensus::{Limits, LogEntry, Recovered, Replica, SnapshotMeta};
use crate::edge::storage::files::free_bytes;
use crate::edge::storage::log_store::RaftEngineLog;
use crate::edge::storage::snapshots::SnapshotFiles;
use crate::state::State;

/// Bytes of entries that are read at once.
const BATCH_BYTES: usize = 8 << 20;
/// A log is long if it exceeds both this size and a quarter of the state.
const LONG_BYTES: u64 = 4 * BATCH_BYTES as u64;
/// Disk space that a new snapshot must leave free.
const MARGIN_BYTES: u64 = 128 << 20;

/// Returns the state after applying all entries up to `last` as if they were committed.
///
/// # Errors
/// An entry cannot be applied.
pub(in crate::edge) fn state_of(replica: ReplicaId, mut recovered: Recovered, last: Index) -> Result<State, String> {
    recovered.hard_state.commit = last;
    let limits = Limits {
        max_entry_bytes: usize::MAX,
        warn_entry_bytes: usize::MAX,
        snapshot_entries: u64::MAX,
        snapshot_bytes: u64::MAX,
        tick: Duration::from_secs(1),
        election_ticks: 20,
        heartbeat_ticks: 4,
        stalled_sync: Duration::MAX,
        max_waiting_proposals: 0,
        max_waiting_bytes: usize::MAX,
    };
    let made = RaftReplica::new(replica, 0, limits, recovered, None, Instant::ZERO)?;
    let state = State::clone(&made.root());
    if state.index() != last {
        return Err(format!("entry {} of the log cannot be applied", state.index().0 + 1));
    }
    Ok(state)
}

/// Returns the next committed entries, up to the next change of membership, which only a replica can follow.
fn batch(log: &RaftEngineLog, meta: &SnapshotMeta) -> Result<Vec<LogEntry>, String> {
    let mut entries = log.committed_behind(meta.index, meta.term, BATCH_BYTES)?;
    entries.truncate(entries.iter().position(|entry| entry.kind != 0).unwrap_or(entries.len()));
    Ok(entries)
}

/// Whether the log after a snapshot is long, and can be replaced with a new one.
pub(super) fn is_long(log: &RaftEngineLog, files: &SnapshotFiles, (meta, state): &(SnapshotMeta, State)) -> bool {
    let (mut end, mut bytes, state_bytes) = (meta.clone(), 0, state.bytes_about());
    // A replica must see the entries that end readable secrets, so that it erases the files before them.
    if !state.stores_digests() || state.has_unencrypted_copies() {
        return false;
    }
    while bytes <= LONG_BYTES.max(state_bytes / 4) {
        let entries = batch(log, &end).unwrap_or_default();
        let Some(last) = entries.last() else { return false };
        (end.index, end.term) = (last.index, last.term);
        bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
    }
    free_bytes(files.data_dir()).is_none_or(|free| free > 2 * (state_bytes + bytes) + MARGIN_BYTES)
}

/// Applies the committed entries to a snapshot, and writes the result as a new one. The log stays as it is.
///
/// # Errors
/// An entry cannot be read or applied, or the snapshot cannot be written.
pub(super) fn advance(
    log: &RaftEngineLog,
    files: &SnapshotFiles,
    (mut meta, mut state): (SnapshotMeta, State),
) -> Result<(SnapshotMeta, State), String> {
    let voter = *meta.voters.first().ok_or("the snapshot names no voter")?;
    loop {
        let entries = batch(log, &meta)?;
        let Some((index, term)) = entries.last().map(|last| (last.index, last.term)) else { break };
        let recovered = Recovered { snapshot: Some((meta.clone(), state)), entries, hard_state: log.hard_state() };
        state = state_of(voter, recovered, index)?;
        (meta.index, meta.term) = (index, term);
    }
    files.write(&meta, &state).map(|()| (meta, state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Term;
    use crate::consensus::raft::{HardState, Log, Persist};
    use crate::edge::storage::data_dir::DataDir;
    use crate::state::snapshot;
    use crate::wire::body::namespace::Namespace;
    use crate::wire::entry::{Command, Entry};

    const COMMITTED: u64 = 45;

    /// Writes a snapshot of entry 1, and a MiB in each further entry. Returns the committed state too.
    fn filled(snapshot_term: u64, voters: &[ReplicaId]) -> (tempfile::TempDir, State) {
        let (folder, mut state) = (tempfile::tempdir().unwrap(), State::new());
        let mut dir = DataDir::open(folder.path()).unwrap();
        for index in 1..=COMMITTED + 2 {
            let large =
                Namespace { name: format!("n{}", index % 3), quota: "q".repeat(1 << 20), ..Namespace::default() };
            let command =
                if index == 1 { Command::SecretsConvert } else { Command::NamespaceUpsert { namespaces: vec![large] } };
            let entry = Entry { time_unix_nanos: 1, session: None, command };
            let hard_state = Some(HardState { term: Term(2), vote: ReplicaId(1), commit: Index(index.min(COMMITTED)) });
            let entries = vec![LogEntry { index: Index(index), term: Term(1), kind: 0, data: entry.encode() }];
            dir.log.persist(&Persist { ticket: index, entries, hard_state }).unwrap();
            if index <= COMMITTED {
                state.apply(Index(index), Term(1), &entry);
            }
            if index == 1 {
                let (term, voters) = (Term(snapshot_term), voters.to_vec());
                dir.snapshots.write(&SnapshotMeta { index: Index(1), term, voters, learners: vec![] }, &state).unwrap();
            }
        }
        (folder, state)
    }

    #[test]
    fn a_long_log_becomes_a_snapshot_up_to_its_commit_index() {
        let (folder, expected) = filled(1, &[ReplicaId(1)]);
        for _ in 0..2 {
            let DataDir { recovered, snapshots, warnings, .. } = DataDir::open(folder.path()).unwrap();
            let (meta, state) = recovered.snapshot.unwrap();
            assert_eq!((meta.index.0, recovered.entries.len(), warnings.len()), (COMMITTED, 2, 0));
            assert_eq!(snapshots.list().unwrap().len(), 2);
            assert!(snapshot::write(&state).flatten().eq(snapshot::write(&expected).flatten()));
        }
    }

    #[test]
    fn a_log_that_the_snapshot_has_replaced_is_not_applied() {
        let recovered = DataDir::open(filled(2, &[ReplicaId(1)]).0.path()).unwrap().recovered;
        assert_eq!((recovered.snapshot.unwrap().0.index.0, recovered.entries.len()), (1, 0));
    }

    #[test]
    fn the_whole_log_is_read_if_it_cannot_be_applied_in_batches() {
        let (folder, _) = filled(1, &[]);
        let DataDir { recovered, warnings, .. } = DataDir::open(folder.path()).unwrap();
        assert_eq!((recovered.entries.len() as u64, warnings.len()), (COMMITTED + 1, 1));
    }
}
