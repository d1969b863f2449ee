//! Tests with low disk space: the choice of leader, refused requests, and reporting.

use std::time::Duration;

use super::World;
use crate::consensus::Notice;
use crate::server::io::{Input, ProcessStats};

/// Sizes are in MiB, so that the state is negligible.
const LEAST: u64 = 1000;
const PLENTY: u64 = 9000;

fn cluster() -> (World, usize) {
    cluster_with(1 << 40)
}

fn cluster_with(snapshot_entries: u64) -> (World, usize) {
    let mut world = World::new(3, 3);
    world.hosts.iter_mut().for_each(|host| host.settings.min_free_bytes = LEAST << 20);
    (0..3).for_each(|n| world.start(n, snapshot_entries));
    (0..3).for_each(|n| world.has_free(n, PLENTY));
    world.run(Duration::from_secs(5));
    let leader = world.leader().unwrap();
    (world, leader)
}

impl World {
    fn has_free(&mut self, n: usize, mib: u64) {
        let stats = ProcessStats { disk_free_bytes: Some(mib << 20), ..ProcessStats::default() };
        self.input(n, Input::Process(stats));
    }

    fn space_conditions(&mut self, n: usize) -> Vec<&'static str> {
        self.server(n).space.conditions().iter().map(|condition| condition.name).collect()
    }

    /// Returns the answer that a request gets within two seconds.
    fn answer(&mut self, n: usize, method: &str, target: &str) -> String {
        let conn = self.ask(n, method, target);
        self.run(Duration::from_secs(2));
        self.received(n, conn)
    }
}

const WRITE: (&str, &str) = ("DELETE", "/v1/var/a");
/// A write that may enlarge the state.
const ROTATE: (&str, &str) = ("PUT", "/v1/operator/keyring/rotate");

