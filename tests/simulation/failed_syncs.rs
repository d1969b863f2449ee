//! Syncs that fail, and power cuts after them: nothing acknowledged rests on what a failed sync left behind. Rule: R7.4.
//!
//! `rig.rs` describes the variables that select other seeds.

use std::cell::Cell;
use std::time::Duration;

use holdfast::internal::base::time::Instant;
use holdfast::internal::sim::context::{Event, Nemesis};
use holdfast::internal::sim::{Mutant, Options, Report, World};

use crate::rig::{number, seeds, try_all, try_few_seeds};
use crate::search::until_caught;

/// Seeds within which a thousand power cuts must have happened.
const SEEDS_MAX: u64 = 1000;
/// Between two failed syncs.
const EVERY: Duration = Duration::from_secs(4);

/// A world where a sync fails again and again, and some time after it, often when another process has gone on, the power
/// goes.
fn live_with_failing_syncs(options: Options) -> Report {
    let (busy, servers) = (options.busy, options.servers as u64);
    let mut world = World::new(options);
    let mut at = Instant::ZERO + EVERY;
    while at < Instant::ZERO + busy {
        let host = world.cx.rng.below(servers) as usize;
        world.cx.queue.push(at, Event::Nemesis(host, Nemesis::FailDisk));
        let wait = Duration::from_millis(100) + world.cx.rng.jitter(EVERY);
        world.cx.queue.push(at + wait, Event::Nemesis(host, Nemesis::CutPower));
        at += EVERY;
    }
    world.run()
}

/// Every eighth world is a cluster.
fn world(seed: u64) -> Options {
    if seed.is_multiple_of(8) { Options::cluster(seed) } else { Options::from_seed(seed) }
}

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, world, live_with_failing_syncs);
}

// R7.4
#[test]
#[ignore = "needs an optimized build"]
fn a_thousand_power_cuts_among_failing_syncs_take_nothing_that_was_acknowledged() {
    let (cuts, failed) = (Cell::new(0), Cell::new(0));
    let has_count = number("HOLDFAST_SIM_SEEDS").or(number("HOLDFAST_SIM_SEED")).is_some();
    let seeds = seeds(SEEDS_MAX).take_while(|_| has_count || cuts.get() < 1000);
    let add = |report: Report| {
        let count = |kind| report.injected.get(kind).copied().unwrap_or(0);
        cuts.set(cuts.get() + count("power cuts"));
        failed.set(failed.get() + count("failed syncs"));
    };
    try_all(seeds, world, live_with_failing_syncs, add);
    let (cuts, failed) = (cuts.get(), failed.get());
    println!("{cuts} power cuts, {failed} failed syncs, lost 0");
    assert!(has_count || cuts >= 1000, "only {cuts} power cuts");
    assert!(cuts < 100 || failed > cuts / 4, "only {failed} syncs failed");
}

// R7.2, R7.4: `mutants.rs` has the same for a server that is alone.
#[test]
#[ignore = "needs an optimized build"]
fn replica_that_acknowledges_unsynced_entries_is_caught() {
    until_caught("TrustMemory", 100, |seed| {
        let options = Options { fault: Some(Mutant::TrustMemory), nemeses: 0, drill: None, ..Options::cluster(seed) };
        live_with_failing_syncs(options)
            .violations
            .into_iter()
            .find(|violation| violation.contains(" vouches for entry "))
    });
}
