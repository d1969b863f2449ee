//! The methods that list, read and erase the versions of variables and of Consul's keys. Most handlers serve both.
//!
//! An undo needs no method: a client reads a version, and writes it with a check-and-set.

mod scope;
pub(crate) mod tree;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::answer::{Call, HandlerError, HandlerResult, arguments, blocking, coded};
use crate::api::auth::access::Authorization;
use crate::api::kv::check_key;
use crate::api::list::page;
use crate::api::memory::check_list;
use crate::api::outcome::{Finish, Outcome};
use crate::api::var::lock::MISSING_PATH;
use crate::api::var::read::{ALL_NAMESPACES, LockView, first_key, open, push_var, reply};
use crate::api::{Ctx, Request};
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::history::losses::Point;
use crate::state::history::{Content, HistoryRow, Version, as_undo};
use crate::state::table::Span;
use crate::state::var::Var;
use crate::wire::body::kv::{KvEntry, KvReadResponse};
use crate::wire::body::query::{GenericRequest, QueryMeta};
use crate::wire::body::var::history::{
    CHANGED, CREATED, DELETED, DeletedListResponse, DeletedVariable, EraseRequest, HistoryRequest, HistoryResponse,
    NEWEST_FIRST, UNDO_TO, VariableHistory, VariableVersion, VersionRequest,
};
use crate::wire::entry::Command;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Bytes, Fields, Msg};
use crate::wire::patch::has_field;
use crate::wire_structs;

use self::scope::{Items, Plain, Scope, completed};

/// Maximum number of item names that a reply has for one version.
const NAMES_MAX: usize = 64;

/// The memory that the history may take, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistorySpace {
    /// The room of the history and the data together.
    pub(crate) with_data: u64,
    /// The part that the data does not get.
    pub(crate) least: u64,
    pub(crate) most: u64,
}

impl HistorySpace {
    pub(crate) fn beside(self, data_bytes: u64) -> u64 {
        self.with_data.saturating_sub(data_bytes).max(self.least).min(self.most)
    }
}

wire_structs! {
    /// The field [`UNDO_TO`] of a transaction's arguments.
    pub struct UndoField {
        /// The index to which the undo returns.
        index: u64 = "UndoTo",
    }
}

/// Returns the author of a transaction's versions.
pub(in crate::api) fn author_of(request: &Request<'_>, access: &Authorization) -> Arc<str> {
    let undo = has_field(request.body, UNDO_TO).then(|| arguments::<UndoField>(request).ok()).flatten();
    undo.map_or_else(|| access.name(), |undo| as_undo(&access.name(), undo.index)).into()
}

