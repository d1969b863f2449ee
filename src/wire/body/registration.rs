//! The services that programs register at their node agent through Consul's API, and Holdfast.AgentService.
//!
//! The agent serves that method itself. It asks a server only about the names concerned, and that replies with the caller's
//! permissions for them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::service::CheckStatus;
use crate::wire_structs;

use super::query::QueryOptions;

pub(crate) const AGENT_SERVICE: &str = "Holdfast.AgentService";

/// The values of [`AgentServiceRequest::action`].
pub(crate) mod action {
    pub(crate) const REGISTER: &str = "register";
    pub(crate) const DEREGISTER: &str = "deregister";
    pub(crate) const MAINTAIN: &str = "maintain";
    pub(crate) const ADD_CHECK: &str = "add-check";
    pub(crate) const SET_CHECK: &str = "set-check";
    pub(crate) const LIST_SERVICES: &str = "list-services";
    pub(crate) const LIST_CHECKS: &str = "list-checks";
}

wire_structs! {
    /// A registered instance. The names of the Rust fields are those of the agent's file.
    #[derive(Eq, Serialize, Deserialize)]
    pub struct Registration {
        /// Identifies the instance on its machine.
        id: String = "ID",
        name: String = "Name",
        /// The IP address; empty for that of the node.
        address: String = "Address",
        /// The host name that `address` was resolved from, if any.
        host: String = "Host",
        port: u16 = "Port",
        tags: Vec<String> = "Tags",
        meta: BTreeMap<String, String> = "Meta",
        check: Option<RegisteredCheck> = "Check",
        /// The reason for a maintenance, while one lasts.
        maintenance: Option<String> = "Maintenance",
        /// The servers' `consul.namespace` when they last judged the token.
        namespace: String = "Namespace",
        /// The secret and the accessor of the token that registered the instance.
        token: String = "Token",
        accessor: String = "Accessor",
    }

    /// The check of a registered instance. It has one of `ttl_millis`, `http` and `tcp`.
    #[derive(Eq, Serialize, Deserialize)]
    pub struct RegisteredCheck {
        id: String = "ID",
        #[serde(default)]
        name: String = "Name",
        ttl_millis: u64 = "TTL",
        http: String = "HTTP",
        tcp: String = "TCP",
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
        #[serde(default)]
        is_warning: bool = "Warning",
        /// The stored output of a TTL check that does not pass.
        #[serde(default)]
        output: String = "Output",
        /// The last renewal of a TTL that is known, in milliseconds since the Unix epoch; 0 for none.
        #[serde(default)]
        renewed_at: i64 = "RenewedAt",
    }

    /// Arguments of Holdfast.AgentService. A server reads only `names` and `query`.
    pub struct AgentServiceRequest {
        /// One of [`action`].
        action: String = "Op",
        /// The ID of the instance, or that of the check to set.
        id: String = "ID",
        /// The instance to register, or only the check to add.
        registration: Registration = "Registration",
        /// The word for the status that a check gets.
        status: String = "Status",
        /// Whether the maintenance begins, or a registration without a check removes the old one.
        is_on: bool = "On",
        /// The output of the check, or the reason for the maintenance.
        note: String = "Note",
        /// The services for which the caller's permissions are wanted.
        names: Vec<String> = "Names",
        ..query: QueryOptions,
    }

    /// A server's reply to Holdfast.AgentService.
    pub struct ServiceRights {
        /// The servers' `consul.namespace`.
        namespace: String = "Namespace",
        has_acls: bool = "ACLs",
        accessor: String = "Accessor",
        /// The requested names that the caller may read, and those that it may publish.
        readable: Vec<String> = "Readable",
        writable: Vec<String> = "Writable",
        /// Whether the caller may read the node's own checks.
        reads_node: bool = "ReadsNode",
        /// Whether the servers store a service without a port.
        takes_no_port: bool = "NoPort",
        /// The reason why the servers cannot store registrations, if any.
        obstacle: Option<String> = "Obstacle",
    }
}

impl RegisteredCheck {
    pub(crate) fn set_status(&mut self, status: CheckStatus) {
        (self.is_passing, self.is_warning) = (status != CheckStatus::Critical, status == CheckStatus::Warning);
    }

    /// Returns the name and the value of each header.
    pub(crate) fn header_list(&self) -> Vec<(String, String)> {
        self.headers.iter().flat_map(|(name, all)| all.iter().map(|value| (name.clone(), value.clone()))).collect()
    }
}
