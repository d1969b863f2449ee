//! Every field of Consul 1.22's definitions of services and checks has an effect, or is reported as lost.

use std::time::Duration;

use super::tests::{one, problems};

/// The fate of a field.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fate {
    /// The agent runs another definition. `tests/consul compare` holds the effect against Consul's.
    Effect,
    /// `holdfast consul check` names the field, and the service stays.
    Lost,
    /// The value has no effect in Consul either.
    Nothing,
}

use Fate::{Effect, Lost, Nothing};

const OF_SERVICE: [(&str, Fate); 23] = [
    (r#"kind = "typical""#, Nothing),
    (r#"id = "b""#, Effect),
    (r#"name = "b""#, Effect),
    (r#"tags = ["x"]"#, Effect),
    (r#"address = "192.0.2.1""#, Effect),
    (r#"tagged_addresses { wan { address = "192.0.2.2" port = 1 } }"#, Effect),
    (r#"tagged_addresses { lan_ipv6 { address = "2001:db8::1" } }"#, Lost),
    (r#"meta { a = "b" }"#, Effect),
    (r#"port = 1"#, Effect),
    (r#"ports = [{ name = "x" port = 1 }, { name = "y" port = 2 default = true }]"#, Lost),
    (r#"socket_path = "/run/a""#, Lost),
    (r#"check { ttl = "1s" }"#, Effect),
    (r#"checks = [{ ttl = "1s" }]"#, Effect),
    (r#"token = "t""#, Effect),
    (r#"weights { passing = 2 }"#, Effect),
    (r#"weights { warning = 0 }"#, Effect),
    (r#"enable_tag_override = true"#, Lost),
    (r#"proxy { destination_service_name = "b" }"#, Lost),
    (r#"connect { native = true }"#, Lost),
    (r#"connect { sidecar_service {} }"#, Lost),
    (r#"locality { zone = "z" }"#, Effect),
    (r#"namespace = "default""#, Nothing),
    (r#"partition = "default""#, Nothing),
];

const HTTP: &str = r#"http = "https://a" interval = "1s" failures_before_critical = 3"#;
const INTERVAL: &str = r#"interval = "1s""#;

/// Each field follows the others that it needs.
const OF_CHECK: [(&str, &str, Fate); 40] = [
    (HTTP, r#"interval = "10ms""#, Lost),
    (HTTP, r#"id = "c""#, Effect),
    (HTTP, r#"name = "c""#, Effect),
    (HTTP, r#"notes = "c""#, Effect),
    (HTTP, r#"service_id = "b""#, Nothing),
    (HTTP, r#"token = "t""#, Lost),
    (HTTP, r#"status = "passing""#, Effect),
    (HTTP, r#"status = "fine""#, Lost),
    (INTERVAL, r#"args = ["true"]"#, Effect),
    (INTERVAL, r#"http = "http://a""#, Effect),
    (HTTP, r#"header { a = ["b"] }"#, Effect),
    (HTTP, r#"method = "POST""#, Effect),
    (HTTP, r#"body = "b""#, Effect),
    (HTTP, r#"disable_redirects = true"#, Effect),
    (HTTP, r#"output_max_size = 4096"#, Lost),
    (HTTP, r#"output_max_size = 100"#, Effect),
    (INTERVAL, r#"tcp = "a:1""#, Effect),
    (r#"tcp = "a:1" interval = "1s""#, r#"tcp_use_tls = true"#, Effect),
    (INTERVAL, r#"udp = "a:1""#, Lost),
    (HTTP, r#"interval = "2s""#, Effect),
    (INTERVAL, r#"docker_container_id = "d""#, Lost),
    (HTTP, r#"shell = "/bin/sh""#, Nothing),
    (INTERVAL, r#"grpc = "a:1""#, Effect),
    (r#"grpc = "a:1" interval = "1s""#, r#"grpc_use_tls = true"#, Effect),
    (HTTP, r#"tls_server_name = "b""#, Effect),
    (HTTP, r#"tls_skip_verify = true"#, Effect),
    (r#"alias_service = "b""#, r#"alias_node = "n2""#, Effect),
    (r#"alias_node = "n2""#, r#"alias_service = "b""#, Effect),
    (HTTP, r#"timeout = "1s""#, Effect),
    (r#"ttl = "1s""#, r#"ttl = "2s""#, Effect),
    (INTERVAL, r#"h2ping = "a:1""#, Lost),
    (HTTP, r#"h2ping_use_tls = true"#, Nothing),
    (INTERVAL, r#"os_service = "s""#, Lost),
    (HTTP, r#"success_before_passing = 2"#, Effect),
    (HTTP, r#"failures_before_warning = 2"#, Effect),
    (HTTP, r#"failures_before_warning = 0"#, Effect),
    (HTTP, r#"failures_before_critical = 2"#, Effect),
    (HTTP, r#"deregister_critical_service_after = "1m""#, Lost),
    (HTTP, r#"namespace = "default""#, Nothing),
    (HTTP, r#"partition = "default""#, Nothing),
];

fn fate_of(field: &str, in_service: impl Fn(&str) -> String) -> Fate {
    let [without, with] = ["", field].map(|field| one(&format!("service {{ name = \"a\" {} }}", in_service(field))));
    let (said, name) = (problems(&with), field.split(' ').next().unwrap());
    assert_eq!(with.services.len(), 1, "{field}: {said}");
    let plain = |text: &str| text.replace('_', "").to_lowercase();
    assert!(said.is_empty() || plain(&said).contains(&plain(name)), "{field}: {said}");
    match () {
        () if !said.is_empty() => Lost,
        () if with.services != without.services => Effect,
        () => Nothing,
    }
}

#[test]
fn every_field_has_its_effect_or_is_reported() {
    for (field, fate) in OF_SERVICE {
        assert_eq!(fate_of(field, str::to_owned), fate, "{field}");
    }
    for (others, field, fate) in OF_CHECK {
        assert_eq!(fate_of(field, |field| format!("check {{ {others} {field} }}")), fate, "{field}");
    }
}

#[test]
fn long_times_and_the_default_port_are_kept() {
    let files = one(r#"service { name = "a" ports { name = "x" port = 1 } ports { name = "y" port = 2 default = true }
           check { args = ["x"] interval = "24h" timeout = "5m" } }"#);
    let check = files.services[0].checks[0].probe().unwrap();
    assert_eq!([check.interval, check.timeout], [86_400, 300].map(Duration::from_secs));
    assert_eq!(files.services[0].port, 2);
}

#[test]
fn null_among_tags_is_an_empty_tag() {
    assert_eq!(
        one(r#"{"service": {"name": "a", "tags": ["x", null], "meta": {"a": null},
 "check": {"http": "http://a", "interval": "1s", "header": {"a": [null]}}}}"#)
        .services[0]
            .tags,
        ["x", ""]
    );
}
