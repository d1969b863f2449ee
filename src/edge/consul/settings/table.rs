//! The table of the settings of Consul's agent, up to version 1.22, with the verdict on each.

use self::Kind::{Block, Flag, List, Map, Text};
use self::Verdict::{Changed, Lost, Protection, Replaced, Taken, Unneeded};

/// The way in which holdfast takes the place of Consul's agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `holdfast join --from-consul`
    Join,
    /// `holdfastd agent`, as in a container.
    Agent,
}

/// The fate of a definition or a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The agent serves the definition.
    Served,
    /// The value is read, and sets holdfast's equivalent.
    Taken,
    /// The value is ignored, but a setting or a command of holdfast does the same.
    Replaced,
    /// The setting concerns a mechanism that holdfast does without.
    Unneeded,
    /// holdfast lacks the feature.
    Lost,
    /// Neither holdfast nor Consul has the setting.
    Unknown,
    /// holdfast has the feature, but does not do what the value asks for.
    Changed,
    /// The setting restricts who may call, and holdfast cannot do that. Its loss stops a join or a start.
    Protection,
    /// The value cannot be used, which stops a join or a start.
    Refused,
}

impl Verdict {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Verdict::Served => "served",
            Taken | Replaced => "replaced",
            Unneeded => "unneeded",
            Lost | Verdict::Unknown | Changed | Protection | Verdict::Refused => "lost",
        }
    }

    pub(crate) fn is_loss(self) -> bool {
        !matches!(self, Verdict::Served | Taken | Replaced | Unneeded)
    }
}

/// The form of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::edge::consul) enum Kind {
    /// True or false. Its flag needs no value.
    Flag,
    Text,
    /// A list, to which each file and each flag adds its items.
    List,
    /// Texts under keys that the user chooses.
    Map,
    /// A setting with all below it, unless those have rows of their own. A final `*` in its path stands for any ending.
    Block,
}

/// A verdict, with the equivalent in holdfast or the reason.
type Ruling = (Verdict, &'static str);

/// One of Consul's settings.
#[derive(Debug)]
pub(in crate::edge::consul) struct Setting {
    /// The names that lead to the value, joined by dots.
    pub(in crate::edge::consul) path: &'static str,
    pub(in crate::edge::consul) kind: Kind,
    /// The paths of older versions, which apply if the present one has no value.
    older: &'static [&'static str],
    pub(in crate::edge::consul) flags: &'static [&'static str],
    /// The values that turn nothing on, besides the usual ones.
    off: &'static [&'static str],
    join: Ruling,
    agent: Ruling,
    /// Whether [`switch`] has made the row.
    is_switch: bool,
}

/// Returns a row with the same verdict in both modes.
const fn row(path: &'static str, kind: Kind, both: Ruling) -> Setting {
    Setting { path, kind, older: &[], flags: &[], off: &[], join: both, agent: both, is_switch: false }
}

/// Returns the row of a flag that becomes the value of holdfast's `key`, which is off by default, in both modes.
const fn switch(path: &'static str, key: &'static str) -> Setting {
    Setting { is_switch: true, ..row(path, Flag, (Taken, key)) }
}

/// Returns Consul's path and holdfast's key for each such flag.
pub(crate) fn switches() -> impl Iterator<Item = (&'static str, &'static str)> {
    TABLE.iter().filter(|row| row.is_switch).map(|row| (row.path, row.join.1))
}

