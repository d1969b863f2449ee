//! Permissions on Consul's routes, apart from those on keys. Only the checks here and in `keys.rs` obey Consul's
//! policies, so those grant nothing on any other route.
//!
//! A caller may have policies of both kinds, and then a grant of either is enough. Consul's default policy applies where
//! neither has a rule. `namespace` is always `consul.namespace`.

use std::sync::Arc;

use crate::state::acl::consul::{ConsulAcl, Need, Resource};

use super::{Acl, CompiledPolicy, DENY, Glob, JobCapability, Level, RuleSet, Rules};

impl Glob {
    /// Whether the rule takes precedence over the default policy, which ranks like a rule for `*` in the namespace.
    pub(super) fn overrides_default(&self, namespace: &str) -> bool {
        let is_narrow = || self.literal_bytes == namespace.len() || self.path.literal_bytes() > 0;
        self.literal_bytes > namespace.len() || (self.bits & DENY != 0 && is_narrow())
    }
}

impl RuleSet {
    pub(super) fn overrides_default(&self, namespace: &str, path: &str) -> bool {
        self.exact(namespace, path).is_some()
            || self.best_glob(namespace, path, |glob| glob.overrides_default(namespace)).is_some()
    }
}

impl Acl {
    /// Adds the permissions of Consul's policies.
    #[must_use]
    pub(crate) fn with_consul(mut self, consul: ConsulAcl) -> Acl {
        if !consul.policies.is_empty() || consul.allows_by_default {
            self.policies.push(Arc::new(Rules::of_consul(consul)));
        }
        self
    }

    pub(super) fn consul(&self) -> Option<&ConsulAcl> {
        self.policies.last()?.consul.as_ref()
    }

    /// Whether Consul's policies or its default policy apply to the caller.
    pub(crate) fn has_consul_rules(&self) -> bool {
        self.consul().is_some()
    }

    /// Whether the caller has one of holdfast's policies.
    pub(crate) fn has_own_policies(&self) -> bool {
        self.policies.iter().any(|rules| rules.consul.is_none())
    }

    /// Whether Consul's policies allow something. `is_overridden` tells whether a rule of holdfast's overrides the
    /// default policy.
    pub(super) fn consul_allows(
        &self,
        decide: impl FnOnce(&ConsulAcl) -> Option<bool>,
        is_overridden: impl FnOnce() -> bool,
    ) -> bool {
        self.consul().is_some_and(|it| decide(it).unwrap_or_else(|| it.allows_by_default && !is_overridden()))
    }

    fn consul_allows_on(&self, resource: Resource, node: &str, need: Need, own: fn(&CompiledPolicy) -> Level) -> bool {
        self.consul_allows(|it| it.decide(resource, node, need), || self.level(own) == Level::Deny)
    }

    fn consul_allows_service(&self, namespace: &str, name: &str, need: Need) -> bool {
        let is_overridden = || {
            let has_rule = |policy: &CompiledPolicy| {
                !policy.services.is_empty() && policy.services.overrides_default(namespace, &name.to_ascii_lowercase())
            };
            // Each of holdfast's rules for a service allows reading it.
            self.denies_namespace(namespace) || (need == Need::Write && self.policies_to_check().any(has_rule))
        };
        self.consul_allows(|it| it.decide(Resource::Service, name, need), is_overridden)
    }

    /// Whether a service may be read. Its instances in the catalog need [`Acl::reads_instance`].
    pub(crate) fn reads_consul_service(&self, namespace: &str, name: &str) -> bool {
        self.reads_service(namespace, name) || self.consul_allows_service(namespace, name, Need::Read)
    }

    /// Whether the instances of a service may be registered, changed and removed.
    pub(crate) fn writes_consul_service(&self, namespace: &str, name: &str) -> bool {
        self.publishes_service(namespace, name) || self.consul_allows_service(namespace, name, Need::Write)
    }

    /// Whether the catalog shows the instances that a service has on a node. Consul's policies must allow both names.
    pub(crate) fn reads_instance(&self, namespace: &str, service: &str, node: &str) -> bool {
        // A `node` block that denies hides no instance, so it does not override the default policy here.
        let reads_node =
            || self.node_read() || self.consul_allows(|it| it.decide(Resource::Node, node, Need::Read), || false);
        (self.consul_allows_service(namespace, service, Need::Read) && reads_node())
            || self.reads_service(namespace, service)
    }

