//! Health in lasting outages. Every world checks that valid calls do not fail for 10 s without a condition, but few of
//! the ordinary faults last that long. What the environment says is in `rig.rs`.

use holdfast::internal::sim::scenarios::Scenario;
use holdfast::internal::sim::{Mutant, Options};

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const OUTAGES: Worlds = Worlds { seeds: 16, of: with_outage, with_mutant: Options::with_mutant };

/// Returns a cluster, a relayed cluster or a database engine with one lasting outage.
fn with_outage(seed: u64) -> Options {
    let of = [Options::cluster, Options::relayed, Options::with_database][(seed % 3) as usize];
    Options { drill: Some(Scenario::Outage), nemeses: 0, ..of(seed) }
}

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, OUTAGES.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    OUTAGES.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    OUTAGES.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn unreported_conditions_are_caught() {
    OUTAGES.catch(Mutant::HideConditions);
}
