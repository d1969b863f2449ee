//! What `var get`, `put` and `purge` say about a variable's history. None of them fails because it cannot be read.

use crate::cli::Context;
use crate::cli::var::changes::command;
use crate::client::Client;
use crate::wire::body::var::Variable;
use crate::wire::class::ErrorKind;

use super::fetch;
use super::words::{ago, is_removal, who};

/// Returns the name of the writer of a variable's items, if it is known. The variable may be an earlier version.
pub(in crate::cli::var) fn writer(context: &Context, client: &Client, var: &Variable) -> Option<String> {
    let history = fetch(context, client, (&var.namespace, &var.path), true).ok()?;
    // A lock operation raises the index without making a version, and a later write may have come in between.
    let version = history.versions.into_iter().find(|one| one.version <= var.modify_index)?;
    (!is_removal(&version) && !version.author.is_empty()).then_some(version.author)
}

/// Returns the end of the message for a missing variable, if its removal is recorded.
pub(in crate::cli::var) fn removal(context: &Context, namespace: &str, path: &str) -> Option<String> {
    let history = fetch(context, &context.client(), (namespace, path), true).ok()?;
    let last = history.versions.first().filter(|last| is_removal(last))?;
    let see = command("history", namespace, path);
    Some(format!("see {see}: it was removed {} by {}", ago(last.time), who(&last.author)))
}

/// Whether the caller can undo the last write.
pub(in crate::cli::var) fn can_undo(context: &Context, client: &Client, var: (&str, &str)) -> bool {
    fetch(context, client, var, true).is_ok_and(|history| history.may_read && history.versions.len() > 1)
}

/// Whether items of a removed variable are still kept. Returns `None` if the caller cannot find out.
pub(in crate::cli::var) fn are_versions_kept(context: &Context, client: &Client, var: (&str, &str)) -> Option<bool> {
    match fetch(context, client, var, true) {
        Ok(history) => Some(!history.versions.iter().all(is_removal)),
        Err(error) => (error.kind() == ErrorKind::UnknownMethod).then_some(false),
    }
}

/// Returns the line that follows the confirmation of a removal, with its line break, or else nothing. `remedies` are
/// the commands that undo and erase.
pub(in crate::cli::var) fn after_removal(are_kept: Option<bool>, remedies: &str) -> String {
    match are_kept {
        Some(true) => format!("\nEarlier versions are kept: {remedies}"),
        None => format!("\nEarlier versions are kept, unless history is off: {remedies}"),
        Some(false) => String::new(),
    }
}
