//! Turns the writes to variables into versions.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::base::id::Index;
use crate::state::table::EntryPosition;
use crate::state::var::Var;
use crate::state::var::table::with_key;
use crate::state::{Applied, State};
use crate::wire::entry::history::{VersionTerms, Versioned};
use crate::wire::entry::var::{VarOp, VarOpKind};

use super::losses::Point;
use super::{Content, Live, Store, Write, trimmed_bytes};

/// Returns the content of the version that has left a variable like this.
pub(super) fn content_of(var: Option<&Var>) -> Content {
    match var {
        Some(var) if var.encrypted.is_some() => Content::Current,
        Some(_) => Content::NoItems,
        None => Content::Deleted,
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
        self.begin_losses(Store::Variables, at);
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
        match self.history.totals.versions {
            0 => self.vars.write_all(at, ops),
            _ => self.write_with_versions(at, ops, &VersionTerms::default()),
        }
    }

    fn write_with_versions(&mut self, at: EntryPosition, ops: &[VarOp], terms: &VersionTerms) -> Applied {
        let before: SmallVec<_, 1> = ops.iter().map(|op| self.var(&op.namespace, &op.path).cloned()).collect();
        let applied = self.vars.write_all(at, ops);
        if !applied.result.is_refusal() {
            for (op, old) in ops.iter().zip(before) {
                let content = content_of(self.vars.row(&op.namespace, &op.path).map(Arc::as_ref));
                let keeps_items =
                    op.kind == VarOpKind::LockRelease || (op.kind == VarOpKind::LockAcquire && op.keep_items);
                let had_items = old.as_ref().is_some_and(|old| old.encrypted.is_some());
                if (keeps_items && old.is_some()) || (!had_items && content != Content::Current) {
                    continue;
                }
                let write = Write { at: Point::of(at), old: old.as_deref().map(Live::of_var), content };
                with_key(&op.namespace, &op.path, |key| self.history.record(at.index, key, write, terms));
            }
        }
        applied
    }
}
