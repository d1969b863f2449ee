//! Exempts held locks from the floor that stands in for forgotten fences (`fences.rs`). Rule: R8.1.
//!
//! A floor refuses writers whose lock may have had a later holder. A lock that is still held has had none, so only a
//! fence that was *recorded* at the path refuses it. A new variable inherits the floor as its fence, to keep former
//! holders out. This table remembers the recorded fence of such variables.
//!
//! The table is unused until `FencesExemptHeld`, so that earlier entries and builds are unaffected.

use std::sync::Arc;

use imbl::OrdMap;

use crate::base::id::Index;
use crate::state::section::{Section, fields, tag};
use crate::state::var::Var;
use crate::state::var::fences::MAX_FENCES;
use crate::state::var::table::{Vars, key_of};
use crate::state::{Applied, State};
use crate::wire::entry::var::{VarOp, VarOpKind};
use crate::wire::entry::{Command, CommandTag};
use crate::wire::msgpack::{Msg, owned};

/// The data by which held locks pass a floor.
#[derive(Clone, Debug, Default)]
pub(super) struct Exemption {
    /// Index from which the exemption applies, or of the last restore since; 0 before it.
    index: Index,
    /// The recorded fence of each variable whose row has a higher, inherited one.
    recorded: OrdMap<Arc<str>, u64>,
    /// Number of held locks by fence. Derived from the rows.
    held: OrdMap<u64, usize>,
}

impl Exemption {
    fn applies(&self) -> bool {
        self.index != Index(0)
    }

    /// Updates the held fences for a row that is added or replaced.
    pub(super) fn change(&mut self, old: Option<&Var>, new: &Var) {
        if !self.applies() {
            return;
        }
        if let Some(old) = old.filter(|old| old.lock.is_some())
            && let Some(count @ 2..) = self.held.remove(&old.fence)
        {
            self.held.insert(old.fence, count - 1);
        }
        if new.lock.is_some() {
            *self.held.entry(new.fence).or_default() += 1;
        }
    }
}

impl Vars {
    /// Applies `FencesExemptHeld`.
    pub(in crate::state) fn exempt_held(&mut self, index: Index) -> Applied {
        if !self.exemption.applies() {
            self.exempt_from(index);
        }
        Applied::default()
    }

    fn exempt_from(&mut self, index: Index) {
        (self.exemption.index, self.exemption.held) = (index, OrdMap::new());
        for var in self.locks.keys().filter_map(|key| self.table.row(key)) {
            self.exemption.change(None, var);
        }
    }

    /// Returns the highest fence that is known to have been used at a path.
    fn recorded_fence(&self, key: &str) -> u64 {
        match self.table.row(key) {
            Some(var) => self.exemption.recorded.get(key).copied().unwrap_or(var.fence),
            None => self.fences.recorded(key),
        }
    }

    /// Returns the recorded fence of a path if its `fence` is only a floor, and held locks are exempt from that.
    pub(super) fn below_floor(&self, key: &str, fence: u64) -> Option<u64> {
        (fence > 0 && self.exemption.applies()).then(|| self.recorded_fence(key)).filter(|recorded| *recorded < fence)
    }

    pub(super) fn is_fence_held(&self, fence: u64) -> bool {
        self.exemption.held.contains_key(&fence)
    }

    /// Records the fence of a successful write to a path for which [`Vars::below_floor`] returned `recorded`.
    pub(super) fn record_fence(&mut self, key: &str, op: &VarOp, recorded: u64) {
        let fence = recorded.max(op.fence);
        let is_inherited =
            op.kind != VarOpKind::LockAcquire && self.table.row(key).is_some_and(|var| fence < var.fence);
        match self.table.key(key).filter(|_| is_inherited) {
            Some(key) => self.exemption.recorded.insert(Arc::clone(key), fence),
            None => self.exemption.recorded.remove(key),
        };
    }

    /// Runs `raise` on these variables of a snapshot, and notes which of their fences it has raised only to a floor.
    pub(super) fn keeping_recorded_fences(&mut self, current: &Vars, raise: impl FnOnce(&mut Vars)) {
        let saved = (self.exemption.applies() || current.exemption.applies()).then(|| self.clone());
        raise(self);
        let Some(saved) = saved else { return };
        let inherited = self.table.rows().filter(|var| var.fence > 0).filter_map(|var| {
            let key = self.table.key(&key_of(&var.namespace, &var.path))?;
            let recorded = saved.recorded_fence(key).max(current.recorded_fence(key));
            (recorded < var.fence).then(|| (Arc::clone(key), recorded))
        });
        self.exemption.recorded = inherited.collect();
    }
}

impl State {
    /// Returns whether `FencesExemptHeld` should precede this command, because it meets a floor or soon may.
    pub(crate) fn needs_fence_exemption(&self, command: &Command) -> bool {
        let (Command::VarApply(apply), fences) = (command, &self.vars.fences) else { return false };
        !self.vars.exemption.applies()
            && (fences.len() >= MAX_FENCES / 2 || apply.ops.iter().any(|op| fences.floor_of(&op.namespace) > 0))
    }
}

/// Snapshot section of the recorded fences, in the order of their variables.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::RECORDED_FENCES,
    name: "recorded fences",
    introduced_with: Some(CommandTag::FencesExemptHeld),
    index: |state| state.vars.exemption.index,
    rows: |state| {
        Box::new(
            state
                .vars
                .exemption
                .recorded
                .iter()
                .map(|(key, fence)| owned(|e| super::rows::encode_fence(key, *fence, e))),
        )
    },
    restore_row: |state, d| {
        let wrong = d.error("a recorded fence is of no variable, or out of order");
        let (key, fence) = fields(d, 2, |d| Ok((Arc::<str>::decode(d)?, d.u64()?)))?;
        let recorded = &mut state.vars.exemption.recorded;
        let is_next = recorded.get_max().is_none_or(|(last, _)| *last < key);
        recorded.insert(Arc::clone(state.vars.table.key(&key).filter(|_| is_next).ok_or(wrong)?), fence);
        Ok(())
    },
    restore_index: |state, index| state.vars.exempt_from(index),
    reconcile: |_, _, _| {},
    on_restore: |restored, current, index| {
        if current.vars.exemption.applies() {
            restored.vars.exemption.index = index;
        }
    },
    lower_indexes: |state, most| state.vars.exempt_from(most),
    listed_rows: |_| 0,
    nomad_rows: None,
};
