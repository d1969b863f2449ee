//! The settings with which holdfast behaves as Consul does. `holdfastd agent` sets them, and all are off by default.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::Config;
pub(crate) use super::keys::ConsulTls;
use crate::base::secret::Token;

/// `cluster.admit`: the servers that may join a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Admit {
    /// Those that have the cluster's secret.
    #[default]
    Secret,
    /// Those that have the secret of `cluster.secret_file`, which is then never the cluster's own.
    File,
    /// Every server.
    All,
}

impl Admit {
    pub(super) fn of(word: Option<&str>) -> Admit {
        match word {
            Some("file") => Admit::File,
            Some("all") => Admit::All,
            _ => Admit::Secret,
        }
    }
}

/// `consul.default_policy`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DefaultPolicy {
    Deny,
    Allow,
}

impl DefaultPolicy {
    pub(super) fn of(word: Option<&str>) -> DefaultPolicy {
        if word == Some("allow") { DefaultPolicy::Allow } else { DefaultPolicy::Deny }
    }
}

/// The behaviour that only `holdfastd agent` turns on, and no key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LikeConsul {
    /// Whether the process joins only a cluster of its own datacenter, and lets every removed server return.
    pub(crate) has_consul_membership: bool,
    /// Whether this is the agent of `holdfastd agent`, which `agent/join` may tell whom to trust.
    pub(crate) is_consul_agent: bool,
    /// Whether the settings of that agent turn ACLs on.
    pub(crate) expects_acls: bool,
    /// The ports in the settings of that agent.
    pub(crate) join_ports: JoinPorts,
}

/// Consul's `ports.server`, `ports.serf_lan` and `ports.serf_wan`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JoinPorts {
    pub(crate) server: u16,
    pub(crate) gossip: u16,
    pub(crate) wan: u16,
}

impl Default for JoinPorts {
    fn default() -> JoinPorts {
        JoinPorts { server: 8300, gossip: 8301, wan: 8302 }
    }
}

impl JoinPorts {
    /// Returns the server's address that an address to join stands for. That has a gossip port: the usual one stands for
    /// the servers' port, and a server listens on any other that it has.
    pub(crate) fn server_address(self, word: &str) -> Option<String> {
        self.address(word, |ports| ports.gossip)
    }

    /// Like [`JoinPorts::server_address`], for an address of another site.
    pub(crate) fn wan_address(self, word: &str) -> Option<String> {
        self.address(word, |ports| ports.wan)
    }

    fn address(self, word: &str, gossip: fn(JoinPorts) -> u16) -> Option<String> {
        let usual = JoinPorts::default();
        let (host, port) = match (parse_ip(word), word.rsplit_once(':')) {
            (Some(IpAddr::V6(ip)), _) => (format!("[{ip}]"), gossip(self)),
            (_, Some((host, port))) => (host.to_owned(), port.parse().ok()?),
            (_, None) => (word.to_owned(), gossip(self)),
        };
        // A wildcard leads to this machine, for Consul too.
        let host = if parse_ip(&host).is_some_and(|ip| ip.is_unspecified()) { "127.0.0.1" } else { &host };
        let of_server = if gossip(self) == gossip(usual) { self.server } else { usual.server };
        let address = format!("{host}:{}", if port == gossip(usual) { of_server } else { port });
        super::check_tcp_target(&address).is_ok().then_some(address)
    }
}

/// Reads a truth value of Consul's settings and variables, as Go does.
pub(crate) fn parse_flag(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

/// Parses an IP address as Consul's settings may have it.
pub(crate) fn parse_ip(text: &str) -> Option<IpAddr> {
    text.trim().trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

impl ConsulTls {
    pub(crate) const KEYS: [&str; 3] = ["consul.cert_file", "consul.key_file", "consul.client_ca_file"];

    /// Returns each key that is set, with its file.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let files = [&self.cert_file, &self.key_file, &self.client_ca_file];
        ConsulTls::KEYS.into_iter().zip(files).filter_map(|(key, file)| Some((key, file.as_deref()?)))
    }
}

/// Secrets from Consul's settings, each of which stands in for the file of a key that is not set. They are not
/// written to disk, except for a gossip key that Consul had stored itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GivenSecrets {
    /// For `cluster.secret_file`.
    pub(crate) cluster: Token,
    /// For `acl.initial_token_file`.
    pub(crate) initial: Token,
    /// For `consul.token_file`.
    pub(crate) consul: Token,
    /// For `dns.token_file`.
    pub(crate) dns: Token,
    /// For `node.token_file`.
    pub(crate) node: Token,
    /// For that key too, if there is neither that token nor a default one.
    pub(crate) agent: Token,
    /// The token that may make the agent join and leave while no server can check one.
    pub(crate) recovery: Token,
}

/// The Consul agent whose data directory `holdfastd agent` has been given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FormerAgent {
    pub(crate) data_dir: PathBuf,
    /// Whether Consul would load the tokens that were set through its API.
    pub(crate) persists_tokens: bool,
    /// Whether Consul would prefer its stored gossip keys to `encrypt`.
    pub(crate) persists_gossip_keys: bool,
}

/// The configuration that Consul's command line names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsulSources {
    /// Each `-config-file` and `-config-dir`, in their order.
    pub(crate) paths: Vec<PathBuf>,
    /// Whether files are read whatever their names end with, as after `-config-format`.
    pub(crate) reads_any_name: bool,
    /// Each `-hcl`, which may contain secrets.
    pub(crate) texts: Vec<Token>,
}

/// The warning about `consul.open` without ACLs.
pub(crate) const OPEN: &str =
    "the cluster is open: it has no ACLs, so whoever reaches its ports may read and change everything";

impl Config {
    /// Whether `consul.default_policy` allows what no rule of Consul's policies covers.
    pub(crate) fn allows_by_default(&self) -> bool {
        self.default_policy == DefaultPolicy::Allow
    }

    /// Whether an administrator's snapshot has its keys unencrypted, as under `holdfastd agent`.
    pub(crate) fn gives_open_snapshots(&self) -> bool {
        self.is_half
    }

    /// Returns a warning for each door that these keys open on a server.
    pub(super) fn open_doors(&self) -> impl Iterator<Item = String> {
        let needs_certificate = self.verify_tls_names && self.like_consul.has_consul_membership;
        let doors = [
            (self.is_open && !self.acl_enabled, OPEN),
            (
                self.allows_by_default() && self.acl_enabled,
                "the default policy is allow: callers without a token may read and change keys, sessions and services",
            ),
            (
                self.admit == Admit::All && !needs_certificate,
                "servers are admitted without a secret: whoever reaches the RPC port may join, and read everything",
            ),
            (
                self.admit == Admit::File && !needs_certificate,
                "the key in Consul's encrypt, or in cluster.secret_file, admits servers: its holders can read everything",
            ),
        ];
        let is_server = self.relay.is_none();
        doors.into_iter().filter(move |(is_open, _)| *is_open && is_server).map(|(_, text)| text.to_owned())
    }
}
