//! State reused across HTTP responses: the formatted date, the compressor, and the last response shared by many calls.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::api::http as paths;
use crate::api::http::{ConsulAgent, HttpInfo, OriginPolicy, RenderOptions};
use crate::api::outcome::Redacted;
use crate::api::outcome::ReplyResult;
use crate::base::time::WallTime;
use crate::server::conns::registrations::Registrations;
use crate::wire::gzip::Compressor;
use crate::wire::http::HttpReply;

const TEXT: &str = "text/plain; charset=utf-8";

/// The settings and caches for serving HTTP.
pub(in crate::server) struct HttpState {
    pub(in crate::server) info: HttpInfo,
    pub(in crate::server) compressor: Compressor,
    /// The Unix time in seconds that `date` was formatted for.
    date_second: i64,
    date: String,
    /// The last response that many calls waited for.
    pub(in crate::server) shared: Option<CachedResponse>,
    /// The routes of Consul's API that have been logged as not served.
    pub(in crate::server) unserved: BTreeSet<String>,
    pub(in crate::server) registrations: Registrations,
}

/// A rendered response, with the reply body and view that it was made from.
pub(in crate::server) struct CachedResponse {
    pub(in crate::server) body: Arc<[u8]>,
    pub(in crate::server) view: RenderOptions,
    pub(in crate::server) reply: HttpReply,
}

impl HttpState {
    pub(in crate::server) fn new(region: &str, visitors: OriginPolicy, ui: bool, agent: ConsulAgent) -> HttpState {
        HttpState {
            info: HttpInfo {
                region: region.into(),
                visitors: Arc::new(visitors),
                is_loopback: false,
                is_in_local_network: false,
                is_local_with_tls: false,
                is_loopback_with_tls: false,
                ui,
                fronts_nomad: false,
                is_consul: false,
                is_below_consul: false,
                has_node: false,
                has_valid_token: false,
                agent: Arc::new(agent),
                consul_token: Redacted::default(),
            },
            compressor: Compressor::default(),
            date_second: i64::MIN,
            date: String::new(),
            shared: None,
            unserved: BTreeSet::new(),
            registrations: Registrations::default(),
        }
    }

    pub(in crate::server) fn date(&mut self, wall: WallTime) -> &str {
        if self.date_second != wall.unix_seconds() {
            self.date_second = wall.unix_seconds();
            self.date = wall.http_date();
        }
        &self.date
    }
}

/// Renders a call's reply as an HTTP response, compressed if requested. Runs on the handler pool.
pub(in crate::server) fn render_response(view: &RenderOptions, result: &ReplyResult) -> HttpReply {
    compress(&mut Compressor::default(), paths::render(view, result, None, ""), view.gzip)
}

/// Like [`render_response`], on the event loop. Returns `None` after a panic.
pub(in crate::server) fn render_here(view: &RenderOptions, body: &Arc<[u8]>) -> Option<HttpReply> {
    std::panic::catch_unwind(|| render_response(view, &ReplyResult::Body(Arc::clone(body)))).ok()
}

/// Compresses the response's body if the client accepts gzip.
pub(in crate::server) fn compress(compressor: &mut Compressor, mut reply: HttpReply, gzip: bool) -> HttpReply {
    if gzip && !reply.body.is_empty() {
        reply.body = compressor.pack(&reply.body);
        reply.headers.push(("Content-Encoding", "gzip".to_owned()));
    }
    reply
}

/// Returns a complete encoded response, for a connection that is rejected without reading its request.
pub(in crate::server) fn bare_reply(status: u16, text: &str) -> Vec<u8> {
    let reason = if status == 429 { "Too Many Requests" } else { "Error" };
    format!(
        "HTTP/1.1 {status} {reason}\r\nContent-Type: {TEXT}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{text}",
        text.len()
    )
    .into_bytes()
}
