//! Tests of the decisions that follow from free disk space.

use super::*;

const LEAST: u64 = 1000;

/// Returns a voter with this replica ID, free space and last log index.
fn voter(replica: u64, free_bytes: u64, matched: u64) -> ServerEntry {
    let disk = DiskStatus { free_bytes, floor_bytes: LEAST, is_short: free_bytes < LEAST, ..DiskStatus::default() };
    ServerEntry {
        name: format!("s{replica}"),
        replica,
        matched,
        voter: true,
        is_member: true,
        disk: Some(disk),
        ..ServerEntry::default()
    }
}

fn reading(free_bytes: u64, snapshot_bytes: u64) -> DiskStatus {
    DiskStatus { free_bytes, floor_bytes: LEAST, snapshot_bytes, ..DiskStatus::default() }
}

fn dead(server: ServerEntry) -> ServerEntry {
    ServerEntry { status: ServerStatus::Failed, ..server }
}

// R8.17
#[test]
fn low_space_clears_at_ten_percent_above_the_floor() {
    let mut short = false;
    for (free, expected) in [(5000, false), (999, true), (1050, true), (1100, false), (1000, false), (0, true)] {
        short = is_short(short, free, LEAST);
        assert_eq!(short, expected, "{free}");
    }
    assert!(!is_short(false, 0, 0) && !is_short(true, 0, 0), "no floor");
}

