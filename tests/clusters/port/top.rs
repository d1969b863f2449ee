//! `holdfast operator top`, and the log lines that clients cause, on three servers and a relay.

use std::net::SocketAddr;

use crate::relay::clients::relay_to;
use crate::rig::cluster::{Cluster, Shape};
use crate::rig::http::{HttpClient, request};
use crate::rig::peer::Peer;
use crate::rig::ports::ReservedPorts;
use crate::rig::rpc::RpcConn;
use crate::rig::{Daemon, Value, eventually, json};

/// Starts three servers that log at debug level.
fn start(tables: &str) -> Cluster {
    let mut cluster = Cluster::prepare(Shape { follows_manual: true, ..Shape::of(3).direct().tables(tables) });
    let ports = ReservedPorts::default();
    for server in &mut cluster.servers {
        // Without TLS, a forwarder is believed only if it dials from a member's address, and all dial from 127.0.0.1.
        server.ports.rpc = ports.reserve();
        server.setup = server.setup.clone().filter("debug");
    }
    cluster.run_all();
    eventually("readiness", || (0..3).all(|at| cluster.daemon(at).http("GET /readyz").status == 200).then_some(()));
    cluster
}

fn dial(host: u8, to: SocketAddr) -> Peer {
    Peer::dial_from([127, 0, 0, host].into(), to).unwrap()
}

fn call(host: u8, to: &Daemon, token: &str, line: &str, body: &str) -> (u16, Value) {
    let ((method, target), header) = (line.split_once(' ').unwrap(), format!("X-Nomad-Token: {token}"));
    let response = HttpClient::over(dial(host, to.http)).request(method, target, &[&header], body.as_bytes());
    (response.status, response.json_or_null())
}

/// Returns the only row of a client.
#[track_caller]
fn row_of(list: &Value, host: u8) -> &Value {
    let address = format!("127.0.0.{host}");
    let rows: Vec<_> = list.as_array().unwrap().iter().filter(|row| row["address"] == address).collect();
    assert_eq!(rows.len(), 1, "{address} in {list:#}");
    rows[0]
}

fn lines_above_debug(daemon: &Daemon, text: &str) -> usize {
    daemon.log.lines().iter().filter(|line| line.contains(text) && !line.contains(" DEBUG ")).count()
}

#[test]
fn top_counts_each_call_once_under_its_real_client() {
    let tables = "[acl]\nenabled = true\n[limits]\nvariables_per_namespace = 1\n";
    let mut cluster = start(tables);
    let (at, relay) = (cluster.until_leader(), relay_to(&cluster, ""));
    let (leader, follower) = (cluster.daemon(at), cluster.daemon((at + 1) % 3));
    let root = call(1, leader, "", "PUT /v1/acl/bootstrap", "").1["SecretID"].as_str().unwrap().to_owned();
    let items = json!({ "Items": { "a": "v".repeat(50_000) } }).to_string();
    eventually("a write", || (call(1, leader, &root, "PUT /v1/var/a", &items).0 == 200).then_some(()));
    assert_eq!(call(1, follower, &root, "GET /v1/var/a?consistent", "").0, 200);

    let mut forger = RpcConn::over(dial(5, leader.rpc), 1);
    let note = json!({ "Peer": "127.0.0.2:1", "Relay": "r", "RelayPeer": "127.0.0.3:1" });
    let forged = json!({ "Region": "global", "Forwarded": true, "HoldfastHop": true, "HoldfastCaller": note });
    for nth in 0..5 {
        for (to, line) in [(leader, "GET /v1/var/a"), (follower, "GET /v1/var/a"), (follower, "GET /v1/var/a?stale")] {
            assert_eq!(call(2, to, &root, line, "").0, 200);
        }
        assert_eq!(call(3, &relay, &root, "GET /v1/var/a", "").0, 200);
        assert_eq!(call(4, follower, &format!("{nth:08}-dead-4000-8000-000000000000"), "GET /v1/var/a", "").0, 403);
        forger.call(0, "Node.List", &forged).err();
        assert_eq!(call(6, [leader, follower][nth % 2], &root, "PUT /v1/var/b", &items).0, 400);
        let mut stranger = dial(7, relay.rpc);
        stranger.write(&[0x53]);
        stranger.read_to_end();
    }
    assert_eq!(call(8, follower, &root, "GET /v1/operator/snapshot", "").0, 200);
    assert_eq!(call(9, &relay, "", "GET /v1/holdfast/top", "").0, 403);

    let top = relay.holdfast_as(&root, &["--json", "operator", "top", "--limit", "50"]).json();
    for (host, list, wanted) in [
        (2, "calls", json!({ "calls": 15, "refusals": 0, "token": "Bootstrap Token", "method": "Variables.Read" })),
        (3, "calls", json!({ "calls": 5, "relay": "127.0.0.1", "claimed_address": "" })),
        (4, "refusals", json!({ "calls": 5, "refusals": 5, "token": "(unknown)" })),
        (5, "calls", json!({ "calls": 5, "relay": "", "claimed_address": "127.0.0.2" })),
        (6, "refusals", json!({ "calls": 5, "refusals": 5, "token": "Bootstrap Token" })),
        (7, "refusals", json!({ "calls": 0, "refusals": 5, "method": "(connection)" })),
        (8, "bytes", json!({ "calls": 1, "method": "Operator.SnapshotSave" })),
    ] {
        let row = row_of(&top[list], host);
        assert!(wanted.as_object().unwrap().iter().all(|(name, value)| row[name] == *value), "{row} is not {wanted}");
    }
    assert_eq!((&top["bytes"][0]["address"], &top["missing"]), (&json!("127.0.0.2"), &json!([])));
    let bytes = |host, field: &str| row_of(&top["bytes"], host)[field].as_u64().unwrap();
    assert_eq!((bytes(2, "bytes_out") / 50_000, bytes(6, "bytes_in") / 50_000), (15, 5));
    assert!(bytes(8, "bytes_out") > 50_000);

    // The log is written in order, so it is complete up to this request.
    for daemon in [leader, follower, &relay] {
        daemon.http("GET /last");
        daemon.log.until("path=/last");
        let shown = format!("{top} {:?}", daemon.log.lines());
        assert!(!shown.contains(&root) && !shown.contains("-dead-4000-"));
    }
    for host in 4..=7 {
        let lines = [leader, follower, &relay].map(|daemon| lines_above_debug(daemon, &format!("=127.0.0.{host}:")));
        assert_eq!(lines.iter().sum::<usize>(), 1, "127.0.0.{host}");
    }

    let dead = (at + 2) % 3;
    cluster.kill(dead);
    let text = cluster.daemon(at).holdfast_as(&root, &["operator", "top"]).ok();
    assert!(text.contains(&format!("Without the server {}", cluster.address(dead))), "{text}");
    assert!(
        text.contains("127.0.0.3 via 127.0.0.1") && text.contains("127.0.0.5 for 127.0.0.2 (unverified)"),
        "{text}"
    );
}

