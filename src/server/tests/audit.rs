//! Tests of what a whole server writes to the audit log.

use serde_json::{Value, json};

use super::large_bodies::{request, response};
use super::rig::{Rig, settings};
use super::sessions::manager;
use crate::server::io::{Input, Settings};
use crate::state::State;
use crate::wire::body::acl::{AclPolicy, AclPolicyUpsertRequest};
use crate::wire::body::query::WriteRequest;

fn audited() -> (Rig, String) {
    let mut rig =
        Rig::with(Settings { audit: true, acl_enabled: true, ..settings() }, State::new(), Default::default());
    let (_, root) = manager(&mut rig);
    (rig, root)
}

fn last_line(rig: &Rig) -> Value {
    serde_json::from_str(rig.audited.last().unwrap()).unwrap()
}

#[test]
fn a_reload_by_signal_is_audited() {
    let (mut rig, _) = audited();
    rig.feed(Input::ReloadEnded(Ok(Vec::new())));
    let line = last_line(&rig);
    assert_eq!([&line["method"], &line["via"], &line["result"]], ["Holdfast.Reload", "signal", "ok"]);
}

#[test]
fn an_applied_write_names_every_object_and_a_refused_one_only_the_first() {
    let (mut rig, root) = audited();
    let rules = "node { policy = \"read\" }";
    let policy = |nth| AclPolicy { name: format!("p{nth}"), rules: rules.to_owned(), ..AclPolicy::default() };
    for (auth_token, expected) in [(root, (100, None)), (String::new(), (64, Some(36)))] {
        let write = WriteRequest { region: "global".to_owned(), auth_token, ..WriteRequest::default() };
        rig.call("ACL.UpsertPolicies", &AclPolicyUpsertRequest { policies: (0..100).map(policy).collect(), write });
        let line = last_line(&rig);
        assert_eq!((line["objects"].as_array().unwrap().len(), line["more_objects"].as_u64()), expected);
    }
}

#[test]
fn a_new_token_and_a_new_key_are_named_by_their_ids() {
    let (mut rig, root) = audited();
    let conn = rig.dial_http();
    rig.say(conn, request("POST /v1/acl/token", &root, r#"{"Type":"management"}"#).as_bytes());
    let token: Value = serde_json::from_str(&response(&mut rig, conn).1).unwrap();
    assert_eq!(last_line(&rig)["ids"], json!([token["AccessorID"]]));
    rig.say(conn, request("PUT /v1/operator/keyring/rotate", &root, "").as_bytes());
    assert_eq!(last_line(&rig)["ids"], json!([rig.newest()]));
}
