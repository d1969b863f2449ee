//! The log as the raft crate reads it, without ever waiting for a disk. Recent entries are in memory. Of older ones,
//! which only a lagging follower needs, the data is *evicted*, and `catch_up.rs` brings it back a page at a time. This
//! module does no I/O: writes leave as [`Output::Persist`](super::io::Output::Persist).
//!
//! **Invariant:** indexes are contiguous from the one after `before`, through the evicted entries, to the last.

use std::collections::{BTreeMap, VecDeque};

use protobuf::{Message as _, ProtobufEnum as _};
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::base::id::{Index, ReplicaId, Term};
use crate::consensus::applier::ENTRY_OVERHEAD_BYTES;
use crate::consensus::{LogEntry, Recovered};

use super::io;

/// The log as the raft crate reads it.
pub(crate) struct MemoryLog {
    evicted: VecDeque<Evicted>,
    entries: VecDeque<Entry>,
    /// Sum of the sizes of `entries`.
    held_bytes: u64,
    /// For each lagging follower, the evicted entries that it gets next.
    pub(super) pages: BTreeMap<u64, Vec<Entry>>,
    /// Index and term of the entry in front of the first one.
    before: (u64, u64),
    hard_state: HardState,
    conf_state: ConfState,
    /// Metadata of the snapshot offered to a replica that is too far behind. The state itself bypasses the crate.
    offer: Option<SnapshotMetadata>,
}

/// An entry whose data is only on disk.
#[derive(Clone, Copy)]
pub(super) struct Evicted {
    pub(super) term: u64,
    pub(super) bytes: u64,
}

/// Returns the bytes that an entry takes in the log.
pub(super) fn disk_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// Returns the part of a page that begins at `index`, if the page has that entry.
pub(super) fn page_from(page: &[Entry], index: u64) -> Option<&[Entry]> {
    let offset = usize::try_from(index.checked_sub(page.first()?.index)?).ok()?;
    page.get(offset..).filter(|rest| !rest.is_empty())
}

/// Checks that a recovered entry can follow the one at `index` and `term`.
pub(super) fn check_follows(entry: &LogEntry, index: u64, term: u64) -> Result<(), String> {
    if entry.index.0 != index + 1 || entry.term.0 < term {
        return Err(format!("entry {} of term {} follows entry {index} of term {term}", entry.index, entry.term));
    }
    Ok(())
}

impl MemoryLog {
    /// Builds the log from the recovered data and checks it for gaps.
    ///
    /// # Errors
    /// Fails with a description if the entries, hard state and snapshot are inconsistent.
    pub(crate) fn recover(recovered: &Recovered) -> Result<MemoryLog, String> {
        let meta = recovered.snapshot.as_ref().map(|(meta, _)| meta.clone()).unwrap_or_default();
        let mut log = MemoryLog {
            evicted: VecDeque::new(),
            held_bytes: 0,
            pages: BTreeMap::new(),
            entries: VecDeque::with_capacity(recovered.entries.len()),
            before: (meta.index.0, meta.term.0),
            hard_state: HardState::default(),
            conf_state: ConfState {
                voters: meta.voters.iter().map(|id| id.0).collect(),
                learners: meta.learners.iter().map(|id| id.0).collect(),
                ..ConfState::default()
            },
            offer: None,
        };
        if let Some(replayed) = &recovered.replayed {
            (log.before, log.evicted) = (replayed.before, replayed.entries.clone());
        }
        for entry in &recovered.entries {
            check_follows(entry, log.last_index_or_before(), log.last_term())?;
            log.append(&[to_raft(entry)?]);
        }
        log.set_hard_state(recovered.hard_state)?;
        Ok(log)
    }

    fn set_hard_state(&mut self, stored: io::HardState) -> Result<(), String> {
        let last = self.last_index_or_before();
        if stored.commit.0 > last {
            return Err(format!("the log ends at entry {last}, but entry {} was committed", stored.commit));
        }
        // A snapshot of a later term was synced, and then a crash came before the term was: nothing rests on it yet.
        let behind = last == self.before.0 && stored.term.0 < self.before.1;
        let stored =
            if behind { io::HardState { term: Term(self.before.1), vote: ReplicaId(0), ..stored } } else { stored };
        if stored.term.0 < self.last_term() {
            return Err(format!("the log holds term {}, but the stored term is {}", self.last_term(), stored.term));
        }
        self.hard_state = HardState {
            term: stored.term.0,
            vote: stored.vote.0,
            // A snapshot holds committed entries only, and the stored index may lag behind it.
            commit: stored.commit.0.max(self.before.0),
            ..HardState::default()
        };
        Ok(())
    }

