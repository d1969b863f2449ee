//! Tests of the log that a leader keeps on disk for a follower whose snapshot is slow.

use super::*;
use crate::base::id::Index;
use crate::wire::raft::DiskStatus;

struct Transfer {
    group: Group,
    leader: usize,
    slow: usize,
    /// The snapshot that is on its way, and its index.
    snapshot: Option<(io::Input, Index)>,
}

impl Transfer {
    /// Returns a group whose leader has written several snapshots since it began to send one.
    fn overtaken() -> Transfer {
        let (mut group, leader) = Group::led(&Limits { max_entry_bytes: 1 << 20, snapshot_entries: 4, ..limits() });
        let slow = (leader + 1) % 3;
        group.cut = vec![slow as u64 + 1];
        group.run(30);
        let mut transfer = Transfer { group, leader, slow, snapshot: None };
        transfer.write(10);
        transfer.group.cut.clear();
        transfer.snapshot = transfer.offered();
        transfer.write(20);
        assert!(transfer.is_retained());
        transfer
    }

    fn write(&mut self, count: usize) {
        for _ in 0..count {
            self.group.write(self.leader, Command::ServerRemove { id: "x".repeat(300_000) });
            self.group.rigs[self.leader].snapshot();
        }
    }

    fn offered(&mut self) -> Option<(io::Input, Index)> {
        self.group.run(10);
        self.group.rigs[self.leader].notices.drain(..).find_map(|notice| {
            let Notice::Raft(io::Notice::SendSnapshot { message, state }) = notice else { return None };
            let index = state.index();
            Some((io::Input::SnapshotReceived { message, state }, index))
        })
    }

    fn is_retained(&self) -> bool {
        let index = self.snapshot.as_ref().unwrap().1;
        self.group.rigs[self.leader].compacted.iter().all(|up_to| *up_to <= index)
    }

    /// Delivers the snapshot, and returns whether another one follows.
    fn needs_another(&mut self) -> bool {
        self.group.rigs[self.slow].input(self.snapshot.clone().unwrap().0.into());
        let to = self.group.rigs[self.slow].replica.id;
        self.group.rigs[self.leader].input(io::Input::SnapshotSent { to, ok: true }.into());
        self.offered().is_some()
    }
}

#[test]
fn a_follower_continues_from_the_disk_after_one_snapshot() {
    let mut transfer = Transfer::overtaken();
    assert!(transfer.group.rigs[transfer.leader].replica.node.store().after(0).count() < 8, "little is in memory");
    assert!(!transfer.needs_another() && !transfer.is_retained());
    let rigs = &transfer.group.rigs;
    assert_eq!(rigs[transfer.slow].state, rigs[transfer.leader].state);
    assert!(rigs[transfer.leader].replica.node.store().pages.is_empty());
}

#[test]
fn the_log_is_not_kept_for_a_follower_without_progress() {
    let mut transfer = Transfer::overtaken();
    transfer.group.cut = vec![transfer.slow as u64 + 1];
    assert!(!transfer.needs_another() && transfer.is_retained());
    transfer.group.run(1200);
    assert!(!transfer.is_retained());
}

#[test]
fn the_log_is_not_kept_on_a_tight_disk() {
    let mut transfer = Transfer::overtaken();
    let disk = DiskStatus { free_bytes: 70 << 20, floor_bytes: 64 << 20, ..DiskStatus::default() };
    transfer.group.rigs[transfer.leader].input(io::Input::Space(disk).into());
    assert!(!transfer.is_retained() && transfer.needs_another());
}

#[test]
fn secrets_are_erased_although_a_follower_needs_their_log() {
    let mut transfer = Transfer::overtaken();
    transfer.group.write(transfer.leader, Command::OneTimeTokenTake { secret_id: "secret".to_owned() });
    transfer.group.write(transfer.leader, Command::SecretsConvert);
    transfer.write(2);
    assert_eq!(transfer.group.rigs[transfer.leader].purge_steps, ["mark", "erase"]);
    assert!(!transfer.is_retained() && transfer.needs_another());
}

#[test]
fn a_log_that_cannot_be_read_is_replaced_by_a_snapshot() {
    let mut transfer = Transfer::overtaken();
    transfer.group.rigs[transfer.leader].disk.entries.clear();
    assert!(transfer.needs_another());
}
