//! One client writes so many keys at a time that forwarders merge its writes, in every kind of simulated cluster.

use std::time::Duration;

use holdfast::sim::Options;
use holdfast::sim::drills::Scenario;

use crate::rig::{run, seeds, try_all};

fn options(seed: u64) -> Options {
    let scenarios = [Scenario::KillLeader, Scenario::PauseLeader, Scenario::Restart];
    let usual = match seed % 2 {
        0 => Options::with_consul(seed / 2),
        _ => Options {
            consul_clients: 1,
            busy: Duration::from_secs(15),
            // Slow syncs make it likely that a leader fails during a batch.
            sync_time: Duration::from_millis(50),
            drill: Some(scenarios[(seed % 3) as usize]),
            ..Options::relayed(seed)
        },
    };
    Options { key_writers: 24, ..usual }
}

#[test]
fn all_is_well_with_batches_of_writes() {
    let mut batches = 0;
    try_all(seeds(16), options, run, |report| batches += report.batches);
    assert!(batches > 100 || seeds(16).count() < 16, "hardly any writes were merged: {batches}");
}

#[test]
fn calls_that_wait_for_the_audit_log_keep_every_guarantee() {
    try_all(seeds(6), |seed| Options { enforces_audit: true, ..options(seed) }, run, drop);
}
