//! The variables table: queries, and the insertion, replacement and removal of rows.
//!
//! The commands are in `writes` and `locks`. Source: Nomad `nomad/state/state_store_variables.go`.
//!
//! **Invariants:** the lock index has exactly the held locks, with their due times; each keyring key is counted once
//! per variable that it encrypts; a namespace's usage is the sum of its rows; no existing variable has an entry among
//! the fences of deleted ones.

use std::cell::Cell;
use std::sync::Arc;

use imbl::OrdMap;

use crate::base::id::Index;
use crate::state::events::{Event, Payload, TOPIC_VARIABLE, VARIABLE_UPDATED};
use crate::state::table::{EntryPosition, Table};
use crate::state::table::{Span, SpanRows};
use crate::state::tombstones::Tombstones;
use crate::state::var::fences::Fences;
use crate::state::var::floor::Exemption;
use crate::state::var::locks::Locks;
use crate::state::var::usage::{UsageByNamespace, VarUsage};
use crate::state::var::{DueLock, Var};
use crate::state::{Applied, State};
use crate::wire::entry::var::EncryptedItems;

/// Variables, their locks' deadlines, and the fences of those that were removed.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct Vars {
    pub(in crate::state) table: Table<Var>,
    pub(in crate::state) locks: Locks,
    pub(in crate::state) fences: Fences,
    pub(in crate::state) key_uses: KeyUseCounts,
    pub(in crate::state) usage: UsageByNamespace,
    pub(super) exemption: Exemption,
    pub(super) deleted: Tombstones,
}

/// Number of variables encrypted under each keyring key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct KeyUseCounts {
    counts: OrdMap<Arc<str>, u64>,
}

impl KeyUseCounts {
    /// Counts another variable under a key. Returns the shared copy of the key's ID.
    pub(in crate::state) fn add(&mut self, id: &Arc<str>) -> Arc<str> {
        if let Some((known, count)) = self.counts.get_key_value_mut(&**id) {
            *count += 1;
            return Arc::clone(known);
        }
        self.counts.insert(Arc::clone(id), 1);
        Arc::clone(id)
    }

    /// Returns each key with its count.
    pub(in crate::state) fn all(&self) -> impl Iterator<Item = (&str, u64)> {
        self.counts.iter().map(|(key_id, count)| (&**key_id, *count))
    }

    /// Returns the sum of the counts of these keys.
    pub(in crate::state) fn total_under(&self, key_ids: &[&str]) -> usize {
        let counts = self.all().filter(|(key_id, _)| key_ids.contains(key_id)).map(|(_, count)| count);
        usize::try_from(counts.sum::<u64>()).unwrap_or(usize::MAX)
    }

    /// Returns the bytes to store when `new` replaces `old`, and updates the counts.
    pub(in crate::state) fn replace(
        &mut self,
        old: Option<&EncryptedItems>,
        new: Option<&EncryptedItems>,
    ) -> Option<EncryptedItems> {
        let key_id = match (old, new) {
            (Some(old), Some(new)) if old.key_id == new.key_id => Some(Arc::clone(&old.key_id)),
            _ => {
                if let Some(old) = old {
                    self.remove(&old.key_id);
                }
                new.map(|new| self.add(&new.key_id))
            }
        };
        let (key_id, new) = key_id.zip(new)?;
        Some(EncryptedItems { key_id, bytes: new.bytes.clone() })
    }

    /// Counts one variable fewer under a key.
    fn remove(&mut self, id: &str) {
        if let Some(count) = self.counts.get_mut(id) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(id);
            }
        }
    }
}

thread_local! {
    /// Per-thread buffer for building lookup keys without allocating.
    static KEY: Cell<String> = const { Cell::new(String::new()) };
}

/// Returns the key of a row. Namespaces and paths contain no NUL, so keys sort by namespace and then path.
pub(in crate::state) fn key_of(namespace: &str, path: &str) -> String {
    let mut key = String::with_capacity(namespace.len() + 1 + path.len());
    write_key(&mut key, namespace, path);
    key
}

fn write_key(key: &mut String, namespace: &str, path: &str) {
    key.push_str(namespace);
    key.push('\0');
    key.push_str(path);
}

/// Calls `work` with the key of a row, built in a reused buffer.
pub(in crate::state) fn with_key<T>(namespace: &str, path: &str, work: impl FnOnce(&str) -> T) -> T {
    let mut key = KEY.take();
    key.clear();
    write_key(&mut key, namespace, path);
    let done = work(&key);
    KEY.set(key);
    done
}

