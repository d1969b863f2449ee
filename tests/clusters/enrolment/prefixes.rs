//! The access that `--read` and `--write` give to a profile.

use super::fleet::Fleet;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn write_covers_locks_history_and_undo_and_read_only_the_present_values() {
    let (fleet, _hf1) = Fleet::init(&[]);
    for path in ["common/db", "shopping", "other"] {
        fleet.ok(&["var", "put", path, "a=b"]);
    }
    let team = fleet.colleague("team", &words("--write shop --read common/ --read common/"));
    for line in [
        "var put shop a=1",
        "var put shop/db a=1",
        "var set shop/db a=2",
        "var undo shop/db",
        "var lock shop/job --once-per 1h -- true",
        "var purge shop/db",
        "var undo shop/db",
        "var history --erase shop/db",
        "var get common/db",
    ] {
        team.ok(&words(line));
    }
    assert_eq!(team.json(&words("var list")).as_array().unwrap().len(), 4);
    for line in [
        "var get shopping",
        "var get other",
        "var set common/db a=c",
        "var purge common/db",
        "var get --version 1 common/db",
        "var lock common/job -- true",
        "kv put shop/key value",
    ] {
        assert!(team.holdfast(&words(line)).failed(1).contains("Permission denied"), "{line}");
    }

    fleet.ok(&words("namespace apply staging"));
    let staging = fleet.colleague("staging", &words("--write * --namespace staging"));
    staging.ok(&words("var put --namespace staging any a=b"));
    staging.holdfast(&words("var get other")).failed(1);
}

#[test]
fn read_takes_nothing_away_from_read_only() {
    let (fleet, _hf1) = Fleet::init(&[]);
    fleet.ok(&words("var put app/db a=b"));
    fleet.ok(&words("var put other a=b"));
    let auditor = fleet.colleague("auditor", &words("--read-only --read app/"));
    for line in ["service list", "var get app/db"] {
        auditor.ok(&words(line));
    }
    assert_eq!(auditor.json(&words("var list")).as_array().unwrap().len(), 2);
    auditor.holdfast(&words("var get other")).failed(1);
}

#[test]
fn a_doubtful_prefix_or_an_edited_policy_grants_nothing() {
    let (fleet, hf1) = Fleet::init(&[]);
    let out = hf1.dir().join("new.json");
    let create = |options: &[&str]| {
        fleet.holdfast(&[&["profile", "create", "--out", out.to_str().unwrap(), "new"], options].concat())
    };
    for options in [
        &["--read", ""][..],
        &["--write", "app/*"],
        &["--write", "/"],
        &["--write", "/app/"],
        &["--write", "prod//"],
        &["--read", "a", "--namespace", "a\" {"],
        &["--read", "a", "--admin"],
        &["--write", "a", "--read-only"],
        &["--admin", "--namespace", "default"],
    ] {
        create(options).failed(2);
    }
    fleet.holdfast(&words("join-token --server --read app/")).failed(2);
    fleet.holdfast(&words("enrolment grant --none --write app/ web")).failed(2);

    let first = fleet.colleague("first", &words("--read app/"));
    let token = first.json(&words("acl token whoami"));
    let rules = hf1.dir().join("wider.hcl");
    std::fs::write(&rules, r#"node { policy = "write" }"#).unwrap();
    fleet.ok(&["acl", "policy", "apply", token["policies"][0].as_str().unwrap(), rules.to_str().unwrap()]);
    assert!(create(&words("--read app/")).failed(1).contains("has been edited"));
    assert!(!out.exists());
}
