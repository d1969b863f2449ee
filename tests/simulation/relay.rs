//! All clients of a seeded cluster are behind a relay. (R4.8 to R4.11, R4.14, R4.17)

use holdfast::internal::sim::scenarios::Scenario;
use holdfast::internal::sim::{Mutant, Options, World};

use crate::rig::{Worlds, run, run_briefly, seeds, try_all, try_few_seeds};

const RELAYED: Worlds = Worlds {
    seeds: 40,
    of: |seed| Options::relayed(seed).sometimes_on_a_bad_day().sometimes_with_few_streams(),
    with_mutant: Options::with_mutant_behind_a_relay,
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, RELAYED.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_behind_a_relay_in_even_seeds() {
    RELAYED.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_behind_a_relay_in_odd_seeds() {
    RELAYED.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn the_same_seed_gives_the_same_trace_behind_a_relay() {
    RELAYED.replay(2);
}

// If only servers fail, a client behind a relay learns the outcome of every write.
#[test]
#[ignore = "needs an optimized build"]
fn leaders_that_die_leave_nothing_unknown_behind_a_relay() {
    let scenarios = [Scenario::KillLeader, Scenario::PauseLeader, Scenario::FlipFlop, Scenario::Restart];
    for (seed, scenario) in (0..12).zip(scenarios.into_iter().cycle()) {
        let calm = Options { nemeses: 0, bad_wires: 0, keepers: 2, ..Options::relayed(seed) };
        let report = World::new(Options { drill: Some(scenario), ..calm }).run();
        assert!(report.violations.is_empty(), "{scenario:?}: {}", report.violations.join("\n"));
        println!("{scenario:?}: {} answered, {} leaderships", report.answered, report.reigns);
        assert_eq!((report.unknown, report.lost), (0, 0), "{seed} {scenario:?}: {}", report.unsure.join("\n"));
    }
}

// R4.17: one server always works, so the relay never fails to move a stream to another server.
#[test]
#[ignore = "needs an optimized build"]
fn targets_that_close_stall_or_lag_cost_no_client_its_stream() {
    let mut lines = Vec::new();
    for seed in 0..6 {
        let calm = Options { nemeses: 0, bad_wires: 0, others: 4, keep_log: true, ..Options::relayed(seed) };
        let report = World::new(Options { drill: Some(Scenario::FailingTargets), ..calm }).run();
        assert!(report.violations.is_empty(), "{seed}: {}", report.violations.join("\n"));
        let count = |kind: &str| report.injected.get(kind).copied().unwrap_or(0);
        assert!(count("connections closed by a proxy") <= 30 * count("targets that close"), "{:?}", report.injected);
        lines.extend(report.log.into_iter().filter(|line| line.contains("kind=stream")));
    }
    let count = |text: &str| lines.iter().filter(|line| line.contains(text)).count();
    assert_eq!(count("transfer failed: connection closed"), 0, "{lines:#?}");
    assert!(count("transfer successful") > 0 && count("transfer failed: trying again") > 0, "{lines:#?}");
    assert_eq!(count("connection recovered"), count("back at the same") + count("the stream stays"), "{lines:#?}");
}

#[test]
#[ignore = "needs an optimized build"]
fn relay_that_moves_between_healthy_servers_answers_every_call() {
    let of = |seed| Options { fault: None, ..Options::with_mutant_behind_a_relay(seed, Mutant::LoseWhileMoving) };
    try_all(seeds(4), of, run, |report| assert!(report.injected.contains_key("relay moves")));
}

// R7.2
mutants! {
    RELAYED, all of Mutant::OF_RELAY;
    resumed_stream_that_skips_entries_is_caught: SkipEntries;
    query_that_blocks_too_long_is_caught: LongerWait;
    torn_event_is_caught: TearMessage;
    request_lost_during_a_relay_move_is_caught: LoseWhileMoving;
}

// A mutant that changes a retried write's sequence number is also caught behind a relay.
#[test]
#[ignore = "needs an optimized build"]
fn write_restamped_by_a_relay_is_caught() {
    RELAYED.catch(Mutant::Restamp);
}

// With this seed, a stray Raft connection used to make the relay forget the leader permanently.
#[test]
#[ignore = "needs an optimized build"]
fn a_relay_keeps_its_leader_after_noise_on_its_port() {
    let report = World::new(Options::relayed(1_798_200_185_269)).run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
}

// The first copy of a heartbeat that the relay had repeated reaches the next leader, and ends its failover TTL.
#[test]
#[ignore = "needs an optimized build"]
fn a_late_copy_of_a_heartbeat_counts_as_the_first_at_a_new_leader() {
    let report = World::new(Options::relayed(1_798_607_374_005)).run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
}

#[test]
#[ignore = "needs an optimized build"]
fn calls_streams_and_stops_that_take_too_long_are_caught() {
    Worlds { with_mutant: |seed, mutant| Options::relayed(seed).with_mutant_on_a_bad_day(mutant), ..RELAYED }
        .catch_delays("relay");
}

/// Returns a world without faults whose relay has more blocking queries than one connection has streams.
fn crowded(seed: u64, fault: Option<Mutant>) -> Options {
    Options { fault, nemeses: 0, drill: None, bad_wires: 0, ..Options::relayed(seed).with_few_streams() }
}

#[test]
#[ignore = "needs an optimized build"]
fn more_queries_than_streams_delay_nothing() {
    try_all(seeds(4), |seed| crowded(seed, None), run_briefly, |report| assert!(report.answered > 0));
}

#[test]
#[ignore = "needs an optimized build"]
fn calls_and_queries_that_queue_behind_others_are_caught() {
    Worlds { with_mutant: |seed, mutant| crowded(seed, Some(mutant)), ..RELAYED }.catch_with(
        Mutant::QueueBehindWaits,
        40,
        &[&["a call has not ended", "without any fault"], &["slept past a write"]],
    );
}
