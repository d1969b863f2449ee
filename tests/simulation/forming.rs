//! Clusters that form as Consul's do, and whose servers leave or are all replaced at once, under the usual faults.

use std::time::Duration;

use holdfast::internal::sim::Options;

use crate::rig::{Worlds, run_briefly, seeds, try_all};

const FORMING: Worlds = Worlds {
    seeds: 12,
    of: Options::with_forming,
    with_mutant: |seed, mutant| Options { fault: Some(mutant), ..Options::with_forming(seed) },
};

/// Returns a short world with few clients, whose servers are replaced once.
fn short(seed: u64, is_hub_late: bool) -> Options {
    let mut options = Options::with_forming(seed);
    let forming = options.forming.as_mut().unwrap();
    (forming.replacements, forming.is_hub_late, forming.departures) = (1, is_hub_late, 0);
    Options { busy: Duration::from_secs(16), nodes: 1, others: 1, lockers: 0, sessions: 0, keepers: 1, ..options }
}

#[test]
fn each_shape_forms_and_returns_after_a_replacement() {
    try_all(
        seeds(6),
        |seed| short(seed, false),
        run_briefly,
        |report| {
            assert!(report.answered > 0, "seed {}", report.seed);
            assert_eq!(report.injected.get("replacements of all servers"), Some(&1), "seed {}", report.seed);
        },
    );
}

#[test]
fn servers_that_leave_lose_no_write_and_return() {
    let of = |seed| {
        let mut options = short(seed, false);
        let forming = options.forming.as_mut().unwrap();
        (forming.replacements, forming.departures) = (0, 2);
        Options { drill: None, ..options }
    };
    let mut departures = 0;
    try_all(seeds(3), of, run_briefly, |report| departures += report.injected.get("departures").unwrap_or(&0));
    assert!(departures > 0);
}

#[test]
fn health_names_the_server_without_which_the_others_cannot_meet() {
    let of = |seed| Options { nemeses: 0, drill: None, ..short(seed, true) };
    let mut reported = 0;
    // In the other worlds, all servers name each other.
    try_all(seeds(3).filter(|seed| seed % 3 != 1), of, run_briefly, |report| {
        reported += report.injected.get("missing names reported").unwrap_or(&0);
    });
    assert!(reported > 0, "no server was without a leader");
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    FORMING.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    FORMING.try_seeds(1);
}

/// Two clusters with their agents, on one network that reuses addresses.
mod projects {
    use holdfast::internal::sim::projects::{ProjectMutant, run};

    use crate::rig::{number, seeds};

    fn try_seeds(seeds: impl Iterator<Item = u64>) {
        let (mut tried, mut failed) = (0, Vec::new());
        for seed in seeds {
            let (log, violation) = run(seed, None, number("HOLDFAST_SIM_SEED").is_some());
            log.iter().for_each(|line| println!("{line}"));
            failed.extend(violation.inspect(|why| println!("\nseed {seed} failed: {why}")).map(|_| seed));
            tried += 1;
        }
        println!("\nseeds tried: {tried}");
        assert!(failed.is_empty(), "these seeds failed (HOLDFAST_SIM_SEED=N shows one again): {failed:?}");
    }

    #[test]
    fn a_seed_passes() {
        try_seeds(seeds(1));
    }

    /// All servers get new addresses and reset no connection, and the first one that the client finds is replaced.
    #[test]
    #[ignore = "needs an optimized build"]
    fn a_client_whose_servers_all_fall_silent_asks_the_configured_name_anew() {
        try_seeds(std::iter::once(1_799_143_133_360));
    }

    #[test]
    #[ignore = "needs an optimized build"]
    fn all_is_well_in_even_seeds() {
        try_seeds(seeds(12).filter(|seed| seed % 2 == 0));
    }

    #[test]
    #[ignore = "needs an optimized build"]
    fn all_is_well_in_odd_seeds() {
        try_seeds(seeds(12).filter(|seed| seed % 2 == 1));
    }

    #[test]
    #[ignore = "needs an optimized build"]
    fn each_rule_finds_its_mutant() {
        for (mutant, rule) in [
            (ProjectMutant::KeepDeadVoters, "have stopped"),
            (ProjectMutant::AnyDatacenter, "the other cluster"),
            (ProjectMutant::FoundAtOnce, "founds a second cluster"),
        ] {
            let mut found = (0..100).filter_map(|seed| run(seed, Some(mutant), false).1);
            assert!(found.any(|violation| violation.contains(rule)), "{mutant:?}");
            println!("the rule has found {mutant:?}");
        }
    }
}
