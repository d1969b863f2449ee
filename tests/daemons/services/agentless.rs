//! Services without an agent at a real server: DNS, the command line, a restart and a restore.

use crate::consul::discovery::{NXDOMAIN, PORTS};
use crate::rig::consul::Consul;
use crate::rig::dns::until_dig;
use crate::rig::{Daemon, Value, json};
use crate::services::agent::start_agent;

#[track_caller]
fn put(consul: &Consul, action: &str, body: Value) {
    assert!(consul.done("PUT", &format!("catalog/{action}"), body.to_string()));
}

#[test]
fn a_database_without_an_agent_is_served_until_it_is_removed() {
    let server = Daemon::start(PORTS);
    let mut agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent).ready();
    std::thread::scope(|scope| {
        for host in 1..=4 {
            let service = json!({ "ID": format!("db{host}"), "Service": "db", "Address": format!("192.0.2.{host}") });
            let body = json!({ "Node": "rds", "Address": "192.0.2.9", "Service": service });
            scope.spawn(|| put(&consul, "register", body));
        }
    });
    until_dig(&agent, "db", Ok(vec![1, 2, 3, 4]));
    let definition = json!({ "HTTP": "http://192.0.2.4/", "Header": { "A": ["b"] }, "Interval": "1m0s" });
    let check = json!({ "CheckID": "up", "ServiceID": "db4", "Status": "critical", "Definition": definition });
    put(&consul, "register", json!({ "Node": "rds", "SkipNodeUpdate": true, "Check": check }));
    put(&consul, "deregister", json!({ "Node": "rds", "ServiceID": "db3" }));
    until_dig(&agent, "db", Ok(vec![1, 2]));
    agent.stop();

    let server = server.killed_and_again();
    until_dig(&server, "db", Ok(vec![1, 2]));
    let status = server.holdfast(&["node", "status", "rds"]).ok();
    assert!(status.contains("192.0.2.4") && status.contains("none") && !status.contains("Unavailable"), "{status}");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("saved.snap").display().to_string();
    server.holdfast(&["operator", "snapshot", "save", &file]).ok();
    let all: Vec<Value> = serde_json::from_str(&server.holdfast(&["service", "info", "--json", "db"]).ok()).unwrap();
    let first = all.iter().find(|one| one["address"] == "192.0.2.1").unwrap();
    server.holdfast(&["service", "delete", "db", first["id"].as_str().unwrap()]).ok();
    until_dig(&server, "db", Ok(vec![2]));
    server.holdfast(&["node", "purge", "rds"]).ok();
    until_dig(&server, "db", NXDOMAIN);
    server.holdfast(&["operator", "snapshot", "restore", &file]).ok();
    until_dig(&server, "db", Ok(vec![1, 2]));
    assert_eq!(Consul::of(&server).get("health/checks/db").json()[0]["Definition"], definition);
}
