//! Writes to variables (Variables.Apply). Conditions are checked in the order of Nomad's `nomad/variables_endpoint.go`.
//!
//! Two things differ from Nomad 2.0.5: a write under a lock that is gone is refused, instead of storing a lock that
//! nothing would release; and a holder that acquires its lock again gets the full TTL again.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::state::table::EntryPosition;
use crate::state::var::locks::{NO_LOCK, NO_VARIABLE, without_items};
use crate::state::var::table::{Vars, with_key};
use crate::state::var::{Var, VarLock, VarOutcome};
use crate::state::watch::Touched;
use crate::state::{Applied, ApplyResult};
use crate::wire::entry::var::{VarOp, VarOpKind};

/// Highest fence that a write may carry. The values above it are left for lock acquisitions.
pub(super) const MAX_FENCE: u64 = 1 << 63;

/// A write, with the stored variable and fence at its path.
struct Write<'a> {
    at: EntryPosition,
    op: &'a VarOp,
    key: &'a str,
    stored: Option<Arc<Var>>,
    /// The highest fence seen at the path, the write's own included.
    fence: u64,
}

impl Vars {
    /// Applies all of the writes or none, and returns the outcome of each. Each write sees the earlier ones.
    pub(in crate::state) fn write_all(&mut self, at: EntryPosition, ops: &[VarOp]) -> Applied {
        let mut applied = Applied::default();
        // A write that is refused has changed nothing by itself.
        let before = (ops.len() > 1).then(|| self.clone());
        let mut outcomes: SmallVec<VarOutcome, 1> = ops.iter().map(|op| self.write(at, op, &mut applied)).collect();
        if !outcomes.iter().all(|outcome| matches!(outcome, VarOutcome::Ok(_))) {
            if let Some(before) = before {
                *self = before;
            }
            applied.touched = Touched::default();
            applied.events.clear();
            for outcome in outcomes.iter_mut().filter(|outcome| matches!(outcome, VarOutcome::Ok(_))) {
                *outcome = VarOutcome::Skipped;
            }
        }
        Applied { result: ApplyResult::Vars(outcomes), ..applied }
    }

    fn write(&mut self, at: EntryPosition, op: &VarOp, applied: &mut Applied) -> VarOutcome {
        if op.namespace.contains('\0') || op.path.contains('\0') {
            return VarOutcome::Refused("a namespace and a path have no NUL".into());
        }
        if op.fence > MAX_FENCE {
            return VarOutcome::Refused("fence is too high".into());
        }
        with_key(&op.namespace, &op.path, |key| self.write_at(at, op, key, applied))
    }

    fn write_at(&mut self, at: EntryPosition, op: &VarOp, key: &str, applied: &mut Applied) -> VarOutcome {
        let stored = self.table.row(key).cloned();
        let fence = stored.as_ref().map_or_else(|| self.fences.of(key), |var| var.fence);
        let recorded = self.below_floor(key, fence);
        let is_exempt = || recorded.is_some_and(|recorded| op.fence >= recorded) && self.is_fence_held(op.fence);
        // R8.1: a stale fence is reported before any other conflict.
        if op.fence > 0 && op.fence < fence && !is_exempt() {
            return VarOutcome::Conflict(stored);
        }
        let is_check = matches!(op.kind, VarOpKind::Cas | VarOpKind::DeleteCas);
        if is_check && op.check_index != stored.as_ref().map_or(0, |var| var.modify_index) {
            return VarOutcome::Conflict(stored);
        }
        let write = Write { at, op, key, stored, fence: fence.max(op.fence) };
        let outcome = match op.kind {
            VarOpKind::Set | VarOpKind::Cas => self.set(&write, applied),
            VarOpKind::Delete | VarOpKind::DeleteCas => self.delete(&write, applied),
            VarOpKind::LockAcquire => self.acquire(&write, applied),
            VarOpKind::LockRelease => self.release(&write, applied),
        };
        if let (Some(recorded), VarOutcome::Ok(_)) = (recorded, &outcome) {
            self.record_fence(key, op, recorded);
        }
        outcome
    }

    /// Writes the items. Writing a locked variable requires its lock ID.
    ///
    /// A lock ID for an unlocked variable is refused like a wrong one: the writer believes that it holds a lock that is
    /// gone. (Nomad stores it as a lock that nothing releases.)
    fn set(&mut self, write: &Write<'_>, applied: &mut Applied) -> VarOutcome {
        let lock = write.stored.as_ref().and_then(|var| var.lock.as_ref());
        let may_write = match (lock, &write.stored) {
            (Some(_), Some(var)) => var.is_locked_by(&write.op.lock_id),
            _ => write.op.lock_id.is_empty(),
        };
        if !may_write {
            return VarOutcome::Conflict(None);
        }
        let lock = lock.cloned();
        VarOutcome::Ok(Some(self.put(write, lock, write.fence, applied)))
    }

