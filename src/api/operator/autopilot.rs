//! Handlers for the autopilot configuration, server health, and the scheduler configuration (stored, but not acted on).
//!
//! Source: Nomad `nomad/operator_endpoint.go`, `nomad/autopilot.go`.

use std::collections::BTreeMap;

use crate::base::id::Index;
use crate::state::{ApplyResult, State};
use crate::wire::body::catalog::RaftConfigurationRequest;
use crate::wire::body::node::{go_time, go_zero_time};
use crate::wire::body::operator::{
    AutopilotConfig, OperatorHealthReply, SchedulerConfiguration, SchedulerConfigurationResponse,
    SchedulerSetConfigurationResponse, ServerHealth,
};
use crate::wire::body::query::WriteMeta;
use crate::wire::entry::Command;
use crate::wire::methods::{
    OperatorAutopilotGetConfiguration, OperatorAutopilotSetConfiguration, OperatorSchedulerGetConfiguration,
    OperatorSchedulerSetConfiguration, OperatorServerHealth,
};
use crate::wire::msgpack::Msg;

use super::health::conditions_of;
use super::raft::{full_name, is_leader, last_index, members};
use super::status::NOMAD_BUILD;
use crate::api::answer::{Call, HandlerResult, body, coded, malformed, nanos, query_meta};
use crate::api::auth::access::{access, consul_access};
use crate::api::outcome::{Finish, Outcome};
use crate::api::{Ctx, ServerEntry, ServerStatus};

/// Accepted names of the scheduler's placement algorithm.
const ALGORITHMS: [&str; 3] = ["binpack", "spread", ""];

pub(in crate::api) fn configuration(
    request: &Call<'_, OperatorAutopilotGetConfiguration>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    Ok(request.reply(&*state.autopilot_config()))
}

pub(in crate::api) fn set_configuration(
    request: &Call<'_, OperatorAutopilotSetConfiguration>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.operator_write())?;
    for (name, span) in [
        ("ServerStabilizationTime", args.config.server_stabilization_time),
        ("LastContactThreshold", args.config.last_contact_threshold),
    ] {
        if span < 0 {
            return Err(coded(400, format!("{name} must not be negative")));
        }
    }
    let command = Command::AutopilotSet { config: args.config, cas: args.cas };
    Ok(Outcome::Propose { command, finish: Finish::AutopilotSet })
}

/// The reply: whether it was written.
pub(in crate::api) fn finish_set(result: &ApplyResult) -> HandlerResult {
    Ok(body(&(*result == ApplyResult::Done)))
}

/// Operator.ServerHealth: the members' health as the leader sees it. With AllowStale, a follower reports its own view.
pub(in crate::api) fn server_health(
    request: &Call<'_, OperatorServerHealth>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    if RaftConfigurationRequest::from_bytes(request.body).is_ok_and(|it| it.is_for_consul) {
        let access = consul_access(&args.query.auth_token, state, ctx)?;
        access.require(access.acl.reads_consul_raft())?;
    } else {
        let access = access(&args.query.auth_token, state, ctx)?;
        access.require(access.acl.operator_read())?;
    }
    let config = state.autopilot_config();
    let end = end_of_log(ctx);
    let servers: Vec<ServerHealth> = members(ctx).map(|server| health(server, end, &config, ctx)).collect();
    let voters = servers.iter().filter(|server| server.voter);
    let (all, good) = (voters.clone().count(), voters.clone().filter(|server| server.healthy).count());
    // Servers that must stay healthy: a majority, or just one if the log is in a database.
    let needed = if ctx.raft.shares_log { 1 } else { all / 2 + 1 };
    let spare = good.saturating_sub(needed);
    Ok(request.reply(&OperatorHealthReply {
        healthy: !servers.is_empty() && servers.iter().all(|server| server.healthy),
        failure_tolerance: i64::try_from(spare).unwrap_or(i64::MAX),
        leader: servers.iter().find(|server| server.leader).map(|server| server.id.clone()).unwrap_or_default(),
        voters: voters.map(|server| server.id.clone()).collect(),
        servers,
    }))
}

/// Returns whether each member is healthy, as [`server_health`] reports it. Of members with one name, all must be.
pub(crate) fn health_by_name<'a>(state: &State, ctx: &'a Ctx) -> BTreeMap<&'a str, bool> {
    let (config, end) = (state.autopilot_config(), end_of_log(ctx));
    let mut by_name = BTreeMap::new();
    for server in members(ctx) {
        *by_name.entry(server.name.as_str()).or_insert(true) &= health(server, end, &config, ctx).healthy;
    }
    by_name
}

