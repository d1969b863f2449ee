//! The table of configuration keys, which declares [`Config`] with one row for each key.
//!
//! A row is a field whose comment describes the key to users. In parentheses follow the key's name, its [`Kind`], its
//! default, what a reload does with it ([`OnReload`]), the [`Halves`] of `holdfastd agent` that get it, and optionally
//! its name in `/v1/agent/self`. `= table` includes the rows of another struct. A field with neither is no key.
//!
//! holdfastd.toml(5) is generated from the rows, and `tests/library/docs.rs` checks the sample files against them.

mod definition;
mod lookup;
mod table;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use self::Kind::{
    Address, Addresses, Choice, Conns, Count, Flag, Listen, Listens, Name, NameServers, Names, Networks, Origins, Path,
    Rate, Services, Size, Span, Text,
};
use self::WhenUnset::{Value, Words};
use self::table::table;
use super::consul::{Admit, ConsulSources, DefaultPolicy, FormerAgent, GivenSecrets, LikeConsul};
use super::node::Places;
use super::node::consul::ConsulFiles;
use super::pods::PodQuery;
use super::reader::Values;
use super::recursion::TIMEOUTS;
use super::{AgentTls, CONSUL_VALUE_BYTES_MAX, Url, VARIABLE_BYTES_MAX};
use crate::base::host::TrustedOrigin;
use crate::base::network::Network;
use crate::base::service::zone::{ANSWER_LIMIT_MAX, SOA_SECONDS_MAX};
use crate::base::service::{CheckDefinition, Definition};

pub use self::definition::{Halves, Key, Kind, OnReload, Unsupported, WhenUnset};
pub use self::lookup::KEYS;
pub(crate) use self::lookup::{find, is_table, nearest};
pub(super) use self::table::{Setting, Table};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

const ZERO: Duration = Duration::ZERO;
const DAY: Duration = secs(86_400);
const YEAR: Duration = secs(365 * 86_400);
const SOA_SPAN: Kind = Span(ZERO, secs(SOA_SECONDS_MAX));

const ON: WhenUnset = Value("true");
const OFF: WhenUnset = Value("false");
const NONE: WhenUnset = Words("none");

