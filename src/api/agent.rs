//! Handlers for the server process itself (log monitor, configuration, reload, drain) and stubs for allocation streams.
//!
//! Source: Nomad `nomad/client_agent_endpoint.go`.

use crate::state::State;
use crate::wire::body::agent::{JoinResponse, MonitorRequest};
use crate::wire::body::node_call::AllocTarget;
use crate::wire::body::operator::AgentSelfResponse;
use crate::wire::body::query::GenericRequest;
use crate::wire::class::{NO_LEADER, PERMISSION_DENIED, with_status};
use crate::wire::methods::{
    AgentMonitor, AgentSelf, ForceLeave, HoldfastDrain, HoldfastJoin, HoldfastReload, RpcMethod,
};
use crate::wire::msgpack::Msg;
use crate::wire::patch::text_at;

use super::answer::{Call, HandlerError, HandlerResult, arguments, coded};
use super::auth::access::access;
use super::node::to_node::{NO_PATH, agent_node, call, may_ask_about, unknown_alloc};
use super::outcome::{Effect, MonitorOptions, Outcome, Reply, StreamOutcome};
use super::stream_error::{refuse, stream_error};
use super::{Ctx, Request, ServerEntry};

/// Agent.Monitor: streams the log of a node or of this server.
pub(super) fn monitor(request: &Call<'_, AgentMonitor>, state: &State, ctx: &Ctx) -> StreamOutcome {
    let no = |code: u16, text: &str| refuse(request.method, code, text);
    let args = match request.arguments() {
        Ok(args) => args,
        Err(error) => return no(500, &error.to_string()),
    };
    if let Err(text) = may_listen(&args, state, ctx) {
        return no(403, text);
    }
    let Some(level) = level(&args.log_level) else { return no(400, "Unknown log level") };
    if !args.node_id.is_empty() {
        return match agent_node(&args.node_id, state) {
            Ok(node) => StreamOutcome::ToNode(call(node, request, with_status(404, NO_PATH))),
            Err(HandlerError::Text(code, text)) => {
                StreamOutcome::Refuse(stream_error(request.method, &text), code.kind)
            }
            Err(HandlerError::Arguments(error)) => no(500, &error.to_string()),
        };
    }
    if args.query.region.is_empty() {
        return no(400, "missing target region");
    }
    if args.query.region != ctx.server.region {
        return no(500, "No path to region");
    }
    if let Err((code, text)) = is_this_server(&args.server_id, ctx) {
        return no(code, &text);
    }
    own_log(&args, level)
}

/// Agent.Monitor at a relay's own node. The server that passes the call on has authorized it.
pub(crate) fn monitor_of_node(argument: &[u8]) -> StreamOutcome {
    let args = MonitorRequest::from_bytes(argument).ok();
    let outcome = args.and_then(|args| Some(own_log(&args, level(&args.log_level)?)));
    outcome.unwrap_or_else(|| refuse(AgentMonitor::NAME, 400, "Unknown log level"))
}

fn own_log(args: &MonitorRequest, level: log::Level) -> StreamOutcome {
    StreamOutcome::Monitor(MonitorOptions {
        level,
        json: args.log_json,
        plain: args.plain_text,
        location: args.log_include_location,
    })
}

/// Whether the caller of an open monitor stream is still authorized.
pub(super) fn monitor_still_allowed(request: &Request<'_>, state: &State, ctx: &Ctx) -> bool {
    arguments::<MonitorRequest>(request).is_ok_and(|args| may_listen(&args, state, ctx).is_ok())
}

/// Requires `agent:read`, for the log of a server and of a node alike. The error is the refusal's text.
fn may_listen(args: &MonitorRequest, state: &State, ctx: &Ctx) -> Result<(), &'static str> {
    match access(&args.query.auth_token, state, ctx) {
        Ok(access) if access.acl.agent_read() => Ok(()),
        _ => Err(PERMISSION_DENIED),
    }
}

/// Holdfast.AgentSelf: the effective configuration, without secrets, and statistics.
pub(super) fn agent_self(request: &Call<'_, AgentSelf>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.agent_read())?;
    Ok(request.reply(&AgentSelfResponse {
        config_json: ctx.server.config_json.to_string(),
        stats_json: ctx.stats_json.as_deref().unwrap_or("{}").to_owned(),
    }))
}

/// Holdfast.Join: servers join by their configuration.
pub(super) fn join(request: &Call<'_, HoldfastJoin>, state: &State, ctx: &Ctx) -> HandlerResult {
    may_change(request, state, ctx)?;
    let error = "servers join by their configuration: cluster.join".to_owned();
    Ok(request.reply(&JoinResponse { error, ..JoinResponse::default() }))
}

