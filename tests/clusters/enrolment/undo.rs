//! The history of a variable in a cluster from `holdfast init`, with writers that have limited permissions.

use super::*;

#[test]
fn history_names_a_revoked_writer_and_only_the_capability_allows_an_undo() {
    let (fleet, hf1) = Fleet::init(&[]);
    let create = ["var", "put", "app/db", "HOST=db1", "PASSWORD=old"];
    until("the key ring", || require(fleet.holdfast(&create).status == Some(0), ()));
    let token = |name: &str, capabilities: &[&str]| {
        let (file, rule) = (hf1.dir().join("rules.hcl"), format!("capabilities = {capabilities:?}"));
        fs::write(&file, format!(r#"namespace "default" {{ variables {{ path "app/*" {{ {rule} }} }} }}"#)).unwrap();
        fleet.ok(&["acl", "policy", "apply", name, file.to_str().unwrap()]);
        fleet.json(&["acl", "token", "create", "--name", name, "--policy", name])
    };
    let (deploy, oncall) = (token("deploy", &["read", "write"]), token("oncall", &["history", "write"]));
    let run = |token: &Value, line: &[&str]| {
        Ran::of(fleet.cli().env("HOLDFAST_TOKEN", token["secret"].as_str().unwrap()).args(line).output().unwrap())
    };

    run(&deploy, &["var", "put", "--force", "app/db", "PASSWORD=new"]).ok();
    let first = fleet.json(&["var", "history", "app/db"])["versions"][1]["version"].to_string();
    for line in [&["var", "undo", "app/db"][..], &["var", "get", "--version", &first, "app/db"]] {
        assert!(run(&deploy, line).failed(1).contains("history"), "{line:?}");
    }
    fleet.ok(&["acl", "token", "delete", deploy["accessor"].as_str().unwrap()]);
    assert_eq!(fleet.json(&["var", "get", "app/db"])["written_by"], "token deploy");

    run(&oncall, &["var", "undo", "app/db"]).ok();
    assert_eq!(fleet.json(&["var", "get", "app/db"])["items"], json!({"HOST": "db1", "PASSWORD": "old"}));
    let history = run(&oncall, &["var", "history", "--json", "app/db"]).json();
    let writers: Vec<&Value> = history["versions"].as_array().unwrap().iter().map(|one| &one["who"]).collect();
    let own = fleet.json(&["profile", "show"])["name"].take();
    assert_eq!(writers, [&json!("token oncall"), &json!("token deploy"), &own]);
}
