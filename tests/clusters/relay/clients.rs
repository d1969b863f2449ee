//! Clients behind a relay: whatever becomes of the servers, they see none of it.

use std::fs;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::rig::cluster::load::Work;
use crate::rig::cluster::{Cluster, Fleet, Load, Shape};
use crate::rig::http::request;
use crate::rig::nodes::{Callers, beat, id, session};
use crate::rig::rpc::{call_bytes, call_once};
use crate::rig::{Daemon, HttpClient, Setup, TIMEOUT, eventually, json, msgpack};

/// A relay to all servers of a cluster.
pub fn relay_to(cluster: &Cluster, lines: &str) -> Daemon {
    relay_setup(cluster, lines).start()
}

/// The setup of such a relay, with more lines in its `[relay]` table.
pub fn relay_setup(cluster: &Cluster, lines: &str) -> Setup {
    let servers: Vec<String> = (0..cluster.servers.len()).map(|at| cluster.address(at).to_string()).collect();
    let relay = format!("role = \"relay\"\nname = \"relay\"\n[relay]\nservers = {servers:?}\n{lines}\n");
    Setup::new(&relay)
}

const HEARTBEAT: &str =
    "[heartbeat]\nmin_ttl = \"1s\"\ngrace = \"2s\"\nfailover_ttl = \"5s\"\nmax_per_second = 1000.0\n";

/// What is done to each server in turn.
fn inject_into_each(cluster: &mut Cluster, load: &Load, fault: fn(&mut Cluster, usize)) {
    for at in 0..cluster.servers.len() {
        fault(cluster, at);
        load.until_more(30);
        if cluster.servers[at].is_paused {
            cluster.resume(at);
        } else {
            cluster.run(at);
        }
        cluster.until_ready();
    }
}

// R4.8 to R4.11, R4.14, R4.21, R4.22, R4.41
#[test]
#[ignore = "takes long"]
fn relay_hides_the_loss_of_a_server_from_clients() {
    for (what, fault) in [
        ("stopped", (|cluster, at| _ = cluster.stop(at)) as fn(&mut Cluster, usize)),
        ("killed", |cluster, at| cluster.kill(at)),
        ("standing still", |cluster, at| cluster.pause(at)),
    ] {
        let mut cluster = Cluster::start(Shape::of(3).tables(HEARTBEAT).direct());
        let relay = relay_to(&cluster, "");
        let fleet = Fleet::start(vec![relay.rpc], 10);
        eventually("agents", || (fleet.ready() == 10).then_some(()));
        let addresses = Arc::new(Mutex::new(vec![Some(relay.http)]));
        let load = Load::at(addresses, Work::through(&[0]));
        load.until_more(50);
        inject_into_each(&mut cluster, &load, fault);
        let report = load.finish();
        eprintln!("{}", report.line(what));
        report.assert_sound(Duration::from_secs(8));
        assert_eq!((report.unknown, report.unanswered), (0, 0), "{what}");
        fleet.until_more(20);
        assert_eq!((fleet.moves(), fleet.errors().len()), (0, 0), "{what}: {:?}", fleet.errors());
        fleet.end();
    }
}

#[test]
#[ignore = "takes long"]
fn a_write_through_a_relay_is_refused_after_the_hold_timeout_when_the_majority_is_dead() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let relay = relay_to(&cluster, "");
    let put = || HttpClient::dial(relay.http).request("PUT", "/v1/var/a", &[], br#"{"Items":{"k":"v"}}"#);
    eventually("a write", || (put().status == 200).then_some(()));
    let leader = cluster.until_leader();
    cluster.kill(leader);
    cluster.kill((leader + 1) % 3);
    eventually("no leader", || (relay.http("GET /readyz").status == 503).then_some(()));
    let began = std::time::Instant::now();
    let (refusal, took) = (put().text(), began.elapsed());
    assert!(refusal.ends_with("No cluster leader") && !refusal.contains("unknown"), "{refusal}");
    assert!((Duration::from_secs(5)..Duration::from_secs(9)).contains(&took), "{took:?}");
}

