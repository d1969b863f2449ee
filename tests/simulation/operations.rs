//! A cluster whose data directories are copied, wiped and put back, each followed by the faults that endanger it most.

use holdfast::internal::sim::{Mutant, Options};

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const OPERATIONS: Worlds = Worlds {
    seeds: 12,
    of: Options::with_operations,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_operations(seed) },
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, OPERATIONS.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    OPERATIONS.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    OPERATIONS.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn vote_after_a_loss_of_entries_is_caught() {
    OPERATIONS.catch(Mutant::IgnoreLoss);
}
