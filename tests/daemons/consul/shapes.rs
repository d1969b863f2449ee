//! The odd requests that Consul's client libraries send, and the fields that they read in the answers.

use std::thread;

use crate::consul::discovery::{NXDOMAIN, PORTS, put};
use crate::rig::consul::Consul;
use crate::rig::dns::{dig, until_dig};
use crate::rig::{Daemon, HttpClient, Value, eventually, json};
use crate::services::agent::start_agent;

/// Returns a server, its agent, and the agent's Consul port.
fn start(lines: &str) -> (Daemon, Daemon, Consul) {
    let server = Daemon::start("");
    let agent = start_agent(&server, &format!("{PORTS}{lines}"));
    let consul = Consul::of(&agent);
    (server, agent, consul)
}

#[test]
fn an_address_that_is_no_host_name_is_stored_as_given_and_left_out_of_dns() {
    let (_server, mut agent, consul) = start("");
    let addresses = ["123456789012", "192.0.2.7", "192.0.2.8:80", "http://10.0.0.5"];
    for address in addresses {
        put(&consul, "service/register", json!({ "ID": address, "Name": "web", "Address": address, "Port": 80 }), 200);
    }
    put(&consul, "service/register", json!({ "Name": "odd", "Address": "0x7f.1:1" }), 200);
    for address in ["a b", "a\u{7}", &"a".repeat(256)] {
        put(&consul, "service/register", json!({ "Name": "bad", "Address": address }), 400);
    }
    agent = agent.killed_and_again();
    let consul = Consul::of(&agent);
    eventually("all addresses as they were given", || {
        let rows = consul.get("health/service/web?passing").json_or_null();
        let shown = Vec::from_iter(rows.as_array()?.iter().map(|row| row["Service"]["Address"].clone()));
        (shown == addresses).then_some(())
    });
    until_dig(&agent, "web", Ok(vec![7]));
    assert_eq!(dig(&agent, "odd"), NXDOMAIN);
}

#[test]
fn fields_and_bytes_that_consul_ignores_are_ignored() {
    let (_server, _agent, consul) = start("");
    for body in [r#"{"hostname": "a", "ttl": "1h", "Namespace": "default"}"#, "null", "{}\0"] {
        consul.session(body);
    }
    assert_eq!(consul.request("PUT", "session/create", r#"{"Namespace": "shop"}"#).status, 400);
    assert!(consul.put("a?ns=default&partition=default", "1"));
    assert_eq!(consul.request("PUT", "txn", r#"[{"KV": {"Verb": "set", "Key": "a", "Indx": 1}}]"#).status, 400);
    assert_eq!(consul.request("PUT", "agent/token/agent", r#"{"Token": "any"}"#).status, 200);
}

#[test]
fn a_read_with_the_present_hash_waits_until_its_instance_changes() {
    let (_server, mut agent, consul) = start("");
    let register = |name, port| put(&consul, "service/register", json!({ "Name": name, "Port": port }), 200);
    let read = |query: &str| {
        let response = consul.get(&format!("agent/service/web?{query}"));
        let (hash, instance) = (response.header("x-consul-contenthash").unwrap().to_owned(), response.json());
        assert_eq!((&instance["ContentHash"], &instance["Datacenter"]), (&json!(hash), &json!("dc1")));
        (hash, instance["Port"].clone())
    };
    register("web", 80);
    let (first, _) = read("hash=other");
    assert_eq!(read(&format!("hash={first}&wait=50ms")), (first.clone(), json!(80)));
    let second = thread::scope(|scope| {
        let watch = scope.spawn(|| read(&format!("hash={first}")));
        // Neither another instance nor the same contents end the wait.
        for (name, port) in [("db", 1), ("web", 80), ("db", 2), ("web", 81)] {
            register(name, port);
        }
        let (second, port) = watch.join().unwrap();
        assert!(second != first && port == 81, "{port}");
        second
    });
    thread::scope(|scope| {
        let watch = scope.spawn(|| consul.get(&format!("agent/service/web?hash={second}")).status);
        register("db", 3);
        put(&consul, "service/deregister/web", Value::Null, 200);
        assert_eq!(watch.join().unwrap(), 404);
    });
    // A read that waits does not hold up the agent's stop.
    let hash = consul.get("agent/service/db").json()["ContentHash"].as_str().unwrap().to_owned();
    let address = consul.address;
    let path = format!("/v1/agent/service/db?hash={hash}");
    let mut client = HttpClient::dial(address);
    let watch = thread::spawn(move || client.get(&path).status);
    eventually("the wait", || (agent.metric("holdfast.calls") > 0.0).then_some(()));
    register("web", 80);
    agent.stop();
    assert_eq!((watch.join().unwrap(), agent.log.count("drain timeout")), (200, 0));
}

#[test]
fn monitoring_programs_find_the_fields_and_routes_that_they_read() {
    let (server, _agent, consul) = start("node.meta = { rack = 'r1' }\n");
    put(&consul, "service/register", json!({ "Name": "web" }), 200);
    assert_eq!(consul.get("agent/services").json()["web"]["Datacenter"], "dc1");
    let own = consul.get("agent/self").json();
    assert_eq!((&own["Meta"]["rack"], &own["Config"]["PrimaryDatacenter"]), (&json!("r1"), &json!("dc1")));
    assert_eq!(consul.get("coordinate/nodes").json(), json!([]));
    let health = consul.get("operator/autopilot/health").json();
    let first = &health["Servers"][0];
    assert_eq!([&health["Healthy"], &first["Leader"], &first["Voter"]], [true; 3], "{health}");
    assert_eq!((&first["Address"], &first["SerfStatus"]), (&json!(server.rpc.to_string()), &json!("alive")));
    assert!(first["LastContact"].is_string() && first["StableSince"].is_string(), "{first}");
}
