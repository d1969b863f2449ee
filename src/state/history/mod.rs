//! The histories of variables and of Consul's keys: their latest versions, each with its writer.
//!
//! Each [`Store`] has a [`History`] of its own, so that no command for one reaches the other. `variables` and `keys` turn
//! their writes into versions, and `view` reads both alike. The rows of keys are in the namespace `KV_NAMESPACE`.
//!
//! The value of the current version stays in the store, and moves here when a write replaces it. A version's age counts
//! from that write, so that an old value can still be brought back. All limits come from the entries.
//!
//! **Invariants:** a row has at least one version, in rising order, and only the last can be current; the queue has
//! exactly one place for each row, which is not behind the row's true place; the totals are the sums over all versions.

pub(in crate::state) mod backlog;
mod erase;
mod keys;
pub(crate) mod losses;
mod restore;
pub(in crate::state) mod rows;
mod trim;
mod variables;
mod view;

use std::sync::Arc;

use imbl::OrdSet;

use crate::base::id::Index;
use crate::state::table::{EntryPosition, Table};
use crate::state::var::table::{KeyUseCounts, key_of};
use crate::state::{Applied, State};
use crate::wire::entry::history::VersionTerms;
use crate::wire::entry::var::{EncryptedItems, ReencryptedVar};

use self::backlog::Backlog;
use self::losses::{Losses, Point};
pub(crate) use self::restore::RESTORE_AUTHOR;
pub(crate) use self::trim::trimmed_bytes;
pub(crate) use self::view::{HistoryView, Live, Past, Value, as_undo};

// Both numbers decide which versions an entry removes, so other values need new commands.
/// Memory of a version beyond its texts and items, with its share of the row and of the queue, in bytes.
const VERSION_BYTES: u64 = 320;
/// Maximum number of versions that one `HistoryExpire` removes.
const EXPIRED_MAX: usize = 8192;

/// The data that has a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Store {
    /// Variables, in all namespaces.
    Variables,
    /// Consul's keys.
    Keys,
}

impl Store {
    pub(crate) const ALL: [Store; 2] = [Store::Variables, Store::Keys];

    /// Returns the word for one of the store's objects.
    pub(crate) fn noun(self) -> &'static str {
        if self == Store::Keys { "key" } else { "variable" }
    }

    const fn of(has_keys: bool) -> Store {
        if has_keys { Store::Keys } else { Store::Variables }
    }
}

/// The value of a version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Content {
    /// The variable or key has the value now.
    Current,
    /// A value that a later version has replaced.
    Replaced(EncryptedItems),
    /// A key's empty value, which a later version has replaced.
    Empty,
    /// A lock operation has removed all items of a variable.
    NoItems,
    Deleted,
    /// A session has taken the key. Callers see no such version: it only marks the end of the one before it.
    Held,
}

/// One write to a variable or a key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Version {
    /// API index of the write.
    pub(crate) number: u64,
    /// Nanoseconds since the Unix epoch; 0 for a write to a key that made no version at its time.
    pub(crate) date: i64,
    /// Empty if the write made no version at its time.
    pub(crate) author: Arc<str>,
    /// Whether there is known to have been no value before.
    pub(crate) is_first: bool,
    pub(crate) content: Content,
    /// The flags of a key's replaced value.
    pub(crate) flags: u64,
}

impl Version {
    /// Returns the current version of a variable or key whose last write is not in the history.
    fn unrecorded(live: &Live<'_>) -> Version {
        Version {
            number: live.modify_index,
            date: live.modify_time,
            author: Arc::default(),
            is_first: live.create_index == live.modify_index,
            content: Content::Current,
            flags: 0,
        }
    }

    /// Returns the value that the history stores for this version.
    pub(crate) fn stored_value(&self) -> Option<Value<'_>> {
        let has_value = matches!(self.content, Content::Replaced(_) | Content::Empty);
        has_value.then(|| Value { encrypted: self.stored_items(), flags: self.flags })
    }

    /// Returns the encrypted bytes that the history stores for this version.
    pub(crate) fn stored_items(&self) -> Option<&EncryptedItems> {
        if let Content::Replaced(items) = &self.content { Some(items) } else { None }
    }

    fn point(&self) -> Point {
        Point { index: self.number, date: self.date }
    }

    fn bytes(&self, key: &str) -> u64 {
        let items = self.stored_items().map_or(0, |items| items.bytes.0.len());
        VERSION_BYTES + (key.len() + self.author.len() + items) as u64
    }
}

