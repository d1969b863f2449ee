//! The commands of `holdfast server`.

use clap::Subcommand;

/// The subcommands of `holdfast server`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Subcommand)]
pub enum ServerCommand {
    /// List the servers that the called server knows
    #[command(after_help = "Example: holdfast --address 10.0.0.1:4647,10.0.0.2:4647 server members")]
    Members,
    /// Show the health of the servers as the leader sees it; exit status 1 unless all are healthy
    #[command(after_help = "Example: holdfast server health || echo unhealthy")]
    Health,
}
