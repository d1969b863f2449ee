//! Records what a history has lost, so that the undo of a tree knows whether it is complete.
//!
//! Nothing is recorded before the first command that makes room fairly, because earlier builds lack the section.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::{EntryPosition, Table};
use crate::state::var::table::{key_of, with_key};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded, owned};

use super::{HistoryView, Store};

/// Maximum number of directories with a record of their own. Another value needs new commands.
const DIRECTORIES_MAX: usize = 4096;

/// An API index and its date, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) index: u64,
    pub(crate) date: i64,
}

impl Point {
    pub(super) fn of(at: EntryPosition) -> Point {
        Point { index: at.index.0, date: at.date_unix_nanos }
    }

    /// The fields are compared singly, because a calendar can go back.
    fn latest(self, other: Point) -> Point {
        Point { index: self.index.max(other.index), date: self.date.max(other.date) }
    }
}

/// The values that have gone before their time, for lack of room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EarlyDrops {
    pub(crate) count: u64,
    pub(crate) last_date: i64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Losses {
    /// By namespace and top-level directory, the point from which no version is missing.
    directories: Table<Point>,
    /// The same for all directories.
    floor: Point,
    /// The last restore that has replaced the history.
    restored: Point,
    early: EarlyDrops,
}

/// Returns a path's top-level directory. All paths without one share the empty name.
pub(super) fn directory(path: &str) -> &str {
    path.split_once('/').map_or("", |(top, _)| top)
}

impl Losses {
    fn has_begun(&self) -> bool {
        self.directories.index() != Index(0)
    }

    /// Records that the past of the row with this key is unknown before `point`.
    pub(super) fn note(&mut self, index: Index, key: &str, point: Point) {
        let Some((namespace, path)) = key.split_once('\0').filter(|_| self.has_begun()) else { return };
        with_key(namespace, directory(path), |key| match self.directories.row_mut(key) {
            Some(known) => *Arc::make_mut(known) = known.latest(point),
            None => self.directories.put(index, key.into(), Arc::new(point)),
        });
        self.directories.touch(index);
        if self.directories.len() > DIRECTORIES_MAX {
            let mut oldest = Vec::from_iter(self.directories.entries().map(|(key, it)| (Arc::clone(key), **it)));
            oldest.sort_by_key(|(_, point)| point.index);
            for (key, point) in oldest.into_iter().take(DIRECTORIES_MAX / 8) {
                self.floor = self.floor.latest(point);
                self.directories.remove(index, &key);
            }
        }
    }

    /// Records an entry that changes the store without making versions.
    pub(super) fn note_everywhere(&mut self, at: EntryPosition) {
        if self.has_begun() {
            self.floor = self.floor.latest(Point::of(at));
            self.directories.touch(at.index);
        }
    }

    pub(super) fn note_early(&mut self, at: EntryPosition, values: u64) {
        if values > 0 {
            self.early = EarlyDrops { count: self.early.count + values, last_date: at.date_unix_nanos };
        }
    }

    /// Records, in a restored state, the restore over the `current` one.
    pub(super) fn note_restore(&mut self, current: &Losses, at: EntryPosition, replaces_history: bool) {
        if self.has_begun() || current.has_begun() {
            self.directories.touch(at.index);
            (self.floor, self.early) = (Point::of(at), current.early);
            if replaces_history {
                self.restored = Point::of(at);
            }
        }
    }
}

impl State {
    pub(super) fn begin_losses(&mut self, store: Store, at: EntryPosition) {
        if !self.history(store).records_losses() {
            let floor = self.history(store).unrecorded_past();
            let losses = &mut self.history_mut(store).losses;
            losses.floor = floor;
            losses.directories.touch(at.index);
        }
    }

    /// Returns the values of both stores that have gone before their time.
    pub(crate) fn early_drops(&self) -> EarlyDrops {
        let [a, b] = Store::ALL.map(|store| self.history_of(store).losses.early);
        EarlyDrops { count: a.count.saturating_add(b.count), last_date: a.last_date.max(b.last_date) }
    }
}

