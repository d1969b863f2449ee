//! The history of variables: their latest versions, each with its writer.
//!
//! The items of the current version stay in the variable's row, and move here when a write replaces them. A version's
//! age counts from that write, so that an old value can still be brought back. All limits come from the entries.
//!
//! **Invariants:** a row has at least one version, in rising order, and only the last can be current; the queue has
//! exactly one place for each row, which is not behind the row's true place; the totals are the sums over all versions.

pub(crate) mod losses;
mod restore;
pub(in crate::state) mod rows;
mod trim;

use std::sync::Arc;

use imbl::OrdSet;
use smallvec::SmallVec;

use crate::base::id::Index;
use crate::state::table::{EntryPosition, Table};
use crate::state::table::{Span, SpanRows};
use crate::state::var::Var;
use crate::state::var::table::{KeyUseCounts, key_of, with_key};
use crate::state::{Applied, State};
use crate::wire::entry::history::{VersionTerms, Versioned};
use crate::wire::entry::var::{EncryptedItems, ReencryptedVar, VarOp, VarOpKind};

use self::losses::{Losses, Point};
pub(crate) use self::restore::RESTORE_AUTHOR;
pub(crate) use self::trim::trimmed_bytes;

// Both numbers decide which versions an entry removes, so other values need new commands.
/// Memory of a version beyond its texts and items, with its share of the row and of the queue, in bytes.
const VERSION_BYTES: u64 = 320;
/// Maximum number of versions that one `HistoryExpire` removes.
const EXPIRED_MAX: usize = 8192;

/// The items of a version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Content {
    /// The variable has the items now.
    Current,
    /// Items that a later version has replaced.
    Replaced(EncryptedItems),
    /// A lock operation has removed all items.
    NoItems,
    /// The variable was deleted.
    Deleted,
}

/// One write to a variable.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Version {
    /// API index of the write.
    pub(crate) number: u64,
    /// Nanoseconds since the Unix epoch.
    pub(crate) date: i64,
    /// Empty if the write made no version at its time.
    pub(crate) author: Arc<str>,
    /// Whether the variable is known to have had no items before.
    pub(crate) is_first: bool,
    pub(crate) content: Content,
}

impl Version {
    /// Returns the current version of a variable whose last write is not in the history.
    pub(crate) fn unrecorded(var: &Var) -> Version {
        Version {
            number: var.modify_index,
            date: var.modify_time,
            author: Arc::default(),
            is_first: var.create_index == var.modify_index,
            content: Content::Current,
        }
    }

    /// Returns the items that the history stores for this version.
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

/// The versions of one variable.
#[derive(Clone, Debug)]
pub(crate) struct VarHistory {
    key: Arc<str>,
    /// The oldest first.
    pub(crate) versions: Vec<Arc<Version>>,
    /// The memory of these versions.
    bytes: u64,
    /// The row's place in the queue. A write that only moves the true place back leaves this one, which is far cheaper.
    queued: Option<Place>,
}

/// A row's place in the order of age: whether its oldest version is current, and the date from which that version ages.
type Place = (bool, i64);

impl VarHistory {
    /// Returns the variable's namespace and path.
    pub(crate) fn name(&self) -> (&str, &str) {
        self.key.split_once('\0').unwrap_or_default()
    }

    fn place(&self) -> Option<Place> {
        let oldest = self.versions.first()?;
        Some((oldest.content == Content::Current, self.versions.get(1).unwrap_or(oldest).date))
    }

    /// Moves the row to a place in the queue, or out of it.
    fn enqueue(&mut self, queue: &mut OrdSet<(Place, Arc<str>)>, place: Option<Place>) {
        if let Some(old) = std::mem::replace(&mut self.queued, place) {
            queue.remove(&(old, Arc::clone(&self.key)));
        }
        queue.extend(place.map(|place| (place, Arc::clone(&self.key))));
    }
}

/// A variable's items at an earlier index, as far as the history tells.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Past<'a> {
    /// No write has changed them since.
    AsNow,
    /// The variable did not exist, or had no items.
    Absent,
    Items(&'a EncryptedItems),
    /// The variable had items that are no longer kept.
    Lost,
}

#[derive(Clone, Debug, Default)]
struct Totals {
    versions: usize,
    bytes: u64,
    key_uses: KeyUseCounts,
}

/// A row that is being changed, and the totals that follow its changes.
struct Edit<'a> {
    row: &'a mut VarHistory,
    totals: &'a mut Totals,
    /// The point before which the change has made the variable's past unknown.
    lost: Option<Point>,
}

