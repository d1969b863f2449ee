//! Collects debug data from each server and from the cluster as a whole. Never requests the values of variables.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cli::{Context, web};
use crate::client::Client;
use crate::wire::body::agent::MonitorRequest;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::json::to_json;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::streaming::StreamErrWrapper;

use super::bundle::{Content, FILE_BYTES_MAX, Item};

/// Maximum number of rows requested of a list.
const ROWS_MAX: i32 = 2_000;
/// The cluster-wide queries: file name, method, whether the leader must answer, and namespace.
const OF_CLUSTER: [(&str, &str, bool, &str); 9] = [
    ("members", methods::StatusMembers::NAME, false, ""),
    ("leader", methods::StatusLeader::NAME, false, ""),
    ("regions", methods::RegionList::NAME, false, ""),
    ("raft-configuration", methods::OperatorRaftGetConfiguration::NAME, false, ""),
    ("autopilot-health", methods::OperatorServerHealth::NAME, true, ""),
    ("autopilot-configuration", methods::OperatorAutopilotGetConfiguration::NAME, false, ""),
    ("locks", methods::LockList::NAME, false, "*"),
    ("sessions", methods::SessionList::NAME, false, ""),
    ("nodes", methods::NodeList::NAME, false, ""),
];

/// A server to collect from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The server's folder in the archive.
    pub(super) folder: String,
    /// The server's name, or its address if the name is unknown.
    pub(super) name: String,
    /// The server's ID; empty if it is unknown.
    pub(super) id: String,
    /// The server's RPC address.
    pub(super) rpc: String,
    /// The server's HTTP address; empty if it is unknown.
    pub(super) http: String,
}

/// The duration and the level at which a server's log is recorded.
#[derive(Clone, Debug)]
pub(super) struct LogCapture {
    pub(super) duration: Duration,
    pub(super) level: String,
}

/// Runs the cluster-wide queries.
pub(super) fn cluster(context: &Context) -> Vec<Item> {
    let client = context.client();
    let fetch = |(file, method, needs_leader, namespace): (&str, &str, bool, &str)| {
        let query = QueryOptions {
            namespace: namespace.to_owned(),
            per_page: ROWS_MAX,
            allow_stale: !needs_leader,
            ..context.query()
        };
        Item::new(format!("cluster/{file}.json"), method, call(&client, method, query))
    };
    OF_CLUSTER.into_iter().map(fetch).collect()
}

/// Collects from one server. Its log is recorded between the first and the last sample of its metrics.
pub(super) fn server(context: &Context, client: &Client, target: &Target, listening: &LogCapture) -> Vec<Item> {
    let item = |file: &str, source: &str, content| Item::new(format!("{}/{file}", target.folder), source, content);
    let configuration = agent_self(client, context);
    // If the server does not report whether HTTP uses TLS, assume the same as for RPC.
    let secure = match &configuration {
        Ok(reply) => reply.pointer("/config/TLSConfig/EnableHTTP") == Some(&Value::Bool(true)),
        Err(_) => context.settings.tls.is_some(),
    };
    let metrics = |when: &str, query: &str, end: &str| {
        let path = format!("/v1/metrics{query}");
        let source = format!("GET {path}");
        item(&format!("metrics-{when}.{end}"), &source, web_text(context, target, secure, &path))
    };
    let fetch = |method: &str| call(client, method, context.query());
    let mut items = vec![item("agent-self.json", methods::AgentSelf::NAME, configuration.map(Content::Json))];
    items.push(item("connections.json", methods::HoldfastConnections::NAME, fetch(methods::HoldfastConnections::NAME)));
    items.push(item("raft-begin.json", methods::StatusRaftStats::NAME, fetch(methods::StatusRaftStats::NAME)));
    items.push(json_of_text(metrics("begin", "", "json")));
    items.push(metrics("begin", "?format=prometheus", "prom"));
    items.push(item(
        "log.txt",
        methods::AgentMonitor::NAME,
        log(client, context, target, listening).map(Content::Text),
    ));
    items.push(json_of_text(metrics("end", "", "json")));
    items.push(metrics("end", "?format=prometheus", "prom"));
    items.push(item("raft-end.json", methods::StatusRaftStats::NAME, fetch(methods::StatusRaftStats::NAME)));
    let at_end = agent_self(client, context).map(|reply| reply.get("stats").cloned().unwrap_or_default());
    items.push(item("stats-end.json", methods::AgentSelf::NAME, at_end.map(Content::Json)));
    items
}

