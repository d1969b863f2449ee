//! The definition of every command and flag of `holdfast`, with defaults and help. `man/holdfast.1` is checked against
//! it.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

use crate::base::time;

mod access;
mod acl;
mod consul;
mod doctor;
mod enrolment;
mod kv;
mod node;
mod operator;
mod run;
mod server;
mod session;
mod tls;
mod ui;
mod var;
mod var_data;
mod var_history;

pub(crate) use crate::bench::args::BenchCommand;

pub(crate) use self::access::AccessArgs;
pub(crate) use self::acl::{AclCommand, PolicyCommand, RoleCommand, TokenCommand};
pub(crate) use self::consul::ConsulCommand;
pub(crate) use self::doctor::DoctorArgs;
pub(crate) use self::enrolment::{
    CaCommand, EnrolmentCommand, GrantArgs, InitArgs, JoinArgs, JoinTokenArgs, JoinTokenCommand, LeaveArgs,
    MachineArgs, PrefixArgs, ProfileCommand, RevokedAgents,
};
pub(crate) use self::kv::{KvCommand, KvHistoryArgs, KvUndoArgs};
pub(crate) use self::node::{NodeCommand, ServiceCommand};
pub(crate) use self::operator::{
    DebugArgs, KeyringCommand, OperatorCommand, PeerArgs, RaftCommand, RelayCommand, SecretCommand, SnapshotCommand,
};
pub(crate) use self::run::{ExecArgs, WatchArgs};
pub(crate) use self::server::ServerCommand;
use self::server::{READS, server_name};
pub(crate) use self::session::SessionCommand;
pub(crate) use self::tls::{CaArgs, CertArgs, CrlArgs, Signer, TlsCommand};
pub(crate) use self::ui::UiArgs;
pub(crate) use self::var::{LockArgs, LockCommand, PutArgs, VarCommand};
pub(crate) use self::var_data::{EditArgs, ExportArgs, ImportArgs};
pub(crate) use self::var_history::{HistoryArgs, UndoArgs};

/// Address that is called when neither a flag nor the environment names one.
pub(crate) const DEFAULT_ADDRESS: &str = "127.0.0.1:4647";
/// Environment variable that names the address.
pub(crate) const ADDRESS_VARIABLE: &str = "HOLDFAST_RPC_ADDR";
/// Environment variable that names the authorities' certificates, and with that turns TLS on.
pub(crate) const CA_VARIABLE: &str = "HOLDFAST_CA_FILE";
/// Environment variable that names the certificate to show.
pub(crate) const CERT_VARIABLE: &str = "HOLDFAST_CERT_FILE";
/// Environment variable that names its key.
pub(crate) const KEY_VARIABLE: &str = "HOLDFAST_KEY_FILE";
/// Environment variable that holds the name of the server's certificate.
pub(crate) const SERVER_NAME_VARIABLE: &str = "HOLDFAST_TLS_SERVER_NAME";
/// Environment variable that holds the token.
pub(crate) const TOKEN_VARIABLE: &str = "HOLDFAST_TOKEN";
/// The value of `--tls-server-name` that accepts any name.
pub(crate) const ANY_NAME: &str = "none";
/// The value of `--config` that stands for no file, and its default if `--set` is given.
pub(super) const NO_FILE: &str = "/dev/null";

/// The text that `--version` prints after the program's name. `-V` prints only the first line.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{}\ncommit: {}\nTLS: rustls with ring, 1.2 and 1.3\nprotocol: Nomad server RPC, first bytes 01 (calls), 04 (TLS), \
         06 (multiplexed)",
        env!("CARGO_PKG_VERSION"),
        option_env!("HOLDFAST_COMMIT").unwrap_or("unknown"),
    )
});

/// The whole command line.
#[derive(Clone, Debug, PartialEq, Parser)]
#[command(
    name = "holdfast",
    version,
    long_version = LONG_VERSION.as_str(),
    about = "Command-line client and load generator for holdfast",
    after_help = "\
Exit status:
  0   success
  1   the request was refused or failed
  2   the command line, or a file that it names, is invalid
  3   no answer from the server
  4   the outcome of a write is unknown
  75  var lock: another client holds the lock
  76  var lock: the lock was lost while the command was running
Otherwise var lock and var exec exit with their command's status. See holdfast(1).

