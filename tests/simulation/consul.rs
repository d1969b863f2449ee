//! Consul's keys and sessions in every kind of simulated cluster, with fault injection.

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

// A server with a full disk forwards stale reads to a leader that cannot commit, and so is not ready.
#[test]
fn a_leader_that_is_not_ready_answers_forwarded_stale_reads() {
    let report = World::new(Options::with_consul(1_798_606_303_015)).run();
    assert!(report.wrongs.is_empty(), "{}", report.wrongs.join("\n"));
}
