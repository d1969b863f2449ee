//! The methods that list, read and erase the versions of variables.
//!
//! An undo needs no method: a client reads a version, and writes it with a check-and-set.

pub(crate) mod tree;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking, coded, namespace_or_default};
use crate::api::auth::access::access;
use crate::api::list::page;
use crate::api::memory::check_list;
use crate::api::outcome::{Finish, Outcome};
use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::table::Span;
use crate::state::var::Var;
use crate::state::var::history::losses::Point;
use crate::state::var::history::{Content, VarHistory, Version};
use crate::state::watch::WatchKey;
use crate::wire::body::var::history::{
    CHANGED, CREATED, DELETED, DeletedListResponse, DeletedVariable, EraseRequest, HistoryResponse, NEWEST_FIRST,
    VariableHistory, VariableVersion,
};
use crate::wire::entry::Command;
use crate::wire::methods::{self, VariableHistoryErase, VariablesDeleted};
use crate::wire::msgpack::{Fields, Msg};
use crate::wire::patch::has_field;

use super::lock::MISSING_PATH;
use super::read::{ALL_NAMESPACES, LockView, first_key, open, push_var, reply};

/// Maximum number of item names that a reply has for one version.
const NAMES_MAX: usize = 64;

type Items = BTreeMap<String, String>;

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

/// Returns the versions of a variable, the oldest first. The last one is current if the variable has items.
fn versions_of(state: &State, namespace: &str, path: &str) -> Vec<Arc<Version>> {
    let mut versions = state.var_versions(namespace, path).to_vec();
    if let Some(var) = state.var(namespace, path).filter(|var| var.encrypted.is_some())
        && versions.last().is_none_or(|last| last.content != Content::Current)
    {
        versions.push(Arc::new(Version::unrecorded(var)));
    }
    versions
}

/// Returns a variable as a version left it, without its lock. A deletion gives one without items.
fn as_variable(state: &State, namespace: &str, path: &str, version: &Version) -> Var {
    let encrypted = match &version.content {
        Content::Current => state.var(namespace, path).and_then(|var| var.encrypted.clone()),
        _ => version.stored_items().cloned(),
    };
    let (namespace, path) = (namespace.into(), path.into());
    Var { namespace, path, encrypted, modify_index: version.number, modify_time: version.date, ..Var::default() }
}

fn reply_index(state: &State) -> Index {
    state.vars_index().max(state.history_index())
}

/// Holdfast.VariableHistory. The names of items are shown only with the capability `history`.
pub(in crate::api) fn list(request: &Call<'_, methods::VariableHistory>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let (namespace, path) = (namespace_or_default(&args.query.namespace), args.path.as_str());
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.allows_variable(namespace, path, VarCapability::Read))?;
    let may_read = access.acl.allows_variable(namespace, path, VarCapability::History);
    let keys = || vec![WatchKey::var(namespace, path)];
    blocking(request, ctx, &args.query, reply_index(state), keys, |meta| {
        let items_of = |version: &Version| {
            let plain = open(&as_variable(state, namespace, path, version), ctx).ok()?;
            Items::from_bytes(&plain).ok()
        };
        let (mut versions, mut before) = (Vec::new(), None);
        for version in versions_of(state, namespace, path) {
            let items = if may_read && !args.brief { items_of(&version) } else { None };
            let old = if version.is_first { Some(Items::new()) } else { before };
            versions.push(describe(&version, old.as_ref().zip(items.as_ref())));
            before = items;
        }
        let restore = state.history_restored();
        let is_restored = versions.first().is_some_and(|oldest| oldest.version < restore.index);
        let restore = if is_restored { restore } else { Point::default() };
        versions.reverse();
        let history = VariableHistory {
            namespace: namespace.to_owned(),
            path: path.to_owned(),
            modify_index: state.var(namespace, path).map_or(0, |var| var.modify_index),
            versions,
            may_read,
            off: why_off(ctx).to_owned(),
            restored: restore.index,
            restored_time: restore.date,
        };
        Ok(request.reply(&HistoryResponse { history, meta }))
    })
}

fn why_off(ctx: &Ctx) -> &'static str {
    match (ctx.server.keeps_history, ctx.server.history_versions > 1) {
        (true, true) => "",
        (true, false) => "history keeps no earlier items, because variables.history_versions is 1",
        (false, _) => "history is turned off by variables.history_versions or variables.history_time",
    }
}