impl Setting {
    const fn older(self, older: &'static [&'static str]) -> Setting {
        Setting { older, ..self }
    }

    const fn flags(self, flags: &'static [&'static str]) -> Setting {
        Setting { flags, ..self }
    }

    const fn off(self, off: &'static [&'static str]) -> Setting {
        Setting { off, ..self }
    }

    /// Gives `holdfastd agent` another verdict.
    const fn agent(self, agent: Ruling) -> Setting {
        Setting { agent, ..self }
    }

    /// Returns the present path, and then the older ones.
    pub(in crate::edge::consul) fn paths(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.path).chain(self.older.iter().copied())
    }

    pub(in crate::edge::consul) fn ruling(&self, mode: Mode) -> Ruling {
        if mode == Mode::Join { self.join } else { self.agent }
    }

    /// Whether a value turns nothing on.
    pub(super) fn is_off(&self, text: &str) -> bool {
        ["", "false", "0", "0s", "-1"].iter().chain(self.off).any(|off| off.eq_ignore_ascii_case(text))
    }

    fn covers(&self, own: &str, path: &str) -> bool {
        match own.strip_suffix('*') {
            Some(start) => path.starts_with(start),
            None => path.strip_prefix(own).is_some_and(|rest| match self.kind {
                Flag | Text | List => rest.is_empty(),
                Map => rest.starts_with('.'),
                Block => rest.is_empty() || rest.starts_with('.'),
            }),
        }
    }

    /// Returns the row that fits a path best, and the start of the path that the row is about.
    pub(in crate::edge::consul) fn of(path: &str) -> (&'static Setting, &str) {
        let all = TABLE.iter().flat_map(|row| row.paths().map(move |own| (row, own)));
        let best = all.filter(|(row, own)| row.covers(own, path)).max_by_key(|(_, own)| own.len());
        let Some((row, own)) = best else { return (&UNKNOWN, path) };
        let end = path.match_indices('.').nth(own.matches('.').count()).filter(|_| row.kind != Map);
        (row, end.map_or(path, |(at, _)| &path[..at]))
    }
}

static UNKNOWN: Setting = row("", Block, NOT_CONSULS);

