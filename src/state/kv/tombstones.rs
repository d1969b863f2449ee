//! The indexes at which keys were deleted, so that a deletion raises the index of its own prefixes only.
//!
//! Clients compare these indexes, so they are replicated. An old tombstone is folded into the floor of its top-level
//! folder. Vault's steady deletions of leases thus leave the other programs' prefixes alone.
//!
//! **Invariant:** a key's last deletion has a tombstone, or is at most the base or its folder's floor. No floor falls.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use crate::base::id::Index;
use crate::state::operator::row;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State, fnv};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::Kv;

// These three numbers decide the replicated state, so a change needs a new command.
/// Size of all tombstones from which the older half is folded into the floors, in bytes.
const BYTES_MAX: usize = 1024 * 1024;
/// Size that is counted for a tombstone in addition to its key.
const TOMBSTONE_BYTES: usize = 128;
/// Number of floors, which the top-level folders share by their hashes.
const FLOORS: u64 = 4_093;

/// The deletions of keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Tombstones {
    /// Index of the entry since which tombstones are kept; 0 while they are not.
    since: Index,
    /// Index up to which any key may have been deleted.
    base: Index,
    floors: OrdMap<u64, Index>,
    /// The highest of the base and all floors.
    highest_floor: Index,
    by_key: OrdMap<Arc<str>, Index>,
    bytes: usize,
}

/// Returns the number of the floor of a key's top-level folder.
fn slot_of(key: &str) -> u64 {
    let folder = key.split_once('/').map_or("", |(folder, _)| folder);
    fnv::extend(fnv::OFFSET_BASIS, folder.as_bytes()) % FLOORS
}

impl Tombstones {
    fn new(since: Index, base: Index) -> Tombstones {
        Tombstones { since, base, highest_floor: base, ..Tombstones::default() }
    }

    fn floor_of(&self, key: &str) -> Index {
        self.floors.get(&slot_of(key)).copied().unwrap_or(self.base)
    }

    fn raise_floor(&mut self, slot: u64, index: Index) {
        let floor = self.floors.entry(slot).or_insert(index);
        *floor = index.max(*floor);
        self.highest_floor = self.highest_floor.max(index);
    }

    fn put(&mut self, key: &Arc<str>, index: Index) {
        if self.by_key.insert(Arc::clone(key), index).is_none() {
            self.bytes += TOMBSTONE_BYTES + key.len();
        }
    }

    /// Records a deletion. Returns `false` if no tombstones are kept, or if the floor of the key's folder covers it.
    pub(super) fn add(&mut self, key: &Arc<str>, index: Index) -> bool {
        if self.since == Index(0) || self.floor_of(key) >= index {
            return false;
        }
        self.put(key, index);
        while self.bytes > BYTES_MAX {
            self.fold_older_half();
        }
        true
    }

    fn fold_older_half(&mut self) {
        let mut indexes: Vec<Index> = self.by_key.values().copied().collect();
        let median = *indexes.select_nth_unstable(self.by_key.len() / 2).1;
        self.bytes = 0;
        for (key, index) in &std::mem::take(&mut self.by_key) {
            if *index <= median { self.raise_floor(slot_of(key), *index) } else { self.put(key, *index) }
        }
    }
}

impl Kv {
    /// Applies `KvTombstonesStart`. No list has had a higher index than the table, so none falls.
    pub(in crate::state) fn start_tombstones(&mut self, index: Index) -> Applied {
        if self.tombstones.since == Index(0) {
            self.tombstones = Tombstones::new(index, self.keys.index());
        }
        Applied::default()
    }

    /// Returns the highest floor, for [`Kv::wake_if_floor_rose`].
    pub(in crate::state) fn highest_floor(&self) -> Index {
        self.tombstones.highest_floor
    }

