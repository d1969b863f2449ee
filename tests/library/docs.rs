//! The written pages, the sample files and the alerts against the code. `references` has the generated pages.

use std::collections::BTreeSet;
use std::process::Command;

use holdfast::internal::api::{http, session as bounds};
use holdfast::internal::config::keys::{KEYS, Kind};
use holdfast::internal::config::{Config, Overrides};
use holdfast::internal::state::session as limits;
use holdfast::internal::wire::rpc::ReplyHead;
use holdfast::wire::body::query::{CALLER, CONSISTENT, HOP};
use holdfast::wire::body::session::{KEY_BYTES, SEEN, STAMP, WriteStamp};
use holdfast::wire::class::Class;
use holdfast::wire::msgpack::{Decoder, Msg};

use crate::docs_pages::read;

fn parse(text: &str) -> Config {
    match Config::parse("sample", text, &Overrides::default(), "host1") {
        Ok(config) => config,
        Err(errors) => panic!("{}", errors.iter().map(|error| format!("{error}\n")).collect::<String>()),
    }
}

/// Options that a line of the manual's list names: `.It Fl c , Fl -config Ar file`.
fn options_of_the_manual() -> BTreeSet<String> {
    let page = read("man/holdfastd.8");
    let list = page.split(".Sh OPTIONS").nth(1).unwrap().split(".Sh ").next().unwrap();
    let items = list.lines().filter_map(|line| line.strip_prefix(".It "));
    let words = items.flat_map(|item| item.split("Fl ").skip(1).map(|rest| rest.split(' ').next().unwrap()));
    words.map(|word| format!("-{word}")).collect()
}

#[test]
fn the_manual_has_the_options_of_the_program() {
    let help = Command::new(env!("CARGO_BIN_EXE_holdfastd")).arg("--help").output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let lines = help.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
    let words = lines.flat_map(|line| line.split(' ').take_while(|word| word.starts_with('-')));
    let options: BTreeSet<String> = words.map(|word| word.trim_end_matches(',').to_owned()).collect();
    assert_eq!(options_of_the_manual(), options);
}

#[test]
fn the_examples_of_the_settings_are_accepted() {
    let page = read("man/holdfastd.toml.5.md");
    let examples = page.split("```toml\n").skip(1).map(|rest| parse(rest.split("```").next().unwrap()));
    assert_eq!(examples.map(|config| config.relay.is_some()).collect::<Vec<_>>(), [false, true]);
}

/// Whether a line sets this key; any key where the name is empty.
fn names(line: &str, last: &str) -> bool {
    line.split_once(" = ").is_some_and(|(name, _)| name == last || last.is_empty())
}

#[test]
fn the_sample_file_is_accepted_as_it_is_and_with_all_its_lines() {
    let sample = read("packaging/holdfastd.toml");
    let as_it_is = parse(&sample);
    let active = parse("data_dir = \"/var/lib/holdfast\"\nheartbeat.purge_after = \"72h\"");
    assert_eq!(as_it_is, active);
    assert!(as_it_is.listen_rpc.ip().is_loopback() && as_it_is.listen_http.ip().is_loopback());

    let is_key = |line: &str| line.split_once(" = ").is_some_and(|(name, _)| !name.contains([' ', '#']));
    let uncommented: Vec<&str> =
        sample.lines().map(|line| line.strip_prefix('#').filter(|rest| is_key(rest)).unwrap_or(line)).collect();
    parse(&uncommented.join("\n"));
    // `listen.join`, `acl.initial_token_file` and the keys of Consul's HTTPS port have no public field to reset below.
    let private = ["join = \"", "join_wan = ", "initial_token_file = ", "consul_https = "];
    let is_public =
        |line: &&str| !private.iter().any(|start| line.starts_with(start)) && !line.contains("/consul-tls/");
    let mut whole = parse(&uncommented.iter().copied().filter(is_public).collect::<Vec<_>>().join("\n"));
    // Only `init` and `join` set `enrolment.dir`, and they replace the sample.
    for key in KEYS.iter().filter(|key| !key.is_of_database() && !key.is_of_relays() && key.name != "enrolment.dir") {
        let last = key.name.rsplit('.').next().unwrap().trim_end_matches('*');
        assert!(uncommented.iter().any(|line| names(line, last)), "{}", key.name);
    }
    // What is commented out is the default, but for these.
    assert!(whole.tls.rpc && whole.tls.http && whole.advertise_rpc.is_some() && whole.advertise_http.is_some());
    assert_eq!((whole.bootstrap_expect, whole.join.len(), whole.regions.len()), (3, 2, 1));
    (whole.bootstrap_expect, whole.join, whole.regions) = (1, Vec::new(), Vec::new());
    assert!(whole.secret_file.take().is_some() && whole.wrapping_key_file.take().is_some());
    assert!(whole.listen_consul.pop().is_some() && whole.consul_token_file.take().is_some());
    assert!(whole.listen_dns.pop().is_some() && whole.dns_token_file.take().is_some());
    assert!(whole.recursion.forward_for.take().is_some());
    (whole.tls, whole.verify_tls_names) = (as_it_is.tls.clone(), false);
    (whole.advertise_rpc, whole.advertise_http) = (None, None);
    assert!(whole.acl_enabled && whole.audit_file.is_some() && whole.backup_dir.is_some());
    (whole.acl_enabled, whole.audit_file, whole.backup_dir) = (false, None, None);
    whole.name = as_it_is.name.clone();
    assert_eq!(whole, as_it_is);
}

