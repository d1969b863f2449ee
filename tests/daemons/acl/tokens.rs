//! A daemon with ACLs on: the first token, what callers may do with and without one, the reset file, what a restart and
//! the log keep and do not show (R1.26, R8.15).

use std::fs;

use crate::rig::rpc::call_once;
use crate::rig::{self, Daemon, HttpClient, RpcConn, Value, json};

const NODE: &str = "a1b2c3d4-0001-0002-0003-00000000abcd";
const SECRET: &str = "5ec7e700-0001-0002-0003-00000000abcd";

fn call(daemon: &Daemon, token: &str, method: &str, mut body: Value) -> rig::Reply {
    body["Region"] = json!("global");
    body["AuthToken"] = json!(token);
    call_once(daemon.rpc, method, &body)
}

fn bootstrap(daemon: &Daemon) -> Value {
    call(daemon, "", "ACL.Bootstrap", json!({})).ok()["Tokens"][0].clone()
}

fn secret_of(token: &Value) -> String {
    token["SecretID"].as_str().unwrap().to_owned()
}

#[test]
fn bootstrap_token_manages_acls_and_survives_a_restart() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    assert_eq!(call(&daemon, "", "Node.List", json!({})).err(), "Permission denied");
    let management = secret_of(&bootstrap(&daemon));
    let policy = json!({ "Policies": [{ "Name": "readers", "Rules": "node {\n  policy = \"read\"\n}\n" }] });
    call(&daemon, &management, "ACL.UpsertPolicies", policy).ok();
    let request = json!({ "Tokens": [{ "Name": "r", "Type": "client", "Policies": ["readers"] }] });
    let reader = secret_of(&call(&daemon, &management, "ACL.UpsertTokens", request).ok()["Tokens"][0]);
    let check = |daemon: &Daemon| {
        call(daemon, &reader, "Node.List", json!({})).ok();
        assert_eq!(call(daemon, &reader, "Node.Deregister", json!({ "NodeID": NODE })).err(), "Permission denied");
        assert_eq!(call(daemon, &reader, "ACL.ListTokens", json!({})).err(), "Permission denied");
        assert_eq!(call(daemon, &management, "ACL.ListTokens", json!({})).ok()["Tokens"].as_array().unwrap().len(), 2);
        let who = call(daemon, &reader, "ACL.WhoAmI", json!({})).ok();
        assert_eq!(who["Identity"]["ACLToken"]["Name"], json!("r"));
    };
    check(&daemon);
    let daemon = daemon.killed_and_again();
    check(&daemon);
    // R8.15: no secret is ever in the log.
    let lines = daemon.log.lines();
    for secret in [&management, &reader] {
        assert!(lines.iter().all(|line| !line.contains(secret)), "{lines:?}");
    }
}

#[test]
fn a_lost_first_token_is_replaced_with_the_file() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let made = bootstrap(&daemon)["CreateIndex"].as_u64().unwrap();
    let refused = format!("RPC Error:: 400,ACL bootstrap already done (reset index: {made})");
    assert_eq!(call(&daemon, "", "ACL.Bootstrap", json!({})).err(), refused);
    let folder = daemon.setup.data_dir().join("server");
    fs::create_dir_all(&folder).unwrap();
    let file = folder.join("acl-bootstrap-reset");
    // A directory cannot be read, even by root.
    fs::create_dir(&file).unwrap();
    let error = call(&daemon, "", "ACL.Bootstrap", json!({})).err();
    assert!(
        error.starts_with(&format!("{refused}; acl-bootstrap-reset is ignored: the server's user cannot")),
        "{error}"
    );
    fs::remove_dir(&file).unwrap();
    fs::write(&file, format!("reset index: {made}")).unwrap();
    assert!(call(&daemon, "", "ACL.Bootstrap", json!({})).err().ends_with("it must contain only the reset index"));
    fs::write(&file, format!("{made}\n")).unwrap();
    let second = secret_of(&bootstrap(&daemon));
    call(&daemon, &second, "ACL.ListTokens", json!({})).ok();
    // The file counts once.
    let error = call(&daemon, "", "ACL.Bootstrap", json!({})).err();
    assert!(error.starts_with("RPC Error:: 400,Invalid bootstrap reset index"), "{error}");
}

