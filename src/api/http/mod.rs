//! The HTTP API: maps a request to an RPC call, and the call's result to a response. Uses no sockets and no state.
//!
//! Each port has a table of routes in the form of [`router`]: `routes/table.rs` and `consul/routes.rs`.
//!
//! Source: Nomad `command/agent/http.go`.

mod arguments;
mod body;
mod consul;
mod origin_policy;
mod page_token;
mod probes;
mod query;
mod render;
pub(crate) mod reply;
mod router;
mod routes;
mod session_headers;
mod shapes;
pub(crate) mod snapshot;
#[cfg(test)]
mod tests;
mod txn;
mod ui;

use std::sync::Arc;

use crate::api::outcome::Redacted;
use crate::api::service::agent_call::AgentRequest;
use crate::wire::class::ErrorCode;
use crate::wire::http::{HttpReply, HttpRequest};

pub(crate) use self::body::go_time_of;
pub(crate) use self::consul::{
    ConsulAgent, ConsulNode, owners_of_lone_checks, read_file, service_bodies, unserved_route,
};
pub(crate) use self::consul::{ConsulRendering, meta_headers as consul_meta_headers};
pub(crate) use self::consul::{StoredCheck, stored_check, stored_service};
pub(crate) use self::consul::{read_query, read_registration};
pub(crate) use self::origin_policy::{OriginPolicy, is_health_check};
pub(crate) use self::origin_policy::{token_of, token_to_verify};
pub(crate) use self::probes::{PROBE_HEADER, is_probe};
pub(crate) use self::query::go_duration;
use self::query::{Query, percent_decode};
pub(crate) use self::render::{MetaHeaders, Rendering};
pub(crate) use self::reply::PATH_RULE;
use self::reply::{Refusal, coded, empty_reply, error_reply, refusal, text_reply};
pub use self::router::Route;
pub(crate) use self::router::Size;
use self::router::{Parts, PlanResult};
use self::routes::RouteRequest;
pub(crate) use self::session_headers::SessionFields;
use self::session_headers::SessionHeaders;
pub use self::session_headers::{ACKNOWLEDGED_BELOW, SEEN, SEQUENCE, SESSION};
pub(crate) use self::txn::read_ops;
pub(crate) use self::ui::is_for_page;
use super::outcome::ReplyResult;
use super::{Method, StreamingMethod};

/// The action that serves an HTTP request.
#[derive(Debug)]
pub(crate) enum Plan {
    /// Send this response; no call is needed.
    Reply(HttpReply),
    /// Make a call, and convert its result with [`render()`].
    Call {
        /// The method to call.
        method: &'static Method,
        /// The encoded arguments.
        body: Vec<u8>,
        /// Session fields to add to the arguments.
        marks: SessionFields,
        /// Options for rendering the result.
        view: RenderOptions,
        /// The call for the node agent, if `body` is only its question about the caller.
        for_agent: Option<Box<AgentRequest>>,
    },
    /// A streaming call whose messages become the body.
    Stream {
        /// The method to call.
        method: &'static StreamingMethod,
        /// The encoded argument.
        argument: Vec<u8>,
        /// The format of the response body.
        body: StreamBody,
    },
    /// An upload, fed to a streaming call ([`HttpRequest::upload`]).
    Upload {
        /// The method to call.
        method: &'static StreamingMethod,
        /// The encoded argument.
        argument: Vec<u8>,
    },
    /// The server's metrics.
    Metrics {
        /// Whether to use Prometheus' text format.
        prometheus: bool,
        /// Whether to pretty-print JSON.
        pretty: bool,
    },
}

/// The format in which a streaming call's messages become a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamBody {
    /// Event.Stream: one JSON document per line.
    Events,
    /// Agent.Monitor: payloads as they are, `text/plain`.
    MonitorPlain,
    /// Agent.Monitor: payloads as they are, `application/json`.
    MonitorJson,
    /// Operator.SnapshotSave: the archive, with its digest in a header.
    Snapshot,
}

/// Options for rendering a call's result as an HTTP response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenderOptions {
    /// Whether to pretty-print JSON.
    pub(crate) pretty: bool,
    /// Whether to compress the response; set if the request accepts gzip.
    pub(crate) gzip: bool,
    /// Whether to send CORS headers; set if the request has a permitted Origin and the path allows cross-origin access.
    pub(crate) cors: bool,
    /// Value of Retry-After, in seconds, if there is no leader (R8.7).
    pub(crate) retry_after_seconds: u8,
    /// The part of the reply to render, and the headers to send with it.
    pub kind: Rendering,
}

