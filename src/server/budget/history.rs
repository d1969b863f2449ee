//! Decides the room for the history of variables, which must never cause the refusal of a write or of a restore.
//!
//! The history does not count as data. It takes a part of the data's memory, and gives that back when the data or a
//! restore needs it, or the disks run short.

use crate::api::history::HistorySpace;
use crate::api::portions::Cap;
use crate::api::{ServerEntry, ServerStatus};
use crate::server::tasks::restore::free_space::{LEAST_HISTORY_BYTES, OWN_COPIES, least_history, usable_bytes};
use crate::wire::raft::DiskStatus;

/// The room that is left on a full disk is at most one of so many parts of `cluster.min_free_space`.
const FLOOR_PARTS: u64 = 64;
/// The largest room, in bytes. It bounds what the history adds to each snapshot.
const ROOM_BYTES_MAX: u64 = 256 << 20;

/// Returns the room that the memory leaves for the history, within `cap` and beside a restore that needs `restore_bytes`.
pub(in crate::server) fn room_in_memory(memory_bytes: usize, cap: Cap, restore_bytes: u64) -> HistorySpace {
    // The first thing that a large state prevents is the restore of its own snapshot.
    let usable = usable_bytes(memory_bytes);
    HistorySpace {
        with_data: (usable / OWN_COPIES / 8 * 7).min(usable.saturating_sub(restore_bytes)),
        least: least_history(memory_bytes),
        most: (cap.of(memory_bytes) as u64).min(ROOM_BYTES_MAX),
    }
}

/// Returns the room on the disks that writes depend on: the leader's own, and the best ones of a majority of the voters.
/// Their readings were taken with a history of about `history_bytes`.
pub(in crate::server) fn room_on_disks(own: Option<DiskStatus>, servers: &[ServerEntry], history_bytes: u64) -> u64 {
    let free_space = |disk: Option<DiskStatus>| {
        let Some(disk) = disk.filter(|disk| disk.floor_bytes > 0) else { return u64::MAX };
        // The history is in the last snapshot and in the reserve for the next. Both together get half of the spare room.
        let spare = disk.usable_bytes().saturating_add(2 * history_bytes).saturating_sub(disk.reserve_bytes());
        (spare / 4).max(LEAST_HISTORY_BYTES.min(disk.floor_bytes / FLOOR_PARTS))
    };
    let voters = || servers.iter().filter(|server| server.voter);
    let alive = || voters().filter(|server| server.status == ServerStatus::Alive).map(|server| free_space(server.disk));
    let has_majority = |bytes: &u64| alive().filter(|other| other >= bytes).count() * 2 > voters().count();
    alive().filter(has_majority).max().unwrap_or(u64::MAX).min(free_space(own))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::portions;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_history_yields_before_the_data_prevents_a_restore() {
        let free_space = |memory, restore_mib| room_in_memory(memory, portions::HISTORY, restore_mib * MIB);
        assert_eq!(
            [0, 218, 238, 242, 500].map(|data| free_space(1 << 30, 0).beside(data * MIB) / MIB),
            [128, 24, 4, 1, 1]
        );
        assert_eq!([600, 800, 900].map(|restore| free_space(1 << 30, restore).beside(2 * MIB) / MIB), [128, 30, 1]);
        assert_eq!(free_space(usize::MAX, 0).beside(0), ROOM_BYTES_MAX);
    }

    #[test]
    fn the_history_yields_to_the_disks_of_the_leader_and_of_a_majority() {
        let disk = |free_mib: u64| {
            Some(DiskStatus { free_bytes: free_mib * MIB, floor_bytes: 64 * MIB, ..DiskStatus::default() })
        };
        let free_space = |free: [u64; 3]| {
            let voter =
                |free| ServerEntry { voter: true, status: ServerStatus::Alive, disk: disk(free), ..Default::default() };
            room_on_disks(disk(free[0]), &free.map(voter), 0) / MIB
        };
        assert_eq!([[464, 464, 0], [464, 104, 0], [104, 464, 464], [464, 0, 0]].map(free_space), [100, 10, 10, 1]);
    }
}
