//! Consul's routes that read nodes, members and servers, and their errors, with a real server and agent.

use std::net::UdpSocket;

use crate::consul::discovery::{PORTS, register};
use crate::rig::consul::{Consul, index_of};
use crate::rig::dns::{dns_of, until_dig};
use crate::rig::{Daemon, TIMEOUT, eventually, json};
use crate::services::agent::start_agent;

#[test]
fn nodes_members_and_servers_are_read_as_in_consul() {
    let server = Daemon::start(&format!("name = 'hf1'\n{PORTS}"));
    let agent = start_agent(&server, &format!("{PORTS}node.meta = {{ rack = 'r:1' }}"));
    let consul = Consul::of(&agent);
    register(&consul, ("web", 1), json!({ "Tags": ["a"], "Check": { "TTL": "1h", "Status": "passing" } }), 200);
    until_dig(&agent, "web", Ok(vec![1]));
    until_dig(&agent, "consul", Ok(vec![1]));
    for (path, pointer, expected) in [
        ("agent/self", "/Config/Version", json!("1.8.0+holdfast")),
        ("agent/self", "/Config/Server", json!(false)),
        ("agent/self", "/Config/NodeID", consul.get("catalog/node/n1").json()["Node"]["ID"].clone()),
        ("agent/self", "/DebugConfig/GRPCPort", json!(-1)),
        ("agent/members?segment=_all", "/0/Tags/role", json!("node")),
        ("agent/members?wan=1", "/0/Name", json!("hf1.dc1")),
        ("operator/raft/configuration", "/Servers/0/Node", json!("hf1")),
        ("operator/raft/configuration", "/Servers/0/Leader", json!(true)),
        ("catalog/service/consul", "/0/ServicePort", json!(server.rpc.port())),
        ("catalog/services?node-meta=rack:r:1", "", json!({ "web": ["a"] })),
        ("catalog/nodes?node-meta=rack:r:1&node-meta=other", "", json!([])),
        ("catalog/node-services/n1?node-meta=other", "/Services/0/ID", json!("i/1")),
        ("health/service/web", "/0/Node/Address", json!("127.0.0.1")),
        ("health/checks/web?tag=other", "/0/ServiceTags", json!(["a"])),
        ("health/state/unknown", "", json!([])),
    ] {
        assert_eq!(consul.get(path).json().pointer(pointer), Some(&expected), "{path}");
    }
    assert_eq!(Consul::of(&server).get("agent/self").json()["Member"]["Tags"]["role"], "consul");

    let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send_to(b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x02N1\x04node\x06consul\0\0\x01\0\x01", dns_of(&agent)).unwrap();
    let length = socket.recv(&mut response).unwrap();
    assert!(response[..length].ends_with(&[127, 0, 0, 1]), "{response:?}");

    for (path, status, text) in [
        ("health/connect/web", 501, "service mesh"),
        ("agent/connect/ca/roots", 501, "service mesh"),
        ("event/list", 501, "events"),
        ("acl/oidc/auth-url", 501, "ACLs"),
        ("operator/keyring", 501, "(gossip)"),
        ("agent/members?segment=a", 400, "segments"),
        ("health/service/web?sameness-group=a", 400, "sameness-group"),
        ("status/leader?dc=far", 500, "No path to datacenter"),
        ("health/checks/", 400, "Missing service name"),
    ] {
        let response = consul.get(path);
        assert!(response.status == status && response.text().contains(text), "{path}: {response:?}");
    }
}

#[test]
fn the_silence_of_a_node_without_instances_ends_a_wait_for_checks() {
    // The long TTL keeps the node ready, so only the loss of contact with its agent can end the blocking query.
    let server = Daemon::start(&format!("{PORTS}heartbeat.min_ttl = '10m'"));
    let (mut agent, consul) = (start_agent(&server, ""), Consul::of(&server));
    server.until_metric("holdfast.heartbeat.agents", 1.0);
    let mut seen = index_of(&consul.get("health/state/critical"));
    agent.kill();
    let failed = eventually("a critical check", || {
        let response = consul.get(&format!("health/state/critical?index={seen}"));
        seen = index_of(&response);
        response.json().get(0).cloned()
    });
    assert_eq!([&failed["Node"], &failed["CheckID"]], ["n1", "serfHealth"]);
}

#[test]
fn a_repeated_lookup_at_an_agent_is_complete_and_shows_each_change() {
    let server = Daemon::start(PORTS);
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    for tag in ["a", "b"] {
        register(&consul, ("web", 1), json!({ "Tags": [tag] }), 200);
        let expected = eventually("the publication", || {
            let listed = Consul::of(&server).get("health/service/web").json();
            (listed[0]["Service"]["Tags"][0] == tag).then_some(listed)
        });
        for _ in 0..3 {
            assert_eq!(consul.get("health/service/web").json(), expected);
        }
    }
}
