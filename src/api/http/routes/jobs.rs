//! Routes for the lists of jobs and of what belongs to them. They are empty at holdfast servers, but a relay in front of
//! Nomad returns real rows, so each passes on the parameters that select rows and fields.
//!
//! Source: Nomad's HTTP API documentation.

use crate::api::methods::Served;
use crate::wire::body::query::QueryOptions;
use crate::wire::methods::{self, Takes};
use crate::wire_structs;

use super::{PlanResult, RouteRequest};
use crate::api::http::render::Rendering;

wire_structs! {
    /// The optional fields of a listed job.
    pub struct JobFields {
        /// The job's metadata.
        meta: bool = "Meta",
    }
    /// Arguments of Job.List and NodePool.ListJobs.
    pub struct JobListRequest {
        /// Name of the pool, for NodePool.ListJobs.
        name: String = "Name",
        /// The optional fields to include.
        fields: JobFields = "Fields",
        ..query: QueryOptions,
    }
    /// The optional fields of a listed allocation.
    pub struct AllocFields {
        /// The allocated resources.
        resources: bool = "Resources",
        /// The states of the tasks.
        task_states: bool = "TaskStates",
    }
    /// Arguments of Alloc.List.
    pub struct AllocListRequest {
        /// The optional fields to include.
        fields: AllocFields = "Fields",
        ..query: QueryOptions,
    }
    /// Arguments of Eval.List. An empty field selects all rows.
    pub struct EvalListRequest {
        /// ID of the job.
        job: String = "FilterJobID",
        /// Status of the evaluation.
        status: String = "FilterEvalStatus",
        ..query: QueryOptions,
    }
    /// Arguments of Scaling.ListPolicies. An empty field selects all rows.
    pub struct ScalingListRequest {
        /// ID of the job.
        job: String = "Job",
        /// Type of the policy.
        kind: String = "Type",
        ..query: QueryOptions,
    }
    /// Arguments of CSIVolume.List and HostVolume.List. An empty field selects all rows.
    pub struct VolumeListRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// Name of the node pool, for host volumes.
        node_pool: String = "NodePool",
        /// ID of the plugin, for CSI volumes.
        plugin_id: String = "PluginID",
        ..query: QueryOptions,
    }
}

// Only a Nomad server reads the further fields.
impl Takes<JobListRequest> for methods::JobList {}
impl Takes<JobListRequest> for methods::NodePoolListJobs {}
impl Takes<AllocListRequest> for methods::AllocList {}
impl Takes<EvalListRequest> for methods::EvalList {}
impl Takes<ScalingListRequest> for methods::ScalingListPolicies {}
impl Takes<VolumeListRequest> for methods::HostVolumeList {}
impl Takes<VolumeListRequest> for methods::CsiVolumeList {}

pub(super) fn job_list(ask: &RouteRequest<'_>, method: impl Served + Takes<JobListRequest>) -> PlanResult {
    let query = ask.read()?;
    let fields = JobFields { meta: ask.selects("meta")?.unwrap_or(false) };
    let arguments = JobListRequest { name: ask.part(0).to_owned(), fields, query };
    ask.call(method, &arguments, Rendering::List("Jobs"))
}

pub(super) fn allocations(ask: &RouteRequest<'_>) -> PlanResult {
    let query = ask.read()?;
    let fields = AllocFields {
        resources: ask.selects("resources")?.unwrap_or(false),
        task_states: ask.selects("task_states")?.unwrap_or(true),
    };
    ask.call(methods::AllocList, &AllocListRequest { fields, query }, Rendering::List("Allocations"))
}

pub(super) fn evaluations(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments =
        EvalListRequest { job: ask.query.text("job"), status: ask.query.text("status"), query: ask.read()? };
    ask.call(methods::EvalList, &arguments, Rendering::List("Evaluations"))
}

pub(super) fn scaling_policies(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = ScalingListRequest { job: ask.query.text("job"), kind: ask.query.text("type"), query: ask.read()? };
    ask.call(methods::ScalingListPolicies, &arguments, Rendering::List("Policies"))
}

pub(super) fn volumes(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = VolumeListRequest {
        node_id: ask.query.text("node_id"),
        node_pool: ask.query.text("node_pool"),
        plugin_id: ask.query.text("plugin_id"),
        query: ask.read()?,
    };
    match ask.query.get("type") {
        Some("host") => ask.call(methods::HostVolumeList, &arguments, Rendering::List("Volumes")),
        _ => ask.call(methods::CsiVolumeList, &arguments, Rendering::List("Volumes")),
    }
}