Examples:
  holdfast status
  holdfast var put app/db user=web password=@/run/secrets/db
  holdfast var history app/db
  holdfast var lock --once-per 24h jobs/nightly -- /usr/local/bin/nightly"
)]
pub(crate) struct Cli {
    /// Options common to all commands, such as the address and the token.
    #[command(flatten)]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Flags of every command.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(next_help_heading = "Connection and output")]
pub(crate) struct Global {
    /// RPC address of a server, or several: the first reachable is called; unix:/PATH for a relay's socket [default:
    /// HOLDFAST_RPC_ADDR, the profile, or 127.0.0.1:4647]
    #[arg(long, global = true, value_name = "HOST:PORT,...")]
    pub address: Option<String>,
    /// Region that the request is for [default: that of the server; "global" for new certificates]
    #[arg(long, global = true, value_name = "NAME")]
    pub region: Option<String>,
    /// Connect with TLS and trust the CA certificates in this PEM file [default: HOLDFAST_CA_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Client certificate with chain, PEM [default: HOLDFAST_CERT_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// Private key of that certificate, PEM [default: HOLDFAST_KEY_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Name that the server's certificate must contain, or "none" for any [default: HOLDFAST_TLS_SERVER_NAME, or
    /// server.REGION.nomad]
    #[arg(long, global = true, value_name = "NAME")]
    pub tls_server_name: Option<String>,
    /// File that contains the ACL token, or "-" to read standard input [default: HOLDFAST_TOKEN, or the profile's]
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Time limit for an answer from any of the servers
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = time::parse_duration)]
    pub timeout: Duration,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

impl Global {
    /// Returns the region of `--region`, or else the default of servers.
    pub(crate) fn region_or_default(&self) -> &str {
        self.region.as_deref().unwrap_or(super::region::DEFAULT)
    }
}