/// The versions of one variable or key.
#[derive(Debug)]
pub(crate) struct HistoryRow {
    key: Arc<str>,
    /// The oldest first.
    pub(crate) versions: Vec<Arc<Version>>,
    /// The memory of these versions.
    bytes: u64,
    /// The row's place in the queue. A write that only moves the true place back leaves this one, which is far cheaper.
    queued: Option<Place>,
}

impl Clone for HistoryRow {
    /// A row is copied for a write, so the copy has room for one more version.
    fn clone(&self) -> HistoryRow {
        let mut versions = Vec::with_capacity(self.versions.len() + 1);
        versions.extend_from_slice(&self.versions);
        HistoryRow { key: Arc::clone(&self.key), versions, ..*self }
    }
}

/// A row's place in the order of age: whether its oldest version is current, and the date from which that version ages.
type Place = (bool, i64);

impl HistoryRow {
    /// Returns the namespace and the path or key.
    pub(crate) fn name(&self) -> (&str, &str) {
        self.key.split_once('\0').unwrap_or_default()
    }

    fn place(&self) -> Option<Place> {
        let oldest = self.versions.first()?;
        let mut later = self.versions[1..].iter().filter(|next| next.date != 0 || oldest.content != Content::Held);
        Some((oldest.content == Content::Current, later.next().unwrap_or(oldest).date))
    }

    /// Moves the row to a place in the queue, or out of it.
    fn enqueue(&mut self, queue: &mut OrdSet<(Place, Arc<str>)>, place: Option<Place>) {
        if let Some(old) = std::mem::replace(&mut self.queued, place) {
            queue.remove(&(old, Arc::clone(&self.key)));
        }
        queue.extend(place.map(|place| (place, Arc::clone(&self.key))));
    }
}

/// A write that makes a version.
struct Write<'a> {
    /// The write's API index and date.
    at: Point,
    /// The variable or key before the write.
    old: Option<Live<'a>>,
    content: Content,
}

#[derive(Clone, Debug, Default)]
struct Totals {
    versions: usize,
    bytes: u64,
    key_uses: KeyUseCounts,
}

/// A row that is being changed, and the totals that follow its changes.
struct Edit<'a> {
    row: &'a mut HistoryRow,
    totals: &'a mut Totals,
    /// The point before which the change has made the row's past unknown.
    lost: Option<Point>,
}

