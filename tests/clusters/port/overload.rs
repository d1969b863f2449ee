//! More than a server can take: it says so to whoever asks for too much, and goes on for all others (R6.7, R6.8, R6.9,
//! R8.17, R8.23).

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::rig::cluster::{Caller, Cluster, Shape, SmallDisk};
use crate::rig::nodes::{SECRET, beat, id, registration, session};
use crate::rig::peer::Read1;
use crate::rig::rpc::call_once;
use crate::rig::{self, Daemon, HttpClient, Peer, RpcConn, Value, default_deadline, eventually, json, own_address};

/// An index that no state reaches.
const FAR: u64 = 1 << 40;
/// Far above what any answer here takes, and far below what a thread that waits would.
const AT_ONCE: Duration = Duration::from_secs(5);

const NO_LIMITS: &str = "[limits]\nrpc_max_conns_per_client = 0\nhttp_max_conns_per_client = 0\n";

/// A session with so many streams on which this was asked, and no answer is there.
fn send_requests(rpc: SocketAddr, count: u32, method: &str, body: &Value) -> (RpcConn, Vec<u32>) {
    let mut conn = RpcConn::dial(rpc, 6);
    let mut streams = Vec::new();
    for number in 0..count {
        let stream = conn.open();
        conn.request(stream, method, body);
        streams.push(stream);
        // Never more than a backlog of streams that were not taken.
        if number % 128 == 127 {
            conn.ping(number);
        }
    }
    (conn, streams)
}

/// Calls that need nobody are answered at once, on a connection that is there and on new ones.
#[track_caller]
fn answers_at_once(rpc: SocketAddr, conn: &mut RpcConn, stream: u32) {
    for _ in 0..50 {
        let from = Instant::now();
        conn.call(stream, "Status.Ping", &json!({})).ok();
        call_once(rpc, "Status.Ping", &json!({})).ok();
        assert!(from.elapsed() < AT_ONCE, "{:?}", from.elapsed());
    }
}

// R6.7: nothing of this waits on a thread, of which there are two.
#[test]
fn waiting_calls_occupy_no_handler_thread() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let west = silent.local_addr().unwrap();
    let config =
        format!("[rpc]\nhold_timeout = \"60s\"\nhandler_threads = 2\n[regions]\nwest = [\"{west}\"]\n{NO_LIMITS}");
    let daemon = Daemon::without_quorum(&config);
    let mut pinging = RpcConn::dial(daemon.rpc, 6);
    let ping = pinging.open();
    answers_at_once(daemon.rpc, &mut pinging, ping);
    let threads = daemon.threads();

    let parks = json!({ "Region": "global", "AllowStale": true, "MinQueryIndex": FAR });
    let mut parked: Vec<_> = (0..4).map(|_| send_requests(daemon.rpc, 2_500, "Node.List", &parks)).collect();
    daemon.until_metric("holdfast.parked", 10_000.0);
    let (holding, held) = send_requests(daemon.rpc, 500, "Node.List", &json!({ "Region": "global" }));
    daemon.until_metric("holdfast.held", 500.0);
    let (far, forwarded) = send_requests(daemon.rpc, 100, "Node.List", &json!({ "Region": "west" }));
    daemon.until_metric("holdfast.forwarded", 100.0);
    let (_taken, _) = silent.accept().unwrap();

    answers_at_once(daemon.rpc, &mut pinging, ping);
    let stale = json!({ "Region": "global", "AllowStale": true });
    for _ in 0..20 {
        let from = Instant::now();
        assert_eq!(pinging.call(ping, "Node.List", &stale).ok()["Nodes"], json!([]), "handlers are free");
        assert!(from.elapsed() < AT_ONCE, "{:?}", from.elapsed());
    }
    assert!(daemon.threads() <= threads, "{} threads, {threads} before", daemon.threads());
    // Nothing came of what waits.
    for (conn, streams) in parked.iter_mut().chain([&mut (holding, held), &mut (far, forwarded)]) {
        conn.ping(u32::MAX);
        assert!(streams.iter().all(|stream| !conn.has_item(*stream)));
    }
}

