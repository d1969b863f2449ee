//! Points from variables to Consul's keys and back, since a new user may look for a name in the wrong store.
//!
//! Each hint comes from a list that is made with the caller's token, so it shows no name that the caller could not list,
//! and no value is read. A failed call gives no hint.

use crate::base::suggest::shell_word;
use crate::cli::kv::read::names;
use crate::cli::{Context, output, var};
use crate::console::log_line;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::methods::{self};

/// The store that the user has not asked.
#[derive(Clone, Copy)]
pub(super) enum Other {
    /// The variables of the default namespace.
    Variables,
    Keys,
}

impl Other {
    /// Returns the first name that begins with `prefix`.
    fn first(self, context: &Context, prefix: &str) -> Option<String> {
        match self {
            Other::Keys => Some(names(context, prefix, "", 1).ok()?.keys.first()?.to_string()),
            Other::Variables => {
                let query = var::query(context, var::DEFAULT_NAMESPACE);
                let request =
                    GenericRequest { query: QueryOptions { prefix: prefix.to_owned(), per_page: 1, ..query } };
                let reply = context.client().invoke(methods::VariablesList, &request).ok()?;
                reply.data.into_iter().next().map(|var| var.path)
            }
        }
    }

    fn command(self, verb: &str, name: &str) -> String {
        let group = if matches!(self, Other::Keys) { "kv" } else { "var" };
        let name = if name.is_empty() { String::new() } else { format!(" {}", output::clean(&shell_word(name))) };
        format!("see \"holdfast {group} {verb}{name}\"")
    }

    /// Returns a hint if this store has `name`. It recommends the subcommand `verb`.
    pub(super) fn with_name(self, context: &Context, name: &str, verb: &str) -> Option<String> {
        let name = name.trim_start_matches('/');
        let what = match self {
            Other::Variables => "a variable has that path",
            Other::Keys => "one of Consul's keys has that name",
        };
        (self.first(context, name)? == name).then(|| format!("{what}: {}", self.command(verb, name)))
    }

    /// Returns a hint if this store has a name that begins with `prefix`.
    pub(super) fn with_prefix(self, context: &Context, prefix: &str) -> Option<String> {
        let prefix = prefix.trim_start_matches('/');
        let what = match self {
            Other::Variables => "variables are a separate store, which has some there",
            Other::Keys => "Consul's keys are a separate store, which has some there",
        };
        self.first(context, prefix).map(|_| format!("{what}: {}", self.command("list", prefix)))
    }

    /// Tells a person whose list is empty about this store. A script may well expect an empty list.
    pub(super) fn mention_after_empty_list(self, context: &Context, prefix: &str) {
        let is_attended = context.shows_progress && !context.json;
        if let Some(hint) = is_attended.then(|| self.with_prefix(context, prefix)).flatten() {
            log_line(&format!("nothing was found; {hint}"));
        }
    }
}

/// Returns a hint as the end of a message.
pub(super) fn appended(hint: Option<String>) -> String {
    hint.map(|hint| format!("; {hint}")).unwrap_or_default()
}
