//! The settings of Consul's agent, and what takes the place of each.

use self::Verdict::{Lost, Replaced, Unneeded};

/// The verdict on a definition or a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Served,
    /// A setting or a command of holdfast does the same.
    Replaced,
    /// The setting concerns a mechanism that holdfast does without.
    Unneeded,
    Lost,
}

impl Verdict {
    pub(super) fn word(self) -> &'static str {
        match self {
            Verdict::Served => "served",
            Replaced => "replaced",
            Unneeded => "unneeded",
            Lost => "lost",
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
    ("client_addr addresses ports", Replaced, "listen.consul and listen.dns"),
    ("enable_local_script_checks", Replaced, "node.allow_commands"),
    ("enable_script_checks", Replaced, "node.allow_commands, for files only: no program can register a command"),
    ("acl acl_*", Replaced, "acl.enabled, node.token_file and consul.token_file; Consul's tokens do not carry over"),
    ("tls ca_file ca_path cert_file key_file server_name verify_* tls_*", Replaced, "the table tls"),
    ("auto_encrypt auto_config", Replaced, "the certificate of \"holdfast join\""),
    ("ui ui_config", Replaced, "listen.ui"),
    ("log_level", Replaced, "holdfastd --log"),
    ("log_* enable_syslog syslog_facility", Replaced, "the log on standard error, which systemd keeps"),
    ("telemetry", Replaced, "telemetry.prometheus, with other names of metrics"),
    ("limits", Replaced, "the table limits"),
    ("autopilot", Replaced, "cluster.dead_server_after"),
    ("max_query_time default_query_time", Replaced, "rpc.max_query_time and rpc.default_query_time"),
    ("auto_reload_config", Lost, "files are read only at a reload"),
    ("encrypt encrypt_* gossip_* serf_* disable_keyring_file", Unneeded, "there is no gossip"),
    ("retry_interval retry_max rejoin_after_leave", Unneeded, "an agent tries until a server answers"),
    ("leave_on_terminate skip_leave_on_interrupt", Unneeded, "a stopping agent tells the servers"),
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
    ("partition segment segments", Lost, "partitions and segments are not served"),
];

/// Returns the verdict on a setting, and its detail.
pub(super) fn judge(name: &str) -> (Verdict, &'static str) {
    let name = name.to_ascii_lowercase();
    let fits = |known: &str| known.strip_suffix('*').map_or(known == name, |start| name.starts_with(start));
    let found = SETTINGS.iter().find(|(names, ..)| names.split(' ').any(fits));
    found.map_or((Lost, "holdfast has no such setting"), |(_, verdict, detail)| (*verdict, *detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::keys::KEYS;

    #[test]
    fn every_named_replacement_is_a_key() {
        let words = SETTINGS.iter().flat_map(|(_, _, detail)| detail.split([' ', ',', ';']));
        for word in words.filter(|word| word.contains(['.', '_'])) {
            assert!(KEYS.iter().any(|key| key.name.trim_end_matches(".*") == word), "{word}");
        }
        assert_eq!(
            ["Node_Name", "raft_protocol", "watches", "x"].map(|it| judge(it).0),
            [Replaced, Unneeded, Lost, Lost]
        );
    }
}
