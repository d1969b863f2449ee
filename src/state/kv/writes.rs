//! Applies operations to keys.

use std::sync::Arc;

use crate::state::table::EntryPosition;
use crate::state::watch::WatchKey;
use crate::state::{Applied, ApplyResult};
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvOp, KvVerb, ReencryptedKey};

use super::{Kv, KvChange, KvRow, record_change};

/// Maximum number of keys that one session holds. It bounds the work at a session's end.
pub(super) const MAX_HELD_KEYS: usize = 1_024;
/// Number of keys from which the deletion of a prefix wakes all readers of keys instead of naming each key.
const NAMED_DELETIONS_MAX: usize = 256;

/// The reason why an operation was not applied.
pub(super) enum Failure {
    /// The operation's condition does not hold. Outside a transaction, the answer is `false`.
    Condition(String),
    /// The operation is an error also outside a transaction.
    Error(String),
}

impl Failure {
    pub(super) fn into_text(self) -> String {
        let (Failure::Condition(text) | Failure::Error(text)) = self;
        text
    }
}

/// Returns the failure of a condition, with a text that names the key.
fn unmet(action: &str, key: &str, why: &str) -> Failure {
    Failure::Condition(format!("failed to {action} key {key:?}, {why}"))
}

/// Checks the condition of an operation that changes nothing against its key.
pub(super) fn check(op: &KvOp, row: Option<&KvRow>) -> Result<(), Failure> {
    let why = match (op.verb, row) {
        (KvVerb::Get, None) => return Err(Failure::Condition(format!("key {:?} doesn't exist", op.key))),
        (KvVerb::CheckSession | KvVerb::CheckIndex, None) => "it doesn't exist",
        (KvVerb::CheckSession, Some(row)) if row.session.as_deref() != Some(op.session.as_str()) => {
            "the session does not hold it"
        }
        (KvVerb::CheckIndex, Some(row)) if row.modify_index != op.index => "index is stale",
        (KvVerb::CheckNotExists, Some(_)) => "it exists",
        _ => return Ok(()),
    };
    Err(unmet("check", &op.key, why))
}

impl Kv {
    /// Applies a command that writes keys.
    pub(in crate::state) fn apply_write(&mut self, at: EntryPosition, command: &Command) -> Applied {
        match command {
            Command::KvApply(op) => self.apply_one(at, op),
            Command::KvBatch { ops } => self.apply_batch(at, ops),
            Command::KvTxn { ops } => self.apply_all(at, ops),
            Command::KvTransact { ops } => self.transact(at, ops),
            Command::KvDeleteTree { op, permitted } => self.apply_delete_tree(at, op, permitted),
            _ => Applied::default(),
        }
    }

    /// Like [`Kv::apply_write`]. Also returns the changes, in their order.
    pub(in crate::state) fn apply_write_with_changes(
        &mut self,
        at: EntryPosition,
        command: &Command,
    ) -> (Applied, Vec<KvChange>) {
        self.changes = Some(Vec::with_capacity(command.write_count()));
        let applied = self.apply_write(at, command);
        (applied, self.changes.take().unwrap_or_default())
    }

    fn note(&mut self, at: EntryPosition, old: Option<Arc<KvRow>>, new: Option<Arc<KvRow>>) {
        if let Some(changes) = &mut self.changes {
            changes.push(KvChange { index: at.index, old, new });
        }
    }

    /// Applies `KvApply`.
    fn apply_one(&mut self, at: EntryPosition, op: &KvOp) -> Applied {
        let mut applied = Applied::default();
        applied.result = match self.operate(at, op, &mut applied) {
            Ok(()) => ApplyResult::Done,
            Err(Failure::Condition(_)) => ApplyResult::NoMatch,
            Err(Failure::Error(text)) => ApplyResult::Refused(text),
        };
        applied
    }

    /// Applies `KvDeleteTree`.
    fn apply_delete_tree(&mut self, at: EntryPosition, op: &KvOp, permitted: &[String]) -> Applied {
        let mut applied = Applied::default();
        if let Err(failure) = self.delete_tree(at, op, permitted, &mut applied) {
            applied.result = ApplyResult::Refused(failure.into_text());
        }
        applied
    }

