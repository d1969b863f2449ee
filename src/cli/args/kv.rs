//! The commands and flags of `holdfast kv`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::base::time;
use crate::cli::args::AccessArgs;

/// The subcommands of `holdfast kv`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum KvCommand {
    /// Print the value of a key
    #[command(after_help = "Example: holdfast kv get --detailed service/db/leader")]
    Get {
        /// Also show the flags, the indexes and the Consul session that holds the key
        #[arg(long)]
        detailed: bool,
        /// Print values in base64
        #[arg(long)]
        base64: bool,
        /// Print all keys that begin with KEY, each as KEY:VALUE
        #[arg(long = "recursive", alias = "recurse")]
        recurse: bool,
        /// Print only the names that begin with KEY, cut at the separator
        #[arg(long)]
        keys: bool,
        /// The separator for --keys
        #[arg(long, value_name = "TEXT", default_value = "/")]
        separator: String,
        /// Print this version, which "kv history" lists, instead of the current one
        #[arg(long, value_name = "N", conflicts_with_all = ["recurse", "keys"])]
        version: Option<u64>,
        /// Write to this file instead of standard output; only the owner can read a new one
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// The access to that file.
        #[command(flatten)]
        access: AccessArgs,
        /// Accept the answer of any server, even without a leader; it may be out of date
        #[arg(long)]
        stale: bool,
        /// The key, or the prefix
        #[arg(value_name = "KEY", default_value = "", hide_default_value = true)]
        #[arg(required_unless_present_any = ["recurse", "keys"])]
        key: String,
    },
    /// Write a key
    #[command(after_help = "Example: holdfast kv put traefik/http/routers/web/rule @rule.txt")]
    Put {
        /// Write only if the key's ModifyIndex is N; 0 means that the key must be missing
        #[arg(long, value_name = "N", alias = "modify-index")]
        check_index: Option<u64>,
        /// Number to store beside the value
        #[arg(long, value_name = "N", default_value_t = 0)]
        flags: u64,
        /// Demand --check-index, as "consul kv" does
        #[arg(long, requires = "check_index")]
        cas: bool,
        /// Decode the value from base64
        #[arg(long)]
        base64: bool,
        /// Write only if the session can acquire the key
        #[arg(long, requires = "session", group = "lock", conflicts_with = "check_index")]
        acquire: bool,
        /// Write only if the session holds the key, and release it
        #[arg(long, requires = "session", group = "lock", conflicts_with = "check_index")]
        release: bool,
        /// The Consul session for --acquire or --release
        #[arg(long, value_name = "ID", requires = "lock")]
        session: Option<String>,
        /// Do not ask at a terminal
        #[arg(long)]
        yes: bool,
        /// The key
        #[arg(value_name = "KEY")]
        key: String,
        /// The value, @FILE for the content of a file, or "-" for standard input; optional for a lock, and at a terminal
        /// for a new key
        #[arg(value_name = "VALUE", allow_negative_numbers = true)]
        value: Option<String>,
    },
    /// Show who changed a key and when, list deleted keys, or erase earlier versions
    History(KvHistoryArgs),
    /// Undo the last change or the deletion of a key, or return a prefix to an earlier time
    Undo(KvUndoArgs),
    /// List keys
    #[command(visible_alias = "ls")]
    #[command(after_help = "Example: holdfast kv list --separator / service/")]
    List {
        /// Cut each name after the first occurrence of this text behind the prefix
        #[arg(long, value_name = "TEXT")]
        separator: Option<String>,
        /// Accept the answer of any server, even without a leader; it may be out of date
        #[arg(long)]
        stale: bool,
        /// List only keys that begin with this text
        #[arg(value_name = "PREFIX")]
        prefix: Option<String>,
    },
    /// Delete a key, or all keys under a prefix; earlier versions are kept until "kv history --erase"
    #[command(visible_aliases = ["rm", "purge"])]
    #[command(after_help = "Example: holdfast kv delete --recursive service/old/")]
    Delete {
        /// Delete only if the key's ModifyIndex is N
        #[arg(long, value_name = "N", alias = "modify-index", conflicts_with = "recurse")]
        check_index: Option<u64>,
        /// Delete all keys that begin with KEY
        #[arg(long = "recursive", alias = "recurse")]
        recurse: bool,
        /// Demand --check-index, as "consul kv" does
        #[arg(long, requires = "check_index")]
        cas: bool,
        /// Do not ask at a terminal
        #[arg(long)]
        yes: bool,
        /// The key or prefix
        #[arg(value_name = "KEY")]
        key: String,
    },
    /// Print keys with their values as JSON, in the format of "consul kv export"
    ///
    /// Keys that the token may not list are left out, and one that it may list but not read is an error.
    #[command(after_help = "Example: holdfast kv export vault/ > vault.json")]
    Export {
        /// Write to this file instead of standard output; only the owner can read it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Accept the answer of any server, even without a leader; it may be out of date
        #[arg(long)]
        stale: bool,
        /// Read the keys from this snapshot, without a server
        #[arg(long, value_name = "FILE")]
        snapshot: Option<PathBuf>,
        /// File with the snapshot's recovery key, or a copy of the key ring
        #[arg(long, value_name = "PATH", requires = "snapshot")]
        keyring: Option<PathBuf>,
        /// File with the wrapping key, if the key ring is encrypted
        #[arg(long, value_name = "FILE", requires = "keyring")]
        wrapping_key: Option<PathBuf>,
        /// Export only keys that begin with this text
        #[arg(value_name = "PREFIX")]
        prefix: Option<String>,
    },
    /// Write the keys of a file from "consul kv export" or "holdfast kv export"
    #[command(after_help = "Example: consul kv export | holdfast kv import -")]
    Import {
        /// Print what would change, and write nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask at a terminal
        #[arg(long)]
        yes: bool,
        /// The file, also as @FILE, the JSON itself, or "-" for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// List Consul sessions, or end one
    #[command(after_help = "Example: holdfast kv sessions")]
    Sessions {
        /// Accept the answer of any server, even without a leader; it may be out of date
        #[arg(long)]
        stale: bool,
        /// End the session with this ID and free its keys, instead of listing
        #[arg(long, value_name = "ID")]
        destroy: Option<String>,
        /// Do not ask at a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// Arguments of `holdfast kv history`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(after_help = "\
The servers keep a key's last versions, by default 10 for 30 days, also after
its deletion. A write to a key that a session holds makes none. Old values
need a management token, or the capability \"history\" in a keys block.

Examples:
  holdfast kv history terraform/prod
  holdfast kv history --deleted shop
  holdfast kv history --erase terraform/prod")]
pub(crate) struct KvHistoryArgs {
    /// List the deleted keys that can be brought back; KEY is an optional prefix
    #[arg(long, conflicts_with = "erase")]
    pub deleted: bool,
    /// Erase the earlier versions for good; they remain in the servers' log and in earlier snapshots
    #[arg(long)]
    pub erase: bool,
    /// Erase those of all keys that begin with KEY, after confirmation; "/" is all keys
    #[arg(long, alias = "recurse", requires = "erase", conflicts_with = "deleted")]
    pub recursive: bool,
    /// Do not ask for confirmation
    #[arg(long, requires = "erase", conflicts_with = "deleted")]
    pub yes: bool,
    /// The key or prefix; required without --deleted
    #[arg(value_name = "KEY", default_value = "", hide_default_value = true, required_unless_present = "deleted")]
    pub key: String,
}

/// Arguments of `holdfast kv undo`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(after_help = "\
The earlier value and flags are written as a new version, so a second undo
reverts the first. A key that a session holds is never changed.

Examples:
  holdfast kv undo terraform/prod
  holdfast kv undo --recursive --since 10m shop")]
pub(crate) struct KvUndoArgs {
    /// Go back to this version [default: the one before the last write or deletion]
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
    /// Return all keys that begin with KEY to --since or --version, after confirmation; "/" is all keys
    #[arg(long, alias = "recurse", conflicts_with = "check_index")]
    pub recursive: bool,
    /// Go back to what the keys were this long ago, as in 10m
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    #[arg(requires = "recursive", conflicts_with = "version")]
    pub since: Option<Duration>,
    /// Write only if the key's ModifyIndex is N; 0 means that the key must be missing
    #[arg(long, value_name = "N")]
    pub check_index: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long, requires = "recursive")]
    pub yes: bool,
    /// The key or prefix
    #[arg(value_name = "KEY")]
    pub key: String,
}
