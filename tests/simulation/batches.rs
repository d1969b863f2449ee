//! One client writes so many keys at a time that forwarders merge its writes, in every kind of simulated cluster.

use std::time::Duration;

use holdfast::internal::sim::Options;
use holdfast::internal::sim::scenarios::Scenario;

use crate::rig::{run, run_briefly, seeds, try_all, try_few_seeds};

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
fn a_few_seeds_pass() {
    try_few_seeds(2, options, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_with_batches_of_writes() {
    let mut batches = 0;
    try_all(seeds(16), options, run, |report| batches += report.batches);
    assert!(batches > 100 || seeds(16).count() < 16, "hardly any writes were merged: {batches}");
}

#[test]
#[ignore = "needs an optimized build"]
fn calls_that_wait_for_the_audit_log_keep_every_guarantee() {
    try_all(seeds(6), |seed| Options { enforces_audit: true, ..options(seed) }, run, drop);
}

// The checkers excuse an unanswered call after any other fault.
#[test]
#[ignore = "needs an optimized build"]
fn a_call_whose_audit_sync_fails_is_answered() {
    let calm = |seed| Options { nemeses: 0, drill: None, bad_wires: 0, keep_log: true, ..Options::relayed(seed) };
    let mut refusals = 0;
    for seed in seeds(4) {
        let report = run(Options { enforces_audit: true, ..calm(seed) });
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
        refusals += report.log.iter().filter(|line| line.contains("audit.enforce")).count();
    }
    assert!(refusals > 0 || seeds(4).count() < 4);
}
