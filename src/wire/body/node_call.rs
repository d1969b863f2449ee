//! Requests and replies of Node.*, and the arguments of calls that are forwarded to a node.
//!
//! Source: Nomad `nomad/structs/structs.go`.

use std::collections::BTreeMap;

use crate::wire::body::node::{DrainStrategy, LastDrain, NodeEvent};
use crate::wire::body::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};
use crate::wire::msgpack::{Decoder, Encoder, Kind, Msg, Raw, Result, charge_copy};
use crate::wire_structs;

wire_structs! {
    /// The fields of a node that Node.Register decodes. The rest stays encoded.
    pub struct NodeHead {
        /// ID of the node.
        id: String = "ID",
        /// The secret that authenticates the node.
        secret_id: String = "SecretID",
        /// The node's datacenter.
        datacenter: String = "Datacenter",
        /// The node's name.
        name: String = "Name",
        /// `ip:port` of its HTTP API.
        http_addr: String = "HTTPAddr",
        /// `nomad.version` and many more.
        attributes: BTreeMap<String, String> = "Attributes",
        /// The node's pool; empty means `default`.
        node_pool: String = "NodePool",
        /// The node's class.
        node_class: String = "NodeClass",
        /// The status that the node reports for itself.
        status: String = "Status",
    }
    /// The fields that holdfast's own agent adds to its writes.
    pub struct AgentFields {
        + {
            /// The boot ID of the agent's machine; empty from any other agent.
            boot_id: String = "HoldfastBootID",
            /// In a registration: the holder of the node has not answered, so this machine replaces it.
            takes_over: bool = "HoldfastTakesOver",
            /// In a heartbeat or ping: the agent is stopping, so the node is down unless another process follows soon.
            leaving: bool = "HoldfastLeaving",
            /// In a heartbeat with `leaving`: the machine leaves the cluster, so its node is removed.
            departs: bool = "HoldfastDeparts",
            /// In a ping: the machine is shutting down, so its instances are unlisted although it is alive.
            withdraws: bool = "HoldfastWithdraws",
        }
    }
    /// Arguments of Node.Register.
    pub struct NodeRegisterRequest {
        /// The node.
        node: NodeArgument = "Node",
        /// Not used by any peer seen.
        node_event: Option<NodeEvent> = "NodeEvent",
        /// Set between servers.
        create_node_pool: bool = "CreateNodePool",
        ..write: WriteRequest,
        ..agent: AgentFields,
    }
    /// Arguments of Node.UpdateStatus.
    pub struct NodeUpdateStatusRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// `initializing`, `ready` or `down`.
        status: String = "Status",
        /// Set between servers.
        identity_signing_key_id: String = "IdentitySigningKeyID",
        /// Whether to issue a new identity, regardless of the old one's remaining lifetime.
        force_identity_renewal: bool = "ForceIdentityRenewal",
        /// To be appended to the node's events.
        node_event: Option<NodeEvent> = "NodeEvent",
        /// Seconds since the Unix epoch; 0 for the time of the entry.
        updated_at: i64 = "UpdatedAt",
        ..write: WriteRequest,
        ..agent: AgentFields,
    }
    /// Arguments of Node.Deregister.
    pub struct NodeDeregisterRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        ..write: WriteRequest,
    }
    /// Arguments of Node.BatchDeregister.
    pub struct NodeBatchDeregisterRequest {
        /// IDs of the nodes.
        node_ids: Vec<String> = "NodeIDs",
        ..write: WriteRequest,
    }
    /// Arguments of Node.GetNode, Node.GetClientAllocs, Node.GetAllocs and Status.HasNodeConn.
    pub struct NodeSpecificRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// The node's secret, by which agents of version 1.1 authenticate.
        secret_id: String = "SecretID",
        ..query: QueryOptions,
    }
    /// Optional fields to include in the items of a node list.
    pub struct NodeItemFields {
        /// NodeResources and ReservedResources.
        resources: bool = "Resources",
        /// The attribute `os.name`.
        os: bool = "OS",
    }
    /// The last field of [`NodeListRequest`], which stands behind its options.
    pub struct NodeListFields {
        /// `nil` for none.
        fields: Option<NodeItemFields> = "Fields",
        + {
            /// Whether [`NodeListItem::silence`] is wanted. It changes without the index of the nodes.
            wants_silence: bool = "HoldfastSilence",
        }
    }
    /// Arguments of Node.List.
    pub struct NodeListRequest {
        ..query: QueryOptions,
        ..list: NodeListFields,
    }
    /// Arguments of Node.UpdateAlloc.
    pub struct AllocUpdateRequest {
        /// Allocations, of which only the node and the id are looked at.
        alloc: Vec<AllocHead> = "Alloc",
        /// Must be empty.
        evals: Vec<Raw> = "Evals",
        ..write: WriteRequest,
    }
    /// The fields of an allocation that are looked at.
    pub struct AllocHead {
        /// The allocation's ID.
        id: String = "ID",
        /// The allocation's node.
        node_id: String = "NodeID",
    }
    /// Arguments of Node.EmitEvents.
    pub struct EmitNodeEventsRequest {
        /// By node id.
        node_events: BTreeMap<String, Vec<NodeEvent>> = "NodeEvents",
        ..write: WriteRequest,
    }
    /// Arguments of Node.UpdateDrain.
    pub struct NodeUpdateDrainRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// `nil` ends the drain.
        drain_strategy: Option<DrainStrategy> = "DrainStrategy",
        /// Makes the node eligible when the drain ends.
        mark_eligible: bool = "MarkEligible",
        /// Must not be set.
        node_event: Option<NodeEvent> = "NodeEvent",
        /// Ignored; the time of the log entry is used.
        updated_at: i64 = "UpdatedAt",
        /// Kept in LastDrain.
        meta: BTreeMap<String, String> = "Meta",
        /// Set between servers.
        updated_by: String = "UpdatedBy",
        ..write: WriteRequest,
    }
    /// Arguments of Node.UpdateEligibility.
    pub struct NodeUpdateEligibilityRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// `eligible` or `ineligible`.
        eligibility: String = "Eligibility",
        /// Must not be set.
        node_event: Option<NodeEvent> = "NodeEvent",
        /// Ignored; the time of the log entry is used.
        updated_at: i64 = "UpdatedAt",
        ..write: WriteRequest,
    }
    /// Arguments of Node.Evaluate.
    pub struct NodeEvaluateRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        ..write: WriteRequest,
    }
    /// The fields needed to forward a call to a node.
    pub struct NodeTarget {
        /// ID of the node.
        node_id: String = "NodeID",
        /// The caller's token.
        auth_token: String = "AuthToken",
    }
    /// The fields needed to route a call about an allocation.
    pub struct AllocTarget {
        /// ID of the allocation.
        alloc_id: String = "AllocID",
        /// The namespace; empty means `default`.
        namespace: String = "Namespace",
        /// The caller's token.
        auth_token: String = "AuthToken",
    }
    /// A server, as advertised to agents.
    pub struct NodeServerInfo {
        /// `ip:port` to dial.
        rpc_advertise_addr: String = "RPCAdvertiseAddr",
        /// Always 0, as in 2.x.
        rpc_major_version: i32 = "RPCMajorVersion",
        /// Always 0, as in 2.x.
        rpc_minor_version: i32 = "RPCMinorVersion",
        /// The server's datacenter.
        datacenter: String = "Datacenter",
    }
    /// Reply of Node.Register, UpdateStatus, Deregister, BatchDeregister and Evaluate.
    pub struct NodeUpdateResponse {
        /// Nanoseconds to the next heartbeat.
        heartbeat_ttl: i64 = "HeartbeatTTL",
        /// Always empty: holdfast creates no evaluations.
        eval_ids: Option<Vec<String>> = "EvalIDs",
        /// 0.
        eval_create_index: u64 = "EvalCreateIndex",
        /// Index of the write, 0 when there was none.
        node_modify_index: u64 = "NodeModifyIndex",
        /// 0.
        features: u64 = "Features",
        /// `ip:port` of the leader.
        leader_rpc_addr: String = "LeaderRPCAddr",
        /// Number of registered nodes.
        num_nodes: i32 = "NumNodes",
        /// Servers with which the agent replaces its own list.
        servers: Option<Vec<NodeServerInfo>> = "Servers",
        /// `eligible` or `ineligible`.
        scheduling_eligibility: String = "SchedulingEligibility",
        /// A JSON Web Token, when there is a new one.
        signed_identity: Option<String> = "SignedIdentity",
        ..meta: QueryMeta,
        + {
            /// In the reply to a heartbeat: index of the last change to the node's instances; 0 if it has none. An agent
            /// publishes again if it did not make that change.
            services_revision: u64 = "HoldfastServicesRevision",
        }
    }
    /// Reply of Node.UpdateDrain and UpdateEligibility.
    pub struct NodeChangeResponse {
        /// Index of the write.
        node_modify_index: u64 = "NodeModifyIndex",
        /// Always empty: holdfast creates no evaluations.
        eval_ids: Option<Vec<String>> = "EvalIDs",
        /// 0.
        eval_create_index: u64 = "EvalCreateIndex",
        ..meta: WriteMeta,
    }
    /// Reply of Node.GetNode.
    pub struct SingleNodeResponse {
        /// The node as a map; nil when there is none.
        node: Raw = "Node",
        ..meta: QueryMeta,
    }
    /// Reply of Holdfast.NodeHeard.
    pub struct NodeHeardResponse {
        /// Nanoseconds since 1970; 0 for a node that is down, or has not been heard since the leader was elected.
        last_heartbeat: i64 = "LastHeartbeat",
        ..meta: QueryMeta,
    }
    /// A node in a list.
    pub struct NodeListItem {
        /// Host of its HTTP address.
        address: String = "Address",
        /// ID of the node.
        id: String = "ID",
        /// `os.name`, when asked for.
        attributes: Option<BTreeMap<String, String>> = "Attributes",
        /// The node's datacenter.
        datacenter: String = "Datacenter",
        /// The node's name.
        name: String = "Name",
        /// The node's pool.
        node_pool: String = "NodePool",
        /// The node's class.
        node_class: String = "NodeClass",
        /// The version of its agent.
        version: String = "Version",
        /// Whether it is drained.
        drain: bool = "Drain",
        /// `eligible` or `ineligible`.
        scheduling_eligibility: String = "SchedulingEligibility",
        /// `initializing`, `ready` or `down`.
        status: String = "Status",
        /// Explanation of the status.
        status_description: String = "StatusDescription",
        /// Encoded value from the node's registration.
        drivers: Raw = "Drivers",
        /// Encoded value from the node's registration.
        host_volumes: Raw = "HostVolumes",
        /// Encoded value from the node's registration, if requested.
        node_resources: Raw = "NodeResources",
        /// Encoded value from the node's registration, if requested.
        reserved_resources: Raw = "ReservedResources",
        /// The last drain.
        last_drain: Option<LastDrain> = "LastDrain",
        /// Index at which the node first registered.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
        + {
            /// For an ineligible node with a past drain: whether a drain has begun since the node was last eligible.
            is_drained: Option<bool> = "HoldfastDrained",
            /// On request: `silent` or `stopped`, for a node that is ready although its agent sends no pings.
            silence: Option<String> = "HoldfastSilence",
        }
    }
    /// Reply of Node.List.
    pub struct NodeListResponse {
        /// In the order of their ids.
        nodes: Vec<NodeListItem> = "Nodes",
        ..meta: QueryMeta,
    }
    /// Reply of Node.GetClientAllocs.
    pub struct NodeClientAllocsResponse {
        /// Modify index by allocation id.
        allocs: BTreeMap<String, u64> = "Allocs",
        /// Tokens by allocation id.
        migrate_tokens: BTreeMap<String, String> = "MigrateTokens",
        ..meta: QueryMeta,
    }
    /// Reply of Node.GetAllocs.
    pub struct NodeAllocsResponse {
        /// None.
        allocs: Option<Vec<Raw>> = "Allocs",
        ..meta: QueryMeta,
    }
}