    /// Wakes all lists if the highest floor has risen above `before`. Otherwise the next write of a hidden key would
    /// end the wait of a list whose index has risen with it, and so reveal that key.
    pub(in crate::state) fn wake_if_floor_rose(&self, before: Index, applied: &mut Applied) {
        if self.highest_floor() > before {
            applied.touched.keys.push(WatchKey::all_kv());
        }
    }
}

impl State {
    /// Returns whether deletions of keys leave tombstones.
    pub(crate) fn keeps_kv_tombstones(&self) -> bool {
        self.kv.tombstones.since != Index(0)
    }

    /// Returns the index up to which deletions under a prefix may lack a tombstone.
    pub(crate) fn kv_floor(&self, prefix: &str) -> Index {
        match self.keeps_kv_tombstones() {
            false => self.kv.deleted,
            true if prefix.contains('/') => self.kv.tombstones.floor_of(prefix),
            true => self.kv.highest_floor(),
        }
    }

    /// Returns the tombstones under a prefix, each as its key and the index of the deletion.
    pub(crate) fn kv_tombstones<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Index)> {
        let from = self.kv.tombstones.by_key.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(key, _)| key.starts_with(prefix)).map(|(key, index)| (&**key, *index))
    }
}

/// Kinds of rows. Never reuse one.
const ROW_BASE: u64 = 0;
const ROW_FLOOR: u64 = 1;
const ROW_TOMBSTONE: u64 = 2;

wire_structs! {
    /// A floor in a snapshot.
    pub struct FloorRow {
        /// The floor's number.
        slot: u64 = "s",
        /// Index of the newest deletion that was folded into it.
        index: u64 = "i",
    }

    /// A tombstone in a snapshot.
    pub struct TombstoneRow {
        /// The deleted key.
        key: Arc<str> = "k",
        /// Index of the deletion.
        index: u64 = "i",
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::KV_TOMBSTONES,
    name: "tombstones of keys",
    // The newest command of that build, because results of `KvTransact` may be stored from then on.
    introduced_with: Some(CommandTag::KvDeleteTree),
    index: |state| state.kv.tombstones.since,
    rows,
    restore_row: |state, d| fields(d, 2, |d| restore_row(&mut state.kv.tombstones, d)),
    restore_index: |state, index| state.kv.tombstones.since = index,
    reconcile: |_, _, _| {},
    on_restore: |restored, current, at| {
        if current.keeps_kv_tombstones() {
            restored.kv.tombstones.since = at;
        }
    },
    // Any key may be gone after a restore.
    lower_indexes: |state, most| state.kv.tombstones = Tombstones::new(most, most),
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let all = &state.kv.tombstones;
    let base = state.keeps_kv_tombstones().then(|| row(ROW_BASE, &all.base.0));
    let floors = all.floors.iter().map(|(slot, index)| row(ROW_FLOOR, &FloorRow { slot: *slot, index: index.0 }));
    let keys = all
        .by_key
        .iter()
        .map(|(key, index)| row(ROW_TOMBSTONE, &TombstoneRow { key: Arc::clone(key), index: index.0 }));
    Box::new(base.into_iter().chain(floors).chain(keys))
}

fn restore_row(all: &mut Tombstones, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of the tombstones is unknown or out of order");
    match d.u64()? {
        ROW_BASE if all.floors.is_empty() && all.by_key.is_empty() => {
            *all = Tombstones::new(all.since, Index(d.u64()?))
        }
        ROW_FLOOR => {
            let FloorRow { slot, index } = Msg::decode(d)?;
            if all.floors.get_max().is_some_and(|(last, _)| *last >= slot) {
                return Err(malformed);
            }
            all.raise_floor(slot, Index(index));
        }
        ROW_TOMBSTONE => {
            let TombstoneRow { key, index } = Msg::decode(d)?;
            if all.by_key.get_max().is_some_and(|(last, _)| *last >= key) {
                return Err(malformed);
            }
            all.put(&key, Index(index));
        }
        _ => return Err(malformed),
    }
    Ok(())
}