/// Holdfast.VariableHistory and Holdfast.KVHistory. What has changed is shown only with the capability `history`.
pub(in crate::api) fn list<M>(request: &Call<'_, M>, state: &State, ctx: &Ctx) -> HandlerResult
where
    M: RpcMethod<Request = HistoryRequest, Reply = HistoryResponse>,
{
    let args = request.arguments()?;
    let state = completed::<M>(&args.query.auth_token, state, ctx)?;
    let scope = Scope::of::<M>((&args.query.auth_token, &args.query.namespace), &state, ctx)?;
    let path = args.path.as_str();
    scope.access.require(scope.allows(path, VarCapability::Read))?;
    let may_read = scope.allows(path, VarCapability::History);
    let keys = || scope.watched(path, false);
    blocking(request, ctx, &args.query, scope.reply_index(), keys, |meta| {
        let no_items = || (!scope.has_keys()).then(|| Plain::Items(Items::new()));
        let plain_of =
            |version: &Version| scope.value_of(path, version).map_or_else(no_items, |it| scope.plain(path, it));
        let (mut versions, mut before) = (Vec::new(), None);
        for version in scope.history.versions(scope.namespace, path) {
            let plain = if may_read && !args.brief { plain_of(&version) } else { None };
            let old = if version.is_first { no_items() } else { before };
            versions.push(describe(&version, old.as_ref().zip(plain.as_ref())));
            before = plain;
        }
        let restore = scope.history.restored();
        let is_restored = versions.first().is_some_and(|oldest| oldest.version < restore.index);
        let restore = if is_restored { restore } else { Point::default() };
        versions.reverse();
        let live = scope.history.live(scope.namespace, path);
        let history = VariableHistory {
            namespace: scope.shown(scope.namespace),
            path: path.to_owned(),
            modify_index: live.map_or(0, |live| live.modify_index),
            versions,
            may_read,
            off: scope.why_off().to_owned(),
            restored: restore.index,
            restored_time: restore.date,
            held: scope.has_keys() && live.is_some_and(|live| live.is_locked),
        };
        Ok(request.reply(&HistoryResponse { history, meta }))
    })
}

/// Describes a version, given its predecessor's value and its own if both are known.
fn describe(version: &Version, values: Option<(&Plain, &Plain)>) -> VariableVersion {
    let change = match version.content {
        Content::Deleted => DELETED,
        _ if version.is_first => CREATED,
        _ => CHANGED,
    };
    let mut row = VariableVersion {
        version: version.number,
        time: version.date,
        author: version.writer().0.to_owned(),
        change: change.to_owned(),
        current: version.content == Content::Current,
        compared: values.is_some(),
        ..VariableVersion::default()
    };
    match values {
        Some((Plain::Items(old), Plain::Items(new))) => compare_items(old, new, &mut row),
        Some((Plain::Key { value: old, flags: old_flags }, Plain::Key { value, flags })) => {
            row.changed.extend((old != value).then(|| "value".to_owned()));
            row.changed.extend((old_flags != flags).then(|| "flags".to_owned()));
        }
        _ => {}
    }
    row
}

fn compare_items(old: &Items, new: &Items, row: &mut VariableVersion) {
    // Lost items come first, because they matter most.
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    let others = new.iter().filter(|(name, value)| old.get(*name) != Some(value)).map(|(name, _)| name);
    for (nth, name) in removed.chain(others).enumerate() {
        match (old.contains_key(name), new.contains_key(name)) {
            _ if nth >= NAMES_MAX => row.more_names += 1,
            (true, true) => row.changed.push(name.clone()),
            (true, false) => row.removed.push(name.clone()),
            (false, _) => row.added.push(name.clone()),
        }
    }
}

/// Answers a request for one version with what `answer` makes of it. A deletion counts as no version.
fn read<M: RpcMethod<Request = VersionRequest>>(
    request: &Call<'_, M>,
    (state, ctx): (&State, &Ctx),
    answer: impl FnOnce(&Scope<'_>, &str, Option<&Version>, QueryMeta) -> HandlerResult,
) -> HandlerResult {
    let args = request.arguments()?;
    let state = completed::<M>(&args.query.auth_token, state, ctx)?;
    let scope = Scope::of::<M>((&args.query.auth_token, &args.query.namespace), &state, ctx)?;
    scope.access.require(scope.allows(&args.path, VarCapability::History))?;
    let keys = || scope.watched(&args.path, false);
    blocking(request, ctx, &args.query, scope.reply_index(), keys, |meta| {
        let versions = scope.history.versions(scope.namespace, &args.path);
        let wanted = versions.iter().find(|one| one.number == args.version && one.content != Content::Deleted);
        answer(&scope, &args.path, wanted.map(Arc::as_ref), meta)
    })
}

/// Holdfast.VariableVersion: the variable as a version left it, without its lock.
pub(in crate::api) fn read_variable(
    request: &Call<'_, methods::VariableVersion>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    read(request, (state, ctx), |scope, path, version, meta| {
        let var = version.map(|version| Var {
            namespace: scope.namespace.into(),
            path: path.into(),
            encrypted: scope.value_of(path, version).and_then(|value| value.encrypted.cloned()),
            modify_index: version.number,
            modify_time: version.date,
            ..Var::default()
        });
        let items = var.as_ref().map_or(Ok(Vec::new()), |var| open(var, ctx))?;
        Ok(reply(|e| {
            e.raw(b"\x85\xa4Data");
            match &var {
                Some(var) => push_var(e, var, LockView::Hidden, &items),
                None => e.nil(),
            }
            meta.encode_fields(e);
        }))
    })
}

/// Holdfast.KVVersion: the key as a version left it.
pub(in crate::api) fn read_key(request: &Call<'_, methods::KvVersion>, state: &State, ctx: &Ctx) -> HandlerResult {
    read(request, (state, ctx), |scope, key, version, meta| {
        let mut entries = Vec::new();
        if let Some(version) = version
            && let Some(stored) = scope.value_of(key, version)
        {
            let (value, flags) = (Bytes(scope.open(key, stored)?), stored.flags);
            entries.push(KvEntry { key: key.into(), value, flags, modify_index: version.number, ..KvEntry::default() });
        }
        Ok(request.reply(&KvReadResponse { entries, meta, ..KvReadResponse::default() }))
    })
}

