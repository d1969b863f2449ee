//! Servers that lead by a lease in a database: their ways to it are cut, its answers are lost, the row of the lease is
//! deleted, the end of the log is lost, and all that is done to other clusters is done to them (R5.17 to R5.35). The
//! database is `sim::database`.

use holdfast::internal::sim::{Mutant, Options, World};

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const LEASE: Worlds = Worlds {
    seeds: 40,
    of: |seed| Options::with_database(seed).sometimes_on_a_bad_day(),
    with_mutant: Options::with_mutant_in_database,
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, LEASE.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    LEASE.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    LEASE.try_seeds(1);
}

mutants! {
    LEASE, all of Mutant::OF_DATABASE;
    // R5.30
    unfenced_database_append_is_caught: FenceInMemory;
    lease_lock_that_does_not_block_takeover_is_caught: ShareKeyOnly;
    // R5.5
    lease_timed_by_the_server_clock_is_caught: OwnClock;
    // R5.32
    reused_epoch_is_caught: ReuseEpoch;
    // R5.4
    early_lease_takeover_is_caught: EarlyTakeover;
    // R5.35
    fenced_entry_counted_as_written_is_caught: TakeForSuccess;
}

// In this world a client subscribes between a server's installing a snapshot and its event loop's hearing of it.
#[test]
#[ignore = "needs an optimized build"]
fn no_event_is_skipped_silently_after_a_snapshot() {
    let report = World::new(Options::with_database(1_798_200_185_702)).run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
}

/// The database loses the end of its log, by a promotion or otherwise.
const LOSSY: Worlds = Worlds {
    seeds: 16,
    of: Options::with_lossy_database,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_lossy_database(seed) },
};

#[test]
fn a_few_seeds_pass_with_a_lossy_database() {
    try_few_seeds(2, LOSSY.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn fences_never_repeat_in_even_seeds() {
    LOSSY.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn fences_never_repeat_in_odd_seeds() {
    LOSSY.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn reused_indexes_are_caught() {
    LOSSY.catch(Mutant::ReuseIndexes);
}