table! {
    /// The validated configuration, with defaults filled in.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Config {
        /// The name of the server or node, which must be unique in its region.
        pub name: String = ("name", Name, Words("the host name"), Restart, Server);
        /// The region to which the process belongs.
        pub region: String = ("region", Name, Value("\"global\""), Restart, Server);
        /// The datacenter that the process reports.
        pub datacenter: String = ("datacenter", Name, Value("\"dc1\""), Restart, Server);
        /// The directory for the log, the snapshots and the key ring. Relays and agents ignore it.
        pub data_dir: Option<PathBuf> =
            ("data_dir", Path, Words("none; needed unless --dev is given"), Restart, Server);
        /// Whether the process is a server, which keeps the data, or a relay. An agent is a relay with `node.enabled`.
        pub(crate) role: String = ("role", Choice(&["server", "relay"]), Value("\"server\""), Restart, Server);
        /// The address of the RPC port, for clients, agents and the other servers.
        pub listen_rpc: SocketAddr = ("listen.rpc", Listen, Value("\"127.0.0.1:4647\""), Restart, Server);
        /// The address of the HTTP port.
        pub listen_http: SocketAddr = ("listen.http", Listen, Value("\"127.0.0.1:4646\""), Restart, Server);
        /// A second address of the RPC port, for the join lists of Consul's agents.
        pub(crate) listen_join: Option<SocketAddr> = ("listen.join", Listen, NONE, Restart, Server, "JoinAddress");
        /// A third one, for the `retry_join_wan` of other sites.
        pub(crate) listen_join_wan: Option<SocketAddr> =
            ("listen.join_wan", Listen, NONE, Restart, Server, "WanJoinAddress");
        /// One address, or up to 16, for Consul's API. An address that the machine lacks is served once it appears.
        pub listen_consul: Vec<SocketAddr> = ("listen.consul", Listens, NONE, Restart, Agent, "ConsulAddresses");
        /// One address, or up to 16, for Consul's API over TLS. It needs `consul.cert_file` and `consul.key_file`.
        pub(crate) listen_consul_https: Vec<SocketAddr> =
            ("listen.consul_https", Listens, NONE, Restart, Agent, "ConsulHTTPSAddresses");
        /// One address, or up to 16, for DNS over UDP and TCP.
        pub listen_dns: Vec<SocketAddr> = ("listen.dns", Listens, NONE, Restart, Agent, "DNSAddresses");
        /// The load balancers whose connections begin with a PROXY header of version 2, which names the client. They
        /// cannot connect without one, so list no agents or servers.
        pub proxy_protocol_from: Vec<Network> =
            ("listen.proxy_protocol_from", Networks, Value("[]"), Applied, Server, "ProxyProtocolFrom");
        /// The origins whose web pages may use the HTTP port without a token, and further host names of the server.
        /// Other origins cannot write or see replies, and other names get status 403 over loopback without TLS. Add the
        /// name that a local proxy passes on.
        pub http_origins: Vec<TrustedOrigin> =
            ("listen.http_origins", Origins, Value("[]"), Restart, Both, "HTTPOrigins");
        /// Whether the HTTP port serves the web page at `/ui/`.
        pub ui: bool = ("listen.ui", Flag, ON, Restart, Server, "UI");
        /// A Unix socket on which a relay serves RPC and HTTP. It has mode 0666, and root and the relay's user need no
        /// token there to command the relay, so no proxy may forward to it as one of them.
        pub listen_unix: Option<PathBuf> = ("listen.unix", Path, NONE, Restart, Agent);
        /// The RPC address at which other servers and agents are told to reach this server. Set it behind NAT. A
        /// wildcard becomes the address on the default route.
        pub advertise_rpc: Option<String> =
            ("advertise.rpc", Address, Words("the value of listen.rpc"), Restart, Server);
        /// The HTTP address that the server announces.
        pub advertise_http: Option<String> =
            ("advertise.http", Address, Words("the value of listen.http"), Restart, Server);
        /// How the servers agree on their log: by Raft, or through a PostgreSQL database.
        pub(crate) engine: String =
            ("cluster.engine", Choice(&["raft", "postgres"]), Value("\"raft\""), RestartOfTable, Server);
        /// The number of servers that must meet to form a new cluster. Set the same value on all servers. It must be
        /// more than half of `cluster.join`, and 0 needs `cluster.count_any`.
        pub bootstrap_expect: u64 = ("cluster.bootstrap_expect", Count(0, 7), Value("1"), RestartOfTable, Server);
        /// Whether any servers that meet may form the cluster, whatever `cluster.join` names. With twice as many as
        /// expected, two clusters can form.
        pub(crate) counts_any: bool = ("cluster.count_any", Flag, OFF, Restart, Server, "CountAny");
        /// The servers that may join: those with the cluster's secret, those with the secret in `cluster.secret_file`,
        /// or all. A server that joins can read everything, so `all` is refused with ACLs.
        pub(crate) admit: Admit =
            ("cluster.admit", Choice(&["secret", "file", "all"]), Value("\"secret\""), Restart, Server, "Admit");
        /// The RPC addresses of the region's servers. One that answers is enough. A name stands for all its addresses.
        pub join: Vec<String> = ("cluster.join", Addresses, Value("[]"), RestartOfTable, Server);
        /// The file with the cluster's secret, which a server needs to join.
        pub secret_file: Option<PathBuf> = ("cluster.secret_file", Path,
            Words("the systemd credential cluster.secret, if there is one"), RestartOfTable, Server);
        /// The file with the key that encrypts the key ring and the cluster's secret on disk. A key is a random word of
        /// at least 32 characters, and the server cannot start without it. To change it, put the new key, or `none`, on
        /// a line above it, restart, and remove the old one.
        pub wrapping_key_file: Option<PathBuf> = ("cluster.wrapping_key_file", Path,
            Words("the systemd credential cluster.wrapping_key, if there is one"), Restart, Server);
        /// How long the leader may be silent before the others hold an election. Set the same value on all servers. Use
        /// ten times the longest round trip.
        pub election_timeout: Duration = ("cluster.election_timeout", Span(millis(100), secs(60)),
            Value("\"500ms\""), RestartOfTable, Server, "ElectionTimeout");
        /// How long a server may be silent before it is removed, if the cluster can do without it. `0s` means never.
        pub dead_server_after: Duration = ("cluster.dead_server_after", Span(ZERO, YEAR),
            Value("\"72h\""), RestartOfTable, Server, "DeadServerAfter");
        /// How long one sync may take before a server reports a stalled disk and stops leading. After three times as
        /// long, it exits with status 3.
        pub stalled_sync: Duration = ("cluster.stalled_sync", Span(millis(100), secs(3600)),
            Value("\"10s\""), RestartOfTable, Server, "StalledSync");
        /// The disk space to keep free, in addition to the space for a snapshot. 0 turns the check off.
        pub min_free_bytes: u64 =
            ("cluster.min_free_space", Size(0, 1024 * GIB), Value("\"64MiB\""), RestartOfTable, Server, "MinFreeBytes");
        /// The number of log entries after which the servers compare their states. 0 turns the comparison off. A server
        /// whose state differs stops serving.
        pub digest_entries: u64 = ("cluster.digest_entries", Count(0, 1_000_000_000),
            Value("100000"), RestartOfTable, Server, "DigestEntries");
        /// `None` for the engine raft.
        pub postgres: Option<PostgresConfig> = table;
        /// The RPC addresses of some servers of the region of that name.
        pub regions: Vec<(String, Vec<String>)> = ("regions.*", Addresses, NONE, RestartOfTable, Server, "Regions");
        /// How long a request waits for a leader.
        pub hold_timeout: Duration =
            ("rpc.hold_timeout", Span(ZERO, secs(600)), Value("\"5s\""), Restart, Both, "HoldTimeout");
        /// The longest wait of a blocking query.
        pub max_query_time: Duration =
            ("rpc.max_query_time", Span(millis(1), DAY), Value("\"300s\""), Restart, Both, "MaxQueryTime");
        /// How long a blocking query waits if it asks for no time. It must not exceed `rpc.max_query_time`.
        pub default_query_time: Duration =
            ("rpc.default_query_time", Span(millis(1), DAY), Value("\"300s\""), Restart, Both, "DefaultQueryTime");
        /// How long a client may take for its first byte on the RPC port, and again for TLS. `0s` means no limit.
        pub handshake_timeout: Duration =
            ("rpc.handshake_timeout", Span(ZERO, secs(600)), Value("\"5s\""), Restart, Both, "HandshakeTimeout");
        /// The number of threads that one client may use at once for lists and large requests. 0 means one per core.
        pub handler_threads: usize =
            ("rpc.handler_threads", Count(0, 1024), Value("0"), Restart, Both, "HandlerThreads");
        /// The largest RPC request. Set the same value on all servers and relays.
        pub max_message_bytes: usize =
            ("rpc.max_message", Size(64 * KIB, 64 * MIB), Value("\"16MiB\""), Restart, Both, "MaxMessageBytes");
        /// How long a graceful shutdown waits for open requests.
        pub drain_timeout: Duration =
            ("rpc.drain_timeout", Span(ZERO, secs(3600)), Value("\"10s\""), Restart, Both, "DrainTimeout");
        /// How long an unused connection to a server stays open.
        pub pool_idle_timeout: Duration =
            ("rpc.pool_idle_timeout", Span(secs(1), DAY), Value("\"2m\""), Restart, Both, "PoolIdleTimeout");
        /// The largest size of a variable's names and values together.
        pub variables_max_bytes: usize = ("variables.max_size", Size(KIB, VARIABLE_BYTES_MAX as u64),
            Value("\"64KiB\""), Restart, Server, "VariablesMaxBytes");
        /// The number of versions that are kept of each variable and key. 0 turns the history off, and erases it. The
        /// leader's value applies. The history takes at most an eighth of `limits.memory` and 256 MiB, and shrinks if
        /// memory or disk space is short. The oldest versions of the largest namespace and directory go first.
        pub history_versions: u64 =
            ("variables.history_versions", Count(0, 100), Value("10"), Restart, Server, "VariablesHistoryVersions");
        /// How long a version is kept after it was replaced or deleted. `0s` turns the history off, and erases it.
        pub history_time: Duration =
            ("variables.history_time", Span(ZERO, YEAR), Value("\"720h\""), Restart, Server, "VariablesHistoryTime");
        /// The shortest TTL of a lock.
        pub locks_min_ttl: Duration =
            ("locks.min_ttl", Span(secs(2), DAY), Value("\"10s\""), Restart, Server, "LocksMinTTL");
        /// The namespace whose rules and quotas apply to Consul's keys, and whose services Consul's API and DNS show.
        pub consul_namespace: String =
            ("consul.namespace", Name, Value("\"default\""), Restart, Both, "ConsulNamespace");
        /// Whether every caller of the Consul port counts as local, as in Consul. Without ACLs, every caller may then
        /// do what otherwise needs loopback. Set it on the servers too.
        pub(crate) is_open: bool = ("consul.open", Flag, OFF, Restart, Both, "ConsulOpen");
        /// Link to any site that could join as a server, without an invitation. `holdfastd agent` sets this.
        pub(crate) takes_wan: bool = ("consul.wan", Flag, OFF, Restart, Server, "ConsulWan");
        /// The RPC addresses of other sites' servers to link to in that way, as with Consul's `retry_join_wan`.
        pub(crate) wan_join: Vec<String> =
            ("consul.wan_join", Addresses, Value("[]"), Restart, Server, "ConsulWanJoin");
        /// Whether Consul's routes deny or allow what no rule covers, also for callers without a token. Variables stay
        /// closed.
        pub(crate) default_policy: DefaultPolicy = ("consul.default_policy", Choice(&["deny", "allow"]),
            Value("\"deny\""), Restart, Both, "ConsulDefaultPolicy");
        /// Whether earlier values of Consul's keys are kept, within the limits of `variables.history_*`. `false` erases them.
        pub consul_history: bool = ("consul.history", Flag, ON, Restart, Server, "ConsulHistory");
        /// Whether the Consul port serves the web page at `/ui/`.
        pub(crate) consul_ui: bool = ("consul.ui", Flag, OFF, Restart, Agent, "ConsulUI");
        /// Whether `holdfastd agent` starts a new server although its data directory has the data of a Consul server.
        pub(crate) may_start_empty: bool = ("consul.start_empty", Flag, OFF, Restart, Both, "ConsulStartEmpty");
        /// The zone that DNS serves.
        pub(crate) dns_domain: String = ("dns.domain", Text, Value("\"consul\""), Restart, Agent, "DNSDomain");
        /// How long resolvers may keep a record, in whole seconds.
        pub(crate) dns_ttl: Duration = ("dns.ttl", Span(ZERO, DAY), Value("\"0s\""), Restart, Agent, "DNSTTL");
        /// The most addresses in a DNS answer, or 0 for no limit. With 1, programs that sort addresses reach all instances.
        pub(crate) dns_a_record_limit: usize =
            ("dns.a_record_limit", Count(0, ANSWER_LIMIT_MAX), Value("0"), Restart, Agent, "DNSARecordLimit");
        /// The most records in an answer over UDP to a client without EDNS, or 0 for as many as fit.
        pub(crate) dns_udp_answer_limit: usize =
            ("dns.udp_answer_limit", Count(0, ANSWER_LIMIT_MAX), Value("0"), Restart, Agent, "DNSUDPAnswerLimit");
        /// The refresh time in the zone's SOA record.
        pub(crate) dns_soa_refresh: Duration =
            ("dns.soa_refresh", SOA_SPAN, Value("\"1h\""), Restart, Agent, "DNSSOARefresh");
        /// The retry time in the zone's SOA record.
        pub(crate) dns_soa_retry: Duration =
            ("dns.soa_retry", SOA_SPAN, Value("\"10m\""), Restart, Agent, "DNSSOARetry");
        /// The expiry time in the zone's SOA record.
        pub(crate) dns_soa_expire: Duration =
            ("dns.soa_expire", SOA_SPAN, Value("\"24h\""), Restart, Agent, "DNSSOAExpire");
        /// How long resolvers may remember that a name does not exist.
        pub(crate) dns_soa_min_ttl: Duration =
            ("dns.soa_min_ttl", SOA_SPAN, Value("\"0s\""), Restart, Agent, "DNSSOAMinTTL");
        /// Whether a partial DNS answer over UDP has the truncation flag.
        pub(crate) dns_truncates: bool = ("dns.truncate", Flag, OFF, Restart, Agent, "DNSTruncate");
        /// Whether DNS leaves out the instances that have a warning.
        pub(crate) dns_only_passing: bool = ("dns.only_passing", Flag, OFF, Restart, Agent, "DNSOnlyPassing");
        /// The keys about names outside the zone.
        pub recursion: RecursionOptions = table;
        /// The file with the token that DNS uses to read services.
        pub dns_token_file: Option<PathBuf> = ("dns.token_file", Path, NONE, Applied, Agent, "DNSTokenFile");
        /// The file with the token that local callers of the Consul port get if they send none. Every local program,
        /// including a proxy, then has its permissions.
        pub consul_token_file: Option<PathBuf> = ("consul.token_file", Path, NONE, Applied, Agent, "ConsulTokenFile");
        /// Whether only the local callers of `listen.consul_https` get the token of `consul.token_file`.
        pub(crate) token_only_for_https: bool =
            ("consul.token_only_for_https", Flag, OFF, Restart, Agent, "ConsulTokenOnlyForHTTPS");
        pub(crate) consul_tls: ConsulTls = table;
        /// The networks whose callers count as local at the Consul port. They may register services, and get its token.
        /// List only networks whose addresses no other machine can use.
        pub(crate) local_networks: Vec<Network> =
            ("consul.local_networks", Networks, Value("[]"), Restart, Agent, "ConsulLocalNetworks");
        /// The largest value of a Consul key, and the largest body of a transaction. If raised, it may be at most half
        /// of `rpc.max_message`. Set the same value on all servers and agents.
        pub consul_max_value_bytes: usize = ("consul.max_value_size", Size(512 * KIB, CONSUL_VALUE_BYTES_MAX as u64),
            Value("\"512KiB\""), Restart, Both, "ConsulMaxValueSize");
        /// The memory for past events. The server uses more to keep 20,000 events, but at most 1/32 of `limits.memory`.
        pub events_buffer_bytes: usize =
            ("events.buffer", Size(MIB, 4 * GIB), Value("\"32MiB\""), Restart, Server, "EventsBufferBytes");
        /// How many RPC connections one client may have. 0 means no limit.
        pub rpc_max_conns_per_client: usize = ("limits.rpc_max_conns_per_client", Conns, Value("100"), Applied, Server);
        /// How many HTTP connections one client may have. 0 means no limit.
        pub http_max_conns_per_client: usize =
            ("limits.http_max_conns_per_client", Conns, Value("100"), Applied, Server);
        /// How many connections one client may have to the Consul port. 0 means no limit.
        pub consul_max_conns_per_client: usize =
            ("limits.consul_max_conns_per_client", Conns, Value("1000"), Applied, Agent, "ConsulMaxConnsPerClient");
        pub(crate) quotas: Quotas = table;
        /// The memory that the process plans to use. With 0, it takes the limit of the machine or its cgroup. Less than
        /// 64MiB counts as 64MiB.
        pub memory_bytes: usize = ("limits.memory", Size(0, 1024 * GIB), Value("0"), Restart, Both, "MemoryBytes");
        /// The keys about certificates.
        pub tls: TlsConfig = table;
        /// Whether clients need a token. A relay follows the setting of its servers.
        pub acl_enabled: bool = ("acl.enabled", Flag, OFF, Restart, Server);
        /// The file with the secret of a management token, which the leader creates unless it exists. A changed secret
        /// adds a token, and the old one stays valid.
        pub(crate) initial_token_file: Option<PathBuf> =
            ("acl.initial_token_file", Path, NONE, Restart, Server, "InitialTokenFile");
        /// The longest lifetime of a new token that expires.
        pub max_token_ttl: Duration = ("acl.max_token_ttl", Span(secs(60), secs(87_600 * 3600)),
            Value("\"87600h\""), Restart, Server, "MaxTokenTTL");
        /// How long an agent may be silent before its instances become unhealthy.
        pub heartbeat_unlist_after: Duration =
            ("heartbeat.unlist_after", Span(secs(2), DAY), Value("\"4s\""), RestartOfTable, Server, "UnlistAfter");
        /// How long services keep their last instances when all agents fall silent together.
        pub heartbeat_keep_for: Duration =
            ("heartbeat.keep_for", Span(ZERO, secs(720 * 3600)), Value("\"5m\""), RestartOfTable, Server, "KeepFor");
        /// The shortest interval between heartbeats that the leader asks for.
        pub heartbeat_min_ttl: Duration =
            ("heartbeat.min_ttl", Span(millis(100), DAY), Value("\"10s\""), RestartOfTable, Server);
        /// How late a heartbeat may be before its node is marked as down.
        pub heartbeat_grace: Duration = ("heartbeat.grace", Span(ZERO, DAY), Value("\"10s\""), RestartOfTable, Server);
        /// The highest rate of heartbeats of the whole fleet, to which the leader fits their interval. 0 means no
        /// limit.
        pub heartbeat_max_per_second: f64 =
            ("heartbeat.max_per_second", Rate(0.0, 1e6), Value("50.0"), RestartOfTable, Server);
        /// How long a new leader waits for each node's first heartbeat.
        pub heartbeat_failover_ttl: Duration =
            ("heartbeat.failover_ttl", Span(millis(100), DAY), Value("\"300s\""), RestartOfTable, Server);
        /// How long a node may be down before the leader removes it with its instances. `0s` means never. Drained nodes
        /// stay, and ephemeral agents are revoked after the same time. The package sets 72h.
        pub heartbeat_purge_after: Duration =
            ("heartbeat.purge_after", Span(ZERO, YEAR), Value("\"0s\""), Restart, Server);
        /// `None` for a server.
        pub relay: Option<RelayConfig> = table;
        pub(crate) node: NodeConfig = table;
        /// Whether metrics are offered in Prometheus' format.
        pub prometheus: bool = ("telemetry.prometheus", Flag, ON, Restart, Server);
        /// The file for the audit log, or `stderr`.
        pub audit_file: Option<PathBuf> = ("audit.file", Path, NONE, Restart, Server);
        /// Whether the process bounds the audit log by deleting its oldest lines. With `audit.enforce`, it never does.
        pub(crate) rotates_audit: bool = ("audit.rotate", Flag, ON, Restart, Server, "AuditRotate");
        /// Whether a server runs a write, or a call that hands out secrets, only after its audit line is on disk. Set
        /// it on every server.
        pub(crate) enforces_audit: bool = ("audit.enforce", Flag, OFF, Restart, Server, "AuditEnforce");
        /// How often each server takes a backup: at least `1s`, or `0s` for never.
        pub backup_every: Duration =
            ("backup.every", Span(ZERO, YEAR), Value("\"0s\""), Applied, Server, "BackupEvery");
        /// How many good backups are kept.
        pub backup_keep: usize = ("backup.keep", Count(1, 1000), Value("7"), Applied, Server, "BackupKeep");
        /// The directory for the backups. The server creates it, but not its parents.
        pub backup_dir: Option<PathBuf> =
            ("backup.dir", Path, Words("the directory backups in data_dir"), Restart, Server, "BackupDir");

        /// `--log`; `None`: RUST_LOG, or `info`.
        pub log_filter: Option<String>;
        /// `--dev`
        pub dev: bool;
        /// Whether RPC clients need a certificate with a matching name. They do not while plaintext is also accepted.
        pub verify_tls_names: bool;
        pub(crate) like_consul: LikeConsul;
        pub(crate) given: GivenSecrets;
        /// The selections of pods whose host names are in `cluster.join` or `relay.servers`.
        pub(crate) pod_queries: Vec<PodQuery>;
        /// Whether the process also runs an agent, if this is a server, or a server, if this is an agent.
        pub(crate) is_half: bool;
        /// On such an agent, the server's advertised address and the one at which it listens.
        pub(crate) own_server: Option<(String, SocketAddr)>;
        /// A warning for each key whose value contains a placeholder, such as `${STATE}`.
        pub(crate) placeholders: Vec<String>;
    }
}