impl Edit<'_> {
    fn push(&mut self, mut version: Version) {
        if let Content::Replaced(items) = &mut version.content {
            items.key_id = self.totals.key_uses.add(&items.key_id);
        }
        // Most rows have one writer, whose name is then in memory once.
        if let Some(last) = self.row.versions.last().filter(|last| last.author == version.author) {
            version.author = Arc::clone(&last.author);
        }
        self.totals.versions += 1;
        self.totals.bytes += version.bytes(&self.row.key);
        self.row.bytes += version.bytes(&self.row.key);
        self.row.versions.push(Arc::new(version));
    }

    fn drop_oldest(&mut self) {
        let oldest = self.row.versions.remove(0);
        self.totals.key_uses.replace(oldest.stored_items(), None);
        self.totals.versions -= 1;
        self.totals.bytes -= oldest.bytes(&self.row.key);
        self.row.bytes -= oldest.bytes(&self.row.key);
        self.lost = match oldest.content {
            Content::Current => return,
            Content::Replaced(_) | Content::Empty => Some(self.row.versions.first().unwrap_or(&oldest).point()),
            Content::NoItems | Content::Deleted | Content::Held => Some(oldest.point()),
        };
    }

    fn set_value(&mut self, position: usize, value: Value<'_>) {
        let version = Arc::make_mut(&mut self.row.versions[position]);
        let before = version.bytes(&self.row.key);
        let stored = self.totals.key_uses.replace(version.stored_items(), value.encrypted);
        (version.content, version.flags) = (stored.map_or(Content::Empty, Content::Replaced), value.flags);
        let after = version.bytes(&self.row.key);
        self.totals.bytes = self.totals.bytes + after - before;
        self.row.bytes = self.row.bytes + after - before;
    }

    fn keep_newest(&mut self, count: u64) {
        while self.row.versions.len() as u64 > count {
            self.drop_oldest();
        }
    }

    /// Keeps the value that a write has taken from `old`.
    fn keep_replaced(&mut self, old: &Live<'_>) {
        let Some(value) = old.value else { return };
        match self.row.versions.last() {
            Some(last) if last.content == Content::Current => {}
            Some(last) if last.number >= old.modify_index => return,
            // The earlier values were a session's, and so are not lost.
            None if old.was_held && old.create_index < old.modify_index => {
                let (number, content) = (old.create_index, Content::Held);
                self.push(Version { number, is_first: true, content, ..Version::unrecorded(old) });
                self.push(Version::unrecorded(old));
            }
            _ => self.push(Version::unrecorded(old)),
        }
        self.set_value(self.row.versions.len() - 1, value);
    }

    /// Adds the version of a write, after the one that it replaces.
    fn append(&mut self, Write { at, old, content }: Write<'_>, author: &Arc<str>) {
        old.iter().for_each(|old| self.keep_replaced(old));
        let is_first = old.is_none_or(|old| old.value.is_none());
        self.push(Version { number: at.index, date: at.date, author: Arc::clone(author), is_first, content, flags: 0 });
    }
}

/// The versions of one store.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct History {
    table: Table<HistoryRow>,
    queue: OrdSet<(Place, Arc<str>)>,
    totals: Totals,
    losses: Losses,
    /// Empty in the history of variables.
    backlog: Backlog,
}

impl History {
    pub(in crate::state) fn key_uses(&self) -> &KeyUseCounts {
        &self.totals.key_uses
    }