impl Vars {
    pub(in crate::state) fn row(&self, namespace: &str, path: &str) -> Option<&Arc<Var>> {
        with_key(namespace, path, |key| self.table.row(key))
    }

    /// Returns any variable in the namespace.
    pub(super) fn any_in(&self, namespace: &str) -> Option<&Arc<Var>> {
        let first = with_key(namespace, "", |key| self.table.rows_from(key).next());
        first.filter(|var| *var.namespace == *namespace)
    }

    /// Replaces an existing row without recording a change to the table.
    pub(super) fn replace_unseen(&mut self, key: &str, row: Arc<Var>) {
        if let Some(place) = self.table.row_mut(key) {
            self.usage.change(Some(place), Some(&row));
            self.exemption.change(Some(place), &row);
            *place = row;
        }
    }

    /// Replaces an existing row.
    pub(in crate::state) fn replace(&mut self, at: EntryPosition, key: &str, row: Arc<Var>, applied: &mut Applied) {
        record_change(&row, false, applied);
        self.replace_unseen(key, row);
        self.table.touch(at.index);
    }

    /// Adds a row.
    pub(in crate::state) fn insert(&mut self, at: EntryPosition, key: &str, row: Arc<Var>, applied: &mut Applied) {
        record_change(&row, false, applied);
        self.fences.forget(key);
        self.usage.change(None, Some(&row));
        self.exemption.change(None, &row);
        self.table.put(at.index, key.into(), row);
    }

    /// Removes a row that holds no lock; its fence stays.
    pub(in crate::state) fn remove(&mut self, at: EntryPosition, key: &str, fence: u64, applied: &mut Applied) {
        let kept = self.table.key(key).map(Arc::clone);
        let (Some(removed), Some(kept)) = (self.table.remove(at.index, key), kept) else { return };
        if let Some(encrypted) = &removed.encrypted {
            self.key_uses.remove(&encrypted.key_id);
        }
        self.usage.change(Some(&removed), None);
        self.deleted.add(Arc::clone(&kept), at.index);
        self.fences.keep(kept, fence);
        record_change(&removed, true, applied);
    }

    /// Discards the fences of a namespace's deleted variables.
    pub(in crate::state) fn forget_fences(&mut self, namespace: &str) -> Applied {
        self.fences.forget_all_of(namespace);
        Applied::default()
    }

    /// Caps every row's indexes at `most` and sets the table's index to it. Fences are kept: they may exceed the index
    /// of a later lock acquisition, which accounts for that.
    pub(in crate::state) fn lower_indexes(&mut self, most: Index) {
        self.deleted = Tombstones::after(most);
        self.table.lower(most, |var| {
            let (create_index, modify_index) = (var.create_index.min(most.0), var.modify_index.min(most.0));
            let is_low = (create_index, modify_index) == (var.create_index, var.modify_index);
            (!is_low).then(|| Var { create_index, modify_index, ..var.clone() })
        });
    }

    /// Panics unless all derived data matches the rows.
    #[cfg(test)]
    pub(in crate::state) fn check_invariants(&self) {
        let mut counts: OrdMap<Arc<str>, u64> = OrdMap::new();
        let mut locked = Vec::new();
        let mut used: OrdMap<Arc<str>, VarUsage> = OrdMap::new();
        for var in self.table.rows() {
            let key = key_of(&var.namespace, &var.path);
            assert_eq!(self.table.row(&key), Some(var));
            assert!(var.create_index <= var.modify_index && var.modify_index <= self.table.index().0);
            assert!(self.fences.all().all(|(removed, _)| *removed != *key));
            *used.entry(Arc::clone(&var.namespace)).or_default() += VarUsage::of(var);
            if let Some(encrypted) = &var.encrypted {
                *counts.entry(Arc::clone(&encrypted.key_id)).or_default() += 1;
            }
            if let Some(lock) = &var.lock {
                assert!(!lock.id.is_empty() && var.fence > 0);
                locked.push((key, lock.due()));
            }
        }
        assert_eq!(counts, self.key_uses.counts);
        assert_eq!(used, self.usage.by_namespace);
        self.locks.check_invariants(&locked);
        self.fences.check_invariants();
    }
}

/// Records a change to a variable for parked queries and event streams.
fn record_change(var: &Arc<Var>, deleted: bool, applied: &mut Applied) {
    applied.touched.vars.push((Arc::clone(&var.namespace), Arc::clone(&var.path)));
    applied.events.push(Event {
        topic: TOPIC_VARIABLE,
        kind: VARIABLE_UPDATED,
        key: Arc::clone(&var.path),
        filter_keys: Vec::new(),
        namespace: Arc::clone(&var.namespace),
        payload: Payload::Variable(Arc::clone(var), deleted),
    });
}

