//! Tests of `--set KEY=VALUE`.

use crate::config::{Config, Overrides};

fn overrides(set: &[&str]) -> Overrides {
    Overrides { set: set.iter().map(|text| (*text).to_owned().into()).collect(), ..Overrides::default() }
}

fn parse(text: &str, set: &[&str]) -> Result<Config, String> {
    let parsed = Config::parse("h.toml", &format!("data_dir = '/d'\n{text}"), &overrides(set), "host1");
    parsed.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
}

#[test]
fn an_assignment_replaces_the_file_and_yields_to_a_named_option() {
    let config = parse("name = 'file'\nregion = 'file'", &["name=first", " name = 007 ", "data_dir=/a=b,c"]).unwrap();
    assert_eq!((config.name.as_str(), config.region.as_str()), ("007", "file"));
    assert_eq!(config.data_dir, Some("/a=b,c".into()));
    let both = Overrides { name: Some("option".to_owned()), dev: true, ..overrides(&["name=set"]) };
    assert_eq!(Config::parse("", "", &both, "host1").unwrap().name, "option");
    assert_eq!(parse("", &["variables.max_size=2KiB"]).unwrap().variables_max_bytes, 2048);
}

#[test]
fn lists_are_read_in_every_form_and_add_up() {
    let file = "cluster.bootstrap_expect = 3\ncluster.join = ['file:1']";
    for set in [
        &["cluster.join=[::2]:1,b:2"][..],
        &["cluster.join=[::2]:1, b:2,"],
        &["cluster.join=[\"[::2]:1\", 'b:2']"],
        &["cluster.join=[[::2]:1,b:2]"],
        &["cluster.join=[::2]:1", "cluster.join=b:2"],
    ] {
        assert_eq!(parse(file, set).unwrap().join, ["[::2]:1", "b:2"], "{set:?}");
    }
    for empty in ["cluster.join=", "cluster.join=[]"] {
        assert_eq!(parse(file, &[empty]).unwrap().join, [""; 0]);
    }
}

#[test]
fn errors_name_the_command_line_and_the_key() {
    for (set, start) in [
        ("acl.enabled", "--set: number 1 is not KEY=VALUE"),
        ("=true", "--set: number 1 is not KEY=VALUE"),
        ("acl.enable=true", "acl.enable: unknown key; the nearest known name is acl.enabled"),
        ("acl=true", "acl: is a table: write --set acl.KEY=VALUE"),
        ("acl.enabled=yes", "acl.enabled: must be true or false"),
        ("acl.enabled=", "acl.enabled: must be true or false"),
        ("data_dir=", "data_dir: must not be empty"),
        ("cluster.bootstrap_expect=9", "cluster.bootstrap_expect: must be from 0 to 7"),
        ("rpc.hold_timeout=5", "rpc.hold_timeout: \"5\" is not a duration"),
        // The rules between keys apply as they do to the file.
        ("relay.servers=a:1", "role: must be \"relay\""),
        ("role=relay", "relay.servers: is needed"),
        ("regions.global=a:1", "regions.global: is this server's own region"),
        ("rpc.default_query_time=1h", "rpc.default_query_time: must be <= rpc.max_query_time"),
        ("tls.rpc=true", "tls.ca_file: is needed"),
    ] {
        let error = parse("", &[set]).unwrap_err();
        assert!(error.starts_with(&format!("command line: {start}")), "{set}: {error}");
    }
}

#[test]
fn secrets_are_not_repeated() {
    for set in [
        "hunter2",
        "password=hunter2",
        "cluster.postgres.url=host=db password=hunter2",
        "cluster.postgres.uri=postgres://u:hunter2@db/x",
        "postgres://u:hunter2@db/x?sslmode=require",
        "cluster.join=postgres://u:hunter2@db/x",
        "variables.max_size=postgres://u:hunter2@db/x",
    ] {
        let message = format!("{} {:?}", parse("", &[set]).unwrap_err(), overrides(&[set]));
        assert!(!message.contains("hunter2"), "{message}");
    }
}
