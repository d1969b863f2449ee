//! Where the permissions of an agent, and of the callers that borrow its token, end.

use super::*;
use crate::rig::consul::Consul;

fn admin_at(fleet: &Fleet, agent: &Machine) -> Consul {
    let profile: Value = serde_json::from_slice(&fs::read(&fleet.profile).unwrap()).unwrap();
    agent.consul().with_token(profile["token"].as_str().unwrap())
}

#[track_caller]
fn put(caller: &Consul, path: &str, body: &Value, status: u16) -> String {
    let response = caller.request("PUT", path, body.to_string());
    assert_eq!(response.status, status, "{path}: {}", response.text());
    response.text()
}

#[test]
fn a_revoked_agent_drops_its_kept_lookups() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let [db, web] = ["db", "web"].map(|name| fleet.join(name, &fleet.agent_token));
    db.register("db", 200);
    web.until_found("db");
    let is_listed = || web.consul().get("health/service/db").text().contains("192.0.2.1");
    assert!(is_listed());
    fleet.ok(&["enrolment", "revoke", "web"]);
    until("the end of the old results", || require(!web.finds("db") && !is_listed(), web.log().lines()));
}

#[test]
fn an_agent_cannot_take_the_name_of_a_server_or_an_external_node() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let [mut web, other] = ["web1", "other"].map(|name| fleet.join(name, &fleet.agent_token));
    let admin = admin_at(&fleet, &other);
    let rds = json!({"Node": "rds", "Address": "192.0.2.7", "Service": {"Service": "db"}});
    put(&admin, "catalog/register", &rds, 200);
    for (name, holder) in [("rds", "a node without an agent"), ("HF1", "a server that advertises another address")] {
        web.restart_with(&[&format!("name={name}"), "node.address=192.0.2.9"]);
        web.log().until(&format!("{holder} is called"));
    }
    put(&admin, "catalog/register", &rds, 200);
    web.restart_with(&["name=web2"]);
    web.log().until("node registered");
}

#[test]
fn an_agent_with_a_servers_name_does_not_affect_the_server() {
    let (fleet, hf1) = Fleet::init(&[]);
    let mut agent = fleet.join("hf1", &fleet.agent_token);
    agent.restart_with(&["node.address=192.0.2.9"]);
    agent.log().until("node registered");
    agent.register("web", 200);
    let admin = admin_at(&fleet, &agent);
    let passing = |name: &str| admin.get(&format!("health/service/{name}?passing")).json();
    until("the instance", || require(passing("web") != json!([]), ()));
    put(&agent.consul(), "agent/maintenance?enable=true", &Value::Null, 200);
    until("the maintenance", || require(passing("web") == json!([]), ()));
    assert_eq!(passing("consul")[0]["Node"]["Address"], hf1.rpc.ip().to_string());
}

#[test]
fn a_caller_without_a_token_leaves_an_administrators_checks_alone() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let mut web = fleet.join("web", &fleet.token(&["--agent", "--service", "web"]));
    let (admin, anybody) = (admin_at(&fleet, &web), web.consul());
    let check = |id: &str| json!({"ID": id, "Name": id, "TTL": "1h"});
    put(&admin, "agent/check/register", &check("disk"), 200);
    put(&admin, "agent/maintenance?enable=true", &Value::Null, 200);
    put(&anybody, "agent/check/register", &check("own"), 200);
    web.restart_with(&[]);
    web.log().until("node registered");
    let of_service = json!({"Name": "web", "Check": {"CheckID": "disk", "TTL": "1h"}});
    for (path, body) in [
        ("check/fail/disk", &Value::Null),
        ("check/deregister/disk", &Value::Null),
        ("check/register", &check("disk")),
        ("service/register", &of_service),
        ("maintenance?enable=false", &Value::Null),
    ] {
        assert!(put(&anybody, &format!("agent/{path}"), body, 403).contains("another token"), "{path}");
    }
    put(&anybody, "agent/check/fail/own", &Value::Null, 200);
    for path in ["check/deregister/own", "check/deregister/disk", "maintenance?enable=false"] {
        put(&admin, &format!("agent/{path}"), &Value::Null, 200);
    }
}

#[test]
fn an_external_node_cannot_have_the_id_of_an_agent() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let other = fleet.join("other", &fleet.agent_token);
    fleet.join("ci", &fleet.token(&["--agent", "--ephemeral"])).kill();
    let id = fleet.enrolments().into_iter().find(|row| row["name"] == "ci").unwrap()["machine_id"].clone();
    fleet.ok(&["node", "purge", "ci"]);
    let node = json!({"ID": id, "Node": "squatter", "Address": "192.0.2.7"});
    assert!(put(&admin_at(&fleet, &other), "catalog/register", &node, 400).contains("joined as an agent"));
}

#[test]
fn the_advice_after_a_denial_shows_no_secret() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let secret = fleet.json(&["acl", "token", "self"])["secret"].clone();
    let unknown = "00000000-0000-4000-8000-000000000000";
    let advice =
        Ran::of(fleet.cli().env("HOLDFAST_TOKEN", unknown).args(["acl", "token", "list"]).output().unwrap()).err;
    let line: Vec<&str> = advice.split('"').nth(1).unwrap().split(' ').skip(1).collect();
    for shown in [fleet.ok(&line), fleet.json(&line).to_string()] {
        assert!(shown.contains("management") && !shown.contains(secret.as_str().unwrap()), "{shown}");
    }
}
