//! The permissions that handlers check. For a call from another site, two sets of rules must both allow an action.
//!
//! The two are never merged, because the precedence of their rules would then give results that neither has.

use crate::state::acl::rules::{Acl, JobCapability, OperatorCapability, VarCapability};
use crate::wire::body::registration::OwnRule;

/// A caller's permissions.
#[derive(Clone, Debug)]
pub(in crate::api) struct CallerAcl {
    /// Whether everything is allowed.
    pub(in crate::api) management: bool,
    own: Acl,
    /// The grant of the link that the call has crossed.
    grant: Option<Box<Acl>>,
}

impl From<Acl> for CallerAcl {
    fn from(own: Acl) -> CallerAcl {
        CallerAcl { management: own.management, own, grant: None }
    }
}

/// Defines the checks of [`Acl`] that the caller's own rules and the grant must both pass.
macro_rules! both {
    ($($name:ident($($argument:ident: $kind:ty),*);)*) => {$(
        #[inline]
        pub(in crate::api) fn $name(&self, $($argument: $kind),*) -> bool {
            self.grant.as_ref().is_none_or(|grant| grant.$name($($argument),*)) && self.own.$name($($argument),*)
        }
    )*};
}

impl CallerAcl {
    /// Returns the permissions that both `own` and `grant` give.
    pub(super) fn within(own: Acl, grant: Acl) -> CallerAcl {
        CallerAcl { management: own.management && grant.management, own, grant: Some(Box::new(grant)) }
    }

    both! {
        agent_read();
        agent_write();
        allows_all_keys_under(namespace: &str, prefix: &str, capability: VarCapability);
        allows_jobs(namespace: &str, capability: JobCapability);
        allows_key(namespace: &str, key: &str, capability: VarCapability);
        allows_some_jobs(capability: JobCapability);
        allows_some_key(namespace: &str, capability: VarCapability);
        allows_some_variable(namespace: &str);
        allows_through_key(namespace: &str, key: &str, capability: VarCapability);
        allows_variable(namespace: &str, path: &str, capability: VarCapability);
        clears_consul_node(name: &str);
        creates_sessions_of(node: &str);
        deletes_node_pool(name: &str);
        has_key_rules(namespace: &str);
        has_variable_rules(namespace: &str);
        locks_with_any_session(namespace: &str, key: &str);
        node_read();
        node_write();
        operator(capability: OperatorCapability);
        operator_read();
        operator_write();
        publishes_service(namespace: &str, name: &str);
        reads_consul_agent(name: &str);
        reads_consul_node(name: &str);
        reads_consul_raft();
        reads_consul_service(namespace: &str, name: &str);
        reads_instance(namespace: &str, service: &str, node: &str);
        reads_node_pool(name: &str);
        reads_query(name: &str);
        reads_service(namespace: &str, name: &str);
        reads_sessions_of(node: &str);
        reads_whole_catalog(namespace: &str);
        sees_namespace(namespace: &str);
        writes_consul_agent(name: &str);
        writes_consul_node(name: &str);
        writes_consul_operator();
        writes_consul_service(namespace: &str, name: &str);
        writes_node_pool(name: &str);
        writes_query(name: &str);
        writes_sessions_of(namespace: &str, node: &str);
    }

    /// See [`Acl::allows_keys_under`].
    pub(in crate::api) fn allows_keys_under(&self, namespace: &str, prefix: &str, it: VarCapability) -> Option<bool> {
        self.uniform(|acl| acl.allows_keys_under(namespace, prefix, it))
    }

    /// See [`Acl::allows_variables_under`].
    pub(in crate::api) fn allows_variables_under(
        &self,
        namespace: &str,
        prefix: &str,
        capability: VarCapability,
    ) -> Option<bool> {
        self.uniform(|acl| acl.allows_variables_under(namespace, prefix, capability))
    }

    fn uniform(&self, decide: impl Fn(&Acl) -> Option<bool>) -> Option<bool> {
        match (decide(&self.own), self.grant.as_deref().map_or(Some(true), decide)) {
            (Some(false), _) | (_, Some(false)) => Some(false),
            (own, granted) => own.and(granted),
        }
    }

    /// See [`Acl::permitted_prefixes`].
    pub(in crate::api) fn permitted_prefixes(&self, namespace: &str, prefix: &str, it: VarCapability) -> Vec<String> {
        let mut prefixes = self.own.permitted_prefixes(namespace, prefix, it);
        if let Some(grant) = &self.grant {
            prefixes.extend(grant.permitted_prefixes(namespace, prefix, it));
            prefixes.retain(|prefix| self.allows_all_keys_under(namespace, prefix, it));
        }
        prefixes
    }

    /// Whether Consul's policies apply, so that each name needs a check of its own.
    pub(in crate::api) fn has_consul_rules(&self) -> bool {
        self.own.has_consul_rules()
    }

    pub(in crate::api) fn has_own_policies(&self) -> bool {
        self.own.has_own_policies()
    }

    /// Whether the caller has a policy of either kind.
    pub(in crate::api) fn has_policies(&self) -> bool {
        self.own.management || !self.own.policies.is_empty()
    }

    pub(in crate::api) fn writes_consul_acls(&self) -> Option<bool> {
        self.local()?.writes_consul_acls()
    }

    pub(in crate::api) fn service_rules(&self, namespace: &str) -> Vec<OwnRule> {
        self.local().map(|acl| acl.service_rules(namespace)).unwrap_or_default()
    }

    /// Returns the permissions of a caller of this site, and `None` for a call from another.
    pub(in crate::api) fn local(&self) -> Option<&Acl> {
        self.grant.is_none().then_some(&self.own)
    }

    /// Replaces the caller's own rules.
    pub(super) fn map(self, change: impl FnOnce(Acl) -> Acl) -> CallerAcl {
        CallerAcl { own: change(self.own), ..self }
    }
}
