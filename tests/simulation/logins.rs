//! Worlds with ACLs in which jobs log in and out, on both engines and behind a relay, under the usual faults.

use holdfast::internal::sim::Options;

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const LOGINS: Worlds = Worlds {
    seeds: 10,
    of: Options::with_logins,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_logins(seed) },
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(3, LOGINS.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    LOGINS.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    LOGINS.try_seeds(1);
}
