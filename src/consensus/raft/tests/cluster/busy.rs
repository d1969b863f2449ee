//! Replicas that have much to write or to apply still hear each other (R8.23), and say no more than they must.

use std::time::Duration;

use raft::eraftpb::MessageType;

use super::{Packet, World, cluster_limits, proposal};
use crate::consensus::raft::io;
use crate::consensus::{Input, Limits, Replica, Resolution};
use crate::wire::raft::RaftMessage;

fn led(limits: Limits) -> (World, u64) {
    let (mut world, leader) = World::led(3, limits);
    world.run(Duration::from_millis(200));
    (world, leader)
}

#[test]
fn slow_disks_of_all_followers_delay_a_write_and_cause_no_election() {
    let (mut world, leader) = led(cluster_limits());
    let before = world.rig(leader).replica.leadership().clone();
    world.slow_disks = (1..=3).filter(|n| *n != leader).collect();
    world.propose(leader, 1);
    world.run(Duration::from_secs(3));
    assert_eq!(world.rig(leader).replica.leadership(), &before);
    assert!(world.ended.is_empty(), "one disk alone has it");
    world.slow_disks.clear();
    world.settle_and_check();
    assert!(matches!(world.ended[&1], Resolution::Applied { .. }));
}

#[test]
fn a_heartbeat_of_a_new_term_is_answered_once_the_term_is_on_disk() {
    let (mut world, from) = led(cluster_limits());
    let (to, term) = (from % 3 + 1, world.rig(from).replica.leadership().term.0 + 1);
    let beat = RaftMessage { kind: MessageType::MsgHeartbeat as u8, from, to, term, ..RaftMessage::default() };
    let rig = world.rigs.get_mut(&to).unwrap().as_mut().unwrap();
    rig.input(Input::Raft(io::Input::Messages(vec![beat])));
    assert!(rig.outbox.is_empty());
    rig.settle();
    assert_eq!(rig.outbox.len(), 1);
}

#[test]
fn much_that_is_committed_at_once_is_applied_in_parts() {
    let (mut world, leader) = led(Limits { max_entry_bytes: 16 << 20, ..cluster_limits() });
    world.slow_disks = vec![leader];
    world.input(leader, Input::Propose((0..24).map(|call| proposal(call, 512 << 10)).collect()));
    world.run(Duration::from_millis(200));
    let rig = world.rigs.get_mut(&leader).unwrap().as_mut().unwrap();
    rig.sync();
    let mut parts = vec![rig.resolved().len()];
    while parts.len() < 24 && rig.replica.poll_timeout().is_some_and(|at| at <= rig.now) {
        rig.input(Input::Timeout);
        parts.push(rig.resolved().len());
    }
    assert!(parts[0] < 24 && parts.iter().sum::<usize>() == 24, "{parts:?}");
}

#[test]
fn in_a_series_of_writes_a_commit_travels_with_the_next_entries_or_soon_after() {
    let (mut world, leader) = led(cluster_limits());
    let mut messages = Vec::new();
    for call in 0..80 {
        let before = world.sent;
        world.propose(leader, call);
        deliver_at_once(&mut world);
        assert!(matches!(world.ended[&call], Resolution::Applied { .. }));
        messages.push(world.sent - before);
    }
    assert!(messages[60] >= 8 && messages[79] == 2, "{messages:?}");
    let due = world.rig(leader).replica.poll_timeout().unwrap();
    assert_eq!(due.since(world.now), Duration::from_millis(2));
    world.now = due;
    world.input(leader, Input::Timeout);
    deliver_at_once(&mut world);
    assert!((1..=3).all(|n| world.rig(n).state.index() == world.rig(leader).state.index()));
}

/// Lets all messages arrive and all disks finish, while no time passes.
fn deliver_at_once(world: &mut World) {
    while let Some((_, Packet::Message(message))) = world.queue.pop_first() {
        world.input(message.to, Input::Raft(io::Input::Messages(vec![message])));
        for n in 1..=3 {
            world.rigs.get_mut(&n).unwrap().as_mut().unwrap().settle();
            world.collect(n);
        }
    }
}
