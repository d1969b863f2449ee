//! Quotas: limits on the shared resources that one namespace or one client address may use.

use smallvec::SmallVec;

use crate::state::State;
use crate::state::var::usage::VarUsage;
use crate::wire::entry::var::{VarOp, VarOpKind};

use super::answer::{HandlerError, coded};

/// The quotas; 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quotas {
    /// Maximum number of variables in a namespace.
    pub variables: u64,
    /// Maximum stored size of a namespace's variable paths and items, in bytes.
    pub variable_bytes: u64,
    /// Maximum number of new nodes that one client address may register per hour.
    pub new_nodes: u64,
}

impl Quotas {
    /// Returns the fraction of its quota that a namespace uses; 1 means all of it.
    pub fn taken(&self, used: VarUsage) -> f64 {
        let part = |used: u64, most: u64| if most == 0 { 0.0 } else { used as f64 / most as f64 };
        part(used.variables, self.variables).max(part(used.bytes, self.variable_bytes))
    }

    /// Succeeds if the writes keep each namespace within its quotas, or do not increase its usage.
    ///
    /// # Errors
    /// A message that names the namespace and the limit.
    pub(super) fn check(&self, ops: &[VarOp], state: &State) -> Result<(), HandlerError> {
        // A write that fits on top of the current usage need not look up the variable that it replaces.
        if let [op] = ops {
            let mut at_most = state.used_by(&op.namespace);
            at_most += written_by(op);
            if self.taken(at_most) < 1.0 {
                return Ok(());
            }
        }
        let mut namespaces: SmallVec<[(&str, VarUsage, VarUsage); 1]> = SmallVec::new();
        for op in ops {
            let stored = state.var(&op.namespace, &op.path);
            let known = namespaces.iter().position(|(namespace, ..)| *namespace == &*op.namespace);
            let place = known.unwrap_or(namespaces.len());
            if known.is_none() {
                namespaces.push((&op.namespace, VarUsage::default(), VarUsage::default()));
            }
            let Some((_, less, more)) = namespaces.get_mut(place) else { continue };
            let old = stored.map(|var| VarUsage::of(var)).unwrap_or_default();
            *less += old;
            *more += match op.kind {
                VarOpKind::Delete | VarOpKind::DeleteCas => VarUsage::default(),
                VarOpKind::LockRelease => old,
                VarOpKind::LockAcquire if op.keep_items && stored.is_some() => old,
                VarOpKind::Set | VarOpKind::Cas | VarOpKind::LockAcquire => written_by(op),
            };
        }
        for (namespace, less, more) in namespaces {
            let before = state.used_by(namespace);
            let after = |before: u64, less: u64, more: u64| before.saturating_add(more).saturating_sub(less);
            let variables = after(before.variables, less.variables, more.variables);
            let bytes = after(before.bytes, less.bytes, more.bytes);
            for (before, after, most, what, key) in [
                (before.variables, variables, self.variables, "variables", "limits.variables_per_namespace"),
                (before.bytes, bytes, self.variable_bytes, "bytes of variables", "limits.variable_bytes_per_namespace"),
            ] {
                if most > 0 && after > most && after > before {
                    let text = format_args!("namespace {namespace} may have {most} {what} ({key})");
                    return Err(coded(400, text));
                }
            }
        }
        Ok(())
    }
}

/// Returns the usage of the variable that a write stores.
fn written_by(op: &VarOp) -> VarUsage {
    let items = op.sealed.as_ref().map_or(0, |sealed| sealed.bytes.0.len());
    VarUsage { variables: 1, bytes: (op.path.len() + items) as u64 }
}
