//! Nodes on several servers: a call for a node reaches it over whichever server has its session, and neither a change of
//! leader nor a server that has stalled marks anybody down (R1.57 to R1.62, the failover TTL).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::rig::cluster::{Caller, Cluster, Fleet, Shape};
use crate::rig::nodes::{Callers, id, registration, session};
use crate::rig::{Daemon, RpcConn, eventually, json, quiet_for, require, within};
use rustix::process::Signal;

// R1.57, R1.59, R1.61
#[test]
fn a_call_for_a_node_reaches_it_over_the_server_that_has_it() {
    let cluster = Cluster::three();
    let mut callers = Callers::at((0..3).map(|at| cluster.daemon(at).rpc), &id(1));
    for home in 0..3 {
        let mut node = session(cluster.daemon(home).rpc, &id(1));
        callers.all_reach(&mut node, 2, &format!("at {home}"));
        // Gone from there, it is nowhere.
        drop(node);
        cluster.daemon(home).until_metric("holdfast.node_conns", 0.0);
        callers.none_reaches();
    }
}

// R1.57: the latest of all connections, wherever it is; who has one itself uses that. R1.58: when it ends, the one
// before it is the latest again, and the end of an older one takes nothing away.
#[test]
fn the_latest_session_is_the_one_that_is_called() {
    let cluster = Cluster::three();
    let mut callers = Callers::at([1, 2].map(|at| cluster.daemon(at).rpc), &id(2));
    let mut oldest = session(cluster.daemon(0).rpc, &id(2));
    callers.all_reach(&mut oldest, 2, "oldest");
    let mut middle = session(cluster.daemon(1).rpc, &id(2));
    callers.all_reach(&mut middle, 2, "middle");
    let mut newest = session(cluster.daemon(1).rpc, &id(2));
    callers.all_reach(&mut newest, 2, "newest");
    Callers::at([cluster.daemon(0).rpc], &id(2)).all_reach(&mut oldest, 6, "its own");
    drop(oldest);
    cluster.daemon(0).until_metric("holdfast.node_conns", 0.0);
    callers.all_reach(&mut newest, 6, "newest still");
    // R1.59: by a reset too.
    let sessions = || cluster.daemon(1).metrics().labelled("holdfast.connections", "multiplex_v2");
    let with_both = sessions();
    newest.peer.abort();
    eventually("the end of the newest", || (sessions() < with_both).then_some(()));
    callers.all_reach(&mut middle, 6, "middle again");
}

// R1.62
#[test]
fn node_on_a_plain_connection_is_unreachable_from_every_server() {
    let cluster = Cluster::three();
    let mut plain = RpcConn::dial(cluster.daemon(0).rpc, 1);
    plain.call(0, "Node.Register", &registration(&id(3))).ok();
    Callers::at((0..3).map(|at| cluster.daemon(at).rpc), &id(3)).none_reaches();
    plain.call(0, "Status.Ping", &json!({})).ok();
}

/// The statuses of nodes that are taken for lost.
const LOST: &str = "/v1/nodes?stale&filter=Status+%3D%3D+%22down%22+or+Status+%3D%3D+%22disconnected%22";

/// How many nodes a server takes for lost.
fn lost(cluster: &Cluster, at: usize) -> usize {
    let response = Caller::default().get(cluster.http(at), LOST).unwrap();
    response.json().as_array().unwrap_or_else(|| panic!("{}", response.text())).len()
}

/// Looks for so long, and has seen none that is lost.
#[track_caller]
fn none_is_lost(cluster: &Cluster, time: Duration) {
    let until = Instant::now() + time;
    while Instant::now() < until {
        for at in cluster.running() {
            assert_eq!(lost(cluster, at), 0, "nodes are marked down");
        }
        quiet_for(Duration::from_millis(500));
    }
    for at in cluster.running() {
        assert_eq!(cluster.daemon(at).metric("holdfast.heartbeat.invalidate"), 0.0);
    }
}

/// How many nodes a server has that are ready.
fn ready(cluster: &Cluster, at: usize) -> u64 {
    let listed = Caller::default().get(cluster.http(at), "/v1/nodes").unwrap().json();
    listed.as_array().unwrap().iter().filter(|node| node["Status"] == "ready").count() as u64
}

/// Who began and ceased to lead, as the servers tell it.
fn leaderships(cluster: &Cluster) -> Vec<String> {
    let lines = cluster.running().into_iter().flat_map(|at| cluster.daemon(at).log.lines());
    let mut lines: Vec<String> = lines.filter(|line| line.contains("leadership")).collect();
    lines.sort();
    lines
}

/// All agents must be ready by then.
const READY_MAX: Duration = Duration::from_secs(60);

