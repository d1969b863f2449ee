//! Routes for `/v1/vars` and `/v1/var/`: variables, their locks, and holdfast's extensions to them.
//!
//! Source: Nomad `command/agent/variable_endpoint.go`. Rules: R8.1 (`fence`), R8.10, R8.28 (`wait`, `owner`), R8.29.

use crate::wire::body::var::history::{EraseRequest, HistoryRequest, NEWEST_FIRST, VersionRequest};
use crate::wire::body::var::{
    FencesForgetRequest, LockBreakRequest, LockReadRequest, TxnRequest, Variable, VariableLock, VariablesApplyRequest,
    VariablesRenewLockRequest,
};
use crate::wire::json::var::LIST_AS_JSON;
use crate::wire::methods::{self};

use super::{PlanResult, RouteRequest};
use crate::api::http::arguments::add_apply;
use crate::api::http::ignored_by_nomad;
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::shapes::{self, PutBody, RenewBody};
use crate::api::http::txn::read_body;
use crate::api::methods::Served;

pub(super) fn list(ask: &RouteRequest<'_>) -> PlanResult {
    let options = ask.read_options()?;
    ask.sparse_call(methods::VariablesList, Rendering::Variables, |map| options.add_to(map.flag(LIST_AS_JSON, true)))
}

pub(super) fn get(ask: &RouteRequest<'_>) -> PlanResult {
    // Users of Vault look for a version at the variable's own path.
    if has_version(ask)? {
        return history(ask);
    }
    let options = ask.read_options()?;
    ask.sparse_call(methods::VariablesRead, Rendering::Variable, |map| options.add_to(map.text("Path", ask.part(0))))
}

fn has_version(ask: &RouteRequest<'_>) -> Result<bool, Refusal> {
    let has_version = ask.query.has("version");
    if has_version && ask.info.fronts_nomad { Err(ignored_by_nomad("version")) } else { Ok(has_version) }
}

/// Parameters that make a PUT an operation on the lock.
const LOCK_OPERATIONS: [&str; 3] = ["lock-acquire", "lock-renew", "lock-release"];

pub(super) fn put(ask: &RouteRequest<'_>) -> PlanResult {
    if has_version(ask)? {
        return Err(refusal(400, "a write takes no version: use cas to write only over a known one"));
    }
    let path = ask.part(0);
    let mut operations = LOCK_OPERATIONS.into_iter().filter(|name| ask.query.has(name));
    let operation = operations.next();
    if operation == Some("lock-renew") && operations.next().is_none() {
        return renew(ask, path);
    }
    let PutBody { mut var, fence: body_fence } = ask.body(methods::VariablesApply, shapes::VARIABLE)?;
    if operations.next().is_some() || (operation == Some("lock-renew")) {
        return Err(refusal(400, "multiple lock operations"));
    }
    let cas = check_index(ask)?;
    if operation.is_some() && cas.is_some() {
        return Err(refusal(400, "CAS can't be used with lock operations"));
    }
    if operation.is_none() && var.items.as_ref().is_none_or(|items| items.is_empty()) {
        return Err(refusal(400, "variable missing required Items object"));
    }
    if operation.is_none() && var.lock.as_ref().is_some_and(|lock| *lock == VariableLock::default()) {
        return Err(refusal(400, "Lock.ID is empty"));
    }
    // Clients send a lock's whole reply back for a lock operation, without meaning its fence.
    let body_fence = if operation.is_none() { body_fence } else { 0 };
    if body_fence > 0 && ask.info.fronts_nomad {
        return Err(ignored_by_nomad("Fence"));
    }
    var.path = path.to_owned();
    if let Some(index) = cas {
        var.modify_index = index;
    }
    let op = operation.unwrap_or(if cas.is_some() { "cas" } else { "set" });
    let acquires = op == "lock-acquire";
    let arguments = VariablesApplyRequest {
        op: op.to_owned(),
        var: Some(var),
        fence: fence(ask)?.unwrap_or(body_fence),
        owner: if acquires { ask.query.text("owner") } else { String::new() },
        wait_time: if acquires { ask.query.wait()?.max(0) } else { 0 },
        keep_items: acquires && ask.query.flag("keep-items"),
        check_namespace: checks_namespace(ask),
        write: ask.write(),
    };
    let kind = Rendering::VariableWritten { lock: operation.is_some() };
    ask.sparse_call(methods::VariablesApply, kind, |map| add_apply(&arguments, map))
}

fn renew(ask: &RouteRequest<'_>, path: &str) -> PlanResult {
    let body: RenewBody = ask.body(methods::VariablesRenewLock, shapes::VARIABLE)?;
    if check_index(ask)?.is_some() {
        return Err(refusal(400, "CAS can't be used with lock operations"));
    }
    if ask.query.has("fence") {
        return Err(refusal(400, "fence can't be used with lock-renew: the lock's ID is its guard"));
    }
    let mut write = ask.write();
    if !body.namespace.is_empty() {
        write.namespace = body.namespace;
    }
    let lock_id = body.lock.map(|lock| lock.id).unwrap_or_default();
    let arguments = VariablesRenewLockRequest { path: path.to_owned(), lock_id, write };
    ask.call(methods::VariablesRenewLock, &arguments, Rendering::LockRenewed)
}

