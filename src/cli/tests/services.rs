//! Tests of `holdfast service` against servers without holdfast's methods, and of the host statistics of a node.

use serde_json::json;

use super::*;
use crate::wire::body::node_agent::{CheckedInstance, CheckedInstancesResponse, ShownCheck};
use crate::wire::body::service::{
    NamespaceServices, ServiceByNameRequest, ServiceByNameResponse, ServiceInstance, ServiceListResponse,
    ServiceRegistration, ServiceStub, ServiceSummariesResponse, ServiceSummary,
};

#[test]
fn nomads_services_are_shown_without_health() {
    let address = serve(None, |method, body| match method {
        "ServiceRegistration.List" => {
            let stub = |name: &str| ServiceStub { service_name: name.into(), tags: vec!["a\u{1b}[2J".into()] };
            let group = NamespaceServices { namespace: "shop".into(), services: vec![stub("web"), stub("db")] };
            reply(&ServiceListResponse { services: vec![group], meta: QueryMeta::default() })
        }
        "ServiceRegistration.GetService" => {
            let is_found = ServiceByNameRequest::from_bytes(body).unwrap().query.namespace == "shop";
            let one = ServiceRegistration { address: "::1".into(), port: 80, ..ServiceRegistration::default() };
            let services = is_found.then_some(one).into_iter().collect();
            reply(&ServiceByNameResponse { services, meta: QueryMeta::default() })
        }
        _ => FakeAction::RefuseAndClose("rpc: can't find service Holdfast.X"),
    });
    let run = |line: &[&str]| holdfast(&[line, &["--namespace", "*", "--address", &address]].concat()).1;
    assert_eq!(
        run(&["service", "ls"]),
        "Namespace  Service  Healthy  Unhealthy  Tags\n\
         shop       db       -        -          a\\u{1b}[2J\n\
         shop       web      -        -          a\\u{1b}[2J\n"
    );
    let listed: Vec<Value> = serde_json::from_str(&run(&["service", "ls", "--json", "w"])).unwrap();
    assert_eq!((listed.len(), &listed[0]["healthy"]), (1, &Value::Null));
    assert!(run(&["service", "info", "web"]).contains("[::1]:80  -"));
}

#[test]
fn an_older_server_is_named_as_the_cause() {
    let address = fleet();
    for line in [&["service", "ls"][..], &["service", "info", "web"], &["service", "rm", "web", "a"]] {
        let (exit, _, err) = holdfast(&[line, &["--address", &address]].concat());
        assert!(exit == Exit::Failed && err.contains("a version without services"), "{line:?}: {err}");
    }
    let (exit, out, _) = holdfast(&["node", "status", IDS[0], "--address", &address]);
    assert!(exit == Exit::Done && !out.contains("Unavailable"), "{out}");
}

/// Starts a server of version 0.1.2 without a leader. Its list of services has the page token `next`.
fn released_server(next: &'static str) -> String {
    serve(None, move |method, _| match method {
        "Holdfast.ServiceSummaries" => {
            let one = |name: &str| ServiceSummary { service_name: name.into(), unlisted: 1, ..Default::default() };
            let meta = QueryMeta { next_token: next.into(), ..QueryMeta::default() };
            reply(&ServiceSummariesResponse { services: vec![one("cart"), one("pay\u{1b}")], meta })
        }
        "Holdfast.ServiceInstances" => {
            let one = |name: &str, status: &str, reason: &str| {
                let registration = ServiceRegistration { service_name: name.into(), ..Default::default() };
                let (status, reason) = (status.into(), reason.into());
                let instance = ServiceInstance { status, reason, registration, ..Default::default() };
                CheckedInstance { instance, ..Default::default() }
            };
            let mut instances = vec![one("cart", "failing", "in maintenance"), one("web", "passing", "")];
            instances[1].health.checks.push(ShownCheck { status: "warning".into(), ..Default::default() });
            reply(&CheckedInstancesResponse { instances, meta: QueryMeta::default() })
        }
        _ => FakeAction::RefuseAndClose("rpc: can't find method X"),
    })
}

#[test]
fn the_health_of_services_is_derived_from_an_older_servers_lists() {
    let address = released_server("");
    let out = holdfast(&["status", "--address", &address]).1;
    for part in ["2: 1 unavailable, 1 in maintenance", "pay\\u{1b}  1 failing", "lacks read-job", "out of date"] {
        assert!(out.contains(part) && !out.contains("incomplete"), "{part}: {out}");
    }
    let all: Value =
        serde_json::from_str(&holdfast(&["service", "info", "--json", "web", "--address", &address]).1).unwrap();
    assert_eq!([&all[0]["state"], &all[1]["state"]], ["maintenance", "warning"]);
    assert!(holdfast(&["status", "--address", &released_server("endless")]).1.contains("incomplete"));
}

#[test]
fn status_says_that_it_could_not_read_the_services_and_keeps_its_exit_status() {
    let address = serve(None, |method, _| match method {
        "Holdfast.ServiceHealth" => FakeAction::Refuse("Permission denied"),
        "Status.Leader" => reply(&String::new()),
        "Status.Peers" | "Region.List" => reply(&Vec::<String>::new()),
        _ => reply(&BTreeMap::<String, String>::new()),
    });
    let (exit, out, _) = holdfast(&["status", "--address", &address]);
    assert!(exit == Exit::Done && out.contains("Services  unknown: Permission denied"), "{out}");
}

#[test]
fn a_nodes_host_statistics_are_shown() {
    let address = serve(None, |method, _| match method {
        "Node.GetNode" => {
            reply(&SingleNodeResponse { node: Raw(node(IDS[0]).to_bytes().into()), ..Default::default() })
        }
        "ClientStats.Stats" => {
            let raw = |bytes: Vec<u8>| Raw(bytes.into());
            let cpus = [90.0_f64, 60.0].map(|idle| BTreeMap::from([("Idle".to_owned(), idle)])).to_vec();
            let memory = BTreeMap::from([("Total".to_owned(), 2_u64 << 30), ("Used".to_owned(), 512 << 20)]);
            let stats = [("CPU", cpus.to_bytes()), ("Memory", memory.to_bytes()), ("Uptime", 90_u64.to_bytes())];
            let stats = BTreeMap::from(stats.map(|(key, bytes)| (key.to_owned(), raw(bytes))));
            reply(&BTreeMap::from([("HostStats".to_owned(), stats)]))
        }
        _ => FakeAction::RefuseAndClose("rpc: can't find method X"),
    });
    let line = ["node", "status", IDS[0], "--address", &address];
    let out = holdfast(&line).1;
    assert!(out.contains("Uptime  1m30s\nCPU     25% used\nMemory  512 MiB of 2.0 GiB used\n"), "{out}");
    let shown: Value = serde_json::from_str(&holdfast(&[&line[..], &["--json"]].concat()).1).unwrap();
    assert_eq!(shown["host_stats"]["cpu_percent"], json!(25.0));
}
