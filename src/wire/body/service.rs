//! Requests and replies of the `ServiceRegistration.*` and `Holdfast.Service*` methods.
//!
//! Nomad's methods return only the instances that can take traffic. `Holdfast.ServiceInstances` returns all of them,
//! with their health.

#[cfg(feature = "core")]
pub(crate) mod health;

use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};

/// Status of an instance that is listed.
pub const PASSING: &str = "passing";
/// Status of an instance whose check fails, or has not passed yet.
pub const FAILING: &str = "failing";
/// Status of an instance whose node is not ready, or whose agent is silent.
pub const NODE_DOWN: &str = "node-down";
/// Status of an instance whose node has been drained.
pub const DRAINING: &str = "draining";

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
        /// ID of the instance.
        id: String = "ID",
        ..write: WriteRequest,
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
        /// The tags of all instances.
        tags: Vec<String> = "Tags",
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
    }
}