#[test]
fn roles_and_tokens_can_be_edited_after_their_links_are_deleted() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let management = secret_of(&bootstrap(&daemon));
    let acl = |line: &[&str]| daemon.holdfast_as(&management, &[&["--json", "acl"], line].concat());
    let policies = ["a", "b"].map(|name| json!({ "Name": name, "Rules": "node { policy = \"read\" }" }));
    call(&daemon, &management, "ACL.UpsertPolicies", json!({ "Policies": policies })).ok();
    acl(&["role", "create", "--name", "r", "--policy", "a", "--policy", "b"]).ok();
    acl(&["policy", "delete", "b"]).ok();
    assert_eq!(acl(&["role", "update", "--description", "new", "r"]).json()["description"], "new");
    assert!(acl(&["role", "update", "--policy", "c", "r"]).failed(1).contains("cannot find policy c"));

    let create = |line: &[&str]| acl(&[&["token", "create"], line].concat()).json()["accessor"].clone();
    let (both, one) = (create(&["--policy", "a", "--role", "r"]), create(&["--role", "r"]));
    let update = |token: &Value, line: &[&str]| acl(&[&["token", "update", token.as_str().unwrap()], line].concat());
    let token = update(&both, &["--no-roles"]).json();
    assert_eq!((&token["policies"], &token["roles"]), (&json!(["a"]), &json!([])));
    assert!(update(&both, &["--no-policies"]).failed(1).contains("missing policies or roles"));
    assert_eq!(update(&both, &["--no-policies", "--role", "r"]).json()["policies"], json!([]));
    acl(&["role", "delete", "r"]).ok();
    assert_eq!(update(&one, &["--name", "unused"]).json()["name"], "unused");

    let global = acl(&["token", "create", "--global", "--policy", "a"]);
    assert!(global.status == Some(0) && global.err.contains("not replicated between regions"), "{global:?}");
}

/// R1.26: an agent of the 1.1 line shows no token, only its secret where the method has a place for it.
#[test]
fn agents_go_on_with_acls_on() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let mut conn = RpcConn::dial(daemon.rpc, 1);
    let node = json!({
        "ID": NODE, "SecretID": SECRET, "Name": "n", "Datacenter": "dc1", "Status": "initializing",
        "HTTPAddr": "127.0.0.1:1", "Attributes": { "nomad.version": "1.1.2" },
    });
    let reply = conn.call(0, "Node.Register", &json!({ "Region": "global", "Node": node })).ok();
    assert!(reply["HeartbeatTTL"].as_u64().unwrap() > 0);
    let beat = json!({ "Region": "global", "NodeID": NODE, "Status": "ready" });
    assert!(conn.call(0, "Node.UpdateStatus", &beat).ok()["HeartbeatTTL"].as_u64().unwrap() > 0);
    let request = json!({ "Region": "global", "NodeID": NODE, "SecretID": SECRET });
    assert!(conn.call(0, "Node.GetClientAllocs", &request).ok()["Index"].as_u64().unwrap() > 0);
    // Whoever knows no more than the node's id is nobody.
    assert_eq!(call(&daemon, "", "Node.UpdateStatus", beat).err(), "node not found");
    assert_eq!(call(&daemon, "", "Node.GetNode", json!({ "NodeID": NODE })).err(), "Permission denied");
    call(&daemon, SECRET, "Node.GetNode", json!({ "NodeID": NODE })).ok();
}

