//! Tests of the translation of Consul's command line into keys.

use std::ffi::OsString;
use std::fs;

use super::interfaces;
use crate::config::{Admit, Config};
use crate::edge::consul::server_dir::check_no_consul_data;
use crate::edge::consul::settings::flags::CommandLine;
use crate::edge::consul::settings::keys::{Translation, translate};

const KEY: &str = "-encrypt=YSBnb3NzaXAga2V5IGZvciB0aGVzZSB0ZXN0cyAzMmI=";

/// Translates flags that spaces separate, and then each text as `-hcl`.
pub(super) fn read(flags: &str, texts: &[&str]) -> Result<Translation, String> {
    let texts = texts.iter().map(|text| format!("-hcl={text}"));
    let words: Vec<OsString> = flags.split_whitespace().map(str::to_owned).chain(texts).map(Into::into).collect();
    translate(&CommandLine::parse(&words)?, interfaces()).map_err(|errors| errors.join("\n"))
}

fn config(flags: &str, texts: &[&str]) -> Config {
    Config::parse("", "", &read(flags, texts).unwrap().overrides, "host").unwrap()
}

#[test]
fn dev_is_one_open_server_on_loopback_with_the_page() {
    let config = config("-dev -data-dir /unused -client 0.0.0.0", &[]);
    assert_eq!((config.bootstrap_expect, &config.data_dir, config.admit), (1, &None, Admit::All));
    assert!(config.is_open && config.consul_ui && !config.acl_enabled);
    let addresses = (config.listen_rpc, &config.listen_consul, &config.listen_dns);
    assert_eq!(format!("{addresses:?}"), "(127.0.0.1:8300, [[::]:8500], [[::]:8600])");
}

#[test]
fn flags_win_over_files_and_lists_add_up() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path().join("a.json"),
        r#"{"node_name": "a", "datacenter": "a", "domain": "a", "retry_join": ["a"]}"#,
    )
    .unwrap();
    fs::write(dir.path().join(".b.hcl"), "server = true").unwrap();
    fs::write(dir.path().join("c.hcl.bak"), "not read").unwrap();
    let dir = dir.path().display();
    let flags =
        format!("--config-dir {dir} -node=flag -dc flag -join b:9 -data-dir=/d -node-meta k:v:w -config-dir={dir}");
    let config = config(&flags, &["datacenter = \"hcl\" bind_addr = \"{{ GetPrivateIP }}\""]);
    assert_eq!([&config.name, &config.datacenter, &config.node.meta["k"]], ["flag", "hcl", "v:w"]);
    assert_eq!((&*config.dns_domain, config.bootstrap_expect), ("a", 0));
    assert_eq!(config.join, ["b:9", "a:8300"]);
    assert_eq!((config.data_dir, config.advertise_rpc), (Some("/d/holdfast".into()), Some("10.0.0.5:8300".to_owned())));
}

#[test]
fn a_join_list_leads_to_the_servers_ports() {
    for (flags, wanted) in [
        ("-retry-join a -retry-join a:8301 -join ::1 -join [::2]:7", "a:8300 [::1]:8300 [::2]:7"),
        ("-server-port 9300 -retry-join a", "a:9300"),
        ("-server-port 9300 -serf-lan-port 9301 -retry-join a -retry-join b:8301", "a:9301 b:8300"),
    ] {
        assert_eq!(config(&format!("-data-dir /d {flags}"), &[]).relay.unwrap().servers.join(" "), wanted);
    }
    let listen_join = |port| config(&format!("-dev -serf-lan-port {port}"), &[]).listen_join.map(|it| it.port());
    assert_eq!([8301, 9301].map(listen_join), [None, Some(9301)]);
}

#[test]
fn acls_and_the_gossip_key_decide_which_servers_are_admitted() {
    let acls = "acl { enabled = true tokens { initial_management = \"my root\" default = \"d\" agent = \"a\" } }";
    let (one, three) = ("-server -bootstrap -data-dir /d", "-server -bootstrap-expect 3 -data-dir /d");
    let server = config(one, &[acls]);
    assert_eq!((server.admit, server.allows_by_default()), (Admit::Secret, true));
    let server = config(&format!("{three} {KEY}"), &[acls, "acl_default_policy = \"deny\""]);
    assert_eq!((server.admit, server.allows_by_default()), (Admit::File, false));
    assert!(read(three, &[acls]).unwrap_err().contains("need the setting encrypt"));
    let secrets = read(one, &[acls]).unwrap().secrets;
    assert_eq!([secrets.initial.0, secrets.consul.0, secrets.dns.0, secrets.agent.0], ["my root", "d", "d", "a"]);
}

#[test]
fn a_server_that_has_had_a_gossip_key_stays_closed() {
    let dir = tempfile::tempdir().unwrap();
    let flags = format!("-server -bootstrap -data-dir {}", dir.path().display());
    assert_eq!(config(&flags, &[]).admit, Admit::All);
    read(&format!("{flags} {KEY}"), &[]).unwrap().gossip_key.remember(dir.path()).unwrap();
    assert_eq!(config(&flags, &[]).admit, Admit::File);
    assert_eq!(read(&flags, &[]).unwrap().secrets.cluster.0, "");
    fs::create_dir(dir.path().join("serf")).unwrap();
    fs::write(dir.path().join("serf/local.keyring"), format!("[{:?}]", &KEY["-encrypt=".len()..])).unwrap();
    assert_eq!(read(&flags, &[]).unwrap().secrets, read(&format!("{flags} {KEY}"), &[]).unwrap().secrets);
}

