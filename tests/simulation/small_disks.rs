//! Servers on disks of limited size, which another program fills from time to time (R8.17). A quarter of the seeds in
//! `one_server.rs` and `cluster.rs` have such disks too.

use holdfast::sim::{Mutant, Options, Report};

use crate::rig::{Worlds, run, seeds, try_all};

/// A single server for two seeds, then a cluster for the next two.
fn small(seed: u64) -> Options {
    let usual = if seed % 4 < 2 { Options::from_seed(seed) } else { Options::cluster(seed) };
    usual.on_small_disks()
}

const SMALL: Worlds =
    Worlds { seeds: 0, of: small, with_mutant: |seed, mutant| Options { fault: Some(mutant), ..small(seed) } };

// R8.17
#[test]
fn full_disks_refuse_writes_and_nothing_is_wrong() {
    let (seeds, mut refusals) = (seeds(16), 0);
    let count = |report: Report| refusals += report.injected.get("writes refused for space").copied().unwrap_or(0);
    try_all(seeds.clone(), small, run, count);
    assert!(refusals > 20 || seeds.count() < 16, "{refusals}");
}

// A follower returns with a large backlog while a majority is short of space. The first world has no batches.
#[test]
fn a_needed_follower_keeps_the_room_for_its_snapshot_while_it_catches_up() {
    for key_writers in [13, 24] {
        let report = run(Options { key_writers, ..Options::with_consul(899_441_347_535) });
        assert!(report.wrongs.is_empty(), "{key_writers}: {}", report.wrongs.join("\n"));
    }
}

// R7.2
mutants! {
    SMALL, all of Mutant::OF_SMALL_DISK;
    overstated_free_space_is_caught: OverstateFreeSpace;
    compaction_that_frees_nothing_is_caught: KeepCompactedFiles;
}
