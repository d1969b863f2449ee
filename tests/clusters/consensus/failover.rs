//! Three servers under load while one of them dies, stops or stands still: no call fails, nothing acknowledged is lost or
//! done twice, no read is old (R1.67, R1.83, R2.15, R2.18, R2.20). Gaps are measured and printed, and bounded generously.

use std::time::Duration;

use crate::rig::cluster::load::Work;
use crate::rig::cluster::{Caller, Cluster, Load, Report, Shape};
use crate::rig::http::request;
use crate::rig::{HttpClient, eventually, quiet_for};
use rustix::process::Signal;

/// Far above what a change of leader may take, for a machine with other work.
const GAP_MAX: Duration = Duration::from_secs(10);

fn send(what: &str, report: &Report) {
    eprintln!("{}", report.line(what));
}

/// Under load through all but one server, which is handed in with the cluster.
fn through_followers(what: &str, fault: impl FnOnce(&mut Cluster, usize, &Load)) -> (Cluster, Report) {
    let mut cluster = Cluster::three();
    let leader = cluster.until_leader();
    let load = Load::start(&cluster, Work::through(&cluster.running_but(leader)));
    load.until_more(100);
    fault(&mut cluster, leader, &load);
    load.until_more(100);
    let report = load.finish();
    send(what, &report);
    (cluster, report)
}

// R1.67, R2.20
#[test]
fn a_leader_that_is_killed_is_hidden_from_callers() {
    let (mut cluster, report) = through_followers("kill -9", |cluster, leader, load| {
        cluster.kill(leader);
        load.until_more(50);
        assert_ne!(cluster.until_leader(), leader);
    });
    report.assert_sound(GAP_MAX);
    // Started again, it has what it missed.
    let down = (0..3).find(|at| !cluster.running().contains(at)).unwrap();
    let written = cluster.running()[0];
    cluster.put(written, "after/kill", 7).unwrap();
    cluster.run(down);
    cluster.until_held(down, "after/kill", 7);
    assert_eq!(cluster.get(down, "after/kill", ""), Ok(Some(7)));
}

// R2.20
#[test]
fn gracefully_stopped_leader_hands_over_first() {
    let (_, report) = through_followers("graceful stop", |cluster, leader, _| {
        assert_eq!(cluster.stop(leader), Some(0));
        assert_ne!(cluster.until_leader(), leader);
    });
    report.assert_sound(GAP_MAX);
    assert_eq!(report.unknown, 0, "nothing is cut off in an orderly stop");
}

#[test]
fn all_three_are_restarted_one_after_another() {
    let mut cluster = Cluster::three();
    let load = Load::start(&cluster, Work::through(&[0, 1, 2]));
    load.until_more(50);
    for at in 0..3 {
        assert_eq!(cluster.stop(at), Some(0));
        load.until_more(20);
        cluster.run(at);
        cluster.until_leader();
        let mark = 100 + at as u64;
        cluster.put(at, "roll/mark", mark).unwrap();
        cluster.until_held(at, "roll/mark", mark);
    }
    load.until_more(50);
    let report = load.finish();
    send("rolling restart", &report);
    report.assert_sound(GAP_MAX);
}

// R8.23 and the lease: a leader that has stalled must not answer as if it still led.
#[test]
fn paused_leader_serves_no_stale_reply_after_resuming() {
    let mut cluster = Cluster::three();
    let leader = cluster.until_leader();
    // The leader's own clients wait while it is stalled, and then get the current state.
    let load = Load::start(&cluster, Work::through(&[0, 1, 2]));
    load.until_more(100);
    cluster.pause(leader);
    quiet_for(Duration::from_secs(3));
    cluster.resume(leader);
    load.until_more(100);
    cluster.until_leader();
    let report = load.finish();
    send("SIGSTOP", &report);
    report.assert_sound(GAP_MAX);
}

// Clients of the servers that go on do not notice one that stands still.
#[test]
fn paused_leader_is_replaced() {
    let (_, report) = through_followers("SIGSTOP for good", |cluster, leader, load| {
        cluster.pause(leader);
        let paused = load.time();
        eventually("another leader", || (cluster.until_leader() != leader).then_some(()));
        eprintln!("another leads after {:?}", load.time() - paused);
        load.until_more(50);
        eprintln!("fifty writes after {:?}", load.time() - paused);
        cluster.resume(leader);
        cluster.until_leader();
    });
    report.assert_sound(GAP_MAX);
}

// A follower is no one's concern.
#[test]
fn killed_follower_does_not_disturb_clients_or_the_leader() {
    let mut cluster = Cluster::three();
    let leader = cluster.until_leader();
    let follower = cluster.running_but(leader)[0];
    let load = Load::start(&cluster, Work::through(&cluster.running_but(follower)));
    load.until_more(100);
    cluster.kill(follower);
    load.until_more(200);
    let report = load.finish();
    send("follower killed", &report);
    report.assert_sound(GAP_MAX);
    assert_eq!((report.unknown, cluster.until_leader()), (0, leader));
}

