//! One server in a seeded world: many seeds, each with its own faults (R7.1, R7.3, R7.4, R7.7).
//! What the environment says is in `rig.rs`.

use holdfast::internal::base::id::ReplicaId;
use holdfast::internal::base::time::Instant;
use holdfast::internal::consensus::raft;
use holdfast::internal::consensus::raft::RaftReplica;
use holdfast::internal::consensus::{Input, Output, Recovered, Replica};
use holdfast::internal::sim::context::{Event, Nemesis};
use holdfast::internal::sim::history::{Outcome, Reply, Request};
use holdfast::internal::sim::host::disk::{Disk, snapshot_bytes};
use holdfast::internal::sim::oracle::Oracle;
use holdfast::internal::sim::{Options, World};

use crate::rig::{Worlds, run, try_few_seeds};

const ONE: Worlds = Worlds {
    seeds: 50,
    of: |seed| Options::from_seed(seed).sometimes_on_small_disks(),
    with_mutant: Options::with_mutant_in_one,
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(3, ONE.of, run);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    ONE.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    ONE.try_seeds(1);
}

// R7.3
#[test]
#[ignore = "needs an optimized build"]
fn the_same_seed_gives_the_same_trace() {
    ONE.replay(12);
}

// The server stands still for longer than any node may be silent, while heartbeats go on arriving.
#[test]
#[ignore = "needs an optimized build"]
fn long_stall_marks_no_node_down() {
    let seconds = std::time::Duration::from_secs;
    let (mut beats, mut marked) = (0, 0);
    for seed in 0..30 {
        let calm = Options { nemeses: 0, bad_wires: 0, busy: seconds(70), nodes: 5, ..Options::from_seed(seed) };
        let mut world = World::new(calm);
        world.run_until(Instant::ZERO + seconds(10));
        let stopped = world.cx.now;
        world.cx.queue.push(stopped, Event::Nemesis(0, Nemesis::Pause(seconds(45))));
        world.run_until(stopped + seconds(58));
        for operation in world.cx.history.operations.iter().filter(|one| one.returned >= stopped + seconds(45)) {
            beats += usize::from(matches!(operation.outcome, Outcome::Done(Reply::Heard(..))));
            marked += usize::from(matches!(operation.request, Request::Expire { .. }));
        }
    }
    assert!(beats > 100, "{beats}");
    assert_eq!(marked, 0);
}

// R7.4: the power goes while the last record is written, at every byte of it.
#[test]
#[ignore = "needs an optimized build"]
fn log_recovers_from_a_power_cut_at_any_byte_of_the_last_record() {
    let mut cuts = 0;
    for seed in 0..8 {
        let mut world = World::new(Options { nemeses: 0, ..Options::from_seed(seed) });
        for _ in 0..4 {
            // Somewhat later, until a record is written that is not synced.
            world.run_until(world.cx.now + std::time::Duration::from_secs(3));
            let at_rest = |world: &World| world.cx.hosts[0].disk.len() == world.cx.hosts[0].disk.synced();
            while at_rest(&world) && world.step() {}
            let (disk, log, oracle) = (&world.cx.hosts[0].disk, &world.cx.hosts[0].log, &world.cx.oracle);
            let cut_at = |offset| {
                let mut cut = disk.clone();
                let recovered = cut.crash(offset).unwrap();
                (cut, recovered)
            };
            for offset in [disk.synced(), disk.len()] {
                let (cut, recovered) = cut_at(offset);
                oracle.check_snapshot(&recovered).unwrap();
                check_recovery(seed, offset, offset == disk.len(), cut, recovered, log);
            }
            // Every cut in between gives what the first one gave.
            let first = cut_at(disk.synced()).1;
            for offset in disk.synced()..disk.len() {
                let (cut, recovered) = cut_at(offset);
                assert_eq!(cut.len(), disk.synced(), "seed {seed}, cut at {offset}");
                assert_eq!(recovered.entries, first.entries, "seed {seed}, cut at {offset}");
                assert_eq!(recovered.hard_state, first.hard_state, "seed {seed}, cut at {offset}");
                cuts += 1;
            }
        }
    }
    assert!(cuts > 1000, "{cuts}");
}

/// A process that begins with what the disk gives has what was synced, and the last record whole or not at all.
fn check_recovery(seed: u64, offset: usize, whole: bool, mut disk: Disk, recovered: Recovered, oracle: &Oracle) {
    let what = format!("seed {seed}, cut at {offset}");
    let snapshot = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index.0);
    let last = recovered.entries.last().map_or(snapshot, |entry| entry.index.0);
    let mut left = oracle.clone();
    left.recover(&recovered).unwrap_or_else(|why| panic!("{what}: {why}"));
    assert!(if whole { last == oracle.last() } else { last <= oracle.last() }, "{what}: the log ends at {last}");
    let limits = Options::from_seed(seed).replica();
    let mut replica =
        RaftReplica::new(ReplicaId(1), seed, limits, recovered, Some(vec![ReplicaId(1)]), Instant::ZERO).unwrap();
    while let Some(output) = replica.poll_output() {
        match output {
            Output::Raft(raft::Output::Install { .. } | raft::Output::Step(_) | raft::Output::Read(_))
            | Output::Append(_)
            | Output::Apply(_)
            | Output::Lease(_) => {}
            Output::Raft(raft::Output::Persist(persist)) => {
                left.write(&persist.entries);
                disk.write(&persist);
                disk.sync();
                let input = Input::Persisted { ticket: persist.ticket };
                replica.handle_input(Instant::ZERO, holdfast::internal::base::time::WallTime::default(), input);
            }
            Output::WriteSnapshot(meta, state) => {
                let index = meta.index;
                disk.put_snapshot(meta, snapshot_bytes(&state));
                let input = Input::SnapshotWritten { index };
                replica.handle_input(Instant::ZERO, holdfast::internal::base::time::WallTime::default(), input);
            }
            Output::Raft(raft::Output::MarkSecrets(_) | raft::Output::EraseSecrets(_)) => {}
            Output::Compact(index) => disk.compact(index),
            Output::Publish { .. } => {}
        }
    }
    assert!(replica.leadership().ready, "{what}: does not lead");
    assert_eq!(replica.state().digest(), left.replay_to(u64::MAX).digest(), "{what}: another state");
    // And so does the next one.
    let again = disk.recover().unwrap_or_else(|why| panic!("{what}: then {why}"));
    assert_eq!(left.recover(&again), Ok(()), "{what}");
}
