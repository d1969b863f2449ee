//! Services of a node that the test plays over raw RPC, as consumers see them at a server and through a relay.

use crate::rig::http::request;
use crate::rig::rpc::call_once;
use crate::rig::{Daemon, HttpClient, Peer, Setup, Value, eventually, json, nodes};

const STREAM: &str = "/v1/event/stream?index=0&topic=Service:*";

/// Starts a server that keeps its RPC port across restarts, and has a ready node.
fn server_with_node() -> (Setup, Daemon) {
    let setup = Setup::new("[heartbeat]\nmin_ttl = \"10m\"\nfailover_ttl = \"10m\"");
    let server = setup.start();
    call_once(server.rpc, "Node.Register", &nodes::registration(&nodes::id(1))).ok();
    call_once(server.rpc, "Node.UpdateStatus", &nodes::beat(&nodes::id(1))).ok();
    (setup.rpc(&server.rpc.to_string()), server)
}

fn relay_of(server: &Daemon) -> Daemon {
    let config =
        format!("role = \"relay\"\n[cluster]\n[relay]\nservers = [\"{}\"]\ntransfer_timeout = \"1s\"", server.rpc);
    let relay = Setup::new(&config).without_leader().start();
    eventually("a relay that has a server", || (relay.http("GET /readyz").status == 200).then_some(()));
    relay
}

/// Publishes instances of `web`, given their ports and whether they pass. Returns the index of the write, or 0.
fn publish(at: &Daemon, instances: &[(u16, bool)]) -> u64 {
    let service = |(port, passing): &(u16, bool)| json!({ "Name": "web", "Address": "127.0.0.7", "Port": port, "Tags": ["a"], "Passing": passing, "Reason": "no" });
    let services: Vec<Value> = instances.iter().map(service).collect();
    let body = json!({ "Region": "global", "AuthToken": nodes::SECRET, "NodeID": nodes::id(1), "Services": services });
    let reply = call_once(at.rpc, "Holdfast.ServicePublish", &body).ok();
    assert_eq!(reply["Refused"], json!([]));
    reply["Index"].as_u64().unwrap()
}

fn get(at: &Daemon, target: &str) -> Value {
    let response = HttpClient::dial(at.http).get(target);
    assert_eq!(response.status, 200, "{target}: {}", response.text());
    response.json()
}

fn put(at: &Daemon, target: &str, body: &[u8]) {
    let response = HttpClient::dial(at.http).request("PUT", target, &[], body);
    assert_eq!(response.status, 200, "{target}: {}", response.text());
}

fn ports(instances: &Value) -> Vec<u64> {
    instances.as_array().unwrap().iter().map(|instance| instance["Port"].as_u64().unwrap()).collect()
}

/// Sends a GET without waiting for its answer.
fn send(at: &Daemon, target: &str) -> HttpClient {
    let mut peer = Peer::dial(at.http);
    peer.write(&request("GET", target, &[], b""));
    HttpClient::over(peer)
}

/// Waits until a query is parked beside the one with which the relay follows the servers.
fn await_watcher(server: &Daemon) {
    server.until_metric("holdfast.parked", 2.0);
}

fn subscribe(at: &Daemon) -> HttpClient {
    let mut stream = send(at, STREAM);
    assert_eq!(stream.head().status, 200);
    stream
}

/// Reads the stream up to the event of this type for this port. Returns whether it passed a gap.
fn await_event(stream: &mut HttpClient, kind: &str, port: u16) -> bool {
    let mut has_gap = false;
    loop {
        let document = stream.document().expect("the stream goes on");
        has_gap |= document["Gap"].is_object();
        let is_wanted = |event: &Value| event["Type"] == kind && event["Payload"]["Service"]["Port"] == port;
        if document["Events"].as_array().unwrap().iter().any(is_wanted) {
            return has_gap;
        }
    }
}

