//! How many may come: connections of one address, streaming ones among them, and descriptors of the process (R1.2,
//! R1.5 to R1.12, R1.28).

mod filters;
mod inodes;
mod open_files;
mod turns;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::rig::daemon::{Log, program};
use crate::rig::peer::Read1;
use crate::rig::{self, Daemon, Peer, RpcConn, Setup, TIMEOUT, default_deadline, eventually, json, msgpack};
use rustix::process::Signal;

const LIMIT_26: &str = "[limits]\nrpc_max_conns_per_client = 26\nhttp_max_conns_per_client = 26";
const REJECTED: &str = "rejecting client for exceeding maximum RPC connections";

/// Starts `holdfastd agent` with a server, in place of a shell that has run `line`.
fn start_pair(line: &str, dir: &Path, flags: &[&str]) -> Daemon {
    let (rpc, mut command) = (rig::own_address(), Command::new("sh"));
    command.args(["-c", &format!("{line} && exec \"$@\""), "sh"]).arg(program().get_program());
    command.args(["agent", "-server", "-bootstrap", "-node=pair", &format!("-server-port={}", rpc.port())]);
    command.args(["bind", "client"].map(|name| format!("-{name}={}", rpc.ip()))).arg("-data-dir").arg(dir);
    command.args(["http", "dns"].map(|name| format!("-{name}-port={}", rig::own_address().port()))).args(flags);
    let mut child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let log = Log::read(child.stderr.take().unwrap());
    Daemon { setup: Setup::new(""), child, log, rpc, http: rpc, start_time: Duration::ZERO }
}

fn ping(conn: &mut RpcConn) {
    conn.call(0, "Status.Ping", &json!({})).ok();
}

/// So many connections that all answer.
fn open(address: SocketAddr, count: usize) -> Vec<RpcConn> {
    let mut conns: Vec<RpcConn> = (0..count).map(|_| RpcConn::dial(address, 1)).collect();
    conns.iter_mut().for_each(ping);
    conns
}

/// Whether a connection is closed without a byte.
fn is_rejected(mut peer: Peer) -> bool {
    matches!(peer.read(default_deadline()), Read1::End(_))
}

// R1.8, R1.11
#[test]
fn connection_limit_applies_per_address() {
    let daemon = Daemon::start(LIMIT_26);
    let mut conns = open(daemon.rpc, 26);
    assert!(is_rejected(Peer::dial(daemon.rpc)));
    let line = daemon.log.until(REJECTED);
    assert!(line.contains(" ERROR ") && line.contains("remote_addr=127.0.0.1:") && line.contains("limit=26"), "{line}");
    assert_eq!(daemon.metric("holdfast.rpc.accept_conn"), 26.0);
    assert_eq!(daemon.metric("holdfast.rpc.reject_conn"), 1.0);
    conns.iter_mut().for_each(ping);
    let elsewhere = Peer::dial_from(Ipv4Addr::new(127, 0, 0, 2).into(), daemon.rpc).unwrap();
    ping(&mut RpcConn::over(elsewhere, 1));
    // A place that is given back is free.
    drop(conns.pop());
    eventually("a free place", || {
        let mut conn = RpcConn::dial(daemon.rpc, 1);
        let _ = conn.peer.try_write(&rig::rpc::call_bytes(1, "Status.Ping", &json!({})));
        conn.pump(default_deadline(), |received| received.values(0).len() == 2).then_some(())
    });
    conns.iter_mut().for_each(ping);
}

#[test]
fn http_has_a_limit_of_its_own() {
    let daemon = Daemon::start(LIMIT_26);
    let held: Vec<Peer> = (0..26).map(|_| Peer::dial(daemon.http)).collect();
    let response = |path: &str| {
        let mut peer = Peer::dial(daemon.http);
        let _ =
            peer.try_write(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes());
        String::from_utf8(peer.read_to_end()).unwrap()
    };
    eventually("429", || response("/v1/regions").starts_with("HTTP/1.1 429 ").then_some(()));
    // Whoever watches over the machine is answered, and connections that ask nothing do not keep it out.
    let silent: Vec<Peer> = (0..10).map(|_| Peer::dial(daemon.http)).collect();
    for path in ["/v1/status/leader", "/v1/agent/health", "/livez", "/readyz"] {
        assert!(response(path).starts_with("HTTP/1.1 200 "), "{path}");
    }
    drop(silent);
    // The other port is another count.
    open(daemon.rpc, 26);
    drop(held);
    eventually("200", || {
        let mut peer = Peer::dial(daemon.http);
        let _ = peer.try_write(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        String::from_utf8(peer.read_to_end()).unwrap().starts_with("HTTP/1.1 200 ").then_some(())
    });
}

// R1.9
#[test]
#[ignore = "needs IPv6"]
fn ipv4_and_mapped_ipv6_share_one_limit() {
    TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).expect("SKIP: this host has no IPv6");
    let daemon = Setup::new(LIMIT_26).rpc("[::]:0").start();
    let port = daemon.rpc.port();
    let mapped = IpAddr::from(Ipv4Addr::LOCALHOST.to_ipv6_mapped());
    let dial = |address: IpAddr| RpcConn::dial(SocketAddr::new(address, port), 1);
    let mut conns: Vec<RpcConn> = Vec::new();
    for _ in 0..13 {
        conns.extend([dial(Ipv4Addr::LOCALHOST.into()), dial(mapped)]);
    }
    conns.iter_mut().for_each(ping);
    for address in [Ipv4Addr::LOCALHOST.into(), mapped] {
        assert!(is_rejected(Peer::dial(SocketAddr::new(address, port))), "{address}");
    }
    ping(&mut dial(Ipv6Addr::LOCALHOST.into()));
}

