//! `holdfast consul`: the commands for a move from Consul.

mod check;
mod import;

use std::io::Write;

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