pub(super) fn delete(ask: &RouteRequest<'_>) -> PlanResult {
    if has_version(ask)? {
        return Err(refusal(400, "a single version cannot be deleted: nothing was changed"));
    }
    if let Some(operation) = LOCK_OPERATIONS.into_iter().find(|name| ask.query.has(name)) {
        return Err(refusal(400, &format!("{operation} goes with PUT: DELETE removes the variable")));
    }
    let cas = check_index(ask)?;
    let var = Variable { path: ask.part(0).to_owned(), modify_index: cas.unwrap_or(0), ..Variable::default() };
    let arguments = VariablesApplyRequest {
        op: if cas.is_some() { "delete-cas" } else { "delete" }.to_owned(),
        var: Some(var),
        fence: fence(ask)?.unwrap_or(0),
        check_namespace: checks_namespace(ask),
        write: ask.write(),
        ..VariablesApplyRequest::default()
    };
    ask.sparse_call(methods::VariablesApply, Rendering::VariableDeleted, |map| add_apply(&arguments, map))
}

fn check_index(ask: &RouteRequest<'_>) -> Result<Option<u64>, Refusal> {
    ask.query.guard("cas", "can not parse cas")
}

/// Extension: refuse the write below this fence (R8.1).
fn fence(ask: &RouteRequest<'_>) -> Result<Option<u64>, Refusal> {
    ask.query.guard("fence", "can not parse fence")
}

/// Extension: refuse the write in a namespace that is not in use.
fn checks_namespace(ask: &RouteRequest<'_>) -> bool {
    ask.query.flag("check-namespace")
}

/// PUT `/v1/holdfast/txn` (R8.29).
pub(super) fn txn(ask: &RouteRequest<'_>) -> PlanResult {
    let ops = read_body(ask.raw_body(methods::VariablesTxn)?).map_err(|text| refusal(400, &text))?;
    let arguments = TxnRequest { ops, check_namespace: checks_namespace(ask), write: ask.write() };
    ask.call(methods::VariablesTxn, &arguments, Rendering::Txn)
}

/// `/v1/holdfast/lock/:path` (R8.10).
pub(super) fn lock(ask: &RouteRequest<'_>) -> PlanResult {
    let path = ask.part(0).to_owned();
    match ask.method() {
        "GET" => {
            let shown = Rendering::Item("Lock", "lock not found");
            ask.call(methods::LockRead, &LockReadRequest { path, query: ask.read()? }, shown)
        }
        _ => {
            let arguments = LockBreakRequest { path, write: ask.write() };
            ask.call(methods::LockBreak, &arguments, Rendering::Empty(MetaHeaders::Write))
        }
    }
}

pub(super) fn fences(ask: &RouteRequest<'_>) -> PlanResult {
    ask.call(methods::FencesForget, &FencesForgetRequest { write: ask.write() }, Rendering::Empty(MetaHeaders::Write))
}

/// Lists the deleted variables or keys.
pub(super) fn deleted(ask: &RouteRequest<'_>, method: impl Served) -> PlanResult {
    let options = ask.read_options()?;
    ask.sparse_call(method, Rendering::List("Deleted"), |map| {
        options.add_to(map.flag(NEWEST_FIRST, ask.query.has("newest")))
    })
}

pub(super) fn history(ask: &RouteRequest<'_>) -> PlanResult {
    let path = ask.part(0).to_owned();
    if let Some(version) = ask.query.guard("version", "can not parse version")? {
        let arguments = VersionRequest { path, version, query: ask.read()? };
        return ask.call(methods::VariableVersion, &arguments, Rendering::Variable);
    }
    let arguments = HistoryRequest { path, brief: ask.query.flag("brief"), query: ask.read()? };
    ask.call(methods::VariableHistory, &arguments, Rendering::Item("History", "variable not found"))
}

pub(super) const NO_SINGLE_ERASE: &str = "a single version cannot be erased, only the whole history";

pub(super) fn is_recursive(ask: &RouteRequest<'_>) -> bool {
    ask.query.flag("recursive") && ask.query.text("recursive") != "false"
}

/// Returns the newest version that an erasure may take, or 0 for any.
pub(super) fn up_to(ask: &RouteRequest<'_>) -> Result<u64, Refusal> {
    match ask.query.guard("up-to", "can not parse up-to")? {
        Some(0) => Err(refusal(400, "up-to must be the number of a version")),
        given => Ok(given.unwrap_or(0)),
    }
}

/// DELETE `/v1/holdfast/history/:path`. Without a path, it erases the history of a whole namespace.
pub(super) fn erase_history(ask: &RouteRequest<'_>) -> PlanResult {
    let path = ask.part(0).to_owned();
    if path.is_empty() && ask.query.has("prefix") {
        return Err(refusal(400, "the prefix to erase goes into the URL's path"));
    }
    if !path.is_empty() && ask.query.guard("version", "can not parse version")?.is_some() {
        return Err(refusal(400, NO_SINGLE_ERASE));
    }
    let arguments = EraseRequest { path, recursive: is_recursive(ask), write: ask.write(), up_to: up_to(ask)? };
    ask.call(methods::VariableHistoryErase, &arguments, Rendering::Empty(MetaHeaders::Write))
}
