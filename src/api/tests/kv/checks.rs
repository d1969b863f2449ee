//! Sessions that name checks.

use serde_json::{Value, json};

use super::*;
use crate::api::tests::services::agentless::consul_port;

fn set_checks(world: &mut World, of_node: &str, of_instance: &str) {
    let checks = json!([
        { "CheckID": "alive", "Status": of_node },
        { "CheckID": "answers", "ServiceID": "db", "Status": of_instance },
    ]);
    let mut node = json!({ "Node": "rds", "Address": "192.0.2.9", "Service": { "Service": "db" }, "Checks": checks });
    node["ID"] = json!("00000000-0000-4000-8000-000000000087");
    world.change_catalog("register", node);
}

fn world_with_checks() -> World {
    let mut world = world();
    set_checks(&mut world, "passing", "warning");
    world
}

fn create(world: &mut World, mut fields: Value) -> (u16, String) {
    fields.as_object_mut().unwrap().entry("Node").or_insert(json!("RDS"));
    world.ask_consul_port(&consul_port(), "PUT session/create", &fields)
}

fn session(world: &mut World, fields: Value) -> String {
    let (status, text) = create(world, fields);
    assert_eq!(status, 200, "{text}");
    serde_json::from_str::<Value>(&text).unwrap()["ID"].as_str().unwrap().to_owned()
}

#[test]
fn a_session_needs_checks_that_exist_and_are_not_critical() {
    let mut world = world();
    set_checks(&mut world, "passing", "critical");
    for (fields, status, text) in [
        (json!({ "Checks": ["alive", "none"] }), 500, "Missing check 'none' registration"),
        (json!({ "ServiceChecks": [{ "ID": "answers" }] }), 500, "Check 'answers' is in critical state"),
        (json!({ "Node": "other", "NodeChecks": ["alive"] }), 500, "Missing node registration"),
        (json!({ "NodeChecks": vec!["alive"; 65] }), 400, "at most 64 checks"),
        (json!({ "NodeChecks": ["x".repeat(513)] }), 400, "at most 512 bytes"),
        (json!({ "NodeChecks": "alive" }), 400, "must be a list"),
        (json!({ "ServiceChecks": ["alive"] }), 400, "each of ServiceChecks must be an object"),
        (json!({ "ServiceChecks": [{ "ID": "alive", "Namespace": "team" }] }), 400, "Namespace"),
    ] {
        let reply = create(&mut world, fields);
        assert!(reply.0 == status && reply.1.contains(text), "{text}: {reply:?}");
    }
    assert_eq!(world.state.kv_session_count(), 0);
}

#[test]
fn reads_show_the_lists_as_they_were_given() {
    let mut world = world_with_checks();
    let of_service = json!([{ "ID": "answers", "Namespace": "" }]);
    for (fields, shown) in [
        (json!({ "Checks": ["answers"], "TTL": "10s" }), json!([["answers"], [], null])),
        (json!({ "NodeChecks": ["alive"], "ServiceChecks": of_service }), json!([null, ["alive"], of_service])),
    ] {
        let line = format!("GET session/info/{}", session(&mut world, fields));
        let info: Value = serde_json::from_str(&world.ask_consul_port(&consul_port(), &line, &json!({})).1).unwrap();
        assert_eq!(json!(["Checks", "NodeChecks", "ServiceChecks"].map(|list| &info[0][list])), shown);
    }
}

