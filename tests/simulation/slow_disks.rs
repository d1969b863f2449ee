//! Clusters whose disks are slow, all of them or one, under a mix of default and consistent reads.

use std::time::Duration;

use holdfast::internal::sim::Options;
use holdfast::internal::sim::scenarios::Scenario;

use crate::rig::{run, seeds, try_all};

/// Three servers without faults, with these delays of their syncs and a round trip of about 50 ms.
fn calm(seed: u64, delays_ms: [u64; 3]) -> Options {
    let (sync_delays, latency) = (delays_ms.map(Duration::from_millis).to_vec(), Duration::from_millis(25));
    let faultless = Options { nemeses: 0, drill: None, bad_wires: 0, spares: 0, ..Options::cluster(seed) };
    Options { servers: 3, keepers: 8, disk_blocks: false, sync_delays, latency, ..faultless }
}

#[test]
#[ignore = "needs an optimized build"]
fn reads_never_go_back_when_one_disk_is_slower() {
    // Leadership moves, so that the slow disk is the leader's at times.
    let of = |seed| Options { drill: Some(Scenario::Calendars), ..calm(seed, [400, 0, 0]) };
    try_all(seeds(6), of, run, |report| assert!(report.reigns > 1));
}

#[test]
#[ignore = "needs an optimized build"]
fn one_election_is_enough_when_all_disks_are_slow() {
    try_all(seeds(4), |seed| calm(seed, [400; 3]), run, |report| assert_eq!(report.reigns, 1));
}