impl State {
    /// Returns the variable at a path.
    pub fn var(&self, namespace: &str, path: &str) -> Option<&Arc<Var>> {
        self.vars.row(namespace, path)
    }

    /// Returns the variables whose keys are in a span.
    pub(crate) fn vars_in(&self, span: &Span) -> SpanRows<'_, &Arc<Var>> {
        self.vars.table.rows_in(span)
    }

    /// Returns the variables ordered by namespace and path, starting at or after the given ones. The iterator runs to
    /// the end of the table: the caller must stop at the end of a namespace or prefix.
    pub(crate) fn vars_from<'a>(
        &'a self,
        namespace: &str,
        path: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Arc<Var>> + use<'a> {
        self.vars.table.rows_from(&key_of(namespace, path))
    }

    /// Returns whether more than `most` variables of a namespace have this path prefix.
    pub(crate) fn has_more_vars_under(&self, namespace: &str, prefix: &str, most: usize) -> bool {
        with_key(namespace, prefix, |prefix| self.vars.table.has_more_under(prefix, most))
    }

    /// Returns the number of variables.
    pub(crate) fn var_count(&self) -> usize {
        self.vars.table.len()
    }

    /// Returns the storage used by the variables of a namespace.
    pub(crate) fn used_by(&self, namespace: &str) -> VarUsage {
        self.vars.usage.by_namespace.get(namespace).copied().unwrap_or_default()
    }

    /// Returns the storage used by each namespace that has variables.
    pub(crate) fn used(&self) -> impl Iterator<Item = (&Arc<str>, VarUsage)> {
        self.vars.usage.by_namespace.iter().map(|(namespace, used)| (namespace, *used))
    }

    /// Returns the index of the last change to the variables table, or 0 if it was never written.
    pub(crate) fn vars_index(&self) -> Index {
        self.vars.table.index()
    }

    /// Returns whether the namespace has any variables.
    pub(crate) fn has_vars_in(&self, namespace: &str) -> bool {
        self.vars.any_in(namespace).is_some()
    }

    /// Returns the locked variables, ordered by namespace and path.
    pub(crate) fn locked_vars(&self) -> impl Iterator<Item = &Arc<Var>> {
        self.vars.locks.keys().filter_map(|key| self.vars.table.row(key))
    }

    /// Returns the locked variables whose keys are in a span.
    pub(crate) fn locked_vars_in<'a>(&'a self, span: &Span) -> impl Iterator<Item = &'a Arc<Var>> + use<'a> {
        self.vars.locks.keys_in(span).filter_map(|key| self.vars.table.row(key))
    }

    /// Returns the number of fences that are kept for removed variables.
    pub(crate) fn fence_count(&self) -> usize {
        self.vars.fences.len()
    }

    /// Returns the number of held locks.
    pub(crate) fn lock_count(&self) -> usize {
        self.vars.locks.len()
    }

    /// Returns the earliest log time at which a lock is due for release (its deadline plus its delay), in nanoseconds.
    pub(crate) fn next_lock_due(&self) -> Option<i64> {
        self.vars.locks.next_due()
    }

    /// Returns up to `most` locks that are due for release at `unix_nanos`, earliest first.
    pub(crate) fn locks_due(&self, unix_nanos: i64, most: usize) -> Vec<DueLock> {
        let due = self.vars.locks.due(unix_nanos).take(most);
        due.filter_map(|key| self.vars.table.row(key)?.lock_name()).collect()
    }

    /// Returns up to `most` variables that are encrypted under one of these keys, ordered by namespace and path.
    pub(crate) fn vars_under_keys(&self, key_ids: &[&str], most: usize) -> Vec<Arc<Var>> {
        let there = self.vars.key_uses.total_under(key_ids);
        let is_under =
            |var: &&Arc<Var>| var.encrypted.as_ref().is_some_and(|encrypted| key_ids.contains(&&*encrypted.key_id));
        // Stop once all of them are found, instead of scanning the rest of the table.
        self.vars.table.rows().filter(is_under).take(most.min(there)).cloned().collect()
    }

    /// Returns up to `most` variables that are encrypted under another key, ordered by namespace and path.
    #[cfg(test)]
    pub(crate) fn vars_not_under(&self, key_id: &str, most: usize) -> Vec<Arc<Var>> {
        let others: Vec<&str> =
            self.vars.key_uses.all().map(|(other, _)| other).filter(|other| *other != key_id).collect();
        self.vars_under_keys(&others, most)
    }
}
