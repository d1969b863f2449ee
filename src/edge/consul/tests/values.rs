//! Tests of the settings that a join takes over.

use std::path::Path;

use crate::base::service::zone::ZoneOptions;
use crate::config::recursion::RECURSORS_MAX;
use crate::edge::consul::settings::read::{PATH_BYTES_MAX, Reader, VALUES_MAX, flatten};
use crate::edge::consul::settings::{ConsulSettings, Mode, Verdict};
use crate::wire::hcl::Value;

fn read(texts: &[&str]) -> ConsulSettings {
    let mut reader = Reader::new(Mode::Join, Vec::new());
    texts.iter().for_each(|text| reader.add_file(Path::new("a.hcl"), Ok((*text).to_owned())));
    ConsulSettings::of(reader)
}

fn addresses(settings: &ConsulSettings) -> String {
    format!("{:?} {:?} {:?}", settings.http, settings.dns, settings.address)
}

#[test]
fn a_later_file_wins_and_blocks_are_merged() {
    let first = "node_name = \"a\"\nnode_meta { Rack = \"r1\" os = \"x\" }\nports { http = 1 dns = 2 }";
    let second = r#"{"Node_Name": "b", "node_meta": [{"Rack": 4}], "ports": {"DNS": "53"}, "datacenter": "East",
            "domain": "Shop.Internal.", "enable_local_script_checks": true, "server": false,
            "dns_config": {"service_ttl": {"*": "5s"}, "node_ttl": "5s", "enable_truncate": true,
                           "a_record_limit": 2, "soa": {"retry": 7, "min_ttl": 8}}}"#;
    let settings = read(&[first, second]);
    assert_eq!((settings.name.as_deref(), settings.datacenter.as_deref()), (Some("b"), Some("east")));
    assert_eq!(format!("{:?}", settings.meta), r#"{"Rack": "4", "os": "x"}"#);
    assert_eq!(addresses(&settings), "[127.0.0.1:1] [127.0.0.1:53] None");
    let (domain, soa_seconds) = ("shop.internal".into(), [3600, 7, 86_400, 8]);
    assert_eq!(
        settings.zone,
        ZoneOptions { domain, ttl_seconds: 5, a_record_limit: 2, udp_answer_limit: 3, soa_seconds }
    );
    assert_eq!(settings.switched_on, ["dns.truncate"]);
    assert!(settings.allows_commands && !settings.is_server && settings.losses().count() == 0);
}

#[test]
fn the_recursors_of_all_files_add_up() {
    let settings = read(&["recursors = [\"10.0.0.2\", \"[::2]:54\"]", r#"{"Recursor": "10.0.0.3"}"#, "recursors = []"]);
    assert_eq!(format!("{:?}", settings.recursion.recursors), "[10.0.0.2:53, [::2]:54, 10.0.0.3:53]");
    let many: Vec<String> = (1..20).map(|nth| format!("10.0.0.{}", nth / 2)).collect();
    let settings = read(&[&format!("recursors = {many:?}")]);
    assert_eq!((settings.recursion.recursors.len(), settings.losses().count()), (RECURSORS_MAX, 1));
}

#[test]
fn limits_apply_before_values_are_copied() {
    let mut values = Vec::new();
    assert!(flatten("ports", &Value::List(vec![Value::Bool(true); 9]), 2, &mut values).is_err());
    assert_eq!(values.len(), 2);
    let losses =
        |key: &str, count: usize| read(&[&format!("ports {{ {key} = [{}] }}", "1,".repeat(count))]).losses().count();
    assert_eq!(
        [losses("dns", VALUES_MAX), losses("dns", VALUES_MAX + 1), losses(&"a".repeat(PATH_BYTES_MAX), 1)],
        [0, 1, 1]
    );
}

#[test]
fn addresses_follow_consuls_precedence() {
    for (text, wanted) in [
        ("", "[127.0.0.1:8500] [127.0.0.1:8600] None"),
        ("client_addr = \"0.0.0.0\" bind_addr = \"[::]\"", "[0.0.0.0:8500] [0.0.0.0:8600] None"),
        ("client_addr = \"::1 10.0.0.1 ::1\" ports { dns = -1 }", "[[::1]:8500, 10.0.0.1:8500] [] None"),
        ("addresses { dns = \"10.0.0.1\" } ports { http = 0 }", "[] [10.0.0.1:8600] None"),
        ("ports { http = -1 dns = -1 } client_addr = \"{{ x }}\" bind_addr = \"10.0.0.1\"", "[] [] Some(10.0.0.1)"),
        ("ports { http = -1 dns = -1 } bind_addr = \"{{ x }}\" advertise_addr = \"::2\"", "[] [] Some(::2)"),
    ] {
        let settings = read(&[text]);
        let losses = settings.losses().filter(|loss| loss.verdict != Verdict::Protection);
        assert_eq!((&*addresses(&settings), losses.count()), (wanted, 0), "{text}");
    }
}

#[test]
fn each_value_that_does_not_carry_over_is_named_once_and_never_shown() {
    for (text, subject, is_fatal) in [
        ("client_addr = \"127.0.0.1 {{ hunter2 }}\"", "client_addr", true),
        ("bind_addr = \"{{ hunter2 }}\"", "bind_addr", false),
        ("addresses { http = \"unix:///hunter2 127.0.0.1\" }", "addresses.http", false),
        ("ports { dns = 65536 }", "ports.dns", true),
        ("ports { https = 8501 grpc = -1 serf_lan = 1 }", "ports.https", false),
        ("domain = \"hunter2..\"", "domain", true),
        ("node_meta { a = \"hunter2\\n\" }", "node_meta.a", false),
        ("recursors = [\"10.0.0.2\", \"hunter2.example.org\"]", "recursors", false),
        ("dns_config { recursor_timeout = \"9m\" }", "dns_config.recursor_timeout", false),
        ("dns_config { service_ttl { \"*\" = \"9s\" db = \"0s\" } }", "dns_config.service_ttl.*", false),
        ("dns_config { service_ttl { db = \"9s\" } }", "dns_config.service_ttl.db", false),
        ("encrypt = \"hunter2\" ports {", "the file", true),
    ] {
        let settings = read(&[text]);
        let losses: Vec<_> =
            settings.losses().map(|loss| (&*loss.place.subject, loss.verdict == Verdict::Refused)).collect();
        assert_eq!((losses, settings.zone.ttl_seconds), (vec![(subject, is_fatal)], 0), "{text}");
        assert!(!format!("{:?}", settings.findings).contains("hunter2"), "{text}");
    }
}
