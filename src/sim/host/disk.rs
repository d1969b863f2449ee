//! A simulated disk with a log of records and snapshots. A power cut keeps synced data and a seed-dependent part of the
//! rest.
//!
//! As on Linux, a failed sync leaves the data in the page cache and marks it clean: the next process can read it, later
//! syncs ignore it, and a power cut loses it. A starting process therefore drops the cache before it reads, as
//! `edge::storage::direct_read` does.
//!
//! A record consists of its kind, the payload length, the payload and a CRC-32C of all three. Recovery stops at the
//! first incomplete record, as a log must after a power cut. Snapshots appear atomically, like files renamed into
//! place. The disk never waits and uses no randomness: the simulator decides when a sync ends and where a write is
//! torn.

use std::ops::{Range, RangeInclusive};

use crate::base::crc32c::crc32c;
use crate::base::id::{Index, ReplicaId, Term};
use crate::consensus::raft::{HardState, Persist};
use crate::consensus::{LogEntry, Recovered, SnapshotMeta};
use crate::state::State;
use crate::state::snapshot;

/// Kind and length in front of a payload, checksum behind it; bytes.
const FRAME_BYTES: usize = 9;
/// Snapshots kept.
const SNAPSHOTS_KEPT: usize = 2;

const KIND_PERSIST: u8 = 1;
const KIND_COMPACT: u8 = 2;

/// The disk of one server.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The log as a process reads it: cached data takes precedence over data on disk.
    log: Vec<u8>,
    /// Bytes of the log that no sync will write again. A power cut leaves them alone, but for those in `missing`.
    synced: usize,
    /// Ranges that failed syncs marked clean and that exist only in the cache, in order.
    missing: Vec<Range<usize>>,
    snapshots: Vec<(SnapshotMeta, Vec<u8>)>,
    /// Bytes at the start of the log that compaction has given back.
    freed: usize,
    /// Mutant: recovery accepts the last record regardless of its checksum.
    pub trusts_tail: bool,
    /// Mutant: recovery reads from the page cache.
    pub trusts_memory: bool,
}

impl Disk {
    /// Bytes of the log, written or synced.
    pub fn len(&self) -> usize {
        self.log.len()
    }

    /// True when nothing was ever written.
    pub fn is_empty(&self) -> bool {
        self.log.is_empty() && self.snapshots.is_empty()
    }

    /// Returns the number of log bytes that are synced, or marked clean by a failed sync.
    pub fn synced(&self) -> usize {
        self.synced
    }

    /// Appends the replica's entries and hard state. They are durable after [`Disk::sync`].
    pub fn write(&mut self, persist: &Persist) {
        let mut payload = Vec::new();
        match &persist.hard_state {
            Some(state) => {
                payload.push(1);
                for number in [state.term.0, state.vote.0, state.commit.0] {
                    payload.extend(number.to_le_bytes());
                }
            }
            None => payload.push(0),
        }
        for entry in &persist.entries {
            payload.extend(entry.index.0.to_le_bytes());
            payload.extend(entry.term.0.to_le_bytes());
            payload.push(entry.kind);
            payload.extend((entry.data.len() as u64).to_le_bytes());
            payload.extend(&entry.data);
        }
        self.record(KIND_PERSIST, &payload);
    }

    /// Makes all written data durable.
    pub fn sync(&mut self) {
        self.synced = self.log.len();
    }

    /// Simulates a failed sync: unsynced data before the offset `reached` gets to the disk, and the rest never does.
    pub(crate) fn fail_sync(&mut self, reached: usize) {
        let lost = reached.clamp(self.synced, self.log.len())..self.log.len();
        if !lost.is_empty() {
            self.missing.push(lost);
        }
        self.sync();
    }

    /// Returns the index of the last entry really on disk, if a failed sync left more than that in the cache.
    pub(crate) fn last_on_disk(&self) -> Option<Index> {
        if self.missing.is_empty() {
            return None;
        }
        let mut disk = self.clone();
        disk.forget_memory();
        let recovered = disk.read().unwrap_or_default();
        let snapshot = recovered.snapshot.map_or(Index(0), |(meta, _)| meta.index);
        Some(recovered.entries.last().map_or(snapshot, |entry| entry.index))
    }