// R6.9: the queue of the handlers. What is over it is refused by itself, and the rest is answered.
#[test]
#[ignore = "takes long"]
fn calls_over_the_handler_queue_limit_are_refused() {
    let daemon = Daemon::start(&format!("[rpc]\nhandler_threads = 1\n{NO_LIMITS}"));
    let mut writer = RpcConn::dial(daemon.rpc, 6);
    let writing = writer.open();
    for number in 0..40 {
        writer.call(writing, "Node.Register", &registration(&id(number))).ok();
    }
    let mut pinging = RpcConn::dial(daemon.rpc, 6);
    let ping = pinging.open();
    // Much to look at, and nothing to answer.
    let never = r#"Name contains "never" and Datacenter matches "^d.+1x$" and Status != "ready""#;
    let search = json!({ "Region": "global", "Filter": never });
    let mut conns: Vec<(RpcConn, Vec<u32>)> = (0..8)
        .map(|_| {
            let mut conn = RpcConn::dial(daemon.rpc, 6);
            let streams: Vec<u32> = (0..1_000)
                .map(|number| {
                    let stream = conn.open();
                    if number % 128 == 127 {
                        conn.ping(number);
                    }
                    stream
                })
                .collect();
            (conn, streams)
        })
        .collect();
    for (conn, streams) in &mut conns {
        for stream in streams {
            conn.request(*stream, "Node.List", &search);
        }
    }
    answers_at_once(daemon.rpc, &mut pinging, ping);
    // All connections are read at once: one that leaves the server's pings unanswered is closed.
    let texts: Mutex<BTreeMap<String, usize>> = Mutex::default();
    thread::scope(|scope| {
        for (conn, streams) in &mut conns {
            scope.spawn(|| {
                for error in streams.iter().map(|stream| conn.reply(*stream).error) {
                    *texts.lock().unwrap().entry(error).or_default() += 1;
                }
            });
        }
    });
    let mut texts = texts.into_inner().unwrap();
    let refused = texts.remove("server is overloaded: too many requests wait for a handler").unwrap_or(0);
    let served = texts.remove("").unwrap_or(0);
    assert!(texts.is_empty(), "{texts:?}");
    assert!(refused > 0 && served >= 4096, "{served} served, {refused} refused");
    assert_eq!(daemon.metric("holdfast.handler.overload"), refused as f64);
    // It is over.
    assert_eq!(pinging.call(ping, "Node.List", &search).ok()["Nodes"], json!([]));
}

// R6.9: links of servers that say nothing have a number and a time; a frame has a length.
#[test]
fn unidentified_raft_links_are_limited_in_count_size_and_time() {
    let daemon = Daemon::start(NO_LIMITS);
    let mut links: Vec<Peer> = (0..160).map(|_| Peer::dial(daemon.rpc)).collect();
    links.iter_mut().for_each(|link| link.write(&[2]));
    let raft = || daemon.metrics().labelled("holdfast.connections", "raft");
    eventually("the most links that there may be", || (raft() == 128.0).then_some(()));
    call_once(daemon.rpc, "Status.Ping", &json!({})).ok();
    // 300 KiB before it has said who it is; no byte of them is waited for.
    drop(links.split_off(64));
    eventually("room", || (raft() <= 64.0).then_some(()));
    let mut loud = Peer::dial(daemon.rpc);
    loud.write(&[&[2][..], &(300u32 << 10).to_be_bytes()].concat());
    assert!(matches!(loud.read(default_deadline()), Read1::End(_)));
    let line = daemon.log.until("frame before the hello is too large");
    assert!(line.contains("127.0.0.1:"), "{line}");
    // Who never says who it is, is let go.
    links.iter_mut().for_each(|link| assert!(matches!(link.read(default_deadline()), Read1::End(_))));
    eventually("the end of all", || (raft() == 0.0).then_some(()));
}

