//! Decides from the rules alone whether a capability covers every key under a prefix, including future ones.

use std::collections::{BTreeMap, BTreeSet};

use super::{Acl, Bits, Glob, VarCapability, has};

/// Maximum number of prefixes that [`Acl::permitted_prefixes`] examines.
const PREFIXES_MAX: usize = 64;

impl Acl {
    pub(super) fn globs_under<'a>(&'a self, namespace: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a Glob> {
        let globs = self.policies().flat_map(|policy| &policy.keys().globs);
        globs.filter(move |glob| glob.path.matches_any_under(prefix) && glob.namespace.matches(namespace))
    }

    /// Whether holdfast's policies are certain to allow a capability on all keys that have this prefix, by however many rules.
    pub(super) fn allows_all_under(&self, namespace: &str, prefix: &str, capability: VarCapability) -> bool {
        if self.management {
            return true;
        }
        let mut by_precedence: BTreeMap<_, (&Glob, Bits)> = BTreeMap::new();
        for glob in self.globs_under(namespace, prefix) {
            by_precedence.entry(glob.order()).or_insert((glob, 0)).1 |= glob.bits;
        }
        let mut granting = by_precedence.values().take_while(|(_, bits)| has(*bits, capability.bit()));
        let exact = self.policies().filter_map(|policy| policy.keys().exact.get(namespace)).flat_map(BTreeMap::keys);
        granting.any(|(glob, _)| glob.path.matches_all_under(prefix))
            && exact
                .filter(|path| path.starts_with(prefix))
                .all(|path| self.own_policies_allow_key(namespace, path, capability))
    }

    /// Returns longer prefixes than `prefix` for which [`Acl::allows_all_under`] holds: `app/` for the rule `app/*`.
    pub(crate) fn permitted_prefixes(&self, namespace: &str, prefix: &str, capability: VarCapability) -> Vec<String> {
        let starts = self.globs_under(namespace, prefix).filter_map(|glob| Some(glob.path.split()?.0));
        let starts: BTreeSet<&str> = starts.filter(|start| start.len() > prefix.len()).take(PREFIXES_MAX).collect();
        starts.into_iter().filter(|start| self.allows_all_under(namespace, start, capability)).map(Into::into).collect()
    }
}
