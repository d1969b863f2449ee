//! Worlds of all kinds in which an operator rotates and removes keys, under the usual faults.

use holdfast::sim::{Mutant, Options, World};

use crate::rig::Worlds;

const KEYS: Worlds = Worlds {
    seeds: 20,
    of: Options::with_rotations,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_rotations(seed) },
};

/// Asserts that the checker of the keys, and not only another one, catches a mutant.
fn catch(mutant: Mutant, words: &str) {
    let is_caught = |seed| {
        let report = World::new((KEYS.with_mutant)(seed, mutant)).run();
        report.faults_done > 0 && report.wrongs.iter().any(|violation| violation.contains(words))
    };
    assert!((0..40).any(is_caught), "{mutant:?} was not caught");
}

#[test]
fn all_is_well_in_even_seeds() {
    KEYS.try_seeds(0);
}

#[test]
fn all_is_well_in_odd_seeds() {
    KEYS.try_seeds(1);
}

#[test]
fn follower_that_keeps_a_removed_key_is_caught() {
    catch(Mutant::KeepRemovedKey, "still has the removed key");
}

#[test]
fn deletion_of_other_keys_is_caught() {
    catch(Mutant::DeleteOtherKeys, "lacks a key");
}

#[test]
fn unfinished_reencryption_is_caught() {
    catch(Mutant::LoseReencryption, "re-encryption has not finished");
}
