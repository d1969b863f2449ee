//! Parses and validates the configuration. An error names the file, the line and the key, and suggests the nearest
//! known key for an unknown one.
//!
//! Never opens a file: `edge` checks whether paths exist.
//!
//! # Adding a key
//!
//! 1. Add a row to [`keys::KEYS`].
//! 2. Add a field to [`Config`], read it in `assembly.rs`, and show it in `json.rs`.
//! 3. If the server state machine uses it, add a field to the server's `Settings` and to `Settings::from_config`. A
//!    handler sees settings only through `ServerInfo` or its `Quotas`.
//! 4. Document it in `man/holdfastd.toml.5` and `packaging/holdfastd.toml`.
//!
//! Leaving out step 1, 2 or 4 fails to compile or fails a test; the key's effect needs a test of its own. A change of
//! the key takes effect after a restart, unless `Reloader::take` passes it on; if not, name it in `restart.rs`. A key
//! that must be equal on all servers also belongs in `server/peers/rules.rs`.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

mod assembly;
mod assignment;
mod check;
pub(crate) mod consul;
pub(crate) mod https;
mod json;
pub(crate) mod keys;
mod listeners;
pub(crate) mod node;
mod placeholder;
mod reader;
mod relay;
mod restart;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use self::assembly::path_text;
use self::assembly::{assemble, is_relay};
use crate::base::host::TrustedOrigin;
use crate::base::network::Network;
use crate::base::service::recursion::RecursionOptions;
use crate::base::service::zone::ZoneOptions;
pub use assignment::Assignment;
pub(crate) use check::LISTENS_MAX;
pub(crate) use consul::{Admit, LikeConsul};
use node::NodeConfig;
use reader::Reader;
pub(crate) use reader::enrolment;
pub(crate) use reader::node::http_options::{check_headers, tls_server_name};
pub(crate) use reader::node::{check_command, check_tcp_target};

