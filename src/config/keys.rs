//! The table of configuration keys: name, type, bounds, default, meaning, and which uses this build does not support.
//!
//! The parser, the manual page and the sample file are all checked against this table (`tests/library/docs.rs`).

mod definition;

use std::time::Duration;

use super::{CONSUL_VALUE_BYTES_MAX, VARIABLE_BYTES_MAX};
use crate::base::service::recursion::TIMEOUTS;

pub use self::definition::{Key, Kind, Unsupported, WhenUnset};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const DAY: Duration = secs(86_400);

const fn key(name: &'static str, kind: Kind, default: &'static str, meaning: &'static str) -> Key {
    Key { name, kind, default: WhenUnset::Value(default), meaning, later: Unsupported::No }
}

const fn unset(name: &'static str, kind: Kind, words: &'static str, meaning: &'static str) -> Key {
    Key { name, kind, default: WhenUnset::Words(words), meaning, later: Unsupported::No }
}

const LEASE: Unsupported = Unsupported::Set("[cluster.postgres]");

/// Marks a key of the postgres engine as unsupported in builds without that engine.
const fn postgres(key: Key, later: Unsupported) -> Key {
    if cfg!(feature = "postgres") { key } else { Key { later, ..key } }
}

/// All keys, in the order of the manual page.
pub const KEYS: &[Key] = &[
    unset("name", Kind::Name, "the host name", "The server's name, unique in its region"),
    key("region", Kind::Name, "\"global\"", "The region that the server belongs to"),
    key("datacenter", Kind::Name, "\"dc1\"", "The datacenter that the server says it is in"),
    unset(
        "data_dir",
        Kind::Path,
        "none; needed unless --dev is given",
        "The directory of the log, the snapshots and the key ring",
    ),
    key("role", Kind::Choice(&["server", "relay"]), "\"server\"", "Whether the daemon keeps state or only relays"),
    key("listen.rpc", Kind::Listen, "\"127.0.0.1:4647\"", "Where the RPC port listens"),
    key("listen.http", Kind::Listen, "\"127.0.0.1:4646\"", "Where the HTTP port listens"),
    unset(
        "listen.join",
        Kind::Listen,
        "none",
        "A second address of the RPC port, for the join lists of Consul's agents",
    ),
    unset("listen.consul", Kind::Listens, "none", "Where the port for Consul's API listens"),
    unset("listen.consul_https", Kind::Listens, "none", "Where Consul's API is served over TLS"),
    unset("listen.dns", Kind::Listens, "none", "Where DNS listens"),
    key(
        "listen.proxy_protocol_from",
        Kind::Networks,
        "[]",
        "Balancers, whose connections to either port must begin with a PROXY header of version 2",
    ),
    key(
        "listen.http_origins",
        Kind::Origins,
        "[]",
        "Web pages of other origins that may use the HTTP port without a token, and further names of the server",
    ),
    key("listen.ui", Kind::Flag, "true", "Whether the HTTP port serves a web page at /ui/"),
    unset(
        "listen.unix",
        Kind::Path,
        "none",
        "A socket of a relay for programs on the same machine, for both protocols",
    ),
    unset("advertise.rpc", Kind::Address, "the value of listen.rpc", "The RPC address that the server advertises"),
    unset("advertise.http", Kind::Address, "the value of listen.http", "The HTTP address that the server advertises"),
    postgres(
        key("cluster.engine", Kind::Choice(&["raft", "postgres"]), "\"raft\"", "How servers agree"),
        Unsupported::Word("postgres", "engine \"postgres\""),
    ),
    key("cluster.bootstrap_expect", Kind::Count(0, 7), "1", "How many servers found the cluster"),
    key(
        "cluster.count_any",
        Kind::Flag,
        "false",
        "Whether any servers that link up found the cluster, whatever cluster.join names",
    ),
    key("cluster.admit", Kind::Choice(&["secret", "file", "all"]), "\"secret\"", "Which servers may join"),
    key("cluster.join", Kind::Addresses, "[]", "RPC addresses of other servers of the region"),
    unset(
        "cluster.secret_file",
        Kind::Path,
        "the systemd credential cluster.secret, if there is one",
        "The file with the cluster's secret, for a server that is to join",
    ),
    unset(
        "cluster.wrapping_key_file",
        Kind::Path,
        "the systemd credential cluster.wrapping_key, if there is one",
        "The file with the key that encrypts the key ring on disk",
    ),
    key(
        "cluster.election_timeout",
        Kind::Span(Duration::from_millis(100), secs(60)),
        "\"500ms\"",
        "How long a leader may be silent before another is elected; the same on all servers",
    ),
    key(
        "cluster.dead_server_after",
        Kind::Span(Duration::ZERO, secs(8760 * 3600)),
        "\"72h\"",
        "How long a server may be silent before it is removed, where the others can do without it; 0s: never removed or replaced",
    ),
    key(
        "cluster.stalled_sync",
        Kind::Span(Duration::from_millis(100), secs(3600)),
        "\"10s\"",
        "How long a write to the disk may take before a leader hands over",
    ),
    key(
        "cluster.min_free_space",
        Kind::Size(0, 1024 * GIB),
        "\"64MiB\"",
        "Space kept free on the disk of data_dir, beside that for a snapshot; 0 for none",
    ),
    key(
        "cluster.digest_entries",
        Kind::Count(0, 1_000_000_000),
        "100000",
        "Entries of the log between two comparisons of the servers' states; 0 for none",
    ),
    postgres(
        unset(
            "cluster.postgres.url",
            Kind::Url,
            "the systemd credential postgres.url, if there is one",
            "The database of the postgres engine",
        ),
        LEASE,
    ),
    postgres(key("cluster.postgres.schema", Kind::Name, "\"holdfast\"", "The schema that its tables are in"), LEASE),
    postgres(
        key(
            "cluster.postgres.lease_duration",
            Kind::Span(secs(1), DAY),
            "\"10s\"",
            "How long a lease of leadership lasts",
        ),
        LEASE,
    ),
    postgres(
        key(
            "cluster.postgres.lease_refresh",
            Kind::Span(Duration::from_millis(10), DAY),
            "\"1s\"",
            "How often the leader renews its lease; at most half of lease_duration",
        ),
        LEASE,
    ),
    unset("regions.*", Kind::Addresses, "none", "RPC addresses of servers of the region of that name"),
    key(
        "rpc.hold_timeout",
        Kind::Span(Duration::ZERO, secs(600)),
        "\"5s\"",
        "How long a request waits for a leader before it fails",
    ),
    key(
        "rpc.max_query_time",
        Kind::Span(Duration::from_millis(1), DAY),
        "\"300s\"",
        "How long a blocking query waits at most, whatever it asks for",
    ),
    key(
        "rpc.default_query_time",
        Kind::Span(Duration::from_millis(1), DAY),
        "\"300s\"",
        "How long a blocking query waits that names no time",
    ),
    key(
        "rpc.handshake_timeout",
        Kind::Span(Duration::ZERO, secs(600)),
        "\"5s\"",
        "How long a connection may take to say what it speaks, and again for TLS; 0s for ever",
    ),
    key(
        "rpc.handler_threads",
        Kind::Count(0, 1024),
        "0",
        "Threads that any one client's requests may take, with one more for the others; 0 for one a core",
    ),
    key("rpc.max_message", Kind::Size(64 * KIB, 64 * MIB), "\"16MiB\"", "The size of one request"),
    key(
        "rpc.drain_timeout",
        Kind::Span(Duration::ZERO, secs(3600)),
        "\"10s\"",
        "How long a graceful shutdown may take",
    ),
    key(
        "rpc.pool_idle_timeout",
        Kind::Span(secs(1), DAY),
        "\"2m\"",
        "How long a connection to another server is kept without a call",
    ),
    key("variables.max_size", Kind::Size(KIB, VARIABLE_BYTES_MAX as u64), "\"64KiB\"", "The size of one variable"),
    key("variables.history_versions", Kind::Count(0, 100), "10", "How many versions of a variable are kept"),
    key(
        "variables.history_time",
        Kind::Span(Duration::ZERO, secs(8760 * 3600)),
        "\"720h\"",
        "How long a version is kept after it was replaced",
    ),
    key("locks.min_ttl", Kind::Span(secs(2), DAY), "\"10s\"", "The shortest TTL of a lock"),
    key(
        "consul.namespace",
        Kind::Name,
        "\"default\"",
        "The namespace whose policies and quotas apply to Consul's keys",
    ),
    key(
        "consul.open",
        Kind::Flag,
        "false",
        "Whether every caller of the Consul port counts as a local one, as in Consul",
    ),
    key(
        "consul.default_policy",
        Kind::Choice(&["deny", "allow"]),
        "\"deny\"",
        "What Consul's routes permit a caller without a token",
    ),
    key("consul.ui", Kind::Flag, "false", "Whether the Consul port serves the web page at /ui/"),
    key("consul.start_empty", Kind::Flag, "false", "Whether holdfastd agent starts a new server beside Consul's data"),
    key("dns.domain", Kind::Text, "\"consul\"", "The zone that DNS serves"),
    key("dns.ttl", Kind::Span(secs(0), DAY), "\"0s\"", "How long resolvers may keep the records of DNS"),
    key("dns.truncate", Kind::Flag, "false", "Whether a partial DNS answer over UDP has the truncation flag"),
    key("dns.only_passing", Kind::Flag, "false", "Whether DNS leaves out the instances that have a warning"),
    key("dns.recursors", Kind::NameServers, "[]", "The name servers that DNS asks for names outside its zone"),
    key(
        "dns.recursor_timeout",
        Kind::Span(*TIMEOUTS.start(), *TIMEOUTS.end()),
        "\"2s\"",
        "How long DNS waits for the reply of a recursor",
    ),
    unset(
        "dns.forward_for",
        Kind::Networks,
        "loopback and private networks, without the gateways",
        "The networks whose questions outside the zone are forwarded",
    ),
    unset("dns.token_file", Kind::Path, "none", "The file with the token with which DNS reads services"),
    unset("consul.token_file", Kind::Path, "none", "The file with the token of local Consul clients that send none"),
    key(
        "consul.token_only_for_https",
        Kind::Flag,
        "false",
        "Whether only the clients of listen.consul_https get that token",
    ),
    unset("consul.cert_file", Kind::Path, "none", "The certificate of listen.consul_https, PEM"),
    unset("consul.key_file", Kind::Path, "none", "The key of that certificate, PEM"),
    unset(
        "consul.client_ca_file",
        Kind::Path,
        "none",
        "The CAs from which that port's clients need a certificate, PEM",
    ),
    key(
        "consul.local_networks",
        Kind::Networks,
        "[]",
        "Networks whose callers register and get that token as local ones do",
    ),
    unset("enrolment.dir", Kind::Path, "none", "The directory of the key and certificates that are renewed"),
    key(
        "consul.max_value_size",
        Kind::Size(512 * KIB, CONSUL_VALUE_BYTES_MAX as u64),
        "\"512KiB\"",
        "The size of the value of a Consul key, and of a transaction",
    ),
    key(
        "events.buffer",
        Kind::Size(MIB, 4 * GIB),
        "\"32MiB\"",
        "How much is kept of past events; at least 20,000 if memory allows",
    ),
    key(
        "limits.rpc_max_conns_per_client",
        Kind::Conns,
        "100",
        "RPC connections of one client address, or of one certificate there; 0 for no limit",
    ),
    key(
        "limits.http_max_conns_per_client",
        Kind::Conns,
        "100",
        "HTTP connections of one client address, or of one certificate there; 0 for no limit",
    ),
    key(
        "limits.consul_max_conns_per_client",
        Kind::Conns,
        "1000",
        "Connections to the Consul port of one client address, or of one certificate there; 0 for no limit",
    ),
    key(
        "limits.variables_per_namespace",
        Kind::Count(0, 1_000_000_000),
        "1000000",
        "How many variables one namespace may have; 0 for no limit",
    ),
    key(
        "limits.variable_bytes_per_namespace",
        Kind::Size(0, 1024 * GIB),
        "\"1GiB\"",
        "How many bytes the variables of one namespace may take; 0 for no limit",
    ),
    key(
        "limits.new_nodes_per_client",
        Kind::Count(0, 1_000_000_000),
        "10000",
        "How many new nodes one client address may register in an hour; 0 for no limit",
    ),
    key(
        "limits.memory",
        Kind::Size(0, 1024 * GIB),
        "0",
        "The memory that the process may use; 0 for the limit of the system",
    ),
    key("tls.rpc", Kind::Flag, "false", "Whether the RPC port demands TLS"),
    key("tls.http", Kind::Flag, "false", "Whether the HTTP port speaks TLS only"),
    unset("tls.ca_file", Kind::Path, "none", "Certificates of the CAs that peers are checked against, PEM"),
    unset("tls.cert_file", Kind::Path, "none", "The server's certificate and any intermediate certificates, PEM"),
    unset("tls.key_file", Kind::Path, "none", "The key of that certificate, PEM"),
    unset(
        "tls.verify_server_hostname",
        Kind::Flag,
        "the value of tls.rpc",
        "Whether servers must show a certificate for server.REGION.nomad to one another",
    ),
    key("tls.rpc_upgrade_mode", Kind::Flag, "false", "Whether plain connections are let in beside TLS for a while"),
    unset("tls.crl_file", Kind::Path, "none", "Revoked certificates, PEM"),
    key("tls.verify_https_client", Kind::Flag, "false", "Whether HTTP clients need a certificate too"),
    key("tls.trusted_relays", Kind::Names, "[]", "Certificate names of the relays that may say who their callers are"),
    key("tls.http_names", Kind::Names, "[]", "Further names and addresses in the certificate of an enrolled server"),
    unset("tls.http_cert_file", Kind::Path, "none", "A second certificate for HTTPS, as from a public CA, PEM"),
    unset("tls.http_key_file", Kind::Path, "none", "The key of that certificate, PEM"),
    key("acl.enabled", Kind::Flag, "false", "Whether callers need a token"),
    unset(
        "acl.initial_token_file",
        Kind::Path,
        "none",
        "The file with the secret of a management token that the leader creates",
    ),
    key(
        "acl.max_token_ttl",
        Kind::Span(secs(60), secs(87_600 * 3600)),
        "\"24h\"",
        "The longest lifetime of a new token that expires",
    ),
    key(
        "heartbeat.unlist_after",
        Kind::Span(secs(2), DAY),
        "\"4s\"",
        "How long a node agent may be silent before its instances are unhealthy",
    ),
    key(
        "heartbeat.keep_for",
        Kind::Span(Duration::ZERO, secs(720 * 3600)),
        "\"5m\"",
        "How long a service keeps its last instances when all node agents fall silent together",
    ),
    key(
        "heartbeat.min_ttl",
        Kind::Span(Duration::from_millis(100), DAY),
        "\"10s\"",
        "The shortest time after which a node is asked to beat again",
    ),
    key("heartbeat.grace", Kind::Span(Duration::ZERO, DAY), "\"10s\"", "How late a heartbeat may be"),
    key(
        "heartbeat.max_per_second",
        Kind::Rate(0.0, 1e6),
        "50.0",
        "Heartbeats a second that the whole fleet is spread over, where min_ttl allows",
    ),
    key(
        "heartbeat.failover_ttl",
        Kind::Span(Duration::from_millis(100), DAY),
        "\"300s\"",
        "How long a new leader waits for each node's first heartbeat",
    ),
    key(
        "heartbeat.purge_after",
        Kind::Span(Duration::ZERO, secs(8760 * 3600)),
        "\"0s\"",
        "How long a node may be down before it is removed; 0s for ever",
    ),
    key(
        "relay.servers",
        Kind::Addresses,
        "[]",
        "RPC addresses of servers that a relay begins with; it learns the others",
    ),
    unset(
        "relay.token_file",
        Kind::Path,
        "none",
        "The file with the relay's token, which it needs for its client session if the servers have ACLs",
    ),
    unset(
        "relay.cert_file",
        Kind::Path,
        "the value of tls.cert_file",
        "The certificate that a relay shows to servers, PEM",
    ),
    unset("relay.key_file", Kind::Path, "the value of tls.key_file", "The key of that certificate, PEM"),
    key(
        "relay.proxy_protocol",
        Kind::Flag,
        "false",
        "Whether connections to servers begin with a PROXY header; true where they list the relay as a balancer",
    ),
    key("relay.migrate", Kind::Flag, "true", "Whether calls and streams are taken to another server when theirs ends"),
    key(
        "relay.transfer_timeout",
        Kind::Span(secs(1), secs(600)),
        "\"15s\"",
        "How long a stream may take to be taken up by another server",
    ),
    key(
        "relay.replay_buffer",
        Kind::Size(64 * KIB, 64 * MIB),
        "\"1MiB\"",
        "The size of a write up to which it is kept and sent again",
    ),
    key("relay.stale_lookups", Kind::Flag, "true", "Whether lookups of services get old results during an outage"),
    key("node.enabled", Kind::Flag, "false", "Whether the relay registers its machine as a node"),
    key("node.state_dir", Kind::Path, "\"/var/lib/holdfast-relay\"", "The directory of the node's ID and secret"),
    unset("node.address", Kind::Text, "the machine's address towards the servers", "The node's IP address"),
    unset("node.class", Kind::Name, "none", "The node's class"),
    key("node.pool", Kind::Name, "\"default\"", "The node's pool"),
    unset("node.meta.*", Kind::Text, "none", "The node's metadata of that name"),
    unset("node.token_file", Kind::Path, "none", "The file with the token that may publish the node's services"),
    unset("node.intro_token_file", Kind::Path, "none", "The file with the node's introduction token"),
    unset("node.services_dir", Kind::Path, "none", "The directory with one file for each further service"),
    key("node.allow_commands", Kind::Flag, "false", "Whether the checks in the node's files may run commands"),
    unset("node.command_user", Kind::Name, "the agent's own user", "The user who runs the commands of checks"),
    unset("node.service", Kind::Services, "none", "The services that the node publishes"),
    unset("node.check", Kind::Services, "none", "The checks of the node itself, which count for all its services"),
    key("telemetry.prometheus", Kind::Flag, "true", "Whether /v1/metrics?format=prometheus is served"),
    unset("audit.file", Kind::Path, "none", "Where audit records go; \"stderr\" for standard error"),
    key("audit.rotate", Kind::Flag, "true", "Whether the oldest audit lines are deleted when the log is large"),
    key("audit.enforce", Kind::Flag, "false", "Whether a call runs only after its audit line is on disk"),
    key(
        "backup.every",
        Kind::Span(Duration::ZERO, secs(8760 * 3600)),
        "\"0s\"",
        "How often each server takes a backup, at least 1s; 0s for never",
    ),
    key("backup.keep", Kind::Count(1, 1000), "7", "How many good backups are kept"),
    unset("backup.dir", Kind::Path, "the directory backups in data_dir", "Where backups are kept"),
];