table! {
    /// `[cluster.postgres]`
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct PostgresConfig {
        /// The database, in libpq's form: `postgres://USER@HOST:PORT/DATABASE`. Percent-encode `/` and `@` in a
        /// password.
        pub(crate) url: Option<Url> = ("cluster.postgres.url", Kind::Url,
            Words("the systemd credential postgres.url, if there is one"), RestartOfTable, Server);
        /// The schema of the tables. Clusters that share a database need separate schemas.
        pub(crate) schema: String = ("cluster.postgres.schema", Name, Value("\"holdfast\""), RestartOfTable, Server);
        /// How long a leader's lease lasts. No server can replace a dead leader until the lease has ended.
        pub(crate) lease_duration: Duration =
            ("cluster.postgres.lease_duration", Span(secs(1), DAY), Value("\"10s\""), RestartOfTable, Server);
        /// How often the leader renews its lease: at most half of `cluster.postgres.lease_duration`.
        pub(crate) lease_refresh: Duration =
            ("cluster.postgres.lease_refresh", Span(millis(10), DAY), Value("\"1s\""), RestartOfTable, Server);
    }
}

table! {
    /// The keys of `[dns]` about names outside the zone.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RecursionOptions {
        /// Up to 8 name servers, each as IP or IP:PORT, that DNS asks for names outside its zone.
        pub recursors: Vec<SocketAddr> = ("dns.recursors", NameServers, Value("[]"), Applied, Agent, "DNSRecursors");
        /// How long DNS waits for the reply of a recursor.
        pub timeout: Duration = ("dns.recursor_timeout", Span(*TIMEOUTS.start(), *TIMEOUTS.end()),
            Value("\"2s\""), Applied, Agent, "DNSRecursorTimeout");
        /// The clients whose questions outside the zone go to the recursors. DNS refuses those of all others. A list
        /// replaces the whole default. Set it if outsiders can have a private address, as behind a load balancer.
        pub forward_for: Option<Vec<Network>> = ("dns.forward_for", Networks,
            Words("loopback and private networks, without the gateways"), Applied, Agent, "DNSForwardFor");
    }
}

