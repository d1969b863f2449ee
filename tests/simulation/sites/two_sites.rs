//! The world of two sites obeys its rules, repeats itself, and catches its mutants.

use holdfast::internal::sim::{Mutant, Options};

use super::script::{Episode, Script, options, run, run_with};
use crate::rig::{seeds, try_all};
use crate::search::until_caught;

/// Each mutant, with the episode that shows it and the violation that it must cause.
const MUTANTS: [(Mutant, Episode, &str); 9] = [
    (Mutant::SiteLoseRegion, Script::change_grant, "a write is applied at the wrong site"),
    (Mutant::SiteWriteTwice, Script::change_grant, "a write is applied twice"),
    (Mutant::SiteLeakToken, Script::change_grant, "the secret of a token has arrived"),
    (Mutant::SiteKeepGrant, Script::narrow_grant, "exceeds the grant"),
    (Mutant::SiteKeepLink, Script::relink, "has crossed without a link"),
    (Mutant::SiteKeepToken, Script::revoke, "exceeds the caller's token"),
    (Mutant::SiteOldAnswer, Script::long_cut, "a site that is cut off has answered"),
    (Mutant::SiteEmptyAnswer, Script::long_cut, "a lookup is empty"),
    (Mutant::SiteLateError, Script::long_cut, "a call waits too long"),
];

#[test]
fn a_seed_passes_and_uses_every_rule() {
    try_all(seeds(1), options, run, |report| {
        println!("{:?} in {} steps: {:?}", report.time, report.steps, report.injected);
        let rules = report.injected.keys().filter(|kind| kind.starts_with("checked "));
        assert_eq!(rules.count(), 11, "seed {}: {:?}", report.seed, report.injected);
    });
}

#[test]
fn the_same_seed_gives_the_same_trace_despite_tls() {
    let trace = |seed, keep_log| {
        let report = run_with(Options { keep_log, ..options(seed) }, &[]);
        (report.hash, report.steps)
    };
    assert_eq!(trace(0, false), trace(0, true));
}

#[test]
#[ignore = "needs an optimized build"]
fn whole_worlds_repeat_themselves_with_and_without_taps() {
    let [tapped, direct] = [1, 2].map(|seed| [(); 2].map(|()| run(options(seed)).hash));
    assert_eq!((tapped[0], direct[0]), (tapped[1], direct[1]));
    assert_ne!(tapped[0], direct[0]);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    try_all(seeds(8).filter(|seed| seed % 2 == 0), options, run, drop);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    try_all(seeds(8).filter(|seed| seed % 2 == 1), options, run, drop);
}

#[test]
fn every_mutant_of_sites_has_a_rule() {
    assert_eq!(MUTANTS.map(|(mutant, ..)| mutant), Mutant::OF_SITES);
}

#[test]
#[ignore = "needs an optimized build"]
fn each_mutant_of_sites_is_caught() {
    for (mutant, episode, text) in MUTANTS {
        until_caught(&format!("{mutant:?}"), 10, |seed| {
            let report = run_with(Options { fault: Some(mutant), ..options(seed) }, &[episode]);
            report.violations.into_iter().find(|violation| violation.contains(text)).filter(|_| report.faults_done > 0)
        });
    }
}
