//! The commands and flags of `holdfast kv`.

use std::path::PathBuf;

use clap::Subcommand;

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
    /// Delete a key, or all keys under a prefix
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
    #[command(after_help = "Example: holdfast kv export vault/ > vault.json")]
    Export {
        /// Write to this file instead of standard output; only the owner can read it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Accept the answer of any server, even without a leader; it may be out of date
        #[arg(long)]
        stale: bool,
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
