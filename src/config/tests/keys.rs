//! Tests that run for every row of [`KEYS`], so that a new key is covered without being listed in a test.

use std::collections::BTreeMap;

use crate::base::time::format_duration;
use crate::config::keys::{KEYS, Key, Kind, Unsupported};
use crate::config::{Config, Overrides};

type Lines<'a> = &'a [(&'a str, &'a str)];

/// Settings under which any other key of a server can be changed on its own.
const SERVER: Lines<'_> = &[
    ("data_dir", "'/data'"),
    ("cluster.bootstrap_expect", "3"),
    ("tls.ca_file", "'/ca'"),
    ("tls.cert_file", "'/cert'"),
    ("tls.key_file", "'/key'"),
];
const RELAY: Lines<'_> = &[("role", "'relay'"), ("relay.servers", "['10.0.0.1:4647']")];
const DATABASE: Lines<'_> = &[("cluster.engine", "'postgres'")];
const ENROLLED: Lines<'_> = &[
    ("acl.enabled", "true"),
    ("tls.rpc", "true"),
    ("tls.ca_file", "'other/ca.pem'"),
    ("tls.cert_file", "'other/cert.pem'"),
    ("tls.key_file", "'other/key.pem'"),
];
const HTTPS: Lines<'_> = &[
    ("enrolment.dir", "'other'"),
    ("tls.http", "true"),
    ("tls.http_cert_file", "'/public'"),
    ("tls.http_key_file", "'/public-key'"),
];

/// Parses [`SERVER`] with `more` laid over it. Returns `None` if the result is invalid.
fn parse(more: Lines<'_>) -> Option<Config> {
    let values: BTreeMap<&str, &str> = SERVER.iter().chain(more).copied().collect();
    let text: String = values.iter().map(|(name, value)| format!("{name} = {value}\n")).collect();
    Config::parse("h.toml", &text, &Overrides::default(), "host1").ok()
}

/// Returns values of a type in TOML syntax. At least one of them differs from any default.
fn samples(kind: Kind) -> Vec<String> {
    let one = |value: &str| vec![value.to_owned()];
    match kind {
        Kind::Services => ["[{ name = 'web', port = 80 }]", "[{ name = 'up', tcp = 'a:1' }]"].map(str::to_owned).into(),
        Kind::Name | Kind::Path => one("'other'"),
        Kind::Text => ["'other'", "'10.0.0.9'"].map(str::to_owned).into(),
        Kind::Choice(words) => words.iter().map(|word| format!("'{word}'")).collect(),
        Kind::Listen | Kind::Address => one("'10.0.0.9:1'"),
        Kind::Listens => ["'10.0.0.9:1'", "['10.0.0.9:1', '10.0.0.8:1']"].map(str::to_owned).into(),
        Kind::Addresses | Kind::NameServers => one("['10.0.0.9:1']"),
        Kind::Networks => one("['10.0.0.0/8']"),
        Kind::Origins => one("['https://example.org']"),
        Kind::Names => one("['other']"),
        Kind::Url => one("'postgres://db/other'"),
        Kind::Flag => vec!["true".to_owned(), "false".to_owned()],
        Kind::Conns => vec!["0".to_owned(), "26".to_owned()],
        Kind::Count(min, max) | Kind::Size(min, max) => vec![min.to_string(), max.to_string()],
        Kind::Span(min, max) => [min, max].map(|span| format!("'{}'", format_duration(span))).to_vec(),
        Kind::Rate(min, max) => vec![format!("{min:?}"), format!("{max:?}")],
    }
}

/// Returns the settings that a key needs beside [`SERVER`].
fn context_of(key: &Key) -> Vec<(&'static str, &'static str)> {
    match key {
        _ if key.is_of_relays() => RELAY.to_vec(),
        _ if key.is_of_database() => DATABASE.to_vec(),
        _ if key.name == "audit.enforce" => vec![("audit.file", "'/audit'")],
        _ if key.name == "listen.consul_https" => vec![("consul.cert_file", "'/c'"), ("consul.key_file", "'/k'")],
        _ if key.name == "enrolment.dir" => ENROLLED.to_vec(),
        _ if key.name.starts_with("tls.http_") => [ENROLLED, HTTPS].concat(),
        _ => Vec::new(),
    }
}

/// Returns, for each key that this build supports, a configuration before and after that key is changed.
///
/// Panics if no sample value of a key changes the configuration.
pub(crate) fn changes() -> Vec<(&'static Key, Config, Config)> {
    let change = |key: &'static Key| {
        let context = &context_of(key)[..];
        let before = parse(context).expect("a valid configuration");
        let name = key.name.replace('*', "other");
        // A relay is not valid without its servers.
        let context = if key.name == "role" { RELAY } else { context };
        let after = samples(key.kind)
            .iter()
            .filter_map(|value| parse(&[context, &[(name.as_str(), value.as_str())]].concat()))
            .find(|after| *after != before)
            .unwrap_or_else(|| panic!("{name} has no effect"));
        (key, before, after)
    };
    KEYS.iter().filter(|key| key.unsupported() == Unsupported::No).map(change).collect()
}

#[test]
fn every_key_changes_the_configuration() {
    assert!(!changes().is_empty());
}

#[test]
fn every_key_has_the_same_value_in_the_file_and_on_the_command_line() {
    let forms: [fn(&str) -> String; 2] = [|value| value.replace(['\'', '[', ']'], ""), str::to_owned];
    for key in KEYS.iter().filter(|key| key.unsupported() == Unsupported::No) {
        let name = key.name.replace('*', "other");
        let context = &context_of(key)[..];
        let mut accepted = 0;
        for sample in samples(key.kind) {
            let lines = [context, &[(name.as_str(), sample.as_str())]].concat();
            let (of_file, values) = (parse(&lines), SERVER.iter().chain(&lines).copied().collect::<BTreeMap<_, _>>());
            // Strings in an inline table need their quotes.
            for form in &forms[usize::from(key.kind == Kind::Services)..] {
                let set = values.iter().map(|(name, value)| format!("{name}={}", form(value)).into()).collect();
                let of_options = Config::parse("", "", &Overrides { set, ..Overrides::default() }, "host1").ok();
                assert_eq!(of_options, of_file, "{name}={}", form(&sample));
            }
            accepted += usize::from(of_file.is_some());
        }
        assert!(accepted > 0, "{name}");
    }
}
