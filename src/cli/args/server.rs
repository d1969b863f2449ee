//! The commands of `holdfast server`, and the option `--server` of the commands that concern one server.

use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, Subcommand};

/// The ID of the option `--server`.
pub(crate) const SERVER_ID: &str = "on_server";
/// The ID of the option `--yes` of `operator drain`.
pub(crate) const YES_ID: &str = "drain_anyway";

/// The help of `--server` for a command that reads from a server, and for one that changes a server.
pub(super) const READS: &str =
    "Ask this server, given by name, by ID or as \"leader\" [default: this machine's, or the first that answers]";
pub(super) const CHANGES: &str =
    "Act on this server, given by name, by ID or as \"leader\" [default: the only address, or this machine's server]";

/// Returns the option `--server`. `cli::target` reads it, since the released variants have no field for it.
pub(super) fn server_option(help: &'static str) -> Arg {
    // A script's unset variable must not select the default.
    Arg::new(SERVER_ID).long("server").value_name("NAME").value_parser(NonEmptyStringValueParser::new()).help(help)
}

/// The subcommands of `holdfast server`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ServerCommand {
    /// List the servers that the called server knows
    #[command(after_help = "Example: holdfast server members --server hf2", arg = server_option(READS))]
    Members,
    /// Show the health of the servers as the leader sees it; exit status 1 unless all are healthy
    #[command(after_help = "Example: holdfast server health || echo unhealthy")]
    Health,
}
