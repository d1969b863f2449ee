//! The settings of Consul's agent, and what takes the place of each.

use self::Verdict::{Lost, Protection, Replaced, Unneeded};

/// The verdict on a definition or a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Served,
    /// A setting or a command of holdfast does the same.
    Replaced,
    /// The setting concerns a mechanism that holdfast does without.
    Unneeded,
    Lost,
    /// The setting protects the cluster, so `holdfastd agent` does not start without it.
    Protection,
}

impl Verdict {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Verdict::Served => "served",
            Replaced => "replaced",
            Unneeded => "unneeded",
            Lost | Protection => "lost",
        }
    }
}

/// Names of settings, separated by spaces, with their verdict and its detail. A final `*` stands for any ending.
const SETTINGS: &[(&str, Verdict, &str)] = &[
    ("node_name", Replaced, "name"),
    ("node_meta", Replaced, "node.meta"),
    ("datacenter", Replaced, "datacenter"),
    ("data_dir", Replaced, "node.state_dir, or data_dir on a server"),
    ("server", Replaced, "role"),
    ("bootstrap bootstrap_expect", Replaced, "cluster.bootstrap_expect"),
    ("retry_join start_join", Replaced, "relay.servers, or cluster.join on a server"),
    ("bind_addr advertise_addr", Replaced, "node.address"),
    ("advertise_addr_ipv4 advertise_addr_ipv6", Lost, "a node has one address; give a service another of its own"),
    ("client_addr addresses ports", Replaced, "listen.consul, listen.consul_https and listen.dns"),
    ("enable_local_script_checks", Replaced, "node.allow_commands"),
    ("enable_script_checks", Replaced, "node.allow_commands, for files only: no program can register a command"),
    (
        "acl acl_*",
        Replaced,
        "consul.token_file and dns.token_file, and the tokens that \"holdfast consul import\" copies",
    ),
    (
        "tls ca_file ca_path cert_file key_file server_name verify_* tls_*",
        Replaced,
        "the table tls, and for HTTPS consul.cert_file, consul.key_file and consul.client_ca_file",
    ),
    ("auto_encrypt auto_config", Replaced, "the certificate of \"holdfast join\""),
    ("ui ui_config", Replaced, "listen.ui"),
    ("log_level", Replaced, "holdfastd --log"),
    ("log_* enable_syslog syslog_facility", Replaced, "the log on standard error, which systemd keeps"),
    ("telemetry", Replaced, "telemetry.prometheus, for /v1/agent/metrics with other names of metrics"),
    ("limits", Replaced, "the table limits"),
    ("autopilot", Replaced, "cluster.dead_server_after"),
    ("max_query_time default_query_time", Replaced, "rpc.max_query_time and rpc.default_query_time"),
    ("session_ttl_min", Replaced, "locks.min_ttl"),
    ("auto_reload_config", Lost, "files are read only at a reload"),
    ("encrypt encrypt_* gossip_* serf_* disable_keyring_file", Unneeded, "there is no gossip"),
    ("retry_interval retry_max rejoin_after_leave", Unneeded, "an agent tries until a server answers"),
    ("leave_on_terminate skip_leave_on_interrupt", Replaced, "\"holdfast leave\"; a mere stop never leaves"),
    ("reconnect_timeout advertise_reconnect_timeout", Replaced, "heartbeat.purge_after"),
    ("node_id disable_host_node_id", Unneeded, "an agent makes its own ID"),
    ("performance protocol raft_* check_update_interval", Unneeded, "the setting tunes Consul's own protocols"),
    ("check_output_max_size discard_check_output", Unneeded, "an output has at most 512 bytes"),
    (
        "disable_update_check disable_anonymous_signature disable_remote_exec disable_coordinates enable_debug pid_file",
        Unneeded,
        "holdfast has no such feature",
    ),
    ("primary_datacenter", Unneeded, "a cluster has no primary datacenter"),
    ("domain", Replaced, "dns.domain"),
    ("alt_domain", Lost, "DNS serves one domain"),
    ("dns_config", Replaced, "dns.ttl and dns.truncate, and no other of its options"),
    ("recursors recursor", Replaced, "dns.recursors, for the clients in dns.forward_for"),
    ("watches", Lost, "the agent runs no watch; \"consul watch\" works as a service of its own"),
    ("connect.enabled", Unneeded, "the service mesh is turned off"),
    ("connect config_entries enable_central_service_config", Lost, "the service mesh is not served"),
    (
        "retry_join_wan start_join_wan retry_interval_wan retry_max_wan advertise_addr_wan* translate_wan_addrs peering",
        Lost,
        "other datacenters are not served",
    ),
    (
        "cache discovery_max_stale use_streaming_backend rpc experiments server_rejoin_age_max disable_kv_key_validation \
         disable_http_unprintable_char_filter",
        Unneeded,
        "the setting tunes Consul's own workings",
    ),
    ("license_* reporting snapshot_agent", Unneeded, "the setting belongs to another of Consul's products"),
    ("ui_dir ui_content_path", Lost, "the web page is built in, and is at /ui/"),
    ("read_replica non_voting_server", Lost, "every server votes"),
    ("primary_gateways* reconnect_timeout_wan", Lost, "other datacenters are not served"),
    ("xds default_intention_policy", Lost, "the service mesh is not served"),
    ("partition segment segments", Lost, "partitions and segments are not served"),
];

