//! The commands that create a cluster with its own CA, join it and manage it.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use crate::api::site::names::check_name;
use crate::base::host::{Host, not_an_address, split_address};
use crate::base::time;

/// Maximum length of the prefix of a tree, which is that of a variable's path.
const PREFIX_BYTES_MAX: usize = 128;

/// Checks a server's address.
fn parse_address(text: &str) -> Result<String, String> {
    split_address(text).map_err(|why| not_an_address(text, &why))?;
    Host::parse_with_port(text).map(|_| text.to_owned()).ok_or_else(|| not_an_address(text, "the host is wrong"))
}

fn parse_datacenter(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

/// Checks the prefix of a tree of variables. An empty part is refused, since `"$TEAM/"` would grant all variables if the
/// shell's variable were unset.
pub(super) fn parse_prefix(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_~/".contains(&byte);
    let has_empty_part = text.strip_suffix('/').unwrap_or(text).split('/').any(str::is_empty);
    if text == "*" || (text.len() <= PREFIX_BYTES_MAX && !has_empty_part && text.bytes().all(is_allowed)) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "a prefix has 1 to {PREFIX_BYTES_MAX} letters, digits and - _ ~ /, and no empty part; write app/ for the \
         variables below app, or '*' alone for all"
    ))
}

/// The flags that grant access to variables without a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct PrefixArgs {
    /// Allow reading the variables below this path; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix)]
    pub read: Vec<String>,
    /// Also allow writing, deleting, locks, history and undo; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix)]
    pub write: Vec<String>,
}

/// The flags that describe this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct MachineArgs {
    /// Keep all files in this directory; needs neither root nor systemd
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Name of this machine in the cluster [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Address at which the others reach this server
    ///
    /// HTTP uses the port below. An agent takes a loopback address to listen on [default: that of the default route,
    /// and port 4647]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub advertise: Option<String>,
    /// Set this server's data aside, and start anew
    #[arg(long)]
    pub reset: bool,
}

/// Arguments of `holdfast leave`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct LeaveArgs {
    /// The directory that was given to "init" or "join"
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Do not ask, even if profiles end or the other servers can then survive no failure
    #[arg(long)]
    pub yes: bool,
}

/// Arguments of `holdfast init`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct InitArgs {
    /// The machine.
    #[command(flatten)]
    pub machine: MachineArgs,
    /// Name of this site, which joining machines inherit [default: dc1]
    ///
    /// Sites that are to be linked need different names. A rebuild keeps the name that its snapshot shows
    #[arg(long, value_name = "NAME", value_parser = parse_datacenter)]
    pub datacenter: Option<String>,
    /// Lifetime of the certificates that the cluster issues [default: 90d]
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub certificate_lifetime: Option<Duration>,
    /// Rebuild a lost cluster from this snapshot
    #[arg(long, value_name = "SNAPSHOT")]
    pub restore: Option<PathBuf>,
    /// File with the snapshot's recovery key, or a copy of the key ring
    #[arg(long, value_name = "FILE", requires = "restore")]
    pub keyring: Option<PathBuf>,
    /// File with the key that encrypts that key ring
    #[arg(long, value_name = "FILE", requires = "keyring")]
    pub wrapping_key: Option<PathBuf>,
    /// Rebuild although a server of the snapshot's cluster still answers
    #[arg(long, requires = "restore")]
    pub force: bool,
    /// Rebuild although the key ring lacks keys other than the CA's
    #[arg(long, requires = "restore")]
    pub lost_keys: bool,
    /// Shut out a machine or profile that was revoked after the snapshot; can be repeated
    #[arg(long, value_name = "NAME", requires = "restore")]
    pub revoke: Vec<String>,
}

/// Arguments of `holdfast join`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct JoinArgs {
    /// The machine.
    #[command(flatten)]
    pub machine: MachineArgs,
    /// Address of a server, if the known ones have changed; can be repeated
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub peer: Vec<String>,
    /// Time limit for each step that waits [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub wait: Option<Duration>,
    /// Make names such as web.service.consul work for every program
    ///
    /// This sets up systemd-resolved or dnsmasq to ask the agent
    #[arg(long)]
    pub resolver: bool,
    /// Take the place of the Consul agent whose files are in this directory: its services, names and ports
    #[arg(long, value_name = "DIR")]
    pub from_consul: Option<PathBuf>,
    /// Leave Consul's ports alone, so that both agents can run; repeat the command without this to take them
    #[arg(long, requires = "from_consul")]
    pub side_by_side: bool,
    /// Join although a restriction of Consul's on who may call is lost; "holdfast consul check" lists them
    #[arg(long, requires = "from_consul")]
    pub accept_lost_protections: bool,
    /// Treat callers of Consul's API in these networks as local programs
    ///
    /// Use it for the machine's containers
    #[arg(long, value_name = "NETWORK", value_delimiter = ',', requires = "from_consul")]
    pub local_networks: Vec<String>,
    /// The join token, a file that contains it, or "-" for standard input; an enrolled machine needs none
    #[arg(value_name = "TOKEN")]
    pub token: Option<String>,
}