impl HistoryView<'_> {
    /// Returns the point before which versions may have been lost without a record.
    fn unrecorded_past(self) -> Point {
        match self.live_index() {
            Index(0) => Point::default(),
            Index(index) => Point { index, date: self.state.date_unix_nanos() },
        }
    }

    /// Returns whether losses are recorded, which also shows that every member knows the commands that do so.
    pub(crate) fn records_losses(self) -> bool {
        self.tables().losses.has_begun()
    }

    /// Returns the point from which [`HistoryView::at`] is certain for a tree. That is the path `tree` and the paths
    /// below it, or the keys that begin with it.
    pub(crate) fn known_from(self, namespace: &str, tree: &str) -> Point {
        let Losses { directories, floor, .. } = &self.tables().losses;
        let floor = if self.records_losses() { *floor } else { self.unrecorded_past() };
        let names = [directory(tree), directory(&[tree, "/"].concat())].map(|name| key_of(namespace, name));
        let has_many = tree.is_empty() || (self.store == Store::Keys && !tree.contains('/'));
        let others = has_many.then(|| directories.rows_under(&key_of(namespace, tree), "")).into_iter().flatten();
        let points = names.iter().filter_map(|key| directories.row(key)).chain(others);
        points.fold(floor, |latest, point| latest.latest(**point))
    }

    /// Returns the last restore that has replaced the history with a snapshot's. Its index is 0 if none is known.
    pub(crate) fn restored(self) -> Point {
        self.tables().losses.restored
    }
}

/// Names of the rows that are not of a directory, whose keys have a zero byte.
const FLOOR: &str = "floor";
const RESTORED: &str = "restored";
const EARLY: &str = "early";

pub(in crate::state) const OF_VARIABLES: Section =
    section::<false>(tag::HISTORY_LOSSES, "losses of the history", CommandTag::HistoryTrim);
pub(in crate::state) const OF_KEYS: Section =
    section::<true>(tag::KV_HISTORY_LOSSES, "losses of the history of keys", CommandTag::KvHistoryReseal);

/// Each row has a name or a key, a number and a date.
const fn section<const HAS_KEYS: bool>(tag: u64, name: &'static str, command: CommandTag) -> Section {
    Section {
        tag,
        name,
        introduced_with: Some(command),
        index: |state| state.history_of(Store::of(HAS_KEYS)).losses.directories.index(),
        rows: rows::<HAS_KEYS>,
        restore_row: restore_row::<HAS_KEYS>,
        restore_index: |state, index| state.history_mut(Store::of(HAS_KEYS)).losses.directories.touch(index),
        reconcile: |_, _, _| {},
        on_restore: |restored, current, _| {
            let index = current.history_of(Store::of(HAS_KEYS)).losses.directories.index();
            restored.history_mut(Store::of(HAS_KEYS)).losses.directories.touch(index);
        },
        lower_indexes: |state, most| {
            let Losses { directories, floor, restored, .. } = &mut state.history_mut(Store::of(HAS_KEYS)).losses;
            (floor.index, restored.index) = (floor.index.min(most.0), restored.index.min(most.0));
            directories.lower(most, |point| (point.index > most.0).then_some(Point { index: most.0, ..*point }));
        },
        listed_rows: |_| 0,
        nomad_rows: None,
    }
}

fn rows<const HAS_KEYS: bool>(state: &State) -> Rows<'_> {
    let Losses { directories, floor, restored, early } = &state.history_of(Store::of(HAS_KEYS)).losses;
    let named = [(FLOOR, *floor), (RESTORED, *restored), (EARLY, Point { index: early.count, date: early.last_date })];
    let named = named.into_iter().filter(|(_, point)| *point != Point::default());
    Box::new(named.chain(directories.entries().map(|(key, point)| (&**key, **point))).map(|(key, point)| {
        owned(|e| {
            e.array(3);
            e.str(key);
            e.u64(point.index);
            e.i64(point.date);
        })
    }))
}

fn restore_row<const HAS_KEYS: bool>(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a loss of the history is malformed or out of order");
    let (key, point) = fields(d, 3, |d| Ok((Arc::<str>::decode(d)?, Point { index: d.u64()?, date: d.i64()? })))?;
    let losses = &mut state.history_mut(Store::of(HAS_KEYS)).losses;
    match &*key {
        FLOOR => losses.floor = point,
        RESTORED => losses.restored = point,
        EARLY => losses.early = EarlyDrops { count: point.index, last_date: point.date },
        _ if key.contains('\0') && losses.directories.last().is_none_or(|(last, _)| *last < key) => {
            losses.directories.put(Index(0), key, Arc::new(point));
        }
        _ => return Err(malformed),
    }
    Ok(())
}
