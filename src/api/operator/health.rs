//! Handlers that report health conditions, which the server gathers in `src/server/report/health`.

use crate::api::answer::{Call, HandlerResult};
use crate::api::auth::access::access;
use crate::api::{Ctx, ServerEntry, ServerStatus};
use crate::state::State;
use crate::wire::body::health::{HealthCondition, HealthResponse, ServerConditionsResponse};
use crate::wire::methods::{HoldfastHealth, ServerConditions};

/// Holdfast.Health: this server's conditions. It needs no token, since load balancers have none, and since tokens
/// cannot be checked reliably on a server that is unwell.
pub(in crate::api) fn own(request: &Call<'_, HoldfastHealth>, _: &State, ctx: &Ctx) -> HandlerResult {
    request.arguments()?;
    let health = response(&ctx.server.name, Some(&ctx.conditions));
    Ok(request.reply(&HealthResponse { region: ctx.server.region.clone(), ..health }))
}

/// Holdfast.ServerConditions: the conditions of all servers, from their heartbeats. It needs no leader.
pub(in crate::api) fn of_servers(request: &Call<'_, ServerConditions>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    let servers = ctx.servers.iter().map(|server| response(&server.name, conditions_of(server, ctx))).collect();
    Ok(request.reply(&ServerConditionsResponse { servers }))
}

/// Returns a server's current conditions, or `None` if it no longer reports.
pub(super) fn conditions_of<'a>(server: &'a ServerEntry, ctx: &'a Ctx) -> Option<&'a [HealthCondition]> {
    if server.id == ctx.server.id {
        return Some(&ctx.conditions);
    }
    (server.status == ServerStatus::Alive).then_some(&server.conditions)
}

fn response(name: &str, conditions: Option<&[HealthCondition]>) -> HealthResponse {
    let status = match conditions {
        None => "unknown",
        Some(all) if all.iter().all(HealthCondition::is_notice) => "ok",
        Some(all) if all.iter().any(HealthCondition::is_unavailable) => "unavailable",
        Some(_) => "degraded",
    };
    let conditions = conditions.unwrap_or_default().to_vec();
    HealthResponse { name: name.to_owned(), status: status.to_owned(), conditions, ..HealthResponse::default() }
}
