//! Tests of what the parser accepts and rejects, and of its error messages.
//!
//! This file is over 500 lines because it consists of tables of inputs and messages.

mod assignments;
pub(crate) mod keys;
mod listeners;
mod node;
mod placeholders;

use std::time::Duration;

use super::keys::{KEYS, WhenUnset};
use super::recursion::RecursionOptions;
use super::*;
use crate::base::host::TrustedOrigin;
use crate::base::network::Network;

fn parse(text: &str) -> Result<Config, Vec<ConfigError>> {
    Config::parse("h.toml", text, &Overrides { data_dir: Some("/d".into()), ..Overrides::default() }, "host1")
}

/// The errors of a text, one a line.
fn errors(text: &str) -> String {
    let errors = parse(text).map(|_| ()).unwrap_err();
    assert!(!errors.is_empty());
    errors.iter().map(|error| format!("{error}\n")).collect()
}

fn error(text: &str) -> String {
    errors(text).trim_end().to_owned()
}

#[test]
fn curly_quotes_and_unusual_spaces_are_named_in_errors() {
    for (text, message) in [
        ("region = \u{201c}west\u{201d}", "h.toml:1: character 10 is a curly quote: write a plain one, \""),
        ("\nregion =\u{a0}\"west\"", "h.toml:2: character 9 is a space of another kind: write a plain one"),
    ] {
        assert_eq!(errors(text).lines().next(), Some(message));
    }
}

