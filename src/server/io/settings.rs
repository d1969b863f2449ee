//! The server's settings, and how they follow from the configuration.
//!
//! Only [`Settings::from_config`] lists every field. The daemon, the simulation and tests state what differs from it.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use crate::api::CertificatePolicy;
use crate::api::auth::secrets::Entropy;
use crate::api::site::names::SiteNames;
use crate::base::host::Host;
use crate::base::id::ReplicaId;
use crate::base::secret::Token;
use crate::config::{Config, RelayConfig};
use crate::conn::tls::TlsClient;
use crate::conn::tls::introduction::Introduction;
use crate::conn::{self, Security};
use crate::mux::session;
use crate::wire::raft::{KeyFile, SecretFile};

use super::{ClusterFile, Listener};

/// Incomplete requests of all streams of a connection together.
const PARTIAL_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Replies that a connection's peer has not read.
const UNSENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A TTL check may get a stack trace in its query.
const HTTP_HEAD_BYTES_MAX: usize = 64 * 1024;
const HTTP_BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
const HTTP_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const HTTP_BODY_TIMEOUT: Duration = Duration::from_secs(60);
const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The secrets with which servers prove to each other that they belong to the same cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSecrets {
    /// The cluster secret as stored on disk.
    pub(crate) kept: SecretFile,
    /// The secret that an operator gave this server; empty for none.
    pub(crate) given: KeyFile,
}

/// Settings of a relay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Relay {
    /// `[relay]`. Its servers include those that an enrolled relay has stored.
    pub keys: RelayConfig,
    /// Token that opens the session for the relay's writes if the servers have ACLs; empty for none.
    pub token: Token,
    /// The servers in the state directory, if the relay has one. A reload ignores this.
    pub(crate) known_servers: Option<super::KnownServers>,
    /// The node that the relay registers for its own machine, if any.
    pub node: Option<Arc<super::NodeSetup>>,
}

impl From<RelayConfig> for Relay {
    fn from(keys: RelayConfig) -> Relay {
        Relay { keys, ..Relay::default() }
    }
}

/// The settings of a server: its configuration, and what the I/O layer derives from that, the host and the files.
///
/// The keys are read through `Deref`. Where a field here has the name of one of [`Config`], it is the resolved value.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The result of `Config::for_state_machine`. A reload replaces it.
    pub config: Config,
    /// The names of this site and of the linked ones. The server keeps them current.
    pub sites: Arc<SiteNames>,
    /// A UUID, kept in the data folder.
    pub server_id: String,
    /// Advertised `ip:port` of the RPC listener.
    pub advertise_rpc: String,
    /// Advertised `ip:port` of the HTTP listener.
    pub advertise_http: String,
    /// The secret of `acl.initial_token_file`; empty for none.
    pub initial_token: Token,
    /// Whether a node agent runs in this server's process.
    pub has_own_agent: bool,
    /// Settings of a relay; `None` for a server.
    pub relay: Option<Relay>,
    /// The stored registrations, with which a node agent starts.
    pub registrations: super::Registrations,
    /// The first address of `listen.dns`, or the machine's address in place of a wildcard.
    pub dns_address: Option<std::net::IpAddr>,
    /// The token of `dns.token_file`; empty for none.
    pub dns_token: Token,
    /// The token of `consul.token_file`; empty for none.
    pub consul_token: Token,
    /// The certificate that the process starts with, if it is enrolled. An enrolled server never bootstraps a cluster.
    pub enrolment: Option<super::HeldCertificate>,
    /// This server's Raft replica ID.
    pub replica: ReplicaId,
    /// Cluster metadata read from disk.
    pub cluster: ClusterFile,
    /// Secrets with which this server proves that it belongs to the cluster.
    pub cluster_secrets: ClusterSecrets,
    /// TLS configuration for dialling servers; `None` for plaintext.
    pub dial_tls: Option<TlsClient>,
    /// Time between two signs that a follower gets from an idle leader or database.
    pub sign_interval: Duration,
    /// Whether all servers share one log in a database instead of each keeping its own.
    pub shares_log: bool,
    /// Whether the leader gives the cluster a recovery key. Without a data directory, its keys end with the process.
    pub keeps_recovery_key: bool,
    /// Maximum number of further connections to each server, for the calls and streams that wait there.
    pub wait_conns_max: usize,
    /// The memory that this process may use, in bytes.
    pub memory_bytes: usize,
    /// Limits for connections, frames and messages.
    pub conn: conn::Limits,
    /// TLS settings of the RPC listener.
    pub rpc_security: Security,
    /// TLS settings of the HTTP listener.
    pub http_security: Security,
    /// TLS settings of `listen.consul_https`.
    pub consul_security: Security,
    /// Rules for the certificates of callers whose calls are forwarded.
    pub certificates: CertificatePolicy,
    /// Names and addresses of the server, as a Host header may have them.
    pub http_names: Vec<Host>,
    /// Seed of all the server's pseudo-randomness.
    pub seed: u64,
    /// Entropy for secrets that this server generates.
    pub entropy: Entropy,
    /// The address or host name that the Consul listener reports for this machine.
    pub consul_host: String,
    /// Whether the server emits [`Output::Audit`](super::Output::Audit).
    pub audit: bool,
    /// The configuration in force, without secrets, as JSON.
    pub config_json: Arc<str>,
    /// The version that `--version` prints, for Status and metrics.
    pub version: String,
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.config
    }
}

