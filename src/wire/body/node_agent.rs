//! The fields and calls by which holdfast's own node agent differs from Nomad's. Servers that do not know the fields
//! skip them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::service::Extras;
use crate::wire::entry::check::{CheckList, NodeReport};
use crate::wire::msgpack::Raw;
use crate::wire_structs;

use super::health::HealthCondition;
use super::node_call::{NodeRegisterRequest, NodeUpdateResponse, NodeUpdateStatusRequest};
use super::query::{QueryMeta, QueryOptions};
use super::service::{
    PublishedService, ServiceDeleteRequest, ServiceInstance, ServicePublishRequest, ServicePublishResponse,
};

/// The node attribute with the boot ID of the machine that holds the node: that of its running kernel, extended by the
/// identity of the agent's state directory, because containers share a kernel.
pub(crate) const BOOT_ID: &str = "unique.holdfast.boot_id";
/// The node attribute with the version of holdfast's agent.
pub(crate) const AGENT_VERSION: &str = "holdfast.version";
/// The node attribute that is present if the agent sends pings.
pub(crate) const PINGS: &str = "holdfast.pings";
/// The end of the attribute `nomad.version` while the servers may have only the summaries of the agent's checks.
pub(crate) const SUMMARIZED: &str = ".summarized";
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
    /// The fields that the agent adds to its writes.
    pub struct AgentFields {
        /// The boot ID of the agent's machine; empty from any other agent.
        boot_id: String = "HoldfastBootID",
        /// In a registration: the holder of the node has not answered, so this machine replaces it.
        takes_over: bool = "HoldfastTakesOver",
        /// In a heartbeat or ping: the agent is stopping, so the node is down unless another process follows soon.
        leaving: bool = "HoldfastLeaving",
    }
    /// Arguments of Node.Register.
    pub struct AgentRegistration {
        ..request: NodeRegisterRequest,
        ..agent: AgentFields,
    }
    /// Arguments of Node.UpdateStatus.
    pub struct AgentHeartbeat {
        ..request: NodeUpdateStatusRequest,
        ..agent: AgentFields,
    }
    /// Reply of Node.UpdateStatus for a node that has instances.
    pub struct AgentHeartbeatReply {
        /// Index of the last change to the node's instances. The agent publishes again if it did not make that change.
        services_revision: u64 = "HoldfastServicesRevision",
        ..reply: NodeUpdateResponse,
    }
    /// Arguments of Holdfast.ServicePublish.
    pub struct AgentPublication {
        /// Positions of the instances whose check has no result and whose stored health is from before an outage or a
        /// reboot. They are sent as failing, for servers that do not know this field.
        stale: Vec<u64> = "HoldfastStale",
        /// The token of a reload, which the servers use instead of the service token unless it permits less.
        new_token: Option<String> = "HoldfastNewToken",
        /// The instances that programs have registered. Their positions follow those of the request's own.
        registered: Vec<RegisteredService> = "HoldfastRegistered",
        /// `None` from older agents. For older servers, `Passing` and `Reason` of each instance sum the checks up.
        checks: Option<PublishedChecks> = "HoldfastChecks",
        ..request: ServicePublishRequest,
        ..agent: AgentFields,
    }
    /// The checks in a publication.
    pub struct PublishedChecks {
        /// The checks of each instance, by its position.
        instances: Vec<CheckList> = "Instances",
        node: NodeReport = "Node",
        /// Whether the stored results are from before an outage or a reboot.
        is_stale: bool = "Stale",
    }
    /// A check as holdfast's own methods show it.
    pub struct ShownCheck {
        id: String = "ID",
        name: String = "Name",
        kind: String = "Type",
        target: String = "Target",
        status: String = "Status",
        output: String = "Output",
        is_of_node: bool = "OfNode",
    }
    /// The checks of a node or an instance, and the conditions of the node's agent. Older servers send neither.
    pub struct ShownHealth {
        checks: Vec<ShownCheck> = "Checks",
        conditions: Vec<HealthCondition> = "Conditions",
    }
    /// An item in the reply of Holdfast.ServiceInstances.
    pub struct CheckedInstance {
        /// The status, refined by `warning` and `maintenance`. Older servers send none of these three fields.
        state: String = "State",
        /// The ID that the user has given the instance, which is unique only on its node; empty for none.
        given_id: String = "GivenID",
        meta: BTreeMap<String, String> = "Meta",
        ..health: ShownHealth,
        ..instance: ServiceInstance,
    }
    /// Reply of Holdfast.ServiceInstances.
    pub struct CheckedInstancesResponse {
        instances: Vec<CheckedInstance> = "Instances",
        ..meta: QueryMeta,
    }
    /// Reply of Holdfast.NodeChecks.
    pub struct NodeChecksResponse {
        health: ShownHealth = "Node",
        ..meta: QueryMeta,
    }
    /// An instance in `consul.namespace` that is published with its own token. Older servers do not see it.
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
    /// Reply of Holdfast.ServicePublish.
    pub struct AgentPublicationReply {
        /// The reason why the new token was not used; empty if it was. `None` from servers that do not try it.
        token_refusal: Option<String> = "HoldfastTokenRefusal",
        /// Whether the servers have stored the checks in full, rather than each instance's summary.
        stores_checks: bool = "HoldfastStoresChecks",
        /// Whether only a lack of room has kept them from that.
        lacks_room: bool = "HoldfastLacksRoom",
        /// The encoded `OwnRights` of the service token, if the servers have stored the checks or marked them as omitted.
        own_rights: Raw = "HoldfastOwnRights",
        ..reply: ServicePublishResponse,
    }
    /// Arguments of ServiceRegistration.DeleteByID, whose ID may also be the one that the user has given.
    pub struct InstanceDeletion {
        /// The service in which to look for a given ID.
        service_name: String = "HoldfastServiceName",
        /// The name or ID of the instance's node; empty for any.
        node: String = "HoldfastNode",
        ..request: ServiceDeleteRequest,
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
