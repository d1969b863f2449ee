//! `holdfast consul`, the commands for a move from Consul, and the [`command`] that takes the place of Consul's own.

mod check;
pub(in crate::cli) mod command;
mod environment;
mod http;
mod import;
pub(in crate::cli) mod local;
mod rehearsal;

use std::io::Write;

use serde_json::Value;

use crate::cli::args::ConsulCommand;
use crate::cli::{Context, Exit, Failure};

/// Runs a `consul` subcommand.
///
/// # Errors
/// Fails if the input cannot be read, a call fails, or an import is refused.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &ConsulCommand) -> Result<Exit, Failure> {
    match *command {
        ConsulCommand::Check { ref dir } => check::run(context, out, dir),
        ConsulCommand::Import { dry_run, force } => import::run(context, out, dry_run, force),
    }
}

/// Reads Consul's JSON as Go does.
pub(in crate::cli) trait Fields {
    /// Returns the field with this name in any letter case, or null.
    fn field(&self, name: &str) -> &Value;
}

impl Fields for Value {
    fn field(&self, name: &str) -> &Value {
        let folded = || Some(self.as_object()?.iter().find(|(own, _)| own.eq_ignore_ascii_case(name))?.1);
        self.get(name).or_else(folded).unwrap_or(&Value::Null)
    }
}

/// Returns a field that is a text. Go writes an empty one as null, or omits it.
fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object.field(field).as_str().unwrap_or_default()
}

/// Returns the items of a list, which may be null.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
