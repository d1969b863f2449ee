//! Consul's keys and sessions in worlds of all kinds, under their faults.

use holdfast::sim::{Mutant, Options, World};

use crate::rig::Worlds;

const CONSUL: Worlds = Worlds {
    seeds: 24,
    of: Options::with_consul,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_consul(seed) },
};

#[test]
fn all_is_well_in_even_seeds() {
    CONSUL.try_seeds(0);
}

#[test]
fn all_is_well_in_odd_seeds() {
    CONSUL.try_seeds(1);
}

#[test]
fn each_checker_catches_its_mutant() {
    for (mutant, finding) in [
        (Mutant::KvLoseWrite, "not linearizable"),
        (Mutant::KvStealLock, "two holders"),
        (Mutant::KvSingleTtl, "a session ended early"),
    ] {
        let is_caught = |seed| {
            let report = World::new((CONSUL.with_mutant)(seed, mutant)).run();
            report.faults_done > 0 && report.wrongs.iter().any(|violation| violation.starts_with(finding))
        };
        assert!((0..20).any(is_caught), "{mutant:?}");
    }
}
