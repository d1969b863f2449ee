//! The commands and flags of `holdfast operator`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{Args, Subcommand};

use super::NO_FILE;
use super::server::{CHANGES, READS, server_name};
use crate::base::time;
use crate::config::Assignment;

/// The subcommands of `holdfast operator relay`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum RelayCommand {
    /// Make a relay stop using a server, and move its calls, streams and nodes to others
    #[command(after_help = "Example: holdfast operator relay move 10.0.0.1:4647")]
    Move {
        /// RPC address of the server, as the relay lists it
        #[arg(value_name = "ADDRESS")]
        server: String,
    },
}

/// The subcommands of `holdfast operator`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum OperatorCommand {
    /// List a server's connections: remote address, protocol, TLS, certificate, node
    #[command(after_help = "Example: holdfast operator connections --json | jq length")]
    Connections {
        #[arg(long, value_name = "NAME", value_parser = server_name(), help = READS)]
        server: Option<String>,
    },
    /// Show the heaviest clients of the last five minutes by calls, bytes and refusals
    ///
    /// "CLIENT via RELAY" is a client behind a trusted relay, and "(unverified)" marks a claim that any caller can
    /// make. "(other)" sums the light ones.
    #[command(after_help = "Example: holdfast operator top --limit 3")]
    Top {
        /// Number of rows in each list, at most 50
        #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=50))]
        limit: u8,
        /// Count only at this server, given by name, by ID or as "leader" [default: all]
        #[arg(long, value_name = "NAME", value_parser = server_name())]
        server: Option<String>,
    },
    /// Show a relay's calls and streams, and their servers; works only on the relay's machine
    #[command(after_help = "Example: holdfast --address 127.0.0.1:4647 operator relay")]
    Relay {
        /// The subcommand; without one, everything is listed.
        #[command(subcommand)]
        command: Option<RelayCommand>,
    },
    /// Shut down a server or a relay after it has answered the requests in progress
    #[command(after_help = "Example: holdfast operator drain --server hf2")]
    Drain {
        #[arg(long, value_name = "NAME", value_parser = server_name(), help = CHANGES)]
        server: Option<String>,
        /// Do not ask about the quorum
        #[arg(long)]
        yes: bool,
    },
    /// Make a server or a relay read its configuration and certificates again, and fail if it refuses them
    ///
    /// The command names the changed keys that need a restart. After a refusal, the old settings stay in force.
    #[command(after_help = "Example: holdfast operator reload --server hf2")]
    Reload {
        #[arg(long, value_name = "NAME", value_parser = server_name(), help = CHANGES)]
        server: Option<String>,
    },
    /// Show the health of the servers
    #[command(after_help = "Example: holdfast operator health || echo unhealthy")]
    Health,
    /// List and remove members of the Raft configuration, and transfer leadership
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Start a new cluster from the data directory of one stopped server, after the majority is permanently lost
    ///
    /// You cannot undo this step. See holdfast-backup(7).
    #[command(after_help = "Example: holdfast operator recover /var/lib/holdfast")]
    Recover {
        /// Perform the recovery; without this option, only show what it would do
        #[arg(long)]
        yes: bool,
        /// Data directory of the server with the most recent log
        #[arg(value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Save, inspect and restore snapshots of all stored data
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Manage the key ring, which encrypts variables
    #[command(subcommand)]
    Keyring(KeyringCommand),
    /// Show or rotate the cluster secret, which servers present to each other
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Check the log that a cluster keeps in its database (engine postgres)
    ///
    /// The exit status is 1 for a problem, and 3 if the database is unreachable.
    #[command(after_help = "Example: holdfast operator check")]
    Check {
        /// Configuration file of one of the servers
        #[arg(short, long, value_name = "FILE", default_value = "/etc/holdfast/holdfastd.toml")]
        #[arg(default_value_if("set", ArgPredicate::IsPresent, NO_FILE))]
        config: PathBuf,
        /// A key that the server is given with --set; the default file is then not read
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<Assignment>,
    },
    /// Collect diagnostic information for support in an archive, without secrets
    ///
    /// A complete archive needs agent:read, node:read and operator:read. Its index.json says what is missing.
    #[command(after_help = "Example:\n  holdfast operator debug --duration 30s --out /tmp/holdfast-debug.tar.gz")]
    Debug(DebugArgs),
}

/// Arguments of `holdfast operator debug`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct DebugArgs {
    /// File to write the archive to [default: holdfast-debug-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// How long to record logs, and the time between the first and the last metrics
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = time::parse_duration)]
    pub duration: Duration,
    /// Lowest severity of the log lines to record
    #[arg(long, value_name = "LEVEL", default_value = "debug", ignore_case = true, value_parser = ["trace", "debug", "info", "warn", "error"])]
    pub log_level: String,
    /// Query only these servers, by name, ID or RPC address [default: all that the called server knows]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', visible_alias = "server")]
    pub servers: Vec<String>,
}

