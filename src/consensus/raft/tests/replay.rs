//! Tests of a replica whose log was applied before it started.

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::*;

#[test]
fn the_replayed_entries_count_towards_the_next_snapshot() {
    let mut rig = Rig::one(limits());
    rig.commit(1..=20);
    let disk = Disk { is_log_long: true, ..rig.disk };
    let mut rig = Rig::start(1, Limits { snapshot_bytes: 1000, ..limits() }, disk, None);
    rig.settle();
    assert_eq!(rig.state.digest(), replay(&rig.disk.entries, rig.state.index()).digest());
    assert!(rig.snapshot() && rig.compacted.is_empty());
}

#[test]
fn a_secret_in_a_replayed_entry_is_erased() {
    let mut rig = Rig::one(limits());
    for command in [Command::OneTimeTokenTake { secret_id: "secret".to_owned() }, Command::SecretsConvert] {
        rig.input(Input::Propose(vec![Proposal { command, ..proposal(1, 0) }]));
        rig.settle();
    }
    rig.commit(2..=3);
    let mut rig = Rig::start(1, limits(), Disk { is_log_long: true, ..rig.disk }, None);
    rig.settle();
    assert!(rig.snapshot());
    assert_eq!(rig.purge_steps, ["mark", "erase"]);
}

#[test]
fn changes_of_membership_are_replayed_except_for_an_unfinished_one() {
    let change = |change_type, transition| {
        let changes = vec![ConfChangeSingle { change_type, node_id: 2, ..ConfChangeSingle::default() }].into();
        ConfChangeV2 { changes, transition, ..ConfChangeV2::default() }.write_to_bytes().unwrap()
    };
    let mut disk = Disk { is_log_long: true, ..Rig::one(limits()).disk };
    let learner = change(ConfChangeType::AddLearnerNode, ConfChangeTransition::Auto);
    let joint = change(ConfChangeType::AddNode, ConfChangeTransition::Implicit);
    for (kind, data, voters, kept) in [(2, learner, 1, 0), (2, joint, 1, 1), (0, vec![], 1, 2), (2, vec![], 2, 0)] {
        let index = Index(disk.entries.len() as u64 + 1);
        disk.entries.push(LogEntry { index, term: disk.hard_state.term, kind, data });
        disk.hard_state.commit = index;
        let Recovered { snapshot, entries, .. } = disk.recovered();
        assert_eq!((snapshot.unwrap().0.voters.len(), entries.len()), (voters, kept));
        let start = |is_log_long| Rig::start(1, limits(), Disk { is_log_long, ..disk.clone() }, None).replica.members;
        assert_eq!(start(true), start(false));
    }
}
