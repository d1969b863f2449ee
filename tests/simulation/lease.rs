//! Servers that lead by a lease in a database: their ways to it are cut, its answers are lost, the row of the lease is
//! deleted, the end of the log is lost, and all that is done to other clusters is done to them (R5.17 to R5.35). The
//! database is `sim::database`.

use holdfast::sim::{Mutant, Options, World};

use crate::rig::Worlds;

const LEASE: Worlds = Worlds { seeds: 60, of: Options::with_database, with_mutant: Options::planted_in_database };

#[test]
fn all_is_well_in_even_seeds() {
    LEASE.try_seeds(0);
}

#[test]
fn all_is_well_in_odd_seeds() {
    LEASE.try_seeds(1);
}

mutants! {
    LEASE, all of Mutant::OF_DATABASE;
    // R5.30
    a_fence_in_memory: FenceInMemory;
    a_lock_that_no_takeover_waits_for: ShareKeyOnly;
    // R5.5
    a_lease_by_the_clock_of_the_server: OwnClock;
    // R5.32
    epochs_that_begin_anew: ReuseEpoch;
    // R5.4
    a_takeover_before_the_end: EarlyTakeover;
    // R5.35
    a_fenced_entry_taken_for_written: TakeForSuccess;
}

// In this world a client subscribes between a server's installing a snapshot and its event loop's hearing of it.
#[test]
fn no_event_is_skipped_silently_after_a_snapshot() {
    let report = World::new(Options::with_database(1_798_200_185_702)).run();
    assert!(report.wrongs.is_empty(), "{}", report.wrongs.join("\n"));
}

/// The database loses the end of its log, by a promotion or otherwise.
const LOSSY: Worlds = Worlds {
    seeds: 16,
    of: Options::with_lossy_database,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_lossy_database(seed) },
};

#[test]
fn fences_never_repeat_in_even_seeds() {
    LOSSY.try_seeds(0);
}

#[test]
fn fences_never_repeat_in_odd_seeds() {
    LOSSY.try_seeds(1);
}

#[test]
fn indexes_that_continue_from_the_end_of_the_log() {
    LOSSY.catch(Mutant::ReuseIndexes);
}
