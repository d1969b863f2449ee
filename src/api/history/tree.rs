//! The methods on the history of a whole tree: what the tree was at a point in time, and whether it can be kept.

use std::iter;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded, query_meta};
use crate::api::list::page::page_size;
use crate::api::memory::{LISTED_ROW_BYTES, data_bytes};
use crate::api::var::read::ALL_NAMESPACES;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::history::losses::Point;
use crate::state::history::{Content, HistoryRow, Live, Past, Store, Value, Version};
use crate::wire::body::query::GenericRequest;
use crate::wire::body::var::history::{
    DENIED, HistoryStatResponse, LAST_RUN, LOCKED, LOST, PastRequest, PastResponse, PastVariable, REMOVE, RESTORE,
    REVERT,
};
use crate::wire::methods::RpcMethod;
use crate::wire::msgpack::Bytes;

use super::scope::{Plain, Scope, completed};

/// The item in which `var lock --once` records a job's last run. Bringing back an earlier one would repeat the job.
pub(crate) const LAST_RUN_ITEM: &str = "holdfast_last_run";
/// Size from which no more rows are added to a page, in bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Returns whether a path is in a tree: `app` contains `app` and `app/db`, but not `apple`. `app/` does not contain `app`.
pub(crate) fn is_in_tree(tree: &str, path: &str) -> bool {
    let is_folder = tree.is_empty() || tree.ends_with('/');
    path.strip_prefix(tree).is_some_and(|rest| is_folder || rest.is_empty() || rest.starts_with('/'))
}

/// The tree that a query's prefix names. For keys, that is all which begin with it.
#[derive(Clone, Copy)]
struct Tree<'a> {
    scope: &'a Scope<'a>,
    prefix: &'a str,
}