/// The commands of `holdfast`.
#[derive(Clone, Debug, PartialEq, Subcommand)]
pub(crate) enum Command {
    /// Show the servers, the leader, the nodes, and the services that are down
    #[command(after_help = "Example: holdfast status --server hf2")]
    Status {
        #[arg(long, value_name = "NAME", value_parser = server_name(), help = READS)]
        server: Option<String>,
    },
    /// Print the address of the server's web page, and open it in a browser
    #[command(after_help = "Example: holdfast ui --serve")]
    Ui(UiArgs),
    /// Show, drain and remove nodes, the machines of the fleet
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show services and the health of their instances
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Read, write and lock variables; see who changed one, and undo it
    #[command(subcommand)]
    Var(VarCommand),
    /// Read, write, export and import Consul's keys
    #[command(subcommand)]
    Kv(KvCommand),
    /// Manage tokens, policies and roles
    #[command(subcommand)]
    Acl(AclCommand),
    /// Manage namespaces
    #[command(subcommand)]
    Namespace(NamespaceCommand),
    /// Print events until interrupted, one JSON document per line
    #[command(after_help = "Example: holdfast events --topic Variable:app/config --topic Node --index -1")]
    Events(EventsArgs),
    /// Follow the log of a server or a node until interrupted
    #[command(after_help = "Example: holdfast monitor --level debug")]
    Monitor(MonitorArgs),
    /// Show the servers and their health
    #[command(subcommand)]
    Server(ServerCommand),
    /// Show and end client sessions, and look up the outcome of a write
    #[command(subcommand)]
    Session(SessionCommand),
    /// Inspect and maintain servers
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Make this machine the first server of a secure cluster
    #[command(after_help = "Example: sudo holdfast init")]
    Init(InitArgs),
    /// Make this machine a server or an agent of that cluster
    #[command(after_help = "Example: sudo holdfast join - < token.txt")]
    Join(JoinArgs),
    /// Take this machine out of its cluster for good
    #[command(after_help = "Example: sudo holdfast leave")]
    Leave(LeaveArgs),
    /// Make, list and revoke the tokens with which machines join
    #[command(after_help = "Example: holdfast join-token --agent --reusable --service 'web-*' --ttl 30d")]
    JoinToken(JoinTokenArgs),
    /// List and revoke the machines and profiles that have certificates
    #[command(subcommand, alias = "enrollment")]
    Enrolment(EnrolmentCommand),
    /// Show and replace the CA that "holdfast init" has made
    #[command(subcommand)]
    Ca(CaCommand),
    /// Make and show profiles, which hold the addresses and credentials for these commands
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Create a CA, certificates and revocation lists; calls no server
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Check a server's machine: files, disk, ports, certificates, clock, limits, peers
    #[command(after_help = "\
Exit status: 0 if no check failed, 1 if one did, 2 for wrong usage.

Example: sudo holdfast doctor || echo unhealthy")]
    Doctor(DoctorArgs),
    /// Print a shell completion script
    #[command(after_help = "Example: holdfast completion bash > /etc/bash_completion.d/holdfast")]
    Completion {
        /// Shell to print the script for
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Generate load on a server and measure its performance
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Move a cluster or a machine from Consul
    #[command(subcommand)]
    Consul(ConsulCommand),
}

impl Command {
    /// Whether the command has `--stale`.
    pub(crate) fn allows_stale(&self) -> bool {
        match self {
            Command::Var(VarCommand::Get { stale, .. } | VarCommand::List { stale, .. })
            | Command::Kv(
                KvCommand::Get { stale, .. }
                | KvCommand::List { stale, .. }
                | KvCommand::Export { stale, .. }
                | KvCommand::Sessions { stale, destroy: None, .. },
            ) => *stale,
            Command::Var(VarCommand::Exec(args)) => args.follow.stale,
            Command::Var(VarCommand::Watch(args)) => args.follow.stale,
            _ => false,
        }
    }
}

/// The subcommands of `holdfast namespace`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List namespaces
    #[command(after_help = "Example: holdfast namespace list --prefix web")]
    #[command(visible_alias = "ls")]
    List {
        /// List only namespaces whose name begins with this text
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Show one namespace
    #[command(after_help = "Example: holdfast namespace status web")]
    Status {
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Create or change a namespace
    #[command(after_help = "\
Example:
  holdfast namespace apply --description \"The web team\" \\
    --meta contact=web@example.com web")]
    Apply {
        /// Description of the namespace
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Metadata of the namespace; can be given more than once
        #[arg(long, value_name = "KEY=VALUE")]
        meta: Vec<String>,
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Remove a namespace that contains no variables
    #[command(after_help = "Example: holdfast namespace delete web")]
    #[command(visible_aliases = ["rm", "purge"])]
    Delete {
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// Arguments of `holdfast events`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct EventsArgs {
    /// Print events of this topic (Node, Service, Variable, ACLToken, ACLPolicy), optionally only for one key (such as
    /// the name of a node or service), or for a prefix that ends with "*"; can be given more than once [default: all
    /// topics]
    #[arg(long, value_name = "TOPIC[:KEY]")]
    pub topic: Vec<String>,
    /// Start at this index; 0 is the oldest event that the server holds, -1 the next new event
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    pub index: i64,
    /// Namespace of the variables and services whose events to print, or "*" for all namespaces
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
}

/// Arguments of `holdfast monitor`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct MonitorArgs {
    /// Lowest severity to print
    #[arg(long, value_name = "LEVEL", default_value = "info", value_parser = ["trace", "debug", "info", "warn", "error"])]
    pub level: String,
    /// Print the log of this node's agent instead of a server's log; takes a name, an ID or a prefix of the ID
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    pub node: String,
    /// Print the log of this server, given by name, by ID or as "leader" [default: this machine's, or the
    /// first that answers]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true, conflicts_with = "node")]
    pub server: String,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_stand_before_or_after_the_command() {
        let before = Cli::try_parse_from(["holdfast", "--address", "a:1", "--json", "status"]).unwrap();
        let after = Cli::try_parse_from(["holdfast", "status", "--address", "a:1", "--json"]).unwrap();
        assert_eq!(before, after);
        assert_eq!(before.global.timeout, Duration::from_secs(10));
    }

    #[test]
    fn wrong_usage_is_refused() {
        for line in [
            &["holdfast"][..],
            &["holdfast", "stat"],
            &["holdfast", "status", "--timeout", "5"],
            &["holdfast", "node", "status"],
            &["holdfast", "bench", "ping", "--streams", "0"],
            &["holdfast", "bench", "raw", "--streams", "2"],
            &["holdfast", "bench", "idle", "--sources", "251"],
        ] {
            assert!(Cli::try_parse_from(line).is_err(), "{line:?}");
        }
    }

    #[test]
    fn every_command_that_lists_or_removes_has_all_the_usual_names() {
        fn walk(command: &clap::Command) {
            for sub in command.get_subcommands() {
                // In `var lock list COMMAND`, the word is the path of a variable.
                let is_ambiguous = command.get_positionals().next().is_some();
                for names in [&["list", "ls"][..], &["purge", "delete", "rm"]] {
                    let is_sub =
                        |name: &&str| command.find_subcommand(name).is_some_and(|found| std::ptr::eq(found, sub));
                    let has_all = names.iter().all(is_sub);
                    assert!(has_all || is_ambiguous || !names.iter().any(is_sub), "{command} {sub}");
                }
                walk(sub);
            }
        }
        walk(&Cli::command());
        let parse = |line: &str| Cli::try_parse_from(line.split(' ')).unwrap().command;
        assert_eq!(parse("holdfast var rm a"), parse("holdfast var purge a"));
        assert!(
            matches!(parse("holdfast var lock list true"), Command::Var(VarCommand::Lock(lock)) if lock.path.is_some())
        );
    }

    #[test]
    fn every_command_shows_an_example() {
        fn walk(command: &clap::Command, path: &str) {
            let mut leaf = true;
            for sub in command.get_subcommands().filter(|sub| !["help", "bench"].contains(&sub.get_name())) {
                leaf = false;
                walk(sub, &format!("{path} {}", sub.get_name()));
            }
            let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(
                !leaf || after.contains("Example") && after.contains(path.trim_start_matches("holdfast ")),
                "{path}: {after}"
            );
        }
        walk(&Cli::command(), "holdfast");
    }

    /// Long flags and names of subcommands, of the commands that stand at the top and are wanted.
    fn defined(wanted: impl Fn(&str) -> bool) -> (BTreeSet<String>, BTreeSet<String>) {
        fn walk(command: &clap::Command, path: &str, flags: &mut BTreeSet<String>, names: &mut BTreeSet<String>) {
            flags.extend(command.get_arguments().filter_map(|arg| arg.get_long()).map(str::to_owned));
            names.insert(path.to_owned());
            for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
                walk(sub, &format!("{path} {}", sub.get_name()), flags, names);
            }
        }
        let (mut flags, mut names) = (BTreeSet::new(), BTreeSet::new());
        let mut root = Cli::command();
        root.build();
        for top in root.get_subcommands().filter(|top| top.get_name() != "help" && wanted(top.get_name())) {
            walk(top, top.get_name(), &mut flags, &mut names);
        }
        // Groups of commands do nothing by themselves, but for these.
        let all = names.clone();
        names.retain(|name| {
            matches!(name.as_str(), "operator relay" | "var lock" | "join-token")
                || !all.iter().any(|other| other.starts_with(&format!("{name} ")))
        });
        (flags, names)
    }

    /// Flags are `Fl -name`, commands `Ss name` heads in lower case.
    fn on_page(page: &str) -> (BTreeSet<String>, BTreeSet<String>) {
        let (mut flags, mut names) = (BTreeSet::new(), BTreeSet::new());
        for line in page.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            for pair in words.windows(2).filter(|pair| matches!(pair[0], "Fl" | ".Fl")) {
                flags.extend(pair[1].strip_prefix('-').map(str::to_owned));
            }
            let is_command = |heading: &&str| heading.starts_with(|first: char| first.is_ascii_lowercase());
            names.extend(line.strip_prefix(".Ss ").filter(is_command).map(str::to_owned));
        }
        (flags, names)
    }

    /// Commands with a page of their own, holdfast-NAME(1).
    const PAGES: [(&str, &str); 3] = [
        ("bench", include_str!("../../../man/holdfast-bench.1")),
        ("doctor", include_str!("../../../man/holdfast-doctor.1")),
        ("tls", include_str!("../../../man/holdfast-tls.1")),
    ];

    // R6.26
    #[test]
    fn the_manual_and_the_definition_name_the_same() {
        let (flags, names) = on_page(include_str!("../../../man/holdfast.1"));
        let (mut defined_flags, defined_names) = defined(|top| PAGES.iter().all(|(name, _)| *name != top));
        defined_flags.extend(["help", "version"].map(str::to_owned));
        assert_eq!((flags, names), (defined_flags, defined_names));
    }

    // R6.26: flags of every command may be named there as well.
    #[test]
    fn commands_with_a_page_of_their_own_have_it_whole() {
        let mut root = Cli::command();
        root.build();
        let everywhere: BTreeSet<String> =
            root.get_arguments().filter_map(|arg| arg.get_long()).map(Into::into).collect();
        for (name, page) in PAGES {
            let ((flags, names), (defined_flags, defined_names)) = (on_page(page), defined(|top| top == name));
            let own: BTreeSet<String> = defined_flags.difference(&everywhere).cloned().collect();
            let documented_flags: BTreeSet<String> = flags.difference(&everywhere).cloned().collect();
            assert_eq!((documented_flags, names), (own, defined_names), "holdfast-{name}(1)");
        }
    }
}