// R8.17
#[test]
fn leader_low_on_space_hands_over_without_failing_a_write() {
    let (mut world, leader) = cluster();
    world.has_free(leader, 900);
    let answer = world.answer(leader, WRITE.0, WRITE.1);
    assert!(answer.starts_with("HTTP/1.1 204"), "{answer} {:#?}", world.hosts[leader].lines);
    let next = world.leader().unwrap();
    assert_ne!(next, leader, "{:#?}", world.hosts[leader].lines);
    let (name, id) = (world.hosts[leader].settings.name.clone(), world.hosts[leader].settings.server_id.clone());
    let why = format!("{name} refuses writes: its disk has {} bytes free and needs 1048", 900 << 20);

    // Everybody says who refuses writes, and why.
    for n in 0..3 {
        let answer = world.answer(n, "GET", "/v1/agent/health");
        assert!(answer.starts_with("HTTP/1.1 200") && answer.contains(&why), "{answer}");
        let answer = world.answer(n, "GET", "/v1/operator/autopilot/health");
        assert!(answer.starts_with("HTTP/1.1 429") && answer.contains(&why), "{answer}");
    }
    assert!(
        world.logged(leader, "writes are refused: the disk of the data directory of"),
        "{:#?}",
        world.hosts[leader].lines
    );
    let status = &world.hosts[leader].status;
    assert!(status.starts_with("follower, region global, ") && status.contains("has 900 MiB free"), "{status}");

    // A server that is short of space is not made leader by request either.
    let transfer = format!("/v1/operator/raft/transfer-leadership?id={id}");
    let answer = world.answer(next, "PUT", &transfer);
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains(&why), "{answer}");
    assert_eq!(world.leader(), Some(next));

    world.has_free(leader, PLENTY);
    world.run(Duration::from_secs(1));
    for n in 0..3 {
        let answer = world.answer(n, "GET", "/v1/agent/health");
        assert!(answer.contains(r#"{"server":{"message":"ok","ok":true}}"#), "{answer}");
        assert!(world.answer(n, "GET", "/v1/operator/autopilot/health").starts_with("HTTP/1.1 200"));
    }
    assert!(
        world.logged(leader, "writes are accepted again: free_bytes=9437184000"),
        "{:#?}",
        world.hosts[leader].lines
    );
    assert_eq!(world.hosts[leader].status, "follower, region global");
    assert!(world.answer(next, "PUT", &transfer).starts_with("HTTP/1.1 200"));
    assert_eq!(world.leader(), Some(leader));
}

// R8.17
#[test]
fn server_low_on_space_is_not_elected_while_another_can_lead() {
    for which in [1, 2] {
        let (mut world, leader) = cluster();
        let (short, other) = ((leader + which) % 3, (leader + 3 - which) % 3);
        world.has_free(short, 900);
        world.run(Duration::from_secs(1));
        assert_eq!(world.leader(), Some(leader), "a follower without room disturbs nobody");
        world.kill(leader);
        world.run(Duration::from_secs(3));
        assert_eq!(world.leader(), Some(other), "{:#?}", world.hosts[short].lines);
    }
}

// R8.17
#[test]
fn cluster_low_on_space_keeps_a_leader_and_refuses_writes() {
    let (mut world, _) = cluster();
    (0..3).for_each(|n| world.has_free(n, 100));
    world.run(Duration::from_secs(20));
    let leader = world.leader().unwrap();
    for n in 0..3 {
        let answer = world.answer(n, WRITE.0, WRITE.1);
        assert!(answer.starts_with("HTTP/1.1 204"), "deletions go on: {answer}");
        assert_eq!(world.space_conditions(n), ["renewals_refused", "disk_space"]);
    }
    let answer = world.answer(leader, ROTATE.0, ROTATE.1);
    assert!(answer.starts_with("HTTP/1.1 500") && answer.contains("writes are refused: the disk of"), "{answer}");
    assert!(world.answer((leader + 1) % 3, "GET", "/v1/vars").starts_with("HTTP/1.1 200"), "reads go on");
    world.kill(leader);
    world.run(Duration::from_secs(3));
    let next = world.leader().unwrap();
    // One server has space again, and leads at once.
    let other = 3 - leader - next;
    world.has_free(other, PLENTY);
    world.run(Duration::from_secs(6));
    assert_eq!(world.leader(), Some(other), "{:#?}", world.hosts[next].lines);
}

// R8.17
#[test]
fn a_follower_on_a_full_disk_takes_no_entries_and_catches_up() {
    let (mut world, leader) = cluster();
    let full = (leader + 1) % 3;
    world.has_free(full, 100);
    world.run(Duration::from_secs(1));
    let before = world.server(full).current_state.load().index();
    world.write(leader, 200);
    world.run(Duration::from_secs(3));
    assert_eq!(world.server(full).current_state.load().index(), before);
    assert_eq!(world.leader(), Some(leader), "it hears its leader all the same");
    assert!(world.server(leader).current_state.load().index().0 >= before.0 + 200, "the others go on");
    world.has_free(full, PLENTY);
    world.run(Duration::from_secs(2));
    assert_eq!(world.server(full).current_state.load().index(), world.server(leader).current_state.load().index());
}

// R8.17
#[test]
fn follower_gets_no_snapshot_until_it_has_free_space() {
    let (mut world, leader) = cluster_with(20);
    let full = (leader + 1) % 3;
    world.kill(full);
    // The log no longer reaches back to where it stopped.
    world.write(leader, 300);
    world.start(full, 20);
    world.has_free(full, 10);
    world.run(Duration::from_secs(40));
    assert!(world.logged(leader, "sending a snapshot"), "{:#?}", world.hosts[leader].lines);
    let offers = world.hosts[leader].lines.iter().filter(|line| line.contains("sending a snapshot")).count();
    assert!(world.chunks.is_empty() && offers <= 8, "{:?} {offers}", world.chunks);
    assert!(world.logged(leader, "no room for a snapshot"), "{:#?}", world.hosts[leader].lines);
    world.has_free(full, PLENTY);
    world.run(Duration::from_secs(18));
    assert_eq!(world.server(full).current_state.load().digest(), world.server(leader).current_state.load().digest());
}

// R8.17
#[test]
fn a_follower_on_a_full_disk_takes_entries_when_the_majority_needs_it() {
    let (mut world, leader) = cluster();
    let (full, other) = ((leader + 1) % 3, (leader + 2) % 3);
    world.has_free(full, 300);
    world.run(Duration::from_secs(1));
    assert_eq!((world.space_conditions(full), world.space_conditions(other)), (vec!["disk_space"], vec![]));
    world.kill(other);
    world.run(Duration::from_secs(4));
    let answer = world.answer(leader, WRITE.0, WRITE.1);
    assert!(answer.starts_with("HTTP/1.1 204"), "{answer}");
    assert_eq!(world.space_conditions(leader), ["writes_refused"]);
}

// R8.17
#[test]
fn every_server_reports_that_the_leader_refuses_writes() {
    let (mut world, leader) = cluster();
    let (short, other) = ((leader + 1) % 3, (leader + 2) % 3);
    [short, other].into_iter().for_each(|n| world.has_free(n, 900));
    world.run(Duration::from_secs(1));
    assert_eq!(world.space_conditions(leader), ["writes_refused"]);
    assert_eq!(world.space_conditions(short), ["writes_refused", "disk_space"]);
}

#[test]
fn service_status_names_the_fatal_error() {
    let mut world = World::new(1, 1);
    world.start(0, 1 << 40);
    let why = "writing /data/raft/1: No space left on device (os error 28)";
    world.input(0, Input::Notices(vec![Notice::Fatal(why.to_owned())]));
    assert!(world.hosts[0].exited);
    assert_eq!(world.hosts[0].status, format!("the log cannot be used any more: {why}"));
}