table! {
    /// The files of `listen.consul_https`.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub(crate) struct ConsulTls {
        /// The certificate of `listen.consul_https` in PEM, followed by any intermediate ones.
        pub(crate) cert_file: Option<PathBuf> = ("consul.cert_file", Path, NONE, Applied, Agent, "ConsulCertFile");
        /// The private key of `consul.cert_file`, in PEM.
        pub(crate) key_file: Option<PathBuf> = ("consul.key_file", Path, NONE, Applied, Agent, "ConsulKeyFile");
        /// The CAs, in PEM, from one of which every client of `listen.consul_https` needs a certificate.
        pub(crate) client_ca_file: Option<PathBuf> =
            ("consul.client_ca_file", Path, NONE, Applied, Agent, "ConsulClientCAFile");
    }
}

table! {
    /// The limits on the shared resources that one namespace or one client address may use. The default has no limits.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct Quotas {
        /// How many variables one namespace may have. 0 means no limit. Consul's keys count in `consul.namespace`.
        pub(crate) variables: u64 = ("limits.variables_per_namespace", Count(0, 1_000_000_000),
            Value("1000000"), Restart, Server, "VariablesPerNamespace");
        /// The total size of the variables in one namespace, with their paths and items as stored. 0 means no limit.
        pub(crate) variable_bytes: u64 = ("limits.variable_bytes_per_namespace", Size(0, 1024 * GIB),
            Value("\"1GiB\""), Restart, Server, "VariableBytesPerNamespace");
        /// How many new nodes one address may register in an hour at each server. 0 means no limit.
        pub(crate) new_nodes: u64 = ("limits.new_nodes_per_client", Count(0, 1_000_000_000),
            Value("10000"), Restart, Server, "NewNodesPerClient");
    }
}

