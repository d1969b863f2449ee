//! Blocking queries wait for a change that concerns them, and for no other (R1.85 to R1.89).

use crate::rig::rpc::call_once;
use crate::rig::{Daemon, RpcConn, Value, eventually, json, nodes};

/// Wait of a query that must block until a test ends it, in nanoseconds.
const LONG: u64 = 120_000_000_000;

fn with(token: &str, mut body: Value) -> Value {
    body["Region"] = json!("global");
    body["AuthToken"] = json!(token);
    body
}

fn write(daemon: &Daemon, token: &str, op: &str, path: &str) {
    let body = json!({ "Op": op, "Var": { "Namespace": "default", "Path": path, "Items": { "k": "v" } } });
    eventually("a key ring", || {
        call_once(daemon.rpc, "Variables.Apply", &with(token, body.clone())).error.is_empty().then_some(())
    });
}

/// A client that repeats one query with the index of its last reply.
struct Watcher {
    conn: RpcConn,
    method: &'static str,
    body: Value,
}

impl Watcher {
    fn new(daemon: &Daemon, token: &str, method: &'static str, body: Value) -> Watcher {
        let mut watcher = Watcher { conn: RpcConn::dial(daemon.rpc, 1), method, body: with(token, body) };
        watcher.body["MaxQueryTime"] = json!(LONG);
        watcher.request();
        watcher.reply();
        watcher
    }

    fn request(&mut self) {
        self.conn.request(0, self.method, &self.body);
    }

    /// Returns the next reply, whose index must be higher than the last.
    #[track_caller]
    fn reply(&mut self) -> Value {
        let reply = self.conn.reply(0).ok();
        assert!(reply["Index"].as_u64() > self.body["MinQueryIndex"].as_u64(), "{}: {reply}", self.method);
        self.body["MinQueryIndex"] = reply["Index"].clone();
        reply
    }
}

fn until_parked(daemon: &Daemon, count: usize) {
    daemon.until_metric("holdfast.parked", count as f64);
}

fn variable_watchers(daemon: &Daemon) -> Vec<Watcher> {
    let queries = [
        ("Variables.List", json!({ "Prefix": "quiet/" })),
        ("Variables.List", json!({ "Prefix": "quiet/", "Namespace": "*" })),
        ("Variables.Read", json!({ "Path": "quiet/new" })),
        ("Holdfast.LockList", json!({ "Prefix": "quiet/" })),
        ("Holdfast.LockRead", json!({ "Path": "quiet/new" })),
        ("Search.PrefixSearch", json!({ "Prefix": "quiet/", "Context": "vars" })),
    ];
    queries.into_iter().map(|(method, body)| Watcher::new(daemon, "", method, body)).collect()
}

#[test]
fn writes_elsewhere_do_not_answer_a_watcher_and_its_own_always_do() {
    let daemon = Daemon::start("");
    write(&daemon, "", "set", "quiet/old");
    let mut watchers = variable_watchers(&daemon);
    write(&daemon, "", "set", "busy/a");
    write(&daemon, "", "delete", "busy/a");
    watchers.iter_mut().for_each(Watcher::request);
    until_parked(&daemon, watchers.len());
    write(&daemon, "", "set", "quiet/new");
    watchers.iter_mut().for_each(|watcher| drop(watcher.reply()));

    // A deletion between two queries leaves no row to compare with.
    write(&daemon, "", "delete", "quiet/new");
    watchers.iter_mut().for_each(Watcher::request);
    watchers.iter_mut().for_each(|watcher| drop(watcher.reply()));
    write(&daemon, "", "set", "busy/b");
    watchers.iter_mut().for_each(Watcher::request);
    until_parked(&daemon, watchers.len());
}

#[test]
fn a_watcher_learns_that_a_restore_deleted_its_variable() {
    let daemon = Daemon::start("");
    write(&daemon, "", "set", "busy/a");
    let file = daemon.setup.folder().join("before.snap");
    let file = file.to_str().unwrap();
    assert_eq!(daemon.holdfast(&["operator", "snapshot", "save", file]).status, Some(0));
    write(&daemon, "", "set", "quiet/new");
    let mut watchers = variable_watchers(&daemon);
    assert_eq!(daemon.holdfast(&["operator", "snapshot", "restore", file]).status, Some(0));
    watchers.iter_mut().for_each(Watcher::request);
    watchers.iter_mut().for_each(|watcher| drop(watcher.reply()));
}

#[test]
fn other_nodes_do_not_answer_a_watcher_of_a_missing_node() {
    let daemon = Daemon::start("");
    let register = |number| call_once(daemon.rpc, "Node.Register", &nodes::registration(&nodes::id(number))).ok();
    register(1);
    let mut watcher = Watcher::new(&daemon, "", "Node.GetNode", json!({ "NodeID": nodes::id(9) }));
    register(2);
    watcher.request();
    until_parked(&daemon, 1);
    register(9);
    assert_eq!(watcher.reply()["Node"]["ID"], json!(nodes::id(9)));
    call_once(daemon.rpc, "Node.Deregister", &with("", json!({ "NodeID": nodes::id(9) }))).ok();
    watcher.request();
    assert_eq!(watcher.reply()["Node"], Value::Null);
}

#[test]
fn a_list_changes_with_the_permissions_of_its_token() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let first = call_once(daemon.rpc, "ACL.Bootstrap", &with("", json!({}))).ok();
    let management = first["Tokens"][0]["SecretID"].as_str().unwrap();
    let call = |method: &str, body: Value| call_once(daemon.rpc, method, &with(management, body)).ok();
    let policy = |name: &str, path: &str| {
        let rules =
            format!("namespace \"default\" {{ variables {{ path \"{path}\" {{ capabilities = [\"list\"] }} }} }}");
        call("ACL.UpsertPolicies", json!({ "Policies": [{ "Name": name, "Rules": rules }] }));
    };
    ["a/1", "b/1", "b/2", "c/1"].iter().for_each(|path| write(&daemon, management, "set", path));
    policy("own", "a/*");
    policy("shared", "c/*");
    let mut token =
        call("ACL.UpsertTokens", json!({ "Tokens": [{ "Type": "client", "Policies": ["own"] }] }))["Tokens"][0].clone();
    let mut watcher = Watcher::new(&daemon, token["SecretID"].as_str().unwrap(), "Variables.List", json!({}));
    let mut length_after = |change: &dyn Fn()| {
        write(&daemon, management, "set", "hidden");
        policy("unrelated", "*");
        watcher.request();
        until_parked(&daemon, 1);
        change();
        watcher.reply()["Data"].as_array().unwrap().len()
    };
    assert_eq!(length_after(&|| policy("own", "b/*")), 2);
    let role = call("ACL.UpsertRoles", json!({ "ACLRoles": [{ "Name": "r", "Policies": [{ "Name": "shared" }] }] }));
    token =
        json!({ "AccessorID": token["AccessorID"], "Type": "client", "Policies": ["own"], "Roles": [{ "Name": "r" }] });
    assert_eq!(length_after(&|| drop(call("ACL.UpsertTokens", json!({ "Tokens": [token] })))), 3);
    let ids = json!({ "ACLRoleIDs": [role["ACLRoles"][0]["ID"]] });
    assert_eq!(length_after(&|| drop(call("ACL.DeleteRolesByID", ids.clone()))), 2);
}
