//! Lock handlers: Variables.RenewLock, and holdfast's own methods that list, read and break locks.
//!
//! A renewal is a write, so that a lock's deadline is the same on every server, but it changes no index. A lock's ID is
//! returned only to a caller that presented it. Source: Nomad `nomad/variables_endpoint.go`. Rules: R8.3, R8.10.

use std::sync::Arc;

use crate::api::auth::caller_acl::CallerAcl;
use crate::api::var::read::ALL_NAMESPACES;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::var::Var;
use crate::state::watch::WatchKey;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::{LockListResponse, LockReadResponse, LockStub};
use crate::wire::entry::Command;
use crate::wire::entry::var::LockName;
use crate::wire::methods::{FencesForget, LockBreak, LockList, LockRead, VariablesRenewLock};
use crate::wire::msgpack::Msg;

use super::check::errors;
use super::read::{LockView, changes_of, changes_under, first_key, push_metadata, reply, spans, token_of};
use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking_on_part, coded, namespace_or_default};
use crate::api::auth::access::access;
use crate::api::auth::node::same_secret;
use crate::api::list::filter::Filter;
use crate::api::list::page;
use crate::api::outcome::{Finish, Outcome, Redacted};

/// Error texts for missing arguments.
pub(in crate::api) const MISSING_PATH: &str = "missing path";
const MISSING_LOCK_ID: &str = "missing lock ID";

pub(in crate::api) fn renew_lock(request: &Call<'_, VariablesRenewLock>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let namespace = namespace_or_default(&args.write.namespace);
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.allows_variable(namespace, &args.path, VarCapability::Write))?;
    let missing = [(args.path.is_empty(), MISSING_PATH), (args.lock_id.is_empty(), MISSING_LOCK_ID)];
    let missing: Vec<&str> = missing.into_iter().filter(|(is, _)| *is).map(|(_, text)| text).collect();
    if !missing.is_empty() {
        return Err(errors(&missing).into());
    }
    let (namespace, path): (Arc<str>, Arc<str>) = (namespace.into(), args.path.into());
    let finish = Finish::LockRenew {
        namespace: Arc::clone(&namespace),
        path: Arc::clone(&path),
        lock_id: Redacted(args.lock_id.clone()),
    };
    Ok(Outcome::Propose { command: Command::LockRenew(LockName { namespace, path, lock_id: args.lock_id }), finish })
}

/// Builds the reply of Variables.RenewLock. If the lock was released or taken over since the renewal, the reply reports
/// that as if it had happened first.
pub(in crate::api) fn finish_renew(namespace: &str, path: &str, lock_id: &Redacted, state: &State) -> HandlerResult {
    let var = state.var(namespace, path).ok_or_else(|| coded(404, "variable doesn't exist"))?;
    let lock = var.lock.as_deref().ok_or_else(|| coded(409, "variable doesn't hold a lock"))?;
    if !same_secret(&lock_id.0, &lock.id) {
        return Err(coded(409, "attempting to modify locked variable"));
    }
    Ok(reply(|e| {
        e.raw(b"\x82\xa7VarMeta");
        push_metadata(e, var, LockView::Own(&lock_id.0));
        e.raw(b"\xa5Index");
        e.u64(var.modify_index);
    }))
}

/// Returns the public description of a variable's lock, or `None` if it never had one.
fn stub(var: &Var, state: &State) -> Option<LockStub> {
    let shown = LockStub {
        namespace: var.namespace.to_string(),
        path: var.path.to_string(),
        fence: var.fence,
        ..LockStub::default()
    };
    match &var.lock {
        Some(lock) => Some(LockStub {
            held: true,
            owner: lock.owner.to_string(),
            since: lock.since,
            deadline: state.date_of(lock.deadline),
            ttl: lock.ttl,
            lock_delay: lock.delay,
            ..shown
        }),
        None => (var.fence > 0).then_some(shown),
    }
}