/// Information about the server and the connection that [`plan`] needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct HttpInfo {
    /// The server's own region.
    pub region: Arc<str>,
    /// The origins and host names that the API accepts.
    pub visitors: Arc<OriginPolicy>,
    /// Whether the request came over a loopback address, without TLS.
    pub is_loopback: bool,
    /// Whether the request came to the Consul listener from `consul.local_networks`, without TLS.
    pub(crate) is_in_local_network: bool,
    /// Whether the request came to `listen.consul_https` over loopback or from `consul.local_networks`.
    pub(crate) is_local_with_tls: bool,
    /// Whether the request has come over loopback with TLS.
    pub(crate) is_loopback_with_tls: bool,
    /// Whether the web UI is enabled.
    pub ui: bool,
    /// Whether this process is a relay in front of Nomad servers.
    pub fronts_nomad: bool,
    /// Whether the request came to the Consul listener, which has an API of its own.
    pub(crate) is_consul: bool,
    /// Whether the request stands for one to the web page or its API at the Consul listener.
    pub(crate) is_below_consul: bool,
    /// Whether this process is a node agent.
    pub(crate) has_node: bool,
    /// Whether this server has verified the request's token; see [`token_to_verify`]. A relay cannot.
    pub(crate) has_valid_token: bool,
    /// The names by which that API describes this process.
    pub(crate) agent: Arc<ConsulAgent>,
    /// The token of `consul.token_file`, for requests to the Consul listener that come over loopback or from a local
    /// network without one, and are not probes.
    pub(crate) consul_token: Redacted,
}

/// Decides how to serve a request. Never fails: a malformed request yields an error response.
pub(crate) fn plan(request: &HttpRequest, info: &HttpInfo) -> Plan {
    admitted(request, info, true).0
}

/// Like [`plan`], but does not read the body. Also returns whether the route needs it. In that case the plan is a call
/// of the right method whose arguments are only the region, namespace, token and the name in the path.
pub(crate) fn plan_without_body(request: &HttpRequest, info: &HttpInfo) -> (Plan, bool) {
    admitted(request, info, false)
}

/// Plans a request under the origin policy. Also returns whether the plan is the outline of a call.
fn admitted(request: &HttpRequest, info: &HttpInfo, reads_body: bool) -> (Plan, bool) {
    if is_for_page(request, info) {
        let info = HttpInfo { is_consul: false, is_below_consul: true, ui: true, ..info.clone() };
        return admitted(&ui::at_http_port(request), &info, reads_body);
    }
    let forbidden = |text| (Plan::Reply(text_reply(403, text)), false);
    let verdict = match info.visitors.admit(request, info) {
        Err(text) if !info.visitors.acl_enabled => return forbidden(text),
        verdict => verdict,
    };
    let has_origin_and_token = || request.header("origin").is_some() && origin_policy::may_have_token(request, info);
    let cors = permits_origins(&request.path) && (matches!(verdict, Ok(true)) || has_origin_and_token());
    let routed =
        if info.is_consul { consul::plan(request, info, reads_body) } else { planned(request, info, cors, reads_body) };
    let (mut plan, is_outline) = match routed {
        Ok(plan) => (plan, false),
        Err(Refusal::Reply(reply)) => (Plan::Reply(*reply), false),
        Err(Refusal::NeedsBody(outline)) => (*outline, true),
    };
    if probes::is_refused(request, &plan) {
        return forbidden(probes::PROBE_REFUSED);
    }
    if let Plan::Reply(reply) = &mut plan {
        add_cors(cors && !info.is_consul, reply);
    }
    match verdict {
        Err(_) if origin_policy::is_bootstrap(&plan) => forbidden(origin_policy::BOOTSTRAP_REFUSED),
        Err(text) if !origin_policy::is_exempt(request, &plan, info) => forbidden(text),
        _ => (plan, is_outline),
    }
}

