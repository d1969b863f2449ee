//! Consul's policies, roles and tokens, and the requests and replies of the `Holdfast.ConsulACL*` methods.
//!
//! - `Holdfast.ConsulACLRead` takes a [`ConsulAclReadRequest`]. With only `secrets` set, it lists everything.
//! - `Holdfast.ConsulACLWrite` takes a [`ConsulAclWriteRequest`], and applies all of its changes or none.
//! - `Holdfast.ConsulACLSelf` takes a `GenericRequest`, and returns the caller's own token.
//!
//! All reply with a [`ConsulAclResponse`]. The first two need a management token.

use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions, WriteRequest};

/// ID of the built-in policy that makes a token a management token.
pub(crate) const MANAGEMENT_POLICY_ID: &str = "00000000-0000-0000-0000-000000000001";
/// Accessor of the built-in token whose permissions callers without a token have.
pub(crate) const ANONYMOUS_ACCESSOR: &str = "00000000-0000-0000-0000-000000000002";
/// The text that Consul shows as the secret of that token.
pub(crate) const ANONYMOUS_SECRET: &str = "anonymous";
/// Maximum number of objects that one write may store or delete.
pub(crate) const MAX_CHANGES: usize = 256;

/// The values of [`ConsulAclReadRequest::kind`].
pub(crate) mod kind {
    pub(crate) const POLICY: &str = "policy";
    pub(crate) const ROLE: &str = "role";
    pub(crate) const TOKEN: &str = "token";
}

/// The values of [`ConsulAclWriteRequest::mode`].
pub(crate) mod mode {
    /// Stores the objects as given, whether or not they exist. All need their IDs, and tokens their secrets. A token may
    /// get another secret or expiration time, which may have passed. Links go by ID, and those to missing objects are
    /// dropped. Deleting a missing object does nothing. A token that links the built-in policy is skipped if one of
    /// holdfast's own management tokens has its secret.
    pub(crate) const COPY: &str = "";
    /// Creates objects by Consul's rules: missing IDs and secrets are generated, and links may go by name.
    pub(crate) const CREATE: &str = "create";
    /// Replaces existing objects by Consul's rules: a token keeps its secret and its expiration time.
    pub(crate) const UPDATE: &str = "update";
    /// Creates a token like each given one, of which only the accessor and the description are read.
    pub(crate) const CLONE: &str = "clone";
}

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
        /// Unless empty, the datacenter by which the limits of policies and identities are judged from now on. An import
        /// gives that of Consul. Until then, each server takes its own.
        datacenter: String = "Datacenter",
    }

    /// Arguments of Holdfast.ConsulACLWrite.
    pub struct ConsulAclWriteRequest {
        /// One of [`mode`].
        mode: String = "Mode",
        /// Up to [`MAX_CHANGES`] changes.
        changes: ConsulAclChanges = "Changes",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.ConsulACLRead. Expired tokens are never returned.
    pub struct ConsulAclReadRequest {
        /// One of [`kind`]; empty for all kinds.
        kind: String = "Kind",
        /// Unless empty, selects the object with this ID or accessor.
        id: String = "ID",
        /// Unless empty, selects the policy or role with this name.
        name: String = "Name",
        /// Unless empty, selects the roles and tokens that link the policy with this ID.
        policy: String = "Policy",
        /// Unless empty, selects the tokens that link the role with this ID.
        role: String = "Role",
        /// Whether tokens come with their secrets.
        secrets: bool = "Secrets",
        ..query: QueryOptions,
    }

    /// The objects that were read, in the order of their IDs. After a creation, update or clone, those that were stored.
    pub struct ConsulAclResponse {
        /// The policies.
        policies: Vec<ConsulPolicy> = "Policies",
        /// The roles.
        roles: Vec<ConsulRole> = "Roles",
        /// The tokens.
        tokens: Vec<ConsulToken> = "Tokens",
        /// In the reply to a read: the datacenter by which the servers judge the limits of policies and identities.
        datacenter: String = "Datacenter",
        ..meta: QueryMeta,
    }
}
