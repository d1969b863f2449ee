//! Quotas: limits on the shared resources that one namespace or one client address may use.

use smallvec::SmallVec;

use crate::config::Quotas;
use crate::state::State;
use crate::state::var::usage::VarUsage;
use crate::wire::class::{ErrorKind, with_status};
use crate::wire::entry::var::{VarOp, VarOpKind};

use super::ServerInfo;
use super::answer::HandlerError;

impl Quotas {
    /// Returns the fraction of its quota that a namespace uses; 1 means all of it.
    pub(crate) fn taken(&self, used: VarUsage) -> f64 {
        let part = |used: u64, most: u64| if most == 0 { 0.0 } else { used as f64 / most as f64 };
        part(used.variables, self.variables).max(part(used.bytes, self.variable_bytes))
    }

    /// Succeeds if the writes keep each namespace within its quotas, or do not increase its usage.
    ///
    /// # Errors
    /// A message that names the namespace and the limit.
    pub(super) fn check(&self, ops: &[VarOp], state: &State, server: &ServerInfo) -> Result<(), HandlerError> {
        // A write that fits on top of the current usage need not look up the variable that it replaces.
        if let [op] = ops {
            let mut at_most = used_in(server, state, &op.namespace);
            at_most += written_by(op);
            if self.taken(at_most) < 1.0 {
                return Ok(());
            }
        }
        let mut namespaces: SmallVec<(&str, VarUsage, VarUsage), 1> = SmallVec::new();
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
        namespaces
            .into_iter()
            .try_for_each(|(name, less, more)| self.check_change(name, used_in(server, state, name), less, more))
    }

    /// Succeeds if a namespace that uses `before` keeps its quotas, or does not grow, when `more` replaces `less`.
    pub(super) fn check_change(
        &self,
        namespace: &str,
        before: VarUsage,
        less: VarUsage,
        more: VarUsage,
    ) -> Result<(), HandlerError> {
        let mut after = before;
        after += more;
        after -= less;
        for (before, after, most, what, key) in [
            (before.variables, after.variables, self.variables, "variables", "limits.variables_per_namespace"),
            (
                before.bytes,
                after.bytes,
                self.variable_bytes,
                "bytes of variables",
                "limits.variable_bytes_per_namespace",
            ),
        ] {
            if most > 0 && after > most && after > before {
                let text = with_status(400, format_args!("namespace {namespace} may have {most} {what} ({key})"));
                return Err(HandlerError::new(ErrorKind::OverQuota, text));
            }
        }
        Ok(())
    }
}

/// Returns the storage that counts towards a namespace's quotas. For `consul.namespace`, that includes Consul's keys.
pub(crate) fn used_in(server: &ServerInfo, state: &State, namespace: &str) -> VarUsage {
    let mut used = state.used_by(namespace);
    if namespace == server.consul_namespace {
        used += state.kv_usage();
    }
    used
}

/// Returns the usage of the variable that a write stores.
fn written_by(op: &VarOp) -> VarUsage {
    VarUsage::of_stored(&op.path, op.encrypted.as_ref())
}
