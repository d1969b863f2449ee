//! Replies for Nomad resources that holdfast does not have: jobs and everything that belongs to them.

use crate::wire::body::query::QueryMeta;
use crate::wire::msgpack::Raw;
use crate::wire_structs;

wire_structs! {
    /// The empty reply of Alloc.List, Deployment.List, Job.List and similar methods. Each method has its own list
    /// field, and a client skips the others.
    pub struct EmptyListResponse {
        /// Of Alloc.List.
        allocations: Vec<Raw> = "Allocations",
        /// Of Deployment.List.
        deployments: Vec<Raw> = "Deployments",
        /// Of Eval.List.
        evaluations: Vec<Raw> = "Evaluations",
        /// Of Job.List.
        jobs: Vec<Raw> = "Jobs",
        /// Of CSIPlugin.List.
        plugins: Vec<Raw> = "Plugins",
        /// Of Scaling.ListPolicies.
        policies: Vec<Raw> = "Policies",
        /// Of ServiceRegistration.List.
        services: Vec<Raw> = "Services",
        /// Of CSIVolume.List and HostVolume.List.
        volumes: Vec<Raw> = "Volumes",
        ..meta: QueryMeta,
    }
}
