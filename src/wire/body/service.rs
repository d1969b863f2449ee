//! Requests and replies of the `ServiceRegistration.*` and `Holdfast.Service*` methods.
//!
//! Nomad's methods return only the instances that can take traffic. `Holdfast.ServiceInstances` returns all of them,
//! with their health.

#[cfg(feature = "server")]
pub(crate) mod health;

use std::collections::BTreeMap;

use crate::wire::msgpack::Raw;
use crate::wire_structs;

use super::health::HealthCondition;
use super::node_call::AgentFields;
use super::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};

/// Status of an instance that is listed.
pub const PASSING: &str = "passing";
/// Status of an instance whose check fails, or has not passed yet.
pub const FAILING: &str = "failing";
/// Status of an instance whose node is not ready, or whose agent is silent.
pub const NODE_DOWN: &str = "node-down";
/// Status of an instance whose node has been drained.
pub const DRAINING: &str = "draining";
/// State of an instance that is listed although a check warns.
pub const WARNING: &str = "warning";
/// State of an instance that an operator or its program has taken out of use.
pub const MAINTENANCE: &str = "maintenance";
/// State of an instance whose agent has fallen silent together with all others. Lookups return it if they find no other.
pub const UNCONFIRMED: &str = "unconfirmed";

wire_structs! {
    /// An instance of a service, as Nomad's API has it.
    pub struct ServiceRegistration {
        /// Identifies the instance in its namespace.
        id: String = "ID",
        /// Name of the service.
        service_name: String = "ServiceName",
        /// Namespace of the service.
        namespace: String = "Namespace",
        /// ID of the node that publishes the instance.
        node_id: String = "NodeID",
        /// Datacenter of the node.
        datacenter: String = "Datacenter",
        /// Always empty.
        job_id: String = "JobID",
        /// Always empty.
        alloc_id: String = "AllocID",
        /// Tags of the instance.
        tags: Vec<String> = "Tags",
        /// IP address of the instance.
        address: String = "Address",
        /// Port of the instance.
        port: i64 = "Port",
        /// Index of the entry that created the instance.
        create_index: u64 = "CreateIndex",
        /// Index of the last change.
        modify_index: u64 = "ModifyIndex",
    }

    /// Arguments of ServiceRegistration.GetService.
    pub struct ServiceByNameRequest {
        /// Name of the service.
        service_name: String = "ServiceName",
        /// `N|KEY` selects N instances by rendezvous hashing; empty selects all.
        choose: String = "Choose",
        ..query: QueryOptions,
    }

    /// Reply of ServiceRegistration.GetService.
    pub struct ServiceByNameResponse {
        /// The listed instances, in order of ID.
        services: Vec<ServiceRegistration> = "Services",
        ..meta: QueryMeta,
    }

    /// A service that has a listed instance.
    pub struct ServiceStub {
        /// Name of the service.
        service_name: String = "ServiceName",
        /// The tags of all listed instances.
        tags: Vec<String> = "Tags",
    }

    /// The services of one namespace.
    pub struct NamespaceServices {
        /// The namespace.
        namespace: String = "Namespace",
        /// The namespace's services, in order of name.
        services: Vec<ServiceStub> = "Services",
    }

    /// Reply of ServiceRegistration.List, whose arguments are the query options.
    pub struct ServiceListResponse {
        /// The namespaces that have a service.
        services: Vec<NamespaceServices> = "Services",
        ..meta: QueryMeta,
    }

    /// Arguments of ServiceRegistration.DeleteByID.
    pub struct ServiceDeleteRequest {
        /// ID of the instance, or the one that its user has given it.
        id: String = "ID",
        ..write: WriteRequest,
        + {
            /// The service in which to look for an ID that a user has given.
            service_name: String = "HoldfastServiceName",
            /// The name or ID of the instance's node; empty for any.
            node: String = "HoldfastNode",
        }
    }

    /// A check of an instance or of a node, with its last result.
    pub struct HealthCheck {
        /// Identifies the check on its node.
        id: String = "ID",
        /// Name of the check.
        name: String = "Name",
        /// The type of the check, such as `http` or `ttl`.
        kind: String = "Type",
        /// The target that the check probes, such as a URL.
        target: String = "Target",
        /// `passing`, `warning` or `critical`.
        status: String = "Status",
        /// The output of the last probe.
        output: String = "Output",
        /// Whether the check belongs to the node, and so counts for all its instances.
        is_of_node: bool = "OfNode",
    }

    /// An instance with its health.
    pub struct ServiceInstance {
        /// Name of the node.
        node_name: String = "NodeName",
        /// [`PASSING`], [`FAILING`], [`NODE_DOWN`] or [`DRAINING`].
        status: String = "Status",
        /// The reason why the instance is not listed, or is listed although its agent is silent; otherwise empty.
        reason: String = "Reason",
        /// Time at which the status began, in nanoseconds since the Unix epoch.
        since: i64 = "Since",
        /// The status, refined by [`WARNING`], [`MAINTENANCE`] and [`UNCONFIRMED`].
        state: String = "State",
        /// The ID that the user has given the instance, which is unique only on its node; empty for none.
        given_id: String = "GivenID",
        /// Metadata of the instance.
        meta: BTreeMap<String, String> = "Meta",
        /// The checks of the instance, then those of its node. The latter have a target and an output only for a caller
        /// who may read nodes.
        checks: Vec<HealthCheck> = "Checks",
        /// The conditions of the node's agent, for a caller who may read nodes.
        conditions: Vec<HealthCondition> = "Conditions",
        ..registration: ServiceRegistration,
    }

    /// Arguments of Holdfast.ServiceInstances. The namespace may be `*`; the prefix applies to the service's name.
    pub struct ServiceInstancesRequest {
        /// Selects the instances of this service, unless empty.
        service_name: String = "ServiceName",
        /// Selects the instances on this node, unless empty.
        node_id: String = "NodeID",
        ..query: QueryOptions,
    }

    /// Reply of Holdfast.ServiceInstances.
    pub struct ServiceInstancesResponse {
        /// The instances, in order of namespace, name and ID.
        instances: Vec<ServiceInstance> = "Instances",
        ..meta: QueryMeta,
    }

    /// Numbers of instances by state. All but `warning` add up to the number of those that are not listed.
    #[derive(Copy)]
    pub struct StateCounts {
        /// Instances that are listed although a check warns.
        warning: u64 = "Warning",
        /// Instances with a critical check.
        failing: u64 = "Failing",
        /// Instances in maintenance.
        maintenance: u64 = "Maintenance",
        /// Instances whose node is not ready, or whose agent is silent.
        node_down: u64 = "NodeDown",
        /// Instances on drained nodes.
        draining: u64 = "Draining",
    }

    /// A service with the number of its instances.
    pub struct ServiceSummary {
        /// Namespace of the service.
        namespace: String = "Namespace",
        /// Name of the service.
        service_name: String = "ServiceName",
        /// Number of listed instances.
        listed: u64 = "Listed",
        /// Number of instances that are not listed.
        unlisted: u64 = "Unlisted",
        /// Number of the unlisted instances that a plain lookup still returns. They count as `node_down`.
        unconfirmed: u64 = "Unconfirmed",
        /// The tags of all instances.
        tags: Vec<String> = "Tags",
        ..states: StateCounts,
    }

    /// Reply of Holdfast.ServiceSummaries, whose arguments are the query options. The namespace may be `*`.
    pub struct ServiceSummariesResponse {
        /// The services, in order of namespace and name.
        services: Vec<ServiceSummary> = "Services",
        ..meta: QueryMeta,
    }

    /// An instance as its node publishes it. Namespace, name, address and port identify it on the node.
    pub struct PublishedService {
        /// Namespace of the service.
        namespace: String = "Namespace",
        /// Name of the service.
        name: String = "Name",
        /// IP address of the instance.
        address: String = "Address",
        /// Port of the instance.
        port: i64 = "Port",
        /// Tags of the instance.
        tags: Vec<String> = "Tags",
        /// Whether the check passes; true without a check. `None` if the check has no result yet: a stored instance
        /// then keeps its health, and a new one is failing.
        passing: Option<bool> = "Passing",
        /// The reason why the check fails.
        reason: String = "Reason",
    }

    /// Arguments of Holdfast.ServicePublish, which replaces all instances of a node. The token of the write request is
    /// the node's SecretID.
    pub struct ServicePublishRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// The ACL token that permits the services in their namespaces.
        service_token: String = "ServiceToken",
        /// All instances of the node.
        services: Vec<PublishedService> = "Services",
        ..write: WriteRequest,
        ..agent: AgentFields,
        + {
            /// Positions of the instances whose check has no result and whose stored health is from before an outage or a
            /// reboot. They are sent as failing.
            stale: Vec<u64> = "HoldfastStale",
            /// A token that the servers use instead of the service token, unless it permits less.
            new_token: Option<String> = "HoldfastNewToken",
            /// The instances that programs have registered at holdfast's agent. Their positions follow those of `services`.
            #[doc(hidden)]
            registered: Vec<super::node_agent::RegisteredService> = "HoldfastRegistered" if feature = "server",
            /// The checks of holdfast's agent, which `Passing` and `Reason` of each instance sum up.
            #[doc(hidden)]
            checks: Option<super::node_agent::PublishedChecks> = "HoldfastChecks" if feature = "server",
            /// For Holdfast.ServicePublishPart, the first and the last hash of each range of instances that it replaces.
            #[doc(hidden)]
            covered: Vec<u64> = "HoldfastCovered",
            /// The revision that the node's instances must have for such a part.
            #[doc(hidden)]
            revision: Option<u64> = "HoldfastRevision",
        }
    }

    /// An instance that was not published.
    pub struct RefusedService {
        /// Position of the instance in the request, from 0.
        position: u64 = "Position",
        /// The cause and the remedy.
        reason: String = "Reason",
    }

    /// Reply of Holdfast.ServicePublish.
    pub struct ServicePublishResponse {
        /// The instances that were refused. The others are published.
        refused: Vec<RefusedService> = "Refused",
        ..meta: WriteMeta,
        + {
            /// The reason why the new token was not used; empty if it was. `None` if the request had none.
            token_refusal: Option<String> = "HoldfastTokenRefusal",
            /// Whether the servers have stored the checks in full, rather than each instance's summary.
            stores_checks: bool = "HoldfastStoresChecks",
            /// Whether only a lack of room has kept them from that.
            lacks_room: bool = "HoldfastLacksRoom",
            /// The encoded `OwnPermissions` of the service token, if the servers have stored the checks or marked them as omitted.
            #[doc(hidden)]
            own_rights: Raw = "HoldfastOwnRights",
            /// The revision of the node's instances before the call, if the servers take Holdfast.ServicePublishPart.
            #[doc(hidden)]
            revision: Option<u64> = "HoldfastRevision",
            /// Whether the instances were not published, because the stored ones differ too much from what the agent knows.
            #[doc(hidden)]
            is_outdated: bool = "HoldfastOutdated",
        }
    }
}