#[test]
fn a_restore_does_not_make_a_used_reset_file_valid_again() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let first = bootstrap(&daemon);
    let (management, archive) = (secret_of(&first), daemon.setup.folder().join("first.snap"));
    let snapshot =
        |verb| daemon.holdfast_as(&management, &["operator", "snapshot", verb, archive.to_str().unwrap()]).status;
    let file = daemon.setup.data_dir().join("acl-bootstrap-reset");
    assert_eq!(snapshot("save"), Some(0));
    fs::write(&file, first["CreateIndex"].to_string()).unwrap();
    bootstrap(&daemon);
    assert_eq!(snapshot("restore"), Some(0));
    let error = call(&daemon, "", "ACL.Bootstrap", json!({})).err();
    let wanted = error.strip_suffix(')').and_then(|rest| rest.rsplit_once("reset index: ")).unwrap().1;
    fs::write(&file, wanted).unwrap();
    bootstrap(&daemon);
}

// R8.15
#[test]
fn a_secret_given_in_place_of_an_accessor_is_neither_audited_nor_called_gone() {
    let setup = rig::Setup::new("");
    let audit = setup.folder().join("audit.log");
    let daemon = setup.config(&format!("[acl]\nenabled = true\n[audit]\nfile = {audit:?}\n")).start();
    let management = secret_of(&bootstrap(&daemon));
    let leaked = secret_of(
        &call(&daemon, &management, "ACL.UpsertTokens", json!({ "Tokens": [{ "Type": "management" }] })).ok()["Tokens"]
            [0],
    );
    let error = daemon.holdfast_as(&management, &["acl", "token", "delete", &leaked]).failed(1);
    assert!(error.contains("not its accessor") && !error.contains(&leaked), "{error}");
    let lines =
        rig::eventually("the line", || fs::read_to_string(&audit).ok().filter(|all| all.contains("DeleteTokens")));
    assert!(!lines.contains(&leaked), "{lines}");
}

/// Creates a token with these capabilities on all variables, and returns its secret.
fn variables_token(daemon: &Daemon, management: &str, capability: &str) -> String {
    let rules = format!(r#"namespace "default" {{ variables {{ path "*" {{ capabilities = ["{capability}"] }} }} }}"#);
    call(daemon, management, "ACL.UpsertPolicies", json!({ "Policies": [{ "Name": capability, "Rules": rules }] }))
        .ok();
    let token = json!({ "Tokens": [{ "Type": "client", "Policies": [capability] }] });
    secret_of(&call(daemon, management, "ACL.UpsertTokens", token).ok()["Tokens"][0])
}

#[test]
fn events_show_locks_only_to_tokens_that_may_read_them() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let management = secret_of(&bootstrap(&daemon));
    call(&daemon, &management, "Variables.Apply", json!({ "Op": "lock-acquire", "Var": { "Path": "job" } })).ok();
    for (capability, sees_lock) in [("read", true), ("list", false)] {
        let header = format!("X-Nomad-Token: {}", variables_token(&daemon, &management, capability));
        let mut stream = HttpClient::dial(daemon.http);
        stream.peer.write(&rig::http::request("GET", "/v1/event/stream?index=0&topic=Variable", &[&header], b""));
        assert_eq!(stream.head().status, 200);
        let shown = stream.document().unwrap()["Events"][0]["Payload"]["Metadata"].clone();
        assert_eq!(shown["Path"], "job");
        assert_eq!([&shown["Lock"], &shown["Fence"]].map(|field| !field.is_null()), [sees_lock; 2], "{shown}");
    }
}

#[test]
fn replies_with_secrets_have_cache_control_no_store() {
    let daemon = Daemon::start("").with_keys();
    daemon.holdfast(&["var", "put", "app/db", "password=secret"]).ok();
    let cache_control =
        |path| HttpClient::dial(daemon.http).get(path).header("cache-control").map(str::to_owned).unwrap();
    assert_eq!(
        ["/v1/var/app/db", "/v1/operator/snapshot", "/ui/"].map(cache_control),
        ["no-store", "no-store", "no-cache"]
    );
}

