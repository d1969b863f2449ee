//! Serves HTTP requests: carries out each request's plan and sends the response.
//!
//! [`crate::api::http`] interprets requests and renders responses. This module compresses, dates and counts them.
//!
//! Source: Nomad `command/agent/http.go`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use log::Level;

use crate::api::auth::access::is_valid_token;
use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::http::reply::text_reply;
use crate::api::http::{HttpInfo, Plan, RenderOptions, SessionFields};
use crate::api::outcome::ReplyResult;
use crate::api::service::agent_call::AgentRequest;
use crate::api::{Method, http as paths};
use crate::base::id::ConnId;
use crate::base::metric::{Id, Metrics};
use crate::base::panics::panic_text;
use crate::base::time::WallTime;
use crate::config::VARIABLE_BYTES_MAX;
use crate::conn::large::SharedBody;
use crate::conn::report::Cause;
use crate::state::State;
use crate::wire::class::ErrorCode;
use crate::wire::http::{HttpReply, HttpRequest};
use crate::wire::patch::{Patch, patched};

use crate::server::conns::http_cache::{CachedResponse, compress};
use crate::server::streams::context::StreamContext;
use crate::server::streams::http_stream::{HttpCall, ResponseKind};
use crate::server::usage::Usage;
use crate::server::usage::logged::RefusalKey;

const JSON: &str = "application/json";

/// Maximum number of routes that are logged as not served.
const UNSERVED_ROUTES_MAX: usize = 256;

/// Status classes by which responses are counted.
const CLASSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];

/// The work needed for an HTTP request that cannot be answered at once.
pub(in crate::server) enum HttpWork {
    /// Reading the body, after which the request is handled again.
    Body,
    /// The metrics.
    Metrics(Scrape),
    /// A call.
    Call {
        method: &'static Method,
        body: Vec<u8>,
        view: RenderOptions,
        /// The request, if it is too large to parse here. `body` then holds only the outline of the arguments.
        unparsed: Option<Box<HttpRequest>>,
        for_agent: Option<Box<AgentRequest>>,
        /// The memory that the call holds.
        bytes: usize,
    },
    /// A streaming call.
    Stream(HttpCall),
}

