//! The flags of `holdfast var exec` and `holdfast var watch`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::base::time;
use crate::cli::args::AccessArgs;

/// Arguments that `holdfast var exec` and `holdfast var watch` share.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct FollowArgs {
    /// At the start, accept the answer of any server, even without a leader; it may be out of date
    #[arg(long)]
    pub stale: bool,
    /// Wait for a random time up to this before acting on a change, so that a fleet does not act at once
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub splay: Option<Duration>,
}

/// Arguments of `holdfast var exec`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(after_help = "\
Each item becomes an environment variable of the same name. If several
variables have the same item, the last PATH wins. No shell sees the values.

Exit status: that of the command.

Examples:
  holdfast var exec app/common app/web -- ./server
  holdfast var exec --user app app/db -- ./server
  holdfast var exec --watch --prefix DB_ app/db -- ./server")]
pub(crate) struct ExecArgs {
    /// Namespace of the variables
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// Restart the command when an item changes; it keeps running while the servers are unreachable
    #[arg(long)]
    pub watch: bool,
    /// The way in which the variables are followed.
    #[command(flatten)]
    pub follow: FollowArgs,
    /// Time between TERM and KILL, at a restart and for processes that the command leaves behind
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time::parse_duration)]
    pub kill_after: Duration,
    /// Put this text before the name of each item
    #[arg(long = "prefix", value_name = "TEXT")]
    pub name_prefix: Option<String>,
    /// Let an item set this name although it can make programs run other code, as PATH and LD_PRELOAD can; can be
    /// given more than once
    #[arg(long, value_name = "NAME")]
    pub allow: Vec<String>,
    /// Run the command as this user, without the caller's credentials; needs root
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
    /// Paths of the variables
    #[arg(value_name = "PATH", required = true)]
    pub paths: Vec<String>,
    /// Command to run, with its arguments
    #[arg(value_name = "COMMAND", required = true, last = true)]
    pub run: Vec<OsString>,
}

/// Arguments of `holdfast var watch`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(after_help = "\
The file contains one item, or all of them with --env or --json. It is replaced
atomically, and keeps its owner and mode. The command runs at the start and
after each change, and is repeated until it succeeds.

Examples:
  holdfast var watch --env --out /etc/web.env --group web app/web
  holdfast var watch --item pem --out /etc/nginx/site.pem web/tls -- \\
    systemctl reload nginx")]
pub(crate) struct WatchArgs {
    /// Namespace of the variable
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// Item whose value the file is to contain
    #[arg(long, value_name = "KEY")]
    pub item: Option<String>,
    /// Write all items as a .env file
    #[arg(long, conflicts_with = "item")]
    pub env: bool,
    /// Let the .env file set this name although it can make programs run other code, as PATH and LD_PRELOAD can; can
    /// be given more than once
    #[arg(long, value_name = "NAME", requires = "env")]
    pub allow: Vec<String>,
    /// File to keep current
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// The access to that file.
    #[command(flatten)]
    pub access: AccessArgs,
    /// The way in which the variable is followed.
    #[command(flatten)]
    pub follow: FollowArgs,
    /// Time limit for one run of the command
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = time::parse_duration)]
    pub command_timeout: Duration,
    /// Path of the variable
    #[arg(value_name = "PATH")]
    pub path: String,
    /// Command to run after the file has changed, with its arguments
    #[arg(value_name = "COMMAND", last = true)]
    pub run: Vec<OsString>,
}
