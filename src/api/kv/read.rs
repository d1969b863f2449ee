//! Holdfast.KVRead and Holdfast.KVList. The work of a list is in proportion to its reply, plus the keys that the
//! caller may not see.

use std::sync::Arc;

use crate::api::answer::{HandlerError, HandlerResult, arguments, blocking, body, coded};
use crate::api::memory::ListLimit;
use crate::api::{Ctx, Request};
use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::watch::WatchKey;
use crate::wire::body::kv::{KvListRequest, KvReadRequest, KvReadResponse};

use super::{Permissions, check_key, open};

/// Most visible keys that are visited to find the index of a list that does not return them all. Beyond that, the list has the
/// index of the whole table, with which a blocking query may return once too often.
const INDEXED_KEYS_MAX: usize = 4_096;
/// Size of a page's keys and values at which it ends, in bytes.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// Maximum size of a list without pages, in bytes, counting [`ENTRY_BYTES`] for each entry.
const LIST_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Approximate size of an entry in a reply, without its key and value.
const ENTRY_BYTES: usize = 80;

/// Holdfast.KVRead. An existing key's index is its own ModifyIndex: Patroni takes any other for a change of leader.
pub(in crate::api) fn read(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: KvReadRequest = arguments(request)?;
    let permissions = Permissions::of(&args.query.auth_token, state, ctx)?;
    permissions.access.require(permissions.allow(&args.key, VarCapability::Read))?;
    check_key(&args.key, false).map_err(|text| coded(400, text))?;
    let row = state.kv(&args.key);
    let index = row.map_or(state.kv_index(), |row| Index(row.modify_index));
    let keys = || vec![WatchKey::kv(&args.key), WatchKey::all_kv()];
    blocking(request, ctx, &args.query, index, keys, |meta| {
        let entries = match row {
            Some(row) => vec![row.entry(open(row, ctx)?)],
            None => Vec::new(),
        };
        Ok(body(&KvReadResponse { entries, keys: Vec::new(), meta }))
    })
}

/// Holdfast.KVList.
pub(in crate::api) fn list(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: KvListRequest = arguments(request)?;
    let query = &args.query;
    let permissions = Permissions::of(&query.auth_token, state, ctx)?;
    check_key(&query.prefix, true).map_err(|text| coded(400, text))?;
    let sees_any = permissions.access.acl.has_variable_rules(permissions.namespace);
    let returns_all = sees_any && query.per_page <= 0 && (!args.keys_only || args.separator.is_empty());
    let most = if returns_all { usize::MAX } else { INDEXED_KEYS_MAX };
    let sees_all = if sees_any { sees_all(&args, &permissions) } else { Some(false) };
    let index = match sees_all {
        // Passing over the hidden keys would cost each page as much as the whole list.
        None if !returns_all => state.kv_index(),
        _ => prefix_index(state, &query.prefix, most, visibility(&args, &permissions).filter(|_| sees_any)),
    };
    // The list omits what the caller may not see, so it changes with the permissions too.
    let index = index.max(permissions.access.changed_at(state));
    // A query that only the hidden keys under its prefix could wake would reveal them by returning.
    let keys = || match sees_all {
        Some(true) => vec![WatchKey::kv_under(&query.prefix), WatchKey::all_kv()],
        Some(false) => vec![WatchKey::all_kv()],
        None => vec![WatchKey::kv_under(""), WatchKey::all_kv()],
    };
    blocking(request, ctx, query, index, keys, |meta| {
        let mut reply = KvReadResponse { meta, ..KvReadResponse::default() };
        if sees_any {
            fill(&mut reply, &args, &permissions, state, ctx)?;
        }
        Ok(body(&reply))
    })
}

fn capability(args: &KvListRequest) -> VarCapability {
    if args.keys_only { VarCapability::List } else { VarCapability::Read }
}

/// Returns whether the caller may see the keys in this list, or `None` if that depends on the key.
fn sees_all(args: &KvListRequest, permissions: &Permissions<'_>) -> Option<bool> {
    permissions.access.acl.allows_variables_under(permissions.namespace, &args.query.prefix, capability(args))
}

/// Returns a test of whether the caller may see a key in this list, or `None` if it may see no key.
fn visibility<'a>(args: &KvListRequest, permissions: &'a Permissions<'_>) -> Option<impl Fn(&str) -> bool + 'a> {
    let (capability, for_all) = (capability(args), sees_all(args, permissions));
    (for_all != Some(false)).then_some(move |key: &str| for_all.is_some() || permissions.allow(key, capability))
}

/// Returns the index of a prefix: that of its newest visible key or of the table's last deletion. If it has more than
/// `most` such keys, returns the index of the table. Hidden keys do not count, or the index would reveal them.
fn prefix_index(state: &State, prefix: &str, most: usize, is_visible: Option<impl Fn(&str) -> bool>) -> Index {
    if prefix.is_empty() {
        return state.kv_index();
    }
    let Some(is_visible) = is_visible else { return state.kv_deleted_index() };
    let mut rows = state.kv_under(prefix, "").filter(|row| is_visible(&row.key));
    let newest = rows.by_ref().take(most).map(|row| Index(row.modify_index)).max().unwrap_or_default();
    if rows.next().is_some() { state.kv_index() } else { newest.max(state.kv_deleted_index()) }
}

/// Adds the entries or names that the caller may see to the reply, up to the end of the page.
fn fill(
    reply: &mut KvReadResponse,
    args: &KvListRequest,
    permissions: &Permissions<'_>,
    state: &State,
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    let prefix = args.query.prefix.as_str();
    let per_page = usize::try_from(args.query.per_page).unwrap_or(0);
    let (mut rows, mut bytes) = (state.kv_under(prefix, &args.query.next_token), 0);
    let Some(is_visible) = visibility(args, permissions) else { return Ok(()) };
    let mut limit = ListLimit::new();
    while let Some(row) = rows.find(|row| is_visible(&row.key)) {
        if per_page > 0 && (reply.entries.len() + reply.keys.len() >= per_page || bytes >= PAGE_BYTES) {
            reply.meta.next_token = row.key.to_string();
            break;
        }
        bytes += row.key.len();
        if !args.keys_only {
            let value = open(row, ctx)?;
            bytes += ENTRY_BYTES + value.len();
            reply.entries.push(row.entry(value));
        } else if let Some(folder) = folder_of(&row.key, prefix, &args.separator) {
            reply.keys.push(folder.into());
            let Some(next) = first_after_all_under(folder) else { break };
            rows = state.kv_under(prefix, &next);
        } else {
            reply.keys.push(Arc::clone(&row.key));
        }
        limit.check(bytes, state, ctx)?;
        if bytes > LIST_BYTES_MAX {
            let text = format_args!("the list is too large, the limit is {LIST_BYTES_MAX} bytes: use a longer prefix");
            return Err(coded(400, text));
        }
    }
    Ok(())
}

/// Returns a key up to and including the first separator behind the prefix, if it has one.
fn folder_of<'a>(key: &'a str, prefix: &str, separator: &str) -> Option<&'a str> {
    let at = key.get(prefix.len()..).filter(|_| !separator.is_empty())?.find(separator)?;
    key.get(..prefix.len() + at + separator.len())
}

/// Returns the least text that sorts after all texts with this prefix, or `None` if there is none.
fn first_after_all_under(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    // UTF-8 sorts like the code points, and a range of characters skips the surrogates.
    while let Some(last) = text.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            text.push(next);
            return Some(text);
        }
    }
    None
}
