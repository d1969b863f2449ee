//! Fuzzes the parser of Consul's files through an agent's configuration.

use std::fs;

use holdfast::internal::config::Overrides;
use holdfast::internal::edge::workers::reload::ConfigSource;

use crate::rig::hostile::fuzz::fuzz;

const HCL: &str = r#"
    datacenter = "dc1", ports { dns = 8600 }
    service {
      name = "web" port = 0x50 address = "[::1]" tags = ["a", "${f("x")}"] meta { v = 1 } weights { warning = 2 }
      tagged_addresses "lan" { address = "a", port = 1 }
      connect { sidecar_service {} }
      check { http = "http://:80/" interval = "1s" header { A = ["b"] } }
      checks = [{ args = ["x", <<-E
        y
        E
      ], interval = "1h30m" }, { alias_service = "web" }]
    }
    check { name = "disk" ttl = "1s" status = "passing" }
"#;
const JSON: &str = r#"{"services": [{"ID": "a", "Name": "web", "Port": 80, "Meta": [{"k": "v"}],
    "Checks": [{"id": "c", "TCP": ":1", "Interval": "1s"}, {"grpc": "a:1/s", "interval": "1s", "timeout": "1ms"}]}],
    "checks": [{"service_id": "a", "udp": "a:1"}, {"id": "c", "alias_node": "h"}], "watches": [null, 1.5]}"#;

#[test]
fn no_file_of_consuls_fails_the_configuration() {
    let folder = tempfile::tempdir().unwrap();
    let (main, services) = (folder.path().join("relay.toml"), folder.path().join("consul.d"));
    let head = "role = 'relay'\nrelay.servers = ['a:1']\nnode.enabled = true\nnode.allow_commands = true";
    fs::create_dir(&services)
        .and_then(|()| fs::write(&main, format!("{head}\nnode.services_dir = {services:?}")))
        .unwrap();
    let source = ConfigSource { file: Some(main), overrides: Overrides::default(), host_name: "h".to_owned() };
    let warnings = |input: &[u8]| {
        fs::write(services.join("a.hcl"), input).unwrap();
        source.read().unwrap().warnings().concat()
    };
    let samples = [HCL, JSON].map(|text| text.as_bytes().to_vec());
    assert!(samples.iter().all(|sample| !warnings(sample).contains("it is skipped")));
    fuzz("Consul's files", &samples, |input| _ = warnings(input));
    let labels = format!("service {{ name = \"a\" {} {{}} }}", "meta ".repeat(200_000));
    for large in ["service {".repeat(100_000), "{\"a\":".repeat(100_000), "a = 1\n".repeat(100_000), labels] {
        assert!(warnings(large.as_bytes()).contains("it is skipped"));
    }
    super::assert_small();
}
