//! Tests of servers with different memory limits.

use std::time::Duration;

use super::{World, cluster};
use crate::api::memory::smallest_limit;
use crate::wire::entry::Command;
use crate::wire::entry::var::{EncryptedItems, VarApply, VarOp};
use crate::wire::msgpack::SharedBytes;

const SECOND: Duration = Duration::from_secs(1);
const SMALL_BYTES: usize = 2 << 20;
const NO_SNAPSHOTS: u64 = 1 << 40;

/// Stores more than 3/8 of [`SMALL_BYTES`].
fn fill(world: &mut World, leader: usize) {
    let key_id = world.server(leader).current_state.load().signing_keys()[0].key_id.as_str().into();
    let encrypted = Some(EncryptedItems { key_id, bytes: SharedBytes(vec![0; 800_000].into()) });
    let op = VarOp { namespace: "default".into(), path: "large".into(), encrypted, ..VarOp::default() };
    world.propose(leader, Command::VarApply(VarApply { ops: vec![op] }));
    world.run(2 * SECOND);
}

/// Returns the cause and the remedy of a condition, or an empty text.
fn condition(world: &World, n: usize, name: &str) -> String {
    let found = world.server(n).health.conditions().iter().find(|condition| condition.name == name);
    found.map(|condition| format!("{}; {}", condition.cause, condition.remedy)).unwrap_or_default()
}

fn restart(world: &mut World, n: usize, memory_bytes: usize) {
    world.kill(n);
    world.hosts[n].settings.memory_bytes = memory_bytes;
    world.start(n, NO_SNAPSHOTS);
}

#[test]
fn a_new_leader_knows_the_limit_of_a_member_that_is_down() {
    let mut world = World::new(3, 3);
    world.hosts[2].settings.memory_bytes = SMALL_BYTES;
    world.elect(3, NO_SNAPSHOTS, 5 * SECOND);
    (0..3).for_each(|n| world.kill(n));
    let leader = world.elect(2, NO_SNAPSHOTS, 10 * SECOND);
    assert_eq!(smallest_limit(&world.server(leader).ctx), (SMALL_BYTES, "s2"));
    fill(&mut world, leader);
    let text = condition(&world, leader, "memory");
    assert!(text.contains("server s2, which is down") && text.contains("remove-peer"), "{text}");

    world.hosts[2].settings.memory_bytes = 4 * SMALL_BYTES;
    world.start(2, NO_SNAPSHOTS);
    world.run(10 * SECOND);
    assert_eq!(condition(&world, leader, "memory"), "");
    (0..3).for_each(|n| world.kill(n));
    let leader = world.elect(2, NO_SNAPSHOTS, 10 * SECOND);
    assert_eq!(smallest_limit(&world.server(leader).ctx), (4 * SMALL_BYTES, "s2"));
}

#[test]
fn a_server_joins_only_with_memory_for_the_data() {
    let (mut world, leader) = cluster();
    fill(&mut world, leader);
    world.hosts[3].settings.memory_bytes = SMALL_BYTES;
    world.join(leader, 3, NO_SNAPSHOTS);
    world.run(15 * SECOND);
    assert!(!world.server(leader).peers.is_member(103) && world.server(3).current_state.load().index().0 == 0);
    for (n, server) in [(leader, "server s3"), (3, "this server")] {
        let remedy = format!("restart {server} with at least 3 MiB");
        assert!(condition(&world, n, "too_small_to_join").contains(&remedy), "{:#?}", world.hosts[n].lines);
        assert!(world.logged(n, &remedy) && world.logged(n, "limits.memory of 2 MiB"));
    }
    assert_eq!(condition(&world, leader, "memory"), "", "a refused server limits nothing");

    restart(&mut world, 3, 3 << 20);
    world.run(30 * SECOND);
    assert!(world.server(leader).peers.is_voter(103), "{:#?}", world.hosts[leader].lines);
    assert_eq!([leader, 3].map(|n| condition(&world, n, "too_small_to_join")), ["", ""]);
}

#[test]
fn a_full_cluster_takes_a_server_of_its_own_size() {
    let mut world = World::new(4, 3);
    world.hosts.iter_mut().for_each(|host| host.settings.memory_bytes = SMALL_BYTES);
    let leader = world.elect(3, NO_SNAPSHOTS, 5 * SECOND);
    fill(&mut world, leader);
    assert_ne!(condition(&world, leader, "memory"), "");
    world.hosts[3].settings.memory_bytes -= 4096;
    world.join(leader, 3, NO_SNAPSHOTS);
    world.run(5 * SECOND);
    assert!(world.server(leader).peers.is_member(103), "{:#?}", world.hosts[leader].lines);
}

#[test]
fn a_large_leader_takes_a_server_of_the_smallest_members_size() {
    let mut world = World::new(4, 3);
    world.hosts[2..].iter_mut().for_each(|host| host.settings.memory_bytes = SMALL_BYTES);
    world.elect(3, NO_SNAPSHOTS, 5 * SECOND);
    (0..3).for_each(|n| world.kill(n));
    let leader = world.elect(2, NO_SNAPSHOTS, 10 * SECOND);
    world.start(2, NO_SNAPSHOTS);
    fill(&mut world, leader);
    world.join(leader, 3, NO_SNAPSHOTS);
    world.run(5 * SECOND);
    assert!(world.server(leader).peers.is_member(103), "{:#?}", world.hosts[leader].lines);
}