fn planned(request: &HttpRequest, info: &HttpInfo, cors: bool, reads_body: bool) -> PlanResult {
    if let Some(mut location) = routes::cleaned(&request.path) {
        if !request.query.is_empty() {
            location.push('?');
            location.push_str(&request.query);
        }
        let mut reply = text_reply(307, "nothing was done: the path has a doubled slash, or a part . or ..");
        reply.headers.insert(0, ("Location", location));
        return Ok(Plan::Reply(reply));
    }
    let Some(found) = routes::find(request) else {
        return Err(match consul::at_wrong_port(&request.path) {
            Some(reply) => reply.into(),
            None if routes::is_nomads(&request.path) => with_nearest_path(not_served(request, info), request),
            None if info.fronts_nomad && request.path.starts_with("/.well-known/") => not_served(request, info).into(),
            None => with_nearest_path(empty_reply(404), request),
        });
    };
    if let Some(reply) = preflight(request, cors) {
        return Ok(Plan::Reply(reply));
    }
    let mut parts = Parts::new();
    for part in &found.parts {
        parts.push(percent_decode(part, false).ok_or_else(|| refusal(400, "invalid URL escape in path"))?);
    }
    let mut query = Query::parse(&request.query)?;
    if matches!(&*request.method, "PUT" | "POST" | "DELETE") {
        query.check_write(found.route)?;
    }
    if info.fronts_nomad {
        refuse_extensions(request, &query)?;
        if !found.route.at_nomad {
            return Err(not_served(request, info).into());
        }
    }
    found.check_name()?;
    let view = RenderOptions {
        pretty: query.flag("pretty"),
        gzip: accepts_gzip(request),
        cors,
        retry_after_seconds: retry_after_seconds(request),
        kind: Rendering::Empty(MetaHeaders::None),
    };
    query.route = Some(found.route);
    with_session_fields((found.handler)(&RouteRequest { request, info, query, parts, view, reads_body })?, request)
}

/// Returns the routes of Consul's port, or those of the ordinary one.
pub fn routes(of_consul: bool) -> Vec<&'static Route> {
    match of_consul {
        true => consul::routes::ROWS.iter().map(|row| &row.route).collect(),
        false => routes::table::ROWS.iter().map(|row| &row.route).collect(),
    }
}

/// Returns the error for a body of `bytes`, if the request's route takes none so large. The items of a variable may
/// have `variable_bytes`.
pub(crate) fn excess_of(request: &HttpRequest, info: &HttpInfo, bytes: usize, variable_bytes: usize) -> Option<String> {
    let size = match info.is_consul {
        true if is_for_page(request, info) => routes::find(&ui::at_http_port(request))?.route.size,
        // This port reads the body before it answers 400, also for a path that has no route.
        true => consul::route_of(request).map_or(Size::Values, |route| route.size),
        false => routes::find(request)?.route.size,
    };
    size.excess(bytes, &info.agent, variable_bytes)
}

/// Adds the request's session headers to a plan, or refuses the request if they are invalid.
fn with_session_fields(plan: Plan, request: &HttpRequest) -> PlanResult {
    let wrong = |text: String| refusal(400, &text);
    let heads = SessionHeaders::read(&request.headers).map_err(wrong)?;
    match plan {
        Plan::Call { method, body, view, for_agent, .. } => {
            Ok(Plan::Call { method, body, marks: heads.marks(method).map_err(wrong)?, view, for_agent })
        }
        Plan::Stream { method, .. } | Plan::Upload { method, .. } => {
            heads.refuse_all(method.name).map_err(wrong)?;
            Ok(plan)
        }
        Plan::Reply(_) | Plan::Metrics { .. } => Ok(plan),
    }
}

/// Renders a call's result as an HTTP response. Without a `code`, that of an error is derived from its text.
/// `/v1/agent/health` adds the `warning`, unless it is empty, to the server's own conditions.
pub(crate) fn render(view: &RenderOptions, result: &ReplyResult, code: Option<ErrorCode>, warning: &str) -> HttpReply {
    let mut reply = match result {
        ReplyResult::Body(body) => render::body(view, body, warning)
            .unwrap_or_else(|error| text_reply(500, &format!("the reply cannot be shown: {error}"))),
        ReplyResult::Error(text) | ReplyResult::BadArguments(text) => {
            render::error(view, text, code.unwrap_or_else(|| ErrorCode::of_foreign(text)))
        }
    };
    add_cors(view.cors, &mut reply);
    reply
}

/// Renders the error that a streaming call sent as its first message. A code that is an HTTP status becomes the status.
pub(crate) fn render_stream_error(code: i64, text: &str) -> HttpReply {
    match u16::try_from(code) {
        Ok(status) if (400..=599).contains(&status) && status != 500 => {
            text_reply(status, coded(text).map_or(text, |(_, rest)| rest))
        }
        _ => error_reply(text, ErrorCode::of_foreign(text)),
    }
}

