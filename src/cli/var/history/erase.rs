//! `holdfast var history --erase`: erases the earlier versions of a variable, or of a tree of variables.

use std::io::Write;

use serde_json::json;

use crate::cli::var::tree::{ALL_NAMESPACES, Tree};
use crate::cli::var::{confirmation, purge, write};
use crate::cli::{Context, Exit, Failure, namespace};
use crate::client::Client;
use crate::wire::body::var::history::EraseRequest;
use crate::wire::methods::{self};

use super::remarks::{earlier_versions, stat};
use super::{fetch, no_history};

const OUT_OF_REACH: &str =
    "Earlier snapshots still have the versions, and so has the servers' log until it is compacted";

/// Erases the history at a path, or with `recursive` at every path that begins with it. Returns the index.
fn erase(context: &Context, client: &Client, (namespace, path): (&str, &str), recursive: bool) -> Result<u64, Failure> {
    let request = EraseRequest { path: path.to_owned(), recursive, write: write(context, namespace) };
    Ok(client.invoke(methods::VariableHistoryErase, &request)?.meta.index)
}

pub(super) fn one(context: &Context, out: &mut dyn Write, namespace: &str, path: &str) -> Result<Exit, Failure> {
    let client = context.client();
    let history = fetch(context, &client, (namespace, path), true)?;
    let index = erase(context, &client, (namespace, path), false)?;
    let (mut value, text) = confirmation("Erased the history of", (namespace, path), index);
    let count = history.versions.iter().filter(|one| !one.current).count();
    value["erased"] = count.into();
    // The server reports success for any path, which would hide a mistyped one.
    let text = match count {
        _ if history.versions.is_empty() => format!("Nothing was erased: {}", no_history(context, &history)),
        0 => format!("Nothing was erased: {path:?} has no earlier version"),
        _ if history.modify_index == 0 => format!("{text}\nThe variable can no longer be brought back\n{OUT_OF_REACH}"),
        _ => format!("{text}\n{OUT_OF_REACH}"),
    };
    context.print(out, &value, &text)
}

/// Erases the histories in the tree that `var purge --recursive` would remove.
pub(super) fn tree(
    context: &Context,
    out: &mut dyn Write,
    namespace: &str,
    typed: &str,
    yes: bool,
) -> Result<Exit, Failure> {
    if typed.trim().is_empty() {
        return Err(Failure::Usage("the path is empty; to erase a whole namespace's history, write /".to_owned()));
    }
    let tree = Tree::parse(typed, |_| Ok(false))?;
    let (top, below) = tree.parts();
    if top.is_some() && namespace == ALL_NAMESPACES {
        return Err(Failure::Usage("for all namespaces, the path must end with a slash".to_owned()));
    }
    let place = tree.describe(namespace);
    let count = stat(context, namespace, tree.prefix()).map(|history| history.earlier);
    if !yes {
        let versions = count.map_or_else(|| "the earlier versions".to_owned(), earlier_versions);
        purge::confirm("Erase", &format!("{versions} of present and removed variables {place}"), "erased")?;
    }
    let client = context.client();
    let mut index = erase(context, &client, (namespace, &below), true)?;
    let mut denied = String::new();
    if let Some(top) = top {
        match erase(context, &client, (namespace, top), false) {
            Ok(later) => index = later,
            // A rule for `app/*` does not cover `app`, which is rarely a variable.
            Err(failure) if failure.kind().is_denial() => denied = format!("; the token may not erase that of {top:?}"),
            Err(failure) => return Err(failure),
        }
    }
    namespace::warn_if_unknown(context, namespace);
    let name = top.filter(|_| denied.is_empty());
    let value = json!({ "name": name, "prefix": below, "namespace": namespace, "index": index, "erased": count });
    let text = match count {
        Some(0) => format!("Nothing was erased: no variable {place} has an earlier version{denied}"),
        _ => format!("Erased the history {place}, index {index}{denied}\n{OUT_OF_REACH}"),
    };
    context.print(out, &value, &text)
}
