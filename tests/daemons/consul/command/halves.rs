//! What the Consul port of a container tells probes and monitoring, with a server in its process and without any.

use std::time::Instant;

use crate::consul::discovery::NXDOMAIN;
use crate::rig::dns::dig;

use super::*;

fn gauge(consul: &Consul, name: &str) -> f64 {
    let all = consul.get("agent/metrics").json();
    all["Gauges"].as_array().unwrap().iter().find(|one| one["Name"] == name).unwrap()["Value"].as_f64().unwrap()
}

#[test]
fn metrics_and_health_cover_the_server_too() {
    let (rpc, dir) = (own_address(), tempfile::tempdir().unwrap());
    let mut agent = start(rpc, dir.path(), &["-server", "-bootstrap", "-ui"]);
    let consul = Consul::of(&agent).ready();
    until_healthy(&consul);
    let names = ["raft.leader", "relay.node_registered", "disk.writes_refused"].map(|name| format!("holdfast.{name}"));
    eventually("both halves", || (names.each_ref().map(|name| gauge(&consul, name)) == [1.0, 1.0, 0.0]).then_some(()));
    eventually("readiness", || (HttpClient::dial(consul.address).get("/readyz").status == 200).then_some(()));
    agent.stop();

    let agent = start(rpc, dir.path(), &["-server", "-bootstrap", "-ui", "--set", "cluster.min_free_space=1024GiB"]);
    let consul = Consul::of(&agent);
    let health = || HttpClient::dial(consul.address).get("/ui/api/v1/holdfast/health").text();
    eventually("the server's condition", || health().contains("\"disk_").then_some(()));
    eventually("the server's gauge", || (gauge(&consul, "holdfast.disk.writes_refused") == 1.0).then_some(()));
    assert!(gauge(&consul, "holdfast.health") > 0.0);
}

#[test]
fn a_client_without_servers_tells_probes_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let join = format!("-retry-join={}", own_address());
    let agent = start(own_address(), dir.path(), &[&join, "--set", "rpc.hold_timeout=60s"]);
    let (consul, began) = (Consul::of(&agent), Instant::now());
    for path in ["status/leader", "status/peers"] {
        assert_eq!(consul.get(path).text().trim(), "No known Consul servers");
    }
    assert!(began.elapsed() < Duration::from_secs(5));
    assert_eq!(["/livez", "/readyz"].map(|path| HttpClient::dial(consul.address).get(path).status), [200, 503]);
}

#[test]
fn without_a_token_dns_denies_that_a_hidden_name_exists() {
    for (tokens, answer) in [("", NXDOMAIN), ("tokens { dns = \"unknown\" }", Err(2))] {
        let dir = tempfile::tempdir().unwrap();
        let acl = format!("-hcl=acl {{ enabled = true default_policy = \"deny\" {tokens} }}");
        let agent = start(own_address(), dir.path(), &["-dev", &acl]);
        let consul = Consul::of(&agent);
        eventually("a leader", || consul.get("status/leader").text().contains(':').then_some(()));
        eventually("the denial", || {
            let got = dig(&agent, "consul");
            consul
                .get("agent/metrics?format=prometheus")
                .text()
                .contains("outcome=\"denied\"")
                .then(|| assert_eq!(got, answer))
        });
    }
}
