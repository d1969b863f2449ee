//! Machines and people that leave: ephemeral agents, the revocation of many agents, and limited profiles.

use super::rebuilds::{back_up, rebuild};
use super::*;

fn status(fleet: &Fleet, name: &str) -> Option<String> {
    let row = fleet.enrolments().into_iter().find(|row| row["name"] == name)?;
    row["status"].as_str().map(str::to_owned)
}

/// Returns a cluster whose server purges nodes after five seconds.
fn hasty_fleet(options: &[&str]) -> (Fleet, Machine) {
    let (fleet, mut hf1) = Fleet::init(options);
    hf1.kill();
    let config = fs::read_to_string(hf1.config()).unwrap();
    fs::write(hf1.config(), config.replace("purge_after = \"72h\"", "purge_after = \"5s\"")).unwrap();
    hf1.start();
    fleet.until_voters(1);
    fs::write(hf1.config(), config).unwrap();
    (fleet, hf1)
}

/// Enrols an agent without starting it.
fn enrol(fleet: &Fleet, name: &str, token: &str) -> Machine {
    let machine = Machine::new(name);
    machine.holdfast(fleet, &["join", token]).json();
    machine
}

#[test]
#[ignore = "takes long"]
fn a_vanished_ephemeral_agent_must_join_again_even_after_a_rebuild() {
    let (fleet, mut hf1) = hasty_fleet(&["--certificate-lifetime", "10s"]);
    let token = fleet.token(&["--agent", "--reusable", "--ephemeral"]);
    let _others = (fleet.join("running", &token), enrol(&fleet, "lasting", &fleet.agent_token));
    let mut gone = enrol(&fleet, "gone", &token);
    let (_kept, backup) = back_up(&fleet, &hf1);
    hf1.log().until("ephemeral agent revoked");
    assert_eq!(status(&fleet, "gone").unwrap(), "revoked");
    until("the record's removal", || require(status(&fleet, "gone").is_none(), ()));
    assert_eq!(["running", "lasting"].map(|name| status(&fleet, name).unwrap()), ["running", "away"]);
    gone.start();
    gone.log().until("holdfast join");
    gone.kill();

    rebuild(&fleet, &mut hf1, &backup);
    assert!(status(&fleet, "gone").is_none_or(|status| status == "revoked"));
    assert_eq!(gone.holdfast(&fleet, &["join", &fleet.token(&["--agent"])]).status, Some(0));
    gone.start();
    gone.log().until("node registered");
}

#[test]
fn revoking_several_takes_only_agents_and_only_with_consent() {
    let (fleet, _hf1) = hasty_fleet(&[]);
    let token = fleet.token(&["--agent", "--reusable"]);
    let _absent = ["hf1", "a", "b"].map(|name| enrol(&fleet, name, &fleet.agent_token));
    let _of_token = (enrol(&fleet, "c", &token), fleet.join("d", &token));
    let revoke = |line: &[&str]| fleet.holdfast(&[&["enrolment", "revoke"], line].concat());
    let revoked = |line: &[&str]| {
        let reply = fleet.json(&[&["enrolment", "revoke", "--yes"], line].concat());
        reply["revoked"]
            .as_array()
            .unwrap()
            .iter()
            .map(|row| row["name"].as_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    };
    for other in ["admin@hf1", "server:hf1", "typo"] {
        assert!(revoke(&["--yes", "a", other]).failed(1).contains("names no agent"));
    }
    revoke(&["--yes"]).failed(2);
    let asked = revoke(&["a", "hf1"]).failed(2);
    assert!(asked.contains("  hf1\n") && asked.contains("2 agents: add --yes"), "{asked}");
    assert_eq!([revoked(&["a", "hf1"]), revoked(&["a", "hf1"]), revoked(&["--unseen", "1h"])], ["a hf1", "", ""]);
    until("two unseen agents", || require(revoke(&["--unseen", "2s"]).err.contains("2 agents"), ()));
    assert_eq!(revoked(&["--unseen", "2s", "--join-token", &token]), "c");
    assert_eq!([revoked(&["--unseen", "2s"]), revoked(&["--join-token", &token])], ["b", "d"]);
    assert!(fleet.enrolments().iter().all(|row| (row["role"] == "agent") == (row["status"] == "revoked")));
}

#[test]
fn a_read_only_profile_sees_no_value_and_a_profile_ends_with_its_ttl() {
    let (fleet, hf1) = hasty_fleet(&[]);
    let web = fleet.join("web", &fleet.agent_token);
    web.register("shop", 200);
    fleet.ok(&["var", "put", "app/db", "password=hunter2"]);
    fleet.ok(&["kv", "put", "app/key", "hunter2"]);
    let create = |name: &str, ttl: &str| {
        let mut own = Fleet::default();
        own.profile = hf1.dir().join(name);
        fleet.ok(&["profile", "create", "--read-only", "--ttl", ttl, "--out", own.profile.to_str().unwrap(), name]);
        own
    };
    let (colleague, guest) = (create("colleague", "30d"), create("guest", "3s"));
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    for (line, shown) in [
        ("status", "hf1"),
        ("node status web", "shop"),
        ("service info shop", "web"),
        ("var list", "app/db"),
        ("kv list", "app/key"),
    ] {
        let text = colleague.ok(&words(line));
        assert!(text.contains(shown) && !text.contains("hunter2"), "{line}: {text}");
    }
    for line in ["var get app/db", "kv get app/key", "var put a b=c", "node purge web", "acl token list"] {
        assert!(colleague.holdfast(&words(line)).failed(1).contains("Permission denied"), "{line}");
    }
    // A file of version 0.1.2 does not have the end, which the servers then tell.
    let stored = colleague.json(&["profile", "show"]);
    let mut file: Value = serde_json::from_slice(&fs::read(&colleague.profile).unwrap()).unwrap();
    assert!(file.as_object_mut().unwrap().remove("ends").is_some());
    fs::write(&colleague.profile, file.to_string()).unwrap();
    let listed = fleet.enrolments().into_iter().find(|row| row["name"] == "colleague").unwrap();
    assert_eq!(colleague.json(&["profile", "show"])["ends"], listed["ends"]);
    assert!(stored["ends"].is_string() && stored["ends"].as_str() <= listed["ends"].as_str(), "{stored} {listed}");
    assert!(fleet.ok(&["profile", "show"]).contains("never"));
    hf1.log().until("profile revoked at the end of its TTL");
    assert!(guest.ok(&["profile", "show"]).contains("it has ended"));
    assert!(guest.holdfast(&["var", "list"]).failed(1).contains("get a new profile"));
    assert_eq!(["colleague", "guest"].map(|name| status(&fleet, name).unwrap()), ["valid", "revoked"]);
}
