//! Replies that clients do not read: they hold up nobody else, and their memory has a cap for each client.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use crate::rig::received::{WINDOW, frame};
use crate::rig::{self, Daemon, Peer, RpcConn, Value, default_deadline, eventually, json, nodes};

const MIB: usize = 1024 * 1024;

/// The cap of a client, and what may come on top: the program's own, and what is on its way.
const MOST: usize = 48 * MIB + 96 * MIB;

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
        // Those that found no room wait.
        streams.iter().take(count.min(50)).all(full)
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

// R6.9
#[test]
fn a_client_has_a_cap_for_all_its_unread_replies() {
    let daemon = Daemon::start("");
    let request = register_large(&daemon);
    let before = daemon.resident();
    let elsewhere: IpAddr = Ipv4Addr::new(127, 0, 0, 2).into();
    let mut other = unread(Peer::dial_from(elsewhere, daemon.rpc).unwrap(), 20, &request);
    let mut reader = RpcConn::dial(daemon.rpc, 6);
    let stream = reader.open();
    let mut sessions: Vec<RpcConn> = Vec::new();
    for _ in 0..12 {
        sessions.push(unread(Peer::dial(daemon.rpc), 64, &request));
        reader.call(stream, "Node.GetNode", &request).ok();
        let grown = daemon.resident().saturating_sub(before);
        assert!(grown < MOST, "{} MiB with {} connections", grown / MIB, sessions.len());
    }
    let line = daemon.log.until("its client has too many unread replies");
    let wanted = [" WARN ", "remote_addr=127.0.0.1:", "unread_bytes=", "limit_bytes=50331648", "address 127.0.0.1"];
    assert!(wanted.iter().all(|text| line.contains(text)), "{line}");
    // The oldest went first; the other address, and who reads, are not harmed.
    sessions[0].until_closed();
    let last = sessions.last_mut().unwrap();
    let stream = last.open();
    last.call(stream, "Status.Ping", &json!({})).ok();
    let stream = other.open();
    other.call(stream, "Status.Ping", &json!({})).ok();
    let grown = daemon.resident().saturating_sub(before);
    let _ = writeln!(std::io::stderr(), "{} MiB for 12 connections with 64 unread replies each", grown / MIB);
}

// R6.9: HTTP alike.
#[test]
fn unread_http_answers_have_the_same_cap() {
    let daemon = Daemon::start("");
    register_large(&daemon);
    let target = format!("/v1/node/{}", nodes::id(1));
    // What the system holds for a socket comes on top.
    let request = rig::http::request("GET", &target, &[], b"").repeat(30);
    let mut peers: Vec<Peer> = Vec::new();
    eventually("the first is closed", || {
        if peers.len() < 60 {
            let mut peer = Peer::dial(daemon.http);
            peer.write(&request);
            peers.push(peer);
        }
        (daemon.log.count("its client has too many unread replies") > 0).then_some(())
    });
    assert!(daemon.log.lines().iter().all(|line| !line.contains("unread replies") || line.contains("127.0.0.1")));
    assert!(rig::HttpClient::dial(daemon.http).get("/v1/status/leader").status == 200);
}