impl Settings {
    /// Returns the time for which a blocking query waits. A request that names none has zero.
    pub(in crate::server) fn query_time(&self, requested: Duration) -> Duration {
        if requested.is_zero() { self.default_query_time } else { requested }.min(self.max_query_time)
    }

    /// Whether an empty server founds a cluster without asking anybody.
    pub(crate) fn founds_at_once(&self) -> bool {
        let asks_others = !self.shares_log && self.join.iter().any(|address| *address != self.advertise_rpc);
        self.bootstrap_expect == 1 && self.enrolment.is_none() && !asks_others
    }

    /// Returns the names by which HTTP clients may call this server over loopback, including its further names.
    pub(in crate::server) fn own_names(&self, held: Option<&super::HeldCertificate>) -> Vec<Host> {
        let further = held.into_iter().flat_map(|held| &held.further_names).filter_map(|name| Host::parse(name));
        self.http_names.iter().cloned().chain(further).collect()
    }

    /// Returns the value of [`OriginPolicy::open_domain`](crate::api::http::OriginPolicy::open_domain).
    pub(in crate::server) fn open_domain(&self) -> Option<String> {
        self.is_open.then(|| self.dns_domain.clone())
    }

    /// Returns the secret with which an agent without a token opens its session: its node's. Only `holdfastd agent` runs
    /// without a token by design.
    pub(in crate::server) fn stand_in_token(&self) -> Option<&Token> {
        let relay = self.relay.as_ref().filter(|relay| self.is_open && relay.token.0.is_empty())?;
        Some(&relay.node.as_ref()?.secret)
    }

    /// Returns what an agent without a certificate shows to servers. As in Consul, the default token stands in for its own.
    pub(in crate::server) fn introduction(&self) -> Option<Introduction> {
        self.dial_tls.as_ref().filter(|tls| tls.lacks_certificate)?;
        let node = self.relay.as_ref().and_then(|relay| relay.node.as_ref());
        let mut tokens = node.into_iter().flat_map(|node| [&node.agent_token, &node.default_token]);
        let token = tokens.find(|token| !token.0.is_empty()).cloned().unwrap_or_default();
        Some(Introduction { node: self.name.clone(), token })
    }

    /// Whether a listener refuses every caller: it would bypass Consul's TLS, and nobody has asked for its port.
    pub(in crate::server) fn shuts(&self, listener: Listener) -> bool {
        self.tls.agent.shuts_own_ports
            && match listener {
                Listener::Rpc => self.is_relay() && self.listen_rpc.port() == 0,
                Listener::Http => self.listen_http.port() == 0,
                _ => false,
            }
    }

    /// Returns the settings that follow from the configuration alone.
    ///
    /// Fields that need the host, a file or a bound socket are left empty for the caller: the server's identity and
    /// addresses, its stored cluster state, TLS, the relay's settings and `config_json`.
    pub(crate) fn from_config(config: &Config, seed: u64, entropy: Entropy) -> Settings {
        Settings {
            config: config.for_state_machine(),
            sites: Arc::new(SiteNames::new(&config.datacenter, Some(&config.datacenter), Vec::new())),
            has_own_agent: config.is_half && config.relay.is_none(),
            sign_interval: config.postgres.as_ref().map_or(config.election_timeout / 5, |it| it.lease_refresh),
            shares_log: config.postgres.is_some(),
            keeps_recovery_key: config.data_dir.is_some(),
            wait_conns_max: 16,
            memory_bytes: if config.memory_bytes == 0 { usize::MAX } else { config.memory_bytes },
            conn: conn_limits(config),
            seed,
            entropy,
            consul_host: String::new(),
            audit: config.audit_file.is_some(),
            version: env!("CARGO_PKG_VERSION").to_owned(),

            // The caller fills these in.
            server_id: String::new(),
            advertise_rpc: String::new(),
            advertise_http: String::new(),
            relay: None,
            registrations: super::Registrations::default(),
            dns_address: config.listen_dns.first().map(|address| address.ip()),
            dns_token: Token::default(),
            initial_token: Token::default(),
            consul_token: Token::default(),
            enrolment: None,
            replica: ReplicaId(0),
            cluster: ClusterFile::default(),
            cluster_secrets: ClusterSecrets::default(),
            dial_tls: None,
            certificates: CertificatePolicy::default(),
            rpc_security: Security::default(),
            http_security: Security::default(),
            consul_security: Security::default(),
            http_names: Vec::new(),
            config_json: "{}".into(),
        }
    }

