//! Consul's policies, roles and tokens, as the log, snapshots and the `Holdfast.ConsulACL*` methods have them.

use crate::wire::body::consul_acl::MANAGEMENT_POLICY_ID;
use crate::wire_structs;

use super::consul_auth::{ConsulAuthMethod, ConsulBindingRule};

wire_structs! {
    /// A policy. The built-in one always exists, and only its name and description can be written.
    pub struct ConsulPolicy {
        /// A UUID.
        id: String = "ID",
        /// A name that no other policy has.
        name: String = "Name",
        /// Any text.
        description: String = "Description",
        /// The rules in Consul's language, as HCL or JSON.
        rules: String = "Rules",
        /// The datacenters in which the policy applies; empty for all.
        datacenters: Vec<String> = "Datacenters",
        /// Index of the entry that created the policy. Ignored in a write.
        create_index: u64 = "CreateIndex",
        /// Index of the last change. Ignored in a write.
        modify_index: u64 = "ModifyIndex",
    }

    /// A reference to a policy or a role.
    pub struct ConsulLink {
        /// ID of the object.
        id: String = "ID",
        /// The object's present name. Links are stored without it.
        name: String = "Name",
    }

    /// The permissions that an instance of a service needs.
    pub struct ConsulServiceIdentity {
        /// Name of the service.
        service_name: String = "ServiceName",
        /// The datacenters in which the identity applies; empty for all.
        datacenters: Vec<String> = "Datacenters",
    }

    /// The permissions that the agent of a node needs.
    pub struct ConsulNodeIdentity {
        /// Name of the node.
        node_name: String = "NodeName",
        /// The datacenter in which the identity applies.
        datacenter: String = "Datacenter",
    }

    /// One of Consul's built-in templated policies.
    pub struct ConsulTemplate {
        /// Name of the template, such as `builtin/dns`.
        template: String = "TemplateName",
        /// The template's variable `Name`, if it has one.
        variable: String = "Variable",
        /// The datacenters in which the policy applies; empty for all.
        datacenters: Vec<String> = "Datacenters",
    }

    /// A role.
    pub struct ConsulRole {
        /// A UUID.
        id: String = "ID",
        /// A name that no other role has.
        name: String = "Name",
        /// Any text.
        description: String = "Description",
        /// The role's policies. Replies omit those that have been deleted.
        policies: Vec<ConsulLink> = "Policies",
        /// The role's service identities.
        service_identities: Vec<ConsulServiceIdentity> = "ServiceIdentities",
        /// The role's node identities.
        node_identities: Vec<ConsulNodeIdentity> = "NodeIdentities",
        /// Index of the entry that created the role. Ignored in a write.
        create_index: u64 = "CreateIndex",
        /// Index of the last change. Ignored in a write.
        modify_index: u64 = "ModifyIndex",
        + {
            /// The role's templated policies.
            templates: Vec<ConsulTemplate> = "TemplatedPolicies",
        }
    }

    /// A token. The anonymous one always exists, and neither expires nor gets another secret.
    pub struct ConsulToken {
        /// A UUID.
        accessor_id: String = "AccessorID",
        /// Any text that is not the secret of another token or of a node. The state has only its digest.
        secret_id: String = "SecretID",
        /// Any text.
        description: String = "Description",
        /// The token's policies. Replies omit those that have been deleted.
        policies: Vec<ConsulLink> = "Policies",
        /// The token's roles. Replies omit those that have been deleted.
        roles: Vec<ConsulLink> = "Roles",
        /// The token's service identities.
        service_identities: Vec<ConsulServiceIdentity> = "ServiceIdentities",
        /// The token's node identities.
        node_identities: Vec<ConsulNodeIdentity> = "NodeIdentities",
        /// Consul's mark of a token that is not replicated to other datacenters. Only stored.
        local: bool = "Local",
        /// Expiration time in nanoseconds since the Unix epoch; 0 for never. Later times than the type has are given
        /// as its maximum.
        expires_unix_nanos: i64 = "ExpiresUnixNanos",
        /// Lifetime in nanoseconds, which a creation turns into the expiration time. Never stored.
        ttl_nanos: i64 = "TTLNanos",
        /// Creation time in nanoseconds since the Unix epoch. In a write, 0 selects the present time.
        created_unix_nanos: i64 = "CreatedUnixNanos",
        /// Index of the entry that created the token. Ignored in a write.
        create_index: u64 = "CreateIndex",
        /// Index of the last change. Ignored in a write.
        modify_index: u64 = "ModifyIndex",
        + {
            /// The token's templated policies.
            templates: Vec<ConsulTemplate> = "TemplatedPolicies",
            /// The auth method, if the token is from a login. Such a token is never a management token.
            auth_method: String = "AuthMethod",
            /// The claim `sub` of that login, if it is known.
            subject: String = "Subject",
        }
    }

    /// Changes that are applied together: first the deletions, then policies, roles and tokens.
    pub struct ConsulAclChanges {
        /// The policies to store.
        policies: Vec<ConsulPolicy> = "Policies",
        /// The roles to store.
        roles: Vec<ConsulRole> = "Roles",
        /// The tokens to store.
        tokens: Vec<ConsulToken> = "Tokens",
        /// IDs of the policies to delete.
        deleted_policies: Vec<String> = "DeletedPolicies",
        /// IDs of the roles to delete.
        deleted_roles: Vec<String> = "DeletedRoles",
        /// Accessors of the tokens to delete.
        deleted_tokens: Vec<String> = "DeletedTokens",
        /// Unless empty, the datacenter by which the limits of policies and identities are judged from now on. An
        /// import gives that of Consul. Until then, each server takes its own.
        datacenter: String = "Datacenter",
        + {
            /// The auth methods to store, before anything that names them.
            methods: Vec<ConsulAuthMethod> = "AuthMethods",
            /// The binding rules to store.
            binding_rules: Vec<ConsulBindingRule> = "BindingRules",
            /// Names of the auth methods to delete, together with their rules and tokens.
            deleted_methods: Vec<String> = "DeletedAuthMethods",
            /// IDs of the binding rules to delete.
            deleted_binding_rules: Vec<String> = "DeletedBindingRules",
        }
    }
}

