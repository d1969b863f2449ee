//! The methods on the history of a whole tree: what the tree was at a point in time, and whether it can be kept.

use std::iter;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded, namespace_or_default, query_meta};
use crate::api::auth::access::access;
use crate::api::list::page::page_size;
use crate::api::memory::{LISTED_ROW_BYTES, data_bytes};
use crate::api::var::read::{ALL_NAMESPACES, open};
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::table::Span;
use crate::state::var::Var;
use crate::state::var::history::losses::Point;
use crate::state::var::history::{Content, Past, VarHistory};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::history::{
    DENIED, HistoryStatResponse, LAST_RUN, LOCKED, LOST, PastResponse, PastVariable, REMOVE, RESTORE, REVERT,
};
use crate::wire::entry::var::EncryptedItems;
use crate::wire::methods::{VariablesAt, VariablesHistoryStat};
use crate::wire::msgpack::Msg;

use super::{Items, reply_index, why_off};

/// The item in which `var lock --once` records a job's last run. Bringing back an earlier one would repeat the job.
pub(crate) const LAST_RUN_ITEM: &str = "holdfast_last_run";
/// Size from which no more variables are added to a page, in bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Returns whether a path is in a tree: `app` contains `app` and `app/db`, but not `apple`. `app/` does not contain `app`.
pub(crate) fn is_in_tree(tree: &str, path: &str) -> bool {
    let is_folder = tree.is_empty() || tree.ends_with('/');
    path.strip_prefix(tree).is_some_and(|rest| is_folder || rest.is_empty() || rest.starts_with('/'))
}

/// The tree that a query's prefix names.
#[derive(Clone, Copy)]
struct Tree<'a> {
    state: &'a State,
    namespace: &'a str,
    prefix: &'a str,
}

impl<'a> Tree<'a> {
    fn of(query: &'a QueryOptions, state: &'a State) -> Result<Tree<'a>, HandlerError> {
        match namespace_or_default(&query.namespace) {
            ALL_NAMESPACES => Err(coded(400, "a tree is in one namespace")),
            namespace => Ok(Tree { state, namespace, prefix: &query.prefix }),
        }
    }

    fn span(self, from: &str) -> Span {
        Span::new(&[self.namespace, "\0", self.prefix].concat(), &[self.namespace, "\0", from].concat(), false)
    }

    fn vars(self, from: &str) -> impl Iterator<Item = &'a Var> + use<'a> {
        self.state.vars_in(&self.span(from)).map(|var| &**var).filter(move |var| is_in_tree(self.prefix, &var.path))
    }

    fn histories(self, from: &str) -> impl Iterator<Item = &'a VarHistory> + use<'a> {
        let rows = self.state.histories_in(&self.span(from)).map(|row| &**row);
        rows.filter(move |row| is_in_tree(self.prefix, row.name().1))
    }

    /// Returns the paths that have a variable or a history, in their order.
    fn paths(self, from: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let mut live = self.vars(from).map(|var| &*var.path).peekable();
        let mut kept = self.histories(from).map(|row| row.name().1).peekable();
        iter::from_fn(move || {
            let next = *live.peek().into_iter().chain(kept.peek()).min()?;
            live.next_if_eq(&next);
            kept.next_if_eq(&next);
            Some(next)
        })
    }

    /// Returns the index before the first change after a date that is visible, or is the `loss`.
    fn index_at(self, date: i64, loss: Point, is_visible: impl Fn(&str) -> bool) -> u64 {
        let versions = self.histories("").filter(|row| is_visible(row.name().1)).flat_map(|row| &row.versions);
        let versions = versions.map(|version| (version.number, version.date));
        let creations =
            self.vars("").filter(|var| is_visible(&var.path)).map(|var| (var.create_index, var.create_time));
        let later = versions.chain(creations).chain([(loss.index, loss.date)]).filter(|(_, its)| *its > date);
        later.map(|(index, _)| index.saturating_sub(1)).min().unwrap_or(self.state.api_index().0)
    }

    /// Returns why the history from an index on may be incomplete, or an empty text.
    fn gap(self, index: u64, loss: Point, ctx: &Ctx) -> &'static str {
        if loss.index <= index {
            ""
        } else if !ctx.server.keeps_history {
            why_off(ctx)
        } else if self.state.history_restored().index > index {
            "a snapshot has been restored since, and has replaced the history"
        } else {
            "later versions may have been dropped or erased, or a restore or an upgrade lies in between"
        }
    }

    /// Returns what an undo to an index does with a variable, unless the variable is as it was.
    fn change(self, path: &str, index: u64, may_read: bool, ctx: &Ctx) -> Option<PastVariable> {
        let (past, var) = (self.state.var_at(self.namespace, path, index), self.state.var(self.namespace, path));
        let present = var.and_then(|var| var.encrypted.as_ref());
        let decrypt = |encrypted: &EncryptedItems| {
            let (namespace, path, encrypted) = (self.namespace.into(), path.into(), Some(encrypted.clone()));
            Items::from_bytes(&open(&Var { namespace, path, encrypted, ..Var::default() }, ctx).ok()?).ok()
        };
        let row = |action: &str, items| {
            let modify_index = var.map_or(0, |var| var.modify_index);
            Some(PastVariable { path: path.to_owned(), action: action.to_owned(), modify_index, items })
        };
        let old = match past {
            Past::AsNow => return None,
            Past::Absent if present.is_none() => return None,
            _ if !may_read => return row(DENIED, None),
            Past::Absent => None,
            Past::Lost => return row(LOST, None),
            Past::Items(encrypted) => match decrypt(encrypted) {
                None => return row(LOST, None),
                items => items,
            },
        };
        // Items that cannot be decrypted must not prevent their replacement.
        let new = present.and_then(decrypt);
        if old.is_some() && old == new {
            None
        } else if var.is_some_and(|var| var.lock.is_some()) {
            row(LOCKED, None)
        } else if old.iter().chain(&new).any(|items| items.contains_key(LAST_RUN_ITEM)) {
            row(LAST_RUN, None)
        } else if old.is_none() {
            row(REMOVE, None)
        } else {
            row(if var.is_some() { REVERT } else { RESTORE }, old)
        }
    }
}