/// The key of that dotted name; any name fits a last part of `*`.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| match key.name.strip_suffix('*') {
        Some(table) => {
            // Names of metadata may contain dots.
            let fits = |rest: &str| !rest.is_empty() && (key.kind == Kind::Text || !rest.contains('.'));
            name.strip_prefix(table).is_some_and(fits)
        }
        None => key.name == name,
    })
}

/// True for the dotted name of a table that has keys.
pub(crate) fn is_table(name: &str) -> bool {
    KEYS.iter().any(|key| key.name.strip_prefix(name).is_some_and(|rest| rest.starts_with('.')))
}

/// Returns the known key or table name that is nearest to an unknown one.
///
/// Nearness is the edit distance of the whole dotted names or of their last parts, so that a key in the wrong table
/// gets the right suggestion.
pub(crate) fn nearest(name: &str) -> &'static str {
    let distance = |known: &str| {
        let whole = strsim::levenshtein(name, known);
        match (name.rsplit('.').next(), known.rsplit('.').next()) {
            // Only where the last part says something: short ones are near to anything.
            (Some(ours), Some(theirs)) if ours.len() > 4 => whole.min(strsim::levenshtein(ours, theirs) + 1),
            _ => whole,
        }
    };
    names().min_by_key(|known| distance(known)).unwrap_or_default()
}