fn call(client: &Client, method: &str, query: QueryOptions) -> Result<Content, String> {
    let reply: Raw = client.call(method, &GenericRequest { query }).map_err(|error| error.to_string())?;
    let mut text = String::new();
    to_json(&reply.0, &mut text).map_err(|error| format!("the answer cannot be read: {error}"))?;
    serde_json::from_str(&text).map(Content::Json).map_err(|error| error.to_string())
}

/// Fetches the server's effective configuration and its statistics, which include its log position and state digest.
fn agent_self(client: &Client, context: &Context) -> Result<Value, String> {
    let request = GenericRequest { query: context.query() };
    let reply = client.invoke(methods::AgentSelf, &request).map_err(|error| error.to_string())?;
    let read = |text: &str| serde_json::from_str::<Value>(text).map_err(|error| error.to_string());
    Ok(json!({ "config": read(&reply.config_json)?, "stats": read(&reply.stats_json)? }))
}

fn web_text(context: &Context, target: &Target, secure: bool, path: &str) -> Result<Content, String> {
    if target.http.is_empty() {
        return Err("its HTTP address is not known".to_owned());
    }
    let tls = context.settings.tls.as_ref().filter(|_| secure);
    if secure && tls.is_none() {
        return Err("its HTTP port requires TLS: see --ca-file".to_owned());
    }
    let endpoint = web::Endpoint { address: &target.http, tls, token: &context.token };
    let answer = web::get(endpoint, path, context.settings.timeout, FILE_BYTES_MAX)?;
    if answer.status != 200 {
        return Err(format!("status {}: {}", answer.status, String::from_utf8_lossy(&answer.body).trim()));
    }
    Ok(Content::Text(answer.body))
}

/// Parses a text item as JSON, so that its fields are redacted by name.
fn json_of_text(mut item: Item) -> Item {
    item.content = item.content.and_then(|content| match content {
        Content::Text(text) => serde_json::from_slice(&text).map(Content::Json).map_err(|error| error.to_string()),
        json => Ok(json),
    });
    item
}

/// Records the server's log for the given duration, in whole lines.
fn log(client: &Client, context: &Context, target: &Target, listening: &LogCapture) -> Result<Vec<u8>, String> {
    let deadline = Instant::now() + listening.duration;
    let request = MonitorRequest {
        log_level: listening.level.clone(),
        // Behind a load balancer, the stream may begin at another server, which passes it on.
        server_id: target.id.clone(),
        plain_text: true,
        query: context.query(),
        ..MonitorRequest::default()
    };
    let mut stream = client.open_stream(methods::AgentMonitor, &request).map_err(|error| error.to_string())?;
    let mut lines = Vec::new();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        // Reading past the limit lets the index record that the log was truncated.
        if left.is_zero() || lines.len() > FILE_BYTES_MAX {
            return Ok(lines);
        }
        match stream.next(left) {
            // The time is up.
            Err(crate::client::Error::Deadline { .. }) => return Ok(lines),
            Err(error) if lines.is_empty() => return Err(error.to_string()),
            Err(_) | Ok(None) => return Ok(lines),
            Ok(Some(message)) => {
                let message = StreamErrWrapper::from_bytes(&message).map_err(|error| error.to_string())?;
                if let Some(error) = message.error {
                    return Err(error.message);
                }
                lines.extend(message.payload.map(|payload| payload.0).unwrap_or_default());
            }
        }
    }
}