/// Upper bound of `variables.max_size`, in bytes.
pub(crate) const VARIABLE_BYTES_MAX: usize = 512 * 1024;
/// Upper bound of `consul.max_value_size`, in bytes.
pub(crate) const CONSUL_VALUE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The validated configuration, with defaults filled in.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// `name`; default: the host name, which the caller hands in.
    pub name: String,
    /// `region`
    pub region: String,
    /// `datacenter`
    pub datacenter: String,
    /// `data_dir`; `None` only with `--dev`.
    pub data_dir: Option<PathBuf>,
    /// `role` and `[relay]`; `None` for a server.
    pub relay: Option<RelayConfig>,
    /// `[node]`
    pub(crate) node: NodeConfig,
    /// `listen.rpc`
    pub listen_rpc: SocketAddr,
    /// `listen.http`
    pub listen_http: SocketAddr,
    /// `listen.join`
    pub(crate) listen_join: Option<SocketAddr>,
    /// The keys that `holdfastd agent` turns on.
    pub(crate) like_consul: LikeConsul,
    /// `acl.initial_token_file`
    pub(crate) initial_token_file: Option<PathBuf>,
    /// The secrets of `holdfastd agent`.
    pub(crate) given: consul::GivenSecrets,
    /// Whether the process also runs an agent, if this is a server, or a server, if this is an agent.
    pub(crate) is_half: bool,
    /// On such an agent, the server's advertised address and the one at which it listens.
    pub(crate) own_server: Option<(String, SocketAddr)>,
    /// The first address of `listen.consul`; `None`: there is no such listener.
    pub listen_consul: Option<SocketAddr>,
    /// The other addresses of `listen.consul`.
    pub(crate) more_consul: Vec<SocketAddr>,
    /// `listen.consul_https`
    pub(crate) listen_consul_https: Vec<SocketAddr>,
    /// `consul.cert_file`, `consul.key_file` and `consul.client_ca_file`
    pub(crate) consul_tls: consul::ConsulTls,
    /// The first address of `listen.dns`.
    pub listen_dns: Option<SocketAddr>,
    /// The other addresses of `listen.dns`.
    pub(crate) more_dns: Vec<SocketAddr>,
    /// `consul.local_networks`
    pub(crate) local_networks: Vec<Network>,
    /// `dns.domain`, `dns.ttl`, `dns.truncate` and `dns.only_passing`
    pub(crate) zone: ZoneOptions,
    /// `dns.recursors`, `dns.recursor_timeout` and `dns.forward_for`
    pub recursion: RecursionOptions,
    /// `dns.token_file`
    pub dns_token_file: Option<PathBuf>,
    /// `consul.token_file`
    pub consul_token_file: Option<PathBuf>,
    /// `listen.unix`
    pub listen_unix: Option<PathBuf>,
    /// `listen.proxy_protocol_from`
    pub proxy_protocol_from: Vec<Network>,
    /// `listen.http_origins`
    pub http_origins: Vec<TrustedOrigin>,
    /// `listen.ui`
    pub ui: bool,
    /// `advertise.rpc`; `None`: the address of the listener.
    pub advertise_rpc: Option<String>,
    /// `advertise.http`
    pub advertise_http: Option<String>,
    /// `cluster.engine` and `[cluster.postgres]`; `None` for the engine raft.
    pub postgres: Option<PostgresConfig>,
    /// `cluster.bootstrap_expect`
    pub bootstrap_expect: u64,
    /// `cluster.join`
    pub join: Vec<String>,
    /// `cluster.secret_file`; `None`: the credential `cluster.secret`, if the unit has one.
    pub secret_file: Option<PathBuf>,
    /// `cluster.wrapping_key_file`; `None`: the credential `cluster.wrapping_key`, if the unit has one.
    pub wrapping_key_file: Option<PathBuf>,
    /// `cluster.election_timeout`
    pub election_timeout: Duration,
    /// `cluster.dead_server_after`; zero: never.
    pub dead_server_after: Duration,
    /// `cluster.stalled_sync`
    pub stalled_sync: Duration,
    /// `cluster.min_free_space`, bytes; 0: no floor.
    pub min_free_bytes: u64,
    /// `cluster.digest_entries`; 0: never.
    pub digest_entries: u64,
    /// `[regions]`: names and addresses, in the order of the names.
    pub regions: Vec<(String, Vec<String>)>,
    /// `rpc.hold_timeout`
    pub hold_timeout: Duration,
    /// `rpc.max_query_time`
    pub max_query_time: Duration,
    /// `rpc.default_query_time`
    pub default_query_time: Duration,
    /// `rpc.handshake_timeout`; zero: none.
    pub handshake_timeout: Duration,
    /// `rpc.handler_threads`: for one client at once; 0: one a core.
    pub handler_threads: usize,
    /// `rpc.max_message`, bytes.
    pub max_message_bytes: usize,
    /// `rpc.drain_timeout`
    pub drain_timeout: Duration,
    /// `rpc.pool_idle_timeout`
    pub pool_idle_timeout: Duration,
    /// `variables.max_size`, bytes.
    pub variables_max_size_bytes: usize,
    /// `variables.history_versions`; 0 turns the history off.
    pub history_versions: u64,
    /// `variables.history_time`; zero turns the history off.
    pub history_time: Duration,
    /// `locks.min_ttl`
    pub locks_min_ttl: Duration,
    /// `consul.namespace`
    pub consul_namespace: String,
    /// `consul.max_value_size`
    pub consul_max_value_bytes: usize,
    /// `events.buffer`, bytes.
    pub events_buffer_bytes: usize,
    /// `limits.rpc_max_conns_per_client`; 0: no limit.
    pub rpc_max_conns_per_client: usize,
    /// `limits.http_max_conns_per_client`; 0: no limit.
    pub http_max_conns_per_client: usize,
    /// `limits.consul_max_conns_per_client`; 0: no limit.
    pub consul_max_conns_per_client: usize,
    /// `limits.variables_per_namespace`; 0: no limit.
    pub variables_per_namespace: u64,
    /// `limits.variable_bytes_per_namespace`; 0: no limit.
    pub variable_bytes_per_namespace: u64,
    /// `limits.new_nodes_per_client`; 0: no limit.
    pub new_nodes_per_client: u64,
    /// `limits.memory`, bytes; 0: the system's limit.
    pub memory_bytes: usize,
    /// `[tls]`
    pub tls: TlsConfig,
    /// `acl.enabled`
    pub acl_enabled: bool,
    /// `acl.max_token_ttl`
    pub max_token_ttl: Duration,
    /// `heartbeat.unlist_after`
    pub heartbeat_unlist_after: Duration,
    /// `heartbeat.keep_for`
    pub heartbeat_keep_for: Duration,
    /// `heartbeat.min_ttl`
    pub heartbeat_min_ttl: Duration,
    /// `heartbeat.grace`
    pub heartbeat_grace: Duration,
    /// `heartbeat.max_per_second`
    pub heartbeat_max_per_second: f64,
    /// `heartbeat.failover_ttl`
    pub heartbeat_failover_ttl: Duration,
    /// `heartbeat.purge_after`; zero if nodes are never purged.
    pub heartbeat_purge_after: Duration,
    /// `telemetry.prometheus`
    pub prometheus: bool,
    /// `audit.file`; `None`: no audit log.
    pub audit_file: Option<PathBuf>,
    /// `audit.enforce`
    pub(crate) enforces_audit: bool,
    /// `audit.rotate`
    pub(crate) rotates_audit: bool,
    /// `backup.every`; zero: never.
    pub backup_every: Duration,
    /// `backup.keep`
    pub backup_keep: usize,
    /// `backup.dir`; `None`: a folder in the data folder.
    pub backup_dir: Option<PathBuf>,
    /// `--log`; `None`: RUST_LOG, or `info`.
    pub log_filter: Option<String>,
    /// `--dev`
    pub dev: bool,
    /// A warning for each key whose value contains a placeholder, such as `${STATE}`.
    pub(crate) placeholders: Vec<String>,
}