impl Edit<'_> {
    fn insert(&mut self, position: usize, mut version: Version) {
        if let Content::Replaced(items) = &mut version.content {
            items.key_id = self.totals.key_uses.add(&items.key_id);
        }
        // Most variables have one writer, whose name is then in memory once.
        if let Some(last) = self.row.versions.last().filter(|last| last.author == version.author) {
            version.author = Arc::clone(&last.author);
        }
        self.totals.versions += 1;
        self.totals.bytes += version.bytes(&self.row.key);
        self.row.bytes += version.bytes(&self.row.key);
        self.row.versions.insert(position, Arc::new(version));
    }

    fn push(&mut self, version: Version) {
        self.insert(self.row.versions.len(), version);
    }

    fn remove(&mut self, position: usize) -> Arc<Version> {
        let version = self.row.versions.remove(position);
        self.totals.key_uses.replace(version.stored_items(), None);
        self.totals.versions -= 1;
        self.totals.bytes -= version.bytes(&self.row.key);
        self.row.bytes -= version.bytes(&self.row.key);
        version
    }

    fn drop_oldest(&mut self) {
        let oldest = self.remove(0);
        self.lost = match oldest.content {
            Content::Current => return,
            Content::Replaced(_) => Some(self.row.versions.first().unwrap_or(&oldest).point()),
            Content::NoItems | Content::Deleted => Some(oldest.point()),
        };
    }

    fn set_content(&mut self, position: usize, content: Content) {
        let version = Arc::unwrap_or_clone(self.remove(position));
        self.insert(position, Version { content, ..version });
    }

    fn keep_newest(&mut self, count: u64) {
        while self.row.versions.len() as u64 > count {
            self.drop_oldest();
        }
    }

    /// Keeps the items that a write has taken from `old`.
    fn keep_replaced(&mut self, old: &Var, items: &EncryptedItems) {
        let content = Content::Replaced(items.clone());
        match self.row.versions.last() {
            Some(last) if last.content == Content::Current => self.set_content(self.row.versions.len() - 1, content),
            Some(last) if last.number >= old.modify_index => {}
            _ => self.push(Version { content, ..Version::unrecorded(old) }),
        }
    }
}

