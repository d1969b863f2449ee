//! Lock commands, and an index of the held locks by the time at which they are due for release.
//!
//! The lock itself is in its variable's row. Source: Nomad `nomad/variables_endpoint.go`. Rules: R8.3, R8.10.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::state::secret::conversion::Conversion;
use crate::state::secret::copies::Holder;
use crate::state::secret::same_secret_text;
use crate::state::table::EntryPosition;
use crate::state::table::Span;
use crate::state::var::table::{Vars, key_of};
use crate::state::var::{Var, VarLock};
use crate::state::{Applied, refused};
use crate::wire::entry::var::{LockName, ReencryptedVar};

/// Error text for releasing the lock of a variable that does not exist.
pub(super) const NO_VARIABLE: &str = "variable doesn't exist";
/// Error text for releasing the lock of a variable that is not locked.
pub(super) const NO_LOCK: &str = "variable doesn't hold a lock";

/// The held locks and the time at which each is due: its deadline plus its delay. Consul's sessions and lock delays
/// are indexed in the same way.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct Locks {
    by_key: OrdMap<Arc<str>, i64>,
    by_due: OrdSet<(i64, Arc<str>)>,
}

impl Locks {
    /// Records when the lock of a variable is due.
    pub(in crate::state) fn put(&mut self, key: Arc<str>, due: i64) {
        if let Some(before) = self.by_key.insert(Arc::clone(&key), due) {
            if before == due {
                return;
            }
            self.by_due.remove(&(before, Arc::clone(&key)));
        }
        self.by_due.insert((due, key));
    }

    /// Removes the lock of a variable from the index.
    pub(in crate::state) fn remove(&mut self, key: &str) {
        if let Some((key, due)) = self.by_key.remove_with_key(key) {
            self.by_due.remove(&(due, key));
        }
    }

    /// Returns the keys of the locked variables, in order.
    pub(in crate::state) fn keys(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_key.keys()
    }

    pub(super) fn keys_in<'a>(&'a self, span: &Span) -> impl Iterator<Item = &'a Arc<str>> + use<'a> {
        span.read(|range| self.by_key.range::<_, Arc<str>>(range)).map(|(key, _)| key)
    }

    /// Returns the keys with the times at which they are due, in key order.
    pub(in crate::state) fn all(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &i64)> {
        self.by_key.iter()
    }

    /// Returns the time at which a key is due, if it is in the index.
    pub(in crate::state) fn due_of(&self, key: &str) -> Option<i64> {
        self.by_key.get(key).copied()
    }

    /// Returns the number of held locks.
    pub(in crate::state) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns the earliest time at which a lock is due.
    pub(in crate::state) fn next_due(&self) -> Option<i64> {
        self.by_due.get_min().map(|(due, _)| *due)
    }

    /// Returns the keys of the locks that are due at `unix_nanos`, earliest first.
    pub(in crate::state) fn due(&self, unix_nanos: i64) -> impl Iterator<Item = &Arc<str>> {
        self.by_due.iter().take_while(move |(due, _)| *due <= unix_nanos).map(|(_, key)| key)
    }

    /// Panics unless exactly these are held.
    #[cfg(test)]
    pub(in crate::state) fn check_invariants(&self, locked: &[(String, i64)]) {
        let held: Vec<_> = self.by_key.iter().map(|(key, due)| (key.to_string(), *due)).collect();
        assert_eq!(held, locked);
        let by_due: OrdSet<_> = self.by_key.iter().map(|(key, due)| (*due, Arc::clone(key))).collect();
        assert_eq!(by_due, self.by_due);
    }
}

impl VarLock {
    /// Returns the log time at which the lock is due for release, in nanoseconds.
    pub(in crate::state) fn due(&self) -> i64 {
        self.deadline.saturating_add(self.delay.max(0))
    }

    /// Returns this lock with the digest of its ID, or `None` if it has that already.
    pub(in crate::state) fn converted(
        &self,
        conversion: &mut Conversion,
        holder: Option<Holder<'_>>,
    ) -> Option<Arc<VarLock>> {
        Some(Arc::new(VarLock { id: conversion.digest(&self.id, holder)?.into(), ..self.clone() }))
    }
}

impl Var {
    /// Returns whether the variable is locked with this lock ID.
    pub(super) fn is_locked_by(&self, lock_id: &str) -> bool {
        self.lock.as_ref().is_some_and(|lock| same_secret_text(lock_id, &lock.id))
    }

    /// Returns the name of the variable's lock, if it is locked.
    pub(in crate::state) fn lock_name(&self) -> Option<LockName> {
        let lock_id = self.lock.as_ref()?.id.to_string();
        Some(LockName { namespace: Arc::clone(&self.namespace), path: Arc::clone(&self.path), lock_id })
    }
}

impl Vars {
    /// Updates the lock index for the row with this key, which holds `lock`.
    pub(super) fn index_lock(&mut self, key: &str, lock: Option<&VarLock>) {
        match (lock, self.table.key(key)) {
            (Some(lock), Some(key)) => self.locks.put(Arc::clone(key), lock.due()),
            _ => self.locks.remove(key),
        }
    }