#[cfg(feature = "server")]
impl NodeListItem {
    /// Returns the status for people, in which the agent's silence takes the place of `ready`.
    pub(crate) fn shown_status(&self) -> &str {
        self.silence.as_deref().unwrap_or(&self.status)
    }
}

/// The node in Node.Register: the decoded fields and the complete encoded value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeArgument {
    /// The decoded fields; `None` for nil.
    pub head: Option<NodeHead>,
    /// The complete node, as an encoded map.
    pub raw: Raw,
}

impl Msg for NodeArgument {
    fn encode(&self, e: &mut Encoder) {
        self.raw.encode(e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        Ok(decode_with_raw(d)?.map_or_else(NodeArgument::default, |(head, raw)| NodeArgument { head: Some(head), raw }))
    }
}

/// Decodes a node's `H` fields and also returns its complete encoding; `None` for nil.
///
/// The node must be a map. In array form, fields that this build does not know could not be preserved.
pub(crate) fn decode_with_raw<H: Msg>(d: &mut Decoder<'_>) -> Result<Option<(H, Raw)>> {
    match d.kind()? {
        Kind::Nil => d.nil().map(|_| None),
        Kind::Map => {
            let (head, raw) = d.with_raw(H::decode)?;
            charge_copy(d, raw.len())?;
            Ok(Some((head, Raw(raw.into()))))
        }
        _ => Err(d.error("a node is a map")),
    }
}