    /// Appends the first entries of a new group: one committed entry per voter, identical on all of them.
    ///
    /// # Errors
    /// Fails if an entry cannot be encoded.
    pub(crate) fn bootstrap(&mut self, voters: &[ReplicaId]) -> Result<(Vec<LogEntry>, io::HardState), String> {
        let term = Term(1);
        let mut entries = Vec::with_capacity(voters.len());
        for (index, voter) in (1u64..).zip(voters) {
            let change = ConfChange { change_type: ConfChangeType::AddNode, node_id: voter.0, ..ConfChange::default() };
            let data = change.write_to_bytes().map_err(|e| format!("a first member cannot be encoded: {e}"))?;
            entries.push(LogEntry { index: Index(index), term, kind: 1, data });
        }
        for entry in &entries {
            self.append(&[to_raft(entry)?]);
        }
        let hard_state = io::HardState { term, vote: ReplicaId(0), commit: Index(self.last_index_or_before()) };
        self.set_hard_state(hard_state)?;
        Ok((entries, hard_state))
    }

    /// Whether the disk held nothing at all.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.before.0 == 0 && self.hard_state == HardState::default()
    }

    /// Drops all entries and restarts the log after a snapshot.
    pub(crate) fn install(&mut self, index: u64, term: u64) {
        (self.evicted, self.entries, self.held_bytes) = (VecDeque::new(), VecDeque::new(), 0);
        self.before = (index, term);
        self.offer = None;
    }

    /// Sets the snapshot, if any, that the crate may offer to a replica that needs compacted entries.
    pub(crate) fn set_offer(&mut self, offer: Option<SnapshotMetadata>) {
        self.offer = offer;
    }

    /// Appends entries; they overwrite what is at their indexes and after.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let keep = first.index.saturating_sub(self.last_evicted() + 1);
        while self.entries.len() as u64 > keep {
            self.held_bytes -= self.entries.pop_back().as_ref().map_or(0, disk_bytes);
        }
        self.held_bytes += entries.iter().map(disk_bytes).sum::<u64>();
        debug_assert_eq!(first.index, self.last_index_or_before() + 1, "the log has no gap");
        self.entries.extend(entries.iter().cloned());
    }

    /// Forgets entries up to `index`, but keeps the last ones of those: at most `tail_entries`, and of at most
    /// `tail_bytes`, for a replica that is a little behind.
    pub(crate) fn compact(&mut self, index: u64, tail_entries: u64, tail_bytes: u64) {
        let mut cut = index.min(self.last_index_or_before());
        let mut bytes = 0;
        while cut > self.before.0 && index - cut < tail_entries {
            bytes += self.bytes_of(cut);
            if bytes > tail_bytes {
                break;
            }
            cut -= 1;
        }
        self.evict(cut, 0);
        self.forget_evicted(cut);
        self.evicted.shrink_to(self.evicted.len() * 2);
        self.entries.shrink_to(self.entries.len() * 2);
    }

    /// Drops the data of entries up to `index`, which must be applied, while more than `kept_bytes` are in memory.
    pub(super) fn evict(&mut self, index: u64, kept_bytes: u64) {
        while self.held_bytes > kept_bytes
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index)
        {
            let bytes = disk_bytes(&entry);
            self.held_bytes -= bytes;
            self.evicted.push_back(Evicted { term: entry.term, bytes });
        }
    }

    /// Forgets the evicted entries up to `index`.
    pub(super) fn forget_evicted(&mut self, index: u64) {
        while self.before.0 < index
            && let Some(entry) = self.evicted.pop_front()
        {
            self.before = (self.before.0 + 1, entry.term);
        }
    }

    /// Returns the index in front of the first entry in memory.
    pub(super) fn last_evicted(&self) -> u64 {
        self.before.0 + self.evicted.len() as u64
    }

    pub(super) fn is_evicted(&self, index: u64) -> bool {
        self.evicted_at(index).is_some()
    }

    fn evicted_at(&self, index: u64) -> Option<&Evicted> {
        self.evicted.get(usize::try_from(index.checked_sub(self.before.0 + 1)?).ok()?)
    }

    /// Returns the size of an entry, or 0 if the log lacks it.
    pub(super) fn bytes_of(&self, index: u64) -> u64 {
        self.evicted_at(index).map_or_else(|| self.entry(index).map_or(0, disk_bytes), |entry| entry.bytes)
    }

    /// The entries in memory after `index`.
    pub(crate) fn after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        let skip = usize::try_from(index.saturating_sub(self.last_evicted())).unwrap_or(usize::MAX);
        self.entries.iter().skip(skip)
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.last_evicted() + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    fn last_index_or_before(&self) -> u64 {
        self.entries.back().map_or(self.last_evicted(), |entry| entry.index)
    }

    fn last_term(&self) -> u64 {
        self.term(self.last_index_or_before()).unwrap_or(self.before.1)
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.before.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.last_index_or_before() + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let wanted = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
        let (max_size, mut bytes) = (max_size.into(), 0);
        // A replica that is far behind asks for all the rest each time.
        let may_fit = |entry: &&Entry| {
            let before = bytes;
            bytes += entry.data.len() as u64;
            max_size.is_none_or(|max| before <= max)
        };
        let mut entries: Vec<Entry> = if low <= self.last_evicted() {
            let page = self.pages.values().find_map(|page| page_from(page, low));
            let page = page.ok_or(raft::Error::Store(StorageError::LogTemporarilyUnavailable))?;
            page.iter().take(wanted).take_while(may_fit).cloned().collect()
        } else {
            let count = self.after(low - 1).take(wanted).take_while(may_fit).count();
            self.after(low - 1).take(count).cloned().collect()
        };
        raft::util::limit_size(&mut entries, max_size);
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.before.0 {
            return Ok(self.before.1);
        }
        if index < self.before.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let term = self.entry(index).map(|entry| entry.term).or_else(|| Some(self.evicted_at(index)?.term));
        term.ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.before.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index_or_before())
    }

    /// Returns only the snapshot's metadata. If none is on offer, the crate retries later.
    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let Some(place) = self.offer.as_ref().filter(|place| place.index >= self.before.0) else {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(place.clone());
        Ok(snapshot)
    }
}