/// Holdfast.VariablesAt: the variables of a tree that were different at a point in time, among those that the caller may
/// read.
pub(in crate::api) fn past(request: &Call<'_, VariablesAt>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let tree = Tree::of(&args.query, state)?;
    let allows = |path: &str, capability| access.acl.allows_variable(tree.namespace, path, capability);
    let is_visible = |path: &str| allows(path, VarCapability::Read);
    let reads_some = access.acl.allows_variables_under(tree.namespace, tree.prefix, VarCapability::Read) != Some(false);
    let loss = if reads_some { state.history_known_from(tree.namespace, tree.prefix) } else { Point::default() };
    let version = match args.since {
        1.. => tree.index_at(ctx.wall.unix_nanos() - args.since, loss, is_visible),
        _ => args.version,
    };
    if version > state.api_index().0 {
        return Err(coded(400, format_args!("version {version} lies in the future: it is {} now", state.api_index())));
    }
    let (mut variables, mut bytes, mut meta) = (Vec::new(), 0, query_meta(ctx, reply_index(state).0));
    for path in tree.paths(&args.query.next_token).filter(|path| is_visible(path)) {
        if bytes >= PAGE_BYTES || variables.len() >= page_size(&args.query) {
            path.clone_into(&mut meta.next_token);
            break;
        }
        if let Some(change) = tree.change(path, version, allows(path, VarCapability::History), ctx) {
            bytes += LISTED_ROW_BYTES + change.items.iter().flatten().map(|(a, b)| a.len() + b.len()).sum::<usize>();
            variables.push(change);
        }
    }
    Ok(request.reply(&PastResponse { version, incomplete: tree.gap(version, loss, ctx).to_owned(), variables, meta }))
}

pub(in crate::api) fn stat(request: &Call<'_, VariablesHistoryStat>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let tree = Tree::of(&args.query, state)?;
    let allows = |path: &str, capability| access.acl.allows_variable(tree.namespace, path, capability);
    let readable = tree.histories("").filter(|row| allows(row.name().1, VarCapability::History));
    let earlier = readable.flat_map(|row| &row.versions).filter(|version| version.content != Content::Current);
    let removable = || tree.vars("").filter(|var| allows(&var.path, VarCapability::Destroy));
    let freed: usize = removable().filter_map(|var| var.encrypted.as_ref()).map(|items| items.bytes.0.len()).sum();
    let free_space = ctx.history_space.beside(data_bytes(state).saturating_sub(freed) as u64);
    Ok(request.reply(&HistoryStatResponse {
        version: state.api_index().0,
        earlier: earlier.count() as u64,
        fits: why_off(ctx).is_empty() && state.would_keep(removable(), free_space),
        off: why_off(ctx).to_owned(),
        meta: query_meta(ctx, reply_index(state).0),
    }))
}
