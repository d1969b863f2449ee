//! Routes for `/v1/search`, the always-empty lists, holdfast's own `/v1/holdfast`, and paths outside `/v1`.
//!
//! Source: Nomad `command/agent/http.go`, `search_endpoint.go`.

use crate::wire::body::query::GenericRequest;
use crate::wire::body::search::SearchRequest;
use crate::wire::http::HttpReply;

use super::{Ask, Path, Planned};
use super::{agent, nodes, sessions, vars};
use crate::api::http::render::{Heads, Show};
use crate::api::http::reply::{INVALID_METHOD, refusal, text_reply};
use crate::api::http::shapes::{self, SearchBody};
use crate::api::http::{Plan, not_served, ui};

/// Below `/v1/search`.
pub(in crate::api::http) static SEARCH: &[Path] = &[Path { pattern: "", plan: search }];

/// Below `/v1/jobs`: an empty list.
pub(super) static JOBS: &[Path] = &[Path { pattern: "", plan: |ask| none_of_them(ask, "Job.List", "Jobs") }];

/// Below `/v1/allocations`: an empty list.
pub(super) static ALLOCATIONS: &[Path] =
    &[Path { pattern: "", plan: |ask| none_of_them(ask, "Alloc.List", "Allocations") }];

/// Below `/v1/evaluations`: an empty list.
pub(super) static EVALUATIONS: &[Path] =
    &[Path { pattern: "", plan: |ask| none_of_them(ask, "Eval.List", "Evaluations") }];

/// Below `/v1/deployments`: an empty list.
pub(super) static DEPLOYMENTS: &[Path] =
    &[Path { pattern: "", plan: |ask| none_of_them(ask, "Deployment.List", "Deployments") }];

/// Below `/v1/services`: an empty list.
pub(super) static SERVICES: &[Path] =
    &[Path { pattern: "", plan: |ask| none_of_them(ask, "ServiceRegistration.List", "Services") }];

/// Below `/v1/volumes`: an empty list.
pub(super) static VOLUMES: &[Path] = &[Path { pattern: "", plan: volumes }];

/// Below `/v1/plugins`: an empty list.
pub(super) static PLUGINS: &[Path] =
    &[Path { pattern: "", plan: |ask| none_of_them(ask, "CSIPlugin.List", "Plugins") }];

/// Below `/v1/scaling`: an empty list.
pub(super) static SCALING: &[Path] =
    &[Path { pattern: "policies", plan: |ask| none_of_them(ask, "Scaling.ListPolicies", "Policies") }];

/// Below `/v1/holdfast`.
pub(super) static HOLDFAST: &[Path] = &[
    Path { pattern: "fences", plan: vars::fences },
    Path { pattern: "locks", plan: vars::locks },
    Path { pattern: "lock/*", plan: vars::lock },
    Path { pattern: "heartbeat/:", plan: nodes::heard },
    Path { pattern: "txn", plan: vars::txn },
    Path { pattern: "connections", plan: connections },
    Path { pattern: "session", plan: sessions::open },
    Path { pattern: "session/:", plan: sessions::one },
    Path { pattern: "session/:/outcome/:", plan: sessions::outcome },
    Path { pattern: "sessions", plan: sessions::list },
    Path { pattern: "sessions/:", plan: sessions::close_any },
];

/// Outside `/v1`.
pub(super) static ROOT: &[Path] = &[
    Path { pattern: ".well-known/jwks.json", plan: jwks },
    Path { pattern: "livez", plan: alive },
    Path { pattern: "readyz", plan: agent::ready },
];

/// `/` itself.
pub(super) static DOOR: Path = Path { pattern: "", plan: door };

/// `/ui` and everything below it, and the icon.
pub(super) static PAGE: Path = Path { pattern: "", plan: page };

fn search(ask: &Ask<'_>) -> Planned {
    ask.put_only()?;
    let body: SearchBody = ask.body(shapes::SEARCH)?;
    let mut query = ask.read()?;
    // Query parameters override the body.
    for (name, given, field) in [
        ("prefix", body.prefix, &mut query.prefix),
        ("namespace", body.namespace, &mut query.namespace),
        ("region", body.region, &mut query.region),
    ] {
        if ask.query.filled(name).is_none() && !given.is_empty() {
            *field = given;
        }
    }
    ask.call("Search.PrefixSearch", &SearchRequest { context: body.context, query }, Show::Whole(Heads::Read))
}

fn none_of_them(ask: &Ask<'_>, method: &str, field: &'static str) -> Planned {
    if ask.method() != "GET" {
        return Err(Box::new(not_served(ask.request)));
    }
    ask.call(method, &GenericRequest { query: ask.read()? }, Show::List(field))
}

fn volumes(ask: &Ask<'_>) -> Planned {
    let method = if ask.query.get("type") == Some("host") { "HostVolume.List" } else { "CSIVolume.List" };
    none_of_them(ask, method, "Volumes")
}

fn connections(ask: &Ask<'_>) -> Planned {
    ask.get_only()?;
    ask.call("Holdfast.Connections", &GenericRequest { query: ask.local()? }, Show::Whole(Heads::None))
}

fn jwks(ask: &Ask<'_>) -> Planned {
    ask.get_only()?;
    ask.call("Keyring.ListPublic", &GenericRequest { query: ask.read()? }, Show::Jwks)
}

/// Answers the liveness probe, which always succeeds.
fn alive(ask: &Ask<'_>) -> Planned {
    match ask.method() {
        "GET" | "HEAD" => Ok(Plan::Reply(text_reply(200, "ok"))),
        _ => Err(refusal(405, INVALID_METHOD)),
    }
}

/// Serves the landing page at `/`.
fn door(ask: &Ask<'_>) -> Planned {
    if !matches!(ask.method(), "GET" | "HEAD") {
        return Err(refusal(405, INVALID_METHOD));
    }
    // `nomad ui` opens this URL: redirect to the web UI, with the one-time token.
    if ask.facts.ui && ask.query.get("ott").is_some() {
        return Ok(Plan::Reply(moved(&format!("/ui/?{}", ask.request.query))));
    }
    let headers = vec![
        ("Content-Type", "text/html; charset=utf-8".to_owned()),
        ("Content-Security-Policy", "default-src 'none'".to_owned()),
    ];
    Ok(Plan::Reply(HttpReply { status: 200, headers, body: include_bytes!("../door.html").to_vec() }))
}

/// The web page, unless it is switched off.
fn page(ask: &Ask<'_>) -> Planned {
    match ask.request.path.as_str() {
        _ if !ask.facts.ui => Err(refusal(404, "the web page is switched off: listen.ui")),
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
