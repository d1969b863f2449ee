//! Clusters whose servers have slow uplinks. `cluster.rs` combines such links with all other faults.

use std::time::Duration;

use holdfast::internal::sim::history::Outcome;
use holdfast::internal::sim::scenarios::Scenario;
use holdfast::internal::sim::uplinks::Uplink;
use holdfast::internal::sim::{Options, World};

/// Sends one large transaction to the leader and one to a follower.
fn large_transactions_cause_no_election(bits_per_second: u64, round_trip: Duration) {
    let quiet = Options { nodes: 1, others: 0, keepers: 0, lockers: 0, sessions: 0, ..Options::cluster(1) };
    let sound = Options { servers: 3, spares: 0, nemeses: 0, bad_wires: 0, snapshot_entries: 10_000, ..quiet };
    let mut world = World::new(Options {
        uplinks: vec![Uplink::new(bits_per_second, round_trip / 2); 3],
        drill: Some(Scenario::LargeTransactions),
        busy: Duration::from_secs(45),
        latency: Duration::from_micros(50),
        ..sound
    });
    while world.step() {}
    let large = world.cx.history.operations.iter().filter(|one| format!("{:?}", one.request).contains("Txn"));
    let outcomes: Vec<Outcome> = large.map(|one| one.outcome.clone()).take(3).collect();
    let report = world.run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
    assert_eq!(report.reigns, 1, "an election");
    assert!(matches!(outcomes[..], [Outcome::Done(_), Outcome::Done(_)]), "{outcomes:?}");
}

#[test]
#[ignore = "needs an optimized build"]
fn large_transactions_at_10_mbit_and_50_ms_cause_no_election() {
    large_transactions_cause_no_election(10_000_000, Duration::from_millis(50));
}

#[test]
#[ignore = "needs an optimized build"]
fn large_transactions_at_40_mbit_cause_no_election() {
    large_transactions_cause_no_election(40_000_000, Duration::ZERO);
}
