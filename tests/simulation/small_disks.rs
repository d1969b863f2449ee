//! Servers on disks of limited size, which another program fills from time to time (R8.17). A quarter of the seeds in
//! `one_server.rs` and `cluster.rs` have such disks too.

use std::time::Duration;

use holdfast::internal::base::time::Instant;
use holdfast::internal::sim::{Mutant, Options, Report, World};

use crate::rig::{Worlds, run, seeds, try_all, try_few_seeds};

/// A single server for two seeds, then a cluster for the next two.
fn small(seed: u64) -> Options {
    let usual = if seed % 4 < 2 { Options::from_seed(seed) } else { Options::cluster(seed) };
    usual.on_small_disks()
}

const SMALL: Worlds =
    Worlds { seeds: 0, of: small, with_mutant: |seed, mutant| Options { fault: Some(mutant), ..small(seed) } };

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, small, run);
}

// R8.17
#[test]
#[ignore = "needs an optimized build"]
fn full_disks_refuse_writes_and_nothing_is_wrong() {
    let (seeds, mut refusals) = (seeds(16), 0);
    let count = |report: Report| refusals += report.injected.get("writes refused for space").copied().unwrap_or(0);
    try_all(seeds.clone(), small, run, count);
    assert!(refusals > 20 || seeds.count() < 16, "{refusals}");
}

// A follower returns with a large backlog while a majority is short of space. The first world has no batches.
#[test]
#[ignore = "needs an optimized build"]
fn a_needed_follower_keeps_the_room_for_its_snapshot_while_it_catches_up() {
    for key_writers in [14, 26] {
        let report = run(Options { key_writers, ..Options::with_consul(899_441_347_535) });
        assert!(report.violations.is_empty(), "{key_writers}: {}", report.violations.join("\n"));
    }
}

// The reading of the filled disk arrives behind hundreds of messages.
#[test]
#[ignore = "needs an optimized build"]
fn appends_that_wait_for_a_slow_sync_are_not_written_to_a_disk_that_has_filled() {
    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }
    let of = |seed| {
        let faultless = Options { nemeses: 0, drill: None, bad_wires: 0, spares: 0, ..Options::cluster(seed) };
        let (busy, latency, sync_time) = (Duration::from_secs(16), Duration::from_millis(1), Duration::from_millis(1));
        Options { servers: 3, keepers: 24, disk_blocks: seed % 4 > 0, busy, latency, sync_time, ..faultless }
            .with_full_disk(2, at(10), at(14))
    };
    let script = |options| {
        let mut world = World::new(options);
        world.run_until(at(4));
        world.cx.options.sync_delays = [0, 0, 8].map(Duration::from_secs).to_vec();
        world.run_until(at(10));
        world.cx.options.sync_delays.clear();
        world.run()
    };
    try_all(seeds(4), of, script, drop);
}

// R7.2
mutants! {
    SMALL, all of Mutant::OF_SMALL_DISK;
    overstated_free_space_is_caught: OverstateFreeSpace;
    compaction_that_frees_nothing_is_caught: KeepCompactedFiles;
}