#[test]
fn a_lost_protection_or_a_wrong_value_stops_the_start_and_is_not_shown() {
    for (flags, text, wanted) in [
        ("-dev", "verify_incoming = true", "needs ca_file"),
        ("-dev", "verify_outgoing = true ca_file = \"/a\"", "needs both cert_file and key_file"),
        ("-dev", "verify_outgoing = \"hunter2\"", "true or false"),
        ("-dev", "verify_incomming = true", "Consul has no such setting"),
        ("-dev", "tls_min_version = \"hunter2\"", "TLS_AUTO"),
        ("-dev", "auto_config { enabled = true }", "does not start without"),
        ("-data-dir /d", "auto_encrypt { tls = true }", "needs ca_file"),
        ("-data-dir /d", "auto_encrypt { allow_tls = true }", "only for servers"),
        ("-dev", "tls { internal_rpc { verify_server_hostname = true } }", "tls.internal_rpc.verify_server_hostname"),
        ("-dev", "auto_encrypt { tls = true }", "only for clients"),
        ("-dev -allow-write-http-from hunter2", "", "-allow-write-http-from"),
        ("-dev", "acl { default_policy = \"hunter2\" }", "allow or deny"),
        ("-dev", "acl { enabled = \"hunter2\" }", "true or false"),
        ("-dev", "acl { enable = true }", "acl.enable: Consul has no such setting"),
        ("-dev", "encrypt_key = \"hunter2\"", "encrypt_key"),
        ("-dev", "acl { enable_key_list_policy = true }", "list"),
        ("-dev", "acl { hunter2", "-hcl number 1"),
        ("-dev -encrypt hunter2", "", "Base64"),
        ("-dev -bind {{hunter2}}", "", "-bind"),
        ("-dev -colour=hunter2", "", "no flag \"-colour\""),
        ("-dev hunter2", "", "argument 2"),
        ("-dev -config-dir /nonexistent", "", "/nonexistent"),
        ("-server", "", "-data-dir is needed"),
        ("-data-dir /d -retry-join provider=hunter2", "", "-retry-join"),
        ("-data-dir /d", "acl { enabled = true }", "agent_recovery"),
        ("-dev", "leave_on_terminate = \"hunter2\"", "true or false"),
    ] {
        let error = read(flags, &[text]).unwrap_err();
        assert!(error.contains(wanted) && !error.contains("hunter2"), "{flags} {text}: {error}");
    }
}

#[test]
fn a_server_links_by_retry_join_wan_unless_its_settings_restrict_that() {
    let linked = config("-dev -retry-join-wan a -join-wan b:8302 -join-wan c:9302", &[]);
    assert!(linked.takes_wan && linked.listen_join_wan.is_none());
    assert_eq!(linked.wan_join.iter().collect::<std::collections::BTreeSet<_>>().len(), 3);
    assert!(["a:8300", "b:8300", "c:9302"].iter().all(|it| linked.wan_join.contains(&it.to_string())));
    assert_eq!(config("-dev -serf-wan-port 9302", &[]).listen_join_wan.map(|it| it.port()), Some(9302));
    for text in ["ports { serf_wan = -1 }", r#"serf_wan_allowed_cidrs = ["10.0.0.0/8"]"#] {
        let flags = "-dev -retry-join-wan a";
        assert!(!config(flags, &[text]).takes_wan, "{text}");
        assert!(read(flags, &[text]).unwrap().warnings.concat().contains("only a server links sites"), "{text}");
    }
}

#[test]
fn a_lost_setting_is_named_once_and_an_unneeded_one_never() {
    let text = "watches = [{ type = \"a\" }, { key = \"b\" }] verify_incoming = false connect { enabled = false }
                performance { raft_multiplier = 1 } acl { enable_token_persistence = true }";
    let warnings =
        read("-dev -disable-host-node-id -rejoin -primary-gateway a -primary-gateway b", &[text]).unwrap().warnings;
    assert!(
        matches!(&warnings[..], [wan, watches] if wan.contains("primary-gateway") && watches.contains("watches")),
        "{warnings:?}"
    );
}

#[test]
fn only_a_new_server_refuses_consuls_data() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(check_no_consul_data(dir.path()), Ok(()));
    fs::create_dir_all(dir.path().join("raft/wal")).unwrap();
    let error = check_no_consul_data(dir.path()).unwrap_err();
    assert!(error.contains("consul kv export") && error.contains("consul.start_empty"), "{error}");
    fs::create_dir(dir.path().join("holdfast")).unwrap();
    fs::write(dir.path().join("holdfast").join(crate::edge::storage::files::SERVER_ID_FILE), "").unwrap();
    assert_eq!(check_no_consul_data(dir.path()), Ok(()));
}

#[test]
fn the_https_port_takes_consuls_certificate_and_its_demand_for_one() {
    let files = "tls { defaults { cert_file = \"c.pem\" key_file = \"k.pem\" ca_file = \"ca.pem\" } }";
    let config = config("-dev -https-port 8501", &[files]);
    assert_eq!((config.listen_consul_https[0].port(), config.consul_tls.files().count()), (8501, 2));
    assert!(!read("-dev -https-port 8501", &[files]).unwrap().warnings.concat().contains("tls"));
    assert!(read("-data-dir /d", &[files]).unwrap().warnings.concat().contains("only with verify_outgoing"));
    let config = self::config("-dev -https-port 8501", &[files, "verify_incoming_https = true"]);
    assert!(config.consul_tls.client_ca_file.is_some() && config.tls.agent.shuts_own_ports);
}
