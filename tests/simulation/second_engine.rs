//! One server in a seeded world, as in `one_server.rs`, but over the second engine: what a user sees of a server does
//! not depend on how it agrees.

use holdfast::consensus::engine::Engine;
use holdfast::sim::Options;

use crate::rig::Worlds;

const SECOND: Worlds = Worlds { seeds: 100, of: world, with_mutant: Options::planted_in_one };

fn world(seed: u64) -> Options {
    Options { engine: Engine::Memory, ..Options::from_seed(seed) }
}

#[test]
fn all_is_well_in_even_seeds() {
    SECOND.try_seeds(0);
}

#[test]
fn all_is_well_in_odd_seeds() {
    SECOND.try_seeds(1);
}