impl ConsulRole {
    /// Whether the role has the built-in management policy.
    pub(crate) fn links_management(&self) -> bool {
        self.policies.iter().any(|link| link.id == MANAGEMENT_POLICY_ID)
    }

    /// Returns the number of the role's links, identities and templated policies.
    pub(crate) fn grant_count(&self) -> usize {
        self.policies.len() + self.service_identities.len() + self.node_identities.len() + self.templates.len()
    }
}

impl ConsulToken {
    /// Returns the number of the token's links, identities and templated policies.
    pub(crate) fn grant_count(&self) -> usize {
        let identities = self.service_identities.len() + self.node_identities.len() + self.templates.len();
        self.policies.len() + self.roles.len() + identities
    }
}

impl ConsulAclChanges {
    /// Returns the number of objects that are stored.
    pub(crate) fn stored_count(&self) -> usize {
        self.policies.len() + self.roles.len() + self.tokens.len() + self.methods.len() + self.binding_rules.len()
    }

    /// Returns the IDs of the objects that are deleted, and last the names of the auth methods.
    pub(crate) fn deleted(&self) -> impl Iterator<Item = &String> {
        let ids = self.deleted_policies.iter().chain(&self.deleted_roles).chain(&self.deleted_tokens);
        ids.chain(&self.deleted_binding_rules).chain(&self.deleted_methods)
    }

    /// Whether the changes use an extension, which `ConsulAclWrite` cannot carry.
    pub(crate) fn is_extended(&self) -> bool {
        use crate::wire::msgpack::Fields;
        self.extension_count() > 0
            || self.roles.iter().any(|role| role.extension_count() > 0)
            || self.tokens.iter().any(|token| token.extension_count() > 0)
    }
}