    /// Drops entries up to an index; written and synced.
    pub fn compact(&mut self, up_to: Index) {
        self.record(KIND_COMPACT, &up_to.0.to_le_bytes());
        self.sync();
    }

    /// Gives back the space of the snapshots before `index`, and of the leading records without a later entry. Returns
    /// the bytes freed.
    pub(super) fn free_before(&mut self, index: Index) -> u64 {
        let before = self.used_bytes();
        let newest = self.snapshots.last().map_or(index, |(meta, _)| meta.index);
        self.snapshots.retain(|(meta, _)| meta.index >= index.min(newest));
        while let Some((kind, payload, end)) = self.record_at(self.freed) {
            let mut entries = Vec::new();
            if kind == KIND_PERSIST {
                read_persist(payload, &mut entries, &mut HardState::default());
            }
            if entries.iter().any(|entry| entry.index > index) {
                break;
            }
            self.freed = end;
        }
        before - self.used_bytes()
    }

    /// Returns the bytes that the log and the snapshots occupy.
    pub(super) fn used_bytes(&self) -> u64 {
        let snapshots: usize = self.snapshots.iter().map(|(_, bytes)| bytes.len()).sum();
        (self.log.len().saturating_sub(self.freed) + snapshots) as u64
    }

    /// Returns the bytes of the snapshots other than the newest.
    pub(super) fn older_snapshot_bytes(&self) -> u64 {
        self.snapshots.iter().rev().skip(1).map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// Puts a whole snapshot in place and removes all but the newest two.
    pub fn put_snapshot(&mut self, meta: SnapshotMeta, bytes: Vec<u8>) {
        self.snapshots.push((meta, bytes));
        self.snapshots.sort_by_key(|(meta, _)| meta.index);
        let extra = self.snapshots.len().saturating_sub(SNAPSHOTS_KEPT);
        self.snapshots.drain(..extra);
    }

    /// Replaces all snapshots and the log with one snapshot and a hard state.
    pub(crate) fn install(&mut self, meta: SnapshotMeta, bytes: Vec<u8>, hard_state: HardState) {
        self.snapshots = vec![(meta, bytes)];
        self.log.clear();
        self.freed = 0;
        self.missing.clear();
        self.synced = 0;
        self.write(&Persist { hard_state: Some(hard_state), ..Persist::default() });
        self.sync();
    }

    /// Simulates a power cut that keeps the first `offset` bytes of the log, but at least the synced ones. Then
    /// recovers as the next process will, which permanently removes a torn tail.
    ///
    /// # Errors
    /// Describes the corruption if the remaining data is invalid.
    pub fn crash(&mut self, offset: usize) -> Result<Recovered, String> {
        self.log.truncate(offset.clamp(self.synced, self.log.len()));
        self.forget_memory();
        self.synced = self.log.len();
        self.read()
    }

    /// Recovers as a starting process does: syncs, drops the cache, and reads.
    ///
    /// # Errors
    /// Describes the corruption if the data is invalid.
    pub fn recover(&mut self) -> Result<Recovered, String> {
        self.sync();
        if !self.trusts_memory {
            self.forget_memory();
        }
        self.read()
    }

    /// Discards data that exists only in the cache. A lost range in the middle of the log reads as zeros.
    fn forget_memory(&mut self) {
        for lost in std::mem::take(&mut self.missing).into_iter().rev() {
            if lost.end == self.log.len() {
                self.log.truncate(lost.start);
            } else if let Some(bytes) = self.log.get_mut(lost) {
                bytes.fill(0);
            }
        }
        self.synced = self.synced.min(self.log.len());
    }

    fn read(&mut self) -> Result<Recovered, String> {
        let mut recovered = Recovered::default();
        if let Some((meta, bytes)) = self.snapshots.last() {
            let state = snapshot::read(bytes).map_err(|e| format!("snapshot {}: {e:?}", meta.index))?;
            recovered.snapshot = Some((meta.clone(), state));
        }
        let (mut entries, at) = self.replay(&mut recovered.hard_state)?;
        self.log.truncate(at);
        self.synced = self.synced.min(at);
        self.missing.retain_mut(|lost| {
            lost.end = lost.end.min(at);
            lost.start < lost.end
        });
        let after = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index.0);
        if let Some(first) = entries.first()
            && first.index.0 > after + 1
        {
            return Err(format!("the log begins at entry {}, the snapshot ends at {after}", first.index));
        }
        entries.retain(|entry| entry.index.0 > after);
        recovered.entries = entries;
        Ok(recovered)
    }

