//! Tests of the listeners that take a list of addresses.

use serde_json::json;

use crate::config::{Config, Overrides};

fn parse(text: &str, set: &[&str]) -> Result<Config, String> {
    let overrides =
        Overrides { set: set.iter().map(|one| (*one).to_owned().into()).collect(), dev: true, ..Overrides::default() };
    Config::parse("h.toml", text, &overrides, "host1").map_err(|errors| errors[0].to_string())
}

#[test]
fn the_first_address_stays_where_a_single_one_was() {
    let config = parse("listen.consul = ['127.0.0.1:8500', '172.17.0.1:8500']\nlisten.dns = []", &[]).unwrap();
    let json = config.holdfast_json();
    assert_eq!((&json["ConsulAddress"], &json["DNSAddress"]), (&json!("127.0.0.1:8500"), &json!(null)));
    assert_eq!(json["ConsulAddresses"], json!(["127.0.0.1:8500", "172.17.0.1:8500"]));
    assert!(matches!(&config.warnings()[..], [only] if only.contains("172.17.0.1:8500")));
    let single = parse("listen.consul = '127.0.0.1:8500'", &[]).unwrap();
    assert_eq!(single.keys_needing_restart(&config), ["listen.consul"]);
}

#[test]
fn a_later_option_replaces_the_addresses() {
    let config = parse("", &["listen.dns=127.0.0.1:1", "listen.dns=[::1]:2,127.0.0.1:3"]).unwrap();
    assert_eq!(config.holdfast_json()["DNSAddresses"], json!(["[::1]:2", "127.0.0.1:3"]));
}

#[test]
fn every_address_of_a_list_is_checked() {
    let many: Vec<String> = (1..=17).map(|port| format!("127.0.0.1:{port}")).collect();
    for (list, error) in [
        ("['127.0.0.1:53', '0.0.0.0:53']", "has a wildcard beside"),
        ("['127.0.0.1:53', '127.0.0.1:53']", "has an address twice, 127.0.0.1:53"),
        ("['127.0.0.1:53', '127.0.0.1:4647']", "is the same as listen.rpc"),
        ("['127.0.0.1:53', 'docker0:53']", "is not an address to listen on"),
        ("[53]", "must be an address in quotes"),
        (&format!("{many:?}"), "more than 16"),
    ] {
        let found = parse(&format!("listen.dns = {list}"), &[]).unwrap_err();
        assert!(found.contains(error), "{list}: {found}");
    }
    for list in ["['0.0.0.0:1', '127.0.0.1:1']", "['0.0.0.0:1', '[::]:1']"] {
        assert!(parse(&format!("listen.consul = {list}"), &[]).unwrap_err().contains("has a wildcard beside"));
    }
}

#[test]
fn recursors_are_a_few_ip_addresses_of_other_servers() {
    for (list, error) in [
        ("['ns.example.org']", "\"ns.example.org\" is not the address of a name server"),
        ("'10.0.0.2'", "must be a list of IP addresses"),
        ("['10.0.0.2', '127.0.0.1']", "127.0.0.1:53 is in listen.dns"),
        (&format!("{:?}", ["10.0.0.2"; 9]), "must not name more than 8"),
    ] {
        let found = parse(&format!("listen.dns = '127.0.0.1:53'\ndns.recursors = {list}"), &[]).unwrap_err();
        assert!(found.starts_with(&format!("h.toml:2: dns.recursors: {error}")), "{found}");
    }
}