table! {
    /// `[tls]`, and the other keys whose files are loaded with it.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TlsConfig {
        /// Whether the RPC port requires TLS, with certificates on both sides.
        pub rpc: bool = ("tls.rpc", Flag, OFF, Applied, Both);
        /// Whether the HTTP port accepts only TLS.
        pub http: bool = ("tls.http", Flag, OFF, Applied, Both);
        /// The CAs that verify peers, in PEM. Keys must be RSA with 2048 to 8192 bits, ECDSA on P-256 or P-384, or
        /// Ed25519. With this key, a relay uses TLS to its servers.
        pub(crate) ca_file: Option<PathBuf> = ("tls.ca_file", Path, NONE, Applied, Both);
        /// The process's certificate in PEM, followed by any intermediate ones.
        pub(crate) cert_file: Option<PathBuf> = ("tls.cert_file", Path, NONE, Applied, Both);
        /// The unencrypted private key of `tls.cert_file`, in PEM.
        pub(crate) key_file: Option<PathBuf> = ("tls.key_file", Path, NONE, Applied, Both);
        /// Whether servers must show each other a certificate for `server.REGION.nomad`.
        pub(crate) verify_server_hostname: bool =
            ("tls.verify_server_hostname", Flag, Words("the value of tls.rpc"), Applied, Both);
        /// Whether the RPC port also accepts connections without TLS, while a fleet moves to TLS or back.
        pub(crate) rpc_upgrade_mode: bool = ("tls.rpc_upgrade_mode", Flag, OFF, Applied, Both);
        /// The certificate revocation lists, in PEM. Every CA needs one, of version 2, except a root whose intermediate
        /// CA is in `tls.ca_file`.
        pub(crate) crl_file: Option<PathBuf> = ("tls.crl_file", Path, NONE, Applied, Both, "CRLFile");
        /// Whether HTTPS clients need a certificate.
        pub(crate) verify_https_client: bool =
            ("tls.verify_https_client", Flag, OFF, Applied, Both, "VerifyHTTPSClient");
        /// The certificate names of the relays that may tell the servers who their clients are. It takes up to 256, and
        /// needs `tls.rpc`.
        pub(crate) trusted_relays: Vec<String> =
            ("tls.trusted_relays", Names, Value("[]"), Applied, Both, "TrustedRelays");
        pub(crate) https: HttpsConfig = table;
        /// The directory with the key and certificates from `holdfast init` or `holdfast join`, which the process
        /// renews. `tls.ca_file`, `tls.cert_file` and `tls.key_file` must name its files.
        pub enrolment_dir: Option<PathBuf> = ("enrolment.dir", Path, NONE, Refused, Server, "EnrolmentDir");
        /// The certificate that a relay presents to servers, in PEM. It needs `tls.ca_file`.
        pub(crate) relay_cert_file: Option<PathBuf> =
            ("relay.cert_file", Path, Words("the value of tls.cert_file"), Applied, Agent);
        /// The unencrypted private key of `relay.cert_file`, in PEM.
        pub(crate) relay_key_file: Option<PathBuf> =
            ("relay.key_file", Path, Words("the value of tls.key_file"), Applied, Agent);

        /// Whether a relay dials servers with TLS, whatever its own listeners use: true if `tls.ca_file` is set.
        pub(crate) dials: bool;
        pub(crate) agent: AgentTls;
        /// `server.DC.DOMAIN`, if the certificates follow Consul's rules.
        pub(crate) consul_server_name: Option<String>;
    }
}

