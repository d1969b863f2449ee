//! `holdfast consul import` from a mock of Consul into a real server.

mod logins;
mod rehearsal;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;

use crate::rig::cli::Ran;
use crate::rig::consul::{Consul, LISTEN};
use crate::rig::tls::{Authority, Files, provider};
use crate::rig::{Daemon, Value, eventually, json};

const MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";
const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";

/// The answers of a mock by their paths, and the heads of the requests that it has had.
#[derive(Default)]
struct Script {
    answers: BTreeMap<String, (u16, String)>,
    requests: Vec<String>,
    /// The number of requests that are refused for the rate limit before each answer, and that have been since the last.
    limit: (usize, usize),
    /// Runs once, before the keys are sent.
    before_keys: Option<Box<dyn FnOnce() + Send>>,
}

struct Mock {
    address: SocketAddr,
    script: Arc<Mutex<Script>>,
}

fn serve(mut stream: impl Read + Write, script: &Mutex<Script>) {
    let mut reader = BufReader::new(&mut stream);
    let lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head = lines.collect::<Vec<_>>().join("\n");
    let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    let _ = reader.read_exact(&mut vec![0; header("Content-Length: ").parse().unwrap_or(0)]);
    let Some(path) = head.split([' ', '?']).nth(1).and_then(|path| path.strip_prefix("/v1/")) else { return };
    let mut script = script.lock().unwrap();
    script.before_keys.take_if(|_| path == "kv/").into_iter().for_each(|hook| hook());
    // An answer for one token has that after its path.
    let answer = script.answers.get(&format!("{path} {}", header("X-Consul-Token: "))).or(script.answers.get(path));
    let mut answer = answer.cloned().unwrap_or((404, String::new()));
    script.limit.1 = (script.limit.1 + 1) % (script.limit.0 + 1);
    if script.limit.1 > 0 {
        answer = (429, "RPC rate limit exceeded".to_owned());
    }
    let (status, body) = answer;
    script.requests.push(head);
    let chunk = if body.is_empty() { String::new() } else { format!("{:x}\r\n{body}\r\n", body.len()) };
    let answer = format!("HTTP/1.1 {status} X\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}0\r\n\r\n");
    let _ = stream.write_all(answer.as_bytes()).and_then(|()| stream.flush());
}

impl Mock {
    /// Starts an empty Consul without ACLs.
    fn start(tls: Option<Arc<ServerConfig>>) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Mock { address: listener.local_addr().unwrap(), script: Arc::default() };
        let script = Arc::clone(&mock.script);
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                match tls.clone() {
                    Some(tls) => serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), socket), &script),
                    None => serve(socket, &script),
                }
            }
        });
        mock.set("agent/self", json!({ "Config": { "Version": "1.22.0", "Datacenter": "dc1" } }));
        mock.answer("acl/token/self", 401, "ACL support disabled");
        mock.servers(&["s1", "s2"]);
        for path in ["agent/members", "catalog/nodes", "catalog/datacenters", "session/list", "acl/auth-methods"] {
            mock.set(path, json!([]));
        }
        mock
    }

    fn answer(&self, path: &str, status: u16, body: &str) {
        self.script.lock().unwrap().answers.insert(path.to_owned(), (status, body.to_owned()));
    }

    fn set(&self, path: &str, body: Value) {
        self.answer(path, 200, &body.to_string());
    }

    fn servers(&self, ids: &[&str]) {
        let servers: Value = ids.iter().map(|id| json!({ "ID": id })).collect();
        self.set("operator/raft/configuration", json!({ "Servers": servers }));
    }

    fn keys(&self, pairs: &[(&str, &str)]) {
        self.set("kv/", pairs.iter().map(|(key, value)| entry(key, value)).collect());
    }

    fn command(&self, server: &Daemon, options: &[&str]) -> Command {
        let mut command = server.cli();
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CONSUL_")) {
            command.env_remove(name);
        }
        command.args(["consul", "import"]).args(options).env("CONSUL_HTTP_ADDR", self.address.to_string());
        command
    }

    fn import(&self, server: &Daemon, options: &[&str]) -> Ran {
        run(&mut self.command(server, options))
    }
}

