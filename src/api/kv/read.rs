//! Holdfast.KVRead and Holdfast.KVList. The work of a list is in proportion to its reply, plus the keys that the
//! caller may not see.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking, body, coded, query_meta};
use crate::api::list::page;
use crate::api::memory::ListLimit;
use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::kv::KvRow;
use crate::state::table::first_after_all_under;
use crate::state::watch::{PREFIX_BYTES_MAX, WatchKey};
use crate::wire::body::kv::batch::{BATCH_KEYS_MAX, join_replies};
use crate::wire::body::kv::{KvListRequest, KvReadRequest, KvReadResponse, KvRedirect};
use crate::wire::body::query::QueryMeta;
use crate::wire::methods::{KvList, KvRead};
use crate::wire::msgpack::Msg;

use super::{Permissions, check_key, open};

/// Most visible keys that are visited to find the index of a list that does not return them all. Beyond that, the list has the
/// index of the whole table, with which a blocking query may return once too often.
const INDEXED_KEYS_MAX: usize = 4_096;
/// Size of a page's keys and values at which it ends, in bytes.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// Maximum size of a list without pages, in bytes, counting [`ENTRY_BYTES`] for each entry.
pub(super) const LIST_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Approximate size of an entry in a reply, without its key and value.
const ENTRY_BYTES: usize = 80;
/// Maximum size of the keys and values of a batch, in bytes. Its reply then needs no claim for memory.
const BATCH_BYTES_MAX: u64 = 48 * 1024;

/// Holdfast.KVRead. An existing key's index is its own ModifyIndex: Patroni takes any other for a change of leader.
pub(in crate::api) fn read(request: &Call<'_, KvRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let permissions = Permissions::of(&args.query.auth_token, state, ctx)?;
    if let Some(replies) = read_batch(&args, &args.other_keys, &permissions, state, ctx) {
        return Ok(Outcome::Reply(Reply::of(ReplyResult::Body(join_replies(&replies)))));
    }
    let may_read = |key: &str| permissions.allow(key, VarCapability::Read);
    let (row, redirect) = (state.kv(&args.key), args.redirect.as_ref().filter(|to| may_read(&to.key)));
    if let Some(to) = redirect.filter(|to| !may_read(&args.key) || (row.is_none() && state.kv(&to.key).is_some())) {
        return redirected(to, state, ctx);
    }
    permissions.access.require(may_read(&args.key))?;
    check_key(&args.key, false).map_err(|text| coded(400, text))?;
    let keys = || {
        [WatchKey::kv(&args.key), WatchKey::all_kv()]
            .into_iter()
            .chain(redirect.map(|to| WatchKey::kv(&to.key)))
            .collect()
    };
    blocking(request, ctx, &args.query, index_of(row, state), keys, |meta| {
        Ok(request.reply(&reply_with(row, meta, ctx)?))
    })
}

fn index_of(row: Option<&Arc<KvRow>>, state: &State) -> Index {
    row.map_or(state.kv_index(), |row| Index(row.modify_index))
}

fn reply_with(row: Option<&Arc<KvRow>>, meta: QueryMeta, ctx: &Ctx) -> Result<KvReadResponse, HandlerError> {
    let entries = match row {
        Some(row) => vec![row.entry(open(row, ctx)?)],
        None => Vec::new(),
    };
    Ok(KvReadResponse { entries, meta, ..KvReadResponse::default() })
}

/// Returns the replies for a request's key and its other keys, if all are small and succeed at once. Otherwise the
/// forwarder repeats each read by itself, so that every error is reported and audited for its own caller.
fn read_batch(
    first: &KvReadRequest,
    others: &[String],
    permissions: &Permissions<'_>,
    state: &State,
    ctx: &Ctx,
) -> Option<Vec<KvReadResponse>> {
    if !(1..BATCH_KEYS_MAX).contains(&others.len()) || first.redirect.is_some() || first.query.min_query_index > 0 {
        return None;
    }
    let (mut replies, mut bytes) = (Vec::with_capacity(1 + others.len()), 0);
    for key in [&first.key].into_iter().chain(others) {
        let row = state.kv(key);
        bytes += row.map_or(0, |row| row.usage().bytes);
        if bytes > BATCH_BYTES_MAX || !permissions.allow(key, VarCapability::Read) || check_key(key, false).is_err() {
            return None;
        }
        replies.push(reply_with(row, query_meta(ctx, index_of(row, state).0.max(1)), ctx).ok()?);
    }
    Some(replies)
}

pub(in crate::api) fn list(request: &Call<'_, KvList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let query = &args.query;
    let permissions = Permissions::of(&query.auth_token, state, ctx)?;
    check_key(&query.prefix, true).map_err(|text| coded(400, text))?;
    let view = View::new(&query.prefix, &args, &permissions);
    let (mut index, watched) = view.index(&args, state);
    let mut also_watched = None;
    if let Some(to) = args.redirect.as_ref().filter(|_| view.rows(state, "").next().is_none()) {
        check_key(&to.key, true).map_err(|text| coded(400, text))?;
        let other = View::new(&to.key, &args, &permissions);
        if other.rows(state, "").next().is_some() {
            return redirected(to, state, ctx);
        }
        let (its_index, its_key) = other.index(&args, state);
        (index, also_watched) = (index.max(its_index), its_key);
    }
    // The list omits what the caller may not see, so it changes with the permissions too.
    let index = index.max(permissions.access.changed_at(state));
    let keys = || {
        watched
            .into_iter()
            .chain(also_watched.filter(|key| Some(*key) != watched))
            .chain([WatchKey::all_kv()])
            .collect()
    };
    blocking(request, ctx, query, index, keys, |meta| {
        let mut reply = KvReadResponse { meta, ..KvReadResponse::default() };
        fill(&mut reply, &args, &view, state, ctx)?;
        Ok(request.reply(&reply))
    })
}

