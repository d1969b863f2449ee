//! The server's settings, and how they follow from the configuration.
//!
//! Only [`Settings::from_config`] lists every field. The daemon, the simulation and tests state what differs from it.

use std::sync::Arc;
use std::time::Duration;

use crate::api::CertificatePolicy;
use crate::api::auth::secrets::Entropy;
use crate::api::quotas::Quotas;
use crate::base::host::{Host, TrustedOrigin};
use crate::base::id::ReplicaId;
use crate::base::network::Network;
use crate::base::secret::Token;
use crate::base::service::recursion::RecursionOptions;
use crate::base::service::zone::ZoneOptions;
use crate::config::{Config, Overrides};
use crate::conn::tls::TlsClient;
use crate::conn::{self, Security};
use crate::mux::session;
use crate::wire::raft::{KeyFile, SecretFile};

use super::ClusterFile;

/// Incomplete requests of all streams of a connection together.
const PARTIAL_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Replies that a connection's peer has not read.
const UNSENT_BYTES_MAX: usize = 4 * 1024 * 1024;
const HTTP_HEAD_BYTES_MAX: usize = 16 * 1024;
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
    /// Addresses of the servers to contact first.
    pub servers: Vec<String>,
    /// Token that opens the session for the relay's writes if the servers have ACLs; empty for none.
    pub token: Token,
    /// Whether connections to servers begin with a PROXY header.
    pub(crate) says_who: bool,
    /// Whether calls and streams move to another server when their connection ends.
    pub(crate) migrates: bool,
    /// Time limit for resuming a stream on another server.
    pub(crate) transfer_timeout: Duration,
    /// Maximum size of a write that is kept for resending, in bytes.
    pub(crate) replay_bytes: usize,
    /// Whether HTTP lookups of services get old results while the servers cannot answer them.
    pub(crate) stale_lookups: bool,
    /// The servers in the state directory, if the relay has one. A reload ignores this.
    pub(crate) known_servers: Option<super::KnownServers>,
    /// The node that the relay registers for its own machine, if any.
    pub node: Option<Arc<super::NodeSetup>>,
}

