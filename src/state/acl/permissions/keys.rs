//! Permissions on Consul's keys, which come from `keys` blocks and from Consul's policies.

use std::collections::BTreeSet;

use crate::state::acl::consul::{ConsulAcl, Need, Resource};

use super::{Acl, Blocks, DENY, Glob, VarCapability};

/// Maximum number of prefixes that [`Acl::permitted_prefixes`] examines.
const PREFIXES_MAX: usize = 64;

/// Returns what Consul's policies must grant. Neither they nor the default policy ever grant earlier values.
fn need_of(capability: VarCapability) -> Option<Need> {
    match capability {
        VarCapability::List | VarCapability::Read | VarCapability::LockRead => Some(Need::Read),
        VarCapability::Write | VarCapability::Destroy => Some(Need::Write),
        VarCapability::History => None,
    }
}

impl Acl {
    fn key_blocks(&self) -> Blocks {
        if self.variables_cover_keys { Blocks::KeysAndVariables } else { Blocks::Keys }
    }

    /// Returns the blocks that must all allow a capability. No `variables` block grants the earlier values of keys.
    fn blocks_for(&self, capability: VarCapability) -> impl Iterator<Item = Blocks> {
        let only_keys = self.variables_cover_keys && capability == VarCapability::History;
        only_keys.then_some(Blocks::Keys).into_iter().chain([self.key_blocks()])
    }

    fn key_globs_under(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = &Glob> {
        self.sets(self.key_blocks()).flat_map(move |set| set.globs_under(namespace, prefix))
    }

    /// Whether a capability on a key is allowed.
    pub(crate) fn allows_key(&self, namespace: &str, key: &str, capability: VarCapability) -> bool {
        self.own_policies_allow_key(namespace, key, capability) || self.consul_allows_key(namespace, key, capability)
    }

    /// Like [`Acl::allows_key`], for only Consul's policies.
    fn consul_allows_key(&self, namespace: &str, key: &str, capability: VarCapability) -> bool {
        let is_overridden = || {
            self.denies_namespace(namespace)
                || self.sets_to_check(self.key_blocks()).any(|set| set.overrides_default(namespace, key))
        };
        need_of(capability)
            .is_some_and(|need| self.consul_allows(|it| it.decide(Resource::Key, key, need), is_overridden))
    }

    fn own_policies_allow_key(&self, namespace: &str, key: &str, capability: VarCapability) -> bool {
        self.management || self.blocks_for(capability).all(|it| self.rules_allow(it, namespace, key, capability.bit()))
    }

    /// Like [`Acl::allows_key`], for what only holdfast derives from the permissions on existing keys: using the session
    /// that holds them, and deleting their prefix. Consul's policies have other rules for both.
    pub(crate) fn allows_through_key(&self, namespace: &str, key: &str, capability: VarCapability) -> bool {
        let has_only_default = |it: &ConsulAcl| !it.has_rules(Resource::Key) && !it.has_rules(Resource::Session);
        self.own_policies_allow_key(namespace, key, capability)
            || (self.consul().is_some_and(has_only_default) && self.consul_allows_key(namespace, key, capability))
    }

    /// Whether Consul's policies allow acquiring and releasing a key, which they do with any session.
    pub(crate) fn locks_with_any_session(&self, namespace: &str, key: &str) -> bool {
        let decide = |it: &ConsulAcl| it.decide(Resource::Key, key, Need::Write);
        self.consul_allows(decide, || self.overrides_default_under(namespace, ""))
    }

    /// Returns the result of [`Acl::allows_key`] for all keys that have this prefix, or `None` if it may depend on the
    /// key.
    pub(crate) fn allows_keys_under(&self, namespace: &str, prefix: &str, capability: VarCapability) -> Option<bool> {
        // A deny that loses among holdfast's rules may still override Consul's default policy.
        let denies_some = || {
            let mut globs = self.key_globs_under(namespace, prefix);
            globs.any(|glob| glob.bits & DENY != 0 && !glob.path.matches_all_under(prefix))
        };
        let is_uniform = self.is_uniform_under(self.key_blocks(), namespace, prefix)
            && self.consul().is_none_or(|it| it.is_uniform_under(Resource::Key, prefix) && !denies_some());
        is_uniform.then(|| self.allows_key(namespace, prefix, capability))
    }

    /// Whether a capability is certain to be allowed on all keys that can have this prefix.
    pub(crate) fn allows_all_keys_under(&self, namespace: &str, prefix: &str, capability: VarCapability) -> bool {
        let consul_allows = |need| {
            let decide = |it: &ConsulAcl| it.decide_all_under(Resource::Key, prefix, need);
            self.consul_allows(decide, || self.overrides_default_under(namespace, prefix))
        };
        self.own_policies_allow_all_under(namespace, prefix, capability)
            || need_of(capability).is_some_and(consul_allows)
    }

    fn own_policies_allow_all_under(&self, namespace: &str, prefix: &str, capability: VarCapability) -> bool {
        self.management
            || self.blocks_for(capability).all(|it| self.rules_allow_all_under(it, namespace, prefix, capability.bit()))
    }

    /// Returns longer prefixes than `prefix` under which holdfast's policies allow a capability on all keys, including
    /// future ones: `app/` for the rule `app/*`.
    pub(crate) fn permitted_prefixes(&self, namespace: &str, prefix: &str, capability: VarCapability) -> Vec<String> {
        let starts = self.key_globs_under(namespace, prefix).filter_map(|glob| Some(glob.path.split()?.0));
        let starts: BTreeSet<&str> = starts.filter(|start| start.len() > prefix.len()).take(PREFIXES_MAX).collect();
        let is_permitted = |start: &&str| self.own_policies_allow_all_under(namespace, start, capability);
        starts.into_iter().filter(is_permitted).map(Into::into).collect()
    }

    /// Whether any rule could allow something on a key.
    pub(crate) fn has_key_rules(&self, namespace: &str) -> bool {
        self.has_consul_rules() || self.has_rules_in(self.key_blocks(), namespace)
    }

    /// Whether a rule of holdfast's grants this capability on some key.
    pub(crate) fn allows_some_key(&self, namespace: &str, capability: VarCapability) -> bool {
        self.management || self.rules_allow_some(self.key_blocks(), namespace, capability.bit())
    }

    /// Whether a rule of holdfast's takes precedence over Consul's default policy for some key with this prefix.
    pub(super) fn overrides_default_under(&self, namespace: &str, prefix: &str) -> bool {
        self.denies_namespace(namespace)
            || self.sets(self.key_blocks()).any(|set| set.exact_under(namespace, prefix).next().is_some())
            || self.key_globs_under(namespace, prefix).any(|glob| glob.overrides_default(namespace))
    }
}
