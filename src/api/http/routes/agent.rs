//! Routes for `/v1/status`, `/v1/regions`, `/v1/agent`, `/v1/metrics` and `/v1/event`.
//!
//! Source: Nomad `command/agent/agent_endpoint.go`, `status_endpoint.go`, `region_endpoint.go`, `event_endpoint.go`.

use std::collections::BTreeMap;

use crate::wire::body::agent::MonitorRequest;
use crate::wire::body::agentless::MemberRequest;
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self, Takes};

use super::{PlanResult, RouteRequest};
use crate::api::http::query::parse_int;
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{Refusal, json_reply, refusal};
use crate::api::http::shapes::HostRequest;
use crate::api::http::{Plan, StreamBody, not_served};

/// Answers with an empty list, since holdfast has no scheduler workers.
pub(super) fn schedulers(ask: &RouteRequest<'_>) -> PlanResult {
    Ok(Plan::Reply(json_reply(200, r#"{"server_id":"","schedulers":[]}"#.to_owned(), ask.view.pretty)))
}

pub(super) fn scheduler_config(ask: &RouteRequest<'_>) -> PlanResult {
    let json = r#"{"server_id":"","num_schedulers":0,"enabled_schedulers":[]}"#;
    Ok(Plan::Reply(json_reply(200, json.to_owned(), ask.view.pretty)))
}

/// Answers the readiness probe, which fails while this server is unavailable.
pub(super) fn ready(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::HoldfastHealth, &GenericRequest { query: ask.local()? }, Rendering::Ready)
}

pub(super) fn health(ask: &RouteRequest<'_>) -> PlanResult {
    let is_requested = |role: &str| ask.query.all("type").any(|value| value == role);
    let (server, client) = (is_requested("server"), is_requested("client"));
    if client && !server {
        // There is no such role here; `Rendering::Health` says the same beside a server.
        return Err(refusal(500, "{\"client\":{\"ok\":false,\"message\":\"client not enabled\"}}"));
    }
    let query = ask.local()?;
    ask.call(methods::HoldfastHealth, &GenericRequest { query }, Rendering::Health { client })
}

pub(super) fn agent_self(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::AgentSelf, &GenericRequest { query: ask.local()? }, Rendering::AgentSelf)
}

pub(super) fn join(ask: &RouteRequest<'_>) -> PlanResult {
    if !ask.query.has("address") {
        return Err(refusal(400, "missing address to join"));
    }
    let request = MemberRequest { name: ask.query.text("address").to_owned(), query: ask.read()? };
    ask.call(methods::HoldfastJoin, &request, Rendering::Whole(MetaHeaders::None))
}

pub(super) fn force_leave(ask: &RouteRequest<'_>) -> PlanResult {
    if ask.query.non_empty("node").is_none() {
        return Err(refusal(400, "missing node to force leave"));
    }
    ask.query.bool("prune").map_err(|_| refusal(400, "invalid prune value"))?;
    let request = MemberRequest { name: ask.query.text("node").to_owned(), query: ask.read()? };
    ask.call(methods::ForceLeave, &request, Rendering::Empty(MetaHeaders::None))
}

pub(super) fn reload(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::HoldfastReload, &GenericRequest { query: ask.read()? }, Rendering::Empty(MetaHeaders::None))
}

impl Takes<HostRequest> for methods::AgentHost {}

/// Requests the host information of a node or of a Nomad server.
pub(super) fn host(ask: &RouteRequest<'_>) -> PlanResult {
    let (node_id, server_id) = (ask.query.text("node_id"), ask.query.text("server_id"));
    if node_id.is_empty() && server_id.is_empty() && ask.info.fronts_nomad {
        // The request is about the local host, but an arbitrary server would answer it.
        return Err(not_served(ask.request, ask.info).into());
    }
    let arguments = HostRequest { node_id, server_id, query: ask.read()? };
    ask.call(methods::AgentHost, &arguments, Rendering::Whole(MetaHeaders::None))
}

pub(super) fn metrics(ask: &RouteRequest<'_>) -> PlanResult {
    let prometheus = ask.query.get("format") == Some("prometheus");
    Ok(Plan::Metrics { prometheus, pretty: ask.view.pretty })
}

pub(super) fn events(ask: &RouteRequest<'_>) -> PlanResult {
    let index = parse_int(ask.query.non_empty("index").unwrap_or("0"))
        .map_err(|error| refusal(400, &format!("Unable to parse index: {error}")))?;
    let mut topics: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for topic in ask.query.all("topic") {
        let (name, key) = match topic.split_once(':') {
            None => (topic, "*"),
            Some((name, key)) if !key.contains(':') => (name, key),
            Some(_) => {
                let what = "Invalid topic query: error parsing topics: Invalid key value pair for topic, topic";
                return Err(refusal(400, &format!("{what}: {topic}")));
            }
        };
        topics.entry(name.to_owned()).or_default().push(key.to_owned());
    }
    if topics.is_empty() {
        topics.insert("*".to_owned(), vec!["*".to_owned()]);
    }
    let arguments = EventStreamRequest { topics, index, query: ask.non_blocking()? };
    ask.stream(methods::EventStream, &arguments, StreamBody::Events)
}

pub(super) fn monitor(ask: &RouteRequest<'_>) -> PlanResult {
    let level = ask.query.non_empty("log_level").unwrap_or("INFO");
    if !["trace", "debug", "info", "warn", "error"].contains(&level.trim().to_ascii_lowercase().as_str()) {
        return Err(refusal(400, &format!("Unknown log level: {level}")));
    }
    let option = |name: &str, what: &str| -> Result<bool, Refusal> {
        let read =
            ask.query.bool(name).map_err(|error| refusal(400, &format!("Unknown option for {what}: {error}")))?;
        Ok(read.unwrap_or(false))
    };
    let arguments = MonitorRequest {
        log_level: level.to_owned(),
        log_json: option("log_json", "log json")?,
        plain_text: option("plain", "plain")?,
        log_include_location: option("log_include_location", "log_include_location")?,
        node_id: ask.query.text("node_id"),
        server_id: ask.query.text("server_id"),
        query: ask.non_blocking()?,
    };
    if !arguments.node_id.is_empty() && !arguments.server_id.is_empty() {
        return Err(refusal(400, "Cannot target node and server simultaneously"));
    }
    let body = if arguments.plain_text { StreamBody::MonitorPlain } else { StreamBody::MonitorJson };
    ask.stream(methods::AgentMonitor, &arguments, body)
}
