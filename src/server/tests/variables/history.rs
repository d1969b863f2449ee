//! Tests of the history of variables, through the HTTP API of a whole server.

mod keys;
mod room;
mod tree;

use std::time::Duration;

use serde_json::{Value, json};

use crate::api::portions;
use crate::server::io::{Input, Listener, Settings};
use crate::server::tests::large_bodies::{request, response};
use crate::server::tests::large_calls::{ROOT, roomy, with_acls_and};
use crate::server::tests::restores::{force, leader};
use crate::server::tests::rig::Rig;
use crate::server::tests::stored_secrets::learn_members;
use crate::state::history::Store;
use crate::state::snapshot;

const HOUR: Duration = Duration::from_secs(3600);

struct Api(Rig);

impl Api {
    fn with(settings: Settings) -> Api {
        let mut rig = with_acls_and(settings);
        learn_members(&mut rig);
        Api(rig)
    }

    fn new() -> Api {
        Api::with(roomy())
    }

    /// Starts a server with other settings on a snapshot of this one's state.
    fn restarted(&self, settings: Settings) -> Api {
        let bytes: Vec<u8> = snapshot::write(&self.0.current_state.load()).flatten().collect();
        let settings = settings.with(|it| it.acl_enabled = true);
        let mut rig = Rig::with(settings, snapshot::read(&bytes).unwrap(), self.0.keys.clone());
        learn_members(&mut rig);
        Api(rig)
    }

    fn ask_as(&mut self, token: &str, line: &str, body: &Value) -> Result<Value, u16> {
        let conn = self.0.accept(Listener::Http, "192.0.2.7:4000");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.0.say(conn, request(line, token, &body).as_bytes());
        let (status, body) = response(&mut self.0, conn);
        self.0.feed(Input::Eof { conn });
        if status < 300 { Ok(serde_json::from_str(&body).unwrap_or_default()) } else { Err(status) }
    }

    #[track_caller]
    fn ask(&mut self, line: &str, body: Value) -> Value {
        self.ask_as(ROOT, line, &body).unwrap()
    }

    #[track_caller]
    fn put(&mut self, path: &str, items: Value) -> u64 {
        self.ask(&format!("PUT /v1/var/{path}"), json!({ "Items": items }))["ModifyIndex"].as_u64().unwrap()
    }

    fn history(&mut self, path: &str) -> Value {
        self.ask(&format!("GET /v1/holdfast/history/{path}"), Value::Null)
    }

    /// Returns one field of each version, the newest first.
    fn column(&mut self, path: &str, field: &str) -> Value {
        self.history(path)["Versions"].as_array().unwrap().iter().map(|version| version[field].clone()).collect()
    }

    fn items(&mut self, path: &str, version: u64) -> Result<Value, u16> {
        let line = format!("GET /v1/holdfast/history/{path}?version={version}");
        self.ask_as(ROOT, &line, &Value::Null).map(|var| var["Items"].clone())
    }

