//! The commands for the history of keys: `kv history`, `kv undo` and `kv get --version`.

use crate::rig::cli::Ran;
use crate::rig::consul::{Consul, LISTEN};
use crate::rig::{Daemon, json};

fn start(more: &str) -> (Daemon, Consul) {
    let daemon = Daemon::start(&format!("{LISTEN}{more}"));
    let consul = Consul::of(&daemon).ready();
    (daemon, consul)
}

fn kv(daemon: &Daemon, line: &str) -> Ran {
    daemon.holdfast(&["kv"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

/// Runs the undo that a command has printed.
fn run_printed(daemon: &Daemon, output: &str) -> Ran {
    let command = output.split('"').find_map(|part| part.strip_prefix("holdfast kv undo ")).expect(output);
    kv(daemon, &format!("undo --yes {command}"))
}

#[test]
fn a_wrong_write_is_found_read_and_undone_with_its_flags() {
    let (daemon, consul) = start("");
    assert!(consul.put("tf/state?flags=7", "good"));
    let first = consul.entry("tf/state")["ModifyIndex"].take();
    assert!(kv(&daemon, "undo tf/state").failed(1).contains("run \"holdfast kv delete tf/state\""));
    assert!(consul.put("tf/state", "bad"));
    assert!(kv(&daemon, "history tf/state").ok().contains("anonymous  changed value, flags\n"));
    assert_eq!(kv(&daemon, &format!("get --version {first} tf/state")).ok(), "good");
    assert!(kv(&daemon, "undo --check-index 1 tf/state").failed(1).contains("read its history again"));
    assert!(kv(&daemon, "undo tf/state").ok().starts_with(&format!("Restored version {first} of tf/state, index ")));
    assert_eq!(
        (&consul.entry("tf/state")["Value"], &consul.entry("tf/state")["Flags"]),
        (&json!("Z29vZA=="), &json!(7))
    );
    assert!(kv(&daemon, &format!("undo --version {first} tf/state")).ok().starts_with("No change to"));

    let session = consul.session(r#"{"TTL": "1h"}"#);
    assert!(consul.put(&format!("tf/state?acquire={session}"), "held"));
    assert!(kv(&daemon, &format!("undo --version {first} tf/state")).failed(1).contains("a session holds it"));
    for line in ["history --erase tf/typo", "history --erase --recursive --yes typo"] {
        assert!(kv(&daemon, line).failed(1).contains("nothing was erased"));
    }
    assert!(kv(&daemon, "history --erase tf/state").ok().contains("snapshots"));
    assert!(kv(&daemon, &format!("get --version {first} tf/state")).failed(1).contains("is kept"));
}

#[test]
fn a_deleted_prefix_and_an_import_are_undone_by_the_printed_commands() {
    let (daemon, consul) = start("");
    for (key, value) in [("shop/a", "1"), ("shop/empty?flags=2", ""), ("shopping/list", "3"), ("sho", "4")] {
        assert!(consul.put(key, value));
    }
    let all = kv(&daemon, "export").ok();
    let deleted = kv(&daemon, "delete --recursive shop").ok();
    assert_eq!(kv(&daemon, "history --deleted --json shopp").json()[0]["path"], "shopping/list");
    assert!(kv(&daemon, "undo --recursive shop").failed(2).contains("--since"));
    assert!(run_printed(&daemon, &deleted).ok().contains("3 restored, 0 reverted, 0 removed"));
    assert_eq!(kv(&daemon, "export").ok(), all);

    let imported = kv(&daemon, r#"import [{"key":"shop/a","value":"eA=="},{"key":"shop/new"}]"#).ok();
    assert!(run_printed(&daemon, &imported).ok().contains("0 restored, 1 reverted, 1 removed"));
    assert_eq!(kv(&daemon, "export").ok(), all);

    let version = consul.entry("shop/a")["ModifyIndex"].take();
    assert!(consul.done("DELETE", "kv/?recurse", ""));
    kv(&daemon, &format!("undo --recursive --yes --version {version} /")).ok();
    assert_eq!(kv(&daemon, "export").ok(), all);
}

#[test]
fn a_repeated_undo_lists_nothing_as_lost() {
    let (daemon, consul) = start("[variables]\nhistory_versions = 2\n");
    assert!(consul.put("app/a", "old"));
    let version = daemon.holdfast(&["var", "put", "--json", "app/a", "k=old"]).json()["index"].to_string();
    assert!(consul.put("app/a", "new"));
    daemon.holdfast(&["var", "set", "app/a", "k=new"]).ok();
    for store in ["var", "kv"] {
        let undo = [store, "undo", "--json", "--recursive", "--yes", "--version", &version, "app/"];
        assert_eq!([0; 2].map(|_| daemon.holdfast(&undo).json()["reverted"].take()), [1, 0]);
        assert_eq!(daemon.holdfast(&[store, "history", "--json", "app/a"]).json()["versions"][0]["who"], "anonymous");
    }
}
