//! Fits the replica's snapshots and log into the free space of its disk (R8.17).
//!
//! With plenty of space the disk holds two snapshots and the log back to the older one, which make up for a damaged
//! newest snapshot. When space is tight it holds only the newest snapshot and the log after it, and a snapshot is
//! written as soon as it would free a worthwhile amount. A snapshot that does not fit is postponed.
//!
//! No timer is needed, because readings arrive every second while the disk is short of space, and the members
//! of a group tick.

use std::time::Duration;

use raft::GetEntriesContext;
use raft::eraftpb::{Entry as RaftEntry, Message};

use super::log::disk_bytes;
use super::{RaftReplica, io};
use crate::base::backoff::Backoff;
use crate::base::id::Index;
use crate::base::time::Instant;
use crate::consensus::{Notice, Output};
use crate::wire::raft::DiskStatus;

/// Delay after the first snapshot that ran out of space while it was written. It doubles with each further one.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Delay of an early snapshot per rank of the member, since disks of one size become tight at the same index.
const EARLY_STAGGER: Duration = Duration::from_millis(500);

/// The free space on the replica's disk, as far as the replica knows it.
#[derive(Default)]
pub(super) struct Space {
    /// The last reading, or `None` if the disk is not measured.
    disk: Option<DiskStatus>,
    /// Bytes of a leader's entries that were accepted but are not included in the last reading.
    unmeasured_bytes: u64,
    /// Index up to which this process has dropped the log and the snapshots.
    pub(super) compacted: Index,
    /// The time since which a snapshot is wanted ahead of its schedule, to free space.
    early_since: Option<Instant>,
    /// Whether a backlog has reached the room of the next snapshot, which is then worth writing for a small gain.
    is_pressed: bool,
    /// After a snapshot ran out of space: the time of the next attempt, and the backoff.
    retry: Option<(Instant, Backoff)>,
    /// The value of the last [`io::Notice::SnapshotPostponed`].
    is_postponed: bool,
}

impl Space {
    /// Cuts a leader's append down to the entries that fit and leave `snapshot_reserve_bytes` free. The leader sends the
    /// rest again. Returns false if no entry fits, so that the message must be treated as lost.
    pub(super) fn trim_append(
        &mut self,
        message: &mut Message,
        snapshot_reserve_bytes: u64,
        is_writing_snapshot: bool,
    ) -> bool {
        let Some(disk) = self.disk.filter(|disk| disk.floor_bytes > 0) else { return true };
        let budget = disk.free_bytes.saturating_sub(disk.exhausted_bytes() / 2).max(last_resort_bytes(&disk));
        let budget = match snapshot_reserve_bytes {
            0 => budget,
            reserved => budget.min(disk.usable_bytes().saturating_sub(reserved)),
        };
        // A backlog must not take the room of the snapshot that would drop it, even if the majority needs this replica.
        // It waits for that snapshot. While none is worth writing, it advances by a small step for each reading.
        let is_paced = snapshot_reserve_bytes == 0
            && message.commit > message.index
            && disk.fits_once_surplus_is_gone(disk.snapshot_bytes);
        let spare = disk.usable_bytes().saturating_sub(disk.full_bytes());
        let step = if is_writing_snapshot || self.early_since.is_some() { 0 } else { disk.floor_bytes.div_ceil(16) };
        let charge = |entry: &&RaftEntry| {
            let total = self.unmeasured_bytes + disk_bytes(entry);
            let presses = is_paced && total > spare;
            self.is_pressed |= presses;
            // A step takes at most half of the remaining room, but always one entry.
            let leaves_room = || {
                self.unmeasured_bytes == 0
                    || disk.fits_once_surplus_is_gone(disk.snapshot_bytes.saturating_add(2 * total))
            };
            let keeps_pace = !presses || (self.unmeasured_bytes < step && leaves_room());
            (total <= budget && keeps_pace).then(|| self.unmeasured_bytes = total).is_some()
        };
        let (fitting, sent) = (message.entries.iter().take_while(charge).count(), message.entries.len());
        message.entries.truncate(fitting);
        fitting > 0 || sent == 0
    }

    /// Whether the accepted entries no longer fit. Another program may have filled the disk while they waited behind a
    /// slow sync.
    pub(super) fn is_overdrawn(&self) -> bool {
        let disk = self.disk.filter(|disk| disk.floor_bytes > 0);
        disk.is_some_and(|disk| self.unmeasured_bytes > disk.free_bytes.max(last_resort_bytes(&disk)))
    }

    #[cfg(test)]
    pub(super) fn is_postponed(&self) -> bool {
        self.is_postponed
    }

    /// Whether the disk has room for `bytes` more, or is not measured.
    pub(super) fn fits(&self, bytes: u64) -> bool {
        self.disk.is_none_or(|disk| disk.fits(bytes))
    }

    pub(super) fn on_snapshot_begun(&mut self) {
        (self.early_since, self.is_pressed) = (None, false);
    }