impl StreamContext<'_> {
    /// Handles an HTTP request. Returns the work that it needs, or `None` if it has been answered or rejected.
    pub(in crate::server) fn on_http(
        &mut self,
        conn: ConnId,
        request: HttpRequest,
        lacks_body: bool,
        state: &State,
    ) -> Option<HttpWork> {
        self.outputs.metrics.count(Id::HttpRequest);
        if !self.conns.admit_request(self.now, self.outputs, conn, &request) {
            return None;
        }
        if self.outputs.log_enabled(Level::Debug) {
            self.conns.note_request(self.now, conn, &request);
        }
        self.conns.fill_http_info(conn, &mut self.http.info);
        let is_consul = self.http.info.is_consul && !paths::is_for_page(&request, &self.http.info);
        let HttpInfo { has_node, is_loopback, is_in_local_network, is_local_with_tls, .. } = self.http.info;
        if is_consul && has_node && (is_loopback || is_in_local_network || is_local_with_tls) {
            self.http.registrations.on_request(conn, &request);
        }
        let token = self.guarded(conn, |info| paths::token_to_verify(&request, info))?;
        self.http.info.has_valid_token = token.is_some_and(|token| is_valid_token(&token, state, self.wall));
        let pending = if lacks_body { Some(self.conns.table.conn(conn)?.pending_body(self.now)?) } else { None };
        let (plan, needs_body) = self.guarded(conn, |info| match request.body.len() {
            ..=SMALL_BODY_BYTES if pending.is_none() => (paths::plan(&request, info), false),
            _ => paths::plan_without_body(&request, info),
        })?;
        if let Some((_, length)) = pending
            && !matches!(&plan, Plan::Reply(reply) if reply.status > 400)
        {
            // A relay knows only the highest limit that its servers can have.
            let most = if self.settings.is_relay() { VARIABLE_BYTES_MAX } else { self.settings.variables_max_bytes };
            if let Some(text) = length.and_then(|length| paths::excess_of(&request, &self.http.info, length, most)) {
                let reply = text_reply(413, &text);
                self.count_without_call(conn, 0, &reply);
                self.http_send(conn, reply, false);
                return None;
            }
            // These routes read a body without saying so.
            if matches!(plan, Plan::Upload { .. }) || (is_consul && !needs_body) {
                return Some(HttpWork::Body);
            }
        }
        match plan {
            Plan::Reply(reply) => {
                self.count_without_call(conn, request.body.len(), &reply);
                self.log_unserved(conn, &request, &reply);
                self.http_send(conn, reply, paths::accepts_gzip(&request));
                None
            }
            Plan::Metrics { prometheus, pretty } => {
                let info = &self.http.info;
                let is_local = info.is_loopback || info.is_loopback_with_tls;
                let scraper = Scraper { token: paths::token_of(&request, info), is_local };
                let gzip = paths::accepts_gzip(&request);
                Some(HttpWork::Metrics(Scrape { prometheus, pretty, gzip, is_counted: false, scraper }))
            }
            Plan::Call { method, body, marks, view, for_agent } => {
                let Some(body) = patch_request(body, &request, &marks) else {
                    self.http_fail(conn, "internal error");
                    return None;
                };
                let bytes = body.len() + if needs_body || for_agent.is_some() { request.body.len() } else { 0 };
                let unparsed = needs_body.then(|| Box::new(request));
                Some(HttpWork::Call { method, body, view, unparsed, for_agent, bytes })
            }
            Plan::Stream { method, argument, body } => Some(HttpWork::Stream(HttpCall {
                method,
                argument,
                form: ResponseKind::Body(body),
                is_consul,
                upload: (Vec::new(), false),
            })),
            Plan::Upload { method, argument } => {
                let upload = (request.body, !request.upload);
                Some(HttpWork::Stream(HttpCall { method, argument, form: ResponseKind::Restored, is_consul, upload }))
            }
        }
    }

    /// Logs the first request for each route of Consul's API that is not served here. Patroni hides that error.
    fn log_unserved(&mut self, conn: ConnId, request: &HttpRequest, reply: &HttpReply) {
        let Some(route) = paths::unserved_route(request, &self.http.info, reply) else { return };
        let place = if self.http.info.is_consul { "not served here" } else { "served only at listen.consul" };
        let text =
            format!("a client called a route of Consul that is {place}, see holdfast-routes(7): route={route:?}");
        if self.http.unserved.len() < UNSERVED_ROUTES_MAX && self.http.unserved.insert(text.clone()) {
            self.outputs.log(Level::Warn, format!("{text} peer={}", self.conns.peer_of(conn)));
        }
    }

    /// Records an uncompressed response, if it answers a program's registration.
    fn note_registration(&mut self, conn: ConnId, reply: &HttpReply) {
        if let Some(line) = self.http.registrations.on_response(self.now, conn, reply) {
            self.outputs.log(Level::Warn, line);
        }
    }

    /// Attributes a request that needs no call to its client, and logs it if it is refused.
    pub(in crate::server) fn count_without_call(&mut self, conn: ConnId, request_bytes: usize, reply: &HttpReply) {
        let Some(peer) = self.conns.caller_of(conn).map(|caller| caller.peer) else { return };
        let (status, mut usage) = (reply.status, Usage::call(request_bytes, reply.body.len()));
        if matches!(status, 403 | 413 | 421 | 429) {
            usage.refusals = 1;
            let key = RefusalKey::new(peer.ip(), Cause::Http, status);
            self.outputs.log_cause_once(self.now, key, format_args!("remote_addr={peer} status={status}"));
        }
        self.outputs.usage.add_by_address(self.now, peer.ip(), "(http)", usage);
    }

    /// Renders and sends a small reply. `shared` is true if other calls may wait for the same reply.
    pub(in crate::server) fn http_answer(
        &mut self,
        conn: ConnId,
        view: RenderOptions,
        (result, code): (&ReplyResult, ErrorCode),
        shared: bool,
        warning: &str,
    ) {
        let body = if let (ReplyResult::Body(body), true) = (result, shared) { Some(body) } else { None };
        // Only errors have a Retry-After.
        let view = if body.is_some() { RenderOptions { retry_after_seconds: 1, ..view } } else { view };
        if let Some(body) = body
            && let Some(cached) = self
                .http
                .shared
                .take_if(|last| last.view == view && (Arc::ptr_eq(&last.body, body) || last.body == *body))
        {
            self.send_dated(conn, &cached.reply);
            self.http.shared = Some(cached);
            return;
        }
        let Some(reply) = self.guarded(conn, |_| paths::render(&view, result, Some(code), warning)) else {
            return;
        };
        self.note_registration(conn, &reply);
        let reply = compress(&mut self.http.compressor, reply, view.gzip);
        self.send_dated(conn, &reply);
        if let Some(body) = body {
            self.http.shared = Some(CachedResponse { body: Arc::clone(body), view, reply });
        }
    }

    /// Like [`StreamContext::send_dated`], and sends the response's body from `body` without copying it.
    pub(in crate::server) fn send_shared(&mut self, conn: ConnId, reply: &HttpReply, body: SharedBody) {
        self.count_answer(conn, reply.status);
        let date = self.http.date(self.wall);
        self.conns.with(self.now, conn, |now, c| c.http_reply_shared(now, reply, date, body));
    }

    /// Responds with status 500 and this text.
    pub(in crate::server) fn http_fail(&mut self, conn: ConnId, text: &str) {
        self.http_send(conn, text_reply(500, text), false);
    }

    /// Runs code that interprets a request or renders a reply, so that a panic in it fails only that request.
    fn guarded<T>(&mut self, conn: ConnId, run: impl FnOnce(&HttpInfo) -> T) -> Option<T> {
        match catch_unwind(AssertUnwindSafe(|| run(&self.http.info))) {
            Ok(value) => Some(value),
            Err(payload) => {
                self.outputs.metrics.count(Id::HandlerPanic);
                let text = panic_text(payload.as_ref());
                self.outputs.log(Level::Error, format!("an HTTP request failed, please report this: {text}"));
                self.http_fail(conn, "internal error");
                None
            }
        }
    }

    /// Renders metrics as a response.
    pub(in crate::server) fn http_metrics(&self, metrics: &Metrics, prometheus: bool, pretty: bool) -> HttpReply {
        if prometheus {
            if !self.settings.prometheus {
                return text_reply(415, "Prometheus is not enabled");
            }
            let headers = vec![("Content-Type", "text/plain; version=0.0.4; charset=utf-8".to_owned())];
            return HttpReply { status: 200, headers, body: metrics.prometheus().into_bytes() };
        }
        let value = metrics.json(&go_time_text(self.wall));
        let body = if pretty { pretty_json(&value) } else { value.to_string() };
        HttpReply { status: 200, headers: vec![("Content-Type", JSON.to_owned())], body: body.into_bytes() }
    }

    /// Sends a response, compressed if `gzip` is set.
    pub(in crate::server) fn http_send(&mut self, conn: ConnId, reply: HttpReply, gzip: bool) {
        self.note_registration(conn, &reply);
        let reply = compress(&mut self.http.compressor, reply, gzip);
        self.send_dated(conn, &reply);
    }

    /// Sends a response whose body is already encoded.
    pub(in crate::server) fn send_dated(&mut self, conn: ConnId, reply: &HttpReply) {
        self.count_answer(conn, reply.status);
        let date = self.http.date(self.wall);
        self.conns.with(self.now, conn, |now, c| c.http_reply_dated(now, reply, Some(date)));
    }

    /// Begins a streamed response with status 200.
    pub(in crate::server) fn http_begin(&mut self, conn: ConnId, mut headers: Vec<(&'static str, String)>) {
        self.count_answer(conn, 200);
        headers.push(("Date", self.http.date(self.wall).to_owned()));
        self.with_conn(conn, |now, c| c.http_begin(now, 200, &headers));
    }

    fn count_answer(&mut self, conn: ConnId, status: u16) {
        if self.outputs.log_enabled(Level::Debug)
            && let Some(line) = self.conns.answered_request(self.now, conn, status)
        {
            self.outputs.log(Level::Debug, line);
        }
        let [success, redirection, client_fault, server_fault] = CLASSES;
        let class = match status {
            200..=299 => success,
            300..=399 => redirection,
            400..=499 => client_fault,
            _ => server_fault,
        };
        self.outputs.metrics.count_labelled(Id::HttpAnswer, class);
    }
}

