//! Tests of the health conditions that involve several servers.

use std::time::Duration;

use super::World;
use crate::wire::entry::Command;

const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> (World, usize) {
    let mut world = World::new(3, 3);
    let leader = world.elect(3, 1 << 40, 5 * SECOND);
    (world, leader)
}

fn names(world: &World, n: usize) -> Vec<&'static str> {
    world.server(n).health.conditions().iter().map(|condition| condition.name).collect()
}

fn get(world: &mut World, n: usize, target: &str) -> String {
    let conn = world.ask(n, "GET", target);
    world.run(SECOND / 10);
    world.received(n, conn)
}

#[test]
fn an_election_and_a_restart_raise_no_alarm() {
    let (mut world, leader) = cluster();
    world.kill(leader);
    for _ in 0..80 {
        assert!(get(&mut world, (leader + 1) % 3, "/readyz").starts_with("HTTP/1.1 200"));
    }
    world.start(leader, 1 << 40);
    assert!(get(&mut world, leader, "/livez").starts_with("HTTP/1.1 200"));
    world.run(10 * SECOND);
    for n in 0..3 {
        assert!(names(&world, n).is_empty() && !world.logged(n, "health condition"), "{:#?}", world.hosts[n].lines);
    }
}

#[test]
fn a_follower_that_cannot_forward_is_unavailable_until_its_probe_succeeds() {
    let (mut world, leader) = cluster();
    let follower = (leader + 1) % 3;
    // The links between the servers stay, and every new connection fails.
    world.refuse_dials = true;
    world.ask(follower, "GET", "/v1/var/a");
    world.run(7 * SECOND);
    assert_eq!(names(&world, follower), ["calls_failing"]);
    world.run(60 * SECOND);
    assert!(get(&mut world, follower, "/readyz").starts_with("HTTP/1.1 503"));
    assert!(world.hosts[follower].status.ends_with("calls to the leader fail or hang"));
    assert!(get(&mut world, leader, "/v1/holdfast/health/servers").contains("calls_failing"));
    assert!(get(&mut world, leader, "/v1/operator/autopilot/health").starts_with("HTTP/1.1 429"));
    world.refuse_dials = false;
    world.run(10 * SECOND);
    assert!(names(&world, follower).is_empty());
    assert!(get(&mut world, leader, "/v1/operator/autopilot/health").starts_with("HTTP/1.1 200"));
}

#[test]
fn a_follower_whose_disk_hangs_is_behind() {
    let (mut world, leader) = cluster();
    let follower = (leader + 1) % 3;
    world.hung_disks.insert(follower);
    world.propose(leader, Command::DigestMark);
    world.run(8 * SECOND);
    assert_eq!((names(&world, follower), names(&world, leader)), (vec!["behind"], vec![]));
    assert!(get(&mut world, leader, "/v1/operator/autopilot/health").starts_with("HTTP/1.1 429"));
    world.run(4 * SECOND);
    assert_eq!(names(&world, follower), ["disk_stalled", "behind"]);
}

#[test]
fn followers_report_a_leader_that_cannot_commit() {
    let (mut world, leader) = cluster();
    world.hung_disks.extend(0..3);
    world.ask(leader, "DELETE", "/v1/var/a");
    world.run(8 * SECOND);
    assert_eq!(names(&world, leader), ["writes_stalled"]);
    assert_eq!(names(&world, (leader + 1) % 3), ["leader_unavailable"]);
}
