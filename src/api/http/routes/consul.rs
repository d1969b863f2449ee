//! Routes for `/v1/holdfast/consul`: Consul's keys and sessions at the ordinary HTTP port, where the web page needs them.
//!
//! A key is a query parameter, because it may have doubled slashes and dots, which clients remove from a path.

use crate::wire::body::kv::{KvListRequest, KvOperation, KvReadRequest, KvSessionRequest, KvWriteRequest};
use crate::wire::body::var::history::{EraseRequest, HistoryRequest, VersionRequest};
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self};
use crate::wire::msgpack::Bytes;

use super::{PlanResult, RouteRequest, vars};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{Refusal, refusal};

/// GET `/v1/holdfast/consul/keys`: the names under `prefix`, each cut after `separator`.
pub(super) fn keys(ask: &RouteRequest<'_>) -> PlanResult {
    let separator = ask.query.text("separator");
    let arguments = KvListRequest { keys_only: true, separator, redirect: None, query: ask.read()? };
    ask.call(methods::KvList, &arguments, Rendering::List("Keys"))
}

/// Plans a check-and-set of `key`. The body of a PUT is the value.
pub(super) fn write_key(ask: &RouteRequest<'_>) -> PlanResult {
    let verb = if ask.method() == "DELETE" { KvVerb::DeleteCas } else { KvVerb::Cas };
    // A caller must not take `Applied` for a lock that it never got.
    if let Some(name) = ["acquire", "release", "recurse"].into_iter().find(|name| ask.query.has(name)) {
        return Err(refusal(400, &format!("{name} is taken only at the Consul port")));
    }
    let missing = || refusal(400, "missing cas: give the key's ModifyIndex, or 0 if it must not exist");
    let mut op = KvOperation {
        verb: verb.as_word().to_owned(),
        key: ask.query.text("key"),
        index: ask.query.guard("cas", "can not parse cas")?.ok_or_else(missing)?,
        flags: ask.query.guard("flags", "can not parse flags")?.unwrap_or(0),
        ..KvOperation::default()
    };
    let apply = |op| {
        let arguments = KvWriteRequest { ops: vec![op], write: ask.write() };
        ask.call(methods::KvApply, &arguments, Rendering::Only(&["Applied"]))
    };
    if verb == KvVerb::Cas {
        if !ask.reads_body {
            return Err(Refusal::NeedsBody(Box::new(apply(op)?)));
        }
        op.value = Bytes(ask.request.body.to_vec());
    }
    apply(op)
}

/// Plans the read of a list with the entry of `key`, which is empty if there is none.
pub(super) fn read_key(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = KvReadRequest { key: ask.query.text("key"), query: ask.read()?, ..KvReadRequest::default() };
    ask.call(methods::KvRead, &arguments, Rendering::List("Entries"))
}

/// DELETE `/v1/holdfast/consul/keys`: deletes the keys that begin with `prefix`.
pub(super) fn delete_keys(ask: &RouteRequest<'_>) -> PlanResult {
    let key = required(ask, "prefix")?;
    let op = KvOperation { verb: KvVerb::DeleteTree.as_word().to_owned(), key, ..KvOperation::default() };
    let arguments = KvWriteRequest { ops: vec![op], write: ask.write() };
    ask.call(methods::KvApply, &arguments, Rendering::Only(&["Applied", "Index"]))
}

/// Returns a parameter that must not be empty, since that would stand for all keys.
fn required(ask: &RouteRequest<'_>, name: &str) -> Result<String, Refusal> {
    Some(ask.query.text(name)).filter(|text| !text.is_empty()).ok_or_else(|| refusal(400, &format!("missing {name}")))
}

/// GET `/v1/holdfast/consul/history`: the versions of `key`, or a list with the entry of one `version`.
pub(super) fn history(ask: &RouteRequest<'_>) -> PlanResult {
    let (path, query) = (ask.query.text("key"), ask.read()?);
    if let Some(version) = ask.query.guard("version", "can not parse version")? {
        return ask.call(methods::KvVersion, &VersionRequest { path, version, query }, Rendering::List("Entries"));
    }
    let arguments = HistoryRequest { path, brief: ask.query.flag("brief"), query };
    ask.call(methods::KvHistory, &arguments, Rendering::Item("History", "key not found"))
}

/// DELETE `/v1/holdfast/consul/history`: erases the earlier versions of `key`, which is a prefix with `recursive`.
pub(super) fn erase_history(ask: &RouteRequest<'_>) -> PlanResult {
    if ask.query.has("version") {
        return Err(refusal(400, vars::NO_SINGLE_ERASE));
    }
    let arguments = EraseRequest {
        path: required(ask, "key")?,
        recursive: vars::is_recursive(ask),
        write: ask.write(),
        up_to: vars::up_to(ask)?,
    };
    ask.call(methods::KvHistoryErase, &arguments, Rendering::Empty(MetaHeaders::Write))
}

pub(super) fn destroy_session(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments = KvSessionRequest { id: ask.part(0).to_owned(), write: ask.write() };
    ask.call(methods::KvSessionDestroy, &arguments, Rendering::Empty(MetaHeaders::Write))
}