// R8.17
#[test]
fn most_current_server_with_free_space_leads_next() {
    let old = ServerEntry { disk: None, ..voter(3, 0, 8) };
    let learner = ServerEntry { voter: false, ..voter(4, 9000, 9) };
    type Case = (&'static str, Vec<ServerEntry>, Option<u64>);
    let cases: Vec<Case> = vec![
        ("both have room", vec![voter(2, 9000, 7), voter(3, 9000, 8)], Some(3)),
        ("one has room", vec![voter(2, 9000, 7), voter(3, 0, 8)], Some(2)),
        ("nobody has", vec![voter(2, 0, 7), voter(3, 0, 8)], None),
        ("the one that has is down", vec![dead(voter(2, 9000, 7)), voter(3, 0, 8)], None),
        ("a build that does not say", vec![voter(2, 0, 7), old], Some(3)),
        ("no vote", vec![voter(2, 0, 7), learner], None),
        ("alone", vec![], None),
    ];
    for (name, others, expected) in cases {
        let servers: Vec<ServerEntry> = others.into_iter().chain([voter(1, 900, 9)]).collect();
        assert_eq!(next_leader(&servers, 1).map(|server| server.replica), expected, "{name}");
    }
    let far = [voter(1, 0, 5000), voter(2, 9000, 3999)];
    assert!(next_leader(&far, 1).is_none(), "one that is far behind comes first to itself");
}

// R8.17
#[test]
fn writes_need_a_majority_with_free_space() {
    type Case = (&'static str, Vec<ServerEntry>, Option<&'static str>);
    let cases: Vec<Case> = vec![
        ("all have room", vec![voter(1, 9000, 1), voter(2, 9000, 1), voter(3, 9000, 1)], None),
        ("a follower has none", vec![voter(1, 9000, 1), voter(2, 0, 1), voter(3, 9000, 1)], None),
        ("it is down", vec![voter(1, 9000, 1), dead(voter(2, 0, 1)), voter(3, 9000, 1)], None),
        ("another is down", vec![voter(1, 9000, 1), voter(2, 900, 1), dead(voter(3, 9000, 1))], None),
        ("and the disk is full", vec![voter(1, 9000, 1), voter(2, 400, 1), dead(voter(3, 9000, 1))], Some("s2")),
        ("two have none", vec![voter(1, 9000, 1), voter(2, 900, 1), voter(3, 900, 1)], Some("s2")),
        ("two of five", (1..6).map(|n| voter(n, if n > 3 { 0 } else { 9000 }, 1)).collect(), None),
        ("one of two", vec![voter(1, 9000, 1), voter(2, 900, 1)], Some("s2")),
        ("the leader", vec![voter(1, 900, 1), voter(2, 9000, 1), voter(3, 9000, 1)], Some("s1")),
        ("one that is alone", vec![voter(1, 900, 0)], Some("s1")),
        ("without voters", vec![], None),
    ];
    for (name, servers, expected) in cases {
        let text = refusal(&servers, 1, true).map(|refusal| refusal.text);
        assert_eq!(text.is_some(), expected.is_some(), "{name}: {text:?}");
        assert!(expected.is_none_or(|part| text.unwrap_or_default().contains(part)), "{name}");
    }
    let short = [voter(1, 9000, 1), voter(2, 0, 1), voter(3, 0, 1)];
    assert_eq!(refusal(&short, 1, false), None, "who does not lead passes writes on");
}

#[test]
fn a_follower_knows_for_how_long_the_leaders_have_refused_all_writes() {
    let mut space = SpaceMonitor::default();
    let (full, roomy) =
        ([voter(1, 9, 9), voter(2, 9, 9), voter(3, 9, 9)], [voter(1, 9, 9), voter(2, 9000, 9), voter(3, 9000, 9)]);
    for (seconds, all, leader, expected) in [
        (1, &full, Some(2), Some(0)),
        (3, &full, None, Some(2)),
        (5, &full, Some(3), Some(4)),
        (7, &roomy, Some(3), Some(6)),
        (17, &roomy, Some(3), Some(16)),
        (18, &roomy, Some(3), None),
        (40, &full, Some(3), Some(0)),
        (41, &roomy, Some(3), Some(1)),
        (46, &roomy, Some(3), None),
    ] {
        let (now, own, leader) = (Instant::ZERO + Duration::from_secs(seconds), ReplicaId(1), leader.map(ReplicaId));
        let servers =
            SpaceContext { all, own, leader, is_alone: false, leads: false, may_hand_over: false, is_lax: false };
        space.evaluate(now, &servers);
        assert_eq!(space.unrecorded_for(now), expected.map(Duration::from_secs), "{seconds}");
    }
}

// R8.17
#[test]
fn leader_low_on_space_refuses_writes_until_another_can_lead() {
    let mut space = SpaceMonitor::default();
    let look = |space: &mut SpaceMonitor, now: u64, all: &[ServerEntry]| {
        let (own, now) = (ReplicaId(1), Instant::ZERO + Duration::from_secs(now));
        let servers = SpaceContext {
            all,
            own,
            leader: Some(own),
            is_alone: false,
            leads: true,
            may_hand_over: true,
            is_lax: false,
        };
        space.evaluate(now, &servers);
        std::iter::from_fn(|| space.poll_action()).collect::<Vec<_>>()
    };
    assert!(space.read(reading(900, 0)) && !space.read(reading(800, 0)));
    let full = [voter(1, 800, 9), voter(2, 900, 9), voter(3, 900, 9)];
    let actions = look(&mut space, 0, &full);
    assert!(
        matches!(&actions[..], [SpaceAction::Refuses(true, _), SpaceAction::Tell(disks)] if disks.short.len() == 3),
        "{actions:?}"
    );
    assert!(space.refusal().is_some() && look(&mut space, 1, &full).is_empty());
    let one = [voter(1, 800, 9), voter(2, 9000, 9), voter(3, 900, 9)];
    let actions = look(&mut space, 2, &one);
    assert!(matches!(&actions[..], [SpaceAction::Tell(_), SpaceAction::LeadElsewhere(ReplicaId(2), _)]), "{actions:?}");
    // On its way there nothing is refused; when that fails it is tried again, after a while.
    assert_eq!(space.refusal(), None);
    space.on_led_elsewhere();
    assert!(space.refusal().is_some() && look(&mut space, 3, &one).is_empty());
    assert!(matches!(look(&mut space, 8, &one)[..], [SpaceAction::LeadElsewhere(..)]));
}

// R8.17
#[test]
fn the_reserve_grows_with_the_state_and_counts_surplus_snapshots() {
    let is_short = |free, snapshot, surplus_bytes| {
        disk_status(false, DiskStatus { surplus_bytes, ..reading(free, snapshot) }).is_short
    };
    assert!(!is_short(6000, 5000, 0) && is_short(5999, 5000, 0));
    assert!(!is_short(3000, 5000, 3000), "the part of the snapshot that is written is no longer needed");
    assert!(is_short(999, 5000, 9000), "the floor itself must be free");
}

// R8.17
#[test]
fn a_snapshot_that_does_not_fit_refuses_writes_whatever_is_free() {
    let mut space = SpaceMonitor::default();
    space.set_postponed(true);
    assert!(space.read(reading(9000, 100)));
    let names: Vec<_> = space.conditions().iter().map(|condition| condition.name).collect();
    assert_eq!(names, ["disk_space", "snapshot_postponed"]);
    space.set_postponed(false);
    assert!(space.read(reading(9000, 100)) && space.conditions().is_empty());
}

// R8.17
#[test]
fn a_leader_without_space_for_renewals_hands_over_to_one_that_is_only_short() {
    let servers = [voter(1, 100, 9), voter(2, 900, 8), voter(3, 100, 9)];
    assert_eq!(next_leader(&servers, 1).map(|server| server.replica), Some(2));
    assert_eq!(refusal(&servers, 2, true).map(|refusal| refusal.shortage), Some(Shortage::Critical));
}

// R8.17
#[test]
fn a_restore_needs_twice_its_size_on_the_leader_and_a_majority() {
    let servers = [voter(1, 9000, 1), voter(2, 5000, 1), voter(3, 900, 1)];
    assert!(check_restore(&servers, 1, 2000).is_ok() && check_restore(&servers, 3, 100).is_ok());
    assert!(check_restore(&servers, 3, 2000).unwrap_err().ends_with("s3 has 900 bytes free and needs 4500"));
    assert!(check_restore(&servers, 1, 3000).unwrap_err().contains("s2 has 5000"));
}

// R8.17
#[test]
fn lagging_server_reserves_space_for_the_leaders_snapshot_unless_it_is_needed() {
    let large = |server| ServerEntry { disk: Some(reading(9000, 3500)), ..server };
    let no_vote = |server| ServerEntry { voter: false, ..server };
    let (own, leader) = (voter(1, 4000, 0), large(voter(2, 0, 9)));
    for (name, all, known_leader, expected) in [
        ("new", vec![own.clone(), no_vote(leader.clone())], None, 4000),
        ("a learner", vec![no_vote(own.clone()), leader.clone()], Some(2), 4000),
        ("one of three", vec![own.clone(), leader.clone(), voter(3, 9000, 9)], Some(2), 4000),
        ("needed", vec![own.clone(), leader.clone(), dead(voter(3, 9000, 9))], Some(2), 0),
    ] {
        let mut space = SpaceMonitor::default();
        space.read(reading(4000, 10));
        let (own, leader) = (ReplicaId(1), known_leader.map(ReplicaId));
        let servers =
            SpaceContext { all: &all, own, leader, is_alone: false, leads: false, may_hand_over: false, is_lax: false };
        space.evaluate(Instant::ZERO, &servers);
        assert_eq!(space.reported.snapshot_reserve_bytes, expected, "{name}");
        space.read(reading(4000, 10));
        assert_eq!(space.own.unwrap().is_short, leader.is_some(), "{name}: the leader's state will not fit");
    }
}
