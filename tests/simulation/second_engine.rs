//! One server in a seeded world, as in `one_server.rs`, but over the second engine: what a user sees of a server does
//! not depend on how it agrees.

use holdfast::internal::consensus::engine::Engine;
use holdfast::internal::sim::{Options, World};

use crate::rig::{Worlds, run, try_few_seeds};

const SECOND: Worlds = Worlds { seeds: 50, of: world, with_mutant: Options::with_mutant_in_one };

fn world(seed: u64) -> Options {
    Options { engine: Engine::Memory, ..Options::from_seed(seed) }
}

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(3, SECOND.of, run);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    SECOND.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    SECOND.try_seeds(1);
}

// The server loses power during a pause, and the next process accepts a connection that was waiting.
#[test]
#[ignore = "needs an optimized build"]
fn a_read_may_be_answered_by_the_successor_of_a_paused_process() {
    let report = World::new(world(1_798_840_975_006)).run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
}
