//! Tests of the settings for HTTPS and for the tokens of local callers.

use std::path::Path;

use crate::edge::consul::settings::read::Reader;
use crate::edge::consul::settings::{ConsulSettings, LocalTokens, Mode, Verdict};

const HTTPS: &str = "ports { https = 8501 }\ncert_file = \"/c\"\nkey_file = \"/k\"\n";

fn read(text: &str) -> ConsulSettings {
    let mut reader = Reader::new(Mode::Join, Vec::new());
    reader.add_file(Path::new("a.hcl"), Ok(text.to_owned()));
    ConsulSettings::of(reader)
}

fn subjects(settings: &ConsulSettings, verdict: Verdict) -> Vec<&str> {
    settings.findings.iter().filter(|it| it.verdict == verdict).map(|it| &*it.place.subject).collect()
}

#[test]
fn a_demand_for_certificates_is_honoured_or_stops_the_join() {
    for (demand, is_demanded) in [
        ("", false),
        ("verify_incoming_rpc = true", false),
        ("verify_incoming = true", true),
        ("verify_incoming = false\nverify_incoming_https = true", true),
        ("tls { defaults { verify_incoming = true } }", true),
        ("tls { defaults { verify_incoming = true } https { verify_incoming = false } }", false),
    ] {
        let with_ca = read(&format!("{HTTPS}ca_file = \"/ca\"\n{demand}"));
        assert_eq!((with_ca.https.len(), with_ca.losses().count()), (1, 0), "{demand}");
        assert_eq!(with_ca.tls.client_ca_file.is_some(), is_demanded, "{demand}");
        let without = read(&format!("{HTTPS}ca_path = \"/cas\"\n{demand}"));
        assert_eq!(!subjects(&without, Verdict::Refused).is_empty(), is_demanded, "{demand}");
        assert_eq!(without.https.is_empty(), is_demanded, "{demand}");
    }
    let own = read(&format!("{HTTPS}tls {{ https {{ cert_file = \"own.pem\" }} }}"));
    assert_eq!(subjects(&own, Verdict::Refused), ["tls.https.cert_file"]);
    assert_eq!(read("cert_file = \"/c\"\nkey_file = \"/k\"").tls, Default::default());
}

#[test]
fn dns_falls_back_on_the_default_token_and_the_api_wins() {
    let older = read("acl_datacenter = \"dc1\"\nacl_default_policy = \"deny\"\nacl_token = \"d\"").acls;
    let newer = read("acl { enabled = true tokens { default = \"d\" dns = \"n\" } }").acls;
    assert_eq!((older.denies, newer.denies), (Some(true), None));
    for (acls, of_api, expected) in [(&older, "", ["d", "d"]), (&older, "a", ["a", "a"]), (&newer, "a", ["a", "n"])] {
        let found = acls.local.in_force(&LocalTokens { default: of_api.to_owned(), dns: String::new() });
        assert_eq!([found.default, found.dns], expected);
    }
    assert_eq!(subjects(&read("acl { enabled = true tokens { default = \"a b\" } }"), Verdict::Refused).len(), 1);
}

#[test]
fn tokens_or_auto_config_stand_for_acls() {
    for (text, is_inferred) in [
        ("", None),
        (r#"acl { enabled = false tokens { default = "" } }"#, None),
        (r#"auto_config { enabled = false intro_token_file = "/t" }"#, None),
        ("acl { enabled = true }", Some(false)),
        ("auto_config { enabled = true }", Some(true)),
        (r#"acl { tokens { agent = "a" } }"#, Some(true)),
        (r#"acl { enabled = false tokens { default = "d" } }"#, Some(true)),
        (r#"acl_agent_token = "a""#, Some(true)),
    ] {
        assert_eq!(
            Some(read(text).acls).filter(|acls| acls.are_on()).map(|acls| acls.is_inferred),
            is_inferred,
            "{text}"
        );
    }
}

#[test]
fn each_restriction_on_callers_is_kept_or_is_a_lost_protection() {
    let closed = format!("{HTTPS}ca_file = \"/ca\" ports {{ http = -1 }}");
    for (text, lost) in [
        (r#"http_config { block_endpoints = ["/v1/kv"] }"#, "http_config.block_endpoints"),
        (r#"http_config { allow_write_http_from = ["127.0.0.0/8"] }"#, "http_config.allow_write_http_from"),
        ("acl { enable_key_list_policy = true }", "acl.enable_key_list_policy"),
        ("acl_enable_key_list_policy = true", "acl_enable_key_list_policy"),
        (r#"addresses { http = "unix:///s" } unix_sockets { mode = "0600" }"#, "addresses.http"),
        ("ports { http = -1 }", "ports.http"),
        (&format!("{closed} verify_incoming = true"), "ports.http"),
        (&closed, ""),
        (r#"addresses { http = "unix:///s 127.0.0.1" }"#, ""),
        ("http_config { block_endpoints = [] }\nacl { enable_key_list_policy = false }", ""),
    ] {
        let settings = read(text);
        assert_eq!(subjects(&settings, Verdict::Protection).concat(), lost, "{text}");
        assert_eq!(settings.guards_api, lost.ends_with(".http"), "{text}");
    }
}