/// The versions of all variables.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct History {
    table: Table<VarHistory>,
    queue: OrdSet<(Place, Arc<str>)>,
    totals: Totals,
    pub(in crate::state) losses: Losses,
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
                created.insert(VarHistory { key: key.into(), versions: Vec::with_capacity(1), bytes: 0, queued: None })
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

    /// Records that a write has changed a variable from `old` to `new`.
    fn record(&mut self, at: EntryPosition, op: &VarOp, [old, new]: [Option<&Var>; 2], terms: &VersionTerms) {
        let replaced = old.and_then(|old| Some((old, old.encrypted.as_ref()?)));
        let content = match new {
            Some(new) if new.encrypted.is_some() => Content::Current,
            Some(_) => Content::NoItems,
            None => Content::Deleted,
        };
        let keeps_items = op.kind == VarOpKind::LockRelease || (op.kind == VarOpKind::LockAcquire && op.keep_items);
        if (keeps_items && old.is_some()) || (replaced.is_none() && content != Content::Current) {
            return;
        }
        let (number, date, author) = (at.index.0, at.date_unix_nanos, Arc::clone(&terms.author));
        with_key(&op.namespace, &op.path, |key| {
            self.edit(at.index, key, |edit| {
                // An entry that writes a variable twice makes one version.
                if edit.row.versions.last().is_none_or(|last| last.number < number) {
                    replaced.into_iter().for_each(|(old, items)| edit.keep_replaced(old, items));
                    edit.push(Version { number, date, author, is_first: replaced.is_none(), content });
                }
                edit.keep_newest(terms.limits.versions);
                // Such a version shows the loss by itself, and records a later one when it goes.
                let shows_loss = |oldest: &Arc<Version>| !oldest.is_first && oldest.content != Content::Current;
                if edit.lost.is_some() && edit.row.versions.first().is_some_and(shows_loss) {
                    edit.lost = None;
                }
            });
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

    /// Applies `HistoryExpire`.
    pub(in crate::state) fn expire(&mut self, at: EntryPosition, bytes_max: u64, expired: i64) -> Applied {
        self.shrink(at.index, bytes_max, expired, EXPIRED_MAX);
        Applied::default()
    }

    /// Applies `HistoryErase`. A current version stays, since it holds nothing but its writer.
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

    /// Applies `HistoryReseal`.
    pub(in crate::state) fn reencrypt(&mut self, items: &[ReencryptedVar]) -> Applied {
        for item in items {
            self.edit(Index(0), &key_of(&item.namespace, &item.path), |edit| {
                let is_meant =
                    |version: &Arc<Version>| version.number == item.modify_index && version.stored_items().is_some();
                if let Some(position) = edit.row.versions.iter().position(is_meant) {
                    edit.set_content(position, Content::Replaced(item.encrypted.clone()));
                }
            });
        }
        Applied::default()
    }
}

impl State {
    /// Applies `Versioned`.
    pub(in crate::state) fn apply_versioned(&mut self, at: EntryPosition, versioned: &Versioned) -> Applied {
        let (applied, bytes_max) = self.write_versioned(at, versioned);
        self.history.shrink(at.index, bytes_max, i64::MIN, usize::MAX);
        applied
    }

    /// Applies `VersionedFairly`.
    pub(in crate::state) fn apply_versioned_fairly(&mut self, at: EntryPosition, versioned: &Versioned) -> Applied {
        self.begin_losses(at);
        let (applied, bytes_max) = self.write_versioned(at, versioned);
        // A deletion frees the memory that its versions take, so the leader's next limit will be higher.
        let is_deletion = |op: &VarOp| matches!(op.kind, VarOpKind::Delete | VarOpKind::DeleteCas);
        if self.history.totals.bytes > bytes_max && !versioned.ops().iter().all(is_deletion) {
            self.history.trim(at, trimmed_bytes(bytes_max));
        }
        applied
    }

    /// Also returns the size to which the write must keep the history: it makes room for its own versions, and leaves
    /// the rest of a lowered limit to the leader.
    fn write_versioned(&mut self, at: EntryPosition, versioned: &Versioned) -> (Applied, u64) {
        // From the first such entry on, the state says that a server must know this command.
        if self.history.table.index() == Index(0) {
            self.history.table.touch(at.index);
        }
        let bytes_max = versioned.terms.limits.bytes.max(self.history.totals.bytes);
        (self.write_with_versions(at, versioned.ops(), &versioned.terms), bytes_max)
    }

    /// Applies `VarApply`.
    ///
    /// The state has versions at this point only if the leader keeps no history, and they are not erased yet or a restore
    /// has just brought them. The written variables then lose their versions, because the history would otherwise ascribe
    /// the new items to the previous writer.
    pub(in crate::state) fn apply_unversioned(&mut self, at: EntryPosition, ops: &[VarOp]) -> Applied {
        self.history.losses.note_everywhere(at);
        match self.version_count() {
            0 => self.vars.write_all(at, ops),
            _ => self.write_with_versions(at, ops, &VersionTerms::default()),
        }
    }

    fn write_with_versions(&mut self, at: EntryPosition, ops: &[VarOp], terms: &VersionTerms) -> Applied {
        let before: SmallVec<_, 1> = ops.iter().map(|op| self.var(&op.namespace, &op.path).cloned()).collect();
        let applied = self.vars.write_all(at, ops);
        if !applied.result.is_refusal() {
            for (op, old) in ops.iter().zip(before) {
                let new = self.vars.row(&op.namespace, &op.path);
                self.history.record(at, op, [old.as_deref(), new.map(Arc::as_ref)], terms);
            }
        }
        applied
    }

    /// Returns what a variable was at an index. That is certain only from [`State::history_known_from`] on.
    pub(crate) fn var_at(&self, namespace: &str, path: &str, index: u64) -> Past<'_> {
        let versions = self.var_versions(namespace, path);
        match (versions.iter().rfind(|version| version.number <= index), versions.first()) {
            (Some(version), _) => match &version.content {
                Content::Current => Past::AsNow,
                Content::Replaced(items) => Past::Items(items),
                Content::NoItems | Content::Deleted => Past::Absent,
            },
            (None, Some(oldest)) if oldest.is_first => Past::Absent,
            (None, Some(_)) => Past::Lost,
            (None, None) if self.var(namespace, path).is_some_and(|var| var.create_index > index) => Past::Absent,
            (None, None) => Past::AsNow,
        }
    }

    /// Returns the recorded versions of a variable, the oldest first.
    pub(crate) fn var_versions(&self, namespace: &str, path: &str) -> &[Arc<Version>] {
        with_key(namespace, path, |key| self.history.table.row(key)).map_or(&[], |row| &row.versions)
    }

    /// Returns the histories whose keys are in a span.
    pub(crate) fn histories_in(&self, span: &Span) -> SpanRows<'_, &Arc<VarHistory>> {
        self.history.table.rows_in(span)
    }

    /// Returns the histories in the order of namespace and path, starting at or after the given ones.
    pub(crate) fn histories_from<'a>(
        &'a self,
        namespace: &str,
        path: &str,
    ) -> impl Iterator<Item = &'a VarHistory> + use<'a> {
        self.history.table.rows_from(&key_of(namespace, path)).map(Arc::as_ref)
    }

    /// Returns the versions whose items are encrypted under one of these keys, each with its history.
    pub(crate) fn versions_under_keys<'a>(
        &'a self,
        key_ids: &'a [&str],
    ) -> impl Iterator<Item = (&'a VarHistory, &'a Version)> {
        let all = self.histories_from("", "").flat_map(|row| row.versions.iter().map(move |version| (row, &**version)));
        let is_under = |items: &EncryptedItems| key_ids.contains(&&*items.key_id);
        all.filter(move |(_, version)| version.stored_items().is_some_and(is_under))
            .take(self.history.key_uses().total_under(key_ids))
    }

    /// Returns the index of the last change to the history, or 0 if it has not begun.
    pub(crate) fn history_index(&self) -> Index {
        self.history.table.index()
    }

    /// Returns the estimated memory of the history, in bytes.
    pub(crate) fn history_bytes(&self) -> u64 {
        self.history.totals.bytes
    }

    /// Returns the number of versions in the history.
    pub(crate) fn version_count(&self) -> usize {
        self.history.totals.versions
    }

    /// Returns a date before which no version that is still kept ceased to be current. `HistoryExpire` moves it past its
    /// own date.
    pub(crate) fn oldest_version_end(&self) -> Option<i64> {
        self.history.queue.get_min().and_then(|((is_current, since), _)| (!is_current).then_some(*since))
    }
}
