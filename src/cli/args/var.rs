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
    ///
    /// Values from a file or standard input are stored byte for byte. A file of items is a JSON object, a .env file, a
    /// specification from "nomad var init", or the output of "var get --json", whose ModifyIndex then acts as
    /// --check-index. It may be in UTF-8, or in UTF-16 with a byte-order mark.
    ///
    /// A .env file has one NAME=VALUE a line, optionally after "export". An unquoted value ends at a # that follows a
    /// blank. A quoted one may have several lines, and in double quotes \n, \r and \t are escapes. Nothing is expanded.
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
    ///
    /// A missing variable is created. If another client writes at the same time, the command tries again.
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
    ///
    /// --version needs the capability history.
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
    ///
    /// The token needs the capability history, and write or destroy. --recursive names each variable that differs:
    /// restore, revert and remove are done, and last-run marks the record of a job, which stays. A variable also stays
    /// if it is locked, lost from the history, kept because the history is incomplete, denied to the token, or changed
    /// meanwhile; then the exit status is 1.
    Undo(UndoArgs),
    /// List variables without their items
    #[command(after_help = "Example: holdfast var list --namespace \"*\" app/")]
    #[command(visible_alias = "ls")]
    List {
        /// Namespace of the variables, or "*" for all namespaces
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
        /// List only variables that match, for example: Path contains "db"; see "Filters" in holdfast-services(7)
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
    ///
    /// A missing variable is no error, and a locked one stays. With --recursive, "app/" means the variables below app,
    /// and "app" includes app itself, but not apple. That removal is not atomic, and exits with status 1 if it keeps a
    /// variable. Without a terminal, it needs --yes.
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
    ///
    /// An export is the state at one index, unencrypted, without locks and without what the token may not list. It has
    /// one JSON object a line: {"holdfast_export":1}, then records named "namespace" (name, description, meta) and
    /// "variable" (namespace, path, items), then "end" (records, sha256). Later versions will read this format.
    ///
    /// The SHA-256 covers, for each record: the letter n or v; the number of entries in its map; its two texts; and
    /// each key and value, in the byte order of the keys. A text is its length and its UTF-8 bytes, and numbers have 8
    /// bytes, big-endian.
    #[command(after_help = "\
Examples:
  holdfast var export --out app.jsonl app/
  holdfast var export --namespace \"*\" --out all.jsonl
  holdfast var export --snapshot monday.snap --keyring keyring app/db")]
    Export(ExportArgs),
    /// Create the variables of an export; replace existing ones only with --force
    ///
    /// A damaged or edited file writes nothing, and gives exit status 2. An import can be repeated, and never removes a
    /// variable or writes a locked one. The exit status is 1 if it keeps a variable that differs. A management token
    /// also creates missing namespaces.
    #[command(after_help = "\
Examples:
  holdfast var import --dry-run app.jsonl
  holdfast var export app/ | holdfast var import --namespace staging -")]
    Import(ImportArgs),
    /// Write and remove several variables in one transaction
    ///
    /// Up to 64 writes happen, or none. Each has an Op (set, cas, delete or delete-cas), a Var and optionally a Fence.
    /// Var has Path and Items, and where needed Namespace, ModifyIndex and a Lock with its ID.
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
    ///
    /// The lock is renewed three times within its TTL. If that fails, the command's process group gets TERM and then
    /// KILL, before another client can get the lock. Two holders can still overlap if somebody breaks the lock, or a
    /// virtual machine is paused; only a fence protects against that (holdfast-variables(7)). --kill-after must be less
    /// than --delay plus a third of --ttl.
    ///
    /// The command gets HOLDFAST_LOCK_PATH, HOLDFAST_LOCK_NAMESPACE, the secret HOLDFAST_LOCK_ID, and
    /// HOLDFAST_LOCK_FENCE, which grows with each holder. Waiting clients get the lock in the order of their arrival.
    /// --once-per records the last successful run in the item holdfast_last_run. With --aligned, a run in the last 30
    /// seconds of a period counts for the next.
    Lock(LockArgs),
    /// Run a command with the items of variables in its environment
    ///
    /// The command does not start if a variable is missing, if a value contains NUL or has 128 KiB or more, or if an
    /// item has a dangerous name such as PATH, HOME, LD_* or NODE_OPTIONS. No such list is complete, so use --prefix if
    /// writers of the variables must not run code here. The command inherits HOLDFAST_TOKEN unless you give --user, so
    /// prefer --token-file.
    Exec(ExecArgs),
    /// Keep a file equal to an item or a variable, and run a command after each change
    ///
    /// The item must exist at the start. Later failures leave the file as it is. An edited or removed file is repaired
    /// within a minute.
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
Exit status: that of the command; 0 if --once-per skipped it, 75 if another
client holds the lock, 76 if the lock was lost.

Examples:
  holdfast var lock --once-per 24h jobs/nightly -- /usr/local/bin/nightly
  holdfast var lock --once-per 7d --aligned jobs/weekly -- ./report
  holdfast var lock --wait 10m db/schema -- ./migrate"
)]
pub(crate) struct LockArgs {
    /// Look at locks instead.
    #[command(subcommand)]
    pub command: Option<LockCommand>,
    /// Namespace of the variable
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// Lifetime of the lock unless renewed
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
    /// Name shown as the holder [default: USER@HOST]
    #[allow(rustdoc::broken_intra_doc_links)] // The brackets are part of the help.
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
    ///
    /// Use this if somebody has written fences so high that no lock reaches them. First make sure that nobody still
    /// writes under an old lock.
    #[command(after_help = "Example: holdfast var lock forget-fences --namespace jobs")]
    ForgetFences {
        /// Namespace whose fences to forget, or "*" for the minimum fence that applies to all namespaces
        #[arg(long, value_name = "NAME", default_value = "default")]
        namespace: String,
    },
    /// Release the lock of a variable, whoever holds it
    ///
    /// Another client can take it at once, while the former holder's command still runs.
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
