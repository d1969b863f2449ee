//! Storage used by the variables of each namespace.

use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;

use imbl::OrdMap;

use crate::state::var::Var;
use crate::wire::entry::var::EncryptedItems;

/// Number and size of variables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VarUsage {
    /// Number of variables.
    pub variables: u64,
    /// Bytes of paths and of items as they are stored.
    pub bytes: u64,
}

impl VarUsage {
    /// Returns the usage of one variable.
    pub(crate) fn of(var: &Var) -> VarUsage {
        VarUsage::of_stored(&var.path, var.encrypted.as_ref())
    }

    /// Returns the usage of a variable or a Consul key with this name and these contents.
    pub(crate) fn of_stored(name: &str, encrypted: Option<&EncryptedItems>) -> VarUsage {
        VarUsage { variables: 1, bytes: (name.len() + encrypted.map_or(0, |encrypted| encrypted.bytes.0.len())) as u64 }
    }
}

impl AddAssign for VarUsage {
    fn add_assign(&mut self, more: VarUsage) {
        self.variables += more.variables;
        self.bytes += more.bytes;
    }
}

impl SubAssign for VarUsage {
    fn sub_assign(&mut self, less: VarUsage) {
        self.variables = self.variables.saturating_sub(less.variables);
        self.bytes = self.bytes.saturating_sub(less.bytes);
    }
}

/// Usage of each namespace that has variables.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct UsageByNamespace {
    pub(super) by_namespace: OrdMap<Arc<str>, VarUsage>,
}

impl UsageByNamespace {
    /// Accounts for a row that is added, removed or replaced.
    pub(in crate::state) fn change(&mut self, old: Option<&Var>, new: Option<&Var>) {
        let Some(namespace) = new.or(old).map(|var| &var.namespace) else { return };
        let (less, more) = (old.map(VarUsage::of).unwrap_or_default(), new.map(VarUsage::of).unwrap_or_default());
        if less == more {
            return;
        }
        let used = self.by_namespace.entry(Arc::clone(namespace)).or_default();
        *used += more;
        *used -= less;
        if used.variables == 0 {
            self.by_namespace.remove(namespace);
        }
    }
}
