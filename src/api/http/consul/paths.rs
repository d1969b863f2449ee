//! Handles Consul's paths that have redundant slashes or dots, arrive at the wrong port, or are not served.
//!
//! Consul redirects every request for an unclean path. Here a read gets 301, and a PUT 307, because Go's client
//! repeats a write as a GET after a 301. A DELETE gets none: that of `app/$UNSET/` must not become one of `app/`.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::api::http::HttpInfo;
use crate::api::http::reply::{Refusal, refusal, text_reply};
use crate::api::http::routes::cleaned;
use crate::wire::body::kv::KvRedirect;
use crate::wire::http::{HttpReply, HttpRequest};

/// The characters of a key that a redirect escapes.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':');
/// Maximum length of a word of a route, in bytes. It is less than that of a token.
const WORD_BYTES_MAX: usize = 24;

/// Returns the clean form of a key or prefix, if that differs. The server decides, since either may be stored.
pub(super) fn alternative(key: &str, query: &str) -> Option<KvRedirect> {
    if !key.starts_with(['/', '.']) && !key.as_bytes().windows(2).any(|pair| matches!(pair, b"//" | b"/.")) {
        return None;
    }
    let clean = cleaned(&format!("/{key}"))?.split_off(1);
    let path = format!("/v1/kv/{}", utf8_percent_encode(&clean, ESCAPED));
    (clean != key).then(|| KvRedirect { key: clean, location: with_query(path, query) })
}

fn with_query(path: String, query: &str) -> String {
    if query.is_empty() { path } else { format!("{path}?{query}") }
}

/// Returns Consul's redirect.
pub(super) fn moved(status: u16, location: String) -> HttpReply {
    let reply = text_reply(status, "nothing was done: the path has a doubled slash, or a part . or ..");
    reply.with_headers([("Location", location)])
}

/// Returns the redirect for a request that fits no route, if its path is unclean.
pub(super) fn redirect(HttpRequest { method, path, query, .. }: &HttpRequest) -> Option<HttpReply> {
    let status = match method.as_str() {
        "GET" => 301,
        "PUT" => 307,
        _ => return None,
    };
    cleaned(path).filter(|clean| clean.starts_with("/v1/")).map(|clean| moved(status, with_query(clean, query)))
}

/// Refuses or redirects a path that has no route.
pub(super) fn not_served(request: &HttpRequest) -> Refusal {
    if let Some(reply) = redirect(request) {
        return reply.into();
    }
    let HttpRequest { method, path, .. } = request;
    let served = "holdfast-routes(7) lists the routes of this port";
    let feature = feature_of(path).map(|feature| format!(" ({feature})")).unwrap_or_default();
    refusal(501, &format!("not served by holdfast: {method} {path}{feature}; {served}"))
}

/// Names the feature of Consul to which a path that is not served belongs.
fn feature_of(path: &str) -> Option<&'static str> {
    let mut words = path.strip_prefix("/v1/")?.split('/');
    Some(match (words.next()?, words.next().unwrap_or_default()) {
        ("connect" | "config" | "discovery-chain", _)
        | ("agent" | "catalog" | "health", "connect" | "ingress" | "gateway-services") => "the service mesh",
        ("event", _) => "events and exec",
        ("acl", _) => "legacy ACLs, OIDC logins, the list of templates, and replication",
        ("operator", "keyring") => "gossip",
        ("coordinate", _) => "network coordinates",
        ("peering" | "peerings" | "exported-services", _) | ("operator", "area") => "cluster peering and network areas",
        ("namespace" | "namespaces" | "partition" | "partitions", _) => "Consul's namespaces and partitions",
        _ => return None,
    })
}

/// Refuses one of Consul's paths at the ordinary HTTP port. Clients would take a 404 for a missing key.
pub(in crate::api::http) fn at_wrong_port(path: &str) -> Option<HttpReply> {
    let mut words = path.strip_prefix("/v1/")?.split('/');
    let is_consuls = matches!(
        (words.next()?, words.next()),
        ("kv" | "txn" | "snapshot", _)
            | ("session" | "catalog" | "health", Some(_))
            | ("agent", Some("service" | "services" | "check" | "checks"))
    );
    let text =
        "this path belongs to Consul's API, which is served at the port of listen.consul; see holdfast-from-consul(7)";
    is_consuls.then(|| text_reply(501, text))
}

/// Returns the route of a request for Consul's API that was refused as not served, without keys, names and IDs.
pub(crate) fn unserved_route(request: &HttpRequest, info: &HttpInfo, reply: &HttpReply) -> Option<String> {
    if reply.status != 501 || (!info.is_consul && at_wrong_port(&request.path).is_none()) {
        return None;
    }
    let words = request.path.strip_prefix("/v1/")?.split('/');
    let count = match words.clone().next()? {
        "kv" | "query" => 1,
        "agent" | "operator" => 3,
        _ => 2,
    };
    let is_word = |word: &&str| {
        word.len() <= WORD_BYTES_MAX && word.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'-')
    };
    let route: Vec<&str> = words.take(count).take_while(is_word).collect();
    is_word(&request.method.as_str()).then(|| format!("{} /v1/{}", request.method, route.join("/")))
}
