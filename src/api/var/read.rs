//! Variables.Read and Variables.List, and the encoding of a variable in a reply.
//!
//! Replies are encoded directly, so that the decrypted items are copied in as one msgpack map and never decoded. A
//! lock's ID is a bearer secret, so the visible part of a lock depends on the caller. Source: Nomad
//! `nomad/variables_endpoint.go`. Rules: R8.1, R8.10.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::auth::caller_acl::CallerAcl;
use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::secret::copies::Holder;
use crate::state::table::Span;
use crate::state::var::{Var, VarLock};
use crate::state::watch::WatchKey;
use crate::wire::body::query::{QueryMeta, QueryOptions};
use crate::wire::class::ErrorKind;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::json::var::{JSON_ROWS_MAX, LIST_AS_JSON, LockJson, VarJson};
use crate::wire::methods::{VariablesList, VariablesRead};
use crate::wire::msgpack::{Encoder, Fields, shared};
use crate::wire::patch::has_field;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking_on_part, namespace_or_default};
use crate::api::auth::access::{Authorization, access};
use crate::api::auth::stored::reveal;
use crate::api::list::filter::Filter;
use crate::api::list::page;
use crate::api::memory::ListLimit;
use crate::api::outcome::{Outcome, Reply, ReplyResult};

/// The error while this server has none of the key ring's keys.
pub(in crate::api) const NO_KEY_RING: HandlerError =
    HandlerError::fixed(ErrorKind::MissingKey, "key ring is not ready");

/// All namespaces.
pub(in crate::api) const ALL_NAMESPACES: &str = "*";

/// An empty msgpack map, for a variable without items.
pub(super) const NO_ITEMS: &[u8] = b"\x80";

/// nil, for items that are not shown.
pub(in crate::api) const NIL: &[u8] = b"\xc0";

/// The part of a lock that a reply shows.
#[derive(Clone, Copy)]
pub(in crate::api) enum LockView<'a> {
    /// The lock is omitted, as if the variable had none.
    Hidden,
    /// The lock without its ID.
    WithoutId,
    /// The lock with this ID, which its holder has presented or a read has decrypted.
    Own(&'a str),
    /// The lock with its ID, which the reply to a write omits if this server cannot decrypt it.
    Whole(&'a State, &'a Ctx),
    /// The lock with the ID that a list has decrypted. Any other lock is omitted.
    Revealed(&'a LockIds<'a>),
}

impl<'a> LockView<'a> {
    /// Returns a variable's lock if it is visible, and the ID to show for it.
    fn of(self, var: &'a Var) -> Option<(Cow<'a, str>, &'a VarLock)> {
        let lock = var.lock.as_deref()?;
        let id = match self {
            LockView::Hidden => return None,
            LockView::WithoutId => "".into(),
            LockView::Own(id) => id.into(),
            LockView::Revealed(ids) => ids.get(&sort_key(var))?.into(),
            LockView::Whole(state, ctx) => {
                reveal(Holder::Lock(&var.namespace, &var.path), &lock.id, state, ctx).unwrap_or_default().into()
            }
        };
        Some((id, lock))
    }
}

/// The decrypted IDs of the locks that a list shows, by [`sort_key`].
type LockIds<'a> = BTreeMap<(&'a str, &'a str), String>;

/// Returns the ID of a variable's lock if a read shows it: only management tokens see locks.
///
/// # Errors
/// This server cannot decrypt the ID.
fn visible_lock_id(var: &Var, acl: &CallerAcl, state: &State, ctx: &Ctx) -> Result<Option<String>, HandlerError> {
    let (true, Var { namespace, path, lock: Some(lock), .. }) = (acl.management, var) else { return Ok(None) };
    match reveal(Holder::Lock(namespace, path), &lock.id, state, ctx) {
        Err(HandlerError::Text(code, why)) => {
            Err(HandlerError::new(code.kind, format_args!("the lock on {path} in namespace {namespace}: {why}")))
        }
        revealed => revealed.map(Some),
    }
}

/// Variables.Read. A blocking query on a missing variable wakes when the variable is created.
pub(in crate::api) fn read(request: &Call<'_, VariablesRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let (namespace, path) = (namespace_or_default(&args.query.namespace), args.path.as_str());
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.allows_variable(namespace, path, VarCapability::Read))?;
    let var = state.var(namespace, path);
    let keys = || vec![WatchKey::var(namespace, path)];
    blocking_on_part(request, ctx, &args.query, changes_of(state, (namespace, path), var), keys, |meta| {
        let items = var.map_or(Ok(Vec::new()), |var| open(var, ctx))?;
        let lock_id = var.map_or(Ok(None), |var| visible_lock_id(var, &access.acl, state, ctx))?;
        let lock = lock_id.as_deref().map_or(LockView::Hidden, LockView::Own);
        Ok(reply(|e| {
            e.raw(b"\x85\xa4Data");
            match var {
                Some(var) => push_var(e, var, lock, &items),
                None => e.nil(),
            }
            meta.encode_fields(e);
        }))
    })
}