#[test]
fn the_sample_of_a_relay_is_accepted_and_shows_its_defaults() {
    let sample = read("packaging/relay.toml");
    let as_it_is = parse(&sample);
    assert!(as_it_is.relay.is_some() && as_it_is.listen_rpc.ip().is_loopback());
    let of_node = sample.split_once("\n[node]\n").unwrap().1.replace("\n#", "\n");
    assert!(of_node.contains("\n[[node.service]]\n"));
    parse(&format!("role = 'relay'\nrelay.servers = ['a:1']\n[node]\n{of_node}"));
    for key in KEYS.iter().filter(|key| key.is_of_relays() && key.kind != Kind::Services) {
        let last = key.name.trim_end_matches(".*").rsplit('.').next().unwrap();
        assert!(sample.lines().any(|line| names(line.trim_start_matches('#'), last)), "{}", key.name);
    }
    // Those of the table that are commented out are the defaults, but for the token.
    let is_shown = |line: &&str| ["#proxy", "#migrate", "#transfer", "#replay"].iter().any(|key| line.starts_with(key));
    let shown = sample.lines().filter(is_shown).count();
    let with_them: Vec<&str> = sample.lines().map(|line| if is_shown(&line) { &line[1..] } else { line }).collect();
    assert_eq!((shown, parse(&with_them.join("\n"))), (4, as_it_is));
}

#[test]
fn relay_unit_always_restarts_within_twelve_seconds() {
    let unit = read("packaging/holdfast-relay.service");
    let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let seconds = |keys: &[&str]| keys.iter().map(|key| value(key).unwrap().parse::<u64>().unwrap()).sum::<u64>();
    assert_eq!((value("Restart"), value("StartLimitIntervalSec")), (Some("always"), Some("0")));
    assert_eq!(value("RestartPreventExitStatus"), Some(&*holdfast::internal::edge::daemon::LEFT.to_string()));
    assert!(seconds(&["TimeoutStopSec", "RestartSec"]) <= 12);
    assert!(seconds(&["WatchdogSec", "TimeoutAbortSec", "RestartSec"]) <= 12);
}

/// Words of this text that are names of our metrics in Prometheus' form, without what a histogram adds to its own.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let named = words.filter(|word| word.starts_with("holdfast_"));
    named
        .map(|word| {
            ["_bucket", "_sum", "_count"].iter().find_map(|end| word.strip_suffix(end)).unwrap_or(word).to_owned()
        })
        .collect()
}

#[test]
fn every_alert_is_tested_firing_and_silent() {
    let (rules, cases) = (read("packaging/prometheus/alerts.yml"), read("packaging/prometheus/alerts_test.yml"));
    let names: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert_eq!(names.len(), rules.matches(" expr:").count(), "every rule is found");
    let words: Vec<&str> = cases.split([' ', '\n', ',']).filter(|word| !word.is_empty()).collect();
    for name in names {
        for (kind, next) in [("firing", "-"), ("silent", "[]")] {
            let case = ["alertname:", name, "exp_alerts:", next];
            assert!(words.windows(case.len()).any(|found| found == case), "{name} has no case in which it is {kind}");
        }
    }
}