impl<'a> Tree<'a> {
    fn of(scope: &'a Scope<'a>, prefix: &'a str) -> Result<Tree<'a>, HandlerError> {
        match scope.namespace {
            ALL_NAMESPACES => Err(coded(400, "a tree is in one namespace")),
            _ => Ok(Tree { scope, prefix }),
        }
    }

    fn contains(self, path: &str) -> bool {
        self.scope.has_keys() || is_in_tree(self.prefix, path)
    }

    fn is_visible(self, path: &str) -> bool {
        self.scope.allows(path, VarCapability::Read)
    }

    fn live(self, from: &str) -> impl Iterator<Item = Live<'a>> + use<'a> {
        self.scope.history.live_under(self.scope.namespace, self.prefix, from).filter(move |it| self.contains(it.path))
    }

    fn rows(self, from: &str) -> impl Iterator<Item = &'a HistoryRow> + use<'a> {
        let rows = self.scope.history.rows_under(self.scope.namespace, self.prefix, from).map(|row| &**row);
        rows.filter(move |row| self.contains(row.name().1))
    }

    /// Returns the versions of the paths on which the caller has a capability.
    fn versions(self, capability: VarCapability) -> impl Iterator<Item = &'a Version> + use<'a> {
        let rows = self.rows("").filter(move |row| self.scope.allows(row.name().1, capability));
        rows.flat_map(|row| &row.versions).map(|version| &**version).filter(|version| version.content != Content::Held)
    }

    /// Returns the paths that exist or have a history, in their order.
    fn paths(self, from: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let mut live = self.live(from).map(|live| live.path).peekable();
        let mut kept = self.rows(from).map(|row| row.name().1).peekable();
        iter::from_fn(move || {
            let next = *live.peek().into_iter().chain(kept.peek()).min()?;
            live.next_if_eq(&next);
            kept.next_if_eq(&next);
            Some(next)
        })
    }

    /// Returns the index before the first change after a date that is visible, or is the `loss`. Also returns whether
    /// that is certain.
    fn index_at(self, date: i64, loss: Point) -> (u64, bool) {
        let versions = self.versions(VarCapability::Read).map(|version| (version.number, version.date));
        let creations = self.live("").filter(|it| self.is_visible(it.path)).map(|it| (it.create_index, it.create_time));
        let later = versions.chain(creations).chain([(loss.index, loss.date)]).filter(|(_, its)| *its > date);
        let undated = self.undated_creations();
        let (until, from) = if undated.is_empty() { (0, 0) } else { self.indexes_around(date, loss) };
        let later = later.map(|(index, _)| index).chain(undated.iter().copied().filter(|index| *index >= from));
        let index = later.min().map_or(self.scope.history.state.api_index().0, |first| first.saturating_sub(1));
        (index, undated.iter().all(|index| *index <= until || *index >= from))
    }

    /// Returns the indexes at which visible keys were created without a record. A key itself has no times.
    fn undated_creations(self) -> Vec<u64> {
        if !self.scope.has_keys() {
            return Vec::new();
        }
        let Scope { history, namespace, .. } = self.scope;
        let bare = self.live("").filter(|it| !it.was_held && !history.has_row(namespace, it.path));
        let replaced = self.versions(VarCapability::Read).filter(|version| version.is_first && version.date == 0);
        let bare = bare.filter(|it| self.is_visible(it.path)).map(|it| it.create_index);
        bare.chain(replaced.map(|version| version.number)).collect()
    }

    /// Returns the last index that is known not to be after a date, and the first that is known to be.
    fn indexes_around(self, date: i64, loss: Point) -> (u64, u64) {
        let state = self.scope.history.state;
        let versions = Store::ALL.into_iter().flat_map(|store| state.history(store).rows()).flat_map(|it| &it.versions);
        let dated = versions.map(|it| (it.number, it.date)).chain([(state.api_index().0, state.date_unix_nanos())]);
        let start = (if loss.date <= date { loss.index } else { 0 }, u64::MAX);
        dated.filter(|(_, its)| *its != 0).fold(start, |(until, from), (index, its)| match its > date {
            true => (until, from.min(index)),
            false => (until.max(index), from),
        })
    }

    /// Returns why the history from an index on may be incomplete, or an empty text.
    fn gap(self, (index, is_certain): (u64, bool), loss: Point) -> &'static str {
        let history = self.scope.history;
        if loss.index <= index && is_certain {
            ""
        } else if loss.index <= index {
            "it is no longer known when some keys were created; --version does not need that"
        } else if !self.scope.ctx.server.keeps_history_of(history.store) {
            self.scope.why_off()
        } else if history.restored().index > index {
            "a snapshot has been restored since, and has replaced the history"
        } else {
            "later versions may have been dropped or erased, or a restore or an upgrade lies in between"
        }
    }

    /// Returns what an undo to an index does at a path, unless that is as it was.
    fn change(self, path: &str, index: u64) -> Option<PastVariable> {
        let Scope { history, namespace, .. } = self.scope;
        let live = history.live(namespace, path);
        let present = live.and_then(|live| live.value);
        let row = |action: &str, plain| {
            let modify_index = live.map_or(0, |live| live.modify_index);
            let row =
                PastVariable { path: path.to_owned(), action: action.to_owned(), modify_index, ..Default::default() };
            Some(match plain {
                Some(Plain::Items(items)) => PastVariable { items: Some(items), ..row },
                Some(Plain::Key { value, flags }) => PastVariable { value: Bytes(value), flags, ..row },
                None => row,
            })
        };
        let old = match history.at(namespace, path, index) {
            Past::AsNow => return None,
            Past::Absent if present.is_none() => return None,
            _ if !self.scope.allows(path, VarCapability::History) => return row(DENIED, None),
            Past::Absent => None,
            Past::Lost => return row(LOST, None),
            Past::Value(value) => match self.scope.plain(path, value) {
                None => return row(LOST, None),
                plain => plain,
            },
        };
        // A value that cannot be decrypted must not prevent its replacement.
        let new = present.and_then(|value| self.scope.plain(path, value));
        let has_last_run = |plain: &Plain| matches!(plain, Plain::Items(items) if items.contains_key(LAST_RUN_ITEM));
        if old.is_some() && old == new {
            None
        } else if live.is_some_and(|live| live.is_locked) {
            row(LOCKED, None)
        } else if old.iter().chain(&new).any(has_last_run) {
            row(LAST_RUN, None)
        } else if old.is_none() {
            row(REMOVE, None)
        } else {
            row(if live.is_some() { REVERT } else { RESTORE }, old)
        }
    }
}

