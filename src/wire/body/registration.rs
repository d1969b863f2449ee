//! The services that programs register at their node agent through Consul's API, and Holdfast.AgentService.
//!
//! The agent serves that method itself. It asks a server only about the names concerned, and that replies with the caller's
//! permissions for them.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::base::service::{CheckStatus, Extras};
use crate::wire_structs;

use super::query::QueryOptions;

/// The field of an instance for whose change a read waits, if the read has its present value as its note.
pub(crate) const CONTENT_HASH: &str = "ContentHash";
/// Maximum length of an instance's token. Without ACLs any text is accepted, and every publication repeats it.
pub(crate) const TOKEN_BYTES_MAX: usize = 1024;

/// The values of [`AgentServiceRequest::action`].
pub(crate) mod action {
    pub(crate) const REGISTER: &str = "register";
    pub(crate) const DEREGISTER: &str = "deregister";
    pub(crate) const MAINTAIN: &str = "maintain";
    pub(crate) const ADD_CHECK: &str = "add-check";
    pub(crate) const REMOVE_CHECK: &str = "remove-check";
    pub(crate) const SET_CHECK: &str = "set-check";
    /// Reads the files of `node.services_dir` again.
    pub(crate) const RELOAD: &str = "reload";
    /// Joins the server whose address is in the note.
    pub(crate) const JOIN: &str = "join";
    /// Leaves the cluster, and stops the process.
    pub(crate) const LEAVE: &str = "leave";
    /// Makes the secret in the note the default token, or ends such an order if that is empty.
    pub(crate) const SET_TOKEN: &str = "set-token";
    /// The actions that need the caller's own token with the permission to write the agent.
    pub(crate) const ON_AGENT: [&str; 3] = [JOIN, LEAVE, SET_TOKEN];
    /// Asks whether the caller may read the metrics of the process.
    pub(crate) const READ_METRICS: &str = "read-metrics";
    /// Answers with the JSON in the note, which loses its `Meta` unless the caller may read the node or the agent.
    pub(crate) const READ_SELF: &str = "read-self";
    pub(crate) const LIST_SERVICES: &str = "list-services";
    pub(crate) const LIST_CHECKS: &str = "list-checks";
    pub(crate) const READ_SERVICE: &str = "read-service";
    pub(crate) const HEALTH_BY_ID: &str = "health-by-id";
    pub(crate) const HEALTH_BY_NAME: &str = "health-by-name";
    /// The actions that change nothing.
    pub(crate) const READS: [&str; 5] = [LIST_SERVICES, LIST_CHECKS, READ_SERVICE, HEALTH_BY_ID, HEALTH_BY_NAME];
}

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

    /// A registered check. It has `ttl_millis`, `http`, `tcp`, `grpc` or an alias.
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
    }

    /// Arguments of Holdfast.AgentService. A server reads only `action`, `id`, `names`, `node_id` and
    /// `query`.
    pub struct AgentServiceRequest {
        /// One of [`action`].
        action: String = "Op",
        /// The ID of the instance, which is empty for the node; or that of the check to set or remove; or the name to read.
        /// For a reload, a join, a departure and the metrics, the name of the agent.
        id: String = "ID",
        /// The instance to register, or only the check to add.
        registration: Registration = "Registration",
        /// The word for the status that a check gets.
        status: String = "Status",
        /// Whether the maintenance begins, or a registration removes the checks that it lacks.
        is_on: bool = "On",
        /// The output of the check, the reason for the maintenance, the address to join, or the default token.
        note: String = "Note",
        /// The services for which the caller's permissions are wanted.
        names: Vec<String> = "Names",
        /// The ID of the agent's node.
        node_id: String = "NodeID",
        /// Whether the caller has sent no token, so that the one in `query` is that of `consul.token_file`.
        is_token_lent: bool = "Lent",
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
    let sum = digest(&SHA256, token.as_bytes());
    sum.as_ref()
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|it| char::from_digit(it.into(), 16))
        .collect()
}

impl RegisteredCheck {
    /// Records the token of the caller that registers an alias. It is empty for an anonymous caller.
    pub(crate) fn set_alias_token(&mut self, token: &str) {
        (self.alias_token, self.alias_is_anonymous) = (token.to_owned(), token.is_empty());
    }

    pub(crate) fn set_status(&mut self, status: CheckStatus) {
        (self.is_passing, self.is_warning) = (status != CheckStatus::Critical, status == CheckStatus::Warning);
    }

    pub(crate) fn is_alias(&self) -> bool {
        !self.alias_service.is_empty() || !self.alias_node.is_empty()
    }

    /// Returns the name and the value of each header.
    pub(crate) fn header_list(&self) -> Vec<(String, String)> {
        self.headers.iter().flat_map(|(name, all)| all.iter().map(|value| (name.clone(), value.clone()))).collect()
    }
}
