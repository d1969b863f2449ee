//! Tests of `holdfast service` against servers without holdfast's methods, and of the host statistics of a node.

use serde_json::json;

use super::*;
use crate::wire::body::service::{
    NamespaceServices, ServiceByNameRequest, ServiceByNameResponse, ServiceListResponse, ServiceRegistration,
    ServiceStub,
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
