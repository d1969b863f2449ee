//! Permissions on Consul's keys, which come from the blocks `variables` and `keys` and from Consul's policies.

use std::ops::Bound;

use crate::state::acl::consul::{ConsulAcl, Need, Resource};

use super::{Acl, CompiledPolicy, VarCapability, has};

fn need_of(capability: VarCapability) -> Need {
    match capability {
        VarCapability::List | VarCapability::Read | VarCapability::LockRead | VarCapability::History => Need::Read,
        VarCapability::Write | VarCapability::Destroy => Need::Write,
    }
}

impl Acl {
    /// Whether a capability on a key is allowed.
    pub(crate) fn allows_key(&self, namespace: &str, key: &str, capability: VarCapability) -> bool {
        self.own_policies_allow_key(namespace, key, capability) || self.consul_allows_key(namespace, key, capability)
    }

    /// Like [`Acl::allows_key`], for only Consul's policies.
    fn consul_allows_key(&self, namespace: &str, key: &str, capability: VarCapability) -> bool {
        let is_overridden = || self.policies_to_check().any(|policy| policy.keys().overrides_default(namespace, key));
        self.consul_allows(|it| it.decide(Resource::Key, key, need_of(capability)), is_overridden)
    }

    pub(super) fn own_policies_allow_key(&self, namespace: &str, key: &str, capability: VarCapability) -> bool {
        self.management || has(self.effective_bits(CompiledPolicy::keys, namespace, key), capability.bit())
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
        let is_uniform = self.policies().all(|policy| policy.keys().is_uniform_under(namespace, prefix))
            && self.consul().is_none_or(|it| it.is_uniform_under(Resource::Key, prefix));
        is_uniform.then(|| self.allows_key(namespace, prefix, capability))
    }

    /// Whether a capability is certain to be allowed on all keys that can have this prefix.
    pub(crate) fn allows_all_keys_under(&self, namespace: &str, prefix: &str, capability: VarCapability) -> bool {
        let decide = |it: &ConsulAcl| it.decide_all_under(Resource::Key, prefix, need_of(capability));
        self.allows_all_under(namespace, prefix, capability)
            || self.consul_allows(decide, || self.overrides_default_under(namespace, prefix))
    }

    /// Whether any rule could allow something on a key.
    pub(crate) fn has_key_rules(&self, namespace: &str) -> bool {
        self.has_consul_rules() || self.has_rules_in(CompiledPolicy::keys, namespace)
    }

    /// Whether holdfast's policies have a rule for keys in the namespace, and some rule grants this capability.
    pub(crate) fn allows_some_key(&self, namespace: &str, capability: VarCapability) -> bool {
        let grants = |policy: &CompiledPolicy| policy.keys().all_bits().any(|bits| has(bits, capability.bit()));
        self.management || (self.has_rules_in(CompiledPolicy::keys, namespace) && self.policies().any(grants))
    }

    /// Whether a rule of holdfast's takes precedence over Consul's default policy for some key with this prefix.
    pub(super) fn overrides_default_under(&self, namespace: &str, prefix: &str) -> bool {
        let exact = self.policies().filter_map(|policy| policy.keys().exact.get(namespace));
        let mut first =
            exact.filter_map(|paths| paths.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).next());
        first.any(|(path, _)| path.starts_with(prefix))
            || self.globs_under(namespace, prefix).any(|glob| glob.overrides_default(namespace))
    }
}
