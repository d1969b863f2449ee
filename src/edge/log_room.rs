//! Which part of a log file is filled with zeros ahead of the records.
//!
//! Room that `fallocate` has reserved is marked as unwritten. The first sync of each of its blocks must change that mark,
//! which is a second write to the disk, or a commit of the journal. Zeros change the mark for many blocks with one sync.
//! They read as reserved room does, so nobody can tell the difference afterwards.

use std::ops::Range;

/// A block of the file system, bytes.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// Zeros that go with one record at most, bytes: its writer waits for them.
const AHEAD_BYTES_MAX: u64 = 256 * 1024;
/// Records above this fill their blocks about as fast as zeros would, bytes.
const RECORD_BYTES_MAX: u64 = AHEAD_BYTES_MAX / 4;

/// The room behind the last record of a file.
#[derive(Debug, Default)]
pub(super) struct LogRoom {
    reserved_end: u64,
    filled_end: u64,
}

impl LogRoom {
    /// The file ends here now: room was reserved, or cut off.
    pub(super) fn on_resized(&mut self, end: u64) {
        self.reserved_end = end;
        self.filled_end = self.filled_end.min(end);
    }

    /// A record was written here. Returns the whole blocks behind it that are to be filled: no more than the file holds
    /// already, so that a log which is hardly used writes hardly any.
    pub(super) fn on_record(&mut self, record: Range<u64>) -> Range<u64> {
        let start = record.end.next_multiple_of(BLOCK_BYTES);
        if record.end <= self.filled_end || record.end - record.start > RECORD_BYTES_MAX {
            return start..start;
        }
        let end = (start + record.start.min(AHEAD_BYTES_MAX)).min(self.reserved_end);
        self.filled_end = (end - end % BLOCK_BYTES).max(start);
        start..self.filled_end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_lie_behind_all_records_and_within_the_file() {
        const END: u64 = 4 * 1024 * 1024 + 69;
        for (bytes, fills) in [(100, 16..26), (4096, 16..26), (5001, 16..26), (RECORD_BYTES_MAX + 1, 0..1)] {
            let mut room = LogRoom::default();
            room.on_resized(END);
            let (mut count, mut filled) = (0, 0);
            for start in (0..END / bytes).map(|nth| nth * bytes) {
                let zeros = room.on_record(start..start + bytes);
                if !zeros.is_empty() {
                    assert!(zeros.start >= filled.max(start + bytes) && zeros.end <= END, "{zeros:?}");
                    (count, filled) = (count + 1, zeros.end);
                }
            }
            assert!(fills.contains(&count), "{count} times for records of {bytes} bytes");
        }
    }

    #[test]
    fn room_that_is_not_reserved_is_not_filled() {
        let mut room = LogRoom::default();
        assert!(room.on_record(100_000..100_100).is_empty());
        room.on_resized(1_000_000);
        room.on_resized(100_100);
        assert!(room.on_record(100_100..110_000).is_empty());
    }
}