    /// Deletes a variable. Refused while it is locked, even for the holder.
    fn delete(&mut self, write: &Write<'_>, applied: &mut Applied) -> VarOutcome {
        match &write.stored {
            Some(var) if var.lock.is_some() => return VarOutcome::Conflict(None),
            Some(_) => self.remove(write.at, write.key, write.fence, applied),
            // Nothing visible changes, but writers with a lower fence are refused from here on.
            None => self.fences.keep(write.key.into(), write.fence),
        }
        VarOutcome::Ok(None)
    }

    /// Acquires a lock and replaces the items, unless `keep_items` is set. A holder that acquires its lock again keeps
    /// its fence and gets the full TTL again.
    fn acquire(&mut self, write: &Write<'_>, applied: &mut Applied) -> VarOutcome {
        let op = write.op;
        if op.lock_id.is_empty() {
            return VarOutcome::Refused("missing lock ID".into());
        }
        let held = write.stored.as_ref().and_then(|var| var.lock.as_ref());
        let is_mine = write.stored.as_ref().is_some_and(|var| var.is_locked_by(&op.lock_id));
        if held.is_some() && !is_mine {
            return VarOutcome::Conflict(None);
        }
        let lock = Arc::new(VarLock {
            id: held.map_or_else(|| op.lock_id.as_str().into(), |held| Arc::clone(&held.id)),
            ttl: op.ttl,
            delay: op.lock_delay,
            owner: op.owner.as_str().into(),
            since: held.map_or(write.at.date_unix_nanos, |held| held.since),
            deadline: write.at.time_unix_nanos.saturating_add(op.ttl),
            graced: false,
        });
        // The index is higher than every fence that a lock got; a write may have brought a higher one.
        let fence = if is_mine { write.fence } else { write.at.index.0.max(write.fence.saturating_add(1)) };
        let row = self.put(write, Some(Arc::clone(&lock)), fence, applied);
        self.index_lock(write.key, Some(&lock));
        VarOutcome::Ok(Some(row))
    }

    /// Releases a lock. The items and ModifyTime do not change (as in Nomad 2.0.5).
    fn release(&mut self, write: &Write<'_>, applied: &mut Applied) -> VarOutcome {
        let Some(var) = &write.stored else { return VarOutcome::Refused(NO_VARIABLE.into()) };
        if var.lock.is_none() {
            return VarOutcome::Refused(NO_LOCK.into());
        }
        if !var.is_locked_by(&write.op.lock_id) {
            return VarOutcome::Conflict(None);
        }
        VarOutcome::Ok(Some(self.unlock(write.at, write.key, var, write.fence, applied)))
    }

    /// Writes the row with the items, the lock and the fence given.
    fn put(&mut self, write: &Write<'_>, lock: Option<Arc<VarLock>>, fence: u64, applied: &mut Applied) -> Arc<Var> {
        let (index, now) = (write.at.index.0, write.at.date_unix_nanos);
        let Some(stored) = &write.stored else {
            // Variables of one namespace share its name.
            let namespace = self.any_in(&write.op.namespace).map_or(&write.op.namespace, |var| &var.namespace);
            let row = Var {
                namespace: Arc::clone(namespace),
                path: Arc::clone(&write.op.path),
                encrypted: None,
                lock,
                fence,
                create_index: index,
                create_time: now,
                modify_index: index,
                modify_time: now,
            };
            let encrypted = self.key_uses.replace(None, write.op.encrypted.as_ref());
            let row = Arc::new(Var { encrypted, ..row });
            self.insert(write.at, write.key, Arc::clone(&row), applied);
            return row;
        };
        let keeps = write.op.keep_items && write.op.kind == VarOpKind::LockAcquire;
        let encrypted = if keeps {
            stored.encrypted.clone()
        } else {
            self.key_uses.replace(stored.encrypted.as_ref(), write.op.encrypted.as_ref())
        };
        let row = Var { encrypted, lock, fence, modify_index: index, modify_time: now, ..without_items(stored) };
        let row = Arc::new(row);
        self.replace(write.at, write.key, Arc::clone(&row), applied);
        row
    }
}
