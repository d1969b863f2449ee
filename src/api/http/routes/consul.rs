//! Routes for `/v1/holdfast/consul`: Consul's keys and sessions at the ordinary HTTP port, where the web page needs them.
//!
//! A key is a query parameter, because it may have doubled slashes and dots, which clients remove from a path.

use crate::wire::body::kv::{KvListRequest, KvReadRequest, KvSessionRequest};

use super::{PlanResult, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};

/// GET `/v1/holdfast/consul/keys`: the names under `prefix`, each cut after `separator`.
pub(super) fn keys(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get_only()?;
    let separator = ask.query.text("separator");
    let arguments = KvListRequest { keys_only: true, separator, redirect: None, query: ask.read()? };
    ask.call("Holdfast.KVList", &arguments, Rendering::List("Keys"))
}

/// GET `/v1/holdfast/consul/key`: a list with the entry of `key`, which is empty if there is none.
pub(super) fn key(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get_only()?;
    let arguments = KvReadRequest { key: ask.query.text("key"), redirect: None, query: ask.read()? };
    ask.call("Holdfast.KVRead", &arguments, Rendering::List("Entries"))
}

/// GET `/v1/holdfast/consul/sessions`.
pub(super) fn sessions(ask: &RouteRequest<'_>) -> PlanResult {
    ask.get("Holdfast.KVSessionList", Rendering::List("Sessions"))
}

/// DELETE `/v1/holdfast/consul/session/:id`.
pub(super) fn destroy_session(ask: &RouteRequest<'_>) -> PlanResult {
    ask.only(&["DELETE"])?;
    let arguments = KvSessionRequest { id: ask.part(0).to_owned(), write: ask.write() };
    ask.call("Holdfast.KVSessionDestroy", &arguments, Rendering::Empty(MetaHeaders::Write))
}
