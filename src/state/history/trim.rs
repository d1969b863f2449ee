//! Decides which versions go when the history lacks room, so that one writer's versions do not push out another's.
//!
//! Records that hold only the current version's author go first. Then each step takes the namespace with the most
//! history, and there the top-level directory with the most. In it, the oldest value goes that is not its row's
//! newest earlier one, and only without any such value the oldest of the rest. A deletion goes with the value before it.
//!
//! The two stores share one room, and neither can push the other below half of it: see [`HistoryView::share_of`].
//!
//! No index is kept for this order, since every write would pay for it. A trim reads all rows, and frees enough to pay
//! for that. Servers must agree on the order, so another one needs new commands.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::table::{EntryPosition, Table};
use crate::state::{Applied, State};

use super::losses::directory;
use super::{Edit, History, HistoryRow, HistoryView, Live, Store, VERSION_BYTES, Version};

/// Memory that is assumed for the name of an author, in bytes.
const AUTHOR_BYTES: u64 = 64;

/// Returns the size to which a history is trimmed when it exceeds its room.
pub(crate) fn trimmed_bytes(room_bytes: u64) -> u64 {
    room_bytes - room_bytes / 16
}

/// The rows of one top-level directory, except those with only a current version.
#[derive(Default)]
struct Directory<'a> {
    bytes: u64,
    /// The rows, until the first one must go. Then they move to `order`.
    rows: Vec<&'a HistoryRow>,
    order: BinaryHeap<Reverse<(Rank, &'a str)>>,
}

/// The directories of each namespace.
type Shares<'a> = BTreeMap<&'a str, BTreeMap<&'a str, Directory<'a>>>;

/// Whether a row's oldest value is its last earlier one, and the date at which it was replaced.
type Rank = (bool, i64);

fn shares(table: &Table<HistoryRow>) -> Shares<'_> {
    let mut shares = Shares::new();
    for row in table.rows().filter(|row| row.queued.is_some_and(|(is_current, _)| !is_current)) {
        let (namespace, path) = row.name();
        let share = shares.entry(namespace).or_default().entry(directory(path)).or_default();
        share.bytes += row.bytes;
        share.rows.push(row);
    }
    shares
}

fn has_value(version: &Arc<Version>) -> bool {
    version.stored_value().is_some()
}

fn rank(row: &HistoryRow) -> Rank {
    let Some(oldest) = row.versions.iter().position(has_value) else { return (false, i64::MIN) };
    let later = &row.versions[oldest + 1..];
    (!later.iter().any(has_value), later.first().map_or(i64::MIN, |next| next.date))
}

impl Edit<'_> {
    /// Drops the oldest value with what precedes and ends it, or the whole row if it has no other value.
    fn drop_oldest_value(&mut self) {
        let next = self.row.versions.iter().enumerate().filter(|(_, version)| has_value(version)).nth(1);
        self.keep_newest(next.map_or(0, |(position, _)| (self.row.versions.len() - position) as u64));
    }
}

impl History {
    /// Drops versions until the history takes at most `bytes_max`, and records those that had values as early.
    pub(super) fn trim(&mut self, at: EntryPosition, bytes_max: u64) {
        let values = self.drop_beyond(at.index, bytes_max);
        self.losses.note_early(at, values);
    }

    /// Returns the number of values that have gone.
    fn drop_beyond(&mut self, index: Index, bytes_max: u64) -> u64 {
        while self.totals.bytes > bytes_max
            && let Some((_, key)) = self.first_in_queue(true, i64::MAX)
        {
            self.edit(index, &key, |edit| edit.drop_oldest());
        }
        if self.totals.bytes <= bytes_max {
            return 0;
        }
        let table = self.table.clone();
        let (mut shares, mut values) = (shares(&table), 0);
        let mut rankings: BTreeMap<&str, BinaryHeap<(u64, &str)>> = (shares.iter())
            .map(|(namespace, all)| (*namespace, all.iter().map(|(name, one)| (one.bytes, *name)).collect()))
            .collect();
        let mut namespaces: BinaryHeap<(u64, &str)> =
            rankings.iter().map(|(namespace, all)| (all.iter().map(|(bytes, _)| bytes).sum(), *namespace)).collect();
        while self.totals.bytes > bytes_max
            && let Some(mut namespace) = namespaces.peek_mut()
            && let Some(mut largest) = rankings.get_mut(namespace.1).and_then(BinaryHeap::peek_mut)
            && let Some(share) = shares.get_mut(namespace.1).and_then(|all| all.get_mut(largest.1))
        {
            share.order.extend(share.rows.drain(..).map(|row| Reverse((rank(row), &*row.key))));
            let Some(Reverse((_, key))) = share.order.pop() else { break };
            let before = self.totals.bytes;
            self.edit(index, key, |edit| {
                values += u64::from(edit.row.versions.iter().any(has_value));
                edit.drop_oldest_value();
                share.order.extend((!edit.row.versions.is_empty()).then(|| Reverse((rank(edit.row), key))));
            });
            namespace.0 -= before - self.totals.bytes;
            largest.0 -= before - self.totals.bytes;
        }
        values
    }
}

impl State {
    /// Applies `HistoryTrim`.
    pub(in crate::state) fn trim_history(&mut self, at: EntryPosition, bytes_max: u64) -> Applied {
        self.begin_losses(Store::Variables, at);
        self.history.trim(at, bytes_max);
        Applied::default()
    }

    /// Returns this state with at most so much history.
    pub(crate) fn with_history_within(mut self, bytes_max: u64) -> State {
        let index = self.api_index();
        self.key_history.record_backlog(index, usize::MAX);
        for store in Store::ALL {
            let share = self.history(store).share_of(bytes_max);
            self.history_mut(store).drop_beyond(index, share);
        }
        self
    }
}

impl HistoryView<'_> {
    /// Returns whether a history with `room_bytes` would keep the values of all these variables or keys of the namespace
    /// `own`, if they were deleted now.
    pub(crate) fn would_keep<'a>(self, own: &str, all: impl Iterator<Item = Live<'a>>, room_bytes: u64) -> bool {
        let mut needs = BTreeMap::<&str, u64>::new();
        for live in all {
            let Some(value) = live.value else { continue };
            let texts = AUTHOR_BYTES + (own.len() + live.path.len()) as u64;
            *needs.entry(directory(live.path)).or_default() += 2 * (VERSION_BYTES + texts) + value.len() as u64;
        }
        let (needed, room_bytes) = (needs.values().sum::<u64>(), trimmed_bytes(room_bytes));
        if needed == 0 || self.bytes() + needed <= room_bytes {
            return true;
        }
        // The new values are the last of their directories to go, and not before the larger ones have shrunk to them.
        let (mut shares, level) = (shares(&self.tables().table), needs.values().copied().max().unwrap_or(0));
        let beside = shares
            .remove(own)
            .unwrap_or_default()
            .into_iter()
            .map(|(name, one)| one.bytes.min(level - needs.get(name).copied().unwrap_or(0)));
        let level = needed + beside.sum::<u64>();
        let others = shares.values().map(|all| all.values().map(|one| one.bytes).sum::<u64>().min(level));
        level + others.sum::<u64>() <= room_bytes
    }
}