// R1.64: news of one region costs no work for all others, and a hello does not name them all.
#[test]
fn servers_that_know_very_many_regions_bootstrap_a_cluster() {
    let address = own_address();
    let regions: String = (0..10_000).map(|nth| format!("region-{nth} = [\"{address}\"]\n")).collect();
    let cluster = Cluster::start(Shape::of(3).tables(&format!("[regions]\n{regions}")));
    let known = call_once(cluster.daemon(0).rpc, "Region.List", &json!({})).ok();
    assert_eq!(known.as_array().map(Vec::len), Some(10_001));
}

/// Each with one write of 700 KiB under way: together nearly twice of what may wait to be agreed on.
const FLOODERS: u64 = 160;

/// What a flood of large writes came to.
#[derive(Default)]
struct Flood {
    ends: AtomicBool,
    done: AtomicU64,
    refused: Mutex<BTreeMap<String, u64>>,
}

/// Registers a large node again and again without a pause.
fn flood(rpc: SocketAddr, number: u64, flood: &Flood) {
    let large = "x".repeat(700 << 10);
    let mut conn = RpcConn::dial(rpc, 1);
    let mut turn = 0u64;
    while !flood.ends.load(Ordering::Relaxed) {
        turn += 1;
        let id = id(1_000_000 + number);
        let node = json!({
            "ID": id, "SecretID": SECRET, "Datacenter": "dc1", "Name": id, "Status": "ready",
            "Attributes": { "nomad.version": "2.0.5", "large": large, "turn": turn.to_string() },
        });
        let reply = conn.call(0, "Node.Register", &json!({ "Region": "global", "Node": node }));
        if reply.error.is_empty() {
            flood.done.fetch_add(1, Ordering::Relaxed);
        } else {
            *flood.refused.lock().unwrap().entry(reply.error).or_default() += 1;
        }
    }
}

// R8.23: far more is written than the log takes. Nobody is elected, nodes are heard, and refusals say why.
// The leader copies and applies entries between two messages to a follower. With a tenth of a core, that can outlast
// the election timeout, so `tests/run all` runs this test alone.
#[test]
#[ignore = "needs an idle machine"]
fn a_flood_of_writes_costs_neither_the_leader_nor_a_heartbeat() {
    // The first line extends the rig's `[limits]`. The machine's own memory must not decide the outcome: below about
    // 21 GiB, the budget admits fewer of one client's writes than may wait for the log.
    let tables = "memory = \"64GiB\"\n[heartbeat]\nmin_ttl = \"2s\"\ngrace = \"4s\"\nmax_per_second = 1000.0\n";
    // Proxies are threads of this process, so the servers' heartbeats would compete with the flooders for the processor.
    let cluster = Cluster::start(Shape::of(3).tables(tables).direct());
    let leader = cluster.until_leader();
    let follower = cluster.running_but(leader)[0];
    let term = || cluster.daemon(leader).metric("holdfast.raft.term");
    let before = term();
    let (mut node, all) = (session(cluster.daemon(follower).rpc, &id(1)), Flood::default());
    let stream = node.open();
    node.call(stream, "Node.UpdateStatus", &beat(&id(1))).ok();
    let mut slowest = Duration::ZERO;
    thread::scope(|scope| {
        let (rpc, all) = (cluster.daemon(leader).rpc, &all);
        let flooders: Vec<_> = (0..FLOODERS).map(|number| scope.spawn(move || flood(rpc, number, all))).collect();
        let until = Instant::now() + Duration::from_secs(4);
        // The node keeps beating until the last write is answered, which may take longer than its TTL.
        while !flooders.iter().all(|flooder| flooder.is_finished()) {
            if Instant::now() >= until && all.done.load(Ordering::Relaxed) >= 60 {
                all.ends.store(true, Ordering::Relaxed);
            }
            let from = Instant::now();
            node.call(stream, "Node.UpdateStatus", &beat(&id(1))).ok();
            slowest = slowest.max(from.elapsed());
            rig::quiet_for(Duration::from_millis(100));
            assert!(Instant::now() < until + rig::TIMEOUT);
        }
    });
    let refused = all.refused.into_inner().unwrap();
    eprintln!("{} done, refused {refused:?}, slowest heartbeat {slowest:?}", all.done.load(Ordering::Relaxed));
    eprintln!("the leader's threads got {:.2} of a core while ready to run", cluster.daemon(leader).cpu_share());
    assert_eq!((term(), cluster.until_leader()), (before, leader), "an election");
    assert!(!refused.is_empty(), "more is written than may wait");
    for text in refused.keys() {
        assert!(text.starts_with("the writes that wait to be agreed on are over "), "{text}");
    }
    let seen = call_once(cluster.daemon(leader).rpc, "Node.GetNode", &json!({ "Region": "global", "NodeID": id(1) }));
    assert_eq!(seen.ok()["Node"]["Status"], "ready");
    cluster.put(follower, "after/flood", 1).unwrap();
}