const NO_TLS: &str = "holdfastd agent verifies no certificates, and does not start without this protection; set up a \
                      cluster with TLS by \"holdfast init\" and \"holdfast join\", as holdfast-from-consul(7) shows";
const NO_LIST_POLICY: &str = "a token that may read keys may also list them, and holdfast does not start without this \
                              protection; remove the setting if you accept that";
const NO_FILTER: &str = "holdfast has no such restriction, and does not start without it; remove the setting, and use \
                         ACLs or a firewall";

/// The verdicts of `holdfastd agent` that differ from those in [`SETTINGS`]. A name covers all below it.
const OF_AGENT: &[(&str, Verdict, &str)] = &[
    ("verify_* tls.defaults.verify_* tls.internal_rpc.verify_* tls.https.verify_*", Protection, NO_TLS),
    (
        "auto_encrypt.tls auto_encrypt.allow_tls auto_config.enabled auto_config.authorization.enabled",
        Protection,
        NO_TLS,
    ),
    ("http_config.allow_write_http_from http_config.block_endpoints serf_lan_allowed_cidrs", Protection, NO_FILTER),
    (
        "tls ca_file ca_path cert_file key_file server_name tls_*",
        Lost,
        "holdfastd agent has TLS only at its HTTPS port",
    ),
    ("acl.enable_key_list_policy acl_enable_key_list_policy", Protection, NO_LIST_POLICY),
    (
        "acl.enable_token_* acl.policy_ttl acl.role_ttl acl.token_ttl acl.down_policy acl.msp_disable_bootstrap acl_ttl \
         acl.tokens.replication acl.tokens.managed_service_provider \
         acl_down_policy acl_replication_token acl_enforce_version_8 enable_acl_replication",
        Unneeded,
        "the servers check every token",
    ),
    ("encrypt_verify_incoming encrypt_verify_outgoing", Unneeded, "there is no gossip"),
    ("acl.tokens.* acl.* acl* encrypt*", Protection, "Consul has no such setting; correct the name of this protection"),
    ("connect.enabled", Lost, "the service mesh is not served"),
    ("ui_config.dir ui_config.content_path", Lost, "the web page is built in, and is at /ui/"),
    ("ui_config", Lost, "the web page has no such setting"),
    ("http_config.response_headers", Replaced, "listen.http_origins"),
    ("http_config.use_cache log_rotate_* syslog_facility", Unneeded, "the setting tunes Consul's own workings"),
    ("log_* enable_syslog", Lost, "the log goes to standard error, as text"),
];

/// Whether a name in a table stands for this path, or for a setting above it.
pub(super) fn covers(name: &str, path: &str) -> bool {
    match name.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => path.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')),
    }
}

/// Returns the verdict of `holdfastd agent` on a value that it does not translate, between the start of the path that
/// the verdict concerns and its detail.
pub(super) fn judge_path(path: &str) -> (&str, Verdict, &'static str) {
    let start = |parts: usize| path.match_indices('.').nth(parts).map_or(path, |(at, _)| &path[..at]);
    let own = OF_AGENT.iter().find_map(|(names, verdict, detail)| {
        let name = names.split_whitespace().find(|name| covers(name, path))?;
        Some((start(name.matches('.').count()), *verdict, *detail))
    });
    own.unwrap_or_else(|| {
        let (verdict, detail) = judge(start(0));
        (start(0), verdict, detail)
    })
}

/// Returns the verdict on a setting, and its detail.
pub(crate) fn judge(name: &str) -> (Verdict, &'static str) {
    let name = name.to_ascii_lowercase();
    let found = SETTINGS.iter().find(|(names, ..)| names.split_whitespace().any(|known| covers(known, &name)));
    found.map_or((Lost, "holdfast has no such setting"), |(_, verdict, detail)| (*verdict, *detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::keys::KEYS;

    #[test]
    fn every_named_replacement_is_a_key() {
        let words = SETTINGS.iter().chain(OF_AGENT).flat_map(|(_, _, detail)| detail.split([' ', ',', ';']));
        for word in words.filter(|word| word.contains(['.', '_'])) {
            assert!(KEYS.iter().any(|key| key.name.trim_end_matches(".*") == word), "{word}");
        }
        assert_eq!(
            ["Node_Name", "raft_protocol", "watches", "x"].map(|it| judge(it).0),
            [Replaced, Unneeded, Lost, Lost]
        );
    }
}