    /// Returns the entries of the log, and the end of its last whole record.
    fn replay(&self, hard_state: &mut HardState) -> Result<(Vec<LogEntry>, usize), String> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut at = 0;
        while let Some((kind, payload, end)) = self.record_at(at) {
            match kind {
                KIND_PERSIST => read_persist(payload, &mut entries, hard_state)
                    .ok_or_else(|| format!("the record at byte {at} makes no sense"))?,
                KIND_COMPACT => {
                    let up_to = payload.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
                    entries.retain(|entry| entry.index.0 > up_to);
                }
                other => return Err(format!("the record at byte {at} is of kind {other}")),
            }
            at = end;
        }
        Ok((entries, at))
    }

    /// Reads entries as a running process does.
    pub(in crate::sim) fn entries_in(&self, range: &RangeInclusive<Index>) -> Result<Vec<LogEntry>, String> {
        let (entries, _) = self.replay(&mut HardState::default())?;
        Ok(entries.into_iter().filter(|entry| range.contains(&entry.index)).collect())
    }

    fn record(&mut self, kind: u8, payload: &[u8]) {
        let start = self.log.len();
        self.log.push(kind);
        self.log.extend((payload.len() as u32).to_le_bytes());
        self.log.extend(payload);
        let sum = crc32c(self.log.get(start..).unwrap_or_default());
        self.log.extend(sum.to_le_bytes());
    }

    /// Kind, payload and end of the record at `at`; `None` where it is not whole.
    fn record_at(&self, at: usize) -> Option<(u8, &[u8], usize)> {
        let rest = self.log.get(at..)?;
        let kind = *rest.first()?;
        let len = u32::from_le_bytes(*rest.get(1..5)?.first_chunk::<4>()?) as usize;
        let end = len.checked_add(FRAME_BYTES)?;
        if self.trusts_tail && rest.len() < end {
            return Some((kind, rest.get(5..)?, self.log.len()));
        }
        let sum = rest.get(end - 4..end)?.first_chunk::<4>()?;
        (crc32c(rest.get(..end - 4)?) == u32::from_le_bytes(*sum)).then_some((kind, rest.get(5..end - 4)?, at + end))
    }
}

/// The bytes of a snapshot.
pub fn snapshot_bytes(state: &State) -> Vec<u8> {
    snapshot::write(state).flatten().collect()
}