#[test]
fn with_acls_other_origins_and_hosts_need_a_valid_token() {
    const JUNK: &str = "99999999-aaaa-bbbb-cccc-000000000009";
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let request = |line: &str, visitor: &str, token: &str| {
        let head =
            format!("{visitor}\r\nX-Nomad-Token: {token}\r\nAccess-Control-Request-Method: PUT\r\nContent-Length: 0");
        let mut client = HttpClient::dial(daemon.http);
        client.peer.write(format!("{line} HTTP/1.1\r\n{head}\r\n\r\n").as_bytes());
        client.response()
    };
    let (page, rebound) = ("Host: localhost\r\nOrigin: https://other.example", "Host: other.example");
    for (visitor, token) in [(page, ""), (page, JUNK), (rebound, ""), (rebound, JUNK)] {
        assert_eq!(request("POST /v1/acl/bootstrap", visitor, token).status, 403, "{visitor} {token}");
        assert_eq!(request("GET /readyz", visitor, token).status, 200, "{visitor} {token}");
    }
    let management = secret_of(&bootstrap(&daemon));
    assert_eq!(request("POST /v1/acl/bootstrap", page, &management).status, 403);
    let anonymous = json!({ "Policies": [{ "Name": "anonymous", "Rules": "namespace \"*\" { policy = \"write\" }" }] });
    call(&daemon, &management, "ACL.UpsertPolicies", anonymous).ok();
    for (line, visitor) in [
        ("DELETE /v1/var/a", page),
        ("GET /v1/vars", rebound),
        ("GET /v1/metrics", rebound),
        ("GET /v1/regions", rebound),
    ] {
        assert_eq!(["", JUNK].map(|token| request(line, visitor, token).status), [403; 2], "{line}");
        assert!(request(line, visitor, &management).status < 300, "{line}");
    }
    let may_read = |line, token| request(line, page, token).header("access-control-allow-origin").is_some();
    assert_eq!(
        [may_read("GET /v1/vars", ""), may_read("GET /v1/vars", &management), may_read("OPTIONS /v1/var/a", "")],
        [false, true, true]
    );
}

// R8.15
#[test]
fn operations_without_a_log_entry_of_their_own_are_audited() {
    let setup = rig::Setup::new("");
    let (audit, archive) = (setup.folder().join("audit.log"), setup.folder().join("state.snap"));
    let mut daemon = setup.config(&format!("[acl]\nenabled = true\n[audit]\nfile = {audit:?}\n")).start();
    let token = bootstrap(&daemon);
    let (management, archive) = (secret_of(&token), archive.to_str().unwrap());
    rig::eventually("the key ring", || {
        daemon.holdfast_as(&management, &["var", "put", "a", "k=v"]).status.filter(|s| *s == 0)
    });
    daemon.holdfast_as(&management, &["operator", "snapshot", "save", archive]).ok();
    daemon.holdfast_as(&management, &["operator", "snapshot", "restore", archive]).ok();
    let calls = [
        "ACL.GetTokens",
        "Keyring.Rotate",
        "Holdfast.Reload",
        "Holdfast.Join",
        "Holdfast.ForceLeave",
        "Holdfast.Drain",
    ];
    for method in calls {
        call(&daemon, &management, method, json!({})).ok();
    }
    assert_eq!(daemon.exit().code(), Some(0));
    let lines: Vec<Value> = fs::read_to_string(&audit).unwrap().lines().map(|line| line.parse().unwrap()).collect();
    let streams = ["Operator.SnapshotSave", "Operator.SnapshotRestore"].map(|method| (method, "started"));
    let result_of = |method| if matches!(method, "Holdfast.Join" | "Holdfast.ForceLeave") { "ignored" } else { "ok" };
    for (method, result) in calls.map(|method| (method, result_of(method))).into_iter().chain(streams) {
        let line = lines.iter().find(|line| line["method"] == method).unwrap_or_else(|| panic!("no line of {method}"));
        assert_eq!((&line["result"], &line["accessor"]), (&json!(result), &token["AccessorID"]), "{line}");
    }
}
