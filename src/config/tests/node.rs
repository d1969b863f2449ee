//! Tests of the table `[node]`.

use std::time::Duration;

use super::{error, parse};
use crate::base::service::{Check, Probe};
use crate::config::{Config, Overrides};

/// Four lines that enable the node.
const HEAD: &str = "role = 'relay'\nrelay.servers = ['a:1']\n[node]\nenabled = true\n";
/// Lines 5 to 7.
const WEB: &str = "[[node.service]]\nname = 'web'\nport = 80\n";

#[test]
fn a_node_and_its_services_are_read() {
    let text = format!(
        "{HEAD}meta = {{ rack = 'r4', 'a.b' = 'c d' }}\n{WEB}tags = ['x=1']\ncheck = {{ http = 'http://a/b' }}\n\
         {WEB}address = '::ffff:127.0.0.7'\nnamespace = 'shop'\n\
         [node.service.check]\ntcp = 'a:1'\ninterval = '100ms'\nfailures = 3\nsuccesses = 4\n"
    );
    let node = parse(&text).unwrap().node;
    assert_eq!((node.state_dir.to_str(), node.pool.as_str()), (Some("/var/lib/holdfast-relay"), "default"));
    assert_eq!((node.meta["rack"].as_str(), node.meta["a.b"].as_str()), ("r4", "c d"));
    let [first, second] = node.services.as_slice() else { panic!("{node:?}") };
    assert_eq!((first.namespace.as_str(), first.address, first.port, first.tags.len()), ("default", None, 80, 1));
    let (probe, interval) = (Probe::Http("http://a/b".to_owned(), Box::default()), Duration::from_secs(10));
    assert_eq!(
        first.checks[0].probe(),
        Some(&Check { probe, interval, timeout: Duration::from_secs(2), failures: 2, successes: 1 })
    );
    assert_eq!((second.namespace.as_str(), second.address), ("shop", Some([127, 0, 0, 7].into())));
    let (probe, interval) = (Probe::Tcp("a:1".to_owned()), Duration::from_millis(100));
    assert_eq!(
        second.checks[0].probe(),
        Some(&Check { probe, interval, timeout: interval, failures: 3, successes: 4 })
    );
}