    /// Changes a row, which need not exist before or afterwards.
    fn edit(&mut self, index: Index, key: &str, change: impl FnOnce(&mut Edit<'_>)) {
        let mut created = None;
        let row = match self.table.row_mut(key) {
            Some(row) => Arc::make_mut(row),
            None => {
                created.insert(HistoryRow { key: key.into(), versions: Vec::with_capacity(1), bytes: 0, queued: None })
            }
        };
        let mut edit = Edit { row, totals: &mut self.totals, lost: None };
        change(&mut edit);
        let Edit { row, lost, .. } = edit;
        let place = row.place();
        if !row.queued.zip(place).is_some_and(|(queued, place)| queued.0 == place.0 && queued.1 <= place.1) {
            row.enqueue(&mut self.queue, place);
        }
        match created {
            _ if place.is_none() => drop(self.table.remove(index, key)),
            Some(row) => self.table.put(index, Arc::clone(&row.key), Arc::new(row)),
            None => self.table.touch(index),
        }
        if let Some(point) = lost {
            self.losses.note(index, key, point);
        }
    }

    /// Records a write in the row with this key, during the entry `index`.
    fn record(&mut self, index: Index, key: &str, write: Write<'_>, terms: &VersionTerms) {
        self.edit(index, key, |edit| {
            // An entry that writes a variable twice makes one version.
            if edit.row.versions.last().is_none_or(|last| last.number < write.at.index) {
                edit.append(write, &terms.author);
            }
            edit.keep_newest(terms.limits.versions);
            // Such a version shows the loss by itself, and records a later one when it goes.
            let shows_loss = |oldest: &Arc<Version>| !oldest.is_first && oldest.content != Content::Current;
            if edit.lost.is_some() && edit.row.versions.first().is_some_and(shows_loss) {
                edit.lost = None;
            }
        });
    }

    /// Returns the date and the key of the first row whose oldest version is current, or is not, unless that date is
    /// after `latest`.
    fn first_in_queue(&mut self, is_current: bool, latest: i64) -> Option<(i64, Arc<str>)> {
        loop {
            let next = self.queue.get_next(&((is_current, i64::MIN), Arc::default()));
            let (queued, key) = next.filter(|(place, _)| *place <= (is_current, latest))?.clone();
            let place = self.table.row(&key)?.place();
            if place == Some(queued) {
                return Some((queued.1, key));
            }
            Arc::make_mut(self.table.row_mut(&key)?).enqueue(&mut self.queue, place);
        }
    }

    /// Returns the key of the row whose oldest version must go: because it ended at the date `expired` or before, or else
    /// because the history exceeds `bytes_max`.
    fn next_to_go(&mut self, bytes_max: u64, expired: i64) -> Option<Arc<str>> {
        let mut first = self.first_in_queue(false, expired);
        if first.is_none() && self.totals.bytes > bytes_max {
            let both = [false, true].map(|is_current| self.first_in_queue(is_current, i64::MAX));
            first = both.into_iter().flatten().min_by_key(|(since, _)| *since);
        }
        first.map(|(_, key)| key)
    }

    fn shrink(&mut self, index: Index, bytes_max: u64, expired: i64, most: usize) {
        for _ in 0..most {
            let Some(key) = self.next_to_go(bytes_max, expired) else { return };
            self.edit(index, &key, |edit| edit.drop_oldest());
        }
    }

    /// Applies `HistoryExpire` or `KvHistoryExpire`.
    pub(in crate::state) fn expire(&mut self, at: EntryPosition, bytes_max: u64, expired: i64) -> Applied {
        self.shrink(at.index, bytes_max, expired, EXPIRED_MAX);
        Applied::default()
    }

    /// Erases the versions at a path or under a prefix. A current version stays, since it holds nothing but its writer.
    pub(in crate::state) fn erase(
        &mut self,
        at: EntryPosition,
        namespace: &str,
        path: &str,
        is_prefix: bool,
    ) -> Applied {
        let rows = self.table.clone();
        let start = if namespace == "*" { String::new() } else { key_of(namespace, path) };
        let is_erased = |other: &str| if is_prefix { other.starts_with(path) } else { other == path };
        let mut applied = Applied::default();
        let under = rows.rows_under(&start, &start).take(if is_prefix { usize::MAX } else { 1 });
        for row in under.filter(|row| is_erased(row.name().1)) {
            let is_current = row.versions.last().is_some_and(|last| last.content == Content::Current);
            self.edit(at.index, &row.key, |edit| edit.keep_newest(is_current.into()));
            if !is_prefix {
                applied.touched.vars.push((namespace.into(), path.into()));
            }
        }
        applied
    }

    /// Applies `HistoryReseal` or `KvHistoryReseal`.
    pub(in crate::state) fn reencrypt(&mut self, items: &[ReencryptedVar]) -> Applied {
        for item in items {
            self.edit(Index(0), &key_of(&item.namespace, &item.path), |edit| {
                let is_meant =
                    |version: &Arc<Version>| version.number == item.modify_index && version.stored_items().is_some();
                if let Some(position) = edit.row.versions.iter().position(is_meant) {
                    let flags = edit.row.versions[position].flags;
                    edit.set_value(position, Value { encrypted: Some(&item.encrypted), flags });
                }
            });
        }
        Applied::default()
    }
}

impl State {
    fn history_of(&self, store: Store) -> &History {
        match store {
            Store::Variables => &self.history,
            Store::Keys => &self.key_history,
        }
    }

    fn history_mut(&mut self, store: Store) -> &mut History {
        match store {
            Store::Variables => &mut self.history,
            Store::Keys => &mut self.key_history,
        }
    }

    /// Returns the estimated memory of both histories, in bytes.
    pub(crate) fn history_bytes(&self) -> u64 {
        Store::ALL.into_iter().map(|store| self.history(store).bytes()).sum()
    }

    /// Returns the number of versions in both histories.
    pub(crate) fn version_count(&self) -> usize {
        Store::ALL.into_iter().map(|store| self.history(store).version_count()).sum()
    }
}