/// Holdfast.VariablesDeleted and Holdfast.KVDeleted: what is deleted, and the caller could bring back.
pub(in crate::api) fn list_deleted<M>(request: &Call<'_, M>, state: &State, ctx: &Ctx) -> HandlerResult
where
    M: RpcMethod<Request = GenericRequest, Reply = DeletedListResponse>,
{
    let args = request.arguments()?;
    let state = completed::<M>(&args.query.auth_token, state, ctx)?;
    let query = &args.query;
    let scope = Scope::of::<M>((&query.auth_token, &query.namespace), &state, ctx)?;
    let filter = page::filter(query, ctx)?;
    let keys = || scope.watched(&query.prefix, true);
    blocking(request, ctx, query, scope.reply_index(), keys, |mut meta| {
        let in_namespace = |path: &str| [scope.namespace, "\0", path].concat();
        let prefix = if scope.namespace == ALL_NAMESPACES { String::new() } else { in_namespace(&query.prefix) };
        let is_key = scope.has_keys() && !query.next_token.is_empty();
        let first = if is_key { in_namespace(&query.next_token) } else { first_key(query) };
        let rows = scope.history.rows_in(&Span::new(&prefix, &first, query.reverse));
        let rows = rows.filter(|row| row.name().1.starts_with(&query.prefix)).filter_map(|row| deletion(row, &scope));
        let is_wanted = |row: &DeletedVariable| {
            let is_visible = scope.allows_in(&row.namespace, &row.path, VarCapability::History);
            Ok(is_visible && page::passes(filter.as_ref(), || row.to_bytes())?)
        };
        let (deleted, next) = match has_field(request.body, NEWEST_FIRST) {
            true => (newest(rows, page::page_size(query), is_wanted)?, None),
            false => page::page(query, rows, is_wanted)?,
        };
        check_list(deleted.iter().map(|row| row.path.len() + row.author.len()), &state, ctx)?;
        meta.next_token = match next {
            Some(row) if scope.has_keys() => row.path,
            Some(row) => format!("{}.{}", row.namespace, row.path),
            None => String::new(),
        };
        Ok(request.reply(&DeletedListResponse { deleted, meta }))
    })
}

/// Returns up to `most` of the wanted deletions, the latest first.
fn newest(
    rows: impl Iterator<Item = DeletedVariable>,
    most: usize,
    is_wanted: impl Fn(&DeletedVariable) -> Result<bool, HandlerError>,
) -> Result<Vec<DeletedVariable>, HandlerError> {
    let mut kept = BTreeMap::new();
    for (nth, row) in rows.enumerate() {
        if is_wanted(&row)? {
            kept.insert((Reverse(row.version), nth), row);
        }
        if kept.len() > most {
            kept.pop_last();
        }
    }
    Ok(kept.into_values().collect())
}

/// Returns the deletion with which a row ends, if a version before it is still kept.
fn deletion(row: &HistoryRow, scope: &Scope<'_>) -> Option<DeletedVariable> {
    let (namespace, path) = row.name();
    let last = match &row.versions[..] {
        // A lock at the deleted key has come and gone.
        [_, .., last, mark] if mark.content == Content::Held && scope.history.live(namespace, path).is_none() => last,
        [_, .., last] => last,
        _ => return None,
    };
    (last.content == Content::Deleted).then(|| DeletedVariable {
        namespace: scope.shown(namespace),
        path: path.to_owned(),
        version: last.number,
        time: last.date,
        author: last.writer().0.to_owned(),
    })
}

/// Holdfast.VariableHistoryErase and Holdfast.KVHistoryErase. For a prefix, the caller's rules must allow it for every
/// path below.
pub(in crate::api) fn erase<M>(request: &Call<'_, M>, state: &State, ctx: &Ctx) -> HandlerResult
where
    M: RpcMethod<Request = EraseRequest>,
{
    let EraseRequest { path, recursive: is_prefix, write, up_to } = request.arguments()?;
    let scope = Scope::of::<M>((&write.auth_token, &write.namespace), state, ctx)?;
    let allows = |capability| match is_prefix {
        _ if scope.namespace == ALL_NAMESPACES => scope.access.acl.management,
        true => scope.allows_under(&path, capability) == Some(true),
        false => scope.allows(&path, capability),
    };
    scope.access.require(allows(VarCapability::History) && allows(VarCapability::Destroy))?;
    let command = if scope.has_keys() {
        check_key(&path, is_prefix).map_err(|text| coded(400, text))?;
        Command::KvHistoryErase { key: path, is_prefix }
    } else if !is_prefix && path.is_empty() {
        return Err(coded(400, MISSING_PATH));
    } else if !is_prefix && scope.namespace == ALL_NAMESPACES {
        return Err(coded(400, "only a prefix can be erased in all namespaces"));
    } else {
        Command::HistoryErase { namespace: scope.namespace.to_owned(), path, is_prefix }
    };
    let command = match command {
        _ if up_to > 0 && is_prefix => return Err(coded(400, "up-to is for one history, and not for a prefix")),
        Command::HistoryErase { namespace, path, .. } if up_to > 0 => {
            Command::HistoryEraseUpTo { namespace: Some(namespace), path, up_to }
        }
        Command::KvHistoryErase { key, .. } if up_to > 0 => {
            Command::HistoryEraseUpTo { namespace: None, path: key, up_to }
        }
        unconditional => unconditional,
    };
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}