/// Sends the caller to the request's alternative.
fn redirected(to: &KvRedirect, state: &State, ctx: &Ctx) -> HandlerResult {
    let meta = query_meta(ctx, state.kv_index().0.max(1));
    Ok(body(&KvReadResponse { location: to.location.clone(), meta, ..KvReadResponse::default() }))
}

/// A prefix as one caller sees it.
struct View<'a> {
    prefix: &'a str,
    permissions: &'a Permissions<'a>,
    capability: VarCapability,
    /// Whether the caller may see the keys, or `None` if that depends on the key.
    sees_all: Option<bool>,
}

impl<'a> View<'a> {
    fn new(prefix: &'a str, args: &KvListRequest, permissions: &'a Permissions<'a>) -> View<'a> {
        let capability = if args.keys_only { VarCapability::List } else { VarCapability::Read };
        let sees_all = permissions.access.acl.allows_keys_under(permissions.namespace, prefix, capability);
        View { prefix, permissions, capability, sees_all }
    }

    fn sees(&self, key: &str) -> bool {
        self.sees_all.unwrap_or_else(|| self.permissions.allow(key, self.capability))
    }

    /// Returns the visible keys, starting at `from`.
    fn rows(&'a self, state: &'a State, from: &str) -> impl Iterator<Item = &'a Arc<KvRow>> + use<'a> {
        state.kv_under(self.prefix, from).take_while(|_| self.sees_all != Some(false)).filter(|row| self.sees(&row.key))
    }

    /// Whether the caller sees neither a key nor a deletion. The answer never depends on hidden keys.
    fn is_unused(&self, state: &State) -> bool {
        let is_empty = || self.rows(state, "").next().is_none() && state.kv_tombstones(self.prefix).next().is_none();
        self.sees_all.is_some_and(|sees| !sees || is_empty())
    }

    /// Returns the list's index, and the key to watch for its rise.
    fn index(&self, args: &KvListRequest, state: &State) -> (Index, Option<WatchKey>) {
        // With a redirect or a long prefix, hidden keys may wake the query, which must then find its index unchanged.
        let is_watched_exactly = args.redirect.is_none() && self.prefix.len() <= PREFIX_BYTES_MAX;
        // Spring waits for several folders in turn, most of which do not exist. It relies on Consul to end those waits.
        if let Some(parent) = parent_of(self.prefix).filter(|_| is_watched_exactly && self.is_unused(state)) {
            let parent = View::new(parent, args, self.permissions);
            let watched = [&parent, self].into_iter().find(|view| view.sees_all == Some(true));
            return (state.kv_index(), watched.map(|view| WatchKey::kv_under(view.prefix)));
        }
        let own = self.own_index(args, state);
        let watched = match self.sees_all {
            Some(false) => None,
            // This index also rises elsewhere, so a query that only a hidden key wakes would reveal it by returning.
            None if own.is_none() || !state.keeps_kv_tombstones() => Some(""),
            _ => Some(self.prefix),
        };
        (own.unwrap_or(state.kv_index()), watched.map(WatchKey::kv_under))
    }

    /// Returns the index of the last write or deletion of a visible key, or `None` if the table's index stands in for
    /// it. Hidden keys do not count, or the index would reveal them.
    fn own_index(&self, args: &KvListRequest, state: &State) -> Option<Index> {
        let returns_all = args.query.per_page <= 0 && (!args.keys_only || args.separator.is_empty());
        // Passing over the hidden keys would cost each page as much as the whole list.
        if self.prefix.is_empty() || (self.sees_all.is_none() && !returns_all) {
            return None;
        }
        let (mut rows, most) = (self.rows(state, ""), if returns_all { usize::MAX } else { INDEXED_KEYS_MAX });
        // The floor of a folder would tell that it has had keys.
        let floor = state.kv_floor(if self.sees_all == Some(true) { self.prefix } else { "" });
        let mut index = rows.by_ref().take(most).map(|row| Index(row.modify_index)).fold(floor, Index::max);
        if index < state.kv_deleted_index() && self.sees_all != Some(false) {
            let visible = state.kv_tombstones(self.prefix).filter(|(key, _)| self.sees(key));
            index = visible.map(|(_, deleted)| deleted).fold(index, Index::max);
        }
        rows.next().is_none().then_some(index)
    }
}

/// Adds the entries or names that the caller may see to the reply, up to the end of the page.
fn fill(
    reply: &mut KvReadResponse,
    args: &KvListRequest,
    view: &View<'_>,
    state: &State,
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    let prefix = args.query.prefix.as_str();
    let per_page = usize::try_from(args.query.per_page).unwrap_or(0);
    let mut limit = ListLimit::new();
    let (mut rows, mut bytes) = (view.rows(state, &args.query.next_token), 0);
    let filter = page::filter(&args.query, ctx)?;
    while let Some(row) = rows.next() {
        if !page::passes(filter.as_ref(), || BTreeMap::from([("Key".to_owned(), row.key.to_string())]).to_bytes())? {
            continue;
        }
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
            rows = view.rows(state, &next);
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

/// Returns the folder that contains a folder, if the prefix is a folder below the top level.
fn parent_of(prefix: &str) -> Option<&str> {
    prefix.get(..=prefix.strip_suffix('/')?.rfind('/')?)
}

/// Returns a key up to and including the first separator behind the prefix, if it has one.
fn folder_of<'a>(key: &'a str, prefix: &str, separator: &str) -> Option<&'a str> {
    let at = key.get(prefix.len()..).filter(|_| !separator.is_empty())?.find(separator)?;
    key.get(..prefix.len() + at + separator.len())
}
