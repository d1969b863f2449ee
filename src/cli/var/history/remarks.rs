//! The remarks of `var get`, `put`, `purge` and others on the history. No command fails for lack of a remark.

use crate::cli::{Context, output};
use crate::client::Client;
use crate::console::log_line;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::var::Variable;
use crate::wire::body::var::history::{HistoryStatResponse, VariableVersion};
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self};

use super::words::{ago, is_removal, who};
use super::{Space, fetch};

/// Returns the version that has a variable's items, if its writer is known. The variable may be an earlier version.
pub(in crate::cli::var) fn version(context: &Context, client: &Client, var: &Variable) -> Option<VariableVersion> {
    let history = fetch(context, client, (Space::Variables(&var.namespace), &var.path), true).ok()?;
    // A lock operation raises the index without making a version, and a later write may have come in between.
    let version = history.versions.into_iter().find(|one| one.version <= var.modify_index)?;
    (!is_removal(&version) && !version.author.is_empty()).then_some(version)
}

/// Returns the end of the message for a missing variable or key, if its removal is recorded.
pub(in crate::cli) fn removal(context: &Context, space: Space<'_>, path: &str) -> Option<String> {
    let history = fetch(context, &context.client(), (space, path), true).ok()?;
    let last = history.versions.first().filter(|last| is_removal(last))?;
    let see = space.command("history", path);
    Some(format!("see {see}: it was removed {} by {}", ago(last.time), who(&last.author)))
}

/// Whether the caller can undo the last write.
pub(in crate::cli::var) fn can_undo(context: &Context, client: &Client, (namespace, path): (&str, &str)) -> bool {
    fetch(context, client, (Space::Variables(namespace), path), true)
        .is_ok_and(|history| history.may_read && history.versions.len() > 1)
}

/// Returns the figures of a tree's history, if the servers tell them.
pub(in crate::cli) fn stat(context: &Context, space: Space<'_>, tree: &str) -> Option<HistoryStatResponse> {
    let method = space.method(methods::VariablesHistoryStat, methods::KvHistoryStat);
    context.client().call(method, &GenericRequest { query: space.query(context, tree) }).ok()
}

/// Warns before the removal of a tree that an undo could not bring it back.
pub(in crate::cli) fn warn_if_unkept(space: Space<'_>, history: &HistoryStatResponse) {
    if !history.off.is_empty() {
        log_line(&format!("warning: this cannot be undone: {}", output::clean(&history.off)));
    } else if !history.fits {
        let noun = space.noun();
        log_line(&format!(
            "warning: these {noun}s do not fit into the history, so an undo may not bring all of them back"
        ));
    }
}

/// Formats a number of earlier versions.
pub(in crate::cli) fn earlier_versions(count: u64) -> String {
    format!("{count} earlier version{}", if count == 1 { "" } else { "s" })
}

/// The caller's knowledge of a removed variable's versions, and its access to them.
#[derive(Clone, Copy)]
pub(in crate::cli) struct Kept {
    /// Whether items are still kept; `None` if the caller cannot find out.
    pub(in crate::cli) are_kept: Option<bool>,
    /// Whether the token is known to lack the capability `history`.
    is_denied: bool,
    /// Whether the variables were too many for the history.
    is_partial: bool,
}

impl Kept {
    pub(in crate::cli::var) const NOTHING: Kept = Kept { are_kept: Some(false), is_denied: false, is_partial: false };

    pub(in crate::cli) fn fetch(context: &Context, client: &Client, place: (Space<'_>, &str)) -> Kept {
        match fetch(context, client, place, true) {
            Ok(history) => {
                let are_kept = Some(!history.versions.iter().all(is_removal));
                Kept { are_kept, is_denied: !history.may_read, is_partial: false }
            }
            Err(error) if error.kind() == ErrorKind::UnknownMethod => Kept::NOTHING,
            // The capability `history` includes `read`.
            Err(error) => Kept { are_kept: None, is_denied: error.kind() == ErrorKind::Denied, is_partial: false },
        }
    }

    /// Extends the knowledge of one key, which a session may have held, to a prefix that fits into the history.
    pub(in crate::cli) fn for_tree(self) -> Kept {
        Kept { are_kept: Some(true), ..self }
    }

    /// Extends the knowledge of one variable to a tree that does not fit into the history.
    pub(in crate::cli) fn in_part(self) -> Kept {
        Kept { are_kept: Some(true), is_partial: true, ..self }
    }

    /// Returns the line that follows the confirmation of a removal, with its line break, or else nothing. `remedies`
    /// are the commands that undo and erase.
    pub(in crate::cli) fn remark(self, remedies: &str) -> String {
        let denial = "bringing them back or erasing them needs the capability \"history\", which the token lacks";
        let remedies = if self.is_denied { denial } else { remedies };
        match self.are_kept {
            _ if self.is_partial => format!("\nThe history may not have had room for all of them: {remedies}"),
            Some(true) => format!("\nEarlier versions are kept: {remedies}"),
            None => format!("\nEarlier versions are kept, unless history is off: {remedies}"),
            Some(false) => String::new(),
        }
    }
}
