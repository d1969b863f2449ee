//! Consul's keys and sessions on one server: the HTTP API as its clients use it, and `holdfast kv`.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use crate::rig::consul::{Consul, LISTEN, SHORT_TTL, index_of};
use crate::rig::tls::{Authority, Files};
use crate::rig::{Daemon, HttpClient, Peer, Setup, Value, eventually, json};

const LONG: &str = r#"{"TTL":"1h","LockDelay":"0s"}"#;

fn start(more: &str) -> (Daemon, Consul) {
    let daemon = Daemon::start(&format!("name = \"hf1\"\n{LISTEN}{SHORT_TTL}{more}"));
    let consul = Consul::of(&daemon).ready();
    (daemon, consul)
}

#[test]
fn keys_are_written_read_listed_and_deleted() {
    let (daemon, consul) = start("");
    let missing = consul.get("kv/a");
    assert!(missing.status == 404 && missing.body.is_empty() && index_of(&missing) >= 1);
    assert_eq!(consul.get("kv/?keys").json(), json!([]));
    for key in ["a", "a/", "a/b/c", "a/b/d", "a/.e.f:g", "ab", "sp%20ace%2541+"] {
        assert!(consul.put(&format!("{key}?flags={}", u64::MAX), "hi"));
    }
    let read = consul.get("kv/a?consistent");
    let index = index_of(&read);
    let entry = json!({
        "Key": "a", "Value": "aGk=", "Flags": u64::MAX, "LockIndex": 0, "CreateIndex": index, "ModifyIndex": index,
    });
    assert_eq!(read.json(), json!([entry]));
    let raw = consul.get("kv/a?raw&stale=");
    assert_eq!((raw.text().as_str(), raw.header("x-content-type-options")), ("hi", Some("nosniff")));
    assert_eq!(consul.get("kv/?keys&separator=/").json(), json!(["a", "a/", "ab", "sp ace%41+"]));
    assert_eq!(consul.get("kv/a/?keys&separator=%2F").json(), json!(["a/", "a/.e.f:g", "a/b/"]));
    assert_eq!(consul.get("kv/a?recurse=1").json().as_array().unwrap().len(), 6);
    assert_eq!((consul.get("kv/z?recurse").status, consul.get("kv/z?keys").status), (404, 404));

    assert!(consul.put(&format!("a?flags={}", u64::MAX), "hi"));
    assert_eq!(consul.entry("a"), entry, "a write that changes nothing keeps the index");
    assert!(!consul.put("a?cas=0", "no") && !consul.put(&format!("new?cas={index}"), "no"));
    assert!(!consul.done("DELETE", "kv/a?cas=0", "") && consul.done("DELETE", "kv/new?cas=7", ""));
    assert!(consul.put(&format!("a?cas={index}"), ""));
    assert_eq!((&consul.entry("a")["Value"], &consul.entry("a")["Flags"]), (&Value::Null, &json!(0)));
    assert!(consul.done("DELETE", "kv/a/?recurse", ""));
    assert_eq!(consul.get("kv/a?keys").json(), json!(["a", "ab"]));
    assert_eq!(daemon.metric("holdfast.kv.keys"), 3.0);

    assert_eq!(consul.get("agent/self").json()["Config"]["NodeName"], "hf1");
    assert_eq!(consul.get("status/leader").json(), daemon.rpc.to_string());
}

