//! The type [`Node`], a node as it is displayed. It is the only message body that just the client defines; all others
//! are in [`crate::wire::body`].
//!
//! Source: Nomad `nomad/structs/structs.go`.

use std::collections::BTreeMap;

use crate::wire::body::node::NodeEvent;
use crate::wire::msgpack::Raw;
use crate::wire_structs;

wire_structs! {
    /// The fields of a node that are displayed. Servers have no such type: they store the map that the agent registered
    /// unchanged, and add their own fields when they send it.
    pub struct Node {
        /// The node's ID, a UUID.
        id: String = "ID",
        /// The node's name.
        name: String = "Name",
        /// The node's datacenter.
        datacenter: String = "Datacenter",
        /// The node's pool.
        node_pool: String = "NodePool",
        /// The node's class.
        node_class: String = "NodeClass",
        /// `ip:port` of the node's agent.
        http_addr: String = "HTTPAddr",
        /// Properties of the node that its agent detected.
        attributes: BTreeMap<String, String> = "Attributes",
        /// Metadata that the operator set.
        meta: BTreeMap<String, String> = "Meta",
        /// `initializing`, `ready`, `down` or `disconnected`.
        status: String = "Status",
        /// A description of the status.
        status_description: String = "StatusDescription",
        /// Time of the last status change, in seconds since the Unix epoch.
        status_updated_at: i64 = "StatusUpdatedAt",
        /// `eligible` or `ineligible`.
        scheduling_eligibility: String = "SchedulingEligibility",
        /// The drain settings; set while the node is being drained.
        drain: Raw = "DrainStrategy",
        /// The last ten events of the node.
        events: Vec<NodeEvent> = "Events",
        /// Index of the node's registration.
        create_index: u64 = "CreateIndex",
        /// Index of the node's last change.
        modify_index: u64 = "ModifyIndex",
    }
}