// R4.21
#[test]
fn servers_reach_a_node_behind_a_relay() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let relay = relay_to(&cluster, "");
    let mut node = session(relay.rpc, &id(1));
    // Agents go where they are told to: they are to stay here.
    let servers = call_once(relay.rpc, "Node.UpdateStatus", &beat(&id(1))).ok()["Servers"].clone();
    assert_eq!(
        (servers.as_array().unwrap().len(), &servers[0]["RPCAdvertiseAddr"]),
        (1, &json!(relay.rpc.to_string()))
    );
    // The relay opens all streams to the node, one after another.
    let mut next = 2;
    let mut reach = |cluster: &Cluster, node: &mut _, what: &str| {
        let at: Vec<_> = cluster.running().into_iter().map(|at| cluster.daemon(at).rpc).collect();
        let first = next;
        next += 2 * u32::try_from(at.len()).unwrap();
        eventually("the node's session", || {
            let conns: f64 = cluster.running().iter().map(|at| cluster.daemon(*at).metric("holdfast.node_conns")).sum();
            (conns > 0.0).then_some(())
        });
        Callers::at(at, &id(1)).all_reach(node, first, what);
    };
    reach(&cluster, &mut node, "first");
    for at in 0..3 {
        cluster.kill(at);
        cluster.until_leader();
        reach(&cluster, &mut node, "after a server was killed");
        cluster.run(at);
        cluster.until_ready();
    }
    drop(node);
    for at in 0..3 {
        cluster.daemon(at).until_metric("holdfast.node_conns", 0.0);
    }
}

/// A process that no test has started itself, ended with it.
struct Successor(Pid);

impl Drop for Successor {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

/// Has the process of a relay replaced, and gives the new one.
fn replaced(relay: &Daemon, process: Pid, nth: usize) -> Successor {
    kill_process(process, Signal::USR2).unwrap();
    let text = "the new process is ready, this one ends: successor=";
    let line = relay.log.until_count(text, nth);
    let pid = line.rsplit('=').next().unwrap().trim().parse().unwrap();
    Successor(Pid::from_raw(pid).unwrap())
}

// R4.49
#[test]
fn relay_upgrade_refuses_no_connection() {
    let cluster = Cluster::start(Shape::of(1).direct());
    cluster.until_ready();
    let file = cluster.daemon(0).setup.folder().join("relay.sock");
    let mut relay = relay_to(&cluster, &format!("[listen]\nunix = {file:?}"));
    let ends = Arc::new(AtomicBool::new(false));
    let (http, until) = (relay.http, Arc::clone(&ends));
    let visitors = thread::spawn(move || {
        let mut visits = 0;
        while !until.load(Ordering::Relaxed) {
            assert_eq!(HttpClient::dial(http).get("/v1/status/leader").status, 200);
            visits += 1;
        }
        visits
    });
    // One whose configuration is wrong does not serve.
    let right = fs::read_to_string(relay.setup.config_file()).unwrap();
    fs::write(relay.setup.config_file(), "role = \"relai\"").unwrap();
    relay.signal(Signal::USR2);
    relay.log.until("the new process did not become ready, this one continues: it ended at once: exit status: 1");
    fs::write(relay.setup.config_file(), right).unwrap();

    let first = replaced(&relay, Pid::from_child(&relay.child), 1);
    assert_eq!(relay.exit().code(), Some(0));
    let second = replaced(&relay, first.0, 2);
    relay.log.until_count("stopped: status=0", 2);
    ends.store(true, Ordering::Relaxed);
    assert!(visitors.join().unwrap() > 10);
    // All sockets went along.
    call_once(relay.rpc, "Status.Ping", &json!({})).ok();
    assert!(by_file(&file, HTTP_PING).starts_with(b"HTTP/1.1 200 OK\r\n"));
    drop(second);
}

const HTTP_PING: &[u8] = b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

/// What comes back from a socket that is a file, up to its end.
fn by_file(file: &Path, bytes: &[u8]) -> Vec<u8> {
    let mut stream = UnixStream::connect(file).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    response
}

#[test]
fn local_programs_reach_a_relay_by_a_file_with_either_protocol() {
    let cluster = Cluster::start(Shape::of(1).direct());
    cluster.until_ready();
    let file = cluster.daemon(0).setup.folder().join("relay.sock");
    let setup = relay_setup(&cluster, &format!("[listen]\nunix = {file:?}"));
    // What a process that was killed has left there is in nobody's way.
    for _ in 0..2 {
        let mut relay = setup.start();
        assert!(by_file(&file, HTTP_PING).starts_with(b"HTTP/1.1 200 OK\r\n"));
        let call = call_bytes(9, "Status.Leader", &json!({ "Region": "global" }));
        let response = by_file(&file, &[&[1], &call[..]].concat());
        let (head, len) = msgpack::unpack(&response).unwrap();
        assert_eq!((&head["Seq"], &head["Error"]), (&json!(9), &json!("")));
        assert_eq!(msgpack::unpack(&response[len..]).unwrap().0, cluster.address(0).to_string());
        // Where somebody listens nobody else can.
        let mut other = setup.spawn();
        assert_eq!(other.exit().code(), Some(2));
        other.log.until("listen.unix = ");
        relay.child.kill().unwrap();
        relay.exit();
    }
}

// R4.50
#[test]
fn operator_lists_and_moves_a_relays_traffic() {
    let cluster = Cluster::start(Shape::of(3).direct());
    cluster.until_ready();
    let mut relay = relay_to(&cluster, "");
    let node = session(relay.rpc, &id(1));
    let mut events = HttpClient::dial(relay.http);
    events.peer.write(&request("GET", "/v1/event/stream?topic=Node", &[], b""));
    assert_eq!(events.head().status, 200);
    let listed = || relay.holdfast(&["operator", "relay", "--json"]).json();
    let place = || {
        eventually("one stream and one node", || {
            let listed = listed();
            assert_eq!(listed["servers"].as_array().unwrap().len(), 3);
            let at = listed["servers"].as_array().unwrap().iter().find(|server| server["nodes"] == 1)?;
            let stream = listed["streams"].as_array().unwrap().first()?.clone();
            (stream["server"] != "").then(|| (at["address"].clone(), stream["server"].clone()))
        })
    };
    // It is asked for nothing that it was not told, and leaves each server in turn.
    for _ in 0..3 {
        let (node_at, stream_at) = place();
        for left in [&node_at, &stream_at] {
            relay.holdfast(&["operator", "relay", "move", left.as_str().unwrap()]).ok();
            eventually("both to leave", || {
                let (node_now, stream_now) = place();
                (node_now != *left && stream_now != *left).then_some(())
            });
        }
    }
    call_once(relay.rpc, "Node.UpdateStatus", &beat(&id(1))).ok();
    while !events.document().unwrap().to_string().contains("\"ready\"") {}
    assert!(relay.metric("holdfast.conn_migration.success") >= 3.0);
    assert_eq!(relay.metric("holdfast.conn_migration.error_fatal"), 0.0);
    // What is about the servers is theirs to answer.
    assert_eq!(relay.holdfast(&["server", "members", "--json"]).json().as_array().unwrap().len(), 3);
    drop((node, events));
    relay.holdfast(&["operator", "drain"]).ok();
    assert_eq!(relay.exit().code(), Some(0));
}

// R4.18, R4.19: what cannot move ends with an error, or stays until it is done.
#[test]
fn snapshots_and_logs_pass_through_a_relay() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let leader = cluster.until_leader();
    cluster.put(leader, "kept", 1).unwrap();
    let relay = relay_to(&cluster, "");
    let file = relay.setup.folder().join("x.snap");
    let file = file.to_str().unwrap();
    relay.holdfast(&["operator", "snapshot", "save", file]).ok();
    cluster.put(leader, "kept", 2).unwrap();
    relay.holdfast(&["operator", "snapshot", "restore", file]).ok();
    (0..3).for_each(|at| cluster.until_held(at, "kept", 1));

