//! Tests that replicas low on disk space lead only if no other can.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{World, cluster_limits, id};
use crate::consensus::raft::io::{self, Disks};
use crate::consensus::{Input, Replica};

impl World {
    /// Tells every replica which disks are low on space, and whether its own is full.
    fn are_short(&mut self, short: &[u64], full: &[u64]) {
        let all: Vec<u64> = self.rigs.keys().copied().collect();
        for n in all {
            let short: BTreeSet<_> = short.iter().map(|n| id(*n)).collect();
            self.input(
                n,
                Input::Raft(io::Input::Disks(Disks { short, is_full: full.contains(&n), ..Disks::default() })),
            );
        }
    }
}

// R8.17
#[test]
fn replica_with_free_space_is_elected() {
    for seed in 0..20 {
        let (mut world, leader) = World::led(seed, cluster_limits());
        let (short, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        world.are_short(&[short], &[]);
        world.run(Duration::from_millis(500));
        world.crash(leader);
        world.run(Duration::from_secs(2));
        assert_eq!(world.leader(), Some(other), "seed {seed}");
    }
}

// R8.17: nobody waits for a log that cannot win
#[test]
fn replica_low_on_space_leads_if_only_its_log_is_complete() {
    for seed in 0..10 {
        let (mut world, leader) = World::led(seed, cluster_limits());
        let (short, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        world.run(Duration::from_millis(500));
        world.cut = vec![other];
        (1..20).for_each(|call| world.propose(leader, call));
        world.run(Duration::from_millis(300));
        world.crash(leader);
        world.are_short(&[short], &[]);
        world.cut.clear();
        world.run(Duration::from_secs(6));
        assert_eq!(world.leader(), Some(short), "seed {seed}");
        world.settle_and_check();
    }
}

// R8.17
#[test]
fn election_is_not_delayed_when_all_replicas_are_low_on_space() {
    for seed in 0..10 {
        let (mut world, leader) = World::led(seed, cluster_limits());
        world.are_short(&[1, 2, 3], &[]);
        world.crash(leader);
        world.run(Duration::from_secs(2));
        assert!(world.leader().is_some(), "seed {seed}");
    }
}

// R8.17
#[test]
fn stopping_leader_hands_over_to_a_replica_with_free_space() {
    for seed in 0..10 {
        let (mut world, leader) = World::led(seed, cluster_limits());
        let (short, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        world.run(Duration::from_millis(500));
        world.are_short(&[short], &[]);
        world.input(leader, Input::Stop);
        world.run(Duration::from_millis(300));
        assert_eq!(world.elect(), other, "seed {seed}");
    }
}

// R8.17
#[test]
fn a_full_disk_takes_no_entries_and_has_them_all_later() {
    let (mut world, leader) = World::led(2, cluster_limits());
    let full = leader % 3 + 1;
    world.run(Duration::from_millis(500));
    let term = world.rig(leader).replica.leadership().term;
    world.are_short(&[full], &[full]);
    let before = world.rig(full).disk.entries.len();
    for call in 1..400 {
        world.propose(leader, call);
        world.step();
    }
    world.run(Duration::from_secs(3));
    assert_eq!(world.rig(full).disk.entries.len(), before);
    assert_eq!(world.rig(leader).replica.leadership().term, term, "nobody disturbs the leader");
    world.are_short(&[], &[]);
    world.settle_and_check();
}
