//! Bodies of NodePool.*.
//!
//! Source: Nomad `nomad/structs/node_pool.go`.

use std::collections::BTreeMap;

use crate::wire::body::node_call::NodeListFields;
use crate::wire::body::query::{QueryMeta, QueryOptions, WriteRequest};
use crate::wire::msgpack::Raw;
use crate::wire_structs;

wire_structs! {
    /// A node pool.
    pub struct NodePool {
        /// The index of the entry that made it.
        create_index: u64 = "CreateIndex",
        /// Free-form description.
        description: String = "Description",
        /// Hash of the user-settable fields; nil for a pool that no user has written.
        hash: Raw = "Hash",
        /// User-defined metadata.
        meta: Option<BTreeMap<String, String>> = "Meta",
        /// The index of its last change.
        modify_index: u64 = "ModifyIndex",
        /// The pool's name.
        name: String = "Name",
        /// Lifetime of the identities of the pool's nodes, in nanoseconds.
        node_identity_ttl: i64 = "NodeIdentityTTL",
        /// Scheduler settings. Stored and returned, but not interpreted.
        scheduler_configuration: Raw = "SchedulerConfiguration",
    }
    /// Arguments of NodePool.GetNodePool and NodePool.ListJobs.
    pub struct NodePoolRequest {
        /// Name of the pool.
        name: String = "Name",
        ..query: QueryOptions,
    }
    /// Arguments of NodePool.ListNodes.
    pub struct NodePoolNodesRequest {
        /// Name of the pool.
        name: String = "Name",
        ..list: NodeListFields,
        ..query: QueryOptions,
    }
    /// Reply of NodePool.GetNodePool.
    pub struct SingleNodePoolResponse {
        /// Nil when there is none of this name.
        node_pool: Option<NodePool> = "NodePool",
        ..meta: QueryMeta,
    }
    /// Reply of NodePool.List.
    pub struct NodePoolListResponse {
        /// By name.
        node_pools: Vec<NodePool> = "NodePools",
        ..meta: QueryMeta,
    }
    /// Arguments of NodePool.UpsertNodePools.
    pub struct NodePoolUpsertRequest {
        /// The objects to create or update.
        node_pools: Vec<NodePool> = "NodePools",
        ..write: WriteRequest,
    }
    /// Arguments of NodePool.DeleteNodePools.
    pub struct NodePoolDeleteRequest {
        /// Names of the pools to delete.
        names: Vec<String> = "Names",
        ..write: WriteRequest,
    }
}