#[test]
fn bad_requests_are_refused_and_change_nothing() {
    let (_daemon, consul) = start("");
    assert!(consul.put("k", "v") && consul.put("full", vec![b'x'; 524_288]));
    let before = index_of(&consul.get("kv/?keys"));
    let (long_key, large) = (format!("kv/{}", "k".repeat(4_097)), "x".repeat(524_289));
    let many = json!(vec![json!({"KV": {"Verb": "delete", "Key": "k"}}); 129]).to_string();
    for (method, path, body, status, text) in [
        ("PUT", "kv/", "", 400, "Missing key name"),
        ("DELETE", "kv/", "", 400, "Missing key name"),
        ("PUT", "kv/a%00", "", 400, "control character"),
        ("PUT", "kv/%ff", "", 400, "UTF-8"),
        ("PUT", &long_key, "", 400, "4096"),
        ("PUT", "kv/k", &large, 413, "too large"),
        ("PUT", "kv/k?cas=", "", 400, "Invalid cas"),
        ("PUT", "kv/k?CAS=1", "", 400, "lower case"),
        ("PUT", "kv/k?cas=1&cas=2", "", 400, "twice"),
        ("PUT", "kv/k?flags=-1", "", 400, "Invalid flags"),
        ("PUT", "kv/k?acquire=", "", 400, "Missing session"),
        ("PUT", "kv/k?cas=1&acquire=x", "", 400, "Conflicting"),
        ("PUT", "kv/k?acquire=x", "", 500, "invalid session \"x\""),
        ("DELETE", "kv/k?cas=1&recurse", "", 400, "Conflicting"),
        ("DELETE", "kv/k?release=x", "", 400, "not taken"),
        ("DELETE", "kv/k?dc=far", "", 500, "No path to datacenter"),
        ("DELETE", "kv/k?ns=team", "", 400, "namespaces"),
        ("POST", "kv/k", "", 405, "not allowed"),
        ("GET", "kv/k?stale&consistent", "", 400, "conflicting"),
        ("GET", "kv/k?index=x", "", 400, "Invalid index"),
        ("GET", "kv/k?index=1&wait=5", "", 400, "Invalid wait"),
        ("PUT", "session/create", r#"{"TTL":"1s"}"#, 500, "Invalid Session TTL"),
        ("PUT", "session/create", r#"{"TTL":"soon"}"#, 400, "TTL"),
        ("PUT", "session/create", r#"{"TTL":"1h","Checks":["web"]}"#, 500, "Missing node registration"),
        ("PUT", "session/create", r#"{"TTL":"1h","Behavior":"keep"}"#, 400, "Behavior"),
        ("PUT", "session/renew/x", "", 404, "not found"),
        ("PUT", "txn", &large, 413, "is too large"),
        ("PUT", "txn", &many, 413, "too many operations"),
        ("PUT", "txn", "[", 400, "decode"),
        ("PUT", "txn", r#"[{"KV":{"Verb":"got","Key":"k"}}]"#, 400, "operation 0: the verb \"got\""),
        ("PUT", "txn", r#"[{"KV":{"Verb":"cas","Key":"n","Indx":7}}]"#, 400, "Indx"),
        ("PUT", "txn", r#"[{"KV":{"Verb":"set","Key":"k","Value":"?"}}]"#, 400, "base64"),
        ("PUT", "catalog/register", "{}", 400, "Must provide node"),
        ("GET", "vars", "", 501, "not served"),
    ] {
        let response = consul.request(method, path, body);
        assert!(
            response.status == status && response.text().contains(text),
            "{path}: {} {}",
            response.status,
            response.text()
        );
    }
    assert_eq!(
        HttpClient::dial(consul.address).request("PUT", "/v1/kv/k", &["Origin: https://example.org"], b"x").status,
        403
    );
    assert_eq!((index_of(&consul.get("kv/?keys")), consul.get("session/list").json()), (before, json!([])));
}

#[test]
fn a_transaction_applies_all_operations_or_none() {
    let (_daemon, consul) = start("");
    let id = consul.session(LONG);
    let txn = |ops: &[Value]| {
        let ops: Vec<Value> = ops.iter().map(|op| json!({"KV": op, "Node": null})).collect();
        consul.request("PUT", "txn", json!(ops).to_string())
    };
    let check = json!({"Verb": "check-session", "Key": "lock", "Session": id, "Value": null, "Flags": 0, "Index": 0});
    let set = json!({"Verb": "set", "Key": "data", "Value": "aGk="});
    let failed = txn(&[set.clone(), check.clone()]);
    assert_eq!((failed.status, &failed.json()["Results"]), (409, &Value::Null));
    assert_eq!((&failed.json()["Errors"][0]["OpIndex"], consul.entry("data")), (&json!(1), Value::Null));

    let lock = json!({"Verb": "lock", "Key": "lock", "Session": id});
    let done = txn(&[lock, check, set.clone(), json!({"Verb": "delete-tree", "Key": "old/"})]).json();
    let (results, stored) = (done["Results"].as_array().unwrap(), consul.entry("data"));
    assert_eq!((results.len(), &results[1]["KV"]["Session"], &done["Errors"]), (3, &json!(id), &Value::Null));
    assert_eq!((&results[2]["KV"]["Value"], &stored["Value"]), (&Value::Null, &json!("aGk=")));
    assert_eq!(txn(&[set]).json()["Results"][0]["KV"]["ModifyIndex"], stored["ModifyIndex"]);
}

#[test]
fn blocking_queries_wake_for_their_own_keys() {
    let (daemon, consul) = start("");
    let long = "p".repeat(3_000);
    for (watched, written) in [("one".to_owned(), "one".to_owned()), (format!("{long}?recurse"), format!("{long}/x"))] {
        for (method, status) in [("PUT", 200), ("DELETE", 404)] {
            let index = index_of(&consul.get(&format!("kv/{watched}")));
            let glue = if watched.contains('?') { '&' } else { '?' };
            thread::scope(|scope| {
                let waiting = scope.spawn(|| consul.get(&format!("kv/{watched}{glue}index={index}&wait=40.5s")));
                daemon.until_metric("holdfast.parked", 1.0);
                assert!(consul.put("elsewhere", format!("{index}")));
                assert_eq!(daemon.metric("holdfast.parked"), 1.0);
                assert!(consul.done(method, &format!("kv/{written}"), "v"));
                daemon.until_metric("holdfast.parked", 0.0);
                let response = waiting.join().unwrap();
                assert!(response.status == status && index_of(&response) > index, "{response:?}");
            });
        }
    }
    let index = index_of(&consul.get("kv/elsewhere"));
    assert!(consul.put("other", "v"));
    assert_eq!(index_of(&consul.get(&format!("kv/elsewhere?index={index}&wait=50ms"))), index);
    assert_eq!(index_of(&consul.get("kv/other?recurse")), consul.entry("other")["ModifyIndex"]);
}

#[test]
fn a_session_lasts_twice_its_ttl_and_then_frees_its_keys_after_the_delay() {
    let (daemon, consul) = start("");
    let other = consul.session(LONG);
    let id = consul.session(r#"{"name":"db","checks":[],"lockdelay":1,"behavior":"delete","ttl":"2.0s"}"#);
    assert!(
        consul.put(&format!("leader?acquire={id}"), "db1") && !consul.put(&format!("leader?acquire={other}"), "db2")
    );
    let renewed_at = Instant::now();
    let renewed = consul.request("PUT", &format!("session/renew/{id}"), "").json();
    assert_eq!((&renewed[0]["TTL"], &renewed[0]["LockDelay"]), (&json!("2.0s"), &json!(1_000_000_000)));
    assert_eq!(consul.get(&format!("session/info/{id}")).json(), renewed);
    let index = index_of(&consul.get("kv/leader"));
    assert_eq!(consul.get(&format!("kv/leader?index={index}&wait=40s")).status, 404);
    assert!(renewed_at.elapsed() >= Duration::from_secs(4), "{:?}", renewed_at.elapsed());
    assert_eq!(consul.renew(&id), 404);
    eventually("the end of the delay", || consul.put(&format!("leader?acquire={other}"), "db2").then_some(()));
    assert!(renewed_at.elapsed() >= Duration::from_secs(5), "{:?}", renewed_at.elapsed());
    daemon.log.until(&format!("Consul session expired: id={id} name=\"db\""));
    assert_eq!(daemon.metric("holdfast.kv.sessions.expired"), 1.0);
}

#[test]
fn at_the_quota_writes_are_refused_and_renewals_go_on() {
    let (daemon, consul) = start("[limits]\nvariables_per_namespace = 2\n");
    let id = consul.session(LONG);
    daemon.holdfast(&["var", "put", "v", "k=v"]).ok();
    assert!(consul.put("a", "1"));
    let refused = consul.request("PUT", "kv/b", "1");
    assert!(refused.status == 400 && refused.text().contains("limits.variables_per_namespace"), "{refused:?}");
    daemon.holdfast(&["var", "put", "w", "k=v"]).failed(1);
    assert!(consul.renew(&id) == 200 && consul.put(&format!("a?acquire={id}"), "2"));
    daemon.log.until("kv_quota_full");
}

#[test]
fn the_connection_limit_answers_500_and_is_reloaded() {
    let limit = |count| format!("{LISTEN}[limits]\nconsul_max_conns_per_client = {count}\n");
    let daemon = Daemon::start(&limit(26));
    let address = Consul::of(&daemon).address;
    let mut open: Vec<HttpClient> = (0..26).map(|_| HttpClient::dial(address)).collect();
    open.iter_mut().for_each(|client| assert_eq!(client.get("/v1/agent/self").status, 200));
    assert_eq!(HttpClient::dial(address).get("/v1/agent/self").status, 500);
    daemon.log.until("option=limits.consul_max_conns_per_client");
    assert_eq!(daemon.http("GET /v1/agent/self").status, 200);
    daemon.setup.clone().config(&limit(0));
    daemon.reload();
    assert_eq!(
        (HttpClient::dial(address).get("/v1/agent/self").status, open[0].get("/v1/agent/self").status),
        (200, 200)
    );
}

#[test]
fn the_connection_limit_answers_500_inside_tls() {
    let (setup, authority) = (Setup::new(""), Authority::new());
    let files = Files::write(setup.folder(), &authority, &authority.issue("server.global.nomad", 1));
    let config = format!("{LISTEN}[limits]\nconsul_max_conns_per_client = 26\n{}", files.table("http = true"));
    let daemon = setup.config(&config).start();
    let (address, client) = (Consul::of(&daemon).address, authority.client(None));
    let dial = || HttpClient::over(Peer::dial(address).shake_hands(&client, "server.global.nomad").unwrap());
    let mut open: Vec<HttpClient> = (0..27).map(|_| dial()).collect();
    assert_eq!((open[26].get("/v1/kv/a").status, open[25].get("/v1/kv/a").status), (500, 404));
}

#[test]
fn the_listener_has_the_tls_of_the_http_port() {
    let (setup, authority) = (Setup::new(""), Authority::new());
    let files = Files::write(setup.folder(), &authority, &authority.issue("server.global.nomad", 1));
    let daemon = setup.config(&format!("{LISTEN}{}", files.table("http = true"))).start();
    let mut client = HttpClient::over(
        Peer::dial(Consul::of(&daemon).address).shake_hands(&authority.client(None), "server.global.nomad").unwrap(),
    );
    assert_eq!(client.get("/v1/kv/a").status, 404);
}

#[test]
fn policies_of_the_configured_namespace_decide_and_writes_are_audited() {
    let setup = Setup::new("");
    let audit = setup.folder().join("audit.json");
    let config = format!("{LISTEN}[consul]\nnamespace = \"db\"\n[acl]\nenabled = true\n[audit]\nfile = {audit:?}\n");
    let daemon = setup.config(&config).start();
    let post = |path: &str, token: &str, body: Value| {
        let header = format!("X-Nomad-Token: {token}");
        HttpClient::dial(daemon.http).request("PUT", path, &[&header], body.to_string().as_bytes())
    };
    let secret = |response: crate::rig::http::Response| response.json()["SecretID"].as_str().unwrap().to_owned();
    let management = secret(post("/v1/acl/bootstrap", "", json!({})));
    let token = |namespace: &str| {
        let paths = r#"path "pg/*" { capabilities = ["read", "write", "destroy"] }"#;
        let rules = format!("namespace {namespace:?} {{\n keys {{\n {paths}\n }}\n}}\n");
        assert_eq!(
            post(&format!("/v1/acl/policy/{namespace}"), &management, json!({"Name": namespace, "Rules": rules}))
                .status,
            200
        );
        secret(post("/v1/acl/token", &management, json!({"Type": "client", "Policies": [namespace]})))
    };
    let (nobody, own_token) = (Consul::of(&daemon), token("db"));
    let (admin, own, stranger) =
        (nobody.with_token(&management).ready(), nobody.with_token(&own_token), nobody.with_token(&token("default")));
    assert!(admin.put("other", "hidden") && own.put("pg/a", "top-secret"));
    assert_eq!(own.get("kv/?recurse").json().as_array().unwrap().len(), 1);
    for (who, method, path) in [
        (&nobody, "GET", "kv/pg/a"),
        (&stranger, "GET", "kv/pg/a?namespace=default"),
        (&stranger, "PUT", "session/create"),
        (&own, "PUT", "kv/other"),
        (&own, "DELETE", "kv/?recurse"),
        (&own, "DELETE", "kv/nobodys/?recurse"),
    ] {
        assert_eq!(who.request(method, path, LONG).status, 403, "{method} {path}");
    }
    assert_eq!(nobody.request("PUT", "kv/pg/a", vec![0; 100_000]).status, 403);
    assert_eq!(nobody.get(&format!("kv/pg/a?token={own_token}")).status, 200);
    let bearer = format!("Authorization: Bearer {own_token}");
    assert_eq!(HttpClient::dial(nobody.address).request("GET", "/v1/kv/pg/a", &[&bearer], b"").status, 200);

    assert!(own.renew(&own.session(LONG)) == 200 && own.done("DELETE", "kv/pg/?recurse", ""));
    let text =
        eventually("audit lines", || fs::read_to_string(&audit).ok().filter(|text| text.contains(r#"["pg/","pg/a"]"#)));
    let line: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!([&line["operation"], &line["namespace"], &line["result"]], ["delete-tree", "db", "ok"]);
    assert!(!text.contains("top-secret") && !text.contains(&own_token) && !text.contains("KVSessionRenew"), "{text}");
    assert!(!daemon.log.lines().concat().contains(&own_token));
}

#[test]
fn a_restore_keeps_the_live_holder_and_brings_no_former_one_back() {
    let (daemon, consul) = start("");
    let file = daemon.setup.folder().join("saved.snap").display().to_string();
    let (former, live) = (consul.session(LONG), consul.session(LONG));
    assert!(consul.put(&format!("leader?acquire={former}"), "db1") && consul.put("config", "saved"));
    daemon.holdfast(&["operator", "snapshot", "save", &file]).ok();
    assert_eq!(
        daemon.holdfast(&["--json", "operator", "snapshot", "inspect", &file]).json()["holds"]["consul_keys"],
        2
    );
    assert!(consul.done("PUT", &format!("session/destroy/{former}"), "") && consul.put("config", "later"));
    assert!(consul.put(&format!("leader?acquire={live}"), "db2"));
    let held = consul.entry("leader");
    assert_eq!(daemon.holdfast(&["operator", "snapshot", "restore", &file]).status, Some(0));
    let daemon = daemon.killed_and_again();
    let consul = Consul::of(&daemon).ready();
    assert_eq!((consul.entry("leader"), consul.get("kv/config?raw").text()), (held, "saved".to_owned()));
    assert_eq!((consul.renew(&former), consul.renew(&live)), (404, 200));
}

#[test]
fn a_full_rotation_reencrypts_the_values_and_frees_the_old_key() {
    let (daemon, consul) = start("");
    let keys: Value = (0..300).map(|nth| json!({"key": format!("k{nth}"), "flags": 0, "value": "c2VjcmV0"})).collect();
    daemon.holdfast_reads(keys.to_string().as_bytes(), &["kv", "import", "-"]).ok();
    let before = consul.get("kv/?recurse");
    let old = daemon.holdfast(&["operator", "keyring", "list", "--json"]).json()[0]["id"].as_str().unwrap().to_owned();
    daemon.holdfast(&["operator", "keyring", "rotate"]).ok();
    assert!(daemon.holdfast(&["operator", "keyring", "remove", &old]).failed(1).contains("in use"));
    daemon.holdfast(&["var", "put", "v", "k=v"]).ok();
    daemon.holdfast(&["operator", "keyring", "rotate", "--full"]).ok();
    eventually("the removal", || {
        (daemon.holdfast(&["operator", "keyring", "remove", &old]).status == Some(0)).then_some(())
    });
    let daemon = daemon.killed_and_again();
    let after = Consul::of(&daemon).get("kv/?recurse");
    assert_eq!((after.json(), index_of(&after)), (before.json(), index_of(&before)));
}

#[test]
fn the_command_line_reads_writes_exports_and_imports() {
    let (daemon, consul) = start("");
    daemon.holdfast(&["kv", "put", "--flags", "7", "app/a", "one"]).ok();
    daemon.holdfast_reads(b"\x00\xff", &["kv", "put", "app/sub/b", "-"]).ok();
    assert_eq!(daemon.holdfast(&["kv", "get", "app/a"]).ok(), "one");
    assert!(daemon.holdfast(&["kv", "put", "--check-index", "0", "app/a", "two"]).failed(1).contains("ModifyIndex"));
    assert!(daemon.holdfast(&["kv", "get", "none"]).failed(1).contains("no key"));
    assert_eq!(daemon.holdfast(&["kv", "list", "--separator", "/", "app/"]).ok(), "app/a\napp/sub/\n");
    let exported =
        json!([{"key": "app/a", "flags": 7, "value": "b25l"}, {"key": "app/sub/b", "flags": 0, "value": "AP8="}]);
    assert_eq!(daemon.holdfast(&["kv", "export"]).json(), exported);
    daemon.holdfast(&["kv", "delete", "--recurse", ""]).failed(2);
    daemon.holdfast(&["kv", "delete", "--recurse", "app/"]).ok();

    let bad = br#"[{"key": "fine", "flags": 0, "value": ""}, {"key": "bad", "flags": 0, "value": "?"}]"#;
    assert!(daemon.holdfast_reads(bad, &["kv", "import", "-"]).failed(2).contains("entry 2"));
    assert_eq!(consul.get("kv/?keys").json(), json!([]));
    // The import has too many keys for one transaction, and too many bytes for one transaction or one page of results.
    let value = |nth| if nth % 25 == 0 { "QUFB".repeat(170_000) } else { String::new() };
    let many: Value =
        (0..300).map(|nth| json!({"key": format!("k{nth:03}"), "flags": nth, "value": value(nth)})).collect();
    assert_eq!(
        daemon.holdfast_reads(many.to_string().as_bytes(), &["kv", "import", "-"]).ok().lines().next(),
        Some("Imported 300 keys")
    );
    assert!(daemon.holdfast(&["kv", "export"]).json() == many);

    let id = consul.session(LONG);
    assert!(consul.put(&format!("lock?acquire={id}"), ""));
    assert!(daemon.holdfast(&["kv", "get", "--detailed", "lock"]).ok().contains(&id));
    assert_eq!(daemon.holdfast(&["--json", "kv", "sessions"]).json()[0]["held_keys"], 1);
    daemon.holdfast(&["kv", "sessions", "--destroy", &id]).ok();
    daemon.holdfast(&["kv", "sessions", "--destroy", &id]).failed(1);
    assert_eq!(daemon.holdfast(&["kv", "sessions"]).ok().lines().count(), 1);
}