// R1.10
#[test]
fn every_kind_of_close_releases_the_connection_slot() {
    let daemon = Daemon::start(LIMIT_26);
    let garbage = [[1].as_slice(), &[0xc1, 0xc1]].concat();
    let unknown_stream = [[5].as_slice(), &msgpack::pack(&json!({ "Method": "Nope.Stream" }))].concat();
    let event_stream = [
        [5].as_slice(),
        &msgpack::pack(&json!({ "Method": "Event.Stream" })),
        &msgpack::pack(&json!({ "Region": "global" })),
    ]
    .concat();
    let bad_frame = [6, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let call = [[1].as_slice(), &rig::rpc::call_bytes(1, "Status.Ping", &json!({}))].concat();
    let ways: [&[u8]; 13] =
        [b"", &[1], &[2], &[3], &[4], &[5], &[6], &[0xff], &garbage, &unknown_stream, &event_stream, &bad_frame, &call];
    for way in ways {
        for number in 0..300 {
            let mut peer = Peer::dial(daemon.rpc);
            let _ = peer.try_write(way);
            match number % 3 {
                0 => peer.abort(),
                1 => drop(peer),
                _ => {
                    // Some are closed by the daemon, and some by us.
                    peer.finish();
                    peer.read_to_end();
                }
            }
        }
    }
    // `unknown` until they say what they speak; none is left of any kind.
    eventually("no connections", || {
        let metrics = daemon.metrics();
        let rpc = ["unknown", "rpc", "raft", "multiplex_v1", "multiplex_v2", "streaming", "tls"];
        (rpc.iter().map(|kind| metrics.labelled("holdfast.connections", kind)).sum::<f64>() == 0.0).then_some(())
    });
    let mut conns = open(daemon.rpc, 26);
    conns.iter_mut().for_each(ping);
    assert!(is_rejected(Peer::dial(daemon.rpc)));
}

// R1.12
#[test]
fn lowering_the_limit_closes_no_connection() {
    let daemon = Daemon::start("");
    let mut conns = open(daemon.rpc, 30);
    let _ = daemon.setup.clone().config(LIMIT_26);
    daemon.reload();
    conns.iter_mut().for_each(ping);
    assert!(is_rejected(Peer::dial(daemon.rpc)));
    // Below it there is room again; and a limit that is lifted is gone.
    let _ = daemon.setup.clone().config("[limits]\nrpc_max_conns_per_client = 0");
    daemon.reload();
    open(daemon.rpc, 120);
    conns.iter_mut().for_each(ping);
}

/// Opens an event stream; false when the connection is closed without an ack.
fn event_stream(conn: &mut RpcConn) -> bool {
    let header = msgpack::pack(&json!({ "Method": "Event.Stream" }));
    let _ = conn.peer.try_write(&header);
    if !conn.pump(default_deadline(), |received| !received.values(0).is_empty()) {
        return false;
    }
    conn.peer.write(&msgpack::pack(&json!({ "Region": "global", "Topics": { "Node": ["*"] } })));
    // Its first message.
    conn.pump(default_deadline(), |received| received.values(0).len() >= 2)
}

// R1.28
#[test]
fn streaming_limit_leaves_connections_for_calls() {
    let daemon = Daemon::start("[limits]\nrpc_max_conns_per_client = 30");
    let mut streams: Vec<RpcConn> = (0..10).map(|_| RpcConn::dial(daemon.rpc, 5)).collect();
    assert!(streams.iter_mut().all(event_stream));
    let mut eleventh = RpcConn::dial(daemon.rpc, 5);
    assert!(!event_stream(&mut eleventh) && eleventh.received.total == 0);
    let line = daemon.log.until("rejecting client for exceeding maximum streaming RPC connections");
    assert!(line.contains(" ERROR ") && line.contains("stream_limit=10"), "{line}");
    open(daemon.rpc, 5);
    // Streams within a session are not counted among them.
    let mut session = RpcConn::dial(daemon.rpc, 6);
    for _ in 0..25 {
        let stream = session.open_kind(5);
        session.send(stream, &msgpack::pack(&json!({ "Method": "Event.Stream" })));
        session.send(stream, &msgpack::pack(&json!({ "Region": "global", "Topics": { "Node": ["*"] } })));
        assert_eq!(session.value(stream), json!({ "Error": "" }));
        assert_eq!(session.value(stream)["Event"]["Data"], "{}");
    }
    // A place that ends is free again.
    drop(streams.pop());
    eventually("a free place", || event_stream(&mut RpcConn::dial(daemon.rpc, 5)).then_some(()));
}

/// The delays that were logged, in order.
fn delays(daemon: &Daemon) -> Vec<String> {
    let lines = daemon.log.lines();
    let refused = lines.iter().filter(|line| line.contains("failed to accept RPC conn"));
    refused.map(|line| line.split("delay=").nth(1).unwrap().trim().to_owned()).collect()
}

/// Leaves the daemon no descriptor.
fn exhaust(daemon: &Daemon) {
    daemon.limit_descriptors(daemon.descriptors() as u64);
}

// R1.5, R1.6, R1.7
#[test]
fn daemon_without_descriptors_backs_off_and_serves_queued_clients() {
    let mut daemon = Daemon::start("");
    // The first thing it does when it leads is to write a signing key.
    let keys = daemon.setup.data_dir().join("keyring");
    let written = |name: std::ffi::OsString| name.to_string_lossy().ends_with(".pk8");
    eventually("a signing key", || {
        let mut files = std::fs::read_dir(&keys).ok()?.map(|entry| entry.unwrap().file_name());
        files.any(written).then_some(())
    });
    eventually("an idle daemon", || {
        let before = daemon.descriptors();
        rig::quiet_for(Duration::from_millis(100));
        (daemon.descriptors() == before).then_some(())
    });
    exhaust(&daemon);
    let calls = rig::rpc::call_bytes(1, "Status.Ping", &json!({}));
    let queued = || -> Vec<RpcConn> {
        (0..10)
            .map(|_| {
                let mut conn = RpcConn::dial(daemon.rpc, 1);
                conn.peer.write(&calls);
                conn
            })
            .collect()
    };
    let mut first = queued();
    eventually("two of the longest delays", || {
        (delays(&daemon).iter().filter(|delay| *delay == "1s").count() >= 2).then_some(())
    });
    let wanted = ["5ms", "10ms", "20ms", "40ms", "80ms", "160ms", "320ms", "640ms", "1s", "1s"];
    assert_eq!(delays(&daemon)[..10], wanted);
    assert!(daemon.log.lines().iter().any(|line| line.contains("ERROR") && line.contains("failed to accept RPC conn")));
    // It does not spin meanwhile.
    let (cpu, from) = (daemon.cpu(), Instant::now());
    rig::quiet_for(Duration::from_secs(1));
    assert!(daemon.cpu() - cpu < from.elapsed() / 2, "{:?}", daemon.cpu() - cpu);
    // Nobody comes any more; those who wait are served.
    daemon.limit_descriptors(1024);
    for conn in &mut first {
        conn.reply(0).ok();
    }
    // After a success the delays begin anew.
    let before = delays(&daemon).len();
    exhaust(&daemon);
    let second = queued();
    eventually("refusals", || (delays(&daemon).len() >= before + 3).then_some(()));
    assert_eq!(delays(&daemon)[before..before + 3], ["5ms", "10ms", "20ms"]);
    // And a stop waits for no delay.
    daemon.signal(Signal::TERM);
    assert_eq!(daemon.exit_within(TIMEOUT).code(), Some(0));
    drop(second);
}

// R1.4: a stop while connections come in.
#[test]
fn a_stop_under_a_load_of_connections_is_silent() {
    let mut daemon = Daemon::start("[limits]\nrpc_max_conns_per_client = 0");
    let address = daemon.rpc;
    let load = std::thread::spawn(move || {
        let mut count = 0;
        loop {
            match std::net::TcpStream::connect(address) {
                Ok(_) => count += 1,
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => return count,
                Err(_) => {}
            }
        }
    });
    daemon.until_metric("holdfast.rpc.reject_conn", 0.0);
    eventually("load", || (daemon.metric("holdfast.rpc.accept_conn") > 200.0).then_some(()));
    daemon.stop();
    assert!(load.join().unwrap() > 200);
    daemon.log.until_end();
    assert_eq!(daemon.log.count("failed to accept"), 0);
    assert_eq!(daemon.log.errors(), Vec::<String>::new());
}