#[test]
fn a_secret_in_the_wrong_place_is_not_repeated() {
    let key = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg";
    let password = "postgres://holdfast:hunter2@db/holdfast";
    for (text, secret) in [
        (format!("region = \"{key} {key}\""), key),
        (format!("{key} = 1"), key),
        (format!("[tls]\n{key} = 1"), key),
        (format!("[listen]\nrpc = \"{key}\""), key),
        (format!("[rpc]\nhold_timeout = \"{key}\""), key),
        (format!("[limits]\nrpc_max_conns_per_client = \"{key}\""), key),
        (format!("[variables]\nmax_size = \"{key}\""), key),
        (format!("[cluster]\njoin = [\"{password}\"]"), "hunter2"),
        (format!("[advertise]\nrpc = \"{password}\""), "hunter2"),
        (format!("[cluster.postgres]\nulr = \"{password}\""), "hunter2"),
        (format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----"), key),
        (format!("region = {key}"), key),
    ] {
        let message = errors(&text);
        assert!(!message.contains(secret), "{text}: {message}");
    }
}

#[test]
#[allow(clippy::needless_update, reason = "a key need not be listed here: `keys.rs` covers every key")]
fn nothing_set_gives_the_defaults_of_the_design() {
    let config = Config::parse("", "", &Overrides { dev: true, ..Overrides::default() }, "host1").unwrap();
    let secs = Duration::from_secs;
    let expected = Config {
        name: "host1".to_owned(),
        region: "global".to_owned(),
        datacenter: "dc1".to_owned(),
        data_dir: None,
        relay: None,
        postgres: None,
        listen_unix: None,
        listen_rpc: "127.0.0.1:4647".parse().unwrap(),
        listen_http: "127.0.0.1:4646".parse().unwrap(),
        proxy_protocol_from: Vec::new(),
        http_origins: Vec::new(),
        ui: true,
        advertise_rpc: None,
        advertise_http: None,
        bootstrap_expect: 1,
        join: Vec::new(),
        secret_file: None,
        wrapping_key_file: None,
        election_timeout: Duration::from_millis(500),
        dead_server_after: secs(72 * 3600),
        stalled_sync: secs(10),
        min_free_bytes: 64 << 20,
        digest_entries: 100_000,
        regions: Vec::new(),
        hold_timeout: secs(5),
        max_query_time: secs(300),
        default_query_time: secs(300),
        handshake_timeout: secs(5),
        handler_threads: 0,
        max_message_bytes: 16 << 20,
        drain_timeout: secs(10),
        pool_idle_timeout: secs(120),
        variables_max_bytes: 64 << 10,
        history_versions: 10,
        history_time: secs(720 * 3600),
        locks_min_ttl: secs(10),
        consul_namespace: "default".to_owned(),
        consul_history: true,
        consul_max_value_bytes: 512 * 1024,
        events_buffer_bytes: 32 << 20,
        rpc_max_conns_per_client: 100,
        http_max_conns_per_client: 100,
        consul_max_conns_per_client: 1000,
        listen_consul: Vec::new(),
        listen_dns: Vec::new(),
        listen_consul_https: Vec::new(),
        consul_tls: Default::default(),
        local_networks: Vec::new(),
        dns_domain: "consul".to_owned(),
        dns_ttl: Duration::ZERO,
        dns_a_record_limit: 0,
        dns_udp_answer_limit: 0,
        dns_soa_refresh: secs(3600),
        dns_soa_retry: secs(600),
        dns_soa_expire: secs(86_400),
        dns_soa_min_ttl: Duration::ZERO,
        dns_truncates: false,
        dns_only_passing: false,
        recursion: RecursionOptions { recursors: Vec::new(), forward_for: None, timeout: secs(2) },
        dns_token_file: None,
        consul_token_file: None,
        quotas: Quotas { variables: 1_000_000, variable_bytes: 1 << 30, new_nodes: 10_000 },
        memory_bytes: 0,
        tls: TlsConfig::default(),
        acl_enabled: false,
        max_token_ttl: secs(87_600 * 3600),
        heartbeat_min_ttl: secs(10),
        heartbeat_grace: secs(10),
        heartbeat_max_per_second: 50.0,
        heartbeat_unlist_after: secs(4),
        heartbeat_keep_for: secs(300),
        heartbeat_failover_ttl: secs(300),
        heartbeat_purge_after: secs(0),
        prometheus: true,
        audit_file: None,
        enforces_audit: false,
        rotates_audit: true,
        backup_every: Duration::ZERO,
        backup_keep: 7,
        backup_dir: None,
        log_filter: None,
        dev: true,
        placeholders: Vec::new(),
        ..config.clone()
    };
    assert_eq!(config, expected);
}

#[test]
fn every_default_passes_its_own_check() {
    for key in KEYS.iter() {
        let is_value = matches!(key.default, WhenUnset::Value(_));
        assert_eq!(reader::values::default(key.name).is_some(), is_value, "{}", key.name);
    }
}

#[test]
#[allow(clippy::needless_update, reason = "a key need not be listed here: `keys.rs` covers every key")]
fn every_key_of_this_build_reaches_its_setting() {
    let text = r#"
        name = "hf1"
        region = "west"
        datacenter = "dc2"
        data_dir = "/var/lib/holdfast"
        role = "server"
        [listen]
        rpc = "[::1]:14647"
        http = "0.0.0.0:0"
        consul = "127.0.0.1:4650"
        dns = ["127.0.0.1:4653", "[::1]:53"]
        proxy_protocol_from = ["10.0.0.10", "::ffff:10.1.0.0/112", "fd00:1::/64"]
        http_origins = ["https://Tools.example.org:443", "hf.example.org"]
        ui = false
        [advertise]
        rpc = "hf1.example.org:4647"
        http = "[fd00::1]:4646"
        [cluster]
        engine = "raft"
        bootstrap_expect = 3
        join = ["hf2.example.org:4647", "[fd00::3]:4647"]
        secret_file = "/etc/holdfast/cluster-secret"
        wrapping_key_file = "/etc/holdfast/wrapping-key"
        election_timeout = "250ms"
        dead_server_after = "0s"
        stalled_sync = "2s"
        min_free_space = "1GiB"
        digest_entries = 0
        [regions]
        north = ["10.1.0.1:4647"]
        south = []
        [rpc]
        hold_timeout = "1s"
        max_query_time = "1m"
        default_query_time = "30s"
        handshake_timeout = "0s"
        handler_threads = 4
        max_message = 2097152
        drain_timeout = "1.5s"
        pool_idle_timeout = "30s"
        [variables]
        max_size = "512KiB"
        history_versions = 3
        history_time = "1h"
        [locks]
        min_ttl = "2s"
        [dns]
        domain = "Shop.Internal."
        ttl = "5s"
        a_record_limit = 1
        udp_answer_limit = 2
        soa_refresh = "3s"
        soa_retry = "4s"
        soa_expire = "5s"
        soa_min_ttl = "6s"
        truncate = true
        only_passing = true
        recursors = ["10.0.0.2", "[fd00::2]:5353"]
        recursor_timeout = "4s"
        forward_for = []
        token_file = "/etc/dns.token"
        [consul]
        max_value_size = "513KiB"
        namespace = "db"
        history = false
        [events]
        buffer = "1GiB"
        [limits]
        variables_per_namespace = 7
        variable_bytes_per_namespace = "2MiB"
        new_nodes_per_client = 0
        memory = 268435456
        rpc_max_conns_per_client = 0
        http_max_conns_per_client = 26
        consul_max_conns_per_client = 30
        [tls]
        rpc = true
        http = true
        ca_file = "/ca"
        cert_file = "/cert"
        key_file = "/key"
        verify_server_hostname = false
        rpc_upgrade_mode = true
        crl_file = "/crl"
        verify_https_client = true
        trusted_relays = ["relay.eu.nomad"]
        [acl]
        enabled = true
        max_token_ttl = "720h"
        [heartbeat]
        min_ttl = "1s"
        grace = "2s"
        max_per_second = 7
        unlist_after = "9s"
        keep_for = "0s"
        failover_ttl = "3s"
        purge_after = "4s"
        [telemetry]
        prometheus = false
        [audit]
        file = "/var/log/holdfast/audit.json"
        [backup]
        every = "6h"
        keep = 28
        dir = "/backups"
    "#;
    let secs = Duration::from_secs;
    let config = Config::parse("h.toml", text, &Overrides::default(), "host1").unwrap();
    let expected = Config {
        name: "hf1".to_owned(),
        region: "west".to_owned(),
        datacenter: "dc2".to_owned(),
        data_dir: Some("/var/lib/holdfast".into()),
        relay: None,
        postgres: None,
        listen_unix: None,
        listen_rpc: "[::1]:14647".parse().unwrap(),
        listen_http: "0.0.0.0:0".parse().unwrap(),
        proxy_protocol_from: ["10.0.0.10", "10.1.0.0/16", "fd00:1::/64"]
            .map(|text| Network::parse(text).unwrap())
            .to_vec(),
        ui: false,
        http_origins: ["https://tools.example.org", "hf.example.org"]
            .map(|text| TrustedOrigin::parse(text).unwrap())
            .to_vec(),
        advertise_rpc: Some("hf1.example.org:4647".to_owned()),
        advertise_http: Some("[fd00::1]:4646".to_owned()),
        bootstrap_expect: 3,
        join: vec!["hf2.example.org:4647".to_owned(), "[fd00::3]:4647".to_owned()],
        secret_file: Some("/etc/holdfast/cluster-secret".into()),
        wrapping_key_file: Some("/etc/holdfast/wrapping-key".into()),
        election_timeout: Duration::from_millis(250),
        dead_server_after: Duration::ZERO,
        stalled_sync: secs(2),
        min_free_bytes: 1 << 30,
        digest_entries: 0,
        regions: vec![("north".to_owned(), vec!["10.1.0.1:4647".to_owned()])],
        hold_timeout: secs(1),
        max_query_time: secs(60),
        default_query_time: secs(30),
        handshake_timeout: Duration::ZERO,
        handler_threads: 4,
        max_message_bytes: 2 << 20,
        drain_timeout: Duration::from_millis(1500),
        pool_idle_timeout: secs(30),
        variables_max_bytes: 512 << 10,
        history_versions: 3,
        history_time: secs(3600),
        locks_min_ttl: secs(2),
        consul_namespace: "db".to_owned(),
        consul_history: false,
        consul_max_value_bytes: 513 * 1024,
        events_buffer_bytes: 1 << 30,
        rpc_max_conns_per_client: 0,
        http_max_conns_per_client: 26,
        consul_max_conns_per_client: 30,
        listen_dns: vec!["127.0.0.1:4653".parse().unwrap(), "[::1]:53".parse().unwrap()],
        local_networks: Vec::new(),
        dns_domain: "shop.internal".into(),
        dns_ttl: secs(5),
        dns_a_record_limit: 1,
        dns_udp_answer_limit: 2,
        dns_soa_refresh: secs(3),
        dns_soa_retry: secs(4),
        dns_soa_expire: secs(5),
        dns_soa_min_ttl: secs(6),
        dns_truncates: true,
        dns_only_passing: true,
        recursion: RecursionOptions {
            timeout: Duration::from_secs(4),
            recursors: vec!["10.0.0.2:53".parse().unwrap(), "[fd00::2]:5353".parse().unwrap()],
            forward_for: Some(Vec::new()),
        },
        dns_token_file: Some("/etc/dns.token".into()),
        consul_token_file: None,
        listen_consul: vec!["127.0.0.1:4650".parse().unwrap()],
        quotas: Quotas { variables: 7, variable_bytes: 2 << 20, new_nodes: 0 },
        memory_bytes: 256 << 20,
        tls: TlsConfig {
            enrolment_dir: None,
            rpc: true,
            http: true,
            dials: false,
            ca_file: Some("/ca".into()),
            cert_file: Some("/cert".into()),
            key_file: Some("/key".into()),
            verify_server_hostname: false,
            rpc_upgrade_mode: true,
            crl_file: Some("/crl".into()),
            verify_https_client: true,
            trusted_relays: vec!["relay.eu.nomad".to_owned()],
            ..TlsConfig::default()
        },
        acl_enabled: true,
        max_token_ttl: secs(720 * 3600),
        heartbeat_min_ttl: secs(1),
        heartbeat_grace: secs(2),
        heartbeat_max_per_second: 7.0,
        heartbeat_unlist_after: secs(9),
        heartbeat_keep_for: secs(0),
        heartbeat_failover_ttl: secs(3),
        heartbeat_purge_after: secs(4),
        prometheus: false,
        audit_file: Some("/var/log/holdfast/audit.json".into()),
        backup_every: secs(6 * 3600),
        backup_keep: 28,
        backup_dir: Some("/backups".into()),
        log_filter: None,
        dev: false,
        placeholders: Vec::new(),
        ..config.clone()
    };
    assert_eq!(config, expected);
}

// R1.2: 0, 26, 25, -1.
#[test]
fn connection_limits_must_be_zero_or_above_25() {
    for which in ["rpc", "http"] {
        let text = |number: i64| format!("[limits]\n{which}_max_conns_per_client = {number}\n");
        assert!(parse(&text(0)).is_ok() && parse(&text(26)).is_ok());
        for number in [25, 1, -1, -100] {
            let name = format!("{which}_max_conns_per_client");
            assert_eq!(error(&text(number)), format!("h.toml:2: limits.{name}: {name} must be > 25; found: {number}"));
        }
    }
}

// R8.16
#[test]
fn backup_interval_must_be_zero_or_at_least_a_second() {
    for (every, fits) in [("0s", true), ("1s", true), ("6h", true), ("1ms", false), ("999ms", false)] {
        let text = format!("data_dir = \"/d\"\n[backup]\nevery = \"{every}\"\n");
        match parse(&text) {
            Ok(_) => assert!(fits, "{every}"),
            Err(_) => {
                let message = "h.toml:3: backup.every: must be at least 1s, or 0s for no backups";
                assert_eq!((error(&text).as_str(), fits), (message, false), "{every}");
            }
        }
    }
}

// R5.6: 10 s with 5.1 s is refused, with 5 s it is not (but for what this build lacks).
#[test]
fn a_lease_is_renewed_in_its_first_half() {
    let text = |refresh: &str| format!("[cluster.postgres]\nlease_duration = \"10s\"\nlease_refresh = \"{refresh}\"\n");
    let lacking = match cfg!(feature = "postgres") {
        true => "",
        false => "h.toml:2: cluster.postgres.lease_duration: not in this build: [cluster.postgres]\n",
    };
    assert_eq!(parse(&text("5s")).map_or_else(|_| errors(&text("5s")), |_| String::new()), lacking);
    let refused = "h.toml:3: cluster.postgres.lease_refresh: refresh interval must be <= half the lease duration\n";
    assert_eq!(errors(&text("5.1s")), format!("{lacking}{refused}"));
}

// R6.25: file, line, key; the nearest known key.
#[test]
fn unknown_key_error_suggests_the_nearest_name() {
    for (text, message) in [
        (
            "[rpc]\nhold_timout = \"5s\"",
            "h.toml:2: rpc.hold_timout: unknown key; the nearest known name is rpc.hold_timeout",
        ),
        ("hold_timeout = \"5s\"", "h.toml:1: hold_timeout: unknown key; the nearest known name is rpc.hold_timeout"),
        ("\n\n[rcp]\nhold_timeout = 1", "h.toml:3: rcp: unknown table; the nearest known name is rpc"),
        ("rpc.hold = 1", "h.toml:1: rpc.hold: unknown key; the nearest known name is rpc"),
        ("data-dir = \"/x\"", "h.toml:1: data-dir: unknown key; the nearest known name is data_dir"),
        ("tls = { rcp = true }", "h.toml:1: tls.rcp: unknown key; the nearest known name is tls.rpc"),
    ] {
        assert_eq!(error(text), message);
    }
}

#[test]
fn invalid_value_error_names_the_expected_form() {
    for (text, message) in [
        ("name = 5", "name: must be a string; found an integer"),
        ("name = \"\"", "name: must not be empty"),
        ("name = \"a b\"", "name: \"a b\" is not a name: no spaces, quotes, \"/\" or \"*\""),
        ("data_dir = true", "data_dir: must be a path in quotes; found a boolean"),
        ("role = \"client\"", "role: must be \"server\" or \"relay\"; found: \"client\""),
        (
            "listen.rpc = \"localhost:4647\"",
            "listen.rpc: \"localhost:4647\" is not an address to listen on: write IP:PORT, for example \
             \"127.0.0.1:4647\"",
        ),
        ("listen.rpc = 4647", "listen.rpc: must be an address such as \"127.0.0.1:4647\"; found an integer"),
        (
            "listen.proxy_protocol_from = \"10.0.0.10\"",
            "listen.proxy_protocol_from: must be a list of addresses and networks such as [\"10.0.0.10\", \
             \"fd00:1::/64\"]; found a string",
        ),
        (
            "listen.proxy_protocol_from = [\"10.0.0.10\", \"balancer.example.org\"]",
            "listen.proxy_protocol_from: \"balancer.example.org\" is not an address or network: write for example \
             \"10.0.0.10\" or \"fd00:1::/64\"",
        ),
        (
            "listen.proxy_protocol_from = [\"10.0.0.0/33\"]",
            "listen.proxy_protocol_from: \"10.0.0.0/33\" is not a network: write 0 to 32 after the slash",
        ),
        (
            "listen.proxy_protocol_from = [\"10.0.0.10/8\"]",
            "listen.proxy_protocol_from: \"10.0.0.10/8\" has bits set after the first ones that count: write \
             \"10.0.0.0/8\"",
        ),
        (
            "listen.proxy_protocol_from = [7]",
            "listen.proxy_protocol_from: must be an address or network in quotes; found in the list: integer",
        ),
        (
            "listen.http_origins = [\"https://tools.example.org/\"]",
            "listen.http_origins: \"https://tools.example.org/\" is no origin and no name: write for example \
             \"https://tools.example.org\", without a path",
        ),
        (
            "listen.http_origins = [\"*\"]",
            "listen.http_origins: \"*\" is no origin and no name: write for example \
             \"https://tools.example.org\", without a path",
        ),
        // A value that is invalid by itself is left out of the rules between keys.
        (
            "listen = { rpc = 5, http = \"127.0.0.1:4647\" }",
            "listen.rpc: must be an address such as \"127.0.0.1:4647\"; found an integer",
        ),
        (
            "tls = { rpc = true, ca_file = 1, cert_file = \"/c\", key_file = \"/k\" }",
            "tls.ca_file: must be a path in quotes; found an integer",
        ),
        ("listen.rpc = \"127.0.0.1:4646\"", "listen.http: is the same as listen.rpc, 127.0.0.1:4646"),
        (
            "advertise.rpc = \"10.0.0.300:4647\"",
            "advertise.rpc: \"10.0.0.300:4647\" is not an address: the host is no IPv4 address, which has four numbers up to 255, \
             write for example \"10.0.0.1:4647\"",
        ),
        (
            "advertise.rpc = \"10.0.0:4647\"",
            "advertise.rpc: \"10.0.0:4647\" is not an address: the host is no IPv4 address, which has four numbers up to 255, \
             write for example \"10.0.0.1:4647\"",
        ),
        (
            "advertise.rpc = \"10.0.0.1\"",
            "advertise.rpc: \"10.0.0.1\" is not an address: the port is missing, write for example \"10.0.0.1:4647\"",
        ),
        (
            "advertise.rpc = \"0.0.0.0:4647\"",
            "advertise.rpc: \"0.0.0.0:4647\" is not an address: nobody can dial it, write for example \"10.0.0.1:4647\"",
        ),
        (
            "advertise.rpc = \"a:0\"",
            "advertise.rpc: \"a:0\" is not an address: the port is wrong, write for example \"10.0.0.1:4647\"",
        ),
        (
            "advertise.http = \"[::]:1\"",
            "advertise.http: \"[::]:1\" is not an address: nobody can dial it, write for example \"10.0.0.1:4647\"",
        ),
        ("cluster.bootstrap_expect = 8", "cluster.bootstrap_expect: must be from 0 to 7; found: 8"),
        ("cluster.bootstrap_expect = -1", "cluster.bootstrap_expect: must be from 0 to 7; found: -1"),
        ("cluster.election_timeout = \"99ms\"", "cluster.election_timeout: must be from 100ms to 1m; found: 99ms"),
        ("cluster.election_timeout = \"61s\"", "cluster.election_timeout: must be from 100ms to 1m; found: 61s"),
        ("cluster.bootstrap_expect = 3.0", "cluster.bootstrap_expect: must be a whole number; found a float"),
        (
            "cluster.join = \"10.0.0.2:4647\"",
            "cluster.join: must be a list of addresses such as [\"10.0.0.2:4647\"]; found a string",
        ),
        (
            "cluster.join = [7]",
            "cluster.join: must be an address such as \"127.0.0.1:4647\"; found an integer in the list",
        ),
        ("cluster.postgres.url = \"mysql://u:secret@h/d\"", "cluster.postgres.url: must begin with postgres://"),
        ("rpc = 5", "rpc: must be a table; found a value of type integer"),
        ("rpc.hold_timeout = 5", "rpc.hold_timeout: must be a duration such as \"5s\" or \"1m30s\"; found an integer"),
        (
            "rpc.hold_timeout = \"5\"",
            "rpc.hold_timeout: \"5\" is not a duration: a unit is missing, write for example \"5s\" or \"1m30s\"",
        ),
        ("rpc.hold_timeout = \"11m\"", "rpc.hold_timeout: must be from 0s to 10m; found: 11m"),
        ("rpc.max_query_time = \"0s\"", "rpc.max_query_time: must be from 1ms to 24h; found: 0s"),
        ("rpc.default_query_time = \"301s\"", "rpc.default_query_time: must be <= rpc.max_query_time"),
        (
            "rpc.max_message = \"16MB\"",
            "rpc.max_message: \"16MB\" is not a size: the unit is none of B, KiB, MiB and GiB, write for example \"64KiB\" or \"1MiB\"",
        ),
        (
            "rpc.max_message = \"65536\"",
            "rpc.max_message: \"65536\" is not a size: a unit is missing, write for example \"64KiB\" or \"1MiB\"",
        ),
        ("rpc.max_message = \"65MiB\"", "rpc.max_message: must be from 64KiB to 64MiB; found: 65MiB"),
        ("rpc.max_message = 65535", "rpc.max_message: must be from 64KiB to 64MiB; found: 65535"),
        ("rpc.max_message = -1", "rpc.max_message: must be from 64KiB to 64MiB; found: -1"),
        (
            "rpc.max_message = \"99999999999GiB\"",
            "rpc.max_message: \"99999999999GiB\" is not a size: it is too large, write for example \"64KiB\" or \"1MiB\"",
        ),
        (
            "rpc.max_message = false",
            "rpc.max_message: must be a size such as \"64KiB\" or \"1MiB\", or a number of bytes; found a boolean",
        ),
        ("variables.max_size = \"513KiB\"", "variables.max_size: must be from 1KiB to 512KiB; found: 513KiB"),
        ("locks.min_ttl = \"1.9s\"", "locks.min_ttl: must be from 2s to 24h; found: 1.9s"),
        ("heartbeat.max_per_second = -0.5", "heartbeat.max_per_second: must be from 0 to 1000000; found: -0.5"),
        ("heartbeat.max_per_second = nan", "heartbeat.max_per_second: must be from 0 to 1000000; found: NaN"),
        ("heartbeat.max_per_second = \"50\"", "heartbeat.max_per_second: must be a number; found a string"),
        ("telemetry.prometheus = \"yes\"", "telemetry.prometheus: must be true or false; found a string"),
        ("audit.file = []", "audit.file: must be a path in quotes; found an array"),
        ("region = 1979-05-27", "region: must be a string; found a datetime"),
    ] {
        assert_eq!(error(text), format!("h.toml:1: {message}"), "{text}");
    }
}

#[test]
fn unsupported_settings_are_refused_when_enabled() {
    for (text, message) in [
        ("cluster.engine = \"postgres\"", "cluster.engine: not in this build: engine \"postgres\""),
        ("cluster.postgres.url = \"postgres://h@db/h\"", "cluster.postgres.url: not in this build: [cluster.postgres]"),
    ] {
        if cfg!(feature = "postgres") {
            assert!(parse(text).is_ok(), "{text}");
        } else {
            assert_eq!(error(text), format!("h.toml:1: {message}"), "{text}");
        }
    }
    let harmless = "[cluster]\nengine = \"raft\"\njoin = []\n[cluster.postgres]\n[regions]\nwest = []\n[acl]\nenabled = false\n\
                    [audit]\n[variables]\nmax_size = \"1KiB\"\n[locks]\nmin_ttl = \"2s\"\n";
    assert!(parse(harmless).is_ok());
}

// Two sets of servers that share none are never both more than half.
#[test]
fn bootstrap_expect_must_be_a_majority_of_the_join_list() {
    let text = |expect: u64, join: &str| {
        format!("[advertise]\nrpc = \"a:1\"\n[cluster]\nbootstrap_expect = {expect}\njoin = [{join}]\n")
    };
    for (expect, join) in [
        (1, ""),
        (1, "\"a:1\""),
        (2, "\"b:1\""),
        (3, "\"b:1\", \"c:1\""),
        (3, "\"a:1\", \"b:1\", \"c:1\", \"b:1\""),
        (3, "\"b:1\", \"c:1\", \"d:1\", \"e:1\""),
        (3, "\"b:1\""),
    ] {
        assert!(parse(&text(expect, join)).is_ok(), "{expect} of {join}");
    }
    for (expect, join, servers, needed) in [
        (1, "\"b:1\"", 2, 2),
        (2, "\"b:1\", \"c:1\", \"d:1\"", 4, 3),
        (3, "\"b:1\",\"c:1\",\"d:1\",\"e:1\",\"f:1\"", 6, 4),
    ] {
        let message = format!(
            "h.toml:5: cluster.bootstrap_expect: must be more than half of the servers, or two halves could each found a \
             cluster: with this one cluster.join names {servers}, so at least {needed} are needed; found: {expect}"
        );
        assert_eq!(error(&text(expect, join)), message);
    }
}

#[test]
fn own_region_is_refused_in_the_regions_table() {
    let text = "region = \"west\"\n[regions]\nwest = [\"10.1.0.1:4647\"]\n";
    let message = "h.toml:3: regions.west: is this server's own region: its servers are named by cluster.join";
    assert_eq!(error(text), message);
    assert!(parse("[regions]\nwest = [\"10.1.0.1:4647\"]\n").is_ok());
}

#[test]
fn tls_needs_its_files() {
    let text = "[tls]\nhttp = true\ncert_file = \"/c\"\n";
    assert_eq!(
        errors(text),
        "h.toml:2: tls.ca_file: is needed, since tls.http is true\n\
         h.toml:2: tls.key_file: is needed, since tls.http is true\n"
    );
    let whole = "[tls]\nrpc = true\nca_file = \"/a\"\ncert_file = \"/c\"\nkey_file = \"/k\"\n";
    assert!(parse(whole).unwrap().tls.verify_server_hostname);
    let http_only = whole.replace("rpc", "http");
    assert!(!parse(&http_only).unwrap().tls.verify_server_hostname);
}

#[test]
fn all_errors_come_in_the_order_of_the_lines() {
    let text = "\
[tls]
rpc = 1

[limits]
rpc_max_conns_per_client = 3
[locks]
min_ttl = \"1s\"
[rpc]
max_mesage = 5
drain_timeout = \"x\"
";
    assert_eq!(
        errors(text),
        "h.toml:2: tls.rpc: must be true or false; found an integer\n\
         h.toml:5: limits.rpc_max_conns_per_client: rpc_max_conns_per_client must be > 25; found: 3\n\
         h.toml:7: locks.min_ttl: must be from 2s to 24h; found: 1s\n\
         h.toml:9: rpc.max_mesage: unknown key; the nearest known name is rpc.max_message\n\
         h.toml:10: rpc.drain_timeout: \"x\" is not a duration: a number is missing, write for example \"5s\" or \
         \"1m30s\"\n"
    );
}

#[test]
fn text_that_is_no_toml_is_refused_where_it_breaks() {
    for (text, line) in [("a b", 1), ("name = \"x\"\nregion =\n", 2), ("[rpc\n", 1), ("name = \"a\"\nname = \"b\"", 2)]
    {
        let found = parse(text).unwrap_err();
        assert!(found.iter().all(|error| error.key.is_empty() && error.file == "h.toml"), "{found:?}");
        assert_eq!(found[0].line, line, "{text}: {found:?}");
    }
}

#[test]
fn the_command_line_wins_and_is_checked_alike() {
    let text = "name = \"file\"\ndata_dir = \"/file\"\nlisten.rpc = \"127.0.0.1:1\"\n";
    let overrides = Overrides {
        awaits_join: false,
        agent_tls: AgentTls::default(),
        name: Some("option".to_owned()),
        region: Some("west".to_owned()),
        data_dir: Some("/option".into()),
        rpc: Some("127.0.0.1:2".to_owned()),
        http: Some("127.0.0.1:3".to_owned()),
        log: Some("debug".to_owned()),
        dev: false,
        set: Vec::new(),
    };
    let config = Config::parse("h.toml", text, &overrides, "host1").unwrap();
    assert_eq!((config.name.as_str(), config.region.as_str()), ("option", "west"));
    assert_eq!(config.data_dir, Some("/option".into()));
    assert_eq!((config.listen_rpc.port(), config.listen_http.port()), (2, 3));
    assert_eq!(config.log_filter.as_deref(), Some("debug"));

    let wrong = Overrides {
        name: Some("a b".to_owned()),
        data_dir: Some(PathBuf::new()),
        rpc: Some("4647".to_owned()),
        ..Overrides::default()
    };
    let lines: Vec<String> =
        Config::parse("h.toml", "", &wrong, "host1").unwrap_err().iter().map(ToString::to_string).collect();
    assert_eq!(
        lines,
        [
            "command line: --name: \"a b\" is not a name: no spaces, quotes, \"/\" or \"*\"",
            "command line: --rpc: \"4647\" is not an address to listen on: write IP:PORT, for example \
             \"127.0.0.1:4647\"",
            "command line: --data-dir: must not be empty",
        ]
    );
}

#[test]
fn missing_required_keys_are_reported() {
    let found = Config::parse("h.toml", "", &Overrides::default(), "").unwrap_err();
    let lines: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(
        lines,
        [
            "h.toml: data_dir: is needed, in the file or as --data-dir, unless --dev is given",
            "h.toml: name: is needed, since the host name will not do: must not be empty",
        ]
    );
}

#[test]
fn a_lower_maximum_lowers_the_default_of_queries() {
    let config = parse("rpc.max_query_time = \"20s\"").unwrap();
    assert_eq!(config.default_query_time, Duration::from_secs(20));
}

proptest::proptest! {
    #[test]
    fn no_text_panics(text in "[a-z\\[\\]=.\"0-9\n {}#_-]{0,80}") {
        let _ = parse(&text);
    }
}

#[test]
fn a_memory_limit_below_the_minimum_causes_a_warning() {
    let warnings = |size| parse(&format!("limits.memory = {size}")).unwrap().warnings().len();
    assert_eq!(["512", "'63MiB'", "'64MiB'", "0"].map(warnings), [1, 1, 0, 0]);
}
