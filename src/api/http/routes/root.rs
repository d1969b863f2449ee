//! The routes outside `/v1`: the probes, the public keys and the pages.
//!
//! Source: Nomad `command/agent/http.go`.

use crate::wire::http::HttpReply;
use crate::wire::methods::{self};

use super::agent;
use super::{PlanResult, Route, RouteRequest};
use crate::api::http::render::Rendering;
use crate::api::http::reply::{refusal, text_reply};
use crate::api::http::{Plan, ui};

/// Outside `/v1`.
pub(super) static ROOT: &[Route] = &[
    Route { pattern: ".well-known/jwks.json", plan: |ask| ask.get(methods::KeyringListPublic, Rendering::Jwks) },
    Route { pattern: "livez", plan: alive },
    Route { pattern: "readyz", plan: agent::ready },
];

/// `/` itself.
pub(super) static LANDING_PAGE: Route = Route { pattern: "", plan: landing_page };

/// `/ui` and everything below it, and the icon.
pub(super) static PAGE: Route = Route { pattern: "", plan: page };

/// Answers the liveness probe, which always succeeds.
fn alive(ask: &RouteRequest<'_>) -> PlanResult {
    ask.only(&["GET", "HEAD"])?;
    Ok(Plan::Reply(text_reply(200, "ok")))
}

/// Serves the landing page at `/`.
fn landing_page(ask: &RouteRequest<'_>) -> PlanResult {
    ask.only(&["GET", "HEAD"])?;
    // `nomad ui` opens this URL: redirect to the web UI, with the one-time token.
    if ask.info.ui && ask.query.get("ott").is_some() {
        return Ok(Plan::Reply(moved(&format!("/ui/?{}", ask.request.query))));
    }
    let headers = vec![
        ("Content-Type", "text/html; charset=utf-8".to_owned()),
        ("Content-Security-Policy", "default-src 'none'".to_owned()),
    ];
    Ok(Plan::Reply(HttpReply { status: 200, headers, body: include_bytes!("../door.html").to_vec() }))
}

/// The web page, unless it is switched off.
fn page(ask: &RouteRequest<'_>) -> PlanResult {
    match ask.request.path.as_str() {
        _ if !ask.info.ui => Err(refusal(404, "the web page is switched off: listen.ui")),
        // Browsers ask for it unasked.
        "/favicon.ico" => Ok(Plan::Reply(moved("/ui/icon.svg"))),
        "/ui" if ask.request.query.is_empty() => Ok(Plan::Reply(moved("/ui/"))),
        "/ui" => Ok(Plan::Reply(moved(&format!("/ui/?{}", ask.request.query)))),
        _ => ui::file(ask),
    }
}

fn moved(to: &str) -> HttpReply {
    HttpReply { status: 307, headers: vec![("Location", to.to_owned())], body: Vec::new() }
}