    /// Returns the settings that tests and the simulation start from: a single server `hf1` with the default
    /// configuration, but with small buffers, no quotas and no background checks.
    ///
    /// The entropy is a constant, so its secrets are predictable.
    pub fn for_tests() -> Settings {
        let config = Config {
            dead_server_after: Duration::ZERO,
            min_free_bytes: 0,
            digest_entries: 0,
            rpc_max_conns_per_client: 0,
            http_max_conns_per_client: 0,
            events_buffer_bytes: 1024 * 1024,
            prometheus: false,
            backup_keep: 1,
            ..Config::for_tests()
        };
        let defaults = Settings::from_config(&config, 7, Entropy([7; 32]));
        Settings {
            server_id: "00000000-0000-4000-8000-000000000001".to_owned(),
            advertise_rpc: "10.0.0.1:4647".to_owned(),
            advertise_http: "10.0.0.1:4646".to_owned(),
            replica: ReplicaId(1),
            conn: conn::Limits {
                max_message_bytes: 1024 * 1024,
                max_partial_bytes: 1024 * 1024,
                http_max_body_bytes: 64 * 1024,
                http_body_timeout: Duration::from_secs(30),
                http_uploads: &[],
                ..defaults.conn
            },
            version: "test".to_owned(),
            ..defaults
        }
    }

    /// Returns these settings with other values of some keys, for tests. The fields that derive from keys stay.
    pub fn with(mut self, change: impl FnOnce(&mut Config)) -> Settings {
        change(&mut self.config);
        self
    }

    /// Whether this is a relay, which forwards every call to other servers.
    pub(in crate::server) fn is_relay(&self) -> bool {
        self.relay.is_some()
    }

    /// Whether calls and streams move to another server when their connection ends.
    pub(crate) fn migrates(&self) -> bool {
        self.relay.as_ref().is_none_or(|relay| relay.keys.migrate)
    }

    /// Whether a write of `bytes` bytes is kept so that it can be resent.
    pub(crate) fn sends_again(&self, bytes: usize) -> bool {
        self.relay.as_ref().is_none_or(|relay| relay.keys.migrate && bytes <= relay.keys.replay_bytes)
    }

    /// Returns the time limit for resuming a stream on another server.
    pub(crate) fn transfer_timeout(&self) -> Duration {
        self.relay.as_ref().map_or(self.hold_timeout, |relay| relay.keys.transfer_timeout)
    }

    /// Returns the servers that a relay contacts first.
    pub(crate) fn relay_servers(&self) -> &[String] {
        self.relay.as_ref().map_or(&[], |relay| &relay.keys.servers)
    }

    /// Whether an agent uses only those addresses, and not the ones that the servers advertise.
    pub(crate) fn has_fixed_servers(&self) -> bool {
        self.enrolment.as_ref().is_some_and(|held| held.has_fixed_servers)
    }
}

fn conn_limits(config: &Config) -> conn::Limits {
    conn::Limits {
        handshake_timeout: config.handshake_timeout,
        max_message_bytes: config.max_message_bytes,
        max_partial_bytes: PARTIAL_BYTES_MAX.max(config.max_message_bytes),
        max_unsent_bytes: UNSENT_BYTES_MAX,
        // A relay has all calls of its clients in flight at once, and would open a stream for each call beyond this.
        idle_streams: if config.relay.is_some() { 256 } else { 64 },
        // Raft's window keeps a link below this, also with the largest entry and after a change of leader.
        max_raft_unsent_bytes: 2 * crate::wire::raft::FRAME_BYTES_MAX,
        mux: session::Limits::default(),
        http_max_head_bytes: HTTP_HEAD_BYTES_MAX,
        http_max_body_bytes: HTTP_BODY_BYTES_MAX,
        http_head_timeout: HTTP_HEAD_TIMEOUT,
        http_body_timeout: HTTP_BODY_TIMEOUT,
        http_idle_timeout: HTTP_IDLE_TIMEOUT,
        http_uploads: &[("PUT", "/v1/operator/snapshot"), ("POST", "/v1/operator/snapshot"), ("PUT", "/v1/snapshot")],
    }
}
