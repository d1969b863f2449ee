//! A cluster in a seeded world: partitions (one-way too), crashes with torn disks, pauses, stalled disks, clocks that go
//! wrong, slow ways, members that come and go, leadership handed over, snapshots installed (R7.1 to R7.4, R7.7 to R7.9,
//! R7.15 to R7.17, R8.4, R8.5). What the environment says is in `rig.rs`.

use holdfast::internal::sim::scenarios::Scenario;
use holdfast::internal::sim::{Mutant, Options, World};

use crate::rig::{Worlds, run_briefly, try_few_seeds};

const CLUSTER: Worlds = Worlds {
    seeds: 40,
    of: |seed| {
        Options::cluster(seed)
            .sometimes_on_small_disks()
            .sometimes_on_slow_links()
            .sometimes_on_a_bad_day()
            .sometimes_with_few_streams()
    },
    with_mutant: Options::with_mutant,
};

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, CLUSTER.of, run_briefly);
}

// R8.3, R8.4, R8.5
#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    CLUSTER.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    CLUSTER.try_seeds(1);
}

// R8.17: a new server on a small disk receives a log that is longer than its disk has room for.
#[test]
#[ignore = "needs an optimized build"]
fn a_new_server_does_not_fill_its_disk_with_the_log() {
    for seed in [1_798_290_000_006, 1_798_290_000_036] {
        let report = World::new(Options::cluster(seed).sometimes_on_small_disks()).run();
        assert!(report.violations.is_empty(), "seed {seed}: {}", report.violations.join("\n"));
    }
}

// R7.3
#[test]
#[ignore = "needs an optimized build"]
fn the_same_seed_gives_the_same_trace() {
    CLUSTER.replay(4);
}

// R2.14 to R2.18: one leader after another, often the same one again, under locks, sessions, writes and parked queries.
// Whoever asked is answered in full, or refused; the checkers would see a mix.
#[test]
#[ignore = "needs an optimized build"]
fn a_hundred_leaders_lose_nothing() {
    let busy = std::time::Duration::from_secs(110);
    let calm = Options { nemeses: 0, spares: 0, lockers: 2, keepers: 2, sessions: 1, ..Options::cluster(7) };
    let report = World::new(Options { busy, drill: Some(Scenario::FlipFlop), ..calm }).run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
    assert!(report.reigns >= 100, "{} leaderships", report.reigns);
    assert_eq!(report.unknown, 0);
    println!("{} leaderships, {} answered, {} in sessions", report.reigns, report.answered, report.stamped);
}

// R7.2
mutants! {
    CLUSTER, all of Mutant::OF_CLUSTER;
    double_vote_is_caught: VoteTwice;
    ack_from_the_wrong_follower_is_caught: SwapSender;
    commit_without_a_quorum_is_caught: CommitEarly;
    follower_serving_as_leader_is_caught: ServeAsFollower;
    endless_lease_is_caught: EndlessLease;
    clock_stopped_during_a_pause_is_caught: ClockStopsInPause;
    bootstrap_by_a_single_server_is_caught: FoundAlone;
    damaged_snapshot_install_is_caught: SnapshotWithoutTail;
    unwritten_snapshot_install_is_caught: ForgetInstall;
    corrupted_state_is_caught: FlipState;
    ack_of_unwritten_entries_is_caught: AckUnwritten;
    forgotten_term_is_caught: ForgetTerm;
    unknown_outcome_reported_as_refused_is_caught: UnknownAsRefused;
    unwritten_cluster_file_is_caught: ForgetCluster;
    leading_without_heartbeat_replies_is_caught: LeadAlone;
    entry_corrupted_in_transit_is_caught: AlterEntry;
    // R1.67, R2.20
    retry_of_a_sent_write_is_caught: RetrySentWrite;
    uncommitted_membership_change_is_caught: ChangeAtOnce;
    early_vote_after_a_restart_is_caught: VoteAtOnce;
    // R1.89, R1.99
    stale_reply_at_a_deadline_is_caught: StaleAtDeadline;
    // R1.83
    false_last_contact_is_caught: SayJustHeard;
    // R2.25, R2.32
    retry_with_a_new_sequence_number_is_caught: NewSequence;
    // R2.29
    unreplicated_session_state_is_caught: LeaderMemory;
    // R2.27
    session_expiry_by_a_local_clock_is_caught: LocalExpiry;
    session_expiry_by_leader_wall_clocks_is_caught: CalendarExpiry;
    // R2.25
    dropped_unacknowledged_reply_is_caught: DropReplies;
    // R2.32
    restamped_forwarded_write_is_caught: Restamp;
    // R2.22
    unchecked_session_key_is_caught: AnyKey;
}

// What a single server's machine can do wrong is found among several too.
#[test]
#[ignore = "needs an optimized build"]
fn write_proposed_twice_is_caught() {
    CLUSTER.catch(Mutant::ProposeTwice);
}

#[test]
#[ignore = "needs an optimized build"]
fn ack_before_sync_is_caught() {
    CLUSTER.catch(Mutant::AckBeforeSync);
}

#[test]
#[ignore = "needs an optimized build"]
fn lost_event_is_caught() {
    CLUSTER.catch(Mutant::DropEvent);
}

#[test]
#[ignore = "needs an optimized build"]
fn calls_streams_and_stops_that_take_too_long_are_caught() {
    Worlds { with_mutant: |seed, mutant| Options::cluster(seed).with_mutant_on_a_bad_day(mutant), ..CLUSTER }
        .catch_delays("server");
}
