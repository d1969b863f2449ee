//! Tests of snapshots on a disk that is short of space.

use super::*;
use crate::wire::raft::DiskStatus;

const FLOOR: u64 = 64_000;

pub(super) fn has_free(rig: &mut Rig, free_bytes: u64) {
    let snapshot_bytes = 10_000;
    let is_short = free_bytes < FLOOR + snapshot_bytes;
    let disk = DiskStatus { free_bytes, floor_bytes: FLOOR, is_short, snapshot_bytes, surplus_bytes: 0 };
    rig.input(io::Input::Space(disk).into());
}

// R8.17
#[test]
fn a_snapshot_that_does_not_fit_waits_and_then_replaces_the_whole_log() {
    let mut rig = Rig::one(Limits { snapshot_entries: 10, ..limits() });
    has_free(&mut rig, 15_000);
    rig.commit(0..20);
    assert!(rig.pending_snapshot.is_none() && rig.replica.space.is_postponed());
    has_free(&mut rig, 25_000);
    let index = rig.pending_snapshot.as_ref().unwrap().0.index;
    assert!(rig.snapshot() && !rig.replica.space.is_postponed());
    assert_eq!(rig.compacted, [index]);
}

// R8.17
#[test]
fn a_snapshot_that_ran_out_of_space_is_retried_with_backoff() {
    let mut rig = Rig::one(Limits { snapshot_entries: 10, ..limits() });
    rig.commit(0..10);
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        let index = rig.pending_snapshot.take().unwrap().0.index;
        rig.input(io::Input::SnapshotDidNotFit { index }.into());
        rig.now += Duration::from_secs(seconds) - Duration::from_millis(1);
        has_free(&mut rig, 1 << 30);
        assert!(rig.pending_snapshot.is_none() && rig.replica.space.is_postponed(), "{seconds}");
        rig.now += Duration::from_millis(1);
        has_free(&mut rig, 1 << 30);
    }
    assert!(rig.snapshot() && !rig.replica.space.is_postponed());
}

// R8.17
#[test]
fn members_of_different_rank_snapshot_at_different_indexes() {
    let first_due = |rank| {
        let mut applier = Applier::new(State::new(), &Limits { snapshot_entries: 1000, ..limits() });
        applier.set_rank(rank);
        (1..=1000).find(|index| {
            applier.apply_internal(Index(*index), Term(1), 0);
            applier.is_snapshot_due()
        })
    };
    assert_eq!([0, 1, 2].map(first_due), [Some(1000), Some(936), Some(872)]);
}
