//! Consul's keys and sessions in every kind of simulated cluster, with fault injection.

use holdfast::internal::sim::{Mutant, Options, World};

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const CONSUL: Worlds = Worlds {
    seeds: 12,
    of: Options::with_consul,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_consul(seed) },
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, CONSUL.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    CONSUL.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    CONSUL.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn each_checker_catches_its_mutant() {
    for (mutant, finding) in [
        (Mutant::KvLoseWrite, "not linearizable"),
        (Mutant::KvLoseVersion, "the history of keys lacks"),
        (Mutant::KvStealLock, "two holders"),
        (Mutant::KvSingleTtl, "a session ended early"),
    ] {
        CONSUL.catch_with(mutant, 20, &[&[finding]]);
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_query_that_stays_silent_in_a_partition_is_caught() {
    let with_mutant = |seed, mutant| Options { fault: Some(mutant), ..Options::with_consul(16 * seed + 1) };
    Worlds { with_mutant, ..CONSUL }.catch_with(Mutant::KvSilentGuard, 100, &[&["left in silence"]]);
}

// A server with a full disk forwards stale reads to a leader that cannot commit, and so is not ready.
#[test]
#[ignore = "needs an optimized build"]
fn a_leader_that_is_not_ready_answers_forwarded_stale_reads() {
    let report = World::new(Options::with_consul(1_798_606_303_015)).run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
}
