//! Consul's routes for policies, roles and tokens, from the bootstrap on.

use std::fs;

use crate::rig::consul::{Consul, LISTEN};
use crate::rig::{Daemon, HttpClient, Setup, Value, eventually, json};

#[track_caller]
fn store(consul: &Consul, path: &str, body: &Value) -> Value {
    let response = consul.request("PUT", &format!("acl/{path}"), body.to_string());
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap()
}

#[test]
fn tokens_are_managed_through_consuls_routes_and_named_in_the_audit_log() {
    let setup = Setup::new("");
    let audit = setup.folder().join("audit.json");
    let daemon = setup.config(&format!("{LISTEN}[acl]\nenabled = true\n[audit]\nfile = {audit:?}\n")).start();
    let nobody = Consul::of(&daemon);
    let from_page =
        HttpClient::dial(nobody.address).request("PUT", "/v1/acl/bootstrap", &["Origin: http://a.test"], b"");
    assert_eq!(from_page.status, 403);
    let root = nobody.with_token(text(&store(&nobody, "bootstrap", &json!({})), "SecretID")).ready();
    let again = nobody.request("PUT", "acl/bootstrap", "");
    assert!(again.status == 403 && again.text().contains("ACL bootstrap no longer allowed"), "{again:?}");
    assert_eq!(root.get("acl/token/self").json()["Policies"][0]["Name"], "global-management");

    let policy =
        store(&root, "policy", &json!({ "Name": "app", "Rules": "key_prefix \"app/\" { policy = \"write\" }" }));
    let role = store(&root, "role", &json!({ "Name": "ops", "Policies": [{ "Name": "app" }] }));
    let body =
        json!({ "SecretID": "any-text", "Roles": [{ "Name": "ops" }], "ExpirationTime": "2199-01-01T00:00:00Z" });
    let mut token = store(&root, "token", &body);
    let (app, path) = (nobody.with_token("any-text"), format!("acl/token/{}", text(&token, "AccessorID")));
    assert_eq!([app.get("acl/token/self").json(), root.get(&path).json()], [token.clone(), token.clone()]);
    assert_eq!([root.get("acl/policy/name/app").json(), root.get("acl/role/name/ops").json()], [policy, role.clone()]);
    let listed = root.get(&format!("acl/tokens?role={}", text(&role, "ID"))).json();
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["SecretID"]), (1, &token["SecretID"]));
    assert!(app.put("app/a", "1"));
    assert_eq!([app.request("PUT", "kv/db", "1").status, app.get("acl/tokens").status], [403, 403]);

    token["Roles"] = Value::Null;
    assert_eq!(store(&root, &path["acl/".len()..], &token)["ExpirationTime"], "2199-01-01T00:00:00Z");
    assert_eq!(app.request("PUT", "kv/app/a", "2").status, 403);
    assert!(root.done("DELETE", &path, ""));
    for gone in [root.get(&path), app.get("acl/token/self")] {
        assert!(gone.status == 403 && gone.text().starts_with("ACL not found"), "{gone:?}");
    }
    assert_eq!([root.get("acl/role/name/none").status, root.get("acl/replication").status], [404, 501]);
    assert_eq!(root.request("PUT", "acl/token", r#"{"Rules":"key \"\" {}"}"#).status, 400);

    let is_write = |line: &str| line.contains("Holdfast.KVApply") && line.contains(text(&token, "AccessorID"));
    let log =
        eventually("the write is logged", || fs::read_to_string(&audit).ok().filter(|log| log.lines().any(is_write)));
    assert!(!log.contains("any-text"));
}

#[test]
fn without_acls_the_routes_answer_as_consuls_do() {
    let daemon = Daemon::start(LISTEN);
    let response = Consul::of(&daemon).ready().get("acl/tokens");
    assert_eq!((response.status, response.text().trim()), (401, "ACL support disabled"));
}