/// The subcommands of `holdfast operator raft`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum RaftCommand {
    /// List the members of the Raft configuration
    #[command(after_help = "Example: holdfast operator raft list-peers")]
    ListPeers,
    /// Remove a server that is permanently gone
    ///
    /// The remaining live servers must form a majority. A removed server can join again only with an empty data
    /// directory.
    #[command(after_help = "Example: holdfast operator raft remove-peer hf2")]
    RemovePeer(PeerArgs),
    /// Make another server the leader
    #[command(after_help = "Example: holdfast operator raft transfer-leadership hf2")]
    TransferLeadership(PeerArgs),
}

/// The member of the Raft configuration that a command concerns.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct PeerArgs {
    /// ID, name or RPC address of the server; required without --server
    #[arg(value_name = "ID", required_unless_present = "server", conflicts_with = "server")]
    pub id: Option<String>,
    /// The same as ID
    #[arg(long, value_name = "NAME", value_parser = server_name())]
    pub server: Option<String>,
}

impl PeerArgs {
    /// Returns the ID, name or address, from either argument.
    pub(crate) fn member(&self) -> &str {
        self.id.as_deref().or(self.server.as_deref()).unwrap_or_default()
    }
}

/// The subcommands of `holdfast operator snapshot`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a snapshot to a file
    #[command(after_help = "Example: holdfast operator snapshot save /var/backups/holdfast.snap")]
    Save {
        /// Take the snapshot from the server of --server, even if it is slightly behind
        #[arg(long)]
        stale: bool,
        #[arg(long, value_name = "NAME", value_parser = server_name(), help = READS)]
        server: Option<String>,
        /// File to write, or "-" for standard output
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Check a snapshot file and show what it contains; calls no server
    #[command(after_help = "Example: holdfast operator snapshot inspect /var/backups/holdfast.snap")]
    Inspect {
        /// Snapshot file, or "-" for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Replace the stored data with a snapshot
    ///
    /// Exit status 4 means that the restore has happened entirely or not at all. See holdfast-backup(7).
    #[command(after_help = "Example: holdfast operator snapshot restore /var/backups/holdfast.snap")]
    Restore {
        /// Restore even if keys are missing
        #[arg(long)]
        force: bool,
        /// Also bring back policies, roles, tokens and history from this cluster's own snapshot
        #[arg(long)]
        all: bool,
        /// Restore without saving the present state first
        #[arg(long)]
        no_backup: bool,
        /// Do not ask at a terminal
        #[arg(long)]
        yes: bool,
        /// File with the snapshot's recovery key, unless that is the cluster's present one
        #[arg(long, value_name = "FILE")]
        keyring: Option<PathBuf>,
        /// Snapshot file, or "-" for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// The subcommands of `holdfast operator secret`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum SecretCommand {
    /// Print the secret, which a new server needs to join, from a member's data directory; calls no server
    #[command(after_help = "Example: holdfast operator secret show /var/lib/holdfast")]
    Show {
        /// Data directory of the member
        #[arg(value_name = "DATA_DIR")]
        data_dir: PathBuf,
        /// File with the wrapping key, if the secret is encrypted
        #[arg(long, value_name = "FILE")]
        wrapping_key: Option<PathBuf>,
    },
    /// Create a new secret, which servers need to join from now on
    #[command(after_help = "Example: holdfast operator secret rotate")]
    Rotate,
}

/// The subcommands of `holdfast operator keyring`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum KeyringCommand {
    /// List the keys, without the key material
    ///
    /// A key is active, rekeying or inactive. A full rotation has finished when none is rekeying.
    #[command(after_help = "Example: holdfast operator keyring list")]
    #[command(visible_alias = "ls")]
    List,
    /// Create a new key and use it for encryption from now on
    #[command(after_help = "Example: holdfast operator keyring rotate --full")]
    Rotate {
        /// Also re-encrypt all stored data with the new key
        #[arg(long)]
        full: bool,
    },
    /// Print the recovery key, which opens the keys in snapshots
    #[command(after_help = "Example: holdfast operator keyring recovery-key")]
    RecoveryKey {
        /// Rotate the key ring in full, create a new recovery key for later snapshots, and print it
        #[arg(long)]
        replace: bool,
    },
    /// Remove a key that no longer encrypts anything
    ///
    /// Run "operator keyring rotate --full" first. Every server renames the key's file to ID.pk8.deleted.
    #[command(after_help = "Example: holdfast operator keyring remove ff8f32df-8ce2-40c2-936c-ec6e7877037c")]
    #[command(visible_aliases = ["rm", "delete", "purge"])]
    Remove {
        /// ID of the key
        #[arg(value_name = "ID")]
        key_id: String,
    },
}
