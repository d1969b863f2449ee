//! Clusters whose data has filled their memory. Locks still change hands, programs register again, and a larger server
//! joins.

use std::collections::BTreeMap;

use holdfast::internal::sim::{Options, Report};

use crate::rig::{run, run_briefly, seeds, try_all, try_few_seeds};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, Options::with_full_memory, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_while_only_growth_is_refused() {
    let (seeds, mut counts) = (seeds(3), BTreeMap::<_, u64>::new());
    let count =
        |report: Report| report.injected.into_iter().for_each(|(kind, n)| *counts.entry(kind).or_default() += n);
    try_all(seeds.clone(), Options::with_full_memory, run, count);
    println!("{counts:?}");
    for kind in [
        "writes refused for memory",
        "locks taken with a full memory",
        "programs that registered again with a full memory",
        "larger servers that joined",
    ] {
        assert!(counts[kind] > 0 || seeds.clone().count() < 3, "no {kind}");
    }
}