pub(in crate::api) fn list(request: &Call<'_, VariablesList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let query = &args.query;
    let namespace = namespace_or_default(&query.namespace);
    let access = access(&query.auth_token, state, ctx)?;
    let acl = &access.acl;
    let filter = page::filter(query, ctx)?;
    let keys = || vec![WatchKey::vars_under(namespace, &query.prefix)];
    let changes = changes_under(state, query, &access, VarCapability::List);
    blocking_on_part(request, ctx, query, changes, keys, |mut meta| {
        let mut lock_ids = LockIds::new();
        let (vars, next) = page_of(state, ctx, query, acl, filter.as_ref(), &mut lock_ids)?;
        if vars.len() > JSON_ROWS_MAX {
            /// Size of a listed variable without its namespace and path.
            const ROW_BYTES: usize = 100;
            let bytes = vars.iter().map(|var| ROW_BYTES + var.namespace.len() + var.path.len()).sum();
            ListLimit::new().check(bytes, state, ctx)?;
        }
        let lock = LockView::Revealed(&lock_ids);
        meta.next_token = next;
        Ok(reply(|e| {
            e.map(1 + QueryMeta::COUNT);
            if vars.len() <= JSON_ROWS_MAX && has_field(request.body, LIST_AS_JSON) {
                e.str(LIST_AS_JSON);
                JsonBuffer::write_into(e, |out| push_json_list(out, &vars, lock));
            } else {
                e.str("Data");
                e.array(vars.len());
                vars.iter().for_each(|var| push_metadata(e, var, lock));
            }
            meta.encode_fields(e);
        }))
    })
}

/// Writes the metadata of variables as the HTTP API shows it.
fn push_json_list(out: &mut JsonBuffer, vars: &[&Arc<Var>], view: LockView<'_>) {
    out.raw("[");
    for (nth, var) in vars.iter().enumerate() {
        if nth > 0 {
            out.raw(",");
        }
        let lock = view.of(var);
        let row = VarJson {
            namespace: var.namespace.as_bytes(),
            path: var.path.as_bytes(),
            lock: lock.as_ref().map(|(id, lock)| LockJson { id: id.as_bytes(), ttl: lock.ttl, delay: lock.delay }),
            create_index: var.create_index,
            create_time: var.create_time,
            modify_index: var.modify_index,
            modify_time: var.modify_time,
            fence: 0,
            items: None,
        };
        row.push(out).expect("only items can be malformed");
    }
    out.raw("]");
}

/// Returns the index of a reply about one variable, and a test of whether the variable has changed after an index.
pub(super) fn changes_of<'a>(
    state: &'a State,
    (namespace, path): (&'a str, &'a str),
    var: Option<&Arc<Var>>,
) -> (Index, impl FnOnce(Index) -> bool + use<'a>) {
    let index = var.map_or(state.vars_index(), |var| Index(var.modify_index));
    (index, move |seen| state.var_changed(namespace, path, seen))
}

/// Returns the index of a list of the variables on which the caller has `capability`, and a test of whether the list
/// may have changed after an index.
pub(in crate::api) fn changes_under<'a>(
    state: &'a State,
    query: &'a QueryOptions,
    access: &'a Authorization,
    capability: VarCapability,
) -> (Index, impl FnOnce(Index) -> bool + 'a) {
    let permissions = access.changed_at(state);
    let is_visible = move |namespace: &str, path: &str| access.acl.allows_variable(namespace, path, capability);
    let namespace = namespace_or_default(&query.namespace);
    let has_changed = move |seen| permissions > seen || state.vars_changed(namespace, &query.prefix, seen, is_visible);
    (state.vars_index().max(permissions), has_changed)
}

/// The variables of a page that the caller may list, and where the next page begins. Adds the IDs of their visible
/// locks to `lock_ids`.
fn page_of<'a>(
    state: &'a State,
    ctx: &Ctx,
    query: &'a QueryOptions,
    acl: &CallerAcl,
    filter: Option<&Filter>,
    lock_ids: &mut LockIds<'a>,
) -> Result<(Vec<&'a Arc<Var>>, String), HandlerError> {
    let namespace = namespace_or_default(&query.namespace);
    let first = first_key(query);
    let rows = spans(query, &first, state).flat_map(|span| state.vars_in(&span));
    let for_all = match namespace {
        ALL_NAMESPACES => None,
        _ => acl.allows_variables_under(namespace, &query.prefix, VarCapability::List),
    };
    let (vars, next) = page::page(query, rows, |&var| {
        if !for_all.unwrap_or_else(|| acl.allows_variable(&var.namespace, &var.path, VarCapability::List)) {
            return Ok(false);
        }
        if var.lock.is_some()
            && let Some(id) = visible_lock_id(var, acl, state, ctx)?
        {
            lock_ids.insert(sort_key(var), id);
        }
        page::passes(filter, || filtered(var, LockView::Revealed(lock_ids)))
    })?;
    Ok((vars, next.map_or_else(String::new, |var| token_of(var))))
}