#[test]
fn acknowledged_writes_survive_killing_all_servers() {
    let mut cluster = Cluster::three();
    let load = Load::start(&cluster, Work { readers: 0, waiters: 0, ..Work::through(&[0, 1, 2]) });
    load.until_more(300);
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.run(at));
    cluster.until_leader();
    load.until_more(30);
    let report = load.finish();
    send("all killed", &report);
    report.history.check().assert_clean();
}

// R2.15, R1.99: a leader is deposed under writes while 200 queries wait and many are answered. It goes on, and each is
// answered with what the next leader knows.
#[test]
fn queries_outlive_the_leadership_in_which_they_were_asked() {
    let cluster = Cluster::three();
    let leader = cluster.until_leader();
    cluster.put(leader, "asked/of", 1).unwrap();
    let index = Caller::default().read_var(cluster.http(leader), "asked/of", "").unwrap().1.index();
    let load = Load::start(&cluster, Work::through(&[0, 1, 2]));
    let mut clients: Vec<HttpClient> = (0..200).map(|_| HttpClient::dial(cluster.http(leader))).collect();
    let target = format!("/v1/var/asked/of?index={index}&wait=60s");
    clients.iter_mut().for_each(|client| client.peer.write(&request("GET", &target, &[], b"")));
    eventually("all to wait", || (cluster.daemon(leader).metric("holdfast.parked") >= 200.0).then_some(()));
    let next = cluster.running_but(leader)[0];
    let id = cluster.id_of(leader, next);
    eventually("the hand-over", || {
        cluster.daemon(leader).holdfast(&["operator", "raft", "transfer-leadership", &id]);
        (cluster.until_leader() == next).then_some(())
    });
    load.until_more(20);
    cluster.put(next, "asked/of", 2).unwrap();
    for mut client in clients {
        let response = client.response();
        assert_eq!((response.status, response.json()["Items"]["n"].as_str()), (200, Some("2")));
    }
    let report = load.finish();
    send("asked of another", &report);
    report.assert_sound(GAP_MAX);
    assert_eq!(cluster.daemon(leader).metric("holdfast.handler.panic"), 0.0);
}

// R1.83: whoever hears no leader says how long, and that it knows none.
#[test]
fn isolated_follower_reports_its_last_contact() {
    let mut cluster = Cluster::three();
    let leader = cluster.until_leader();
    let (alone, other) = (cluster.running_but(leader)[0], cluster.running_but(leader)[1]);
    cluster.put(leader, "stale/read", 1).unwrap();
    cluster.until_held(alone, "stale/read", 1);
    let read = || Caller::default().read_var(cluster.http(alone), "stale/read", "?stale").unwrap().1;
    let received = read();
    assert!(
        received.known_leader() == Some(true) && received.last_contact_ms().is_some_and(|ms| ms < 2_500),
        "{received:?}"
    );
    cluster.daemon(leader).signal(Signal::STOP);
    cluster.daemon(other).signal(Signal::STOP);
    quiet_for(Duration::from_secs(3));
    let alone_now = read();
    assert_eq!((alone_now.status, alone_now.known_leader()), (200, Some(false)));
    assert!(alone_now.last_contact_ms().is_some_and(|ms| ms >= 2_500), "{alone_now:?}");
    cluster.resume(leader);
    cluster.resume(other);
    cluster.until_leader();
}

// The rig itself, with nothing between client and leader: a lone server that is killed and started again.
#[test]
fn single_server_history_is_clean_across_a_kill() {
    let mut cluster = Cluster::start(Shape::of(1));
    let load = Load::start(&cluster, Work::through(&[0]));
    load.until_more(100);
    cluster.kill(0);
    cluster.run(0);
    load.until_more(100);
    let report = load.finish();
    send("lone, kill -9", &report);
    report.history.check().assert_clean();
}

// R1.37: what waits at a leader is answered, here or by the next one, and then it ends. Nobody is waited for in vain.
#[test]
fn stopping_leader_answers_waiting_calls_and_exits() {
    for asks in [true, false] {
        let mut cluster = Cluster::start(Shape::of(3).direct());
        let leader = cluster.until_leader();
        cluster.put(leader, "asked/of", 1).unwrap();
        let index = Caller::default().read_var(cluster.http(leader), "asked/of", "").unwrap().1.index();
        let mut http_client = HttpClient::dial(cluster.http(leader));
        let log = cluster.daemon(leader).log.clone();
        let client = if asks {
            // One that goes on asking on the connection that it has, until it is told to use another.
            std::thread::spawn(
                move || while http_client.get("/v1/var/asked/of").header("connection") != Some("close") {},
            )
        } else {
            http_client.peer.write(&request("GET", &format!("/v1/var/asked/of?index={index}&wait=60s"), &[], b""));
            cluster.daemon(leader).until_metric("holdfast.parked", 1.0);
            std::thread::spawn(move || assert_eq!(http_client.response().json()["Items"]["n"], "1"))
        };
        assert_eq!(cluster.stop(leader), Some(0));
        client.join().unwrap();
        log.until_end();
        assert_eq!(log.count("drain timeout"), 0, "{asks}");
    }
}
