//! The routes of the landing page and the web page.
//!
//! Source: Nomad `command/agent/http.go`.

use crate::wire::http::HttpReply;

use super::{PlanResult, RouteRequest};
use crate::api::http::reply::refusal;
use crate::api::http::{Plan, ui};

/// Serves the landing page at `/`.
pub(super) fn landing_page(ask: &RouteRequest<'_>) -> PlanResult {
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
pub(super) fn page(ask: &RouteRequest<'_>) -> PlanResult {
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
