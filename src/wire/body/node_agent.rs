//! The attributes and calls by which holdfast's own node agent differs from Nomad's.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::service::Extras;
use crate::wire::entry::check::{CheckList, NodeReport};
use crate::wire_structs;

use super::health::HealthCondition;
use super::node_call::AgentFields;
use super::query::{QueryMeta, QueryOptions};
use super::service::{HealthCheck, PublishedService};

/// The node attribute with the boot ID of the machine that holds the node: that of its running kernel, extended by the
/// identity of the agent's state directory, because containers share a kernel.
pub(crate) const BOOT_ID: &str = "unique.holdfast.boot_id";
/// The node attribute with the version of holdfast's agent.
pub(crate) const AGENT_VERSION: &str = "holdfast.version";
/// The node attribute that is present if the agent sends pings.
pub(crate) const PINGS: &str = "holdfast.pings";
/// Interval between an agent's pings, and the longest to which a large fleet stretches it.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const PING_INTERVAL_MAX: Duration = Duration::from_millis(1250);
/// The most slack that an agent gets.
pub(crate) const SLACK_MAX: Duration = Duration::from_secs(60);
/// Error text for an agent whose boot ID is not that of the node.
pub(crate) const NODE_HELD: &str = "the node is held by another machine, or by an earlier boot of this one";

/// Returns the interval between pings in a fleet of this size. Up to its limit, it keeps them at 8,000 a second.
pub(crate) fn ping_interval(fleet: usize) -> Duration {
    Duration::from_millis(fleet as u64 / 8).clamp(PING_INTERVAL, PING_INTERVAL_MAX)
}

wire_structs! {
    /// The checks in a publication.
    pub struct PublishedChecks {
        /// The checks of each instance, by its position.
        instances: Vec<CheckList> = "Instances",
        node: NodeReport = "Node",
        /// Whether the stored results are from before an outage or a reboot.
        is_stale: bool = "Stale",
    }
    /// The checks of a node, and the conditions of its agent.
    pub struct ShownHealth {
        checks: Vec<HealthCheck> = "Checks",
        conditions: Vec<HealthCondition> = "Conditions",
    }
    /// Reply of Holdfast.NodeChecks.
    pub struct NodeChecksResponse {
        health: ShownHealth = "Node",
        ..meta: QueryMeta,
    }
    /// An instance in `consul.namespace` that is published with its own token.
    pub struct RegisteredService {
        /// The program's ID for the instance.
        id: String = "ID",
        /// The program's metadata.
        meta: BTreeMap<String, String> = "Meta",
        extras: Option<Extras> = "Extras",
        /// The program's token.
        token: String = "Token",
        /// Whether one of Consul's files defines the instance, so that its token is the node's.
        is_of_file: bool = "OfFile",
        ..service: PublishedService,
    }
    /// Arguments of Holdfast.ServiceMaintenance, which a server passes on to the node's agent.
    pub struct MaintenanceRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// Name of the service.
        service_name: String = "ServiceName",
        /// Selects the instance with this port; 0 selects all.
        port: u16 = "Port",
        /// Whether the maintenance begins or ends.
        enable: bool = "Enable",
        /// The operator's words.
        reason: String = "Reason",
        ..query: QueryOptions,
    }
    /// A machine that has a node's ID and secret. The reply of Holdfast.NodeHolder.
    pub struct Claimant {
        /// The machine's boot ID.
        boot_id: String = "BootID",
        /// The machine's address towards the servers.
        address: String = "Address",
    }
    /// Arguments of Holdfast.NodePing. It has only the query options that it needs, because it is sent so often.
    pub struct NodePingRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// The node's region.
        region: String = "Region",
        /// The node's SecretID.
        auth_token: String = "AuthToken",
        /// Whether the sender is a relay or a server.
        forwarded: bool = "Forwarded",
        /// Time for which the call may wait for a leader.
        hold_nanos: u64 = "HoldfastHoldLeft",
        /// Time that the leader should wait for this agent beyond `heartbeat.unlist_after`, because of its link.
        slack_millis: u64 = "Slack",
        /// Whether the servers have the present health of the node's instances.
        has_published: bool = "Published",
        ..agent: AgentFields,
    }
    /// Reply of Holdfast.NodePing.
    pub struct NodePingReply {
        /// Whether the node's status is `ready`. Only a heartbeat makes it so.
        is_ready: bool = "Ready",
        /// Time from this ping to the next.
        interval_millis: u64 = "Interval",
    }
    /// Arguments of Holdfast.NodeHolder, which a server passes on to the agent that holds the node.
    pub struct NodeHolderRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// The machine that asks.
        claimant: Claimant = "Claimant",
        ..query: QueryOptions,
    }
}