fn read_persist(mut bytes: &[u8], entries: &mut Vec<LogEntry>, hard_state: &mut HardState) -> Option<()> {
    let bytes = &mut bytes;
    if take::<1>(bytes)? == [1] {
        *hard_state =
            HardState { term: Term(number(bytes)?), vote: ReplicaId(number(bytes)?), commit: Index(number(bytes)?) };
    }
    while !bytes.is_empty() {
        let (index, term, [kind]) = (Index(number(bytes)?), Term(number(bytes)?), take::<1>(bytes)?);
        let len = usize::try_from(number(bytes)?).ok()?;
        let (data, rest) = bytes.split_at_checked(len)?;
        *bytes = rest;
        // A new leader's entry replaces the one at its index and all later ones.
        entries.retain(|entry| entry.index < index);
        entries.push(LogEntry { index, term, kind, data: data.to_vec() });
    }
    Some(())
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    take::<8>(bytes).map(u64::from_le_bytes)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn persist(first: u64, count: u64) -> Persist {
        let entry = |index| LogEntry { index: Index(index), term: Term(1), kind: 0, data: vec![7; index as usize] };
        let hard_state = HardState { term: Term(1), vote: ReplicaId(1), commit: Index(first - 1) };
        Persist { ticket: 1, entries: (first..first + count).map(entry).collect(), hard_state: Some(hard_state) }
    }

    #[test]
    fn a_cut_at_any_byte_takes_whole_records_and_only_unsynced_ones() {
        let mut disk = Disk::default();
        disk.write(&persist(1, 2));
        disk.sync();
        let synced = disk.synced();
        disk.write(&persist(3, 3));
        for offset in 0..=disk.len() {
            let mut cut = disk.clone();
            let recovered = cut.crash(offset).unwrap();
            let whole = offset == disk.len();
            assert_eq!(recovered.entries.len(), if whole { 5 } else { 2 }, "{offset}");
            assert_eq!(recovered.hard_state.commit, Index(if whole { 2 } else { 0 }));
            assert_eq!(cut.len(), if whole { disk.len() } else { synced });
            // An entry that is written afterwards is recovered too.
            cut.write(&persist(3, 1));
            assert_eq!(cut.recover().unwrap().entries.len(), 3);
        }
    }

    #[test]
    fn records_of_a_failed_sync_are_not_recovered_and_vanish_on_power_loss() {
        let mut disk = Disk::default();
        disk.write(&persist(1, 2));
        disk.sync();
        let synced = disk.synced();
        disk.write(&persist(3, 1));
        for reached in 0..=disk.len() {
            let mut failed = disk.clone();
            failed.fail_sync(reached);
            let last = if reached == disk.len() { 3 } else { 2 };
            assert_eq!(failed.last_on_disk(), (last == 2).then_some(Index(2)), "{reached}");
            // A process that trusts memory finds all of it, and writes behind it.
            let mut trusting = Disk { trusts_memory: true, ..failed.clone() };
            assert_eq!(trusting.recover().unwrap().entries.len(), 3);
            trusting.write(&persist(4, 1));
            trusting.sync();
            assert_eq!(trusting.recover().unwrap().entries.len(), 4);
            assert_eq!(trusting.crash(usize::MAX).unwrap().entries.len(), if last == 3 { 4 } else { 2 }, "{reached}");
            // One that does not, reads what the disk has.
            assert_eq!(failed.recover().unwrap().entries.len(), last);
            assert_eq!((failed.len(), failed.last_on_disk()), (if last == 3 { disk.len() } else { synced }, None));
            failed.write(&persist(last as u64 + 1, 1));
            failed.sync();
            assert_eq!(failed.crash(0).unwrap().entries.len(), last + 1);
        }
    }

    #[test]
    fn recovered_entries_survive_a_later_crash() {
        let mut disk = Disk::default();
        disk.write(&persist(1, 2));
        assert_eq!(disk.recover().unwrap().entries.len(), 2);
        assert_eq!(disk.crash(0).unwrap().entries.len(), 2);
    }

    #[test]
    fn flipped_bit_truncates_the_log_at_its_record() {
        let mut disk = Disk::default();
        disk.write(&persist(1, 1));
        let first = disk.len();
        disk.write(&persist(2, 1));
        disk.sync();
        for byte in first..disk.len() {
            let mut bad = disk.clone();
            bad.log[byte] ^= 4;
            assert_eq!(bad.recover().unwrap().entries.len(), 1, "{byte}");
        }
    }

    #[test]
    fn recovery_fails_if_compaction_passes_the_snapshot() {
        let mut disk = Disk::default();
        disk.write(&persist(1, 6));
        let meta = |index| SnapshotMeta { index: Index(index), term: Term(1), ..SnapshotMeta::default() };
        disk.put_snapshot(meta(2), snapshot_bytes(&State::new()));
        disk.put_snapshot(meta(4), snapshot_bytes(&State::new()));
        disk.compact(Index(2));
        let indexes: Vec<u64> = disk.recover().unwrap().entries.iter().map(|entry| entry.index.0).collect();
        assert_eq!(indexes, [5, 6]);
        disk.compact(Index(5));
        assert!(disk.recover().err().unwrap().contains("begins at entry 6"));
    }
}
