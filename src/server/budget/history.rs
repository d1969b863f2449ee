//! Decides the room for the history of variables, which must never cause the refusal of a write.
//!
//! The history does not count as data. It takes a small part of the data's memory, and gives that back when the data
//! needs it or the disk runs short.

use crate::api::portions;
use crate::wire::raft::DiskStatus;

/// The room that is left in any shortage, in bytes. It holds the largest variable, or some thousand small versions.
const ROOM_BYTES_MIN: u64 = 1 << 20;
/// On a short disk, that room is at most one of so many parts of `cluster.min_free_space`.
const FLOOR_PARTS: u64 = 64;
/// The largest room, in bytes. It bounds what the history adds to each snapshot.
const ROOM_BYTES_MAX: u64 = 256 << 20;

/// Returns the room for the history, in bytes. `disk` is the reading of the disk that has the snapshots, which was taken
/// with a history of about `history_bytes`.
pub(in crate::server) fn room_bytes(
    memory_bytes: usize,
    data_bytes: usize,
    disk: Option<DiskStatus>,
    history_bytes: u64,
) -> u64 {
    let share = (portions::HISTORY.of(memory_bytes) as u64).min(ROOM_BYTES_MAX);
    let in_memory = portions::DATA.of(memory_bytes).saturating_sub(data_bytes) as u64;
    // The history is in the last snapshot and in the reserve for the next. Both together get half of the spare room.
    let spare =
        |disk: DiskStatus| disk.usable_bytes().saturating_add(2 * history_bytes).saturating_sub(disk.reserve_bytes());
    let least = |disk: DiskStatus| ROOM_BYTES_MIN.min(disk.floor_bytes / FLOOR_PARTS);
    let on_disk = disk.filter(|disk| disk.floor_bytes > 0).map_or(u64::MAX, |disk| (spare(disk) / 4).max(least(disk)));
    in_memory.max(ROOM_BYTES_MIN).min(on_disk).min(share)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_history_yields_to_the_data_and_to_a_short_disk() {
        let room = |data_mib: usize, disk| room_bytes(1 << 30, data_mib << 20, disk, 0) / MIB;
        assert_eq!([0, 360, 380, 384, 500].map(|data| room(data, None)), [24, 24, 4, 1, 1]);
        let disk = |free_mib: u64| {
            Some(DiskStatus { free_bytes: free_mib * MIB, floor_bytes: 64 * MIB, ..DiskStatus::default() })
        };
        assert_eq!([1000, 104, 64, 0].map(|free| room(0, disk(free))), [24, 10, 1, 1]);
        assert_eq!(room_bytes(usize::MAX, 0, None, 0), ROOM_BYTES_MAX);
    }
}
