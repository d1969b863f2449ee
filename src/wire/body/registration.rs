//! The services that programs register at their node agent through Consul's API, and Holdfast.AgentService.
//!
//! With that method, an agent asks a server what the caller of one of its own routes may do.

pub(crate) mod formats;

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::base::service::{CheckStatus, Extras};
use crate::wire_structs;

use super::query::QueryOptions;

/// The field of an instance for whose change a read waits, if the read names its present value.
pub(crate) const CONTENT_HASH: &str = "ContentHash";
/// Maximum length of an instance's token. Without ACLs any text is accepted, and every publication repeats it.
pub(crate) const TOKEN_BYTES_MAX: usize = 1024;
/// The only [`PermissionQuery::action`] that changes a server's reply.
pub(crate) const DEREGISTER: &str = "deregister";

wire_structs! {
    /// A registered instance. The names of the Rust fields are those of the agent's file.
    #[derive(Eq, Serialize, Deserialize)]
    pub struct Registration {
        /// Identifies the instance on its machine. The checks and the maintenance of the node have an empty one.
        id: String = "ID",
        name: String = "Name",
        /// The IP address; empty for that of the node.
        address: String = "Address",
        #[serde(flatten)]
        extras: Extras = "Extras",
        port: u16 = "Port",
        tags: Vec<String> = "Tags",
        meta: BTreeMap<String, String> = "Meta",
        checks: Vec<RegisteredCheck> = "Checks",
        /// The reason for a maintenance, while one lasts.
        maintenance: Option<String> = "Maintenance",
        /// Like [`RegisteredCheck::registrant`], for the maintenance of the node.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        maintenance_registrant: String = "MaintenanceRegistrant",
        /// The servers' `consul.namespace` when they last judged the token.
        namespace: String = "Namespace",
        /// The secret and the accessor of the token that registered the instance.
        token: String = "Token",
        accessor: String = "Accessor",
        /// Whether that token stands for the agent's default one, because the program has sent none. Version 0.1.3 and
        /// Consul do not store this.
        #[serde(default)]
        has_default_token: Option<bool> = "DefaultToken",
    }

    /// The format of a registered check in a call and in the agent's file. [`formats::check_of`] finds its kind.
    #[derive(Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct RegisteredCheck {
        id: String = "ID",
        name: String = "Name",
        notes: String = "Notes",
        ttl_millis: u64 = "TTL",
        http: String = "HTTP",
        tcp: String = "TCP",
        tcp_uses_tls: bool = "TCPUseTLS",
        grpc: String = "GRPC",
        grpc_uses_tls: bool = "GRPCUseTLS",
        alias_service: String = "AliasService",
        alias_node: String = "AliasNode",
        /// The token that has registered an alias.
        alias_token: String = "AliasToken",
        /// Whether that caller had no token. A stored local alias with neither field gets a token when it is loaded.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        alias_is_anonymous: bool = "AliasAnonymous",
        /// The service on the same node that this token was last allowed to read; empty after a denial.
        #[serde(skip_serializing_if = "Option::is_none")]
        alias_readable: Option<String> = "AliasReadable",
        /// The accessor of the token that has registered a check of the node; empty for the agent's own.
        #[serde(skip_serializing_if = "String::is_empty")]
        registrant: String = "Registrant",
        method: String = "Method",
        body: String = "Body",
        disables_redirects: bool = "DisableRedirects",
        failures_before_warning: u32 = "FailuresBeforeWarning",
        interval_millis: u64 = "Interval",
        timeout_millis: u64 = "Timeout",
        failures: u32 = "Failures",
        successes: u32 = "Successes",
        headers: BTreeMap<String, Vec<String>> = "Header",
        tls_server_name: String = "TLSServerName",
        tls_skip_verify: bool = "TLSSkipVerify",
        /// Time of failure after which the instance is removed; 0 for never.
        remove_after_millis: u64 = "RemoveAfter",
        /// The first status of the check, and later the stored status of a TTL check. A warning has both flags.
        is_passing: bool = "Passing",
        is_warning: bool = "Warning",
        /// The stored output of a TTL check that does not pass.
        output: String = "Output",
        /// The last renewal of a TTL that is known, in milliseconds since the Unix epoch; 0 for none.
        renewed_at: i64 = "RenewedAt",
        /// The interval and the timeout as Consul shows them.
        #[serde(skip_serializing_if = "String::is_empty")]
        shown_interval: String = "ShownInterval",
        #[serde(skip_serializing_if = "String::is_empty")]
        shown_timeout: String = "ShownTimeout",
        output_bytes_max: u32 = "OutputMaxSize",
    }

    /// Arguments of Holdfast.AgentService.
    pub struct PermissionQuery {
        /// The name of the call that the agent has received, and its subject.
        action: String = "Op",
        id: String = "ID",
        /// The services for which the caller's permissions are wanted.
        names: Vec<String> = "Names",
        /// The ID of the agent's node.
        node_id: String = "NodeID",
        /// Whether the agent's own `consul.default_policy` is deny, which then overrides that of the servers.
        denies_by_default: bool = "DeniesByDefault",
        ..query: QueryOptions,
    }

    /// A server's reply to Holdfast.AgentService.
    pub struct ServicePermissions {
        /// The servers' `consul.namespace`.
        namespace: String = "Namespace",
        has_acls: bool = "ACLs",
        accessor: String = "Accessor",
        /// The requested names that the caller may read, and those that it may publish.
        readable: Vec<String> = "Readable",
        writable: Vec<String> = "Writable",
        /// Whether the caller may read the node's own checks, and change them.
        reads_node: bool = "ReadsNode",
        writes_node: bool = "WritesNode",
        /// Whether the caller may read the metrics of the agent that the request's `id` names, and reload it.
        reads_agent: bool = "ReadsAgent",
        writes_agent: bool = "WritesAgent",
        /// Whether ACLs are on and `consul.default_policy` is allow.
        allows_by_default: bool = "AllowsByDefault",
        /// Whether the cluster stores any of Consul's tokens but the anonymous one.
        has_consul_tokens: bool = "HasConsulTokens",
        /// Whether the token is one of Consul's, which has no further rights for being the agent's own.
        is_consul_token: bool = "ConsulToken",
        /// Whether the agent's node is drained.
        is_drained: bool = "Drained",
        /// The reason why the servers cannot store registrations, if any.
        obstacle: Option<String> = "Obstacle",
        /// The error for a deregistration of the request's `id`, if that is the long ID of another node's instance.
        misdirected: Option<String> = "Misdirected",
        /// Whether every server would take a large instance.
        takes_large: bool = "TakesLarge",
    }

    /// The rights of a publication's token. The agent stores them for the times when no server answers.
    #[derive(Eq, Serialize, Deserialize)]
    pub struct OwnPermissions {
        /// The [`token_digest`] of the token.
        token_digest: String = "Digest",
        /// The servers' `consul.namespace`.
        namespace: String = "Namespace",
        has_acls: bool = "ACLs",
        accessor: String = "Accessor",
        rules: Vec<OwnRule> = "Rules",
        /// Whether the agent's node is drained.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_drained: bool = "Drained",
    }

    /// A rule for services. The namespace and the name may have wildcards.
    #[derive(Eq, Serialize, Deserialize)]
    pub struct OwnRule {
        namespace: String = "Namespace",
        name: String = "Name",
        may_write: bool = "Write",
    }
}

/// Returns the SHA-256 digest of a token in hexadecimal.
pub(crate) fn token_digest(token: &str) -> String {
    hex::encode(digest(&SHA256, token.as_bytes()))
}

impl RegisteredCheck {
    /// Records the token of the caller that registers an alias. It is empty for an anonymous caller.
    pub(crate) fn set_alias_token(&mut self, token: &str) {
        (self.alias_token, self.alias_is_anonymous) = (token.to_owned(), token.is_empty());
    }

    pub(crate) fn set_status(&mut self, status: CheckStatus) {
        (self.is_passing, self.is_warning) = (status != CheckStatus::Critical, status == CheckStatus::Warning);
    }
}
