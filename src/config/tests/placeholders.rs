//! Tests of the warnings about values that look as if they were expanded.

use crate::config::{Config, Overrides};

fn parse(line: &str) -> Result<Config, String> {
    Config::parse("h.toml", line, &Overrides { dev: true, ..Overrides::default() }, "host1")
        .map_err(|errors| errors[0].to_string())
}

#[test]
fn a_placeholder_is_kept_and_its_key_is_named() {
    for (key, value) in [
        ("data_dir", "'${STATE}/data'"),
        ("data_dir", "'/var/$STATE_DIRECTORY'"),
        ("backup.dir", "'~/backups'"),
        ("audit.file", "'%L/audit'"),
        ("name", "'$(POD_NAME)'"),
        ("datacenter", "'{{dc}}'"),
        ("tls.trusted_relays", "['a', '${RELAY}']"),
    ] {
        let warnings = parse(&format!("{key} = {value}")).unwrap().warnings();
        let is_named = |text: &String| text.starts_with(&format!("{key} contains ")) && text.contains("not expanded");
        assert!(matches!(warnings.as_slice(), [only] if is_named(only)), "{value}: {warnings:?}");
    }
    assert_eq!(parse("data_dir = '${STATE}/data'").unwrap().data_dir, Some("${STATE}/data".into()));
    for plain in ["/var/a~b", "/srv/100%done", "/mnt/c$/data", "/a/$1"] {
        assert_eq!(parse(&format!("data_dir = '{plain}'")).unwrap().warnings(), [""; 0]);
    }
    assert!(parse("advertise.rpc = '${IP}:4647'").unwrap_err().contains("${...} is not expanded"));
}

#[cfg(feature = "postgres")]
#[test]
fn the_warning_about_a_url_shows_no_password() {
    let warnings = |url: &str| parse(&format!("cluster.postgres.url = '{url}'")).unwrap().warnings();
    assert_eq!(warnings("postgres://u:pa$word@db/x"), [""; 0]);
    let found = warnings("postgres://u:hunter2${X}@db/x");
    assert!(found[0].starts_with("cluster.postgres.url contains") && !found[0].contains("hunter2"), "{found:?}");
}