/// `[cluster.postgres]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresConfig {
    /// `cluster.postgres.url`; `None`: the credential `postgres.url`.
    pub(crate) url: Option<Url>,
    /// `cluster.postgres.schema`
    pub(crate) schema: String,
    /// `cluster.postgres.lease_duration`
    pub(crate) lease_duration: Duration,
    /// `cluster.postgres.lease_refresh`
    pub(crate) lease_refresh: Duration,
}

/// A database URL, which may contain a password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Url(pub String);

impl fmt::Debug for Url {
    /// Hides the URL.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Url")
    }
}

/// `[relay]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayConfig {
    /// `relay.servers`
    pub servers: Vec<String>,
    /// `relay.token_file`
    pub(crate) token_file: Option<PathBuf>,
    /// `relay.proxy_protocol`
    pub(crate) proxy_protocol: bool,
    /// `relay.migrate`
    pub(crate) migrate: bool,
    /// `relay.transfer_timeout`
    pub(crate) transfer_timeout: Duration,
    /// `relay.replay_buffer`, bytes.
    pub(crate) replay_bytes: usize,
    /// `relay.stale_lookups`
    pub(crate) stale_lookups: bool,
}

/// `[tls]`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// `tls.rpc`
    pub rpc: bool,
    /// `tls.http`
    pub http: bool,
    /// Whether a relay dials servers with TLS, whatever its own listeners use: true if `tls.ca_file` is set.
    pub(crate) dials: bool,
    /// `tls.ca_file`
    pub(crate) ca_file: Option<PathBuf>,
    /// `tls.cert_file`
    pub(crate) cert_file: Option<PathBuf>,
    /// `tls.key_file`
    pub(crate) key_file: Option<PathBuf>,
    /// `tls.verify_server_hostname`
    pub(crate) verify_server_hostname: bool,
    /// `tls.rpc_upgrade_mode`
    pub(crate) rpc_upgrade_mode: bool,
    /// `tls.crl_file`
    pub(crate) crl_file: Option<PathBuf>,
    /// `tls.verify_https_client`
    pub(crate) verify_https_client: bool,
    /// `tls.trusted_relays`
    pub(crate) trusted_relays: Vec<String>,
    /// `tls.http_names`, `tls.http_cert_file` and `tls.http_key_file`
    pub(crate) https: https::HttpsConfig,
    /// `relay.cert_file`, which is reloaded with the other TLS files.
    pub(crate) relay_cert_file: Option<PathBuf>,
    /// `relay.key_file`
    pub(crate) relay_key_file: Option<PathBuf>,
    /// `enrolment.dir`
    pub enrolment_dir: Option<PathBuf>,
}