/// Settings of a server, as plain values. The I/O layer builds them from the configuration.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Name without the region.
    pub name: String,
    /// A UUID, kept in the data folder.
    pub server_id: String,
    /// The region.
    pub region: String,
    /// The datacenter.
    pub datacenter: String,
    /// Advertised `ip:port` of the RPC listener.
    pub advertise_rpc: String,
    /// Advertised `ip:port` of the HTTP listener.
    pub advertise_http: String,
    /// Number of servers that bootstrap the cluster.
    pub bootstrap_expect: u64,
    /// The keys that `holdfastd agent` turns on.
    pub like_consul: crate::config::LikeConsul,
    /// The secret of `acl.initial_token_file`; empty for none.
    pub initial_token: Token,
    /// Consul's `acl.tokens.agent_recovery`; empty for none.
    pub recovery_token: Token,
    /// On an agent whose process also runs a server, that server's advertised address and the one at which it listens.
    pub own_server: Option<(String, std::net::SocketAddr)>,
    /// Whether a node agent runs in this server's process.
    pub has_own_agent: bool,
    /// Settings of a relay; `None` for a server.
    pub relay: Option<Relay>,
    /// The stored registrations, with which a node agent starts.
    pub registrations: super::Registrations,
    /// The zone that DNS serves.
    pub zone: ZoneOptions,
    /// The recursors of DNS, and the clients for which it forwards.
    pub recursion: RecursionOptions,
    /// `consul.local_networks`
    pub local_networks: Vec<Network>,
    /// The first address of `listen.dns`, or the machine's address in place of a wildcard.
    pub dns_address: Option<std::net::IpAddr>,
    /// The token of `dns.token_file`; empty for none.
    pub dns_token: Token,
    /// The token of `consul.token_file`; empty for none.
    pub consul_token: Token,
    /// The certificate that the process starts with, if it is enrolled. An enrolled server never bootstraps a cluster.
    pub enrolment: Option<super::HeldCertificate>,
    /// Addresses of other servers of the region.
    pub join: Vec<String>,
    /// Addresses of servers of other regions.
    pub regions: Vec<(String, Vec<String>)>,
    /// This server's Raft replica ID.
    pub replica: ReplicaId,
    /// Cluster metadata read from disk.
    pub cluster: ClusterFile,
    /// Secrets with which this server proves that it belongs to the cluster.
    pub cluster_secrets: ClusterSecrets,
    /// TLS configuration for dialling servers; `None` for plaintext.
    pub dial_tls: Option<TlsClient>,
    /// Time after which a silent server is removed, if the others can do without it; zero: never.
    pub dead_server_after: Duration,
    /// Time without contact from the leader after which an election starts.
    pub election_timeout: Duration,
    /// Time between two signs that a follower gets from an idle leader or database.
    pub sign_interval: Duration,
    /// Free disk space below which writes are refused, in bytes; 0: never (R8.17).
    pub min_free_bytes: u64,
    /// Whether all servers share one log in a database instead of each keeping its own.
    pub shares_log: bool,
    /// Whether the leader gives the cluster a recovery key. Without a data directory, its keys end with the process.
    pub keeps_recovery_key: bool,
    /// Whether an administrator's snapshot has its keys unencrypted.
    pub gives_open_snapshots: bool,
    /// Entries between two digests of the state that servers compare; 0: never (R8.18).
    pub digest_entries: u64,
    /// Idle time after which a pooled connection to a server is closed.
    pub pool_idle_timeout: Duration,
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
    /// Whether certificates' names are checked for methods.
    pub verify_tls_names: bool,
    /// Rules for the certificates of callers whose calls are forwarded.
    pub certificates: CertificatePolicy,
    /// Maximum number of RPC connections per client address; 0 for no limit.
    pub rpc_max_conns_per_client: usize,
    /// Maximum number of HTTP connections per client address; 0 for no limit.
    pub http_max_conns_per_client: usize,
    /// Maximum number of connections to the Consul listener per client address; 0 for no limit.
    pub consul_max_conns_per_client: usize,
    /// Sources whose connections, to both listeners, begin with a PROXY header (R8.12).
    pub proxy_protocol_from: Vec<Network>,
    /// Names and addresses of the server, as a Host header may have them.
    pub http_names: Vec<Host>,
    /// Origins and host names that are trusted without a token.
    pub http_origins: Vec<TrustedOrigin>,
    /// Whether the HTTP port serves the web UI.
    pub ui: bool,
    /// Maximum time that a request waits for a leader.
    pub hold_timeout: Duration,
    /// Maximum wait of a blocking query.
    pub max_query_time: Duration,
    /// Wait of a blocking query that specifies none.
    pub default_query_time: Duration,
    /// Time limit for a graceful shutdown.
    pub drain_timeout: Duration,
    /// Minimum TTL of a node's heartbeat.
    pub heartbeat_min_ttl: Duration,
    /// `heartbeat.unlist_after`
    pub heartbeat_unlist_after: Duration,
    /// `heartbeat.keep_for`
    pub heartbeat_keep_for: Duration,
    /// Time added to the heartbeat TTL before a node is marked down.
    pub heartbeat_grace: Duration,
    /// Target rate of heartbeats from all nodes together.
    pub heartbeat_max_per_second: f64,
    /// Heartbeat TTL that a new leader grants every node.
    pub heartbeat_failover_ttl: Duration,
    /// `heartbeat.purge_after`; zero if nodes are never purged.
    pub heartbeat_purge_after: Duration,
    /// Size of the event buffer, in bytes.
    pub events_buffer_bytes: usize,
    /// Whether metrics are served in Prometheus' form.
    pub prometheus: bool,
    /// Seed of all the server's pseudo-randomness.
    pub seed: u64,
    /// Entropy for secrets that this server generates.
    pub entropy: Entropy,
    /// Whether callers need a token.
    pub acl_enabled: bool,
    /// Maximum total size of one variable's names and values, in bytes.
    pub variables_max_bytes: usize,
    /// `variables.history_versions`.
    pub history_versions: u64,
    /// `variables.history_time`.
    pub history_time: Duration,
    /// The shortest TTL of a lock.
    pub locks_min_ttl: Duration,
    /// The longest lifetime of a new token that expires.
    pub max_token_ttl: Duration,
    /// The namespace whose policies and quotas apply to Consul's keys.
    pub consul_namespace: String,
    /// Maximum size of the value of a Consul key, in bytes.
    pub consul_max_value_bytes: usize,
    /// The address or host name that the Consul listener reports for this machine.
    pub consul_host: String,
    /// Quotas per namespace and per client.
    pub quotas: Quotas,
    /// Whether the server emits [`Output::Audit`](super::Output::Audit).
    pub audit: bool,
    /// `audit.enforce`
    pub enforces_audit: bool,
    /// Time between two backups; zero: none are taken.
    pub backup_every: Duration,
    /// Number of good backups to keep.
    pub backup_keep: usize,
    /// The configuration in force, without secrets, as JSON.
    pub config_json: Arc<str>,
    /// The version that `--version` prints, for Status and metrics.
    pub version: String,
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
        self.like_consul.is_open.then(|| self.zone.domain.to_string())
    }

    /// Returns the secret with which an agent without a token opens its session: its node's. Only `holdfastd agent` runs
    /// without a token by design.
    pub(in crate::server) fn stand_in_token(&self) -> Option<&Token> {
        let relay = self.relay.as_ref().filter(|relay| self.like_consul.is_open && relay.token.0.is_empty())?;
        Some(&relay.node.as_ref()?.secret)
    }

    /// Returns the settings that follow from the configuration alone.
    ///
    /// Fields that need the host, a file or a bound socket are left empty for the caller: the server's identity and
    /// addresses, its stored cluster state, TLS, the relay's settings and `config_json`.
    pub(crate) fn from_config(config: &Config, seed: u64, entropy: Entropy) -> Settings {
        Settings {
            name: config.name.clone(),
            region: config.region.clone(),
            datacenter: config.datacenter.clone(),
            bootstrap_expect: config.bootstrap_expect,
            like_consul: config.like_consul,
            recovery_token: config.given.recovery.clone(),
            own_server: config.own_server.clone(),
            has_own_agent: config.is_half && config.relay.is_none(),
            join: config.join.clone(),
            regions: config.regions.clone(),
            dead_server_after: config.dead_server_after,
            election_timeout: config.election_timeout,
            sign_interval: config.postgres.as_ref().map_or(config.election_timeout / 5, |it| it.lease_refresh),
            // A log that is stored in a database needs no free space here.
            min_free_bytes: if config.postgres.is_some() { 0 } else { config.min_free_bytes },
            shares_log: config.postgres.is_some(),
            keeps_recovery_key: config.data_dir.is_some(),
            gives_open_snapshots: config.is_half,
            digest_entries: config.digest_entries,
            pool_idle_timeout: config.pool_idle_timeout,
            wait_conns_max: 16,
            memory_bytes: if config.memory_bytes == 0 { usize::MAX } else { config.memory_bytes },
            conn: conn_limits(config),
            verify_tls_names: config.tls.checks_names(),
            rpc_max_conns_per_client: config.rpc_max_conns_per_client,
            http_max_conns_per_client: config.http_max_conns_per_client,
            consul_max_conns_per_client: config.consul_max_conns_per_client,
            proxy_protocol_from: config.proxy_protocol_from.clone(),
            http_origins: config.http_origins.clone(),
            ui: config.ui,
            hold_timeout: config.hold_timeout,
            max_query_time: config.max_query_time,
            default_query_time: config.default_query_time,
            drain_timeout: config.drain_timeout,
            heartbeat_unlist_after: config.heartbeat_unlist_after,
            heartbeat_keep_for: config.heartbeat_keep_for,
            heartbeat_min_ttl: config.heartbeat_min_ttl,
            heartbeat_grace: config.heartbeat_grace,
            heartbeat_max_per_second: config.heartbeat_max_per_second,
            heartbeat_failover_ttl: config.heartbeat_failover_ttl,
            heartbeat_purge_after: config.heartbeat_purge_after,
            events_buffer_bytes: config.events_buffer_bytes,
            prometheus: config.prometheus,
            seed,
            entropy,
            acl_enabled: config.acl_enabled,
            variables_max_bytes: config.variables_max_size_bytes,
            history_versions: config.history_versions,
            history_time: config.history_time,
            locks_min_ttl: config.locks_min_ttl,
            max_token_ttl: config.max_token_ttl,
            consul_namespace: config.consul_namespace.clone(),
            consul_max_value_bytes: config.consul_max_value_bytes,
            consul_host: String::new(),
            quotas: Quotas {
                variables: config.variables_per_namespace,
                variable_bytes: config.variable_bytes_per_namespace,
                new_nodes: config.new_nodes_per_client,
            },
            audit: config.audit_file.is_some(),
            enforces_audit: config.enforces_audit && config.relay.is_none(),
            backup_every: config.backup_every,
            backup_keep: config.backup_keep,
            version: env!("CARGO_PKG_VERSION").to_owned(),

            // The caller fills these in.
            server_id: String::new(),
            advertise_rpc: String::new(),
            advertise_http: String::new(),
            relay: None,
            registrations: super::Registrations::default(),
            zone: config.zone.clone(),
            recursion: config.recursion.clone(),
            local_networks: config.local_networks.clone(),
            dns_address: config.listen_dns.map(|address| address.ip()),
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
        let overrides = Overrides { dev: true, ..Overrides::default() };
        let config = Config::parse("", "", &overrides, "hf1").expect("the default configuration is valid");
        let defaults = Settings::from_config(&config, 7, Entropy([7; 32]));
        Settings {
            server_id: "00000000-0000-4000-8000-000000000001".to_owned(),
            advertise_rpc: "10.0.0.1:4647".to_owned(),
            advertise_http: "10.0.0.1:4646".to_owned(),
            replica: ReplicaId(1),
            dead_server_after: Duration::ZERO,
            min_free_bytes: 0,
            digest_entries: 0,
            conn: conn::Limits {
                max_message_bytes: 1024 * 1024,
                max_partial_bytes: 1024 * 1024,
                http_max_body_bytes: 64 * 1024,
                http_body_timeout: Duration::from_secs(30),
                http_uploads: &[],
                ..defaults.conn
            },
            rpc_max_conns_per_client: 0,
            http_max_conns_per_client: 0,
            events_buffer_bytes: 1024 * 1024,
            prometheus: false,
            quotas: Quotas::default(),
            backup_keep: 1,
            version: "test".to_owned(),
            ..defaults
        }
    }

    /// Whether this is a relay, which forwards every call to other servers.
    pub(in crate::server) fn is_relay(&self) -> bool {
        self.relay.is_some()
    }

    /// Whether calls and streams move to another server when their connection ends.
    pub(crate) fn migrates(&self) -> bool {
        self.relay.as_ref().is_none_or(|relay| relay.migrates)
    }

    /// Whether a write of `bytes` bytes is kept so that it can be resent.
    pub(crate) fn sends_again(&self, bytes: usize) -> bool {
        self.relay.as_ref().is_none_or(|relay| relay.migrates && bytes <= relay.replay_bytes)
    }

    /// Returns the time limit for resuming a stream on another server.
    pub(crate) fn transfer_timeout(&self) -> Duration {
        self.relay.as_ref().map_or(self.hold_timeout, |relay| relay.transfer_timeout)
    }

    /// Returns the servers that a relay contacts first.
    pub(crate) fn relay_servers(&self) -> &[String] {
        self.relay.as_ref().map_or(&[], |relay| &relay.servers)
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
