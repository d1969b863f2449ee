//! The commands of `holdfast server`, and the option `--server` of the commands that concern one server.

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

/// The help of `--server` for a command that reads from a server, and for one that changes a server.
pub(super) const READS: &str =
    "Ask this server, given by name, by ID or as \"leader\" [default: this machine's, or the first that answers]";
pub(super) const CHANGES: &str =
    "Act on this server, given by name, by ID or as \"leader\" [default: the only address, or this machine's server]";

/// Returns the parser of `--server`. A script's unset variable must not select the default.
pub(super) fn server_name() -> NonEmptyStringValueParser {
    NonEmptyStringValueParser::new()
}

/// The subcommands of `holdfast server`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ServerCommand {
    /// List the servers that the called server knows
    ///
    /// The command needs no leader. A server is alive, failed or left.
    #[command(after_help = "Example: holdfast server members --server hf2")]
    Members {
        #[arg(long, value_name = "NAME", value_parser = server_name(), help = READS)]
        server: Option<String>,
    },
    /// Show the health of the servers as the leader sees it; exit status 1 unless all are healthy
    #[command(after_help = "Example: holdfast server health || echo unhealthy")]
    Health,
}