/// Returns the log index that members' progress is compared with. Their progress is slightly out of date, so the
/// leader's index from the same moment is used if known: the current one would make every member lag under load.
fn end_of_log(ctx: &Ctx) -> u64 {
    let then = ctx.servers.iter().find(|server| is_leader(server, ctx)).map_or(0, |leader| leader.matched);
    if then == 0 { ctx.raft.last_index } else { then }
}

/// Computes a member's health from its last report and from the leader's knowledge of its log.
fn health(server: &ServerEntry, end: u64, config: &AutopilotConfig, ctx: &Ctx) -> ServerHealth {
    let is_itself = server.id == ctx.server.id;
    let leader = is_leader(server, ctx);
    let silence = match server.last_heard {
        _ if leader && ctx.is_leader => 0,
        _ if is_itself => nanos(ctx.last_contact),
        elapsed => elapsed.map_or(i64::MAX, nanos),
    };
    // A member that acknowledged entries to this leader is in its term, even if it has not reported so yet.
    let is_current = is_itself || (ctx.is_leader && server.matched > 0);
    let last_term = if is_current { ctx.raft.last_term } else { server.last_term };
    let last_index = last_index(server, ctx);
    let status = if is_itself { ServerStatus::Alive } else { server.status };
    let refuses_writes = server.gives_way();
    let disk = server.disk.unwrap_or_default();
    // A member that is behind may be within MaxTrailingLogs for ever if little is written.
    let mut conditions = conditions_of(server, ctx).unwrap_or_default().iter();
    let is_unwell = conditions.any(|condition| condition.is_unavailable() || condition.name == "behind");
    let healthy = ctx.known_leader
        && !is_unwell
        && status == ServerStatus::Alive
        && refuses_writes.is_none()
        && silence <= config.last_contact_threshold.max(nanos(server.timeout))
        && last_term == ctx.raft.last_term
        && last_index.saturating_add(config.max_trailing_logs) >= end;
    let since = if is_itself { server.stable_since.or(ctx.raft.stable_since) } else { server.stable_since };
    ServerHealth {
        id: server.id.clone(),
        name: full_name(server, ctx),
        address: server.rpc_addr.clone(),
        serf_status: number(status),
        version: NOMAD_BUILD.to_owned(),
        leader,
        last_contact: silence,
        last_term,
        last_index,
        healthy,
        voter: server.voter,
        stable_since: since.map_or_else(go_zero_time, |at| go_time(at.unix_nanos())),
        refuses_writes: refuses_writes.unwrap_or_default(),
        free_bytes: disk.free_bytes,
        min_free_bytes: disk.reserve_bytes(),
    }
}

/// Returns the number that Nomad's gossip layer (Serf) uses for a status.
fn number(status: ServerStatus) -> i64 {
    match status {
        ServerStatus::Alive => 1,
        ServerStatus::Left => 3,
        ServerStatus::Failed => 4,
    }
}

pub(in crate::api) fn scheduler_configuration(
    request: &Call<'_, OperatorSchedulerGetConfiguration>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    let config = state.scheduler_config();
    let meta = query_meta(ctx, config.modify_index.max(1));
    Ok(request.reply(&SchedulerConfigurationResponse { scheduler_config: Some((*config).clone()), meta }))
}

pub(in crate::api) fn set_scheduler_configuration(
    request: &Call<'_, OperatorSchedulerSetConfiguration>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.operator_write())?;
    let algorithm = &args.config.scheduler_algorithm;
    if !ALGORITHMS.contains(&algorithm.as_str()) {
        return Err(malformed(format_args!("invalid scheduler algorithm: {algorithm}")));
    }
    let scheduler_algorithm = if algorithm.is_empty() { ALGORITHMS[0].to_owned() } else { algorithm.clone() };
    let config = SchedulerConfiguration { scheduler_algorithm, ..args.config };
    Ok(Outcome::Propose { command: Command::SchedulerSet { config, cas: args.cas }, finish: Finish::SchedulerSet })
}

/// The reply: whether it was written.
pub(in crate::api) fn finish_set_scheduler(index: Index, result: &ApplyResult) -> HandlerResult {
    let updated = *result == ApplyResult::Done;
    Ok(body(&SchedulerSetConfigurationResponse { updated, meta: WriteMeta { index: index.0 } }))
}