table! {
    /// The keys of `[tls]` that concern only HTTPS clients.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub(crate) struct HttpsConfig {
        /// Up to 24 further host names and IP addresses for the certificate of an enrolled server with `tls.http`.
        pub(crate) names: Vec<String> = ("tls.http_names", Names, Value("[]"), Applied, Server, "HTTPNames");
        /// A second certificate for HTTPS, as from a public CA, in PEM. Clients that ask for one of its names get it.
        /// The server reads it and its key every two seconds, and keeps the last good pair.
        pub(crate) cert_file: Option<PathBuf> = ("tls.http_cert_file", Path, NONE, Applied, Both, "HTTPCertFile");
        /// The private key of `tls.http_cert_file`, in PEM.
        pub(crate) key_file: Option<PathBuf> = ("tls.http_key_file", Path, NONE, Applied, Both, "HTTPKeyFile");
    }
}

table! {
    /// `[relay]`. The default has everything turned off.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct RelayConfig {
        /// The RPC addresses of the servers to contact first. The relay learns the others from them.
        pub servers: Vec<String> = ("relay.servers", Addresses, Value("[]"), Applied, Agent);
        /// With ACLs, the file with the token that lets the relay repeat a write safely. It needs no permissions.
        pub(crate) token_file: Option<PathBuf> = ("relay.token_file", Path, NONE, Applied, Agent);
        /// Whether the relay sends PROXY headers. Set it if the servers list the relay in `listen.proxy_protocol_from`.
        pub(crate) proxy_protocol: bool = ("relay.proxy_protocol", Flag, OFF, Applied, Agent);
        /// Whether the relay moves requests and streams to another server when theirs stops.
        pub(crate) migrate: bool = ("relay.migrate", Flag, ON, Applied, Agent);
        /// How long the relay may take to move an event stream or a blocking query to another server.
        pub(crate) transfer_timeout: Duration =
            ("relay.transfer_timeout", Span(secs(1), secs(600)), Value("\"15s\""), Applied, Agent);
        /// The largest write that the relay keeps to send again.
        pub(crate) replay_bytes: usize =
            ("relay.replay_buffer", Size(64 * KIB, 64 * MIB), Value("\"1MiB\""), Applied, Agent);
        /// Whether lookups of services, over HTTP and DNS, get an earlier result while the leader cannot answer.
        pub(crate) stale_lookups: bool = ("relay.stale_lookups", Flag, ON, Applied, Agent);
    }
}

