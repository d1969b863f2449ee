//! The flags of `holdfast var history` and `undo`.

use std::time::Duration;

use clap::Args;

use crate::base::time;
use crate::cli::args::EditArgs;

/// Arguments of `holdfast var history`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(after_help = "\
The servers keep a variable's last versions, by default 10 for 30 days, also
after its removal. Only a token with the capability \"history\" sees which
items have changed.

Examples:
  holdfast var history app/db
  holdfast var get --version 388 app/db
  holdfast var undo app/db
  holdfast var history --deleted app/
  holdfast var history --erase app/db")]
pub(crate) struct HistoryArgs {
    /// Namespace of the variable; "*" for all namespaces with --deleted or --recursive
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// List the removed variables that can be brought back; PATH is an optional tree
    #[arg(long, conflicts_with = "erase")]
    pub deleted: bool,
    /// Erase the earlier versions for good; they remain in the servers' log and in earlier snapshots
    #[arg(long)]
    pub erase: bool,
    /// Erase those of all variables below the path too, after confirmation; "/" is the whole namespace
    #[arg(long, requires = "erase", conflicts_with = "deleted")]
    pub recursive: bool,
    /// Do not ask for confirmation
    #[arg(long, requires = "erase", conflicts_with = "deleted")]
    pub yes: bool,
    /// Path of the variable; required without --deleted
    #[arg(value_name = "PATH")]
    pub path: Option<String>,
}

/// Arguments of `holdfast var undo`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(after_help = "\
The earlier version is written as a new one, so a second undo reverts the
first. To go further back, choose a version from \"holdfast var history\".

Examples:
  holdfast var undo app/db
  holdfast var undo --version 388 app/db
  holdfast var undo --recursive --since 10m app/")]
#[command(mut_arg("namespace", |arg| arg.help("Namespace of the variable [default: default]")))]
pub(crate) struct UndoArgs {
    /// Go back to this version [default: the one before the last write or removal]
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
    /// Return all variables below the path to --since or --version, after confirmation; "/" is the whole namespace
    #[arg(long, conflicts_with_all = ["check_index", "fence", "lock_file"])]
    pub recursive: bool,
    /// Go back to what the tree was this long ago, as in 10m
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    #[arg(requires = "recursive", conflicts_with = "version")]
    pub since: Option<Duration>,
    /// Do not ask for confirmation
    #[arg(long, requires = "recursive")]
    pub yes: bool,
    /// The variable, and the conditions of the write.
    #[command(flatten)]
    pub target: EditArgs,
}