    let mut monitor = HttpClient::dial(relay.http);
    let target = format!("/v1/agent/monitor?log_level=info&plain=true&server_id={}", cluster.servers[leader].name);
    monitor.peer.write(&request("GET", &target, &[], b""));
    assert_eq!(monitor.head().status, 200);
    cluster.daemon(leader).reload();
    while !monitor.line().unwrap().contains("configuration reloaded") {}

    // Half of a snapshot, and its server is gone: nothing is restored, and whoever sent it hears of it.
    let saved = fs::read(file).unwrap();
    let mut upload = HttpClient::dial(relay.http);
    let head = format!("Content-Length: {}", saved.len());
    upload.peer.write(&request("PUT", "/v1/operator/snapshot", &[&head, "Expect: 100-continue"], b""));
    assert_eq!(upload.head().status, 100);
    upload.peer.write(&saved[..saved.len() / 2]);
    cluster.kill(leader);
    // The log ends with it too.
    monitor.rest();
    let _ = upload.peer.try_write(&saved[saved.len() / 2..]);
    let response = upload.response();
    assert!(response.status >= 500, "{}: {}", response.status, response.text());
    cluster.until_leader();
    relay.holdfast(&["operator", "snapshot", "restore", file]).ok();
}

// R4.48
#[test]
fn without_migration_a_stream_ends_with_its_server() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    cluster.until_ready();
    let relay = relay_to(&cluster, "migrate = false");
    let mut events = HttpClient::dial(relay.http);
    events.peer.write(&request("GET", "/v1/event/stream?topic=Node", &[], b""));
    assert_eq!(events.head().status, 200);
    let listed = relay.holdfast(&["operator", "relay", "--json"]).json();
    let at = (0..3).find(|at| listed["streams"][0]["server"] == cluster.address(*at).to_string()).unwrap();
    cluster.kill(at);
    events.rest();
    assert_eq!(relay.metric("holdfast.conn_migration.attempted"), 0.0);
    // Who asks anew is served by another.
    cluster.until_leader();
    cluster.put(cluster.running()[0], "served", 1).unwrap();
    assert_eq!(HttpClient::dial(relay.http).get("/v1/var/served").status, 200);
}