const MIB: u64 = 1 << 20;

/// Three servers, each with a disk of its own, on which 16 MiB must be free.
fn on_small_disks() -> (Cluster, Vec<SmallDisk>) {
    let mut cluster = Cluster::prepare(Shape::of(3).cluster("min_free_space = \"16MiB\""));
    let disks = (0..3).map(|at| SmallDisk::at(&cluster.servers[at].setup.data_dir(), "160m")).collect();
    (0..3).for_each(|at| cluster.run(at));
    cluster.until_ready();
    (cluster, disks)
}

// R8.17
#[test]
#[ignore = "needs root, to mount a disk"]
fn leader_low_on_space_is_reported_and_fails_no_write() {
    let (cluster, disks) = on_small_disks();
    let short = cluster.until_leader();
    let others = cluster.running_but(short);
    let id = cluster.id_of(others[0], short);
    disks[short].fill(12 * MIB);
    let from = Instant::now();
    let (mut written, mut turns) = (0, (0..3).cycle());
    let next = eventually("another leader", || {
        written += 1;
        // Through the leader too: nobody hears of the change.
        cluster.put(turns.next().unwrap(), "space/during", written).unwrap();
        cluster.leader_by(others[0]).filter(|leader| *leader != short)
    });
    eprintln!("another leads after {:?} and {written} writes", from.elapsed());
    cluster.put(short, "space/after", 1).unwrap();

    let named = format!("{} refuses writes: its disk has ", cluster.servers[short].name);
    let health = |at: usize| Caller::default().get(cluster.http(at), "/v1/agent/health").unwrap().text();
    for at in 0..3 {
        eventually("the warning", || health(at).contains(&named).then_some(()));
    }
    let report = cluster.daemon(next).holdfast(&["server", "health"]);
    assert!(report.status == Some(1) && report.out.contains(&named), "{report:?}");
    assert!(report.out.contains(" bytes free and needs 167"), "{report:?}");
    cluster.daemon(short).until_metric("holdfast.disk.writes_refused", 1.0);
    assert!(cluster.daemon(short).metric("holdfast.disk.free") < 16.0 * MIB as f64);
    cluster.daemon(short).log.until("writes are refused: the disk of the data directory of");
    let refused = cluster.daemon(next).holdfast(&["operator", "raft", "transfer-leadership", &id]).failed(1);
    assert!(refused.contains(&named), "{refused}");
    assert_eq!(cluster.until_leader(), next);

    disks[short].clear();
    for at in 0..3 {
        eventually("health", || health(at).contains(r#""message":"ok""#).then_some(()));
    }
    cluster.daemon(short).log.until("writes are accepted again");
    eventually("health of all", || {
        let ran = cluster.daemon(next).holdfast(&["server", "health"]);
        ran.out.starts_with("Healthy: yes").then_some(())
    });
    cluster.daemon(next).holdfast(&["operator", "raft", "transfer-leadership", &id]).ok();
    assert_eq!(cluster.until_leader(), short);
    cluster.put(next, "space/after", 2).unwrap();
}

// R8.17: a write that found no room would end the process
#[test]
#[ignore = "needs root, to mount a disk"]
fn a_follower_on_a_full_disk_lives_on_and_catches_up() {
    let (mut cluster, disks) = on_small_disks();
    let leader = cluster.until_leader();
    let [full, other] = cluster.running_but(leader)[..] else { panic!("three") };
    let (http, applied) = (cluster.http(full), || cluster.daemon(full).metric("holdfast.raft.applied_index"));
    let watch = format!("/v1/vars?stale&wait=5m&index={}", Caller::default().get(http, "/v1/vars").unwrap().index());
    let mut watcher = HttpClient::dial(http);
    watcher.peer.write(&rig::http::request("GET", &watch, &[], b""));
    let subscribe = || {
        let mut stream = HttpClient::dial(http);
        stream.peer.write(&rig::http::request("GET", "/v1/event/stream?topic=Variable:space/full&index=1", &[], b""));
        assert_eq!(stream.head().status, 200);
        stream
    };
    let mut early = subscribe();
    cluster.daemon(full).until_metric("holdfast.parked", 1.0);
    disks[full].fill(4 * MIB);
    // Below half of what must be free it takes no entries.
    let free = || cluster.daemon(full).metric("holdfast.disk.free");
    eventually("a look at the disk", || (free() < (8 * MIB) as f64).then_some(()));
    disks[full].fill(64 << 10);
    // More than it could keep, and files of the log with it.
    let large = "x".repeat(700 << 10);
    let rpc = cluster.daemon(leader).rpc;
    for number in 0..30 {
        let mut body = registration(&id(number));
        body["Node"]["Attributes"]["large"] = large.as_str().into();
        call_once(rpc, "Node.Register", &body).ok();
    }
    cluster.put(other, "space/full", 7).unwrap();
    cluster.until_held(other, "space/full", 7);
    assert_eq!(cluster.get(full, "space/full", ""), Ok(Some(7)), "it passes on what is asked of it");
    eventually("a stale read from the leader", || {
        (cluster.get(full, "space/full", "?stale") == Ok(Some(7))).then_some(())
    });
    assert!(watcher.response().text().contains("space/full"), "a parked query moves there too");
    let until = default_deadline();
    while early.line().is_some() {
        assert!(Instant::now() < until, "a stream that gets no events ends");
    }
    let mut later = subscribe();
    assert!(std::iter::from_fn(|| later.line()).take(3).any(|line| line.contains("space/full")));
    assert!(applied() + 30.0 < cluster.daemon(other).metric("holdfast.raft.applied_index"), "it took no entries");
    // It does not go back to its old state during or after an election.
    cluster.daemon(full).log.until("began: name=behind");
    let next = cluster.id_of(leader, other);
    thread::scope(|scope| {
        let transfer =
            scope.spawn(|| cluster.daemon(leader).holdfast(&["operator", "raft", "transfer-leadership", &next]));
        let mut reads_after = 0;
        while reads_after < 30 {
            assert_eq!(cluster.get(full, "space/full", "?stale"), Ok(Some(7)));
            reads_after += u32::from(transfer.is_finished());
            rig::quiet_for(Duration::from_millis(50));
        }
        transfer.join().unwrap().ok();
    });
    // Without a leader, the old state is all that it has.
    [leader, other].iter().for_each(|at| cluster.daemon(*at).signal(Signal::STOP));
    let began = Instant::now();
    let old = HttpClient::dial(http).get("/v1/vars?stale");
    assert_eq!((old.status, old.known_leader(), began.elapsed() < 4 * AT_ONCE), (200, Some(false), true));
    [leader, other].iter().for_each(|at| cluster.daemon(*at).signal(Signal::CONT));
    let wanted = cluster.daemon(other).metric("holdfast.raft.applied_index");
    disks[full].clear();
    eventually("the entries", || (applied() >= wanted).then_some(()));
    cluster.until_held(full, "space/full", 7);
    assert_eq!(cluster.daemon(full).log.count("the log cannot be used any more"), 0);
    assert_eq!(cluster.stop(full), Some(0));
}
