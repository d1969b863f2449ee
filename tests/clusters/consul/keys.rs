//! Consul's keys and sessions in a cluster: behind a relay while leaders die, and without a leader.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::relay::clients::{relay_setup, relay_to};
use crate::rig::cluster::{Cluster, Rule, Shape};
use crate::rig::consul::{Consul, LISTEN, index_of};
use crate::rig::{eventually, pause_briefly, throughout};

/// Sets a flag when it is dropped, so that a thread ends also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_holder_behind_a_relay_sees_no_error_when_the_leader_dies_or_freezes() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let relay = relay_to(&cluster, LISTEN);
    let consul = Consul::of(&relay).ready();
    let [id, rival] = [(); 2].map(|()| consul.session(r#"{"TTL":"10s"}"#));
    assert!(consul.put(&format!("leader?acquire={id}"), "db1"));
    let held = consul.entry("leader");
    let (stop, rounds) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        let primary = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                assert_eq!((consul.renew(&id), consul.renew(&rival)), (200, 200));
                assert_eq!(consul.entry("leader?consistent"), held);
                assert!(!consul.put(&format!("leader?acquire={rival}"), "db2"));
                // A write that was applied twice would fail its own condition.
                let index = consul.entry("status")["ModifyIndex"].as_u64().unwrap_or(0);
                assert!(consul.put(&format!("status?cas={index}"), index.to_string()));
                rounds.fetch_add(1, Ordering::Relaxed);
                pause_briefly();
            }
        });
        let more_rounds = || {
            let wanted = rounds.load(Ordering::Relaxed) + 3;
            eventually("rounds", || (rounds.load(Ordering::Relaxed) >= wanted || primary.is_finished()).then_some(()));
        };
        let leader = cluster.until_leader();
        cluster.kill(leader);
        more_rounds();
        cluster.run(leader);
        cluster.until_ready();
        let leader = cluster.until_leader();
        cluster.pause(leader);
        more_rounds();
        cluster.resume(leader);
    });
    let refused = consul.request("PUT", "kv/leader?acquire=gone", "");
    assert_eq!((refused.status, refused.text().as_str()), (500, "invalid session \"gone\""));
    assert_eq!(consul.renew("gone"), 404);
}

/// Returns a blocking query for `key` with these further parameters, which outlasts the test unless it ends.
fn watch(consul: &Consul, key: &str, more: &str) -> impl FnOnce() -> u16 + use<> {
    let path = format!("kv/{key}?index={}&wait=10m{more}", index_of(&consul.get(&format!("kv/{key}"))));
    let consul = consul.clone();
    move || consul.get(&path).status
}

#[test]
fn a_holder_that_is_cut_off_with_a_follower_learns_that_it_has_no_leader() {
    cut_off_a_holder(false);
}

#[test]
fn a_holder_that_is_cut_off_with_the_leader_learns_that_it_is_deposed() {
    cut_off_a_holder(true);
}

fn cut_off_a_holder(is_with_leader: bool) {
    const RELAY: usize = 9;
    const HOLD: Duration = Duration::from_secs(2);
    let tables = format!("{LISTEN}[rpc]\nhold_timeout = \"2s\"\n");
    let cluster = Cluster::start(Shape::of(3).tables(&tables));
    let leader = cluster.until_leader();
    let inside = if is_with_leader { leader } else { cluster.running_but(leader)[0] };
    let state = tempfile::tempdir().unwrap();
    let node = format!("[node]\nenabled = true\nstate_dir = {:?}\n", state.path());
    let mut relay = relay_setup(&cluster, &format!("{tables}{node}")).spawn();
    cluster.net.runs(relay.child.id(), RELAY);
    relay.take_ports();
    let callers = [&relay, cluster.daemon(inside)].map(|daemon| Consul::of(daemon).ready());
    assert!(callers[0].put("lock", "a"));
    let watches = callers.iter().flat_map(|caller| ["", "&consistent"].map(|more| watch(caller, "lock", more)));
    let watches: Vec<_> = watches.collect::<Vec<_>>().into_iter().map(thread::spawn).collect();
    let waiting = || (0..3).map(|at| cluster.daemon(at).metric("holdfast.parked")).sum::<f64>();
    eventually("the queries", || (waiting() >= 3.0).then_some(()));

    for outside in cluster.running_but(inside) {
        for (from, to) in [(RELAY, outside), (inside, outside), (outside, inside)] {
            cluster.net.rule(from, to, Rule::Hold { there: true, back: true });
        }
    }
    let began = Instant::now();
    for watch in watches {
        assert_eq!(watch.join().unwrap(), 500);
    }
    assert!(began.elapsed() < 4 * HOLD, "the queries went on for {:?}", began.elapsed());
    for caller in &callers {
        assert_eq!(caller.get("kv/lock?consistent").status, 500);
        let began = Instant::now();
        assert_eq!([(); 5].map(|()| caller.get("kv/lock?consistent").status), [500; 5]);
        assert!(began.elapsed() < 2 * HOLD, "five reads were held for {:?}", began.elapsed());
    }
    let began = Instant::now();
    assert_eq!(callers[1].request("PUT", "kv/other", "").status, 500);
    assert!(began.elapsed() > HOLD / 2, "a write is still held");

    cluster.net.heal();
    for caller in &callers {
        eventually("a read", || (caller.get("kv/lock?consistent").status == 200).then_some(()));
    }
}