/// Converts a stored entry to the raft crate's type.
///
/// # Errors
/// Fails for a kind that this build does not know.
pub(crate) fn to_raft(entry: &LogEntry) -> Result<Entry, String> {
    let LogEntry { index, term, kind, data } = entry;
    let unknown = || format!("entry {index} is of kind {kind}, which this build does not know");
    let entry_type = EntryType::from_i32(i32::from(*kind)).ok_or_else(unknown)?;
    Ok(Entry { entry_type, term: term.0, index: index.0, data: data.clone().into(), ..Entry::default() })
}

/// Converts an entry of the raft crate to its stored form.
pub(crate) fn from_raft(entry: &Entry) -> LogEntry {
    let kind = entry.get_entry_type() as u8;
    LogEntry { index: Index(entry.index), term: Term(entry.term), kind, data: entry.data.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::SnapshotMeta;
    use crate::state::State;

    fn entry(index: u64, term: u64, bytes: usize) -> LogEntry {
        LogEntry { index: Index(index), term: Term(term), kind: 0, data: vec![7; bytes] }
    }

    fn recovered(first: u64, last: u64) -> Recovered {
        let meta = SnapshotMeta { index: Index(first - 1), term: Term(1), ..SnapshotMeta::default() };
        Recovered {
            snapshot: (first > 1).then(|| (meta, State::new())),
            replayed: None,
            entries: (first..=last).map(|index| entry(index, 1, 10)).collect(),
            hard_state: io::HardState { term: Term(1), vote: ReplicaId(1), commit: Index(first - 1) },
        }
    }

    #[test]
    fn log_returns_stored_entries_and_refuses_other_ranges() {
        let log = MemoryLog::recover(&recovered(6, 9)).unwrap();
        let read = |low, high| log.entries(low, high, None, GetEntriesContext::empty(false));
        assert_eq!(read(6, 10).unwrap().len(), 4);
        assert_eq!(read(7, 8).unwrap()[0].index, 7);
        assert_eq!(read(5, 8), Err(raft::Error::Store(StorageError::Compacted)));
        assert_eq!(read(6, 11), Err(raft::Error::Store(StorageError::Unavailable)));
        assert_eq!((log.term(5), log.term(9)), (Ok(1), Ok(1)));
        assert!(log.term(4).is_err() && log.term(10).is_err());
        assert_eq!((log.first_index(), log.last_index()), (Ok(6), Ok(9)));
    }

    #[test]
    fn appending_overwrites_from_its_index_on() {
        let mut log = MemoryLog::recover(&recovered(6, 9)).unwrap();
        log.append(&[to_raft(&entry(8, 2, 1)).unwrap()]);
        assert_eq!((log.last_index(), log.term(8), log.term(7)), (Ok(8), Ok(2), Ok(1)));
        log.append(&[to_raft(&entry(6, 3, 1)).unwrap()]);
        assert_eq!((log.first_index(), log.last_index(), log.term(6)), (Ok(6), Ok(6), Ok(3)));
    }

    #[test]
    fn compaction_keeps_a_tail_within_entry_and_byte_limits() {
        for (tail_entries, tail_bytes, first) in [(0, 1 << 20, 9), (2, 1 << 20, 7), (100, 1 << 20, 6), (3, 80, 8)] {
            let mut log = MemoryLog::recover(&recovered(6, 9)).unwrap();
            log.compact(8, tail_entries, tail_bytes);
            assert_eq!(log.first_index(), Ok(first), "{tail_entries} {tail_bytes}");
            assert_eq!((log.last_index(), log.term(first - 1)), (Ok(9), Ok(1)));
        }
    }

    #[test]
    fn inconsistent_recovered_log_is_refused() {
        let check = |change: &dyn Fn(&mut Recovered)| {
            let mut what = recovered(6, 9);
            change(&mut what);
            MemoryLog::recover(&what).err().unwrap_or_default()
        };
        assert_eq!(check(&|_| ()), "");
        assert!(check(&|r| drop(r.entries.remove(1))).contains("entry 8 of term 1 follows entry 6"));
        assert!(check(&|r| drop(r.entries.remove(0))).contains("entry 7 of term 1 follows entry 5"));
        assert!(check(&|r| r.entries[2].term = Term(0)).contains("follows"));
        assert!(check(&|r| r.hard_state.commit = Index(10)).contains("entry 10 was committed"));
        assert!(check(&|r| r.hard_state.term = Term(0)).contains("stored term is 0"));
        assert!(check(&|r| r.entries[3].kind = 9).contains("kind 9"));
    }
}