/// Holdfast.LockList (R8.10): locks that are held.
pub(in crate::api) fn lock_list(request: &Call<'_, LockList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let query = &args.query;
    let namespace = namespace_or_default(&query.namespace);
    let access = access(&query.auth_token, state, ctx)?;
    let filter = page::filter(query, ctx)?;
    let keys = || vec![WatchKey::vars_under(namespace, &query.prefix)];
    let changes = changes_under(state, query, &access, VarCapability::LockRead);
    blocking_on_part(request, ctx, query, changes, keys, |mut meta| {
        let (locks, next) = page_of(state, ctx, query, &access.acl, filter.as_ref())?;
        meta.next_token = next;
        Ok(request.reply(&LockListResponse { locks, meta }))
    })
}

/// The locks of a page that the caller may see, and where the next page begins.
fn page_of(
    state: &State,
    ctx: &Ctx,
    query: &QueryOptions,
    acl: &CallerAcl,
    filter: Option<&Filter>,
) -> Result<(Vec<LockStub>, String), HandlerError> {
    let listed = |var: &Var| {
        let key = (Arc::clone(&var.namespace), Arc::clone(&var.path));
        let waiters = ctx.waiters_by_lock.as_ref().and_then(|all| all.get(&key).copied()).unwrap_or(0);
        stub(var, state).map(|lock| LockStub { waiters, ..lock })
    };
    let first = first_key(query);
    let rows = spans(query, &first, state).flat_map(|span| state.locked_vars_in(&span));
    let (vars, next) = page::page(query, rows, |var| {
        if !acl.allows_variable(&var.namespace, &var.path, VarCapability::LockRead) {
            return Ok(false);
        }
        page::passes(filter, || listed(var).unwrap_or_default().to_bytes())
    })?;
    let locks = vars.into_iter().filter_map(|var| listed(var)).collect();
    Ok((locks, next.map_or_else(String::new, |var| token_of(var))))
}

/// Holdfast.LockRead (R8.10). A blocking query on a missing variable wakes when the variable is created.
pub(in crate::api) fn lock_read(request: &Call<'_, LockRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let namespace = namespace_or_default(&args.query.namespace);
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.allows_variable(namespace, &args.path, VarCapability::LockRead))?;
    if args.path.is_empty() {
        return Err(coded(400, MISSING_PATH));
    }
    let var = state.var(namespace, &args.path);
    let changes = changes_of(state, (namespace, &args.path), var);
    let keys = || vec![WatchKey::var(namespace, &args.path)];
    blocking_on_part(request, ctx, &args.query, changes, keys, |meta| {
        let lock = var.and_then(|var| stub(var, state)).map(|lock| LockStub { waiters: ctx.lock_waiters, ..lock });
        Ok(request.reply(&LockReadResponse { lock, meta }))
    })
}

/// Holdfast.LockBreak (R8.10). Requires the permission to delete the variable.
pub(in crate::api) fn lock_break(request: &Call<'_, LockBreak>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let namespace = namespace_or_default(&args.write.namespace).to_owned();
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.allows_variable(&namespace, &args.path, VarCapability::Destroy))?;
    if args.path.is_empty() {
        return Err(coded(400, MISSING_PATH));
    }
    Ok(Outcome::Propose { command: Command::LockBreak { namespace, path: args.path }, finish: Finish::WriteMeta })
}

/// Holdfast.FencesForget: drops the fences of deleted variables, once an operator asserts that no older writers remain.
/// This is the remedy when a fence was written that no lock will ever reach.
pub(in crate::api) fn fences_forget(request: &Call<'_, FencesForget>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.operator_write())?;
    let namespace = namespace_or_default(&args.write.namespace).to_owned();
    if namespace != ALL_NAMESPACES && state.namespace(&namespace).is_none() {
        return Err(coded(404, format_args!("namespace {namespace:?} does not exist")));
    }
    Ok(Outcome::Propose { command: Command::FencesForget { namespace }, finish: Finish::WriteMeta })
}