/// Arguments of `holdfast join-token`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true, group = ArgGroup::new("kind").required(true))]
#[command(group = ArgGroup::new("trees").args(["read", "write"]).multiple(true).conflicts_with("server"))]
pub(crate) struct JoinTokenArgs {
    /// Make a token for one server
    #[arg(long, group = "kind")]
    pub server: bool,
    /// Make a token for an agent
    #[arg(long, group = "kind")]
    pub agent: bool,
    /// Let any number of agents use the token, as machine images need
    #[arg(long, conflicts_with = "server")]
    pub reusable: bool,
    /// Namespace of the services, --read and --write [default: default]
    #[arg(long, value_name = "NAME", conflicts_with = "server")]
    pub namespace: Option<String>,
    /// A service that the agent may publish; can be repeated [default: all]
    ///
    /// "*" is a wildcard
    #[arg(long, value_name = "PATTERN", conflicts_with = "server")]
    pub service: Vec<String>,
    /// The variables of root and the group holdfast-access on the agent's machine.
    #[command(flatten)]
    pub prefixes: PrefixArgs,
    /// A policy for root and the group holdfast-access; can be repeated
    ///
    /// The policy applies on the agent's machine, as --role, --read and --write do
    #[arg(long, value_name = "NAME", conflicts_with = "server")]
    pub policy: Vec<String>,
    /// A role for root and the group holdfast-access; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "server")]
    pub role: Vec<String>,
    /// Let local programs without a token use Consul's keys and sessions
    ///
    /// They get no variables
    #[arg(long, conflicts_with = "server")]
    pub consul_keys: bool,
    /// Revoke each agent once it has been silent for heartbeat.purge_after
    #[arg(long, conflicts_with = "server")]
    pub ephemeral: bool,
    /// Time after which the token is refused [default: 24h]
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub ttl: Option<Duration>,
    /// Address of the servers behind NAT or a load balancer; can be repeated
    ///
    /// Without it, the machine uses the advertised addresses
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub fixed_address: Vec<String>,
    /// The subcommand, if no token is to be made.
    #[command(subcommand)]
    pub command: Option<JoinTokenCommand>,
}

/// The subcommands of `holdfast join-token`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum JoinTokenCommand {
    /// List the join tokens
    #[command(visible_alias = "ls", after_help = "Example: holdfast join-token list")]
    List,
    /// Refuse a join token from now on; the machines that have used it stay
    #[command(after_help = "Example: holdfast join-token revoke 3f9a1c0e")]
    Revoke {
        /// The token's ID, the start of that, or the token itself
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// The subcommands of `holdfast enrolment`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum EnrolmentCommand {
    /// List the enrolled servers, agents and profiles
    ///
    /// The status no-token means that the holder's ACL token was deleted.
    #[command(visible_alias = "ls", after_help = "Example: holdfast enrolment list")]
    List,
    /// Shut out a machine, a profile or several agents at once
    ///
    /// Its ACL token and an agent's node are removed too. A server is first removed from the cluster, and the profiles
    /// that were made on it end.
    #[command(after_help = "Example: holdfast enrolment revoke web3")]
    Revoke {
        /// Its ID, the start of that, or a name, which stands for all that have it; server:NAME, agent:NAME and
        /// profile:NAME select one role
        #[arg(value_name = "NAME", default_value = "", hide_default_value = true)]
        #[arg(required_unless_present_any = ["join_token", "unseen"], conflicts_with_all = ["join_token", "unseen"])]
        name: String,
        /// The options that select several agents.
        #[command(flatten)]
        agents: RevokedAgents,
    },
    /// Replace the permissions of machines
    ///
    /// For a machine that has never had permissions, the command prints a "holdfast join" to run there.
    #[command(after_help = "Example: holdfast enrolment grant --read app/ --write jobs/ web3")]
    Grant(GrantArgs),
}

/// The arguments of `holdfast enrolment revoke` that select several agents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct RevokedAgents {
    /// Further names or IDs; several names select only agents
    #[arg(value_name = "AGENT")]
    pub more: Vec<String>,
    /// Select the agents of this join token
    #[arg(long, value_name = "ID")]
    pub join_token: Option<String>,
    /// Select the agents that have not been heard for this time
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub unseen: Option<Duration>,
    /// Revoke the selected agents, or a server with its profiles, without asking
    #[arg(long)]
    pub yes: bool,
}