#[test]
fn ordinary_clients_cause_no_warning_or_error() {
    let cluster = start("");
    let (at, relay) = (cluster.until_leader(), relay_to(&cluster, ""));
    let daemons = [cluster.daemon(at), cluster.daemon((at + 1) % 3), &relay];
    let (leader, lock) = (daemons[0], r#"{"Lock":{"TTL":"1h"}}"#);
    let index =
        eventually("a lock", || call(1, &relay, "", "PUT /v1/var/a?lock-acquire", lock).1["ModifyIndex"].as_u64());
    let errors_until = |mark: &str| {
        daemons.map(|daemon| {
            daemon.http(&format!("GET /{mark}"));
            daemon.log.until(&format!("path=/{mark}"));
            daemon.log.errors()
        })
    };
    let at_start = errors_until("first");
    let blocking = json!({ "Region": "global", "Path": "a", "MinQueryIndex": index });
    for daemon in daemons {
        assert_eq!(call(1, daemon, "", "PUT /v1/var/a?lock-acquire", lock).0, 409);
        assert_eq!(call(1, daemon, "", "PUT /v1/var/a?cas=1", r#"{"Items":{"a":"b"}}"#).0, 409);
        assert_eq!(call(1, daemon, "", "GET /v1/var/none", "").0, 404);
        for leave in [Peer::abort, drop] {
            // Health probes, and clients that end within a request.
            for (to, bytes) in
                [(daemon.rpc, &b""[..]), (daemon.http, b""), (daemon.rpc, &[6, 0, 1]), (daemon.http, b"GE")]
            {
                let mut peer = Peer::dial(to);
                peer.write(bytes);
                leave(peer);
            }
            let [mut plain, mut multiplexed] = [1, 6].map(|first| RpcConn::dial(daemon.rpc, first));
            let [cancelled, kept] = [multiplexed.open(), multiplexed.open()];
            plain.request(0, "Variables.Read", &blocking);
            multiplexed.request(cancelled, "Variables.Read", &blocking);
            multiplexed.request(kept, "Variables.Read", &blocking);
            let [mut watcher, mut waiter, mut subscriber] = [(); 3].map(|()| HttpClient::dial(daemon.http));
            watcher.peer.write(&request("GET", &format!("/v1/var/a?index={index}"), &[], b""));
            waiter.peer.write(&request("PUT", "/v1/var/a?lock-acquire&wait=1m", &[], lock.as_bytes()));
            subscriber.peer.write(&request("GET", "/v1/event/stream", &[], b""));
            assert_eq!(subscriber.head().status, 200);
            eventually("a waiter", || (leader.http("GET /v1/holdfast/lock/a").json()["Waiters"] != 0).then_some(()));
            multiplexed.rst(cancelled);
            multiplexed.ping(1);
            [plain.peer, multiplexed.peer, watcher.peer, waiter.peer, subscriber.peer].into_iter().for_each(leave);
        }
        assert_eq!(call(1, daemon, "", "GET /v1/var/a", "").0, 200);
    }
    assert_eq!(errors_until("last"), at_start);
}