const NOT_CONSULS: Ruling = (Verdict::Unknown, "neither holdfast nor Consul 2.0 has such a setting");
const NO_SUCH: Ruling = (Lost, "holdfast has no such setting");
const NO_FEATURE: Ruling = (Unneeded, "holdfast has no such feature");
const NO_GOSSIP: Ruling = (Unneeded, "there is no gossip");
const NO_MESH: Ruling = (Lost, "the service mesh is not served");
const LINK: Ruling = (Replaced, "\"holdfast site link\"");
const NO_WAN_ADDRESS: Ruling = (Lost, "another site must reach the servers' and the nodes' own addresses");
const NO_SEGMENTS: Ruling = (Lost, "partitions and segments are not served");
const TUNES_PROTOCOLS: Ruling = (Unneeded, "the setting tunes Consul's own protocols");
const TUNES_CONSUL: Ruling = (Unneeded, "the setting tunes Consul's own workings");
const OTHER_PRODUCT: Ruling = (Unneeded, "the setting belongs to another of Consul's products");
const ALWAYS_TRIES: Ruling = (Unneeded, "an agent tries until a server answers");
const OWN_ID: Ruling = (Unneeded, "an agent makes its own ID");
const SHORT_OUTPUT: Ruling = (Unneeded, "an output has at most 512 bytes");
const SERVERS_CHECK: Ruling = (Unneeded, "the servers check every token");
const BUILT_IN_PAGE: Ruling = (Lost, "the web page is built in, and is at /ui/");
const ONE_ADDRESS: Ruling = (Lost, "a node has one address; give a service another of its own");
const LISTENERS: Ruling = (Taken, "listen.consul, listen.consul_https and listen.dns");
const OWN_LOG: Ruling = (Replaced, "the log on standard error, which systemd keeps");
const TEXT_LOG: Ruling = (Lost, "the log goes to standard error, as text");
const OWN_LIMITS: Ruling = (Replaced, "the table limits");
const OWN_LEAVE: Ruling = (Replaced, "\"holdfast leave\"; a mere stop never leaves");
const JOIN_TOKEN: Ruling = (Replaced, "the servers and the ports of the join token");
const AGENTS_TOKEN: Ruling = (Replaced, "node.token_file, with the token that the join gets");
const CERTIFICATE: Ruling = (Replaced, "the certificate of \"holdfast join\"");
const CERT_FILE: Ruling = (Taken, "consul.cert_file, for the HTTPS port");
const KEY_FILE: Ruling = (Taken, "consul.key_file, for the HTTPS port");
const CA_FILE: Ruling = (Taken, "consul.client_ca_file, if the HTTPS port demands certificates");
const TLS_VERSIONS: Ruling = (Changed, "the HTTPS port takes TLS 1.2 and 1.3");
const OLD_TLS: &[&str] = &["tls10", "tls11", "tls12", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLS_AUTO"];
const MEMBER_TLS: Ruling = (Taken, "the table tls, for the traffic between the members");
const OWN_CHOICE: Ruling = (Lost, "holdfast chooses its ciphers itself, and reads CAs only from one file");
const MISSPELT: Ruling = (Protection, "Consul has no such setting; correct the name of this protection");
const NO_AUTO_CONFIG: Ruling =
    (Protection, "holdfast does not start without this protection; give the clients certificates instead");
const NO_FILTER: Ruling = (
    Protection,
    "holdfast has no such restriction, and does not start without it; remove the setting, and use ACLs or a firewall",
);

/// The settings. A verdict applies to both modes, unless `agent` follows it.
#[rustfmt::skip]
pub(in crate::edge::consul) static TABLE: &[Setting] = &[
    // The node.
    row("node_name", Text, (Taken, "name")).flags(&["node"]),
    row("node_meta", Map, (Taken, "node.meta")).flags(&["node-meta"]),
    row("node_id", Text, OWN_ID).flags(&["node-id"]),
    row("disable_host_node_id", Flag, OWN_ID).flags(&["disable-host-node-id"]),
    row("datacenter", Text, (Taken, "datacenter")).flags(&["datacenter", "dc"]),
    row("data_dir", Text, (Taken, "node.state_dir, or data_dir on a server")).flags(&["data-dir"]),
    row("bind_addr", Text, (Taken, "node.address")).flags(&["bind"]),
    row("advertise_addr", Text, (Taken, "node.address")).flags(&["advertise"]),
    row("advertise_addr_ipv4", Text, ONE_ADDRESS),
    row("advertise_addr_ipv6", Text, ONE_ADDRESS),
    row("enable_local_script_checks", Flag, (Taken, "node.allow_commands")).flags(&["enable-local-script-checks"]),
    row("enable_script_checks", Flag, (Taken, "node.allow_commands, for files only: no program can register a command"))
        .flags(&["enable-script-checks"]),
    row("check_output_max_size", Text, SHORT_OUTPUT).flags(&["check_output_max_size"]),
    row("discard_check_output", Flag, SHORT_OUTPUT),
    row("check_update_interval", Text, TUNES_PROTOCOLS),
    row("watches", Block, (Lost, "the agent runs no watch; \"consul watch\" works as a service of its own")),
    row("auto_reload_config", Flag, (Lost, "files are read only at a reload")).flags(&["auto-reload-config"]),

    // Membership.
    row("server", Flag, (Taken, "role")).flags(&["server"]),
    row("bootstrap", Flag, (Replaced, "\"holdfast init\"")).agent((Taken, "cluster.bootstrap_expect"))
        .flags(&["bootstrap"]),
    row("bootstrap_expect", Text, (Replaced, "\"holdfast init\"")).agent((Taken, "cluster.bootstrap_expect"))
        .flags(&["bootstrap-expect"]),
    row("retry_join", List, JOIN_TOKEN).agent((Taken, "relay.servers, or cluster.join on a server"))
        .older(&["start_join"]).flags(&["retry-join", "join"]),
    row("retry_interval", Text, ALWAYS_TRIES).flags(&["retry-interval"]),
    row("retry_max", Text, ALWAYS_TRIES).flags(&["retry-max"]),
    row("rejoin_after_leave", Flag, ALWAYS_TRIES).flags(&["rejoin"]),
    row("leave_on_terminate", Flag, OWN_LEAVE).agent((Taken, "a departure at a signal")),
    row("skip_leave_on_interrupt", Flag, OWN_LEAVE).agent((Taken, "a departure at a signal")),
    row("reconnect_timeout", Text, (Replaced, "heartbeat.purge_after")),
    row("advertise_reconnect_timeout", Text, (Replaced, "heartbeat.purge_after")),
    row("autopilot", Block, (Replaced, "cluster.dead_server_after")),
    row("read_replica", Flag, (Lost, "every server votes"))
        .older(&["non_voting_server"]).flags(&["read-replica", "non-voting-server"]),
    row("server_rejoin_age_max", Text, TUNES_CONSUL),
    row("encrypt", Text, NO_GOSSIP).agent((Taken, "cluster.secret_file")).flags(&["encrypt"]),
    row("encrypt_verify_incoming", Flag, NO_GOSSIP),
    row("encrypt_verify_outgoing", Flag, NO_GOSSIP),
    row("encrypt_*", Block, NOT_CONSULS).agent(MISSPELT),
    row("disable_keyring_file", Flag, NO_GOSSIP).agent((Taken, "cluster.secret_file")).flags(&["disable-keyring-file"]),
    row("gossip_*", Block, NO_GOSSIP),
    row("serf_lan", Text, NO_GOSSIP).flags(&["serf-lan-bind"]),
    row("serf_lan_allowed_cidrs", List, CERTIFICATE).agent(NO_FILTER).flags(&["serf-lan-allowed-cidrs"]),
    row("serf_wan", Text, NO_GOSSIP).flags(&["serf-wan-bind"]),
    row("serf_wan_allowed_cidrs", List, NO_GOSSIP).agent((Taken, "consul.wan, which it turns off"))
        .flags(&["serf-wan-allowed-cidrs"]),

    // Listeners.
    row("client_addr", Text, LISTENERS).flags(&["client"]),
    row("addresses.http", Text, LISTENERS),
    row("addresses.https", Text, LISTENERS),
    row("addresses.dns", Text, LISTENERS),
    row("addresses.grpc*", Block, NO_FEATURE),
    row("ports.http", Text, LISTENERS).flags(&["http-port"]),
    row("ports.https", Text, LISTENERS).flags(&["https-port"]),
    row("ports.dns", Text, LISTENERS).flags(&["dns-port"]),
    row("ports.server", Text, JOIN_TOKEN).agent((Taken, "listen.rpc")).flags(&["server-port"]),
    row("ports.serf_lan", Text, NO_GOSSIP).agent((Taken, "listen.join")).flags(&["serf-lan-port"]),
    row("ports.serf_wan", Text, NO_GOSSIP).agent((Taken, "listen.join_wan")).flags(&["serf-wan-port"]),
    row("ports.grpc", Text, (Changed, NO_MESH.1)).flags(&["grpc-port"]),
    row("ports.grpc_tls", Text, (Changed, NO_MESH.1)).flags(&["grpc-tls-port"]),
    row("ports.sidecar_*", Block, NO_FEATURE),
    row("ports.expose_*", Block, NO_FEATURE),
    row("unix_sockets", Block, (Lost, "Consul's API has no Unix socket")),

    // HTTP.
    row("http_config.block_endpoints", List, (Protection, "no route can be blocked; use ACLs or a firewall"))
        .agent(NO_FILTER),
    row("http_config.allow_write_http_from", List, (Protection, "writes are not limited by address; use ACLs or a firewall"))
        .agent(NO_FILTER).flags(&["allow-write-http-from"]),
    row("http_config.response_headers", Block, (Replaced, "listen.http_origins")),
    row("http_config.use_cache", Flag, TUNES_CONSUL),
    row("ui_config.enabled", Flag, (Replaced, "listen.ui")).agent((Taken, "consul.ui")).older(&["ui"]).flags(&["ui"]),
    row("ui_config.dir", Text, BUILT_IN_PAGE).older(&["ui_dir"]).flags(&["ui-dir"]),
    row("ui_config.content_path", Text, BUILT_IN_PAGE).older(&["ui_content_path"]).flags(&["ui-content-path"]),
    row("ui_config", Block, (Lost, "the web page has no such setting")),
    row("max_query_time", Text, (Replaced, "rpc.max_query_time")).agent((Taken, "rpc.max_query_time"))
        .flags(&["max-query-time"]),
    row("default_query_time", Text, (Replaced, "rpc.default_query_time")).agent((Taken, "rpc.default_query_time"))
        .flags(&["default-query-time"]),
    row("session_ttl_min", Text, (Replaced, "locks.min_ttl")).agent((Taken, "locks.min_ttl")),
    row("limits.http_max_conns_per_client", Text, OWN_LIMITS).agent((Taken, "limits.consul_max_conns_per_client")),
    row("limits.kv_max_value_size", Text, (Replaced, "consul.max_value_size")).agent((Taken, "consul.max_value_size")),
    row("limits.txn_max_req_len", Text, (Replaced, "consul.max_value_size")).agent((Taken, "consul.max_value_size")),
    row("limits", Block, OWN_LIMITS),
    row("disable_http_unprintable_char_filter", Flag, TUNES_CONSUL),
    row("disable_kv_key_validation", Flag, TUNES_CONSUL),

    // DNS.
    row("domain", Text, (Taken, "dns.domain")).flags(&["domain"]),
    row("alt_domain", Text, (Lost, "DNS serves one domain")).flags(&["alt-domain"]),
    row("recursors", List, (Taken, "dns.recursors, for the clients in dns.forward_for"))
        .older(&["recursor"]).flags(&["recursor"]),
    row("dns_config.service_ttl", Map, (Taken, "dns.ttl")),
    row("dns_config.node_ttl", Text, (Taken, "dns.ttl")),
    switch("dns_config.enable_truncate", "dns.truncate"),
    switch("dns_config.only_passing", "dns.only_passing"),
    row("dns_config.a_record_limit", Text, (Taken, "dns.a_record_limit")),
    row("dns_config.recursor_timeout", Text, (Taken, "dns.recursor_timeout")),
    row("dns_config.recursor_strategy", Text, (Changed, "recursors are asked in their order")).off(&["sequential"]),
    row("dns_config.allow_stale", Flag, TUNES_CONSUL),
    row("dns_config.max_stale", Text, TUNES_CONSUL),
    row("dns_config.use_cache", Flag, TUNES_CONSUL),
    row("dns_config.cache_max_age", Text, TUNES_CONSUL),
    row("dns_config.disable_compression", Flag, TUNES_CONSUL),
    row("dns_config.udp_answer_limit", Text, (Taken, "dns.udp_answer_limit")),
    row("dns_config.soa.refresh", Text, (Taken, "dns.soa_refresh")),
    row("dns_config.soa.retry", Text, (Taken, "dns.soa_retry")),
    row("dns_config.soa.expire", Text, (Taken, "dns.soa_expire")),
    row("dns_config.soa.min_ttl", Text, (Taken, "dns.soa_min_ttl")),
    row("dns_config.enable_additional_node_meta_txt", Flag, NO_FEATURE),
    row("dns_config.prefer_namespace", Flag, OTHER_PRODUCT),

    // ACLs.
    row("acl.enabled", Flag, (Taken, "the tokens that \"holdfast consul import\" copies")).agent((Taken, "acl.enabled")),
    row("acl_datacenter", Text, (Taken, "the tokens that \"holdfast consul import\" copies")).agent((Taken, "acl.enabled")),
    row("acl.default_policy", Text, (Taken, "consul.default_policy on the servers, with which the join compares it"))
        .agent((Taken, "consul.default_policy")).older(&["acl_default_policy"]),
    row("acl.enable_token_persistence", Flag, (Taken, "the stored tokens of agent/token")),
    row("acl.tokens.default", Text, (Taken, "consul.token_file")).older(&["acl_token"]),
    row("acl.tokens.dns", Text, (Taken, "dns.token_file")),
    row("acl.tokens.agent", Text, AGENTS_TOKEN).agent((Taken, "node.token_file")).older(&["acl_agent_token"]),
    row("acl.tokens.config_file_service_registration", Text, AGENTS_TOKEN).agent((Taken, "node.token_file")),
    row("acl.tokens.initial_management", Text, (Replaced, "the tokens that \"holdfast consul import\" copies"))
        .agent((Taken, "acl.initial_token_file")).older(&["acl.tokens.master", "acl_master_token"]),
    row("acl.tokens.agent_recovery", Text, (Replaced, "root's commands on the machine"))
        .agent((Taken, "the token that may join and leave"))
        .older(&["acl.tokens.agent_master", "acl_agent_master_token"]),
    row("acl.enable_key_list_policy", Flag, (Protection, "a token that may read keys may also list them"))
        .agent((Protection, "a token that may read keys may also list them, and holdfast does not start without this \
                             protection; remove the setting if you accept that"))
        .older(&["acl_enable_key_list_policy"]),
    row("acl.tokens.replication", Text, SERVERS_CHECK).older(&["acl_replication_token"]),
    row("acl.tokens.managed_service_provider", Block, SERVERS_CHECK),
    row("acl.enable_token_replication", Flag, SERVERS_CHECK).older(&["enable_acl_replication"]),
    row("acl.down_policy", Text, SERVERS_CHECK).older(&["acl_down_policy"]),
    row("acl.token_ttl", Text, SERVERS_CHECK).older(&["acl_ttl"]),
    row("acl.policy_ttl", Text, SERVERS_CHECK),
    row("acl.role_ttl", Text, SERVERS_CHECK),
    row("acl.disabled_ttl", Text, SERVERS_CHECK),
    row("acl.msp_disable_bootstrap", Flag, SERVERS_CHECK),
    row("acl_enforce_version_8", Flag, SERVERS_CHECK),
    row("acl.tokens.*", Block, NOT_CONSULS).agent(MISSPELT),
    row("acl.*", Block, NOT_CONSULS).agent(MISSPELT),
    row("acl*", Block, NOT_CONSULS).agent(MISSPELT),

    // TLS. The first path that has a value applies to the HTTPS port.
    row("tls.https.cert_file", Text, CERT_FILE).older(&["tls.defaults.cert_file", "cert_file"]),
    row("tls.https.key_file", Text, KEY_FILE).older(&["tls.defaults.key_file", "key_file"]),
    row("tls.https.ca_file", Text, CA_FILE).older(&["tls.defaults.ca_file", "ca_file"]),
    row("tls.https.verify_incoming", Flag, CA_FILE),
    row("verify_incoming_https", Flag, CA_FILE),
    row("tls.defaults.verify_incoming", Flag, CA_FILE).older(&["verify_incoming"]),
    row("tls.https.tls_min_version", Text, TLS_VERSIONS).agent((Taken, "the versions of TLS"))
        .older(&["tls.defaults.tls_min_version", "tls_min_version"]).off(OLD_TLS),
    row("tls.https.verify_outgoing", Flag, CERTIFICATE).agent((Unneeded, "checks verify their servers by default")),
    row("tls.internal_rpc.ca_file", Text, CERTIFICATE).agent(MEMBER_TLS),
    row("tls.internal_rpc.cert_file", Text, CERTIFICATE).agent(MEMBER_TLS),
    row("tls.internal_rpc.key_file", Text, CERTIFICATE).agent(MEMBER_TLS),
    row("tls.internal_rpc.tls_min_version", Text, CERTIFICATE).agent(MEMBER_TLS).off(OLD_TLS),
    row("tls.internal_rpc.verify_incoming", Flag, CERTIFICATE).agent(MEMBER_TLS),
    row("verify_incoming_rpc", Flag, CERTIFICATE).agent(MEMBER_TLS),
    row("tls.internal_rpc.verify_outgoing", Flag, CERTIFICATE).agent(MEMBER_TLS)
        .older(&["tls.defaults.verify_outgoing", "verify_outgoing"]),
    row("tls.internal_rpc.verify_server_hostname", Flag, CERTIFICATE).agent(MEMBER_TLS)
        .older(&["verify_server_hostname", "tls.defaults.verify_server_hostname"]),
    row("tls.defaults.verify_*", Block, CERTIFICATE).agent(MISSPELT).older(&["verify_*"]),
    row("tls.https.verify_*", Block, CERTIFICATE).agent(MISSPELT),
    row("tls.internal_rpc.verify_*", Block, CERTIFICATE).agent(MISSPELT),
    row("tls.grpc", Block, CERTIFICATE).agent(NO_FEATURE),
    row("tls", Block, CERTIFICATE).agent(OWN_CHOICE).older(&["tls_*", "ca_path", "server_name"]),
    row("auto_encrypt.tls", Flag, CERTIFICATE).agent(MEMBER_TLS),
    row("auto_encrypt.allow_tls", Flag, CERTIFICATE).agent(MEMBER_TLS),
    row("auto_encrypt.dns_san", List, CERTIFICATE).agent((Taken, "the self-signed certificate of the HTTPS port")),
    row("auto_encrypt.ip_san", List, CERTIFICATE).agent((Taken, "the self-signed certificate of the HTTPS port")),
    row("auto_encrypt", Block, CERTIFICATE).agent(MISSPELT),
    row("auto_config.enabled", Flag, CERTIFICATE).agent(NO_AUTO_CONFIG),
    row("auto_config.authorization.enabled", Flag, CERTIFICATE).agent(NO_AUTO_CONFIG),
    row("auto_config", Block, CERTIFICATE),

    // The log and metrics.
    row("log_level", Text, (Replaced, "holdfastd --log")).agent((Taken, "holdfastd --log")).flags(&["log-level"]),
    row("log_file", Text, OWN_LOG).agent(TEXT_LOG).flags(&["log-file"]),
    row("log_json", Flag, OWN_LOG).agent(TEXT_LOG).flags(&["log-json"]),
    row("log_rotate_bytes", Text, OWN_LOG).agent(TUNES_CONSUL).flags(&["log-rotate-bytes"]),
    row("log_rotate_duration", Text, OWN_LOG).agent(TUNES_CONSUL).flags(&["log-rotate-duration"]),
    row("log_rotate_max_files", Text, OWN_LOG).agent(TUNES_CONSUL).flags(&["log-rotate-max-files"]),
    row("enable_syslog", Flag, OWN_LOG).agent(TEXT_LOG).flags(&["syslog"]),
    row("syslog_facility", Text, OWN_LOG).agent(TUNES_CONSUL),
    row("telemetry", Block, (Replaced, "telemetry.prometheus, for /v1/agent/metrics with other names of metrics")),

    // The service mesh, other datacenters and partitions.
    row("connect.enabled", Flag, NO_MESH),
    row("connect", Block, NO_MESH),
    row("config_entries", Block, NO_MESH),
    row("enable_central_service_config", Flag, NO_MESH),
    row("xds", Block, NO_MESH),
    row("default_intention_policy", Text, NO_MESH),
    row("primary_datacenter", Text, (Unneeded, "a cluster has no primary datacenter")),
    row("retry_join_wan", List, LINK).agent((Taken, "consul.wan_join"))
        .older(&["start_join_wan"]).flags(&["retry-join-wan", "join-wan"]),
    row("retry_interval_wan", Text, ALWAYS_TRIES).flags(&["retry-interval-wan"]),
    row("retry_max_wan", Text, ALWAYS_TRIES).flags(&["retry-max-wan"]),
    row("reconnect_timeout_wan", Text, (Replaced, "\"holdfast site unlink\"")),
    row("advertise_addr_wan", Text, NO_WAN_ADDRESS).flags(&["advertise-wan"]),
    row("advertise_addr_wan_*", Block, NO_WAN_ADDRESS),
    row("translate_wan_addrs", Flag, NO_WAN_ADDRESS),
    row("primary_gateways", List, NO_MESH).flags(&["primary-gateway"]),
    row("primary_gateways_interval", Text, NO_MESH),
    row("peering", Block, (Lost, "peering is not served; link sites with \"holdfast site link\"")),
    row("partition", Text, NO_SEGMENTS).off(&["default"]),
    row("segment", Text, NO_SEGMENTS).flags(&["segment"]),
    row("segments", Block, NO_SEGMENTS),

    // Consul's own workings.
    row("performance", Block, TUNES_PROTOCOLS),
    row("protocol", Text, TUNES_PROTOCOLS).flags(&["protocol"]),
    row("raft_protocol", Text, TUNES_PROTOCOLS).flags(&["raft-protocol"]),
    row("raft_*", Block, TUNES_PROTOCOLS),
    row("cache", Block, TUNES_CONSUL),
    row("discovery_max_stale", Text, TUNES_CONSUL),
    row("use_streaming_backend", Flag, TUNES_CONSUL),
    row("rpc", Block, TUNES_CONSUL),
    row("experiments", List, TUNES_CONSUL),
    row("pid_file", Text, NO_FEATURE).flags(&["pid-file"]),
    row("enable_debug", Flag, NO_FEATURE),
    row("disable_update_check", Flag, NO_FEATURE),
    row("disable_anonymous_signature", Flag, NO_FEATURE),
    row("disable_remote_exec", Flag, NO_FEATURE),
    row("disable_coordinates", Flag, NO_FEATURE),
    row("locality", Block, NO_SUCH),
    row("tagged_addresses", Block, NO_SUCH),
    row("feature_gates", Block, NO_SUCH),
    row("token_dirs", Block, NO_SUCH),
    row("cloud", Block, OTHER_PRODUCT),
    row("audit", Block, OTHER_PRODUCT),
    row("enable_agent_tls_for_checks", Flag, NO_SUCH),
    row("http_config.max_header_bytes", Text, NO_SUCH),
    row("http_config.read_*", Block, NO_SUCH),
    row("http_config.write_timeout", Text, NO_SUCH),
    row("http_config.idle_timeout", Text, NO_SUCH),
    row("ports.proxy_*", Block, NO_MESH),
    row("license_*", Block, OTHER_PRODUCT),
    row("reporting", Block, OTHER_PRODUCT),
    row("snapshot_agent", Block, OTHER_PRODUCT),
];