    /// Whether the free space is less than one and a half times the reserve, or a snapshot has run out of space.
    pub(super) fn is_tight(&self) -> bool {
        let is_near = |disk: DiskStatus| {
            let needed = disk.floor_bytes.saturating_add(disk.snapshot_bytes);
            disk.is_short || disk.free_bytes < needed.saturating_add(needed / 2) || !disk.fits(disk.snapshot_bytes)
        };
        self.retry.is_some() || self.disk.is_some_and(is_near)
    }
}

/// Returns the bytes that the log takes even on a full disk. Without a new leader's first entry, no server could serve
/// reads.
fn last_resort_bytes(disk: &DiskStatus) -> u64 {
    disk.floor_bytes / 256
}

/// Returns the bytes that an early snapshot must free to be worth writing.
fn worthwhile_bytes(disk: &DiskStatus) -> u64 {
    let floor = disk.floor_bytes;
    if !disk.is_short {
        return floor.max(disk.snapshot_bytes) / 4;
    }
    // Either it ends the shortage, or it gives back what renewals and deletions have taken from the floor.
    let missing = (disk.reserve_bytes() + floor / 10).saturating_sub(disk.usable_bytes());
    missing.min(disk.log_margin_bytes()).max(floor / 64)
}

impl RaftReplica {
    /// Records a reading of the disk, and frees space if it is tight.
    pub(super) fn note_space(&mut self, now: Instant, disk: DiskStatus) {
        self.space.disk = Some(disk);
        let log = &self.node.raft.raft_log;
        let unwritten = log.entries(log.persisted + 1, None, GetEntriesContext::empty(false));
        self.space.unmeasured_bytes = unwritten.iter().flatten().map(disk_bytes).sum();
        self.compact(Index(0));
        let worthwhile = if self.space.is_pressed { disk.floor_bytes / 64 } else { worthwhile_bytes(&disk) };
        let wants_early = disk.floor_bytes > 0
            && self.space.is_tight()
            && self.applier.can_snapshot()
            && self.applier.reclaimable_bytes() >= worthwhile;
        self.space.early_since = wants_early.then(|| self.space.early_since.unwrap_or(now));
    }

    /// Handles a snapshot that is on disk. `previous` is the index of the one before it, or 0.
    pub(super) fn on_new_snapshot(&mut self, previous: Index) {
        self.compact(previous);
        (self.space.retry, self.space.early_since) = (None, None);
    }

    /// Drops the log and the snapshots before `up_to`, or before the newest snapshot if space is tight.
    pub(super) fn compact(&mut self, up_to: Index) {
        let up_to = if self.space.is_tight() { self.applier.last_snapshot() } else { up_to };
        if up_to > self.space.compacted {
            self.space.compacted = up_to;
            self.node.mut_store().forget_evicted(up_to.0);
            self.outputs.push_back(Output::Compact(up_to));
        }
    }

    /// Schedules another attempt at a snapshot that ran out of space.
    pub(super) fn snapshot_did_not_fit(&mut self, now: Instant, index: Index) {
        if self.applier.snapshot_abandoned(index) {
            let (at, backoff) = self.space.retry.get_or_insert((now, Backoff::default()));
            *at = now + backoff.next_nominal(RETRY_MIN..=RETRY_MAX);
            self.compact(Index(0));
        }
    }

    /// Returns whether a snapshot should be written now, and reports one that has to wait for space.
    pub(super) fn plan_snapshot(&mut self, now: Instant) -> bool {
        let purges = self.is_purge_snapshot_due();
        let space = &mut self.space;
        let is_early = space.early_since.is_some_and(|since| since + EARLY_STAGGER * self.applier.rank() <= now);
        let is_wanted = (is_early || purges || space.retry.is_some()) && self.applier.can_snapshot();
        let is_due = !self.stopping && (is_wanted || self.applier.is_snapshot_due());
        // A snapshot that only waits for the removal of an older one is not worth reporting.
        let will_fit = |disk: DiskStatus| disk.fits_once_surplus_is_gone(disk.snapshot_bytes);
        let is_postponed = space.retry.is_some() || (is_due && !space.disk.is_none_or(will_fit));
        if std::mem::replace(&mut space.is_postponed, is_postponed) != is_postponed {
            self.applier.notify(Notice::Raft(io::Notice::SnapshotPostponed(is_postponed)));
        }
        is_due
            && space.retry.is_none_or(|(at, _)| at <= now)
            && space.disk.is_none_or(|disk| disk.fits(disk.snapshot_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_a_backlog_leaves_the_room_for_the_snapshot_and_takes_at_least_one_entry() {
        let (floor_bytes, snapshot_bytes) = (1 << 20, 4 << 20);
        for free_space in [0, 5_000, 40_000] {
            let free_bytes = snapshot_bytes + floor_bytes / 4 + free_space;
            let disk = DiskStatus { free_bytes, floor_bytes, snapshot_bytes, is_short: true, surplus_bytes: 0 };
            let mut space = Space { disk: Some(disk), ..Space::default() };
            let mut message = Message { commit: 200, ..Message::default() };
            let entry = RaftEntry { data: vec![0; 1000].into(), ..RaftEntry::default() };
            (0..200).for_each(|_| message.entries.push(entry.clone()));
            assert!(space.trim_append(&mut message, 0, false));
            assert!(space.unmeasured_bytes <= free_space.max(disk_bytes(&entry)), "{free_space}");
        }
    }
}
