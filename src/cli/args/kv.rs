//! The commands and flags of `holdfast kv`.

use std::path::PathBuf;

use clap::Subcommand;

/// The subcommands of `holdfast kv`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
#[non_exhaustive]
pub enum KvCommand {
    /// Print the value of a key
    #[command(after_help = "Example: holdfast kv get --detailed service/db/leader")]
    Get {
        /// Also show the flags, the indexes and the Consul session that holds the key
        #[arg(long)]
        detailed: bool,
        /// The key
        #[arg(value_name = "KEY")]
        key: String,
    },
    /// Write a key
    #[command(after_help = "Example: holdfast kv put traefik/http/routers/web/rule @rule.txt")]
    Put {
        /// Write only if the key's ModifyIndex is N; 0 means that the key must be missing
        #[arg(long, value_name = "N")]
        check_index: Option<u64>,
        /// Number to store beside the value
        #[arg(long, value_name = "N", default_value_t = 0)]
        flags: u64,
        /// The key
        #[arg(value_name = "KEY")]
        key: String,
        /// The value, @FILE for the content of a file, or "-" for standard input
        #[arg(value_name = "VALUE")]
        value: String,
    },
    /// List keys
    #[command(visible_alias = "ls")]
    #[command(after_help = "Example: holdfast kv list --separator / service/")]
    List {
        /// Cut each name after the first occurrence of this text behind the prefix
        #[arg(long, value_name = "TEXT")]
        separator: Option<String>,
        /// List only keys that begin with this text
        #[arg(value_name = "PREFIX")]
        prefix: Option<String>,
    },
    /// Delete a key, or all keys under a prefix
    #[command(visible_aliases = ["rm", "purge"])]
    #[command(after_help = "Example: holdfast kv delete --recurse service/old/")]
    Delete {
        /// Delete only if the key's ModifyIndex is N
        #[arg(long, value_name = "N", conflicts_with = "recurse")]
        check_index: Option<u64>,
        /// Delete all keys that begin with KEY
        #[arg(long)]
        recurse: bool,
        /// The key or prefix
        #[arg(value_name = "KEY")]
        key: String,
    },
    /// Print keys with their values as JSON, in the format of "consul kv export"
    #[command(after_help = "Example: holdfast kv export vault/ > vault.json")]
    Export {
        /// Export only keys that begin with this text
        #[arg(value_name = "PREFIX")]
        prefix: Option<String>,
    },
    /// Write the keys of a file from "consul kv export" or "holdfast kv export"
    #[command(after_help = "Example: consul kv export | holdfast kv import -")]
    Import {
        /// The file, or "-" for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// List Consul sessions, or end one
    #[command(after_help = "Example: holdfast kv sessions")]
    Sessions {
        /// End the session with this ID and free its keys, instead of listing
        #[arg(long, value_name = "ID")]
        destroy: Option<String>,
    },
}