/// Describes a version, given its predecessor's items and its own if both are known.
fn describe(version: &Version, items: Option<(&Items, &Items)>) -> VariableVersion {
    let change = match version.content {
        Content::Deleted => DELETED,
        _ if version.is_first => CREATED,
        _ => CHANGED,
    };
    let mut row = VariableVersion {
        version: version.number,
        time: version.date,
        author: version.author.to_string(),
        change: change.to_owned(),
        current: version.content == Content::Current,
        compared: items.is_some(),
        ..VariableVersion::default()
    };
    let Some((old, new)) = items else { return row };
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
    row
}

pub(in crate::api) fn read(request: &Call<'_, methods::VariableVersion>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let (namespace, path) = (namespace_or_default(&args.query.namespace), args.path.as_str());
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.allows_variable(namespace, path, VarCapability::History))?;
    let keys = || vec![WatchKey::var(namespace, path)];
    blocking(request, ctx, &args.query, reply_index(state), keys, |meta| {
        let versions = versions_of(state, namespace, path);
        let wanted = versions.iter().find(|one| one.number == args.version && one.content != Content::Deleted);
        let var = wanted.map(|version| as_variable(state, namespace, path, version));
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

/// Holdfast.VariablesDeleted: the deleted variables that the caller could bring back.
pub(in crate::api) fn list_deleted(request: &Call<'_, VariablesDeleted>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let (query, namespace) = (&args.query, namespace_or_default(&args.query.namespace));
    let access = access(&query.auth_token, state, ctx)?;
    let filter = page::filter(query, ctx)?;
    let keys = || vec![WatchKey::vars_under(namespace, &query.prefix)];
    blocking(request, ctx, query, reply_index(state), keys, |mut meta| {
        let prefix =
            if namespace == ALL_NAMESPACES { String::new() } else { [namespace, "\0", &query.prefix].concat() };
        let rows = state.histories_in(&Span::new(&prefix, &first_key(query), query.reverse));
        let rows = rows.filter(|row| row.name().1.starts_with(&query.prefix)).filter_map(|row| deletion(row));
        let is_wanted = |row: &DeletedVariable| {
            let is_visible = access.acl.allows_variable(&row.namespace, &row.path, VarCapability::History);
            Ok(is_visible && page::passes(filter.as_ref(), || row.to_bytes())?)
        };
        let (deleted, next) = match has_field(request.body, NEWEST_FIRST) {
            true => (newest(rows, page::page_size(query), is_wanted)?, None),
            false => page::page(query, rows, is_wanted)?,
        };
        check_list(deleted.iter().map(|row| row.path.len() + row.author.len()), state, ctx)?;
        meta.next_token = next.map_or_else(String::new, |row| format!("{}.{}", row.namespace, row.path));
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

/// Returns the deletion with which a history ends, if a version before it is still kept.
fn deletion(row: &VarHistory) -> Option<DeletedVariable> {
    let [_, .., last] = &row.versions[..] else { return None };
    (last.content == Content::Deleted).then(|| DeletedVariable {
        namespace: row.name().0.to_owned(),
        path: row.name().1.to_owned(),
        version: last.number,
        time: last.date,
        author: last.author.to_string(),
    })
}

/// Holdfast.VariableHistoryErase. For a prefix, the caller's rules must allow it alike for every path below.
pub(in crate::api) fn erase(request: &Call<'_, VariableHistoryErase>, state: &State, ctx: &Ctx) -> HandlerResult {
    let EraseRequest { path, recursive: is_prefix, write } = request.arguments()?;
    let namespace = namespace_or_default(&write.namespace).to_owned();
    let access = access(&write.auth_token, state, ctx)?;
    let allows = |capability| match is_prefix {
        _ if namespace == ALL_NAMESPACES => access.acl.management,
        true => access.acl.allows_variables_under(&namespace, &path, capability) == Some(true),
        false => access.acl.allows_variable(&namespace, &path, capability),
    };
    access.require(allows(VarCapability::History) && allows(VarCapability::Destroy))?;
    if !is_prefix && path.is_empty() {
        return Err(coded(400, MISSING_PATH));
    }
    if !is_prefix && namespace == ALL_NAMESPACES {
        return Err(coded(400, "only a prefix can be erased in all namespaces"));
    }
    Ok(Outcome::Propose { command: Command::HistoryErase { namespace, path, is_prefix }, finish: Finish::WriteMeta })
}
