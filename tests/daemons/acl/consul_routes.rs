//! Every route of Consul's port needs the permission that `tests/rights.txt` gives it, and no other.

use std::collections::BTreeSet;
use std::fs;

use crate::rig::consul::Consul;
use crate::rig::daemon::start_like_consul;
use crate::rig::{Value, eventually, json, own_address};

const ACL: &str = "-hcl=acl { enabled = true default_policy = \"deny\" tokens { initial_management = \"root\" } }";
const RESOURCES: [&str; 8] = ["key", "session", "service", "node", "agent", "query", "operator", "acl"];
/// The ID of an ACL object that does not exist.
const UNKNOWN: &str = "a1b2c3d4-0001-0002-0003-00000000abcd";

/// Returns the verb, the pattern and the permission of each route. The route that ends the agent comes last.
fn routes() -> Vec<[String; 3]> {
    let tables = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/rights.txt")).unwrap();
    let lines = tables.split("\n== CONSUL\n").nth(1).unwrap().lines().take_while(|line| !line.is_empty());
    let route = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        [words[0].to_owned(), words[1].to_owned(), words[3..].join(" ")]
    };
    let mut routes = Vec::from_iter(lines.map(route).collect::<BTreeSet<_>>());
    routes.sort_by_key(|[_, pattern, _]| pattern == "/v1/agent/leave");
    routes
}

#[track_caller]
fn store(consul: &Consul, path: &str, body: &Value) -> String {
    let response = consul.request("PUT", path, body.to_string());
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.text()
}

/// Creates a token with these resources and levels.
fn with_rules<'a>(root: &Consul, name: &str, rules: impl Iterator<Item = (&'a str, &'a str)>) -> Consul {
    let rule = |(resource, level): (&str, &str)| match resource {
        "operator" | "acl" => format!("{resource} = \"{level}\"\n"),
        _ => format!("{resource}_prefix \"\" {{ policy = \"{level}\" }}\n"),
    };
    let name = name.replace([':', ',', ' '], "-");
    if root.get(&format!("acl/policy/name/{name}")).status != 200 {
        store(root, "acl/policy", &json!({ "Name": name, "Rules": rules.map(rule).collect::<String>() }));
        store(root, "acl/token", &json!({ "SecretID": name, "Policies": [{ "Name": name }] }));
    }
    root.with_token(&name)
}

/// Registers what a route is about, unless it is there. Returns a path and a body with which the route succeeds, or at
/// least checks its permission.
fn prepare(root: &Consul, pattern: &str, node: &str, rpc: &str) -> (String, String) {
    let path = pattern.strip_prefix("/v1/").unwrap();
    let service = json!({ "Name": "web", "Check": { "CheckID": "web", "TTL": "1h" } });
    if root.get("catalog/service/web").text() == "[]" || !root.get("agent/checks").text().contains("\"web\":") {
        store(root, "agent/service/register", &service);
        eventually("the instance", || root.get("health/checks/web").text().contains("web").then_some(()));
    }
    let session = || root.session(r#"{"TTL": "1h", "Checks": []}"#);
    let outside = json!({ "Node": "outside", "Address": "192.0.2.1" });
    let prepared = json!({ "Name": "web", "Service": { "Service": "consul" } });
    let name = match path {
        "query/:/explain" | "query/:/execute" | "query/:" | "query" => {
            root.request("POST", "query", prepared.to_string());
            root.get("query/web/explain").json()["Query"]["ID"].as_str().unwrap().to_owned()
        }
        "session/node/*" | "session/list" => (session(), node.to_owned()).1,
        "health/state/*" => "any".to_owned(),
        "agent/join/:" => rpc.to_owned(),
        "agent/force-leave/:" | "catalog/deregister" => (store(root, "catalog/register", &outside), "outside".into()).1,
        _ if path.starts_with("session/") => session(),
        _ if path.starts_with("acl/") => UNKNOWN.to_owned(),
        _ if path.contains("/node") => node.to_owned(),
        _ => "web".to_owned(),
    };
    let (query, body) = match path {
        "txn" => ("", json!([{ "KV": { "Verb": "set", "Key": "web" } }])),
        "catalog/register" | "catalog/deregister" => ("", outside),
        "session/create" => ("", json!({ "TTL": "1h", "Checks": [] })),
        "agent/service/register" => ("", service),
        "agent/check/register" => ("", json!({ "Name": "web", "ServiceID": "web", "TTL": "1h" })),
        "agent/check/update/*" => ("", json!({ "Status": "passing" })),
        "agent/maintenance" | "agent/service/maintenance/*" => ("?enable=false", json!({})),
        "query" | "query/:" => ("", prepared),
        "operator/raft/peer" => ("?id=none", json!({})),
        "acl/auth-method" | "acl/auth-method/:" => ("", json!({ "Type": "jwt" })),
        _ => ("", json!({})),
    };
    (path.replace([':', '*'], &name) + query, body.to_string())
}

#[test]
fn every_route_needs_the_permission_of_its_row_and_no_other() {
    let (folder, rpc) = (tempfile::tempdir().unwrap(), own_address());
    let agent = start_like_consul(rpc, folder.path(), &["-server", "-bootstrap", ACL]);
    let root = Consul::of(&agent).with_token("root").ready();
    let no_rules = with_rules(&root, "no-rules", [].into_iter());
    let (routes, mut faults) = (routes(), Vec::new());
    // The probes outside `/v1` are those of the ordinary port.
    for [verb, pattern, choices] in routes.iter().filter(|[_, pattern, _]| pattern.starts_with("/v1/")) {
        let (path, body) = prepare(&root, pattern, &format!("n{}", rpc.port()), &rpc.to_string());
        let send = |caller: &Consul| caller.request(verb, &path, if verb == "GET" { "" } else { body.as_str() });
        let permission = choices.split(", or ").next().unwrap();
        let (needed, level) = permission.split_once(':').unwrap_or_default();
        let all_but = || {
            let others = RESOURCES
                .into_iter()
                .filter(|resource| !choices.contains(&format!("{resource}:")))
                .map(|it| (it, "write"));
            with_rules(&root, &format!("not-{choices}"), others.chain((level == "write").then_some((needed, "read"))))
        };
        // The answers to a caller with too little, and to one with enough.
        let (less, enough) = match permission {
            "none" | "loopback" | "filtered" | "own secret" => (send(&no_rules), send(&root)),
            "management" => (send(&all_but()), send(&root)),
            _ => (send(&all_but()), send(&with_rules(&root, permission, [(needed, level)].into_iter()))),
        };
        let holds = match permission {
            "none" | "loopback" => less.status == enough.status && less.status < 500,
            // Neither token is from a login.
            "own secret" => [less.status, enough.status] == [403; 2],
            "filtered" => {
                matches!(less.status, 200 | 404) && enough.status != 403 && less.body.len() < enough.body.len()
            }
            // Consul refuses the read of an unknown token with 403 too.
            _ => {
                let is_denied = |body: &[u8]| String::from_utf8_lossy(body).contains("Permission denied");
                less.status == 403 && is_denied(&less.body) && !is_denied(&enough.body) && enough.status != 501
            }
        };
        if !holds {
            let [less, enough] =
                [less, enough].map(|it| format!("{} {:.100}", it.status, String::from_utf8_lossy(&it.body)));
            faults.push(format!("{verb} {pattern} with {permission}: {less}; {enough}"));
        }
    }
    assert!(routes.len() > 80 && faults.is_empty(), "{faults:#?}");
}