fn run(command: &mut Command) -> Ran {
    Ran::of(command.output().unwrap())
}

/// Returns the output of a forced run that has succeeded with a warning.
#[track_caller]
fn warned(ran: Ran) -> String {
    assert!(ran.status == Some(0) && ran.err.contains("warning"), "{ran:?}");
    ran.out
}

fn entry(key: &str, value: &str) -> Value {
    json!({ "Key": key, "Flags": u64::MAX, "Value": (!value.is_empty()).then(|| STANDARD.encode(value)) })
}

fn start() -> (Mock, Daemon, Consul) {
    let server = Daemon::start(LISTEN);
    let here = Consul::of(&server).ready();
    (Mock::start(None), server, here)
}

fn value(here: &Consul, key: &str) -> Option<String> {
    Some(here.get(&format!("kv/{key}?raw"))).filter(|it| it.status != 404).map(|it| it.text())
}

/// Returns the numbers of added, replaced, deleted and unchanged objects.
fn counts(report: &Value, kind: &str) -> [u64; 4] {
    ["added", "replaced", "deleted", "unchanged"].map(|column| report["counts"][kind][column].as_u64().unwrap())
}

#[test]
fn repeated_runs_copy_the_differences_and_report_the_rest() {
    let (mock, server, here) = start();
    mock.keys(&[("a", "1"), ("b", ""), ("gone", "3"), ("grows", "4"), ("leader", "pg1"), ("line\nbreak", "5")]);
    assert_eq!(counts(&mock.import(&server, &["--dry-run", "--json"]).json(), "keys"), [5, 0, 0, 0]);
    assert_eq!(here.get("kv/?keys").json(), json!([]));
    assert_eq!(server.holdfast(&["var", "list", "--json"]).json(), json!([]));
    assert!(mock.import(&server, &[]).ok().contains(r#"key "line\nbreak""#));
    assert_eq!(here.entry("a")["Flags"], u64::MAX);
    let untouched = here.entry("b");

    let held = json!({ "Key": "leader", "Flags": 0, "Value": "cGcy", "Session": "s1" });
    let locked = json!({ "Key": "state", "Flags": 0, "Value": "cGcy", "Session": "s2" });
    mock.set("kv/", json!([entry("a", "2"), entry("b", ""), entry("grows", &"x".repeat(600_000)), held, locked]));
    let patroni = json!({ "ID": "s1", "Name": "patroni", "Node": "db1", "Behavior": "delete" });
    mock.set("session/list", json!([patroni, { "ID": "s2", "Name": "", "Node": "db1", "Behavior": "release" }]));
    let text = mock.import(&server, &[]).ok();
    assert!(["two leaders", "patroni", "consul.max_value_size"].iter().all(|part| text.contains(part)), "{text}");
    assert_eq!(here.get("kv/?keys").json(), json!(["a", "b", "state"]));
    assert!(value(&here, "state").unwrap() == "pg2" && here.entry("state")["Session"].is_null());
    assert_eq!((value(&here, "a").unwrap().as_str(), here.entry("b")), ("2", untouched));
    assert_eq!(counts(&mock.import(&server, &["--json"]).json(), "keys"), [0, 0, 0, 3]);
    for head in &mock.script.lock().unwrap().requests {
        assert!(head.starts_with("GET ") && head.contains("consistent HTTP/1.1"), "{head}");
    }
}

#[test]
fn writes_of_others_are_never_lost_in_silence() {
    let (mock, server, here) = start();
    mock.keys(&[("a", "1"), ("b", "1")]);
    assert!(here.put("own", "x"));
    let refusal = mock.import(&server, &[]).failed(1);
    assert!(refusal.contains("first import") && refusal.contains(r#"key "own""#), "{refusal}");
    assert_eq!(here.get("kv/?keys").json(), json!(["own"]));
    let forced = mock.import(&server, &["--force"]);
    assert!(forced.err.contains(r#"key "own""#) && warned(forced).contains("Deleted:\n  key \"own\""));

    assert!(here.done("DELETE", "kv/b", ""));
    assert!(mock.import(&server, &[]).failed(1).contains("somebody else"));
    assert_eq!((mock.import(&server, &["--dry-run"]).status, value(&here, "b")), (Some(1), None));

    // Even a forced run stops at a write that it has not seen.
    let other = here.clone();
    mock.keys(&[("a", "2"), ("b", "1")]);
    mock.script.lock().unwrap().before_keys = Some(Box::new(move || assert!(other.put("a", "late"))));
    assert!(mock.import(&server, &["--force"]).failed(1).contains("during the import"));
    mock.import(&server, &[]).failed(1);
    assert_eq!(value(&here, "a").unwrap(), "late");
    warned(mock.import(&server, &["--force"]));

    // The next run notices a write during this one to a key that this one leaves alone.
    let other = here.clone();
    mock.keys(&[("a", "3"), ("b", "1")]);
    mock.script.lock().unwrap().before_keys = Some(Box::new(move || assert!(other.put("b", "late"))));
    mock.import(&server, &[]).ok();
    mock.import(&server, &[]).failed(1);

    let session = here.session(r#"{"TTL":"1h"}"#);
    assert!(here.put(&format!("a?acquire={session}"), "leader"));
    assert!(warned(mock.import(&server, &["--force"])).contains("holds the key in holdfast"));
    assert_eq!([value(&here, "a").unwrap(), value(&here, "b").unwrap()], ["leader", "1"]);
}

#[test]
fn an_interrupted_run_is_repeated_without_force() {
    let (mock, server, here) = start();
    mock.set("kv/", (0..5_000).map(|nth| entry(&format!("k/{nth:04}"), "v")).collect());
    let mut child = mock.command(&server, &[]).stdout(Stdio::null()).spawn().unwrap();
    eventually("the first key", || value(&here, "k/0000"));
    child.kill().unwrap();
    child.wait().unwrap();
    // The last write of the killed run may still be on its way.
    let report =
        eventually("a whole run", || Some(mock.import(&server, &["--json"])).filter(|it| it.status == Some(0)));
    let [added, _, _, unchanged] = counts(&report.json(), "keys");
    assert!(unchanged > 0 && added + unchanged == 5_000, "{added} {unchanged}");
}

#[test]
fn a_wrong_or_broken_source_deletes_nothing() {
    let (mock, server, here) = start();
    mock.keys(&[("a", "1")]);
    mock.import(&server, &[]).ok();
    let mut at_holdfast = mock.command(&server, &["--force"]);
    assert!(run(at_holdfast.env("CONSUL_HTTP_ADDR", here.address.to_string())).failed(2).contains("holdfast itself"));
    for (status, body) in [(500, "No cluster leader"), (404, "no route"), (200, "["), (200, r#"[{"Flags":"hunter2"}]"#)]
    {
        mock.answer("kv/", status, body);
        assert!(!mock.import(&server, &["--force"]).failed(1).contains("hunter2"));
    }
    mock.answer("kv/", 404, "");
    mock.set("agent/members", json!([{ "Status": 1, "Tags": { "role": "consul", "acls": "1" } }]));
    assert!(mock.import(&server, &[]).failed(2).contains("this agent has none"));
    mock.set("agent/members", json!([]));
    mock.set("agent/self", json!({ "Config": { "Version": "1.7.3", "Datacenter": "west" } }));
    assert!(mock.import(&server, &[]).failed(1).contains("the last import was from"));
    assert_eq!(value(&here, "a").unwrap(), "1");
    assert!(warned(mock.import(&server, &["--force"])).contains(r#"Set datacenter = "west""#));
    assert_eq!(value(&here, "a"), None);
}

#[test]
fn another_cluster_or_one_that_has_lost_its_keys_needs_force() {
    let (mock, server, here) = start();
    mock.keys(&[("a", "1")]);
    for servers in [["s1", "s2"], ["s2", "s3"], ["s3", "s4"]] {
        mock.servers(&servers);
        mock.import(&server, &[]).ok();
    }
    mock.answer("kv/", 404, "");
    assert!(mock.import(&server, &[]).failed(1).contains("no longer has any of holdfast's keys"));
    mock.keys(&[("b", "1")]);
    mock.servers(&["s1"]);
    assert!(mock.import(&server, &[]).failed(1).contains("another Consul cluster"));
    assert_eq!(here.get("kv/?keys").json(), json!(["a"]));
    warned(mock.import(&server, &["--force"]));

    // A key that is not copied still shows that Consul has its data.
    mock.set("kv/", json!([{ "Key": "b", "Flags": 0, "Session": "s" }]));
    mock.set("session/list", json!([{ "ID": "s", "Behavior": "delete" }]));
    mock.import(&server, &[]).ok();
    assert_eq!(value(&here, "b"), None);
}

#[test]
fn a_rate_limit_is_waited_out_and_a_refused_list_is_reported() {
    let (mock, server, here) = start();
    mock.keys(&[("a", "1")]);
    mock.set("query", json!([{ "Name": "nearest" }]));
    mock.answer("connect/intentions", 500, "Connect must be enabled in order to use this endpoint");
    mock.answer("config/service-resolver", 500, "No cluster leader");
    mock.script.lock().unwrap().limit = (1, 0);
    let text = mock.import(&server, &[]).ok();
    assert!(text.contains("prepared query \"nearest\"") && value(&here, "a").is_some(), "{text}");
    assert!(text.contains("/v1/config/service-resolver: status 500") && !text.contains("intentions"), "{text}");
}

#[test]
fn prepared_queries_keep_their_ids_and_follow_consul() {
    const ID: &str = "00000000-0000-4000-8000-00000000000a";
    let (mock, server, here) = start();
    let query = |service: &str| json!({ "ID": ID, "Name": "web", "Service": { "Service": service } });
    let unfit = json!({ "ID": ANONYMOUS, "Name": "near", "Service": { "Service": "db", "Near": "_agent" } });
    let import = |options: &[&str]| mock.import(&server, &[options, &["--json"]].concat()).json();
    mock.set("query", json!([query("web"), unfit]));
    assert_eq!(counts(&import(&["--dry-run"]), "prepared-queries"), [1, 0, 0, 0]);
    assert!(import(&[])["omitted"].to_string().contains("Near"));
    assert_eq!(counts(&import(&[]), "prepared-queries"), [0, 0, 0, 1]);
    mock.set("query", json!([query("shop")]));
    assert_eq!(counts(&import(&[]), "prepared-queries"), [0, 1, 0, 0]);

    // A list that Consul refuses deletes nothing.
    mock.answer("query", 500, "No cluster leader");
    assert!(import(&[])["omitted"].to_string().contains("/v1/query: status 500"));
    assert_eq!(here.get(&format!("query/{ID}")).json()[0]["Service"]["Service"], "shop");
    mock.set("query", json!([]));
    assert_eq!(counts(&import(&[]), "prepared-queries"), [0, 0, 1, 0]);
    assert_eq!(here.request("POST", "query", r#"{"Name":"own","Service":{"Service":"db"}}"#).status, 200);
    assert!(mock.import(&server, &[]).failed(1).contains("prepared queries"));
}

#[test]
fn external_nodes_are_copied_with_their_services_and_checks() {
    let (mock, server, here) = start();
    mock.set("catalog/nodes", json!([{ "Node": "RDS" }, { "Node": "web1" }]));
    mock.set("health/node/web1", json!([{ "CheckID": "serfHealth" }]));
    let describe = |address: &str, services: Value| {
        let node = json!({ "Node": "RDS", "Address": address, "Meta": { "external-node": "true" } });
        mock.set("catalog/node/RDS", json!({ "Node": node, "Services": services }));
    };
    let db = json!({ "ID": "db", "Service": "db", "Port": 5432, "Tags": ["main"], "Weights": { "Passing": 3 } });
    let cache = json!({ "ID": "c", "Service": "cache", "Address": "cache.example.org", "Proxy": { "Mode": "" } });
    describe("192.0.2.1", json!({ "db": db, "c": cache, "p": { "ID": "p", "Service": "p", "Kind": "connect-proxy" } }));
    let up = json!({ "CheckID": "up", "ServiceID": "db", "Status": "critical", "Interval": "5s", "Definition": { "TTL": "5s" } });
    let ping =
        json!({ "CheckID": "ping", "Name": "Ping", "Status": "passing", "Definition": { "TCP": "192.0.2.1:1" } });
    mock.set("health/node/RDS", json!([up, ping]));
    let report = mock.import(&server, &["--json"]).json();
    assert_eq!(["nodes", "services", "checks"].map(|kind| counts(&report, kind)[0]), [1, 2, 2]);
    assert!(report["omitted"].to_string().contains("service mesh"), "{report}");
    assert_eq!(here.get("health/service/db?passing").json(), json!([]));
    let report = mock.import(&server, &["--json"]).json();
    assert_eq!(["nodes", "services", "checks"].map(|kind| counts(&report, kind)), [1, 2, 2].map(|all| [0, 0, 0, all]));

    describe("192.0.2.2", json!({ "db": db }));
    mock.set("health/node/RDS", json!([ping]));
    mock.import(&server, &[]).ok();
    assert_eq!(here.get("health/service/db?passing").json()[0]["Service"]["Address"], "192.0.2.2");
    assert_eq!(here.get("catalog/service/cache").json(), json!([]));

    mock.set("catalog/nodes", json!([]));
    assert!(here.done("PUT", "catalog/register", r#"{"Node":"own","Address":"192.0.2.3"}"#));
    assert!(mock.import(&server, &[]).failed(1).contains("external nodes"));
    assert!(here.done("PUT", "catalog/deregister", r#"{"Node":"own"}"#));
    mock.import(&server, &[]).ok();
    assert_eq!(here.get("catalog/node/rds").json(), Value::Null);
}

#[test]
fn many_external_nodes_take_few_log_entries() {
    let (mock, server, here) = start();
    mock.set("catalog/nodes", (0..30).map(|nth| json!({ "Node": format!("n{nth}") })).collect());
    for node in (0..30).map(|nth| format!("n{nth}")) {
        let services = (0..10).map(|nth| (format!("s{nth}"), json!({ "ID": format!("s{nth}"), "Service": "db" })));
        let body = json!({ "Node": { "Node": node, "Address": "192.0.2.1" }, "Services": Value::from_iter(services) });
        mock.set(&format!("catalog/node/{node}"), body);
        mock.set(&format!("health/node/{node}"), json!([]));
    }
    mock.import(&server, &[]).ok();
    let nodes = (0..30).map(|nth| here.get(&format!("catalog/node/n{nth}")).json()["Services"].take());
    let rows: Vec<Value> = nodes.flat_map(|all| all.as_object().unwrap().clone().into_values()).collect();
    let indexes = rows.iter().map(|row| row["CreateIndex"].as_u64().unwrap());
    assert_eq!((indexes.len(), std::collections::BTreeSet::from_iter(indexes).len()), (300, 2));
}

fn uuid(start: char, nth: usize) -> String {
    format!("{start}0000000-0000-4000-8000-{nth:012}")
}

/// Returns the token with the accessor `uuid('a', nth)` and the secret `uuid('5', nth)`.
fn token(nth: usize, more: Value) -> Value {
    let mut token = json!({ "AccessorID": uuid('a', nth), "SecretID": uuid('5', nth), "CreateTime": "2020-01-01T01:00:00.5+01:00" });
    token.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    token
}

/// Serves tokens as Consul 1.7 does, whose list has no secrets.
fn set_tokens(mock: &Mock, tokens: &[Value]) {
    let mut listed = tokens.to_vec();
    for token in &mut listed {
        mock.set(&format!("acl/token/{}", token["AccessorID"].as_str().unwrap()), token.clone());
        token["SecretID"].take();
    }
    mock.set("acl/tokens", listed.into());
}

fn set_policies(mock: &Mock, policies: &[Value]) {
    policies.iter().for_each(|it| mock.set(&format!("acl/policy/{}", it["ID"].as_str().unwrap()), it.clone()));
    mock.set("acl/policies", policies.iter().map(|it| json!({ "ID": it["ID"] })).collect());
}

#[test]
fn tokens_keep_their_secrets_and_permissions() {
    let (mock, server) = (Mock::start(None), Daemon::start(&format!("{LISTEN}[acl]\nenabled = true\n")));
    let own = server.http("PUT /v1/acl/bootstrap").json()["SecretID"].as_str().unwrap().to_owned();
    let admin = Consul::of(&server).with_token(&own).ready();
    let import = |options: &[&str]| {
        let ran =
            run(mock.command(&server, options).env("HOLDFAST_TOKEN", &own).env("CONSUL_HTTP_TOKEN", uuid('5', 0)));
        assert!(!format!("{ran:?}").contains("50000000-") && !format!("{ran:?}").contains(&own), "{ran:?}");
        ran
    };
    assert!(import(&[]).ok().contains("holdfast join-token --agent --consul-keys"));
    assert!(mock.import(&server, &[]).status != Some(0));

    let describe = |is_server: bool| {
        let config = json!({ "Version": "1.7.3", "Datacenter": "dc1", "Server": is_server });
        mock.set("agent/self", json!({ "Config": config, "DebugConfig": { "ACLDefaultPolicy": "allow" } }));
    };
    describe(false);
    let link = |nth| json!([{ "ID": uuid('b', nth) }]);
    let policy = |nth, name: &str, rules: &str| json!({ "ID": uuid('b', nth), "Name": name, "Rules": rules });
    let writes = |prefix: &str| format!("key_prefix {prefix:?} {{ policy = \"write\" }}\nmesh = \"read\"");
    let far = json!({ "ID": uuid('b', 2), "Name": "far", "Rules": writes(""), "Datacenters": ["dc2"] });
    let management = json!({ "ID": MANAGEMENT, "Name": "global-management" });
    set_policies(&mock, &[management.clone(), policy(1, "app", &writes("app/")), far, policy(3, "bad", "key {")]);
    mock.set("acl/roles", json!([{ "ID": uuid('b', 4), "Name": "apps", "Policies": link(1) }]));
    let template = json!([{ "TemplateName": "builtin/service", "TemplateVariables": { "name": "web" } }]);
    let mut tokens = vec![
        token(0, json!({ "Policies": [{ "ID": MANAGEMENT }] })),
        token(1, json!({ "Roles": link(4), "ExpirationTime": "2200-01-01T00:00:00Z" })),
        token(2, json!({ "Policies": link(2), "TemplatedPolicies": template })),
        token(3, json!({ "Policies": link(3) })),
        token(4, json!({ "ExpirationTime": "2020-01-02T00:00:00Z" })),
        token(5, json!({ "Policies": [{ "ID": MANAGEMENT }], "SecretID": own })),
        token(6, json!({ "Description": "x".repeat(70_000) })),
        token(7, json!({ "AccessorID": ANONYMOUS, "SecretID": "anonymous", "Policies": link(1) })),
    ];
    tokens.extend((10..310).map(|nth| token(nth, json!({ "Policies": link(1) }))));
    set_tokens(&mock, &tokens);
    mock.set("acl/token/self", tokens[1].clone());
    assert!(import(&[]).failed(2).contains("management token"));
    mock.set("acl/token/self", tokens[0].clone());
    let text = import(&["--dry-run"]).ok();
    assert!(text.contains("taken to be deny") && !text.contains("= \"allow\""), "{text}");
    describe(true);
    let text = import(&[]).ok();
    for part in
        ["stay management", "default_policy = \"allow\"", "policy \"app\": mesh", "policy \"far\"", "65536 bytes"]
    {
        assert!(text.contains(part), "{part}: {text}");
    }
    let status = |nth, key: &str| admin.with_token(&uuid('5', nth)).request("PUT", &format!("kv/{key}"), "").status;
    assert_eq!([0, 1, 2, 3, 4, 309].map(|nth| status(nth, "app/k")), [200, 200, 403, 403, 403, 200]);
    assert!(status(1, "other") == 403 && Consul::of(&server).put("app/k", "") && admin.done("DELETE", "kv/app/k", ""));
    let copied = admin.get(&format!("acl/token/{}", uuid('a', 2))).json();
    assert_eq!(copied["TemplatedPolicies"][0]["TemplateVariables"]["name"], "web");
    assert_eq!(counts(&import(&["--json"]).json(), "tokens"), [0, 0, 0, 304]);

    // A policy is created again under its name, and most tokens go.
    set_policies(&mock, &[management, policy(5, "app", &writes("new/"))]);
    mock.set("acl/roles", json!([{ "ID": uuid('b', 4), "Name": "apps", "Policies": link(5) }]));
    set_tokens(&mock, &tokens[..2]);
    import(&[]).ok();
    assert_eq!([status(1, "app/k"), status(309, "app/k"), status(1, "new/k")], [403, 403, 200]);
    assert!(Consul::of(&server).request("PUT", "kv/new/k", "").status == 403 && admin.done("DELETE", "kv/new/k", ""));

    for body in ["{}", r#"{"ExpirationTTL":"1h"}"#] {
        let made = admin.request("PUT", "acl/token", body).json();
        assert!(import(&[]).failed(1).contains(made["AccessorID"].as_str().unwrap()));
        assert_eq!(counts(&warned(import(&["--force", "--json"])).parse().unwrap(), "tokens"), [0, 0, 1, 2]);
    }
}

#[test]
fn no_token_is_allowed_more_than_in_consul_in_silence() {
    let (mock, server) = (Mock::start(None), Daemon::start(&format!("{LISTEN}[acl]\nenabled = true\n")));
    let own = server.http("PUT /v1/acl/bootstrap").json()["SecretID"].as_str().unwrap().to_owned();
    let admin = Consul::of(&server).with_token(&own).ready();
    let import = |options: &[&str]| run(mock.command(&server, options).env("HOLDFAST_TOKEN", &own));
    let reads = |nth, key: &str| admin.with_token(&uuid('5', nth)).get(&format!("kv/{key}")).status != 403;
    let management = json!({ "ID": MANAGEMENT, "Name": "global-management" });
    let denies =
        |nth| json!({ "ID": uuid('b', nth), "Name": "denies", "Rules": r#"key_prefix "db/" { policy = "deny" }"# });
    let manager = |nth, description: &str| token(nth, json!({ "Policies": [management], "Description": description }));
    let restricted = |nth| token(1, json!({ "Policies": [management, denies(nth)] }));
    set_policies(&mock, &[management.clone(), denies(1)]);
    set_tokens(&mock, &[manager(0, ""), restricted(1), manager(2, "")]);
    mock.set("acl/roles", json!([]));
    mock.set("acl/token/self", manager(0, ""));

    let config = json!({ "Version": "1.22.0", "Datacenter": "dc1" });
    mock.set("agent/self", json!({ "Config": config, "DebugConfig": { "ACLEnableKeyListPolicy": true } }));
    assert!(import(&[]).failed(1).contains("can also list them") && !reads(0, "a"));
    assert!(warned(import(&["--force"])).contains("can also list them"));
    mock.set("agent/self", json!({ "Config": config }));
    let lists = json!({ "ID": uuid('b', 9), "Name": "lists", "Rules": r#"key_prefix "" { policy = "list" }"# });
    set_policies(&mock, &[management.clone(), denies(1), lists]);
    assert!(import(&[]).failed(1).contains("can also list them"));
    set_policies(&mock, &[management.clone(), denies(1)]);
    let report = import(&["--json"]).json();
    assert_eq!(report["management_tokens"], json!([uuid('a', 0), uuid('a', 2)]));
    assert!(report["omitted"].to_string().contains(&uuid('a', 1)), "{report}");
    assert!(reads(1, "a") && !reads(1, "db/a") && reads(2, "db/a"));

    // The run stops at a role, after the name of the policy has gone to another one.
    set_policies(&mock, &[management.clone(), denies(2)]);
    set_tokens(&mock, &[manager(0, ""), restricted(2), manager(2, &"x".repeat(70_000))]);
    mock.set("acl/roles", json!([{ "ID": uuid('b', 4), "Name": "not valid" }]));
    assert!(import(&[]).failed(1).contains("refuses the role") && !reads(1, "db/a"));
    mock.set("acl/roles", json!([]));
    assert_eq!(counts(&import(&["--json"]).json(), "tokens"), [0, 1, 1, 1]);
    assert!(reads(1, "a") && !reads(1, "db/a") && !reads(2, "a"));
    assert_eq!(admin.get("acl/policies").json().as_array().unwrap().len(), 3, "with global-read-only");

    mock.answer("acl/token/self", 401, "ACL support disabled");
    assert!(import(&[]).failed(1).contains("no longer has any") && reads(0, "a"));
}

#[test]
fn tls_and_credentials_come_from_consuls_variables() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
    let identity = authority.issue("server.dc1.consul", 1);
    Files::write(folder.path(), &authority, &identity);
    fs::write(folder.path().join("token"), "hunter2\n").unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(authority.certificate.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider()).build().unwrap();
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier);
    let key = PrivateKeyDer::try_from(identity.key.serialize_der()).unwrap();
    let mock =
        Mock::start(Some(config.with_single_cert(vec![identity.certificate.der().clone()], key).unwrap().into()));
    let (_, server, _) = start();
    let import = |variables: &[(&str, &str)]| {
        let mut command = mock.command(&server, &["--dry-run"]);
        let own = [("CLIENT_CERT", "server.pem"), ("CLIENT_KEY", "server-key.pem"), ("HTTP_TOKEN_FILE", "token")];
        let all = [("HTTP_SSL", "true"), ("HTTP_AUTH", "u:p")].iter().chain(&own).chain(variables);
        run(command.current_dir(folder.path()).envs(all.map(|(name, value)| (format!("CONSUL_{name}"), value))))
    };
    let name = ("TLS_SERVER_NAME", "server.dc1.consul");
    import(&[("CACERT", "ca.pem")]).failed(3);
    let said = import(&[("CACERT", "ca.pem"), name, ("CLIENT_CERT", ""), ("CLIENT_KEY", "")]).failed(3);
    assert!(said.contains("requires a client certificate"), "{said}");
    assert!(mock.script.lock().unwrap().requests.is_empty());
    import(&[("CACERT", "ca.pem"), name]).ok();
    import(&[("CAPATH", "."), name]).ok();
    import(&[("HTTP_SSL_VERIFY", "false")]).ok();
    let head = mock.script.lock().unwrap().requests.pop().unwrap();
    assert!(head.contains("X-Consul-Token: hunter2\nAuthorization: Basic dTpw"), "{head}");
}
