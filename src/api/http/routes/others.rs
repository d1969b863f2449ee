//! Routes for `/v1/search`, holdfast's own `/v1/holdfast`, and paths outside `/v1`.
//!
//! Source: Nomad `command/agent/http.go`, `search_endpoint.go`.

use crate::wire::body::search::SearchRequest;
use crate::wire::http::HttpReply;

use super::{PlanResult, Route, RouteRequest};
use super::{agent, check_and_set, consul, enrolments, nodes, services, sessions, vars};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{refusal, text_reply};
use crate::api::http::shapes::{self, SearchBody};
use crate::api::http::{Plan, ui};

/// Below `/v1/search`.
pub(in crate::api::http) static SEARCH: &[Route] = &[Route { pattern: "", plan: search }];

/// Below `/v1/holdfast`.
pub(super) static HOLDFAST: &[Route] = &[
    Route { pattern: "fences", plan: vars::fences },
    Route { pattern: "history", plan: vars::histories },
    Route { pattern: "history/*", plan: vars::history },
    Route { pattern: "locks", plan: |ask| ask.get("Holdfast.LockList", Rendering::List("Locks")) },
    Route { pattern: "lock/*", plan: vars::lock },
    Route { pattern: "heartbeat/:", plan: nodes::last_heartbeat },
    Route { pattern: "node-checks/:", plan: nodes::checks },
    Route { pattern: "silent-nodes", plan: |ask| ask.get("Holdfast.SilentNodes", Rendering::List("Silent")) },
    Route { pattern: "txn", plan: vars::txn },
    Route { pattern: "policy/:", plan: check_and_set::policy },
    Route { pattern: "role", plan: check_and_set::role },
    Route { pattern: "role/:", plan: check_and_set::role },
    Route { pattern: "namespace/:", plan: check_and_set::namespace },
    Route { pattern: "connections", plan: |ask| ask.get("Holdfast.Connections", Rendering::Whole(MetaHeaders::None)) },
    Route { pattern: "top", plan: |ask| ask.get("Holdfast.Top", Rendering::Whole(MetaHeaders::None)) },
    Route { pattern: "health", plan: |ask| ask.get("Holdfast.Health", Rendering::Whole(MetaHeaders::None)) },
    Route {
        pattern: "health/servers",
        plan: |ask| ask.get("Holdfast.ServerConditions", Rendering::Whole(MetaHeaders::None)),
    },
    Route { pattern: "services", plan: |ask| ask.get("Holdfast.ServiceSummaries", Rendering::List("Services")) },
    Route { pattern: "service-health", plan: services::health },
    Route { pattern: "service-instances", plan: services::instances },
    Route { pattern: "service-maintenance/:/:", plan: services::maintenance },
    Route { pattern: "session", plan: sessions::open },
    Route { pattern: "session/:", plan: sessions::one },
    Route { pattern: "session/:/outcome/:", plan: sessions::outcome },
    Route { pattern: "sessions", plan: |ask| ask.get("Session.List", Rendering::List("Sessions")) },
    Route { pattern: "sessions/:", plan: sessions::close_any },
    Route { pattern: "consul/keys", plan: consul::keys },
    Route { pattern: "consul/key", plan: consul::key },
    Route { pattern: "consul/sessions", plan: consul::sessions },
    Route { pattern: "consul/session/:", plan: consul::destroy_session },
    Route { pattern: "enrolments", plan: |ask| ask.get("Holdfast.EnrolmentList", Rendering::List("Enrolments")) },
    Route { pattern: "enrolment/:", plan: |ask| enrolments::revoke(ask, "Holdfast.EnrolmentRevoke") },
    Route { pattern: "join-tokens", plan: |ask| ask.get("Holdfast.JoinTokenList", Rendering::List("Tokens")) },
    Route { pattern: "join-token/:", plan: |ask| enrolments::revoke(ask, "Holdfast.JoinTokenRevoke") },
];

/// Outside `/v1`.
pub(super) static ROOT: &[Route] = &[
    Route { pattern: ".well-known/jwks.json", plan: |ask| ask.get("Keyring.ListPublic", Rendering::Jwks) },
    Route { pattern: "livez", plan: alive },
    Route { pattern: "readyz", plan: agent::ready },
];

/// `/` itself.
pub(super) static LANDING_PAGE: Route = Route { pattern: "", plan: landing_page };

/// `/ui` and everything below it, and the icon.
pub(super) static PAGE: Route = Route { pattern: "", plan: page };

fn search(ask: &RouteRequest<'_>) -> PlanResult {
    ask.put_only()?;
    let body: SearchBody = ask.body("Search.PrefixSearch", shapes::SEARCH)?;
    let mut query = ask.read()?;
    // Query parameters override the body.
    for (name, given, field) in [
        ("prefix", body.prefix, &mut query.prefix),
        ("namespace", body.namespace, &mut query.namespace),
        ("region", body.region, &mut query.region),
    ] {
        if ask.query.non_empty(name).is_none() && !given.is_empty() {
            *field = given;
        }
    }
    ask.call(
        "Search.PrefixSearch",
        &SearchRequest { context: body.context, query },
        Rendering::Whole(MetaHeaders::Read),
    )
}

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