/// A request for the metrics.
pub(in crate::server) struct Scrape {
    pub(in crate::server) prometheus: bool,
    pub(in crate::server) pretty: bool,
    pub(in crate::server) gzip: bool,
    /// Whether the request has been counted as a call.
    pub(in crate::server) is_counted: bool,
    pub(in crate::server) scraper: Scraper,
}

/// The caller of a request for the metrics.
#[derive(Default)]
pub(in crate::server) struct Scraper {
    pub(in crate::server) token: String,
    /// Whether the caller is on this machine.
    pub(in crate::server) is_local: bool,
}

/// Returns the initial metrics, with every status class declared so that all are reported from the start.
pub(in crate::server) fn metrics() -> Metrics {
    let mut metrics = Metrics::default();
    CLASSES.iter().for_each(|class| metrics.declare(Id::HttpAnswer, class));
    metrics
}

/// Returns whether the request asks for a linearizable read, on whichever server (`?consistent`).
fn asks_consistent(request: &HttpRequest) -> bool {
    let mut parameters = request.query.as_bytes().split(|byte| *byte == b'&');
    parameters.any(|pair| matches!(pair, b"consistent" | b"consistent=" | b"consistent=true" | b"consistent=1"))
}

/// Patches the consistency flag, session sequence number and last seen index into a request body.
///
/// Returns `None` if the body cannot be patched, since a write must not proceed without its sequence number.
pub(super) fn patch_request(body: Vec<u8>, request: &HttpRequest, marks: &SessionFields) -> Option<Vec<u8>> {
    let consistent = asks_consistent(request);
    if !consistent && *marks == SessionFields::default() {
        return Some(body);
    }
    let patch = Patch { consistent, stamp: marks.stamp.as_ref(), seen: marks.seen, ..Patch::default() };
    patched(&body, &patch)
}