#[test]
fn the_entry_that_fails_or_removes_a_check_ends_its_sessions() {
    let fail = json!({ "Address": "192.0.2.9", "Check": { "CheckID": "alive", "Status": "critical" } });
    for (action, mut change, ends) in [
        ("register", json!({ "Address": "192.0.2.8", "Service": { "Service": "db", "Port": 1 } }), [false, false]),
        ("register", fail, [true, false]),
        ("deregister", json!({ "CheckID": "alive" }), [true, false]),
        ("deregister", json!({ "CheckID": "answers" }), [false, true]),
        ("deregister", json!({ "ServiceID": "db" }), [false, true]),
        ("deregister", json!({}), [true, true]),
    ] {
        let mut world = world_with_checks();
        let releases = session(&mut world, json!({ "NodeChecks": ["alive"] }));
        let deletes = session(&mut world, json!({ "Checks": ["answers"], "TTL": "10s", "Behavior": "delete" }));
        let other = world.session_as("", "", 0);
        assert!(world.kv("lock", "a", "", &releases) && world.kv("lock", "b", "", &deletes));
        change["Node"] = json!("rds");
        world.change_catalog(action, change.clone());
        world.state.check_kv_invariants();
        assert_eq!([&releases, &deletes].map(|id| world.state.kv_session(id).is_none()), ends, "{change}");
        assert_eq!([world.state.kv("a").unwrap().session.is_none(), world.state.kv("b").is_none()], ends);
        assert!(!world.kv("lock", "a", "", &other) && !world.kv("lock", "b", "", &other), "a holder or a lock delay");
    }
}

#[test]
fn the_end_of_a_session_wakes_its_readers_and_frees_its_memory() {
    let mut world = world_with_checks();
    let before = world.state.weight();
    let id = session(&mut world, json!({ "Checks": vec!["answers"; 64] }));
    assert!(world.kv("lock", "a", "", &id) && world.state.weight() > before + 64 * "answers".len());
    let name = world.state.instances_from("").next().unwrap().spec.name.clone();
    let entry = Entry { time_unix_nanos: NOW, session: None, command: Command::ServiceDelete(name) };
    let touched = world.state.apply(Index(world.state.index().0 + 1), Term(1), &entry).touched;
    assert!(touched.keys.contains(&WatchKey::kv_sessions()) && touched.vars.iter().any(|(_, key)| &**key == "a"));
    assert_eq!(world.state.weight(), before);
}

#[test]
fn after_a_restore_without_its_checks_a_session_waits_for_them() {
    for returns in [true, false] {
        let mut world = world_with_checks();
        let id = session(&mut world, json!({ "Checks": ["answers"] }));
        world.restore(&world.state.clone());
        assert_eq!(world.state.next_kv_due(), None);
        let mut failed = self::world();
        set_checks(&mut failed, "passing", "critical");
        world.restore(&if returns { failed.state } else { State::new() });
        let other = json!({ "Node": "rds", "Address": "192.0.2.9", "Check": { "CheckID": "alive" } });
        world.change_catalog("register", other);
        world.reload_kv();
        assert!(!world.expires(&id, 299 * SECOND));
        if returns {
            set_checks(&mut world, "passing", "passing");
            assert!(world.state.next_kv_due().is_none() && !world.expires(&id, 999 * SECOND));
            set_checks(&mut world, "passing", "critical");
            assert!(world.state.kv_session(&id).is_none());
        } else {
            assert_eq!(world.state.kv_sessions_due(world.state.next_kv_due().unwrap(), 9), [Arc::from(&*id)]);
            assert!(world.expires(&id, 300 * SECOND) && world.state.next_kv_due().is_none());
            assert_eq!(
                world.state.kv_endings_after(Index(0)).next().unwrap().cause,
                "Missing check 'answers' registration"
            );
        }
    }
}

#[test]
fn a_check_that_fails_after_a_restore_ends_its_session_at_once() {
    let mut world = world_with_checks();
    let id = session(&mut world, json!({ "Checks": ["answers"] }));
    world.restore(&State::new());
    set_checks(&mut world, "passing", "critical");
    assert!(world.state.kv_session(&id).is_none());
}

#[test]
fn a_new_cluster_takes_over_the_checks_of_a_saved_session() {
    let (mut old, mut new) = (world_with_checks(), world());
    let id = session(&mut old, json!({ "Checks": ["alive"] }));
    new.restore(&old.state);
    assert!(new.state.kv_session(&id).is_some());
    set_checks(&mut new, "critical", "passing");
    assert_eq!(new.state.kv_session_count(), 0);
}