/// Returns the 501 response for a path that Nomad serves and holdfast does not.
fn not_served(request: &HttpRequest, info: &HttpInfo) -> HttpReply {
    let hint = match info.fronts_nomad {
        true => "; this is a relay in front of Nomad servers: use the HTTP port of the local Nomad agent",
        false => "",
    };
    text_reply(501, &format!("not served by holdfast: {} {}{hint}", request.method, request.path))
}

/// Adds the nearest served path to the refusal of a path that looks mistyped.
fn with_nearest_path(reply: HttpReply, request: &HttpRequest) -> Refusal {
    let Some(nearest) = routes::nearest(&request.path) else { return reply.into() };
    let text = if reply.body.is_empty() { "no such path".into() } else { String::from_utf8_lossy(&reply.body) };
    refusal(reply.status, &format!("{text}; the nearest served path is {nearest}"))
}

/// Refuses a request that relies on a guarantee of holdfast servers, which a Nomad server would silently ignore.
fn refuse_extensions(request: &HttpRequest, query: &Query<'_>) -> Result<(), Refusal> {
    let parameter = ["fence", "keep-items"].into_iter().find(|name| request.method != "GET" && query.has(name));
    let is_sent = |name: &&str| request.headers.iter().any(|(sent, _)| sent.eq_ignore_ascii_case(name));
    let name = parameter.or_else(|| [SESSION, SEQUENCE].into_iter().find(is_sent));
    name.map_or(Ok(()), |name| Err(ignored_by_nomad(name)))
}

fn ignored_by_nomad(name: &str) -> Refusal {
    refusal(501, &format!("the servers are Nomad's, which ignore {name}: nothing was sent"))
}

/// Whether a path allows cross-origin access.
fn permits_origins(path: &str) -> bool {
    path == "/v1/vars" || path.starts_with("/v1/var/") || path.starts_with("/v1/client/")
}

fn add_cors(cors: bool, reply: &mut HttpReply) {
    if cors && !reply.headers.iter().any(|(name, _)| *name == ALLOW_ORIGIN) {
        reply.headers.push((ALLOW_ORIGIN, "*".to_owned()));
        reply.headers.push(("Access-Control-Allow-Credentials", "true".to_owned()));
    }
}

const ALLOW_ORIGIN: &str = "Access-Control-Allow-Origin";

/// Answers a CORS preflight request, or returns `None` for any other request. A forbidden HTTP method is not listed.
fn preflight(request: &HttpRequest, cors: bool) -> Option<HttpReply> {
    let method = request.header("access-control-request-method")?;
    if !cors || request.method != "OPTIONS" {
        return None;
    }
    let mut reply = empty_reply(204);
    let writes = request.path.starts_with("/v1/var/") && matches!(method, "PUT" | "DELETE");
    if writes || matches!(method, "GET" | "HEAD") {
        reply.headers.push(("Access-Control-Allow-Methods", method.to_owned()));
        if let Some(headers) = request.header("access-control-request-headers") {
            reply.headers.push(("Access-Control-Allow-Headers", headers.to_owned()));
        }
    }
    Some(reply)
}

/// Whether the response may be compressed: Accept-Encoding lists gzip with a weight above 0 (RFC 9110 section 12.5.3).
pub(crate) fn accepts_gzip(request: &HttpRequest) -> bool {
    let Some(codings) = request.header("accept-encoding") else { return false };
    // Go's client sends exactly this with every request.
    codings == "gzip"
        || codings.split(',').any(|coding| {
            let (name, rest) = coding.split_once(';').unwrap_or((coding, ""));
            let weight = rest.trim().strip_prefix("q=").map_or(Ok(1.0), str::parse::<f32>);
            name.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight| weight > 0.0)
        })
}

/// Returns 1 or 2, from the parity of the request and its sender, so that clients do not all retry at once (R8.7). The
/// token is not part of it.
fn retry_after_seconds(request: &HttpRequest) -> u8 {
    let fold = |text: &str| text.bytes().fold(0, |all, byte| all ^ byte);
    let sender = request.header("host").map_or(0, fold) ^ request.header("user-agent").map_or(0, fold);
    if (fold(&request.path) ^ fold(&request.query) ^ sender).count_ones().is_multiple_of(2) { 1 } else { 2 }
}
