//! Clusters of all kinds in which an operator restores snapshots and clocks are wrong by a year, under the usual faults.

use holdfast::internal::sim::{Mutant, Options, World};

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const RESTORES: Worlds = Worlds {
    seeds: 12,
    of: |seed| if seed % 5 == 4 { Options::with_restores_and_logins(seed) } else { Options::with_restores(seed) },
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_restores(seed) },
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, RESTORES.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    RESTORES.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    RESTORES.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn restores_succeed_on_both_engines_and_through_a_relay() {
    for seed in 0..3 {
        let report = World::new(Options { nemeses: 0, drill: None, ..Options::with_restores(seed) }).run();
        assert!(
            report.injected.contains_key("restores") && report.violations.is_empty(),
            "{seed}: {:?}",
            report.violations
        );
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn restore_that_drops_locks_and_keeps_indexes_is_caught() {
    RESTORES.catch(Mutant::PlainRestore);
}

#[test]
#[ignore = "needs an optimized build"]
fn restore_that_revives_deleted_tokens_is_caught() {
    let with_mutant = |seed, mutant| Options { fault: Some(mutant), ..Options::with_restores_and_logins(seed) };
    Worlds { with_mutant, ..RESTORES }.catch_with(Mutant::RestoreRevoked, 40, &[&["has revived the token"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn uncorrected_calendar_is_caught() {
    RESTORES.catch(Mutant::KeepCalendar);
}