/// Holdfast.ForceLeave: there is no gossip that could remember a server that left. A member would stay, so its name is
/// refused.
pub(super) fn force_leave(request: &Call<'_, ForceLeave>, state: &State, ctx: &Ctx) -> HandlerResult {
    may_change(request, state, ctx)?;
    if let Some(member) = text_at(request.body, &["Name"]).and_then(|name| server_named(name, ctx)) {
        let remedy = "\"holdfast operator raft remove-peer\" removes a member";
        return Err(coded(400, format_args!("force-leave has no effect on {}: {remedy}", member.name)));
    }
    Ok(Outcome::Reply(Reply::default()))
}

/// Requires `agent:write`.
fn may_change(request: &Request<'_>, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let args: GenericRequest = arguments(request)?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.agent_write())
}

/// Holdfast.Reload: as SIGHUP does. The server replaces the reply with the result of the reload.
pub(super) fn reload(request: &Call<'_, HoldfastReload>, state: &State, ctx: &Ctx) -> HandlerResult {
    may_change(request, state, ctx)?;
    Ok(Outcome::Reply(Reply { effects: vec![Effect::Reload], ..Reply::default() }))
}

/// Holdfast.Drain: as SIGTERM does.
pub(super) fn drain(request: &Call<'_, HoldfastDrain>, state: &State, ctx: &Ctx) -> HandlerResult {
    may_change(request, state, ctx)?;
    Ok(Outcome::Reply(Reply { effects: vec![Effect::Drain], ..Reply::default() }))
}

/// Holdfast.Relay and Holdfast.RelayMove, which a relay answers itself.
pub(super) fn no_relay(request: &Request<'_>, _: &State, _: &Ctx) -> HandlerResult {
    arguments::<GenericRequest>(request)?;
    Err(coded(400, format_args!("this is a server and no relay")))
}

/// Refuses a stream about an allocation, since there are no allocations.
pub(super) fn about_alloc(request: &Request<'_>, state: &State, ctx: &Ctx) -> StreamOutcome {
    match arguments::<AllocTarget>(request) {
        Ok(args) if may_ask_about(&args, state, ctx).is_err() => refuse(request.method, 403, PERMISSION_DENIED),
        Ok(args) if args.alloc_id.is_empty() => refuse(request.method, 400, &unknown_alloc("")),
        Ok(args) => refuse(request.method, 404, &unknown_alloc(&args.alloc_id)),
        Err(error) => refuse(request.method, 500, &error.to_string()),
    }
}

/// Parses a log level case-insensitively, as hclog does.
fn level(word: &str) -> Option<log::Level> {
    match word.trim().to_ascii_lowercase().as_str() {
        "" | "info" => Some(log::Level::Info),
        "trace" => Some(log::Level::Trace),
        "debug" => Some(log::Level::Debug),
        "warn" => Some(log::Level::Warn),
        "error" => Some(log::Level::Error),
        _ => None,
    }
}

/// Checks that a monitor's ServerID names this server: by name with or without the region, by ID, or as `leader` while
/// it leads. The error is a status code and a text.
fn is_this_server(wanted: &str, ctx: &Ctx) -> Result<(), (u16, String)> {
    let full = |name: &str| format!("{name}.{}", ctx.server.region);
    let own = wanted.is_empty()
        || wanted == ctx.server.id
        || wanted == ctx.server.name
        || wanted == full(&ctx.server.name)
        || (wanted == "leader" && ctx.is_leader);
    if own {
        return Ok(());
    }
    if wanted == "leader" && ctx.leader_rpc_addr.is_empty() {
        return Err((400, NO_LEADER.to_owned()));
    }
    let other = match wanted {
        "leader" => Some(ctx.leader_rpc_addr.to_string()),
        _ => server_named(wanted, ctx).map(|server| server.rpc_addr.clone()),
    };
    // The first server has already forwarded the call. It reached the wrong server and is not forwarded again.
    Err(match other {
        Some(addr) => (400, format!("this server is not {wanted}, which is reached at {addr}")),
        None => (400, format!("unknown Nomad server {wanted}")),
    })
}

/// Finds a server of this region by its ID, or by its name with or without the region.
fn server_named<'a>(wanted: &str, ctx: &'a Ctx) -> Option<&'a ServerEntry> {
    let short = wanted.strip_suffix(&*ctx.server.region).and_then(|name| name.strip_suffix('.'));
    ctx.servers.iter().find(|server| wanted == server.id || wanted == server.name || short == Some(&server.name))
}