#[test]
fn a_service_and_the_node_take_several_checks_and_a_service_needs_no_port() {
    let two =
        |header: &str| format!("[[{header}]]\nname = 'a'\ntcp = 'a:1'\n[[{header}]]\nname = 'b'\nhttp = 'http://a'\n");
    let text = format!("{HEAD}{}[[node.service]]\nname = 'cron'\n{}", two("node.check"), two("node.service.check"));
    let node = parse(&text).unwrap().node;
    assert_eq!(node.checks.iter().map(|check| &*check.name).collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!((node.services[0].port, &node.services[0].checks), (0, &node.checks));
}

#[test]
fn an_agent_leaves_the_default_ports_to_a_local_server() {
    let ports = |text: &str| parse(text).map(|config| (config.listen_rpc.port(), config.listen_http.port())).ok();
    let beside = HEAD.replace("a:1", "127.0.0.1:4647");
    assert_eq!(ports(HEAD), Some((4647, 4646)));
    assert_eq!(ports(&beside), Some((5647, 5646)));
    assert_eq!(ports(&format!("listen.http = '127.0.0.1:1'\n{beside}")), Some((5647, 1)));
    assert_eq!(ports(&format!("listen.rpc = '127.0.0.1:4647'\n{beside}")), None);
}

#[test]
fn errors_name_the_line_and_the_key() {
    let web = |line: &str| format!("{WEB}{line}");
    let https = |keys: &str| web(&format!("check = {{ http = 'https://a', {keys} }}"));
    let many_keys: String = (10..75).map(|n| format!("meta.k{n} = ''\n")).collect();
    for (lines, start) in [
        ("address = '10.0.0.5:80'".to_owned(), "5: node.address: must be one IP address"),
        ("address = '0.0.0.0'".to_owned(), "5: node.address: must be one IP address"),
        ("[[node.service]]\nport = 1".to_owned(), "5: node.service.name: is needed"),
        ("[[node.check]]\ntcp = 'a:1'".to_owned(), "5: node.check.name: is needed"),
        ("[[node.check]]\nname = 'a'\ntcp = 'a:1'\n".repeat(2), "9: node.check.name: an earlier check has this name"),
        ("[[node.check]]\nname = 'a'\ntcp = 'a:1'\nheaders.A = 'b'".to_owned(), "8: node.check.headers: needs http"),
        (
            web("check = [\n{ tcp = 'a:1' },\n{ tcp = 'a:1', name = '' }]"),
            "10: node.service.check.name: must have 1 to",
        ),
        (web(&"[[node.service.check]]\ntcp = 'a:1'\n".repeat(513)), "8: node.service.check: must have at most 512"),
        (WEB.replace("80", "65536"), "7: node.service.port: must be from 1 to 65535"),
        (WEB.replace("web", "a.b"), "6: node.service.name: a name has 1 to 63"),
        (WEB.replace("[[node.service]]", "[node.service]"), "5: node.service: must be an array of tables"),
        (WEB.repeat(2), "8: node.service: web has the same namespace, name, address and port as that of line 5"),
        (WEB.repeat(4097), "5: node.service: a node has at most 4096 services; found: 4097"),
        (web("address = 'db.example.org'"), "8: node.service.address: the address must be an IP address"),
        (web("address = '0.0.0.0'"), "8: node.service.address: 0.0.0.0 is not"),
        (web("namespace = '*'"), "8: node.service.namespace: the name must have"),
        (web("tags = 'a'"), "8: node.service.tags: must be a list"),
        (web("tags = ['']"), "8: node.service.tags: tag 1"),
        (web("tag = ['a']"), "8: node.service.tag: unknown key; the nearest known name is node.service.tags"),
        (web("meta = {}"), "8: node.service.meta: unknown key; node.meta must come before"),
        (web("tcp = 'a:1'"), "8: node.service.tcp: unknown key; the nearest known name is node.service.check.tcp"),
        (web("check = {}"), "8: node.service.check: needs http"),
        (web("check = { tcp = 'a:1', http = 'http://a' }"), "8: node.service.check: has both"),
        (web("check = { http = 'a:1/health' }"), "8: node.service.check.http: must be a URL"),
        (web("check = { tcp = 'a' }"), "8: node.service.check.tcp: \"a\""),
        (web("check = { tcp = 'a:1', interval = '99ms' }"), "8: node.service.check.interval: must be from 100ms"),
        (web("check = { tcp = 'a:1', timeout = '11s' }"), "8: node.service.check.timeout: must be <= the interval"),
        (web("check = { tcp = 'a:1', failures = 0 }"), "8: node.service.check.failures: must be from 1"),
        (web("check = { tcp = 'a:1', headers.A = 'b' }"), "8: node.service.check.headers: needs http"),
        (web("check = { http = 'http://a', tls_ca_file = '/a' }"), "8: node.service.check.tls_ca_file: needs http"),
        (https("headers = { Host = 'a', host = 'b' }"), "8: node.service.check.headers: must not have more than one"),
        (https("headers.TE = 'a'"), "8: node.service.check.headers: \"TE\" cannot be set"),
        (https("tls_server_name = 'a:1'"), "8: node.service.check.tls_server_name: must be a host name"),
        (https("tls_ca_file = '/a', tls_skip_verify = true"), "8: node.service.check.tls_skip_verify: contradicts"),
        ("pool = 'all'".to_owned(), "5: node.pool: \"all\" stands"),
        ("pool = 'a.b'".to_owned(), "5: node.pool: the name must have"),
        ("meta = { rack = 4 }".to_owned(), "5: node.meta.rack: must be a string"),
        ("meta = { 'a b' = '' }".to_owned(), "5: node.meta.a b: the name must have"),
        (many_keys, "69: node.meta: must not have more than 64 keys"),
        ("services = []".to_owned(), "5: node.services: unknown key; the nearest known name is node.service"),
    ] {
        let message = error(&format!("{HEAD}{lines}"));
        assert!(message.starts_with(&format!("h.toml:{start}")) && message.lines().count() == 1, "{start}: {message}");
    }
    assert!(error("node.enabled = true").starts_with("h.toml:1: node.enabled: needs role = \"relay\": a server"));
}

#[test]
fn services_of_a_disabled_node_cause_a_warning() {
    assert_eq!(parse(&format!("{HEAD}{WEB}")).unwrap().warnings(), [""; 0]);
    for head in ["", HEAD.replace("true", "false").as_str()] {
        let warnings = parse(&format!("{head}{WEB}")).unwrap().warnings();
        assert!(matches!(warnings.as_slice(), [only] if only.contains("node.enabled = true")), "{warnings:?}");
    }
}

#[test]
fn credentials_of_a_check_are_never_shown() {
    let config =
        parse(&format!("{HEAD}{WEB}check = {{ http = 'http://u:hunter2@a/?key=hunter2', headers.A = 'hunter2' }}"))
            .unwrap();
    assert!(!format!("{config:?} {} {:?}", config.holdfast_json(), config.warnings()).contains("hunter2"));
    for check in [
        "{ http = 'http://u:hunter2@a:0' }",
        "{ http = 'http://u:hunter2/x@a' }",
        "{ http = 'u:hunter2@a' }",
        "{ tcp = 'http://a/?key=hunter2' }",
        "{ tcp = 'u:hunter2@a:1' }",
        "{ http = 'http://a', headers = ['A: hunter2'] }",
        "{ http = 'http://a', headers = { 'A: hunter2' = '' } }",
        "{ http = 'http://a', headers.A = \"hunter2\\r\\nB: c\" }",
        "{ url = 'http://u:hunter2@a' }",
        "'http://u:hunter2@a'",
    ] {
        let message = error(&format!("{HEAD}{WEB}check = {check}"));
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn services_on_the_command_line_add_up_and_replace_those_of_the_file() {
    let with = |options: &[&str]| {
        let set = options.iter().map(|option| (*option).to_owned().into()).collect();
        let text = format!("{HEAD}meta = {{ a = '1' }}\n{WEB}");
        Config::parse("h.toml", &text, &Overrides { set, ..Overrides::default() }, "host1")
    };
    let options = ["node.service={name='a',port=1}", "node.service=[{name='b',port=2}]", "node.meta.b=2"];
    let node = with(&options).unwrap().node;
    assert_eq!(node.services.iter().map(|service| service.port).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(node.meta.len(), 2);
    let message = with(&["node.service=web"]).unwrap_err()[0].to_string();
    assert!(message.starts_with("command line: node.service: must be a table such as"), "{message}");
}
