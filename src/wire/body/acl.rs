//! Requests and replies of ACL.*, with tokens, policies and roles.
//!
//! Source: Nomad `nomad/structs/acl.go`.

use std::collections::BTreeMap;

use crate::wire::body::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};
use crate::wire::msgpack::{Bytes, Raw};
use crate::wire_structs;

wire_structs! {
    /// A reference to a role, in a token or a list.
    pub struct AclRoleLink {
        /// A UUID.
        id: String = "ID",
        /// Human-readable name.
        name: String = "Name",
    }
    /// A reference to a policy, in a role.
    pub struct AclPolicyLink {
        /// The policy's name.
        name: String = "Name",
    }
    /// A role: policies under one name.
    pub struct AclRole {
        /// A UUID.
        id: String = "ID",
        /// Unique name.
        name: String = "Name",
        /// Free-form description.
        description: String = "Description",
        /// The role's policies.
        policies: Option<Vec<AclPolicyLink>> = "Policies",
        /// Hash of the identifying fields, or nil.
        hash: Raw = "Hash",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// A role as a list shows it.
    pub struct AclRoleListStub {
        /// A UUID.
        id: String = "ID",
        /// Unique name.
        name: String = "Name",
        /// Free-form description.
        description: String = "Description",
        /// The role's policies.
        policies: Option<Vec<AclPolicyLink>> = "Policies",
        /// Hash of the identifying fields.
        hash: Raw = "Hash",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// A policy.
    pub struct AclPolicy {
        /// Unique name.
        name: String = "Name",
        /// Free-form description.
        description: String = "Description",
        /// The rules, in the policy language.
        rules: String = "Rules",
        /// The parsed rules, generated when the policy is read.
        rules_json: Raw = "RulesJSON",
        /// Stored and returned, but not interpreted.
        job_acl: Raw = "JobACL",
        /// Hash of the identifying fields, or nil.
        hash: Raw = "Hash",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// A policy as a list shows it.
    pub struct AclPolicyListStub {
        /// Unique name.
        name: String = "Name",
        /// Free-form description.
        description: String = "Description",
        /// Stored and returned, but not interpreted.
        job_acl: Raw = "JobACL",
        /// Hash of the identifying fields.
        hash: Raw = "Hash",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// A token as a list shows it: without its secret.
    pub struct AclTokenListStub {
        /// Public ID of the token.
        accessor_id: String = "AccessorID",
        /// Human-readable name.
        name: String = "Name",
        /// `client` or `management`.
        kind: String = "Type",
        /// Names of policies.
        policies: Option<Vec<String>> = "Policies",
        /// The token's roles.
        roles: Option<Vec<AclRoleLink>> = "Roles",
        /// Whether the token is valid in every region.
        global: bool = "Global",
        /// Hash of the identifying fields.
        hash: Raw = "Hash",
        /// Go's binary time.
        create_time: Bytes = "CreateTime",
        /// Go's binary time, or nil for never.
        expiration_time: Option<Bytes> = "ExpirationTime",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// A token.
    pub struct AclToken {
        /// Public ID of the token.
        accessor_id: String = "AccessorID",
        /// The token's secret; empty where it is redacted.
        secret_id: String = "SecretID",
        /// Human-readable name.
        name: String = "Name",
        /// `client` or `management`.
        kind: String = "Type",
        /// Names of policies.
        policies: Option<Vec<String>> = "Policies",
        /// The token's roles.
        roles: Option<Vec<AclRoleLink>> = "Roles",
        /// Whether the token is valid in every region.
        global: bool = "Global",
        /// Hash of the identifying fields, or nil.
        hash: Raw = "Hash",
        /// Go's binary time.
        create_time: Bytes = "CreateTime",
        /// Go's binary time, or nil for never.
        expiration_time: Option<Bytes> = "ExpirationTime",
        /// Nanoseconds.
        expiration_ttl: i64 = "ExpirationTTL",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// Arguments of ACL.ExchangeOneTimeToken.
    pub struct OneTimeTokenExchangeRequest {
        /// The one-time token's secret.
        one_time_secret_id: String = "OneTimeSecretID",
        ..write: WriteRequest,
    }
    /// Reply of ACL.UpsertOneTimeToken.
    pub struct OneTimeTokenUpsertResponse {
        /// The new one-time token.
        one_time_token: Option<OneTimeToken> = "OneTimeToken",
        ..meta: WriteMeta,
    }
    /// Reply of ACL.ExchangeOneTimeToken.
    pub struct OneTimeTokenExchangeResponse {
        /// The token that the one-time token stood for, including its secret.
        token: Option<AclToken> = "Token",
        ..meta: WriteMeta,
    }
    /// The authenticated identity of a caller.
    pub struct AuthenticatedIdentity {
        /// The caller's ACL token, if it presented one.
        acl_token: Option<AclToken> = "ACLToken",
        /// The claims of the caller's JSON Web Token, if it presented one.
        claims: Raw = "Claims",
        /// The node's ID, if the caller is a node.
        client_id: String = "ClientID",
        /// The name in the caller's certificate.
        tls_name: String = "TLSName",
        /// The address, 4 or 16 bytes.
        remote_ip: Bytes = "RemoteIP",
    }
    /// Reply of ACL.WhoAmI.
    pub struct WhoAmIResponse {
        /// The caller.
        identity: Option<AuthenticatedIdentity> = "Identity",
        ..meta: QueryMeta,
    }
    /// Arguments of ACL.Bootstrap.
    pub struct AclBootstrapRequest {
        /// The secret to give the token; empty for a new one.
        bootstrap_secret: String = "BootstrapSecret",
        ..write: WriteRequest,
    }
    /// Arguments of ACL.UpsertPolicies.
    pub struct AclPolicyUpsertRequest {
        /// The objects to create or update.
        policies: Vec<AclPolicy> = "Policies",
        ..write: WriteRequest,
    }
    /// Arguments of ACL.DeletePolicies.
    pub struct AclPolicyDeleteRequest {
        /// Names of the policies to delete.
        names: Vec<String> = "Names",
        ..write: WriteRequest,
    }
    /// Arguments of ACL.GetPolicy.
    pub struct AclPolicySpecificRequest {
        /// Name of the policy.
        name: String = "Name",
        ..query: QueryOptions,
    }
    /// Arguments of ACL.GetPolicies.
    pub struct AclPolicySetRequest {
        /// Names of the policies.
        names: Vec<String> = "Names",
        ..query: QueryOptions,
    }
    /// Reply of ACL.ListPolicies.
    pub struct AclPolicyListResponse {
        /// In the order of their names.
        policies: Vec<AclPolicyListStub> = "Policies",
        ..meta: QueryMeta,
    }
    /// Reply of ACL.GetPolicy.
    pub struct SingleAclPolicyResponse {
        /// nil when there is none of that name.
        policy: Option<AclPolicy> = "Policy",
        ..meta: QueryMeta,
    }
    /// Reply of ACL.GetPolicies.
    pub struct AclPolicySetResponse {
        /// By name; unknown ones are left out.
        policies: BTreeMap<String, AclPolicy> = "Policies",
        ..meta: QueryMeta,
    }
    /// Arguments of ACL.UpsertTokens.
    pub struct AclTokenUpsertRequest {
        /// The objects to create or update.
        tokens: Vec<AclToken> = "Tokens",
        ..write: WriteRequest,
    }
    /// Reply of ACL.UpsertTokens and ACL.Bootstrap.
    pub struct AclTokenUpsertResponse {
        /// As written, secrets included.
        tokens: Vec<AclToken> = "Tokens",
        ..meta: WriteMeta,
    }
    /// Arguments of ACL.DeleteTokens.
    pub struct AclTokenDeleteRequest {
        /// Accessor IDs of the tokens to delete.
        accessor_ids: Vec<String> = "AccessorIDs",
        ..write: WriteRequest,
    }
    /// Arguments of ACL.ListTokens.
    pub struct AclTokenListRequest {
        /// Only global ones.
        global_only: bool = "GlobalOnly",
        ..query: QueryOptions,
    }
    /// Reply of ACL.ListTokens.
    pub struct AclTokenListResponse {
        /// By create index.
        tokens: Vec<AclTokenListStub> = "Tokens",
        ..meta: QueryMeta,
    }
    /// Arguments of ACL.GetToken.
    pub struct AclTokenSpecificRequest {
        /// Accessor ID of the token.
        accessor_id: String = "AccessorID",
        ..query: QueryOptions,
    }
    /// Arguments of ACL.GetTokens.
    pub struct AclTokenSetRequest {
        /// Accessor IDs of the tokens. The spelling of the wire name is Nomad's.
        accessor_ids: Vec<String> = "AccessorIDS",
        ..query: QueryOptions,
    }
    /// Arguments of ACL.ResolveToken.
    pub struct ResolveAclTokenRequest {
        /// The secret.
        secret_id: String = "SecretID",
        ..query: QueryOptions,
    }
    /// Reply of ACL.GetToken and ACL.ResolveToken.
    pub struct SingleAclTokenResponse {
        /// nil when there is none.
        token: Option<AclToken> = "Token",
        ..meta: QueryMeta,
    }
    /// Reply of ACL.GetTokens.
    pub struct AclTokenSetResponse {
        /// By accessor; unknown ones are left out.
        tokens: BTreeMap<String, AclToken> = "Tokens",
        ..meta: QueryMeta,
    }
    /// Arguments of ACL.UpsertRoles.
    pub struct AclRoleUpsertRequest {
        /// The objects to create or update.
        roles: Vec<AclRole> = "ACLRoles",
        /// Whether to accept references to policies that do not exist.
        allow_missing_policies: bool = "AllowMissingPolicies",
        ..write: WriteRequest,
    }
    /// Reply of ACL.UpsertRoles.
    pub struct AclRoleUpsertResponse {
        /// As written.
        roles: Vec<AclRole> = "ACLRoles",
        ..meta: WriteMeta,
    }
    /// Arguments of ACL.DeleteRolesByID.
    pub struct AclRoleDeleteRequest {
        /// IDs of the roles to delete.
        ids: Vec<String> = "ACLRoleIDs",
        ..write: WriteRequest,
    }
    /// Reply of ACL.ListRoles.
    pub struct AclRoleListResponse {
        /// In the order of their ids.
        roles: Vec<AclRoleListStub> = "ACLRoles",
        ..meta: QueryMeta,
    }
    /// Arguments of ACL.GetRoleByID.
    pub struct AclRoleByIdRequest {
        /// ID of the role.
        id: String = "RoleID",
        ..query: QueryOptions,
    }
    /// Arguments of ACL.GetRoleByName.
    pub struct AclRoleByNameRequest {
        /// Name of the role.
        name: String = "RoleName",
        ..query: QueryOptions,
    }
    /// Reply of ACL.GetRoleByID and ACL.GetRoleByName.
    pub struct SingleAclRoleResponse {
        /// nil when there is none.
        role: Option<AclRole> = "ACLRole",
        ..meta: QueryMeta,
    }
    /// Arguments of ACL.GetRolesByID.
    pub struct AclRolesByIdRequest {
        /// IDs of the roles.
        ids: Vec<String> = "ACLRoleIDs",
        ..query: QueryOptions,
    }
    /// Reply of ACL.GetRolesByID.
    pub struct AclRolesByIdResponse {
        /// By id; unknown ones are left out.
        roles: BTreeMap<String, AclRole> = "ACLRoles",
        ..meta: QueryMeta,
    }
    /// A token that can be exchanged once for an ACL token.
    pub struct OneTimeToken {
        /// The one-time token's secret.
        one_time_secret_id: String = "OneTimeSecretID",
        /// The token it stands for.
        accessor_id: String = "AccessorID",
        /// Go's binary time.
        expires_at: Bytes = "ExpiresAt",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
    }
    /// Arguments of ACL.CreateClientIntroductionToken.
    pub struct IntroductionTokenRequest {
        /// Lifetime in nanoseconds; 0 for the default.
        ttl: i64 = "TTL",
        /// The node's name; empty for any.
        node_name: String = "NodeName",
        /// The node's pool.
        node_pool: String = "NodePool",
        ..write: WriteRequest,
    }
    /// Reply of ACL.CreateClientIntroductionToken.
    pub struct IntroductionTokenResponse {
        /// The token.
        jwt: String = "JWT",
    }
}