/// Agents at these servers, each of which was heard twice.
#[track_caller]
fn ready_fleet(servers: Vec<SocketAddr>, count: u64) -> Fleet {
    let fleet = Fleet::start(servers, count);
    within(READY_MAX, "ready agents", || require(fleet.ready() >= count, (fleet.ready(), count, fleet.errors())));
    fleet.until_more(count);
    fleet
}

/// Agents at all three register at once; the leader is killed, and theirs go elsewhere; nobody is marked down for as
/// long as a timer that was not carried over could take to fire.
fn a_fleet_outlives_a_leader(heartbeat: &str, count: u64, quiet: Duration) {
    let mut cluster = Cluster::start(Shape::of(3).tables(heartbeat).direct());
    let fleet = ready_fleet((0..3).map(|at| cluster.daemon(at).rpc).collect(), count);
    eprintln!("{count} agents ready after {:?}, errors {:?}", fleet.ready_at(), fleet.errors());
    let terms = (0..3).map(|at| cluster.daemon(at).metric("holdfast.raft.term"));
    eprintln!("terms {:?}, {}", terms.collect::<Vec<_>>(), leaderships(&cluster).join("\n"));
    let leader = cluster.until_leader();
    cluster.kill(leader);
    let from = Instant::now();
    let next = cluster.until_leader();
    eprintln!("another leader after {:?}", from.elapsed());
    none_is_lost(&cluster, quiet);
    fleet.until_more(count);
    assert_eq!(ready(&cluster, next), count);
    let (beats, moves) = (fleet.beats(), fleet.moves());
    eprintln!("{beats} heartbeats, {moves} moves, none marked down in {quiet:?}; errors {:?}", fleet.errors());
    fleet.end();
}

// `tests/bench/cluster_fleet` sets the variables, for a large fleet with longer TTLs.
#[test]
#[ignore = "takes long"]
fn a_change_of_leader_marks_no_node_down() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let (agents, times) = match number("HOLDFAST_FLEET_AGENTS") {
        Some(agents) => (agents, "min_ttl = \"10s\"\ngrace = \"10s\"\nfailover_ttl = \"45s\""),
        None => (60, "min_ttl = \"1s\"\ngrace = \"2s\"\nfailover_ttl = \"5s\""),
    };
    let quiet = Duration::from_secs(number("HOLDFAST_FLEET_SECONDS").unwrap_or(9));
    a_fleet_outlives_a_leader(&format!("[heartbeat]\n{times}\nmax_per_second = 1000.0\n"), agents, quiet);
}

/// Times that a stop of [`STANDSTILL`] outlasts.
const HASTY: &str = "[heartbeat]\nmin_ttl = \"2s\"\ngrace = \"3s\"\nfailover_ttl = \"25s\"\nmax_per_second = 1000.0\n";
/// Longer than any TTL of these with its grace.
const STANDSTILL: Duration = Duration::from_secs(10);
/// Then each node that would be missed has been.
const SEEN_BY_THEN: Duration = Duration::from_secs(4);

// What the agents said while it was stopped waits in its sockets when it wakes up, with all timers due.
#[test]
#[ignore = "takes long"]
fn stalled_server_marks_no_node_down() {
    const AGENTS: u64 = 150;
    let daemon = Daemon::start(&format!("{HASTY}[limits]\nrpc_max_conns_per_client = 0"));
    let fleet = ready_fleet(vec![daemon.rpc], AGENTS);
    for _ in 0..2 {
        daemon.signal(Signal::STOP);
        quiet_for(STANDSTILL);
        daemon.signal(Signal::CONT);
        fleet.until_more(AGENTS);
        assert_eq!(daemon.metric("holdfast.heartbeat.invalidate"), 0.0);
    }
    assert_eq!(daemon.metric("holdfast.heartbeat.active"), AGENTS as f64);
    fleet.end();
}

// A host is suspended with all of them; then only a server that leads nobody, whose agents are not heard meanwhile.
#[test]
#[ignore = "takes long"]
fn stalled_cluster_marks_no_node_down() {
    const AGENTS: u64 = 60;
    let mut cluster = Cluster::start(Shape::of(3).tables(HASTY).direct());
    let fleet = ready_fleet((0..3).map(|at| cluster.daemon(at).rpc).collect(), AGENTS);
    (0..3).for_each(|at| cluster.pause(at));
    quiet_for(STANDSTILL);
    (0..3).for_each(|at| cluster.resume(at));
    let leader = cluster.until_leader();
    fleet.until_more(AGENTS);
    none_is_lost(&cluster, SEEN_BY_THEN);
    let follower = cluster.running_but(leader)[0];
    cluster.pause(follower);
    none_is_lost(&cluster, STANDSTILL);
    cluster.resume(follower);
    fleet.until_more(AGENTS);
    none_is_lost(&cluster, SEEN_BY_THEN);
    fleet.end();
}
