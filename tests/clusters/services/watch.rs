//! The client library's watch of a service while the leader is lost.

use std::time::Duration;

use holdfast::client::{Client, Scope, Services, Settings};

use crate::rig::cluster::{Cluster, Shape};
use crate::rig::rpc::call_once;
use crate::rig::{TIMEOUT, json, nodes};

#[test]
fn a_watch_of_a_service_survives_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(Shape::of(3).tables("[heartbeat]\nmin_ttl = \"10m\"\nfailover_ttl = \"10m\""));
    let (leader, id) = (cluster.until_leader(), nodes::id(1));
    let publish = |cluster: &Cluster, at: usize, port: u16| {
        let services = json!([{ "Name": "web", "Address": "127.0.0.7", "Port": port, "Passing": true }]);
        let body = json!({ "Region": "global", "AuthToken": nodes::SECRET, "NodeID": id, "Services": services });
        call_once(cluster.daemon(at).rpc, "Holdfast.ServicePublish", &body)
    };
    call_once(cluster.daemon(leader).rpc, "Node.Register", &nodes::registration(&id)).ok();
    call_once(cluster.daemon(leader).rpc, "Node.UpdateStatus", &nodes::beat(&id)).ok();
    publish(&cluster, leader, 80).ok();

    let servers = [leader].into_iter().chain(cluster.running_but(leader));
    let addresses: Vec<String> = servers.map(|at| cluster.daemon(at).rpc.to_string()).collect();
    let client = Client::new(Settings { timeout: TIMEOUT, ..Settings::new(addresses.join(",")) });
    let mut watch = Services::new(&client, Scope::default()).watch("web");
    let mut next_ports = |limit: Duration| -> Vec<i64> {
        watch.next_within(limit).unwrap().unwrap().iter().map(|instance| instance.port).collect()
    };
    assert_eq!(next_ports(TIMEOUT), [80]);
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| next_ports(2 * TIMEOUT));
        cluster.kill(leader);
        publish(&cluster, cluster.until_leader(), 81).ok();
        assert_eq!(watcher.join().unwrap(), [81]);
    });
}
