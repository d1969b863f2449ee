//! Whatever a client behind a relay is doing, and however its server ends: it gets the bytes that it would have got from
//! a server that lives for ever. Each client compares every answer itself.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::relay::clients::{relay_setup, relay_to};
use crate::rig::cluster::{Cluster, Rule, Shape};
use crate::rig::http::request;
use crate::rig::nodes::{id, registration};
use crate::rig::rpc::call_bytes;
use crate::rig::{Daemon, HttpClient, RpcConn, Value, eventually, json, msgpack};

use std::net::SocketAddr;
use std::sync::Arc;

/// What a client knows of the others.
struct World {
    rpc: SocketAddr,
    http: SocketAddr,
    ends: AtomicBool,
    /// The last number that was written to the node whose events are listened to, and to the variable that is waited for.
    published: AtomicU64,
}

impl World {
    fn goes_on(&self) -> bool {
        !self.ends.load(Ordering::Relaxed)
    }
}

/// A client: its name, and what it does until the world ends. It counts its answers.
type Client = (&'static str, fn(&World, &AtomicU64));

const CLIENTS: [Client; 12] = [
    ("reads, one stream", |world, count| read_again_and_again(world, count, 1, 1)),
    ("reads, yamux", |world, count| read_again_and_again(world, count, 6, 1)),
    ("five reads at once", |world, count| read_again_and_again(world, count, 6, 5)),
    ("reads, HTTP kept", read_by_http),
    ("writes, one stream", |world, count| write_again_and_again(world, count, 1)),
    ("writes, yamux", |world, count| write_again_and_again(world, count, 6)),
    ("writes that are told", publish),
    ("parked queries, yamux", wait_by_rpc),
    ("parked queries, HTTP", wait_by_http),
    ("events, one stream", |world, count| listen_by_rpc(world, count, 5)),
    ("events, yamux", |world, count| listen_by_rpc(world, count, 6)),
    ("events, HTTP", listen_by_http),
];

/// The bytes of the next answer on a stream, which begin there.
fn answer_bytes(conn: &mut RpcConn, stream: u32, from: &mut usize) -> Vec<u8> {
    let mut found = None;
    conn.until("an answer", |received| {
        let bytes: &[u8] = received.streams.get(&stream).map_or(&[], |state| &state.bytes[*from..]);
        found = msgpack::unpack(bytes)
            .and_then(|(_, head)| Some(head + msgpack::unpack(&bytes[head..])?.1))
            .map(|len| bytes[..len].to_vec());
        found.is_some()
    });
    let found = found.unwrap();
    *from += found.len();
    found
}

// R4.9, R4.10, R4.20
fn read_again_and_again(world: &World, count: &AtomicU64, first: u8, at_once: usize) {
    let mut conn = RpcConn::dial(world.rpc, first);
    let stream = conn.open();
    // Always with the same number, so that every byte is the same.
    let call = call_bytes(7, "Namespace.ListNamespaces", &json!({ "Region": "global" }));
    let mut from = 0;
    let mut wanted = Vec::new();
    while world.goes_on() {
        conn.send(stream, &call.repeat(at_once));
        for _ in 0..at_once {
            let got = answer_bytes(&mut conn, stream, &mut from);
            if wanted.is_empty() {
                wanted.clone_from(&got);
                assert!(String::from_utf8_lossy(&got).contains("default"));
            }
            assert!(got == wanted, "{:?} in the place of {:?}", msgpack::unpack(&got), msgpack::unpack(&wanted));
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

// R4.22
fn read_by_http(world: &World, count: &AtomicU64) {
    let mut client = HttpClient::dial(world.http);
    let mut wanted = None;
    while world.goes_on() {
        let response = client.get("/v1/namespaces");
        let got = (response.status, response.header("x-nomad-index").map(str::to_owned), response.body);
        assert_eq!((got.0, &got), (200, &*wanted.get_or_insert_with(|| got.clone())));
        count.fetch_add(1, Ordering::Relaxed);
    }
}

// R4.11: one that is made twice is a conflict with itself.
fn write_again_and_again(world: &World, count: &AtomicU64, first: u8) {
    let mut conn = RpcConn::dial(world.rpc, first);
    let stream = conn.open();
    let mut index = Value::from(0);
    while world.goes_on() {
        let var = json!({
            "Namespace": "default", "Path": format!("matrix/{first}"), "ModifyIndex": index,
            "Items": { "n": count.load(Ordering::Relaxed).to_string() },
        });
        let reply = conn.call(stream, "Variables.Apply", &json!({ "Region": "global", "Op": "cas", "Var": var })).ok();
        assert_eq!(reply["Result"], "ok", "{reply}");
        index = reply["Output"]["ModifyIndex"].clone();
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// What others listen to.
fn publish(world: &World, count: &AtomicU64) {
    let mut conn = RpcConn::dial(world.rpc, 6);
    let stream = conn.open();
    let mut is_last = false;
    while !is_last {
        // Listeners notice the end only when an event arrives, so one more follows it.
        is_last = !world.goes_on();
        let number = world.published.load(Ordering::Relaxed) + 1;
        let mut node = registration(&id(1));
        node["Node"]["Attributes"]["n"] = number.to_string().into();
        conn.call(stream, "Node.Register", &node).ok();
        let var = json!({ "Namespace": "default", "Path": "matrix/told", "Items": { "n": number.to_string() } });
        conn.call(stream, "Variables.Apply", &json!({ "Region": "global", "Op": "set", "Var": var })).ok();
        world.published.store(number, Ordering::Relaxed);
        count.fetch_add(1, Ordering::Relaxed);
        crate::rig::quiet_for(Duration::from_millis(20));
    }
}

/// Notes a number that a query was answered with: it never goes back, and the last one is seen.
fn is_last(world: &World, count: &AtomicU64, seen: &mut u64, number: &Value) -> bool {
    let number = number.as_str().map_or(0, |number| number.parse().unwrap());
    assert!(number >= *seen, "{number} after {seen}");
    *seen = number;
    count.fetch_add(1, Ordering::Relaxed);
    !world.goes_on() && number >= world.published.load(Ordering::Relaxed)
}

// R4.14
fn wait_by_rpc(world: &World, count: &AtomicU64) {
    let mut conn = RpcConn::dial(world.rpc, 6);
    let (stream, mut seen, mut index) = (conn.open(), 0, Value::from(0));
    loop {
        let query = json!({
            "Region": "global", "Namespace": "default", "Path": "matrix/told", "MinQueryIndex": index,
            "MaxQueryTime": 2_000_000_000_u64,
        });
        let reply = conn.call(stream, "Variables.Read", &query).ok();
        assert!(reply["Index"].as_u64() >= index.as_u64(), "{reply} after {index}");
        index = reply["Index"].clone();
        if is_last(world, count, &mut seen, &reply["Data"]["Items"]["n"]) {
            return;
        }
    }
}

// R4.14, R4.22
fn wait_by_http(world: &World, count: &AtomicU64) {
    let (mut client, mut seen, mut index) = (HttpClient::dial(world.http), 0, "0".to_owned());
    loop {
        let response = client.get(&format!("/v1/var/matrix/told?wait=2s&index={index}"));
        assert!(matches!(response.status, 200 | 404), "{}: {}", response.status, response.text());
        response.header("x-nomad-index").unwrap().clone_into(&mut index);
        let var = if response.status == 200 { response.json() } else { Value::Null };
        if is_last(world, count, &mut seen, &var["Items"]["n"]) {
            return;
        }
    }
}

/// Notes an event: each number comes once and in its turn. True for the last one.
fn is_last_event(world: &World, count: &AtomicU64, seen: &mut Option<u64>, document: &Value) -> bool {
    for event in document["Events"].as_array().unwrap() {
        let number = event["Payload"]["Node"]["Attributes"]["n"].as_str().map(|number| number.parse::<u64>().unwrap());
        // The servers' own events of the node have the same number again.
        if event["Type"] != "NodeRegistration" {
            continue;
        }
        let number = number.unwrap();
        assert!(seen.is_none_or(|seen| number == seen + 1), "{number} after {seen:?}");
        *seen = Some(number);
        count.fetch_add(1, Ordering::Relaxed);
    }
    !world.goes_on() && seen.is_some_and(|seen| seen >= world.published.load(Ordering::Relaxed))
}

// R4.17
fn listen_by_rpc(world: &World, count: &AtomicU64, first: u8) {
    let mut conn = RpcConn::dial(world.rpc, first);
    let (stream, mut seen) = (conn.open_kind(5), None);
    conn.send(stream, &msgpack::pack(&json!({ "Method": "Event.Stream" })));
    conn.send(stream, &msgpack::pack(&json!({ "Region": "global", "Topics": { "Node": ["*"] }, "Index": 0 })));
    assert_eq!(conn.value(stream), json!({ "Error": "" }));
    loop {
        let message = conn.value(stream);
        let text = message["Event"]["Data"].as_str().unwrap_or_else(|| panic!("{message}"));
        if text != "{}" && is_last_event(world, count, &mut seen, &serde_json::from_str(text).unwrap()) {
            return;
        }
    }
}

// R4.17
fn listen_by_http(world: &World, count: &AtomicU64) {
    let (mut client, mut seen) = (HttpClient::dial(world.http), None);
    client.peer.write(&request("GET", "/v1/event/stream?topic=Node", &[], b""));
    assert_eq!(client.head().status, 200);
    while !is_last_event(world, count, &mut seen, &client.document().unwrap()) {}
}

/// Clients of every kind at work behind one relay.
struct Clients {
    world: Arc<World>,
    threads: Vec<(&'static str, Arc<AtomicU64>, JoinHandle<()>)>,
}

impl Clients {
    fn start(relay: &Daemon) -> Clients {
        let world =
            World { rpc: relay.rpc, http: relay.http, ends: AtomicBool::new(false), published: AtomicU64::new(0) };
        let world = Arc::new(world);
        let begin = |(name, run): Client| {
            let (world, count) = (Arc::clone(&world), Arc::new(AtomicU64::new(0)));
            let counted = Arc::clone(&count);
            (name, count, thread::Builder::new().name(name.to_owned()).spawn(move || run(&world, &counted)).unwrap())
        };
        Clients { threads: CLIENTS.map(begin).into(), world }
    }

    /// Waits until each has got so many more answers.
    fn until_more(&self, more: u64) {
        let before: Vec<u64> = self.threads.iter().map(|(_, count, _)| count.load(Ordering::Relaxed)).collect();
        for ((name, count, thread), before) in self.threads.iter().zip(before) {
            eventually(name, || {
                assert!(!thread.is_finished(), "{name}: has ended");
                (count.load(Ordering::Relaxed) >= before + more).then_some(())
            });
        }
    }

    /// Ends them, and gives a line with what each got.
    fn finish(self) -> String {
        self.world.ends.store(true, Ordering::Relaxed);
        let ended = self.threads.into_iter().map(|(name, count, thread)| {
            thread.join().unwrap_or_else(|_| panic!("{name}"));
            format!("{name} {}", count.load(Ordering::Relaxed))
        });
        ended.collect::<Vec<_>>().join(", ")
    }
}

/// Injects a fault into the leader and then into a follower, while clients of every kind go on.
fn all_go_on(what: &str, fault: fn(&mut Cluster, usize), heal: fn(&mut Cluster, usize)) {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let leader = cluster.until_leader();
    cluster.put(leader, "before", 1).unwrap();
    let relay = relay_to(&cluster, "");
    // These ask nothing before it is over.
    let mut idle = [1, 6].map(|first| RpcConn::dial(relay.rpc, first));
    let clients = Clients::start(&relay);
    clients.until_more(5);
    for leads in [true, false] {
        let leader = cluster.until_leader();
        let at = if leads { leader } else { cluster.running_but(leader)[0] };
        fault(&mut cluster, at);
        clients.until_more(5);
        heal(&mut cluster, at);
        cluster.until_ready();
        clients.until_more(5);
    }
    // R4.8
    for conn in &mut idle {
        let stream = conn.open();
        conn.call(stream, "Namespace.ListNamespaces", &json!({ "Region": "global" })).ok();
    }
    eprintln!("{what}: {}", clients.finish());
}

#[test]
fn relay_clients_continue_when_a_server_is_stopped() {
    all_go_on("stopped", |cluster, at| _ = cluster.stop(at), Cluster::run);
}

#[test]
fn relay_clients_continue_when_the_leader_changes() {
    let depose = |cluster: &mut Cluster, at: usize| {
        let next = cluster.running_but(cluster.until_leader())[0];
        let id = cluster.id_of(at, next);
        eventually("the hand-over", || {
            cluster.daemon(at).holdfast(&["operator", "raft", "transfer-leadership", &id]);
            (cluster.until_leader() == next).then_some(())
        });
    };
    all_go_on("deposed", depose, |_, _| {});
}

#[test]
fn relay_clients_continue_when_a_server_is_killed() {
    all_go_on("killed", Cluster::kill, Cluster::run);
}

#[test]
fn relay_clients_continue_when_a_server_is_paused() {
    all_go_on("standing still", Cluster::pause, Cluster::resume);
}

/// The number by which the cluster's proxies know the relay.
const RELAY: usize = 99;

// R4.17
#[test]
#[ignore = "takes long"]
fn relay_clients_continue_when_move_targets_close_stall_or_lag() {
    let cluster = Cluster::three();
    let old = cluster.until_leader();
    let mut relay = relay_setup(&cluster, "transfer_timeout = \"5s\"").spawn();
    cluster.net.runs(relay.child.id(), RELAY);
    relay.take_ports();
    eventually("a ready relay", || (HttpClient::dial(relay.http).get("/v1/namespaces").status == 200).then_some(()));
    let clients = Clients::start(&relay);
    clients.until_more(2);
    // The relay refuses a move while it takes all targets for dead.
    let leave = |at: usize| {
        let ran = relay.holdfast(&["operator", "relay", "move", &cluster.address(at).to_string()]);
        (!ran.err.contains("nothing was moved: no server but")).then(|| ran.ok())
    };
    let streams_at = |at: usize| {
        let listed = relay.holdfast(&["operator", "relay", "--json"]).json();
        let streams = listed["streams"].as_array().unwrap().iter();
        streams.filter(|stream| stream["server"] == cluster.address(at).to_string()).count()
    };
    let targets = cluster.running_but(old);
    let (closing, other) = (targets[0], targets[1]);
    cluster.net.rule(RELAY, closing, Rule::Cut);
    eventually("all streams at one server", || {
        leave(other);
        (streams_at(old) == 3).then_some(())
    });

    // The move has to begin before the relay notices the stall.
    let (dials, began) = eventually("a move to a stalled server", || {
        cluster.net.rule(RELAY, other, Rule::Pass);
        let alive =
            || HttpClient::dial(relay.http).get("/v1/agent/self").json()["stats"]["relay"]["alive_servers"].clone();
        eventually("two servers that answer", || (alive() != "1").then_some(()));
        let before = (relay.metric("holdfast.pool.dial"), Instant::now());
        cluster.net.rule(RELAY, other, Rule::Hold { there: true, back: true });
        leave(old).map(|_| before)
    });
    clients.until_more(2);
    relay.log.until("given up, the stream stays");
    clients.until_more(2);
    assert_eq!(streams_at(old), 3);
    let dials = relay.metric("holdfast.pool.dial") - dials;
    assert!(dials < 20.0 + 5.0 * began.elapsed().as_secs_f64(), "{dials} dials");

    // The only server that can take over gets each entry later than the clients do.
    cluster.net.rule(old, other, Rule::Slow(Duration::from_millis(100)));
    cluster.net.rule(RELAY, other, Rule::Pass);
    eventually("the move", || {
        leave(old);
        (streams_at(other) == 3).then_some(())
    });
    clients.until_more(5);
    assert_eq!(relay.metric("holdfast.conn_migration.error_fatal"), 0.0);
    eprintln!("failing targets: {}", clients.finish());
}