/// Command-line options that override the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// `--name`
    pub name: Option<String>,
    /// `--region`
    pub region: Option<String>,
    /// `--data-dir`
    pub data_dir: Option<PathBuf>,
    /// `--rpc`
    pub rpc: Option<String>,
    /// `--http`
    pub http: Option<String>,
    /// `--log`
    pub log: Option<String>,
    /// `--dev`
    pub dev: bool,
    /// Whether a relay may start without servers, and wait for Consul's `agent/join`.
    pub awaits_join: bool,
    /// Each `--set`, in the order of the command line. The options above take precedence.
    pub set: Vec<Assignment>,
}

impl TlsConfig {
    /// Whether RPC clients must present a certificate with a matching name. Names are not checked while plaintext
    /// connections are also accepted.
    pub(crate) fn checks_names(&self) -> bool {
        self.rpc && self.verify_server_hostname && !self.rpc_upgrade_mode
    }
}

/// An error in the configuration. Displays as `FILE:LINE: KEY: what is wrong`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The file's name, or `command line`.
    pub file: String,
    /// Counted from 1; 0 where no line is to blame.
    pub line: usize,
    /// The key, dotted (`rpc.hold_timeout`), or the option.
    pub key: String,
    /// Description of the problem.
    pub(crate) what: String,
}

impl fmt::Display for ConfigError {
    /// `FILE:LINE: KEY: what is wrong`, without what does not apply.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        if !self.key.is_empty() {
            write!(f, ": {}", self.key)?;
        }
        write!(f, ": {}", self.what)
    }
}

impl std::error::Error for ConfigError {}

impl Config {
    /// Parses a configuration. `text` is empty when there is no file (`--dev`, `--set`).
    ///
    /// # Errors
    /// Every problem found, in line order; never empty.
    pub fn parse(file: &str, text: &str, overrides: &Overrides, host_name: &str) -> Result<Config, Vec<ConfigError>> {
        let mut reader = Reader::new(file);
        reader.read_file(text);
        reader.read_overrides(overrides);
        reader.check_together(overrides, host_name);
        let Reader { values, mut errors, .. } = reader;
        if errors.is_empty() {
            return Ok(assemble(file, &values, overrides, host_name));
        }
        errors.sort_by_key(|error| error.line);
        Err(errors)
    }

    /// Returns warnings about settings that are valid but risky.
    pub fn warnings(&self) -> Vec<String> {
        self.plaintext_warnings()
            .chain(self.open_doors())
            .chain(self.placeholders.iter().cloned())
            .chain(relay::warnings(self))
            .chain(self.node.warnings())
            .chain(self.memory_warning())
            .collect()
    }

    fn memory_warning(&self) -> Option<String> {
        (1..64 << 20).contains(&self.memory_bytes).then(|| {
            format!(
                "limits.memory is only {} bytes and counts as 64MiB, and the smallest server limits the data of the \
                 whole cluster: write it with a unit, such as \"512MiB\"",
                self.memory_bytes
            )
        })
    }
}