table! {
    /// `[node]`
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(crate) struct NodeConfig {
        /// Whether the relay is an agent, which registers its machine as a node.
        pub(crate) enabled: bool = ("node.enabled", Flag, OFF, Restart, Agent);
        /// The directory for the node's ID and secret, and the servers' addresses. Each agent needs its own.
        pub(crate) state_dir: PathBuf = ("node.state_dir", Path, Value("\"/var/lib/holdfast-relay\""), Restart, Agent);
        /// The IP address of the node, and of each service that has no address of its own.
        pub(crate) address: Option<IpAddr> =
            ("node.address", Text, Words("the machine's address towards the servers"), Restart, Agent);
        /// The node's class.
        pub(crate) class: String = ("node.class", Name, NONE, Applied, Agent);
        /// The node's pool: letters, digits, hyphens and underscores.
        pub(crate) pool: String = ("node.pool", Name, Value("\"default\""), Restart, Agent);
        /// The node's metadata of that name: at most 64 values of up to 1,024 bytes.
        pub(crate) meta: BTreeMap<String, String> = ("node.meta.*", Text, NONE, Applied, Agent);
        /// With ACLs, the file with the token that publishes the node's services.
        pub(crate) token_file: Option<PathBuf> = ("node.token_file", Path, NONE, Applied, Agent);
        /// The file with an introduction token for the node's registration.
        pub(crate) intro_token_file: Option<PathBuf> = ("node.intro_token_file", Path, NONE, Applied, Agent);
        /// A directory with further services: one in each TOML file, and any number in Consul's JSON and HCL files.
        /// Files whose names begin with `.`, `#` or `~` are ignored.
        pub(crate) services_dir: Option<PathBuf> = ("node.services_dir", Path, NONE, Applied, Agent);
        /// Whether the checks in the node's files may run commands. If not, such a check is always critical. If so,
        /// whoever can change these files or commands can act as the agent.
        pub(crate) allows_commands: bool = ("node.allow_commands", Flag, OFF, Applied, Agent);
        /// The user who runs the commands of checks. Only an agent that runs as root can change to another user.
        pub(crate) command_user: Option<String> =
            ("node.command_user", Name, Words("the agent's own user"), Applied, Agent);
        /// Up to 4,096 services that the node publishes, each under `[[node.service]]`. Any two must differ in
        /// namespace, name, address or port.
        pub(crate) services: Vec<Definition> = ("node.service", Services, NONE, Applied, Agent);
        /// Up to 16 checks of the machine itself, each with a name under `[[node.check]]`. They count for all its
        /// services.
        pub(crate) checks: Vec<CheckDefinition> = ("node.check", Services, NONE, Applied, Agent);

        /// The reason why no command may run, if every user can change the main configuration.
        pub(crate) exposed_configuration: Option<String>;
        /// Consul's files outside `node.services_dir`, which `holdfastd agent` names.
        pub(crate) sources: ConsulSources;
        /// The Consul agent that `holdfastd agent` may have replaced.
        pub(crate) former: Option<FormerAgent>;
        /// The definitions in all of Consul's files.
        pub(crate) consul: ConsulFiles;
        /// The TOML files of that directory that describe a service. Their services are the last ones of `services`.
        pub(super) service_files: Vec<PathBuf>;
        /// Its files that may be meant to describe a service, but do not.
        pub(crate) unused_files: Vec<PathBuf>;
        pub(super) places: Places;
    }
}