    /// Applies one operation. Changes nothing if it fails.
    pub(super) fn operate(&mut self, at: EntryPosition, op: &KvOp, applied: &mut Applied) -> Result<(), Failure> {
        let old = self.keys.row(&op.key).cloned();
        let (index, holder) = old.as_ref().map_or((0, None), |row| (row.modify_index, row.session.clone()));
        let is_holder = holder.as_deref() == Some(op.session.as_str());
        let holder = match op.verb {
            KvVerb::Cas if index != op.index => return Err(unmet("set", &op.key, "index is stale")),
            KvVerb::Set | KvVerb::Cas => holder,
            KvVerb::Lock if is_holder => holder,
            KvVerb::Lock => Some(self.new_holder(at, op, holder.is_some())?),
            KvVerb::Unlock if is_holder => None,
            KvVerb::Unlock => return Err(unmet("unlock", &op.key, "lock isn't held, or is held by another session")),
            KvVerb::DeleteCas if old.is_some() && index != op.index => {
                return Err(unmet("delete", &op.key, "index is stale"));
            }
            KvVerb::Delete | KvVerb::DeleteCas => {
                if self.remove(at.index, &op.key).is_some() {
                    record_change(&op.key, applied);
                    self.note(at, old, None);
                }
                return Ok(());
            }
            KvVerb::DeleteTree => return self.delete_tree(at, op, &[], applied),
            KvVerb::CheckSession
            | KvVerb::CheckIndex
            | KvVerb::CheckNotExists
            | KvVerb::Get
            | KvVerb::GetTree
            | KvVerb::GetOrEmpty => return check(op, old.as_deref()),
        };
        if let Some(new) = self.write(at, op, old.as_deref(), holder, applied) {
            self.note(at, old, Some(new));
        }
        Ok(())
    }

    /// Returns the ID of the session that `op` names, if it may become the key's holder.
    fn new_holder(&self, at: EntryPosition, op: &KvOp, is_held: bool) -> Result<Arc<str>, Failure> {
        // Patroni recognizes the start of this text.
        let id = self.sessions.key(&op.session);
        let id = id.ok_or_else(|| Failure::Error(format!("invalid session {:?}", op.session)))?;
        if is_held {
            return Err(unmet("lock", &op.key, "lock is already held"));
        }
        if self.delays.due_of(&op.key).is_some_and(|until| at.time_unix_nanos < until) {
            return Err(unmet("lock", &op.key, "its lock delay has not passed"));
        }
        if self.held_count_of(id) >= MAX_HELD_KEYS {
            let text = format!("RPC Error:: 400,session {id} holds {MAX_HELD_KEYS} keys, which is the limit");
            return Err(Failure::Error(text));
        }
        Ok(Arc::clone(id))
    }

    /// Stores the value and the flags of `op` with this holder, unless the key is like that already. Returns the new row.
    fn write(
        &mut self,
        at: EntryPosition,
        op: &KvOp,
        old: Option<&KvRow>,
        session: Option<Arc<str>>,
        applied: &mut Applied,
    ) -> Option<Arc<KvRow>> {
        let has_value = |old: &KvRow| old.encrypted == op.encrypted || old.modify_index == op.same_at;
        if old.is_some_and(|old| old.flags == op.flags && old.session == session && has_value(old)) {
            return None;
        }
        let is_new_holder = session.is_some() && old.is_none_or(|old| old.session != session);
        let key = old.map_or(&op.key, |old| &old.key);
        let row = KvRow {
            key: Arc::clone(key),
            encrypted: op.encrypted.clone(),
            flags: op.flags,
            lock_index: old.map_or(0, |old| old.lock_index) + u64::from(is_new_holder),
            session,
            create_index: old.map_or(at.index.0, |old| old.create_index),
            modify_index: at.index.0,
        };
        record_change(key, applied);
        Some(self.store(at.index, old, row))
    }

    fn delete_tree(
        &mut self,
        at: EntryPosition,
        op: &KvOp,
        permitted: &[String],
        applied: &mut Applied,
    ) -> Result<(), Failure> {
        let rows: Vec<Arc<KvRow>> = self.under(&op.key, "").cloned().collect();
        // The handler has checked the keys that earlier operations of this entry create.
        let is_unchecked = |row: &Arc<KvRow>| {
            op.index < row.create_index
                && row.create_index < at.index.0
                && !permitted.iter().any(|prefix| row.key.starts_with(prefix.as_str()))
        };
        if op.index > 0 && rows.iter().any(is_unchecked) {
            let text = format!("a key under {:?} was created during the check of permissions: try again", op.key);
            return Err(Failure::Error(text));
        }
        // From the end, no entry of the table moves. The order of the tombstones decides which of them are folded.
        rows.iter().rev().for_each(|row| self.remove_row(at.index, row));
        for row in &rows {
            // Keys in one top-level folder need no more tombstones once its floor has risen.
            if !self.tombstones.add(&row.key, at.index) && op.key.contains('/') {
                break;
            }
        }
        if rows.len() > NAMED_DELETIONS_MAX {
            applied.touched.keys.push(WatchKey::all_kv());
        } else {
            rows.iter().for_each(|row| record_change(&row.key, applied));
        }
        rows.into_iter().for_each(|row| self.note(at, Some(row), None));
        Ok(())
    }

    /// Applies `KvReseal`, skipping any key that has been written since. Clients see no change.
    pub(in crate::state) fn reencrypt(&mut self, items: &[ReencryptedKey]) -> Applied {
        for item in items {
            self.reencrypted_to = Arc::clone(&item.key);
            let old = self.keys.row(&item.key).filter(|row| row.modify_index == item.modify_index).cloned();
            if let Some(old) = old {
                let row = KvRow { encrypted: Some(item.encrypted.clone()), ..KvRow::clone(&old) };
                self.store(self.keys.index(), Some(&old), row);
            }
        }
        Applied::default()
    }
}