/// A calendar time as Go's `time.Time.String` prints it, in whole seconds.
fn go_time_text(wall: WallTime) -> String {
    let text = WallTime::from_unix_nanos(wall.unix_seconds() * 1_000_000_000).rfc3339();
    text.replace('T', " ").replace('Z', " +0000 UTC")
}

/// Formats JSON as Go's encoder does: indented by four spaces, with a final newline.
fn pretty_json(value: &serde_json::Value) -> String {
    let mut out = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut serializer = serde_json::Serializer::with_formatter(&mut out, formatter);
    if serde::Serialize::serialize(value, &mut serializer).is_err() {
        return value.to_string();
    }
    out.push(b'\n');
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::http::OriginPolicy;
    use crate::server::conns::http_cache::HttpState;
    use crate::wire::gzip::Compressor;

    #[test]
    fn timestamps_look_like_gos() {
        assert_eq!(go_time_text(WallTime::from_unix_nanos(1_795_261_910_500_000_000)), "2026-11-21 11:51:50 +0000 UTC");
    }

    #[test]
    fn the_date_is_made_once_a_second() {
        let mut desk = HttpState::new("global", OriginPolicy::default(), true, Default::default());
        let at = |nanos: i64| WallTime::from_unix_nanos(1_795_261_910_000_000_000 + nanos);
        assert_eq!(desk.date(at(0)), "Sat, 21 Nov 2026 11:51:50 GMT");
        assert_eq!(desk.date(at(999_999_999)), "Sat, 21 Nov 2026 11:51:50 GMT");
        assert_eq!(desk.date(at(1_000_000_000)), "Sat, 21 Nov 2026 11:51:51 GMT");
        assert_eq!(desk.date(at(-1)), "Sat, 21 Nov 2026 11:51:49 GMT");
    }

    #[test]
    fn body_is_compressed_only_if_accepted_and_not_empty() {
        let mut compressor = Compressor::default();
        let compressed = compress(&mut compressor, text_reply(404, "no"), true);
        assert!(
            compressed.body.starts_with(&[0x1f, 0x8b])
                && compressed.headers.iter().any(|(name, _)| *name == "Content-Encoding")
        );
        for (reply, gzip) in [(text_reply(404, "no"), false), (HttpReply { status: 204, ..HttpReply::default() }, true)]
        {
            assert_eq!(compress(&mut compressor, reply.clone(), gzip), reply);
        }
    }
}