    /// Creates a token with these capabilities on `app/*`, and returns its secret.
    fn token(&mut self, name: &str, capabilities: &[&str]) -> String {
        let rules =
            format!(r#"namespace "default" {{ variables {{ path "app/*" {{ capabilities = {capabilities:?} }} }} }}"#);
        self.ask(&format!("PUT /v1/acl/policy/{name}"), json!({ "Name": name, "Rules": rules }));
        let token = self.ask("PUT /v1/acl/token", json!({ "Name": name, "Type": "client", "Policies": [name] }));
        token["SecretID"].as_str().unwrap().to_owned()
    }
}

#[test]
fn every_write_of_items_is_a_version_with_its_writer_and_its_changes() {
    let mut api = Api::new();
    let deploy = api.token("deploy", &["write", "destroy"]);
    let first = api.put("app/db", json!({ "HOST": "db", "PASSWORD": "old" }));
    api.ask_as(&deploy, "PUT /v1/var/app/db", &json!({ "Items": { "PASSWORD": "new", "PORT": "1" } })).unwrap();
    assert_eq!(api.ask_as(ROOT, "PUT /v1/var/app/db?cas=1", &json!({ "Items": { "a": "b" } })), Err(409));
    api.ask_as(&deploy, "DELETE /v1/var/app/db", &Value::Null).unwrap();
    let accessor = api.ask_as(&deploy, "GET /v1/acl/token/self", &Value::Null).unwrap()["AccessorID"].clone();
    api.ask(&format!("DELETE /v1/acl/token/{}", accessor.as_str().unwrap()), Value::Null);

    assert_eq!(api.column("app/db", "Change"), json!(["deleted", "changed", "created"]));
    assert_eq!(api.column("app/db", "Author"), json!(["token deploy", "token deploy", "token 00000063"]));
    assert_eq!(api.column("app/db", "Added"), json!([[], ["PORT"], ["HOST", "PASSWORD"]]));
    assert_eq!(api.column("app/db", "Changed"), json!([[], ["PASSWORD"], []]));
    assert_eq!(api.column("app/db", "Removed"), json!([["PASSWORD", "PORT"], ["HOST"], []]));
    assert_eq!(api.items("app/db", first), Ok(json!({ "HOST": "db", "PASSWORD": "old" })));
    assert_eq!(api.items("app/db", first - 1), Err(404));
    assert_eq!(api.ask("GET /v1/holdfast/history?prefix=app/", Value::Null)[0]["Path"], "app/db");
    assert_eq!(api.ask("GET /v1/holdfast/history?prefix=b", Value::Null), json!([]));
    assert!(api.0.audited.iter().any(|line| line.contains(r#""who":"token deploy""#)));
}

#[test]
fn a_lock_makes_a_version_only_if_it_writes_items() {
    let mut api = Api::new();
    let lock_and_release = |api: &mut Api, path: &str, query: &str, items: Value| {
        let held = api.ask(&format!("PUT /v1/var/{path}?lock-acquire{query}"), json!({ "Items": items }));
        api.ask(&format!("PUT /v1/var/{path}?lock-release"), json!({ "Lock": { "ID": held["Lock"]["ID"] } }));
    };
    lock_and_release(&mut api, "plain", "", Value::Null);
    assert_eq!(api.column("plain", "Change"), json!([]));
    let first = api.put("app/db", json!({ "a": "1" }));
    lock_and_release(&mut api, "app/db", "&keep-items", json!({ "b": "2" }));
    lock_and_release(&mut api, "app/db", "", Value::Null);
    assert_eq!(api.column("app/db", "Version"), json!([first]));
    assert!(api.history("app/db")["ModifyIndex"].as_u64().unwrap() > first);
    lock_and_release(&mut api, "app/db", "", json!({ "b": "2" }));
    assert_eq!(api.column("app/db", "Removed"), json!([["a"], []]));
    assert_eq!(api.items("app/db", first), Ok(json!({ "a": "1" })));
}

#[test]
fn earlier_items_and_their_names_need_the_capability_history() {
    let mut api = Api::new();
    let first = api.put("app/db", json!({ "OLD": "1" }));
    api.put("app/db", json!({ "NEW": "2" }));
    api.put("app/gone", json!({ "a": "1" }));
    api.ask("DELETE /v1/var/app/gone", Value::Null);
    let all_before = api.token("before", &["read", "list", "write", "destroy"]);
    let (historian, eraser) = (api.token("historian", &["history"]), api.token("eraser", &["history", "destroy"]));
    let mut ask = |token: &str, line: &str| api.ask_as(token, line, &Value::Null);
    let version = format!("GET /v1/holdfast/history/app/db?version={first}");

    assert!(!ask(&all_before, "GET /v1/holdfast/history/app/db").unwrap().to_string().contains("OLD"));
    assert_eq!(ask(&all_before, &version), Err(403));
    assert_eq!(ask(&all_before, "GET /v1/holdfast/history"), Ok(json!([])));
    assert_eq!(ask(&historian, &version).unwrap()["Items"], json!({ "OLD": "1" }));
    assert_eq!(ask(&historian, "GET /v1/holdfast/history/other"), Err(403));
    for token in [&all_before, &historian] {
        assert_eq!(ask(token, "DELETE /v1/holdfast/history/app/db"), Err(403));
    }
    for beyond in ["?recursive", "/ap?recursive", "/app/?recursive&namespace=*"] {
        assert_eq!(ask(&eraser, &format!("DELETE /v1/holdfast/history{beyond}")), Err(403), "{beyond}");
    }
    ask(&eraser, "DELETE /v1/holdfast/history/app/d").unwrap();
    ask(&historian, &version).unwrap();
    ask(&eraser, "DELETE /v1/holdfast/history/app/db").unwrap();
    assert_eq!(ask(&historian, &version), Err(404));
    assert_ne!(ask(&historian, "GET /v1/holdfast/history/app/db").unwrap()["Versions"][0]["Author"], "");
    assert_eq!(ask(&historian, "GET /v1/holdfast/history").unwrap()[0]["Path"], "app/gone");
    ask(&eraser, "DELETE /v1/holdfast/history/app/?recursive").unwrap();
    assert_eq!(ask(&historian, "GET /v1/holdfast/history"), Ok(json!([])));
}

#[test]
fn the_first_write_with_a_history_keeps_the_value_that_it_replaces() {
    let mut api = Api::new();
    let keep_history = |api: &mut Api, keeps_history| {
        let ctx = &mut api.0.server.ctx;
        ctx.server = crate::api::ServerInfo { keeps_history, ..(*ctx.server).clone() }.into();
    };
    keep_history(&mut api, false);
    api.put("a", json!({ "k": "lost" }));
    let kept = api.put("a", json!({ "k": "kept" }));
    assert_eq!(api.0.current_state.load().history(Store::Variables).index().0, 0);
    keep_history(&mut api, true);
    api.put("a", json!({ "k": "wrong" }));
    assert_eq!(api.column("a", "Author"), json!(["token 00000063", ""]));
    assert_eq!(api.items("a", kept), Ok(json!({ "k": "kept" })));
}

#[test]
fn versions_are_limited_in_number_and_age_from_their_replacement() {
    let mut api = Api::with(roomy().with(|it| (it.history_versions, it.history_time) = (3, HOUR)));
    let numbers = [1, 2, 3, 4].map(|nth| api.put("busy", json!({ "k": nth.to_string() })));
    assert_eq!(api.column("busy", "Version"), json!([numbers[3], numbers[2], numbers[1]]));
    let old = api.put("quiet", json!({ "k": "old" }));
    api.0.wait(HOUR * 2);
    assert_eq!(api.column("busy", "Author"), json!(["token 00000063"]));
    api.ask("DELETE /v1/var/quiet", Value::Null);
    api.0.wait(HOUR - Duration::from_secs(5));
    assert_eq!(api.items("quiet", old), Ok(json!({ "k": "old" })));
    api.0.wait(Duration::from_secs(10));
    assert_eq!(api.column("quiet", "Version"), json!([]));
}

#[test]
fn a_setting_of_zero_erases_the_history_and_makes_no_more() {
    for off in [roomy().with(|it| it.history_versions = 0), roomy().with(|it| it.history_time = Duration::ZERO)] {
        let mut fresh = Api::with(off.clone());
        fresh.put("a", json!({ "k": "1" }));
        assert_eq!(fresh.0.current_state.load().history(Store::Variables).index().0, 0);

        let mut api = Api::new();
        api.put("a", json!({ "k": "1" }));
        api.put("a", json!({ "k": "2" }));
        let mut api = api.restarted(off);
        api.0.wait(Duration::from_secs(2));
        api.put("a", json!({ "k": "3" }));
        assert_eq!(api.0.current_state.load().version_count(), 0);
        assert!(api.history("a")["Off"].as_str().unwrap().contains("variables.history_versions"));
    }
}

#[test]
fn a_write_without_a_version_is_not_ascribed_to_the_previous_writer() {
    let mut api = Api::new();
    api.put("a", json!({ "k": "1" }));
    api.0.put("a", &api.0.newest(), b"\x80");
    assert_eq!(api.column("a", "Author"), json!([""]));
}

#[test]
fn the_oldest_versions_make_room_and_as_much_data_fits_as_without_history() {
    let (memory_bytes, large) = (16 << 20, json!({ "k": "v".repeat(30_000) }));
    let fitting = [10, 0].map(|history_versions| {
        let mut api = Api::with(Settings { memory_bytes, ..roomy() }.with(|it| it.history_versions = history_versions));
        let numbers: Vec<u64> = (0..100).map(|nth| api.put(&format!("h{}", nth / 10), large.clone())).collect();
        assert!(api.0.current_state.load().history_bytes() <= portions::HISTORY.of(memory_bytes) as u64);
        assert_eq!(api.items("h0", numbers[7]), Err(404));
        assert_eq!(api.items("h0", numbers[8]).is_ok(), history_versions > 0);
        assert_eq!(api.items("h9", numbers[90]).is_ok(), history_versions > 0);
        let body = json!({ "Items": large });
        (0..1000).find(|nth| api.ask_as(ROOT, &format!("PUT /v1/var/v{nth}"), &body).is_err()).unwrap()
    });
    assert_eq!(fitting[0], fitting[1]);
}

#[test]
fn versions_follow_a_full_rotation_and_come_back_with_their_snapshot() {
    let mut api = Api(leader());
    let first = api.put("a", json!({ "k": "first" }));
    let second = api.put("a", json!({ "k": "second" }));
    let old_key = api.0.newest();
    api.0.rotate(false);
    api.put("a", json!({ "k": "third" }));
    assert_eq!(api.0.current_state.load().history(Store::Variables).versions_under_keys(&[&old_key]).count(), 2);
    api.0.rotate(true);
    assert!(!api.0.current_state.load().is_key_used(&old_key));
    let (archive, saved) = (api.0.save(), api.history("a")["Versions"].clone());
    api.ask("DELETE /v1/holdfast/history/a", Value::Null);
    api.put("a", json!({ "k": "later" }));
    force(&mut api.0, &archive);
    assert_eq!(api.history("a")["Versions"], saved);
    assert_eq!([first, second].map(|it| api.items("a", it).unwrap()["k"].clone()), ["first", "second"]);
}

#[test]
fn a_new_namespace_has_no_versions_of_an_earlier_one_of_its_name() {
    let mut api = Api::new();
    for name in ["team", "team-2"] {
        api.ask(&format!("PUT /v1/namespace/{name}"), json!({ "Name": name }));
        api.put(&format!("a?namespace={name}"), json!({ "k": "secret" }));
        api.ask(&format!("DELETE /v1/var/a?namespace={name}"), Value::Null);
    }
    api.ask("DELETE /v1/namespace/team", Value::Null);
    let deleted = api.ask("GET /v1/holdfast/history?namespace=*", Value::Null);
    assert_eq!((deleted.as_array().unwrap().len(), &deleted[0]["Namespace"]), (1, &json!("team-2")));
}
