//! Slow and hanging disks, and long round trips.

use std::time::Duration;

use super::{Packet, World, cluster_limits, id};
use crate::base::id::CallId;
use crate::consensus::raft::io;
use crate::consensus::{Input, Limits, Notice, Replica, Resolution};

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns a cluster with a leader that holds its lease.
fn led(seed: u64, limits: Limits, round_trip: Duration, sync_time: Duration) -> (World, u64) {
    let mut world = World::new(seed, 3, limits);
    (world.latency, world.sync_time) = (round_trip / 2, sync_time);
    let leader = world.elect();
    world.run(Duration::from_secs(1) + sync_time * 2);
    assert!(world.leases[&leader] > world.now);
    (world, leader)
}

#[test]
fn no_follower_shows_a_write_before_the_leader_does() {
    let (mut world, leader) = led(1, cluster_limits(), millis(1), Duration::ZERO);
    let (before, follower) = (world.rig(leader).state.index(), leader % 3 + 1);
    world.slow_disks = vec![leader];
    world.propose(leader, 1);
    world.run(millis(300));
    world.propose(leader, 2);
    world.input(follower, Input::ReadIndex { id: CallId(7) });
    world.run(millis(300));
    assert!(world.rig(leader).replica.node.raft.raft_log.committed > before.0);
    assert!(world.leases[&leader] > world.now);
    assert_eq!(world.reads.get(&7), Some(&true));
    assert_eq!([1, 2, 3].map(|n| world.rig(n).state.index()), [before; 3]);
    // The followers need not wait for the next heartbeat.
    world.slow_disks.clear();
    world.run(millis(25));
    assert_eq!([1, 2, 3].map(|n| world.rig(n).state.index().0), [before.0 + 2; 3]);
}

#[test]
fn consistent_reads_succeed_at_long_round_trips() {
    let patient = Limits { tick: millis(100), ..cluster_limits() };
    for (limits, round_trip) in [(cluster_limits(), 50), (cluster_limits(), 120), (patient, 200)] {
        let (mut world, leader) = led(2, limits, millis(round_trip), millis(400));
        for call in 0..30 {
            world.propose(leader, call);
            world.input(call % 3 + 1, Input::ReadIndex { id: CallId(call) });
            world.run(millis(70));
        }
        world.run(Duration::from_secs(2));
        assert_eq!(world.reads.values().filter(|ok| **ok).count(), 30, "{round_trip} ms: {:?}", world.reads);
    }
}

#[test]
fn elections_finish_on_slow_disks_and_their_leader_stays() {
    for (sync_ms, within_s) in [(400, 5), (2000, 40)] {
        for seed in 0..20 {
            let (mut world, old) = World::led(seed, cluster_limits());
            world.run(millis(300));
            (world.latency, world.sync_time) = (millis(25), millis(sync_ms));
            world.crash(old);
            let crashed = world.now;
            while world.leader().is_none() {
                world.step();
                assert!(world.now.since(crashed).as_secs() < within_s, "seed {seed}, syncs of {sync_ms} ms");
            }
            let new = world.elect();
            let term = world.rig(new).replica.leadership().term;
            world.start(old);
            for call in 0..40 {
                world.propose(new, call);
                world.run(millis(330));
            }
            assert_eq!((world.leader(), world.rig(new).replica.leadership().term), (Some(new), term), "seed {seed}");
        }
    }
}

#[test]
fn leadership_is_transferred_on_slow_disks() {
    let (mut world, leader) = led(3, cluster_limits(), millis(50), millis(400));
    for call in 0..2 {
        world.propose(leader, call);
        world.run(millis(50));
    }
    let to = leader % 3 + 1;
    world.input(leader, Input::Transfer { id: CallId(1_000_001), to: Some(id(to)) });
    world.run(Duration::from_secs(3));
    assert!(matches!(world.other_ends[&1_000_001], Resolution::Applied { .. }), "{:?}", world.other_ends);
    assert_eq!(world.leader(), Some(to));
}

// R8.4
#[test]
fn writes_resume_within_three_seconds_when_only_the_leaders_sync_hangs() {
    for limits in [cluster_limits(), Limits { tick: millis(100), ..cluster_limits() }] {
        let (mut world, old) = led(4, limits, millis(10), millis(5));
        world.slow_disks = vec![old];
        let (hung, mut call) = (world.now, 0);
        while !world.ended.values().any(|ended| matches!(ended, Resolution::Applied { .. })) {
            call += 1;
            world.propose(world.leader().unwrap_or(old), call);
            world.run(millis(40));
            assert!(world.now.since(hung) < Duration::from_secs(3));
        }
        world.run(Duration::from_secs(3) - world.now.since(hung));
        assert_eq!(world.ended[&1], Resolution::Unknown, "the old leader's callers may ask the new one");
        // The process ends only at its own limit, and `World` fails if it does.
        world.run(Duration::from_secs(25));
        world.slow_disks.clear();
        world.settle_and_check();
    }
}

#[test]
fn a_leader_hands_over_when_only_its_disk_becomes_slow_step_by_step() {
    let (mut world, old) = led(7, cluster_limits(), millis(10), Duration::ZERO);
    for (call, sync_ms) in (0..).zip([400, 800, 1200, 2500]) {
        assert_eq!(world.leader(), Some(old));
        world.slow_disks = vec![old];
        world.propose(old, call);
        world.run(millis(sync_ms));
        world.slow_disks.clear();
        world.run(millis(20));
    }
    assert_ne!(world.elect(), old);
}

#[test]
fn a_leader_stays_when_all_disks_become_slow_together() {
    let (mut world, leader) = led(5, cluster_limits(), millis(10), Duration::ZERO);
    let term = world.rig(leader).replica.leadership().term;
    world.sync_time = Duration::from_secs(3);
    for call in 0..50 {
        world.propose(leader, call);
        world.run(millis(700));
    }
    assert_eq!((world.leader(), world.rig(leader).replica.leadership().term), (Some(leader), term));
}

#[test]
fn an_installation_may_take_any_time_while_its_syncs_finish() {
    let (mut world, leader) = led(6, Limits { snapshot_entries: 10, ..cluster_limits() }, millis(1), Duration::ZERO);
    let behind = leader % 3 + 1;
    world.crash(behind);
    for call in 0..60 {
        world.propose(leader, call);
        world.run(millis(20));
    }
    world.start(behind);
    while !world.queue.values().any(|packet| matches!(packet, Packet::Snapshot(..))) {
        world.step();
        assert!(world.now.as_nanos() < 60_000_000_000, "no snapshot was sent");
    }
    world.slow_disks = vec![behind];
    for _ in 0..40 {
        world.run(Duration::from_secs(2));
        world.input(behind, Input::Raft(io::Input::SnapshotSynced));
    }
    // Without further progress the limit applies again.
    let rig = world.rigs.get_mut(&behind).unwrap().as_mut().unwrap();
    assert!(rig.pending_install.is_some());
    for _ in 0..301 {
        rig.now += millis(100);
        rig.input(Input::Timeout);
    }
    assert!(rig.notices.iter().any(|notice| matches!(notice, Notice::Fatal(_))));
}
