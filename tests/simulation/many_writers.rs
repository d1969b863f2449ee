//! So many clients write through one relay that their writes wait for each other there, while leaders fail.

use std::time::Duration;

use holdfast::internal::sim::Options;
use holdfast::internal::sim::scenarios::Scenario;

use crate::rig::{run, run_briefly, seeds, try_all, try_few_seeds};

fn options(seed: u64) -> Options {
    let scenarios = [Scenario::KillLeader, Scenario::PauseLeader, Scenario::Restart];
    Options {
        keepers: 80,
        busy: Duration::from_secs(15),
        // Slow syncs keep many writes in progress.
        sync_time: Duration::from_millis(50),
        snapshot_entries: 500,
        drill: Some(scenarios[(seed % 3) as usize]),
        ..Options::relayed(seed)
    }
}

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, options, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_with_many_writers() {
    let mut entries = 0;
    try_all(seeds(6), options, run, |report| entries += report.entries);
    assert!(entries > 100, "the clients have hardly written: {entries}");
}