#[test]
fn an_election_ends_no_query() {
    let mut cluster = Cluster::start(Shape::of(3).direct().tables(LISTEN));
    let leader = cluster.until_leader();
    let relay = relay_to(&cluster, LISTEN);
    let callers = [&relay, cluster.daemon(cluster.running_but(leader)[0])].map(|daemon| Consul::of(daemon).ready());
    assert!(callers[0].put("lock", "a"));
    let watches = callers.each_ref().map(|caller| watch(caller, "lock", "&consistent")).map(thread::spawn);
    eventually("the queries", || (cluster.daemon(leader).metric("holdfast.parked") >= 2.0).then_some(()));
    cluster.kill(leader);
    throughout(Duration::from_secs(6), || assert!(!watches.iter().any(thread::JoinHandle::is_finished)));
    assert!(callers[0].put("lock", "b"));
    assert_eq!(watches.map(|watch| watch.join().unwrap()), [200; 2]);
}

#[test]
fn the_listener_of_a_relay_passes_to_its_successor() {
    let cluster = Cluster::start(Shape::of(1).direct());
    let mut relay = relay_to(&cluster, LISTEN);
    let consul = Consul::of(&relay).ready();
    relay.signal(Signal::USR2);
    let line = relay.log.until("successor=");
    let successor = Pid::from_raw(line.rsplit("successor=").next().unwrap().trim().parse().unwrap()).unwrap();
    let served =
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| relay.exit().success() && consul.put("k", "v")));
    kill_process(successor, Signal::KILL).unwrap();
    assert!(served.unwrap());
}

#[test]
fn without_a_leader_every_failure_is_a_500_and_stale_reads_go_on() {
    let mut cluster = Cluster::start(Shape::of(2).tables(&format!("{LISTEN}[rpc]\nhold_timeout = \"1s\"\n")));
    let leader = cluster.until_leader();
    let consul = Consul::of(cluster.daemon(1 - leader)).ready();
    let id = consul.session(r#"{"TTL":"1h"}"#);
    assert!(consul.put("k", "v"));
    eventually("the follower has the key", || (consul.get("kv/k?stale").status == 200).then_some(()));
    cluster.kill(leader);
    let renew = format!("session/renew/{id}");
    thread::scope(|scope| {
        for (method, path) in [("PUT", "kv/k"), ("PUT", &renew), ("GET", "kv/k"), ("GET", "kv/?recurse&consistent")] {
            let consul = &consul;
            scope.spawn(move || assert_eq!(consul.request(method, path, "").status, 500, "{method} {path}"));
        }
    });
    assert!(index_of(&consul.get("kv/k?stale")) > 1);
}

#[test]
fn a_query_with_an_index_of_consuls_is_answered_at_once_and_the_next_one_waits() {
    let cluster = Cluster::start(Shape::of(3).direct());
    cluster.until_ready();
    let relay = relay_to(&cluster, LISTEN);
    let consul = Consul::of(&relay).ready();
    // A relay shares the replies to equal queries once one has been this large.
    assert!(consul.put("large", "x".repeat(32 << 10)));
    let paths = ["kv/large?", "kv/none?", "kv/?recurse&", "session/list?", "catalog/services?", "health/service/web?"];
    let check = |path: &str| {
        // The relay draws a server for each stale read.
        for mode in ["", "consistent&", "stale&", "stale&", "stale&", "stale&"] {
            let (current, path) = (index_of(&consul.get(path)), format!("{path}{mode}"));
            let ask = || index_of(&consul.get(&format!("{path}index=987654321&wait=10m")));
            let indexes = thread::scope(|scope| [(); 3].map(|()| scope.spawn(ask)).map(|it| it.join().unwrap()));
            assert!(indexes.iter().all(|index| (current..987_654_321).contains(index)), "{path}: {indexes:?}");
        }
    };
    // Each repeat of the index waits for a second, so the paths are asked together.
    thread::scope(|scope| _ = paths.map(|path| scope.spawn(move || check(path))));
    let began = Instant::now();
    (0..3).for_each(|_| assert!(index_of(&consul.get("kv/large?index=876543210&wait=10m")) < 876_543_210));
    assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
    for round in 0..6 {
        // A follower may not have this write yet, and must wait all the same.
        assert!(consul.put("k", round.to_string()));
        let (index, began) = (index_of(&consul.get("kv/k")), Instant::now());
        assert_eq!(index_of(&consul.get(&format!("kv/k?stale&index={index}&wait=200ms"))), index);
        assert!(began.elapsed() >= Duration::from_millis(200));
    }
}