/// Names of all tables and keys.
fn names() -> impl Iterator<Item = &'static str> {
    let tables = KEYS.iter().flat_map(|key| key.name.match_indices('.').map(|(dot, _)| &key.name[..dot]));
    tables.chain(KEYS.iter().map(|key| key.name).filter(|name| !name.ends_with('*')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_found() {
        for (nth, key) in KEYS.iter().enumerate() {
            assert!(KEYS[nth + 1..].iter().all(|other| other.name != key.name), "{}", key.name);
            assert_eq!(find(key.name).map(|found| found.name), Some(key.name));
            assert!(!key.meaning.ends_with('.'), "{}", key.name);
        }
        assert_eq!(find("regions.west").map(|key| key.name), Some("regions.*"));
        assert!(find("regions.").is_none() && find("regions.a.b").is_none() && find("regions").is_none());
        assert!(is_table("rpc") && is_table("cluster.postgres") && is_table("regions"));
        assert!(!is_table("rp") && !is_table("name") && !is_table("rpc.hold_timeout"));
    }

    // R6.25: the nearest known key is named.
    #[test]
    fn misspelled_key_suggests_the_nearest_name() {
        for (unknown, known) in [
            ("rpc.hold_timout", "rpc.hold_timeout"),
            ("hold_timeout", "rpc.hold_timeout"),
            ("limits.max_query_time", "rpc.max_query_time"),
            ("dataDir", "data_dir"),
            ("rcp", "rpc"),
            ("cluster.postgres.uri", "cluster.postgres.url"),
            ("tls.cafile", "tls.ca_file"),
            ("telemetry.prometeus", "telemetry.prometheus"),
            ("heartbeats", "heartbeat"),
        ] {
            assert_eq!(nearest(unknown), known, "{unknown}");
        }
        for far in ["", "server", "x.y.z", "\u{e4}.\u{e4}"] {
            assert!(find(nearest(far)).is_some() || is_table(nearest(far)), "{far}");
        }
    }
}