/// Arguments of `holdfast enrolment grant`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(group = ArgGroup::new("permissions").args(["read", "write"]).required(true).multiple(true))]
#[command(group = ArgGroup::new("trees").args(["read", "write"]).multiple(true))]
pub(crate) struct GrantArgs {
    /// The variables of the machines.
    #[command(flatten)]
    pub prefixes: PrefixArgs,
    /// Namespace of --read and --write [default: default]
    #[arg(long, value_name = "NAME", requires = "trees")]
    pub namespace: Option<String>,
    /// A policy of the machines; can be given more than once
    #[arg(long, value_name = "NAME", group = "permissions")]
    pub policy: Vec<String>,
    /// An ACL role of the machines; can be given more than once
    #[arg(long, value_name = "NAME", group = "permissions")]
    pub role: Vec<String>,
    /// Take all permissions away
    #[arg(long, group = "permissions", conflicts_with_all = ["policy", "role", "read", "write"])]
    pub none: bool,
    /// Change all machines of this join token, also those that join later
    #[arg(long, value_name = "ID", conflicts_with = "agents")]
    pub join_token: Option<String>,
    /// The names or IDs of the machines' agents
    #[arg(value_name = "AGENT", required_unless_present = "join_token")]
    pub agents: Vec<String>,
}

/// The subcommands of `holdfast ca`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum CaCommand {
    /// Print the certificates of the trusted CAs, for browsers and other HTTPS clients
    #[command(after_help = "Example: holdfast ca show > holdfast-ca.pem")]
    Show,
    /// Replace the CA; machines and profiles follow by themselves
    ///
    /// --compromised also revokes all join tokens, ends the links to other sites, and names the machines and profiles
    /// that did not follow. If your profile no longer works, run it as root on a server.
    #[command(after_help = "Example: holdfast ca rotate")]
    Rotate {
        /// Stop trusting the old CA as soon as the running machines have followed; the others must join again.
        /// Works without the old CA's key
        #[arg(long)]
        compromised: bool,
        /// Stop trusting it although some running machines have not followed
        #[arg(long, requires = "compromised")]
        force: bool,
        /// Lifetime of certificates from now on [default: unchanged]
        #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
        certificate_lifetime: Option<Duration>,
        /// Act with the key of the server that was set up in this directory, as when the profile no longer works
        #[arg(long, value_name = "DIR", requires = "compromised")]
        dir: Option<PathBuf>,
    },
}

/// The subcommands of `holdfast profile`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Make an administrator's profile for the caller, as root on a server
    ///
    /// The profile ends with that server's enrolment. An earlier profile is kept under a numbered name.
    #[command(after_help = "Example: sudo holdfast profile admin")]
    Admin {
        /// The directory that the server was set up in
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Make a profile for a colleague or a job
    #[command(after_help = "Example: holdfast profile create --write shop/ --out ann.json ann")]
    #[command(group = ArgGroup::new("permissions").args(["read", "write"]).required(true).multiple(true))]
    #[command(group = ArgGroup::new("trees").args(["read", "write"]).multiple(true))]
    Create {
        /// The variables of its token.
        #[command(flatten)]
        prefixes: PrefixArgs,
        /// Namespace of --read and --write [default: default]
        #[arg(long, value_name = "NAME", requires = "trees")]
        namespace: Option<String>,
        /// A policy of its token; can be given more than once
        #[arg(long, value_name = "NAME", group = "permissions")]
        policy: Vec<String>,
        /// Give it a management token
        #[arg(long, group = "permissions", conflicts_with_all = ["policy", "read_only", "read", "write"])]
        admin: bool,
        /// Let it see nodes, services, health and the names of variables, but no value
        #[arg(long, group = "permissions", conflicts_with_all = ["policy", "write"])]
        read_only: bool,
        /// Time after which it ends [default: never]
        #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
        ttl: Option<Duration>,
        /// The file to create
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Address at which it reaches the servers, as behind NAT or a load balancer, and which is never replaced; can
        /// be given more than once [default: the advertised addresses]
        #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
        fixed_address: Vec<String>,
        /// Name of the profile
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Show the profile in use, without its secrets
    #[command(after_help = "Example: holdfast profile show")]
    Show {
        /// Print only the secret of its token, for the web page and other HTTPS clients
        #[arg(long)]
        token: bool,
    },
    /// Give the profile in use new addresses, after all servers have moved
    ///
    /// One server is enough, since the profile learns the others. The file changes only if the cluster answers.
    #[command(after_help = "Example: holdfast profile set-servers 10.0.1.1:4647")]
    SetServers {
        /// The RPC addresses of one or more servers
        #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',', value_parser = parse_address)]
        servers: Vec<String>,
    },
    /// Get a new certificate and the servers' addresses for the profile in use, and store them
    ///
    /// The exit status is 3 if another attempt may succeed, and 1 if the profile is revoked.
    #[command(after_help = "Example: holdfast profile renew")]
    Renew,
}
