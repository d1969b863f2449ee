//! Replies that clients do not read: they hold up nobody else, and their memory has a cap for each client.

use crate::rig::consul::{Consul, LISTEN};
use crate::rig::received::{WINDOW, frame};
use crate::rig::{self, Daemon, Peer, RpcConn, Value, default_deadline, eventually, json, nodes};

const MIB: usize = 1024 * 1024;

/// Registers a node that is 0.9 MiB large.
fn register_large(daemon: &Daemon) -> Value {
    let id = nodes::id(1);
    let mut registration = nodes::registration(&id);
    registration["Node"]["Attributes"]["ballast"] = "x".repeat(900 * 1024).into();
    rig::rpc::call_once(daemon.rpc, "Node.Register", &registration).ok();
    json!({ "Region": "global", "NodeID": id, "AuthToken": nodes::SECRET })
}

/// A session with so many replies that nobody reads: each has filled the window of its stream.
fn unread(peer: Peer, count: usize, request: &Value) -> RpcConn {
    let mut conn = RpcConn::over(peer, 6);
    conn.grants = false;
    let streams: Vec<u32> = (0..count).map(|_| conn.open()).collect();
    for stream in &streams {
        conn.request(*stream, "Node.GetNode", request);
    }
    conn.pump(default_deadline(), |received| {
        let full = |stream: &u32| received.streams.get(stream).is_some_and(|stream| stream.bytes.len() == 256 * 1024);
        streams.iter().all(full)
    });
    conn
}

// R1.34, R1.41: one stream's unread reply never holds up another stream.
#[test]
fn unread_replies_hold_up_no_other_stream() {
    let daemon = Daemon::start("");
    let request = register_large(&daemon);
    for count in [20, 64] {
        let mut conn = unread(Peer::dial(daemon.rpc), count, &request);
        let other = conn.open();
        for _ in 0..10 {
            conn.call(other, "Status.Ping", &json!({})).ok();
        }
        // Also one whose own reply is large, and is read.
        let seen = conn.received.values(other).len();
        conn.request(other, "Node.GetNode", &request);
        let (mut granted, deadline) = (0, default_deadline());
        while conn.received.values(other).len() < seen + 2 {
            let before = conn.received.streams[&other].bytes.len();
            assert!(
                conn.pump(deadline, |received| received.streams[&other].bytes.len() > before),
                "{count}: {before} bytes, then nothing"
            );
            let due = conn.received.streams[&other].bytes.len() - granted;
            granted += due;
            conn.peer.write(&frame(WINDOW, 0, other, u32::try_from(due).unwrap()));
        }
    }
}

// R1.41, R6.9
#[test]
fn equal_unread_replies_are_kept_once() {
    let daemon = Daemon::start("");
    let request = register_large(&daemon);
    let before = daemon.resident();
    let mut sessions = [(); 4].map(|()| unread(Peer::dial(daemon.rpc), 64, &request));
    let grown = daemon.resident().saturating_sub(before);
    assert!(grown < 32 * MIB, "{} MiB", grown / MIB);
    for session in &mut sessions {
        let stream = session.open();
        session.call(stream, "Status.Ping", &json!({})).ok();
    }
}

// R1.41, R6.9
#[test]
fn a_client_has_a_cap_for_all_its_unread_replies() {
    let daemon = Daemon::start(LISTEN);
    let consul = Consul::of(&daemon).ready();
    assert!(consul.put("a", vec![b'x'; 60_000]));
    // What the system holds for a socket comes on top.
    let request = rig::http::request("GET", "/v1/kv/a?raw", &[], b"").repeat(200);
    let mut peers: Vec<Peer> = Vec::new();
    eventually("the first is closed", || {
        if peers.len() < 16 {
            let mut peer = Peer::dial(consul.address);
            peer.write(&request);
            peers.push(peer);
        }
        (daemon.log.count("its client has too many unread replies") > 0).then_some(())
    });
    assert!(daemon.log.lines().iter().all(|line| !line.contains("unread replies") || line.contains("127.0.0.1")));
    assert!(rig::HttpClient::dial(daemon.http).get("/v1/status/leader").status == 200);
}
