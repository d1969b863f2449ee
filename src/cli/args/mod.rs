//! The definition of every command and flag of `holdfast`, with defaults and help.
//!
//! `--help` shows the first paragraph of a command's comment. `holdfast help COMMAND` and holdfast(1), which is
//! generated from this definition, show all of it.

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
mod site;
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
pub(crate) use self::site::{GrantAdditions, SiteCommand, SiteGrantArgs};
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
    /// Region or linked site that the request is for [default: that of the server; "global" for new certificates]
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
    /// Show the servers, the leader, the nodes, the linked sites, and the services that are down
    ///
    /// The exit status is 1 if the server refuses a part of the status. Services and sites never affect it.
    #[command(after_help = "Example: holdfast status --server hf2")]
    Status {
        #[arg(long, value_name = "NAME", value_parser = server_name(), help = READS)]
        server: Option<String>,
    },
    /// Print the address of the server's web page, and open it in a browser
    ///
    /// With ACLs, the address signs one tab in, once and within ten minutes. --serve cannot reach servers that set
    /// tls.verify_https_client.
    #[command(after_help = "Example: holdfast ui --serve")]
    Ui(UiArgs),
    /// Show, drain and remove nodes, the machines of the fleet
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show services and the health of their instances
    ///
    /// A healthy instance has the status passing or warning. An unhealthy one is failing, maintenance, node-down,
    /// unconfirmed or draining.
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Read, write and lock variables; see who changed one, and undo it
    ///
    /// A path has 1 to 128 ASCII letters, digits and any of -_~/. There are no directories: app and app/db are
    /// independent. The top-level name nomad is reserved, except for nomad/jobs, nomad/sentinel and
    /// nomad/job-templates.
    ///
    /// --out replaces a file completely or not at all. An existing file keeps its owner and mode, but one that
    /// everybody can read needs --mode.
    ///
    /// "var lock", "var exec --watch" and "var watch" run their command without a shell, in its own process group, and
    /// forward HUP, INT, QUIT, TERM, USR1 and USR2 to it. The group dies with holdfast. Write sudo before holdfast,
    /// which cannot end another user's command. The profile, the token file and the TLS files are read again when they
    /// change.
    #[command(subcommand)]
    Var(VarCommand),
    /// Read, write, export and import Consul's keys
    ///
    /// The flags also work as "consul kv" spells them, such as -modify-index. At a terminal, the commands drop a key's
    /// leading slash, and ask before they delete a prefix, disturb a held key or import over other values.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Manage tokens, policies and roles
    ///
    /// An update keeps what you do not name, and --policy and --role replace the whole list. The commands list, show
    /// and delete Consul's tokens too.
    #[command(subcommand)]
    Acl(AclCommand),
    /// Manage namespaces
    #[command(subcommand)]
    Namespace(NamespaceCommand),
    /// Print events until interrupted, one JSON document per line
    ///
    /// If the server no longer holds some of the events, it sends a Gap document. With a profile, the command continues
    /// at any server, and exits only if it reaches none for a minute. Otherwise run it again with --index set to the
    /// last Index plus 1.
    #[command(after_help = "Example: holdfast events --topic Variable:app/config --topic Node --index -1")]
    Events(EventsArgs),
    /// Follow the log of a server or a node until interrupted
    #[command(after_help = "Example: holdfast monitor --level debug")]
    Monitor(MonitorArgs),
    /// Show the servers and their health
    #[command(subcommand)]
    Server(ServerCommand),
    /// Link this cluster to other sites, and grant them access
    ///
    /// A site's name is its servers' datacenter. The commands var, kv, service and node take that name in --region.
    /// Changing a link needs a management token, and listing the links operator:read. See holdfast-sites(7).
    #[command(subcommand)]
    Site(SiteCommand),
    /// Show and end client sessions, and look up the outcome of a write
    #[command(subcommand)]
    Session(SessionCommand),
    /// Inspect and maintain servers
    ///
    /// "drain" and "reload" never guess their server: they exit with status 2 unless --server, a single address, this
    /// machine's server or a cluster of one decides.
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Make this machine the first server of a secure cluster
    ///
    /// The cluster has TLS, ACLs, an audit log and daily backups. The command stores an administrator's profile, and
    /// prints join tokens that last 24 hours. Certificates can last from 5s to 366d.
    ///
    /// "init" and "join" can be repeated, and never overwrite data or an edited configuration. In JSON, the field
    /// "changed" says whether they changed files or started the unit.
    ///
    /// A server's files are /etc/holdfast/holdfastd.toml, /var/lib/holdfast and /var/lib/holdfast-enrolment; under
    /// --dir, they are holdfastd.toml, data and enrolment. --reset moves the data into a subdirectory set-aside-*.
    #[command(after_help = "Example: sudo holdfast init")]
    Init(InitArgs),
    /// Make this machine a server or an agent of that cluster
    ///
    /// Other users can see arguments, so pass the token in a file or on standard input. On an enrolled machine, the
    /// command repairs the servers' addresses, a deleted ACL token and a missing machine profile.
    ///
    /// An agent's files are /etc/holdfast/relay.toml, /etc/holdfast/services.d and /var/lib/holdfast-relay; under
    /// --dir, they are relay.toml, services.d and agent.
    ///
    /// An agent listens on loopback: 4647 for RPC, 4646 for HTTP, 4650 for Consul's API and 4653 for DNS. A port in
    /// --advertise moves all four. A default port that is taken is raised in steps of 1000.
    ///
    /// A new agent takes the name of one that joined with the same token, once that has been silent for 45 seconds.
    #[command(after_help = "Example: sudo holdfast join - < token.txt")]
    Join(JoinArgs),
    /// Take this machine out of its cluster for good
    ///
    /// The command needs root or --dir, revokes the machine's enrolments, disables its units and deletes no file. A
    /// server cannot leave if the running ones would lose their majority.
    #[command(after_help = "Example: sudo holdfast leave")]
    Leave(LeaveArgs),
    /// Make, list and revoke the tokens with which machines join
    ///
    /// A token lasts at most ten years, and gives at most 64 policies and roles. Protect a token for a server like a
    /// management token.
    #[command(after_help = "Example: holdfast join-token --agent --reusable --service 'web-*' --ttl 30d")]
    JoinToken(JoinTokenArgs),
    /// List and revoke the machines and profiles that have certificates
    #[command(subcommand, alias = "enrollment")]
    Enrolment(EnrolmentCommand),
    /// Show and replace the CA that "holdfast init" has made
    #[command(subcommand)]
    Ca(CaCommand),
    /// Make and show profiles, which hold the addresses and credentials for these commands
    ///
    /// Commands use the profile in HOLDFAST_PROFILE, or else holdfast/profile.json in XDG_CONFIG_HOME or ~/.config, and
    /// renew its certificate and addresses. HOLDFAST_PROFILE may also hold the content, plain or in base64. An address
    /// or any TLS setting turns the whole profile off, whereas a token replaces only its token.
    ///
    /// Without a profile of their own, root and the group holdfast-access use the machine profile,
    /// /var/lib/holdfast-access/profile.json. After "join --dir", it is access/profile.json there.
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Create a CA, certificates and revocation lists; calls no server
    ///
    /// Keys are ECDSA on P-256. The CA's key may be in PKCS#8, SEC1 or PKCS#1 form, so Nomad's CA works too. Every
    /// certificate is also valid for localhost, 127.0.0.1 and ::1. See holdfast-setups(7).
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Check a machine: files, disk, ports, certificates, clock, limits, peers
    ///
    /// The command also checks a relay or an agent, running or not, and says how to fix what it finds. Run it as root.
    /// The verdicts are ok, note, warn and fail, in colour unless NO_COLOR is set. In JSON, each item of "checks" has
    /// group, verdict, what, detail and hint.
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
    ///
    /// Prefer a test cluster: most benchmarks create variables, or nodes with predictable secrets. They need a
    /// management token, and with TLS an agent's certificate to register nodes. Connections are spread over all
    /// addresses. Restart the server before you measure its memory. holdfast-performance(7) has figures.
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
}
