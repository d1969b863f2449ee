//! The commands and flags of `holdfast session`.

use std::path::PathBuf;

use clap::Subcommand;

/// The subcommands of `holdfast session`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum SessionCommand {
    /// List open client sessions
    #[command(after_help = "Example: holdfast session ls --json | jq '.[].name'")]
    #[command(visible_alias = "list")]
    Ls,
    /// End a client session, whoever opened it
    #[command(after_help = "Example: holdfast session close 4711")]
    Close {
        /// ID of the session
        #[arg(value_name = "ID")]
        id: u64,
    },
    /// Show what happened to a write whose outcome is unknown
    ///
    /// The key has 32 hexadecimal digits.
    #[command(after_help = "Example: holdfast session outcome --secret-file key 4711 3")]
    Outcome {
        /// File that contains the session's key, or "-" for standard input
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
        /// ID of the session
        #[arg(value_name = "ID")]
        id: u64,
        /// Number of the write in the session
        #[arg(value_name = "SEQUENCE")]
        sequence: u64,
    },
}