    /// Whether every node and every service is certain to be readable.
    pub(crate) fn reads_whole_catalog(&self, namespace: &str) -> bool {
        let reads_all = |resource| {
            self.consul_allows(|it| it.decide_all_under(resource, "", Need::Read), || self.has_own_policies())
        };
        (self.node_read() || reads_all(Resource::Node))
            && (self.allows_jobs(namespace, JobCapability::ReadJob) || reads_all(Resource::Service))
    }

    /// Whether the node with this name and its checks may be read.
    pub(crate) fn reads_consul_node(&self, name: &str) -> bool {
        self.node_read() || self.consul_allows_on(Resource::Node, name, Need::Read, |policy| policy.node)
    }

    /// Whether the node with this name and its checks may be changed.
    pub(crate) fn writes_consul_node(&self, name: &str) -> bool {
        self.node_write() || self.consul_allows_on(Resource::Node, name, Need::Write, |policy| policy.node)
    }

    /// Whether the metrics of the agent with this name may be read from another machine.
    pub(crate) fn reads_consul_agent(&self, name: &str) -> bool {
        self.agent_read() || self.consul_allows_on(Resource::Agent, name, Need::Read, |policy| policy.agent)
    }

    /// Whether the agent with this name may be told from another machine to read its services again.
    pub(crate) fn writes_consul_agent(&self, name: &str) -> bool {
        self.agent_write() || self.consul_allows_on(Resource::Agent, name, Need::Write, |policy| policy.agent)
    }

    /// Whether Consul's policies allow removing every instance from a node, whatever the rules for services say.
    pub(crate) fn clears_consul_node(&self, name: &str) -> bool {
        self.consul_allows(|it| it.decide(Resource::Node, name, Need::Write), || self.has_own_policies())
    }

    /// Whether the prepared queries with this name may be read.
    pub(crate) fn reads_query(&self, name: &str) -> bool {
        self.operator_read() || self.consul_allows_on(Resource::Query, name, Need::Read, |policy| policy.operator)
    }

    /// Whether the prepared queries with this name may be changed.
    pub(crate) fn writes_query(&self, name: &str) -> bool {
        self.operator_write() || self.consul_allows_on(Resource::Query, name, Need::Write, |policy| policy.operator)
    }

    /// Whether the raft configuration may be read, which holdfast's own policies never allow.
    pub(crate) fn reads_consul_raft(&self) -> bool {
        let is_denied = || self.level(|policy| policy.operator) == Level::Deny;
        self.management || self.consul_allows(ConsulAcl::decide_operator, is_denied)
    }

    /// Whether Consul's policies allow its `force-leave` of a client, and a transfer of the leadership.
    pub(crate) fn writes_consul_operator(&self) -> bool {
        self.consul_allows(ConsulAcl::decide_force_leave, || self.has_own_policies())
    }

    /// Whether the rule `acl` allows writing Consul's ACLs, or `None` if it does not even allow reading them. The default
    /// policy does not apply.
    pub(crate) fn writes_consul_acls(&self) -> Option<bool> {
        self.consul().filter(|it| it.decide_acl(Need::Read) == Some(true))?.decide_acl(Need::Write)
    }

    /// Whether Consul's policies show the sessions of a node, whoever has created them.
    pub(crate) fn reads_sessions_of(&self, node: &str) -> bool {
        self.consul_allows_on(Resource::Session, node, Need::Read, |policy| policy.operator)
    }

    /// Whether Consul's policies allow creating sessions for a node.
    pub(crate) fn creates_sessions_of(&self, node: &str) -> bool {
        self.consul_allows(|it| it.decide(Resource::Session, node, Need::Write), || false)
    }

    /// Whether Consul's policies allow renewing and destroying the sessions of a node, whoever has created them. That
    /// releases or deletes their keys, so any rule of holdfast's that restricts a key overrides the default policy.
    pub(crate) fn writes_sessions_of(&self, namespace: &str, node: &str) -> bool {
        let decide = |it: &ConsulAcl| it.decide(Resource::Session, node, Need::Write);
        self.consul_allows(decide, || self.overrides_default_under(namespace, ""))
    }
}
