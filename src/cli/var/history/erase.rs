//! `holdfast var history --erase` and `kv history --erase`: erase the earlier versions at a path, or in a tree.

use std::io::Write;

use serde_json::json;

use crate::cli::kv::read::names;
use crate::cli::var::purge;
use crate::cli::var::tree::calls::Calls;
use crate::cli::var::tree::{ALL_NAMESPACES, Tree};
use crate::cli::{Context, Exit, Failure};
use crate::client::Client;
use crate::wire::body::query::GenericResponse;
use crate::wire::body::var::history::EraseRequest;
use crate::wire::methods::{self};

use super::remarks::{earlier_versions, stat};
use super::{Space, fetch, no_history};

const OUT_OF_REACH: &str =
    "Earlier snapshots still have the versions, and so has the servers' log until it is compacted";

/// Erases the history at a path, or with `recursive` at every path that begins with it. Returns the index.
fn erase(
    context: &Context,
    client: &Client,
    (space, path): (Space<'_>, &str),
    recursive: bool,
) -> Result<u64, Failure> {
    let request = EraseRequest { path: path.to_owned(), recursive, write: space.write(context), up_to: 0 };
    let reply: GenericResponse =
        client.call(space.method(methods::VariableHistoryErase, methods::KvHistoryErase), &request)?;
    Ok(reply.meta.index)
}

pub(in crate::cli) fn one(
    context: &Context,
    out: &mut dyn Write,
    space: Space<'_>,
    path: &str,
) -> Result<Exit, Failure> {
    let client = context.client();
    let history = fetch(context, &client, (space, path), true)?;
    let index = erase(context, &client, (space, path), false)?;
    // The server reports success for any path. With a mistyped one, a leaked secret would pass for erased.
    if history.versions.is_empty() && history.modify_index == 0 {
        return Err(Failure::Other(format!("nothing was erased: {}", no_history(context, space, &history))));
    }
    let (mut value, text) = space.confirmation("Erased the history of", path, index);
    let count = history.versions.iter().filter(|one| !one.current).count();
    value["erased"] = count.into();
    let text = match count {
        0 => format!("Nothing was erased: {path:?} has no earlier version"),
        _ if history.modify_index == 0 => {
            format!("{text}\nThe {} can no longer be brought back\n{OUT_OF_REACH}", space.noun())
        }
        _ => format!("{text}\n{OUT_OF_REACH}"),
    };
    context.print(out, &value, &text)
}

/// Returns the tree that `var purge --recursive` would remove.
pub(super) fn tree_of(namespace: &str, typed: &str) -> Result<Tree, Failure> {
    if typed.trim().is_empty() {
        return Err(Failure::Usage("the path is empty; to erase a whole namespace's history, write /".to_owned()));
    }
    let tree = Tree::parse(typed, |_| Ok(false))?;
    if tree.parts().0.is_some() && namespace == ALL_NAMESPACES {
        return Err(Failure::Usage("for all namespaces, the path must end with a slash".to_owned()));
    }
    Ok(tree)
}

/// Whether the caller sees anything in a tree.
fn has_any(context: &Context, space: Space<'_>, tree: &Tree) -> Result<bool, Failure> {
    let Space::Variables(namespace) = space else { return Ok(!names(context, tree.prefix(), "", 1)?.keys.is_empty()) };
    let (top, below) = tree.parts();
    let exists = |top| fetch(context, &context.client(), (space, top), true).is_ok_and(|it| it.modify_index > 0);
    Ok(Calls::new(context).has_any(namespace, &below)? || top.is_some_and(exists))
}

pub(in crate::cli) fn tree(
    context: &Context,
    out: &mut dyn Write,
    space: Space<'_>,
    tree: &Tree,
    yes: bool,
) -> Result<Exit, Failure> {
    let ((top, below), place, noun) = (tree.parts(), tree.describe(space.namespace()), space.noun());
    let count = stat(context, space, tree.prefix()).map(|history| history.earlier);
    if !yes {
        let versions = count.map_or_else(|| "the earlier versions".to_owned(), earlier_versions);
        purge::confirm("Erase", &format!("{versions} of present and removed {noun}s {place}"), "erased")?;
    }
    let client = context.client();
    let mut index = erase(context, &client, (space, &below), true)?;
    let mut denied = String::new();
    if let Some(top) = top {
        match erase(context, &client, (space, top), false) {
            Ok(later) => index = later,
            // A rule for `app/*` does not cover `app`, which is rarely a variable.
            Err(failure) if failure.kind().is_denial() => denied = format!("; the token may not erase that of {top:?}"),
            Err(failure) => return Err(failure),
        }
    }
    space.warn_if_unknown(context);
    if count == Some(0) && !tree.prefix().is_empty() && !has_any(context, space, tree)? {
        return Err(Failure::Other(format!("nothing was erased: there is no {noun} {place}, and no version of one")));
    }
    let (name, namespace) = (top.filter(|_| denied.is_empty()), space.namespace());
    let value = json!({ "name": name, "prefix": below, "namespace": namespace, "index": index, "erased": count });
    let text = match count {
        Some(0) => format!("Nothing was erased: no {noun} {place} has an earlier version{denied}"),
        _ => format!(
            "Erased the history {}{place}, index {index}{denied}\n{OUT_OF_REACH}",
            space.pick("", "of the keys ")
        ),
    };
    context.print(out, &value, &text)
}
