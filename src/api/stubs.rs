//! Stubs for Nomad resources that holdfast does not have, such as jobs: authorized callers get an empty list.
//!
//! Tools request these first, and agents forward requests from their own HTTP ports as these calls. The permissions are
//! those of Nomad `nomad/job_endpoint.go`, `alloc_endpoint.go`, `eval_endpoint.go`, `deployment_endpoint.go` and
//! `system_endpoint.go`.

use crate::state::State;
use crate::state::acl::rules::JobCapability;
use crate::wire::body::absent::EmptyListResponse;
use crate::wire::body::operator::WriteOnly;
use crate::wire::body::query::GenericRequest;

use super::answer::{HandlerResult, arguments, body, namespace_or_default, query_meta};
use super::auth::access::access;
use super::outcome::{Outcome, Reply};
use super::{Ctx, Request};

/// Handles Job.List and similar methods. The namespace `*` needs no permission: the result is filtered, and empty.
pub(super) fn list(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: GenericRequest = arguments(request)?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let wanted = match request.method {
        "Job.List" => Some(JobCapability::ListJobs),
        "CSIPlugin.List" | "CSIVolume.List" | "HostVolume.List" => None,
        _ => Some(JobCapability::ReadJob),
    };
    let namespace = namespace_or_default(&args.query.namespace);
    access.require(wanted.is_none_or(|wanted| namespace == "*" || access.acl.allows_jobs(namespace, wanted)))?;
    Ok(body(&EmptyListResponse { meta: query_meta(ctx, 0), ..EmptyListResponse::default() }))
}

/// System.GarbageCollect: there is nothing to collect.
pub(super) fn collect_garbage(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: WriteOnly = arguments(request)?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    Ok(Outcome::Reply(Reply::default()))
}