/// Holdfast.VariablesAt and Holdfast.KVAt: what was different in a tree at a point in time, among the paths that the caller
/// may read.
pub(in crate::api) fn past<M>(request: &Call<'_, M>, state: &State, ctx: &Ctx) -> HandlerResult
where
    M: RpcMethod<Request = PastRequest, Reply = PastResponse>,
{
    let args = request.arguments()?;
    let state = completed::<M>(&args.query.auth_token, state, ctx)?;
    let scope = Scope::of::<M>((&args.query.auth_token, &args.query.namespace), &state, ctx)?;
    let tree = Tree::of(&scope, &args.query.prefix)?;
    let reads_some = scope.allows_under(tree.prefix, VarCapability::Read) != Some(false);
    let loss = if reads_some { scope.history.known_from(scope.namespace, tree.prefix) } else { Point::default() };
    let (version, is_certain) = match args.since {
        1.. => tree.index_at(ctx.wall.unix_nanos() - args.since, loss),
        _ => (args.version, true),
    };
    if version > state.api_index().0 {
        return Err(coded(400, format_args!("version {version} lies in the future: it is {} now", state.api_index())));
    }
    let (mut variables, mut bytes, mut meta) = (Vec::new(), 0, query_meta(ctx, scope.reply_index().0));
    for path in tree.paths(&args.query.next_token).filter(|path| tree.is_visible(path)) {
        if bytes >= PAGE_BYTES || variables.len() >= page_size(&args.query) {
            path.clone_into(&mut meta.next_token);
            break;
        }
        if let Some(change) = tree.change(path, version) {
            let items: usize = change.items.iter().flatten().map(|(name, value)| name.len() + value.len()).sum();
            bytes += LISTED_ROW_BYTES + path.len() + items + change.value.0.len();
            variables.push(change);
        }
    }
    let incomplete = tree.gap((version, is_certain), loss).to_owned();
    Ok(request.reply(&PastResponse { version, incomplete, variables, meta }))
}

/// Holdfast.VariablesHistoryStat and Holdfast.KVHistoryStat.
pub(in crate::api) fn stat<M>(request: &Call<'_, M>, state: &State, ctx: &Ctx) -> HandlerResult
where
    M: RpcMethod<Request = GenericRequest, Reply = HistoryStatResponse>,
{
    let args = request.arguments()?;
    let state = completed::<M>(&args.query.auth_token, state, ctx)?;
    let scope = Scope::of::<M>((&args.query.auth_token, &args.query.namespace), &state, ctx)?;
    let tree = Tree::of(&scope, &args.query.prefix)?;
    let earlier = tree.versions(VarCapability::History).filter(|version| version.content != Content::Current);
    let removable = || tree.live("").filter(|live| scope.allows(live.path, VarCapability::Destroy));
    let freed: usize = removable().filter_map(|live| live.value).map(Value::len).sum();
    let room = scope.history.share_of(ctx.history_space.beside(data_bytes(&state).saturating_sub(freed) as u64));
    Ok(request.reply(&HistoryStatResponse {
        version: state.api_index().0,
        earlier: earlier.count() as u64,
        fits: scope.why_off().is_empty() && scope.history.would_keep(scope.namespace, removable(), room),
        off: scope.why_off().to_owned(),
        meta: query_meta(ctx, scope.reply_index().0),
    }))
}
