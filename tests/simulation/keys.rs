//! Worlds of all kinds in which an operator rotates and removes keys, under the usual faults.

use holdfast::internal::sim::{Mutant, Options};

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const KEYS: Worlds = Worlds {
    seeds: 10,
    of: Options::with_rotations,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_rotations(seed) },
};

/// Asserts that the checker of the keys, and not only another one, catches a mutant.
fn catch(mutant: Mutant, words: &str) {
    KEYS.catch_with(mutant, 40, &[&[words]]);
}

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, KEYS.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    KEYS.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    KEYS.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn follower_that_keeps_a_removed_key_is_caught() {
    catch(Mutant::KeepRemovedKey, "still has the removed key");
}

#[test]
#[ignore = "needs an optimized build"]
fn deletion_of_other_keys_is_caught() {
    catch(Mutant::DeleteOtherKeys, "lacks a key");
}

#[test]
#[ignore = "needs an optimized build"]
fn unfinished_reencryption_is_caught() {
    catch(Mutant::LoseReencryption, "re-encryption has not finished");
}
