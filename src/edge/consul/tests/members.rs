//! Tests of the settings for TLS between the members, and of providers in a join list.

use super::agent::read;
use crate::config::{Admit, Config};
use crate::edge::storage::cluster_file;
use crate::server::io::ClusterFile;

const FILES: &str = r#"ca_file = "/a" cert_file = "/c" key_file = "/k""#;

fn config(flags: &str, texts: &[&str]) -> Config {
    Config::parse("", "", &read(&format!("-data-dir /d {flags}"), texts).unwrap().overrides, "host").unwrap()
}

#[test]
fn each_spelling_of_verify_gives_a_server_at_least_consuls_protection() {
    for (text, dials, requires) in [
        ("", false, false),
        ("verify_incoming_https = true", false, false),
        ("verify_outgoing = true", true, false),
        ("verify_server_hostname = true verify_outgoing = false", true, false),
        ("tls { defaults { verify_outgoing = true } internal_rpc { verify_outgoing = false } }", false, false),
        ("verify_incoming = true", true, true),
        ("verify_incoming = true verify_incoming_rpc = false", true, true),
        ("verify_incoming_rpc = true", true, true),
        ("tls { defaults { verify_incoming = true } https { verify_incoming = false } }", true, true),
        ("verify_incoming = true tls { internal_rpc { verify_incoming = false } }", false, false),
    ] {
        let config = config("-server -datacenter East -domain corp.", &[FILES, text]);
        assert_eq!((!config.tls.agent.is_only_offered, config.verify_tls_names), (dials, requires), "{text}");
        assert_eq!((config.tls.rpc_upgrade_mode, config.tls.verify_server_hostname), (!requires, dials), "{text}");
        assert_eq!(config.tls.server_name("global"), "server.east.corp");
    }
    let own = r#"tls { https { cert_file = "/h" } internal_rpc { key_file = "/r" } defaults { ca_file = "/d" } }"#;
    let tls = config("-server", &[FILES, own]).tls;
    assert_eq!([tls.ca_file, tls.cert_file, tls.key_file], ["/d", "/c", "/r"].map(|path| Some(path.into())));
}

#[test]
fn the_later_file_wins_in_either_spelling_and_holdfasts_own_keys_take_no_protection_away() {
    for (new, old) in [("defaults", "verify_incoming"), ("internal_rpc", "verify_incoming_rpc")] {
        let (off, on) = (format!("tls {{ {new} {{ verify_incoming = false }} }}"), format!("{old} = true"));
        let is_open = |texts: &[&str]| config("-server", &[&[FILES], texts].concat()).tls.rpc_upgrade_mode;
        let orders: [&[&str]; 3] = [&[&off, &on], &[&on, &off], &[&format!("{off} {on}")]];
        assert_eq!(orders.map(is_open), [false, true, true], "{old}");
    }
    assert!(!config("-server --set tls.rpc=true", &[FILES, "verify_outgoing = true"]).tls.rpc_upgrade_mode);
    assert!(config("-server --set tls.crl_file=/l", &[FILES, "auto_encrypt { allow_tls = true }"]).tls.rpc);
}

#[test]
fn a_client_dials_with_tls_only_if_it_verifies_its_servers() {
    let auto = r#"ca_file = "/a" auto_encrypt { tls = true ip_san = ["10.0.0.1"] }"#;
    assert!(!config("", &[FILES, "verify_incoming = true"]).tls.dials);
    assert!(!config("", &[FILES, "verify_outgoing = true"]).tls.lacks_certificate());
    let tls = config("-https-port 8501", &[auto]).tls;
    assert!(tls.lacks_certificate() && tls.agent.self_signed_for.unwrap().contains(&"10.0.0.1".to_owned()));
}

#[test]
fn certificates_admit_servers_with_acls_unless_they_are_optional() {
    let (flags, acls) = ("-server -bootstrap-expect 3", "acl { enabled = true }");
    assert_eq!(config(flags, &[FILES, acls, "verify_incoming = true"]).admit, Admit::Secret);
    let error = read(&format!("-data-dir /d {flags}"), &[FILES, acls, "verify_outgoing = true"]).unwrap_err();
    assert!(error.contains("need the setting encrypt"), "{error}");
}

#[test]
fn a_lost_provider_stops_only_a_process_that_would_wait_for_ever() {
    let dir = tempfile::tempdir().unwrap();
    let read = |flags: &str| read(&format!("-data-dir {} -retry-join provider=aws {flags}", dir.path().display()), &[]);
    for flags in ["", "-server", "-server -bootstrap-expect 3"] {
        assert!(read(flags).unwrap_err().contains("no other address leads to a server"), "{flags}");
    }
    for flags in ["-retry-join a", "-server -bootstrap", "-server --set cluster.join=a:1"] {
        assert!(read(flags).unwrap().warnings.concat().contains("only k8s"), "{flags}");
    }
    let own = dir.path().join("holdfast");
    std::fs::create_dir(&own).unwrap();
    cluster_file::keep(&own, &ClusterFile { cluster_id: "known".to_owned(), ..ClusterFile::default() }).unwrap();
    assert!(read("-server -bootstrap-expect 3").is_ok());
}
