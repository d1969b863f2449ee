//! Large registrations and reports at an agent and in the catalog.

use std::collections::BTreeMap;

use crate::consul::discovery::{NXDOMAIN, PORTS, put, register};
use crate::rig::consul::Consul;
use crate::rig::dns::{dig, until_dig};
use crate::rig::{Daemon, Value, json};
use crate::services::agent::start_agent;

#[test]
fn every_check_counts_although_the_servers_list_only_the_worst() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    let passing = json!({ "TTL": "1h", "Status": "passing" });
    register(&consul, ("web", 1), json!({ "Checks": vec![passing; 600] }), 200);
    for nth in 1..=17 {
        put(&consul, "check/register", json!({ "Name": format!("c{nth}"), "TTL": "1h", "Status": "passing" }), 200);
    }
    until_dig(&agent, "web", Ok(vec![1]));
    assert_eq!(consul.get("agent/checks").json().as_object().unwrap().len(), 617);
    for id in ["service:i/1:600", "c17"] {
        put(&consul, &format!("check/fail/{id}"), Value::Null, 200);
        until_dig(&agent, "web", NXDOMAIN);
        assert_eq!(consul.get("health/state/critical").json()[0]["CheckID"], id);
        put(&consul, &format!("check/pass/{id}"), Value::Null, 200);
        until_dig(&agent, "web", Ok(vec![1]));
    }
}

#[test]
fn a_long_report_or_reason_takes_effect_and_is_cut() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    register(&consul, ("web", 1), json!({ "Check": { "CheckID": "c", "TTL": "1h", "Status": "passing" } }), 200);
    let (trace, note) = ("\tat Main.java\n".repeat(100_000), "%09x".repeat(10_000));
    for (path, body, text) in [
        ("check/update/c".to_owned(), json!({ "Status": "critical", "Output": trace }), trace.clone()),
        (format!("check/fail/c?note={note}"), Value::Null, "\tx".repeat(10_000)),
    ] {
        put(&consul, "check/pass/c", Value::Null, 200);
        until_dig(&agent, "web", Ok(vec![1]));
        put(&consul, &path, body, 200);
        until_dig(&agent, "web", NXDOMAIN);
        let shown = format!("{} ... (captured 4096 of {} bytes)", &text[..4096], text.len());
        assert_eq!(consul.get("agent/checks").json()["c"]["Output"], shown);
        assert_eq!(consul.get("health/checks/web").json()[0]["Output"], text[..512].replace('\t', " "));
    }
    put(&consul, "check/pass/c", Value::Null, 200);
    put(&consul, &format!("service/maintenance/i/1?enable=true&reason=%FF%{note}"), Value::Null, 200);
    until_dig(&agent, "web", NXDOMAIN);
}

#[test]
fn a_large_instance_is_published_with_its_locality_and_default_port_across_a_restart() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let meta = BTreeMap::from_iter((0..64).map(|nth| (format!("k{nth}"), "v".repeat(512))));
    let tags = Vec::from_iter((0..300).map(|nth| format!("t{nth}")));
    let ports = json!([{ "Name": "admin", "Port": 81 }, { "Name": "http", "Port": 82, "Default": true }]);
    let service = json!({ "Meta": meta, "Tags": tags, "Locality": { "Zone": "a" }, "Ports": ports });
    register(&Consul::of(&agent), ("web", 1), service.clone(), 200);
    until_dig(&agent, "web", Ok(vec![1]));
    let agent = agent.killed_and_again();
    let consul = Consul::of(&agent).ready();
    let mut external = json!({ "Node": "ext", "Address": "192.0.2.2", "Service": service });
    external["Service"]["Service"] = "db".into();
    assert!(consul.done("PUT", "catalog/register", external.to_string()));
    assert_eq!(dig(&agent, "db"), Ok(vec![2]));
    let published = ["web", "db"].map(|name| consul.get(&format!("health/service/{name}")).json()[0]["Service"].take());
    for shown in published.into_iter().chain([consul.get("agent/service/i/1").json()]) {
        assert!(["Meta", "Tags", "Locality"].iter().all(|field| shown[field] == service[field]), "{shown}");
        assert_eq!(shown["Port"], 82);
    }
    assert_eq!(consul.get("catalog/service/web?tag=").json(), json!([]));
}
