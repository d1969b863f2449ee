//! Stubs for Nomad resources that holdfast does not have, such as jobs: authorized callers get an empty list.
//!
//! Tools request these first, and agents forward requests from their own HTTP ports as these calls. The permissions are
//! those of Nomad `nomad/job_endpoint.go`, `alloc_endpoint.go`, `eval_endpoint.go`, `deployment_endpoint.go` and
//! `system_endpoint.go`.

use crate::state::State;
use crate::state::acl::rules::JobCapability;
use crate::wire::body::absent::EmptyListResponse;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::SystemGarbageCollect;

use super::answer::{Call, HandlerResult, arguments, body, namespace_or_default, query_meta};
use super::auth::access::access;
use super::outcome::{Outcome, Reply};
use super::{Ctx, Request};

/// Answers a list that needs `read-job`.
pub(super) fn list(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    empty_list(Some(JobCapability::ReadJob), request, state, ctx)
}

pub(super) fn list_jobs(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    empty_list(Some(JobCapability::ListJobs), request, state, ctx)
}

pub(super) fn list_freely(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    empty_list(None, request, state, ctx)
}

/// The namespace `*` needs no permission: the result is filtered, and empty.
fn empty_list(wanted: Option<JobCapability>, request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: GenericRequest = arguments(request)?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let namespace = namespace_or_default(&args.query.namespace);
    access.require(wanted.is_none_or(|wanted| namespace == "*" || access.acl.allows_jobs(namespace, wanted)))?;
    Ok(body(&EmptyListResponse { meta: query_meta(ctx, 0), ..EmptyListResponse::default() }))
}

/// System.GarbageCollect: there is nothing to collect.
pub(super) fn collect_garbage(request: &Call<'_, SystemGarbageCollect>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    Ok(Outcome::Reply(Reply::default()))
}