#[test]
fn consumers_follow_the_instances_of_a_node_through_a_relay() {
    let (_setup, server) = server_with_node();
    let relay = relay_of(&server);
    let index = publish(&relay, &[(80, true), (81, false)]);
    assert_eq!(publish(&relay, &[(80, true), (81, false)]), 0);
    let listed = json!([{ "Namespace": "default", "Services": [{ "ServiceName": "web", "Tags": ["a"] }] }]);
    assert_eq!(get(&relay, "/v1/services?stale="), listed);
    let web = get(&relay, "/v1/service/web?namespace=*&choose=2|k&filter=Tags+contains+%22a%22");
    assert_eq!((ports(&web), &web[0]["Address"], &web[0]["JobID"]), (vec![80], &json!("127.0.0.7"), &json!("")));
    let failing = get(&relay, "/v1/holdfast/service-instances?name=web&filter=Status+!%3D+passing");
    assert_eq!((ports(&failing), &failing[0]["Reason"]), (vec![81], &json!("no")));
    assert_eq!(get(&relay, "/v1/holdfast/services")[0]["Unlisted"], 1);
    let metrics = HttpClient::dial(server.http).get("/v1/metrics?format=prometheus").text();
    assert!(metrics.contains("\nholdfast_service_instances{status=\"failing\"} 1\n"), "{metrics}");
    assert!(metrics.contains("\nholdfast_service_unlisted_instances{namespace=\"default\",service=\"web\"} 1\n"));

    let mut watcher = send(&relay, &format!("/v1/service/web?index={index}"));
    await_watcher(&server);
    let node = format!("/v1/node/{}", nodes::id(1));
    put(&relay, &format!("{node}/drain"), br#"{"DrainSpec":{"Deadline":0}}"#);
    assert_eq!(watcher.response().json(), json!([]));
    eventually("the end of the drain", || get(&server, &node)["DrainStrategy"].is_null().then_some(()));
    assert_eq!(get(&relay, "/v1/holdfast/service-instances")[0]["Status"], "draining");
    put(&relay, &format!("{node}/eligibility"), br#"{"Eligibility":"eligible"}"#);
    assert_eq!(ports(&get(&relay, "/v1/service/web")), [80]);

    let instance = format!("/v1/service/any/{}", web[0]["ID"].as_str().unwrap());
    for (method, target, status, text) in [
        ("GET", &*instance, 405, "Invalid method"),
        ("DELETE", &instance, 200, ""),
        ("DELETE", &instance, 500, "service registration not found"),
        ("GET", "/v1/service/web", 200, "[]"),
        ("PUT", "/v1/services", 405, "Invalid method"),
        ("GET", "/v1/service/", 400, "missing service name"),
        ("DELETE", "/v1/service/web/", 400, "missing service id"),
        ("GET", "/v1/service/a/b/c", 400, "invalid URI"),
    ] {
        let response = HttpClient::dial(relay.http).request(method, target, &[], b"");
        assert!(response.status == status && response.text().ends_with(text), "{method} {target}: {}", response.text());
    }
    assert!(publish(&relay, &[(80, true), (81, false)]) > 0);
    assert_eq!(get(&relay, "/v1/service/web")[0]["ID"], web[0]["ID"]);
    put(&relay, &format!("{node}/purge"), b"");
    assert_eq!(get(&relay, "/v1/holdfast/service-instances"), json!([]));
}

#[test]
fn a_stream_behind_a_relay_outlasts_an_outage_of_all_servers() {
    let (setup, mut server) = server_with_node();
    let relay = relay_of(&server);
    let mut stream = subscribe(&relay);
    let mut of_nodes = send(&relay, "/v1/event/stream?topic=Node:*");
    assert_eq!(of_nodes.head().status, 200);
    publish(&relay, &[(80, true)]);
    await_event(&mut stream, "ServiceRegistration", 80);
    let before = get(&relay, "/v1/holdfast/service-instances");

    server.stop();
    // The other stream ends at the transfer timeout, when this one gets a heartbeat.
    of_nodes.rest();
    assert_eq!(stream.line().as_deref(), Some("{}"));
    let server = setup.start();
    assert_eq!(get(&server, "/v1/holdfast/service-instances"), before);
    publish(&server, &[(80, true), (81, true)]);
    await_event(&mut stream, "ServiceRegistration", 81);
}

#[test]
fn a_stream_goes_on_after_a_restore() {
    let (_setup, server) = server_with_node();
    let relay = relay_of(&server);
    let mut streams = [subscribe(&relay), subscribe(&server)];
    publish(&server, &[(80, true)]);
    let archive = HttpClient::dial(server.http).get("/v1/operator/snapshot").body;
    let index = publish(&server, &[(81, true)]);
    let mut watcher = send(&relay, &format!("/v1/service/web?index={index}"));
    await_watcher(&server);

    put(&server, "/v1/operator/snapshot", &archive);
    assert_eq!(ports(&watcher.response().json()), [80]);
    publish(&server, &[(82, true)]);
    for stream in &mut streams {
        assert!(await_event(stream, "ServiceRegistration", 82), "a gap tells the client to read again");
    }
}

#[test]
fn a_stream_behind_a_relay_starts_anew_with_a_server_that_has_lost_events() {
    let (setup, mut server) = server_with_node();
    let relay = relay_of(&server);
    let mut stream = subscribe(&relay);
    publish(&server, &[(80, true)]);
    await_event(&mut stream, "ServiceRegistration", 80);

    // The relay cannot reach the server while a restore empties the buffer of events.
    server.stop();
    let mut hidden = setup.clone().rpc("127.0.0.1:0").start();
    put(&hidden, "/v1/operator/snapshot", &HttpClient::dial(hidden.http).get("/v1/operator/snapshot").body);
    hidden.stop();
    let server = setup.start();
    assert!(stream.document().expect("the stream goes on")["Gap"].is_object());
    publish(&server, &[]);
    await_event(&mut stream, "ServiceDeregistration", 80);
}