#[test]
fn alerts_and_dashboard_ask_for_metrics_that_there_are() {
    use holdfast::internal::base::metric::ALL;
    let known: BTreeSet<String> = ALL.iter().map(|(_, metric)| metric.prometheus.to_owned()).collect();
    for path in ["packaging/prometheus/alerts.yml", "packaging/grafana/holdfast.json"] {
        let named = metrics_in(&read(path));
        assert!(named.len() > 10, "{path} names {named:?}");
        let unknown: Vec<&String> = named.difference(&known).collect();
        assert!(unknown.is_empty(), "{path} asks for what there is not: {unknown:?}");
    }
    let dashboard: serde_json::Value = serde_json::from_str(&read("packaging/grafana/holdfast.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let ids: BTreeSet<u64> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
    assert_eq!(ids.len(), panels.len(), "panels with an id of their own each");
}

/// The numbers that a page lists under EXIT STATUS.
fn statuses(path: &str) -> BTreeSet<u8> {
    let page = read(path);
    let section = page.split("\n.Sh EXIT STATUS\n").nth(1).unwrap().split("\n.Sh ").next().unwrap().to_owned();
    section.lines().filter_map(|line| line.strip_prefix(".It ")).map(|number| number.parse().unwrap()).collect()
}

// R6.23
#[test]
fn the_pages_have_the_exit_statuses() {
    use holdfast::internal::cli::Exit;
    use holdfast::internal::edge::daemon;
    let of_daemon =
        BTreeSet::from([daemon::STOPPED, daemon::BAD_CONFIGURATION, daemon::NO_START, daemon::LOST, daemon::LEFT]);
    assert_eq!(statuses("man/holdfastd.8"), of_daemon);
    let of_client = [
        Exit::Done,
        Exit::Failed,
        Exit::Usage,
        Exit::Unreachable,
        Exit::OutcomeUnknown,
        Exit::NotLocked,
        Exit::LockLost,
    ];
    let page = read("man/holdfast.1.md");
    let list = page.split("\nExit status:\n").nth(1).unwrap().lines();
    let listed: Vec<u8> = list.map_while(|line| line.split_whitespace().next()?.parse().ok()).collect();
    assert_eq!(listed, of_client.map(|exit| exit.status()));
}

const PROTOCOL: &str = "man/holdfast-protocol.7.md";

/// Returns the spans of code in a text, each on one line.
fn code_in(text: &str) -> Vec<String> {
    text.split('`').skip(1).step_by(2).map(|code| code.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

// R2.7, R2.13: client authors read of every class, and of no other.
#[test]
fn the_protocol_page_has_every_class_of_error() {
    let page = read(PROTOCOL);
    let section = page.split("\n## Classes of errors\n").nth(1).unwrap().split("\n## ").next().unwrap();
    let mut named = BTreeSet::new();
    for item in section.split("\n- ").skip(1) {
        let code = code_in(item);
        // Every text that the page quotes has the class that it stands under.
        for quoted in &code[1..] {
            assert_eq!(Class::of_text(quoted).word(), code[0], "{quoted}");
        }
        named.insert(code[0].clone());
    }
    assert_eq!(named, Class::ALL.iter().map(|class| class.word().to_owned()).collect());
}

/// The names of the fields that this is written with.
fn fields(value: &impl Msg) -> Vec<String> {
    let bytes = value.to_bytes();
    let mut d = Decoder::new(&bytes);
    let len = d.map().unwrap().unwrap();
    (0..len)
        .map(|_| {
            let name = d.str().unwrap().to_owned();
            d.skip().unwrap();
            name
        })
        .collect()
}

// R2.22, R2.23, R2.30
#[test]
fn the_protocol_pages_have_every_field_of_a_write_in_a_session() {
    let (page, of_http) = (read(PROTOCOL), read("man/holdfast-http.7.md"));
    let of_bodies = [STAMP, SEEN, HOP, CALLER, CONSISTENT].map(str::to_owned).to_vec();
    for field in [of_bodies, fields(&ReplyHead::default()), fields(&WriteStamp::default())].concat() {
        assert!(page.contains(&format!("`{field}`")), "{field}");
    }
    for header in [http::SESSION, http::SEQUENCE, http::ACKNOWLEDGED_BELOW, http::SEEN] {
        assert!(of_http.contains(header), "{header}");
    }
}

// R2.25, R2.26, R2.27
#[test]
fn the_protocol_page_has_the_bounds() {
    let page = read(PROTOCOL).replace('\n', " ").replace(',', "");
    let (least, most, usual) = (bounds::MIN_TTL.as_secs(), bounds::MAX_TTL.as_secs(), bounds::DEFAULT_TTL.as_secs());
    for words in [
        format!("allows {} client sessions", limits::MAX_SESSIONS),
        format!("up to {} answers or {} MiB", limits::MAX_ANSWERS, limits::MAX_ANSWER_BYTES >> 20),
        format!("from {least} seconds to {} hours by default {usual} seconds", most / 3_600),
        format!("The key has {KEY_BYTES} bytes"),
    ] {
        assert!(page.contains(&words), "{words}");
    }
}