/// Returns a variable's sort key in lists.
pub(in crate::api) fn sort_key(var: &Var) -> (&str, &str) {
    (&var.namespace, &var.path)
}

/// Returns the key that a query's page token names, which is empty on the first page. A path has no dots, but a
/// namespace may.
pub(in crate::api) fn first_key(query: &QueryOptions) -> String {
    let (namespace, path) = query.next_token.rsplit_once('.').unwrap_or((&query.next_token, ""));
    if query.next_token.is_empty() { String::new() } else { [namespace, "\0", path].concat() }
}

/// Returns the keys of the variables that may be on a query's page, which begins at the key `first`.
pub(super) fn spans<'a>(query: &'a QueryOptions, first: &'a str, state: &'a State) -> impl Iterator<Item = Span> {
    let namespaces = match namespace_or_default(&query.namespace) {
        ALL_NAMESPACES => state.used().map(|(namespace, _)| &**namespace).collect(),
        one => vec![one],
    };
    page::spans(query, namespaces, &query.prefix, first)
}

/// The token of a page that begins with this variable.
pub(in crate::api) fn token_of(var: &Var) -> String {
    format!("{}.{}", var.namespace, var.path)
}

/// A variable as a filter sees it: its fields under their own names, and under the name of the struct that holds
/// them in Go.
fn filtered(var: &Var, lock: LockView<'_>) -> Vec<u8> {
    let mut metadata = Encoder::new();
    push_metadata(&mut metadata, var, lock);
    let mut e = Encoder::new();
    e.map(METADATA_FIELDS + 1);
    e.raw(metadata.out.get(1..).unwrap_or_default());
    e.str("VariableMetadata");
    e.raw(&metadata.out);
    e.out
}

/// Fields of a variable's metadata.
const METADATA_FIELDS: usize = 7;

/// Writes a variable's metadata, one map.
pub(in crate::api) fn push_metadata(e: &mut Encoder, var: &Var, lock: LockView<'_>) {
    e.map(METADATA_FIELDS);
    push_fields(e, var, lock);
}

/// Writes a variable, one map. `items` is one value.
pub(in crate::api) fn push_var(e: &mut Encoder, var: &Var, lock: LockView<'_>, items: &[u8]) {
    e.map(METADATA_FIELDS + 1);
    push_fields(e, var, lock);
    e.raw(b"\xa5Items");
    e.raw(items);
}

/// Writes the metadata fields. Their names are pre-encoded for speed, since long lists repeat them.
fn push_fields(e: &mut Encoder, var: &Var, lock: LockView<'_>) {
    e.raw(b"\xa9Namespace");
    e.str(&var.namespace);
    e.raw(b"\xa4Path");
    e.str(&var.path);
    e.raw(b"\xa4Lock");
    // Most variables have no lock, and a list would pay for a call with each.
    match var.lock.as_ref().and_then(|_| lock.of(var)) {
        Some((id, held)) => push_lock(e, &id, held),
        None => e.nil(),
    }
    e.raw(b"\xabCreateIndex");
    e.u64(var.create_index);
    e.raw(b"\xaaCreateTime");
    e.i64(var.create_time);
    e.raw(b"\xabModifyIndex");
    e.u64(var.modify_index);
    e.raw(b"\xaaModifyTime");
    e.i64(var.modify_time);
}

fn push_lock(e: &mut Encoder, id: &str, lock: &VarLock) {
    e.raw(b"\x83\xa2ID");
    e.str(id);
    e.raw(b"\xa3TTL");
    e.i64(lock.ttl);
    e.raw(b"\xa9LockDelay");
    e.i64(lock.delay);
}

/// Decrypts a variable's items into one msgpack map.
///
/// # Errors
/// The key that encrypted them is missing, or they are damaged.
pub(in crate::api) fn open(var: &Var, ctx: &Ctx) -> Result<Vec<u8>, HandlerError> {
    let Some(encrypted) = &var.encrypted else { return Ok(NO_ITEMS.to_vec()) };
    let cipher = ctx.cipher.as_deref().ok_or(NO_KEY_RING)?;
    Ok(cipher.open(&var.namespace, &var.path, encrypted)?)
}

/// Returns a reply with the body that `write` encodes.
pub(in crate::api) fn reply(write: impl FnOnce(&mut Encoder)) -> Outcome {
    Outcome::Reply(Reply::of(ReplyResult::Body(shared(write))))
}
