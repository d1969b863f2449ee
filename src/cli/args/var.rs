//! The commands and flags of `holdfast var`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::base::time;
use crate::cli::args::{AccessArgs, EditArgs, ExecArgs, ExportArgs, HistoryArgs, ImportArgs, UndoArgs, WatchArgs};

/// The subcommands of `holdfast var`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum VarCommand {
    /// Write a whole variable; replace an existing one only with --force or --check-index
    #[command(after_help = "\
Examples:
  holdfast var put app/db user=web password=@/run/secrets/db
  holdfast var put --force app/db @items.json
  holdfast var put @spec.nv.hcl
  holdfast var put app/web @web.env
  pass show db | tr -d '\\n' |
    holdfast var put --check-index 42 app/db user=web password=-")]
    Put(PutArgs),
    /// Change or add items of a variable, and keep the others
    #[command(after_help = "\
Examples:
  holdfast var set app/db password=@/run/secrets/db
  holdfast var set app/web @changes.env")]
    Set {
        /// The variable, and the conditions of the write.
        #[command(flatten)]
        target: EditArgs,
        /// Read the file as a .env file, whatever its name and content
        #[arg(long)]
        env: bool,
        /// Items to write; a value "@FILE" is read from that file, "-" from standard input; "@FILE" or "-" before the
        /// items contains more of them, as for "var put"
        #[arg(value_name = "KEY=VALUE")]
        items: Vec<String>,
    },
    /// Remove items of a variable, and keep the others
    #[command(after_help = "Example: holdfast var unset app/db old_password")]
    Unset {
        /// The variable, and the conditions of the write.
        #[command(flatten)]
        target: EditArgs,
        /// Names of the items to remove
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
    },
    /// Show a variable, or one of its items
    #[command(after_help = "Example: holdfast var get --item password app/db")]
    Get {
        /// Namespace of the variable
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// Show this version, which "var history" lists, instead of the current one
        #[arg(long, value_name = "N")]
        version: Option<u64>,
        /// Print only the value of this item
        #[arg(long, value_name = "KEY")]
        item: Option<String>,
        /// Print the items as a .env file, quoted so that a shell can read it
        #[arg(long, conflicts_with = "item")]
        env: bool,
        /// Write to this file instead of standard output; only the owner can read a new one
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// The access to that file.
        #[command(flatten)]
        access: AccessArgs,
        /// Accept the answer of any server, even without a leader; it may be out of date
        #[arg(long)]
        stale: bool,
        /// Path of the variable
        #[arg(value_name = "PATH")]
        path: String,
    },
    /// Show who changed a variable and when, list removed variables, or erase earlier versions
    History(HistoryArgs),
    /// Undo the last change or the removal of a variable, or go back to an earlier version
    Undo(UndoArgs),
    /// List variables without their items
    #[command(after_help = "Example: holdfast var list --namespace \"*\" app/")]
    #[command(visible_alias = "ls")]
    List {
        /// Namespace of the variables, or "*" for all namespaces
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// List only variables that match, for example: Path contains "db"; see holdfast-filter(7)
        #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
        filter: String,
        /// Accept the answer of any server, even without a leader; it may be out of date
        #[arg(long)]
        stale: bool,
        /// List only variables whose path begins with this prefix
        #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Remove a variable, or a tree of variables; earlier versions are kept until "var history --erase"
    #[command(after_help = "Example: holdfast var purge --check-index 42 app/db")]
    #[command(visible_aliases = ["rm", "delete"])]
    Purge {
        /// Namespace of the variable
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// Remove the variable only if this is its ModifyIndex
        #[arg(long, value_name = "N")]
        check_index: Option<u64>,
        /// Remove all variables below the path too, after confirmation; "/" is the whole namespace
        #[arg(long, alias = "recurse", conflicts_with = "check_index")]
        recursive: bool,
        /// Do not ask for confirmation
        #[arg(long, requires = "recursive")]
        yes: bool,
        /// Path of the variable
        #[arg(value_name = "PATH")]
        path: String,
    },
    /// Write a tree of variables, from the servers or from a snapshot, in the format that import reads
    #[command(after_help = "\
Examples:
  holdfast var export --out app.jsonl app/
  holdfast var export --namespace \"*\" --out all.jsonl
  holdfast var export --snapshot monday.snap --keyring keyring app/db")]
    Export(ExportArgs),
    /// Create the variables of an export; replace existing ones only with --force
    #[command(after_help = "\
Examples:
  holdfast var import --dry-run app.jsonl
  holdfast var export app/ | holdfast var import --namespace staging -")]
    Import(ImportArgs),
    /// Write and remove several variables in one transaction
    #[command(after_help = "\
The file contains a JSON list of writes:
  [{\"Op\":\"cas\",\"Var\":{\"Path\":\"a\",\"ModifyIndex\":7,\"Items\":{\"k\":\"v\"}}}, ...]

Example: holdfast var txn transfer.json")]
    Txn {
        /// Namespace of the variables for which the file does not name one
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// JSON file, or "-" for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Run a command while holding the lock of a variable, or manage locks
    Lock(LockArgs),
    /// Run a command with the items of variables in its environment
    Exec(ExecArgs),
    /// Keep a file equal to an item or a variable, and run a command after each change
    Watch(WatchArgs),
}

/// Arguments of `holdfast var put`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct PutArgs {
    /// Namespace of the variable [default: the one in the file, or "default"]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub namespace: String,
    /// Write the variable even if it exists, which removes the items that are not named; "var set" keeps them
    #[arg(long, conflicts_with = "check_index")]
    pub force: bool,
    /// Write the variable only if this is its ModifyIndex
    #[arg(long, value_name = "N")]
    pub check_index: Option<u64>,
    /// Write the variable only if the server has not seen a higher fence at this path
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub fence: u64,
    /// File that contains the ID of the lock held on the variable
    #[arg(long, value_name = "FILE")]
    pub lock_file: Option<PathBuf>,
    /// File that contains the items or a whole variable, in HCL, JSON or .env syntax, or "-" for standard input
    #[arg(long = "in", value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// Read the file as a .env file, whatever its name and content
    #[arg(long)]
    pub env: bool,
    /// Path of the variable; or "@FILE", or "-" for standard input, to read a whole variable
    #[arg(value_name = "PATH")]
    pub path: String,
    /// Items to write; a value "@FILE" is read from that file, "-" from standard input; "@FILE" before the items is the
    /// same as --in FILE
    #[arg(value_name = "KEY=VALUE")]
    pub items: Vec<String>,
}

/// Arguments of `holdfast var lock`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "\
The command runs in its own process group. If the lock cannot be renewed,
the group gets TERM, and KILL after --kill-after, before another holder can get
the lock.
The group is also killed if holdfast itself is killed.

HOLDFAST_LOCK_FENCE in the command's environment is a number that increases
with each holder of the lock; see --fence in 'holdfast var put --help'.

Exit status: that of the command; 0 if --once-per skipped it, 75 if another
client holds the lock, 76 if the lock was lost.

Examples:
  holdfast var lock --once-per 24h jobs/nightly -- /usr/local/bin/nightly
  holdfast var lock --once-per 7d --aligned jobs/weekly -- ./report
  holdfast var lock --wait 10m db/schema -- ./migrate
  holdfast var lock ls jobs/"
)]
pub(crate) struct LockArgs {
    /// Look at locks instead.
    #[command(subcommand)]
    pub command: Option<LockCommand>,
    /// Namespace of the variable
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// Time to live of the lock unless renewed
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = time::parse_duration)]
    pub ttl: Duration,
    /// Delay before an expired lock is free
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = time::parse_duration)]
    pub delay: Duration,
    /// How long to wait for the lock
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = time::parse_duration)]
    pub wait: Duration,
    /// Skip the command if a successful run began less than 90 % of this period ago, by the servers' time
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub once_per: Option<Duration>,
    /// Run once in each period of the calendar instead; days begin at midnight UTC and weeks on Monday, or OFFSET later
    #[arg(long, value_name = "OFFSET", requires = "once_per", value_parser = time::parse_duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "0s")]
    pub aligned: Option<Duration>,
    /// Name shown as the lock's holder, USER@HOST by default
    #[arg(long, value_name = "TEXT")]
    pub owner: Option<String>,
    /// Time between TERM and KILL, also for processes that the command leaves behind
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = time::parse_duration)]
    pub kill_after: Duration,
    /// Path of the variable
    #[arg(value_name = "PATH", required = true)]
    pub path: Option<String>,
    /// Command to run, with its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub run: Vec<OsString>,
}

/// The subcommands of `holdfast var lock`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum LockCommand {
    /// List the locks that are held, with holder, start and expiry
    #[command(after_help = "Example: holdfast var lock ls --namespace \"*\" jobs/")]
    Ls {
        /// Namespace of the variables, or "*" for all namespaces
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// List only locks of variables whose path begins with this prefix
        #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Show the lock of a variable
    #[command(after_help = "Example: holdfast var lock show jobs/nightly")]
    Show {
        /// Namespace of the variable
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// Path of the variable
        #[arg(value_name = "PATH")]
        path: String,
    },
    /// Forget the fences of removed variables
    #[command(after_help = "Example: holdfast var lock forget-fences --namespace jobs")]
    ForgetFences {
        /// Namespace whose fences to forget, or "*" for the minimum fence that applies to all namespaces
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
    },
    /// Release the lock of a variable, whoever holds it
    #[command(after_help = "Example: holdfast var lock break jobs/nightly")]
    Break {
        /// Namespace of the variable
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// Path of the variable
        #[arg(value_name = "PATH")]
        path: String,
    },
}