    /// Releases a variable's lock regardless of its holder. The items and ModifyTime do not change (as in Nomad 2.0.5).
    pub(in crate::state) fn unlock(
        &mut self,
        at: EntryPosition,
        key: &str,
        var: &Var,
        fence: u64,
        applied: &mut Applied,
    ) -> Arc<Var> {
        let row = Arc::new(Var { lock: None, fence, modify_index: at.index.0, ..var.clone() });
        self.index_lock(key, None);
        self.replace(at, key, Arc::clone(&row), applied);
        row
    }

    /// Applies Variables.RenewLock. Refusals have Nomad's error texts.
    ///
    /// A lock cannot be renewed after its deadline, although it stays held until its delay has passed.
    pub(in crate::state) fn renew(&mut self, at: EntryPosition, name: &LockName) -> Applied {
        let key = key_of(&name.namespace, &name.path);
        let Some(var) = self.table.row(&key) else { return refused("RPC Error:: 404,variable doesn't exist") };
        let Some(lock) = &var.lock else { return refused("RPC Error:: 409,variable doesn't hold a lock") };
        if !same_secret_text(&name.lock_id, &lock.id) || at.time_unix_nanos > lock.deadline {
            return refused("RPC Error:: 409,attempting to modify locked variable");
        }
        let deadline = at.time_unix_nanos.saturating_add(lock.ttl);
        let renewed = VarLock { deadline, graced: false, ..VarLock::clone(lock) };
        self.replace_lock(&key, Some(Arc::new(renewed)));
        Applied::default()
    }

    /// Releases the locks that are due. Skips any that has since been renewed, released or acquired by another holder.
    pub(in crate::state) fn expire(&mut self, at: EntryPosition, names: &[LockName]) -> Applied {
        let mut applied = Applied::default();
        for name in names {
            let key = key_of(&name.namespace, &name.path);
            let Some(var) = self.table.row(&key).cloned() else { continue };
            let is_due = var.lock.as_ref().is_some_and(|lock| lock.due() <= at.time_unix_nanos);
            if is_due && var.is_locked_by(&name.lock_id) {
                self.unlock(at, &key, &var, var.fence, &mut applied);
            }
        }
        applied
    }

    /// Gives every lock holder at least `grace` nanoseconds to find the new leader. A lock is extended only once
    /// between renewals, so that rapid leader changes cannot keep a dead holder's lock alive (R8.3).
    pub(in crate::state) fn grace(&mut self, at: EntryPosition, grace: i64) -> Applied {
        let least = at.time_unix_nanos.saturating_add(grace);
        let keys: Vec<Arc<str>> = self.locks.keys().cloned().collect();
        for key in keys {
            let lock = self.table.row(&key).and_then(|var| var.lock.as_ref());
            if let Some(lock) = lock.filter(|lock| !lock.graced && lock.deadline < least) {
                let graced = VarLock { deadline: least, graced: true, ..VarLock::clone(lock) };
                self.replace_lock(&key, Some(Arc::new(graced)));
            }
        }
        Applied::default()
    }

    /// Releases a lock immediately, regardless of its holder (R8.10).
    pub(in crate::state) fn break_lock(&mut self, at: EntryPosition, namespace: &str, path: &str) -> Applied {
        let key = key_of(namespace, path);
        let Some(var) = self.table.row(&key).cloned() else { return refused(NO_VARIABLE) };
        if var.lock.is_none() {
            return refused(NO_LOCK);
        }
        let mut applied = Applied::default();
        self.unlock(at, &key, &var, var.fence, &mut applied);
        applied
    }

    /// Replaces the items of variables with re-encrypted ones, skipping any variable that has been written since.
    /// Clients see no change.
    pub(in crate::state) fn reencrypt(&mut self, items: &[ReencryptedVar]) -> Applied {
        for item in items {
            let key = key_of(&item.namespace, &item.path);
            let Some(var) = self.table.row(&key).filter(|var| var.modify_index == item.modify_index) else { continue };
            let var = Arc::clone(var);
            let encrypted = self.key_uses.replace(var.encrypted.as_ref(), Some(&item.encrypted));
            self.replace_unseen(&key, Arc::new(Var { encrypted, ..without_items(&var) }));
        }
        Applied::default()
    }

    /// Replaces the IDs of the held locks with digests.
    pub(in crate::state) fn convert_secrets(&mut self, conversion: &mut Conversion) {
        for key in self.locks.keys().cloned().collect::<Vec<_>>() {
            let Some(var) = self.table.row(&key) else { continue };
            let holder = Holder::Lock(&var.namespace, &var.path);
            if let Some(lock) = var.lock.as_ref().and_then(|lock| lock.converted(conversion, Some(holder))) {
                self.replace_lock(&key, Some(lock));
            }
        }
    }

    /// Replaces a variable's lock without recording a change to the variable.
    pub(super) fn replace_lock(&mut self, key: &str, lock: Option<Arc<VarLock>>) {
        self.index_lock(key, lock.as_deref());
        if let Some(row) = self.table.row_mut(key) {
            Arc::make_mut(row).lock = lock;
        }
    }
}

/// Clones a variable without its items, which may be large.
pub(super) fn without_items(var: &Var) -> Var {
    Var {
        namespace: Arc::clone(&var.namespace),
        path: Arc::clone(&var.path),
        encrypted: None,
        lock: var.lock.clone(),
        ..*var
    }
}
