//! Snapshot sections of the variables and of the fences of deleted variables.
//!
//! Rows include lock IDs, so a snapshot is as secret as the log.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{NomadRows, Section, fields, tag};
use crate::state::tombstones::Tombstones;
use crate::state::var::fences::MAX_FENCES;
use crate::state::var::table::{Vars, key_of};
use crate::state::var::{Var, VarLock};
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded, owned};

/// Number of fields in a variable's row.
pub(in crate::state) const VAR_FIELDS: usize = 9;

/// Variables in the order of namespace and path.
pub(in crate::state) const VARS: Section = Section {
    tag: tag::VARS,
    name: "variables",
    introduced_with: None,
    index: State::vars_index,
    rows: |state| Box::new(state.vars.table.rows().map(|var| owned(|e| encode_var(var, e)))),
    restore_row: |state, d| {
        let at = d.error("variables are out of order");
        let var = fields(d, VAR_FIELDS, decode_var)?;
        if state.vars.restore(var) { Ok(()) } else { Err(at) }
    },
    restore_index: |state, index| {
        state.vars.table.touch(index);
        state.vars.deleted = Tombstones::after(state.vars.table.index());
    },
    reconcile: |restored, current, restore| restored.vars.reconcile(&current.vars, restore),
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.vars.lower_indexes(most),
    listed_rows: State::var_count,
    nomad_rows: Some(NomadRows {
        position: 4,
        kind: 22,
        rows: |state| {
            let newest = state.signing_keys.newest_id();
            Box::new(state.vars.table.rows().map(move |var| owned(|e| encode_for_nomad(var, newest, e))))
        },
    }),
};

/// The global floor, then the namespace floors and the fences of deleted variables, ordered by namespace and path. This
/// table has no index.
pub(in crate::state) const FENCES: Section = Section {
    tag: tag::FENCES,
    name: "fences",
    introduced_with: None,
    index: |_| Index(0),
    rows: |state| {
        let fences = &state.vars.fences;
        let floor = (fences.floor() > 0).then(|| owned(|e| encode_fence("", fences.floor(), e)));
        Box::new(floor.into_iter().chain(fences.all().map(|(key, fence)| owned(|e| encode_fence(&key, fence, e)))))
    },
    restore_row: |state, d| {
        let at = d.error("a fence is not one of a removed variable, or out of order");
        let (key, fence) = fields(d, 2, |d| Ok((Arc::<str>::decode(d)?, d.u64()?)))?;
        if state.vars.restore_fence(key, fence) { Ok(()) } else { Err(at) }
    },
    restore_index: |_, _| {},
    reconcile: |_, _, _| {},
    on_restore: |_, _, _| {},
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};

impl Vars {
    /// Inserts a variable read from a snapshot. Returns `false` if it is out of order.
    fn restore(&mut self, var: Var) -> bool {
        let key = key_of(&var.namespace, &var.path);
        let last = self.table.last();
        if last.is_some_and(|(last, _)| **last >= *key) {
            return false;
        }
        // Share the strings of namespaces and key IDs between variables.
        let namespace = last.map(|(_, last)| &last.namespace).filter(|last| ***last == *var.namespace);
        let namespace = Arc::clone(namespace.unwrap_or(&var.namespace));
        let encrypted =
            var.encrypted.map(|encrypted| EncryptedItems { key_id: self.key_uses.add(&encrypted.key_id), ..encrypted });
        let lock = var.lock.clone();
        // A variable's own index may be below that of the table, which is restored apart.
        let index = Index(var.modify_index);
        let row = Arc::new(Var { namespace, encrypted, ..var });
        self.usage.change(None, Some(&row));
        self.table.put(index, key.as_str().into(), row);
        if lock.is_some() {
            self.index_lock(&key, lock.as_deref());
        }
        true
    }

    /// Inserts a fence or floor read from a snapshot. The global floor has an empty key, and a namespace floor an empty
    /// path. Returns `false` if the row is out of order or redundant.
    fn restore_fence(&mut self, key: Arc<str>, fence: u64) -> bool {
        if key.is_empty() {
            let is_first = self.fences.floor() == 0 && self.fences.len() == 0 && fence > 0;
            self.fences.raise_floor(fence);
            return is_first;
        }
        let is_next = self.fences.last_key().is_none_or(|last| *last < *key);
        if let Some(namespace) = key.strip_suffix('\0') {
            let is_needed = fence > self.fences.floor();
            self.fences.raise_floor_of(namespace, fence);
            return is_next && is_needed;
        }
        let is_needed = fence > self.fences.of(&key) && self.table.row(&key).is_none();
        let has_capacity = self.fences.len() < MAX_FENCES;
        self.fences.keep(key, fence);
        is_next && is_needed && has_capacity
    }
}

pub(super) fn encode_fence(key: &str, fence: u64, e: &mut Encoder) {
    e.array(2);
    e.str(key);
    e.u64(fence);
}

/// Encodes a variable with all its fields.
pub(in crate::state) fn encode_var(var: &Var, e: &mut Encoder) {
    e.array(VAR_FIELDS);
    e.str(&var.namespace);
    e.str(&var.path);
    var.encrypted.encode(e);
    match &var.lock {
        Some(lock) => encode_lock(lock, e),
        None => e.nil(),
    }
    e.u64(var.fence);
    e.u64(var.create_index);
    e.i64(var.create_time);
    e.u64(var.modify_index);
    e.i64(var.modify_time);
}

/// Reads what [`encode_var`] wrote, without the list around it.
pub(in crate::state) fn decode_var(d: &mut Decoder<'_>) -> Decoded<Var> {
    Ok(Var {
        namespace: Msg::decode(d)?,
        path: Msg::decode(d)?,
        encrypted: Msg::decode(d)?,
        lock: decode_lock(d)?,
        fence: d.u64()?,
        create_index: d.u64()?,
        create_time: d.i64()?,
        modify_index: d.u64()?,
        modify_time: d.i64()?,
    })
}

fn encode_lock(lock: &VarLock, e: &mut Encoder) {
    e.array(7);
    e.str(&lock.id);
    e.i64(lock.ttl);
    e.i64(lock.delay);
    e.str(&lock.owner);
    e.i64(lock.since);
    e.i64(lock.deadline);
    e.bool(lock.graced);
}

fn decode_lock(d: &mut Decoder<'_>) -> Decoded<Option<Arc<VarLock>>> {
    if d.nil()? {
        return Ok(None);
    }
    let lock = fields(d, 7, |d| {
        Ok(VarLock {
            id: Msg::decode(d)?,
            ttl: d.i64()?,
            delay: d.i64()?,
            owner: Msg::decode(d)?,
            since: d.i64()?,
            deadline: d.i64()?,
            graced: d.bool()?,
        })
    })?;
    Ok(Some(Arc::new(lock)))
}

/// Encodes a variable for Nomad's tools, without its items and without its lock, whose ID is a secret.
fn encode_for_nomad(var: &Var, newest: &str, e: &mut Encoder) {
    e.map(7);
    e.str("Namespace");
    e.str(&var.namespace);
    e.str("Path");
    e.str(&var.path);
    e.str("KeyID");
    e.str(var.encrypted.as_ref().map_or(newest, |encrypted| &encrypted.key_id));
    for (name, value) in [("CreateIndex", var.create_index), ("ModifyIndex", var.modify_index)] {
        e.str(name);
        e.u64(value);
    }
    for (name, value) in [("CreateTime", var.create_time), ("ModifyTime", var.modify_time)] {
        e.str(name);
        e.i64(value);
    }
}
