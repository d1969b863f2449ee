//! The handler of Holdfast.Top. It only checks the permission; `src/server/report/top.rs` builds the reply.

use crate::api::answer::{HandlerResult, arguments};
use crate::api::auth::access::access;
use crate::api::outcome::{Effect, Outcome, Reply};
use crate::api::{Ctx, Request};
use crate::state::State;
use crate::wire::body::top::TopRequest;

/// Holdfast.Top: the heaviest clients of the region. It needs no leader.
pub(in crate::api) fn clients(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: TopRequest = arguments(request)?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    Ok(Outcome::Reply(Reply { effects: vec![Effect::ReportUsage], ..Reply::default() }))
}
