//! Decides which part of a log file to fill with zeros ahead of the records.
//!
//! Space reserved by `fallocate` is marked as unwritten. The first sync of each of its blocks must clear that mark,
//! which costs a second disk write or a journal commit. Writing zeros clears it for many blocks with one sync. Reserved
//! space also reads as zeros, so the file's contents are the same.

use std::ops::Range;

/// A block of the file system, bytes.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// Maximum number of zero bytes written with one record, whose writer has to wait for them.
const AHEAD_BYTES_MAX: u64 = 256 * 1024;
/// Records above this fill their blocks about as fast as zeros would, bytes.
const RECORD_BYTES_MAX: u64 = AHEAD_BYTES_MAX / 4;

/// The preallocated space after a file's last record.
#[derive(Debug, Default)]
pub(in crate::edge) struct Prealloc {
    reserved_end: u64,
    filled_end: u64,
}

impl Prealloc {
    /// Records the file's new length after preallocation or truncation.
    pub(super) fn on_resized(&mut self, end: u64) {
        self.reserved_end = end;
        self.filled_end = self.filled_end.min(end);
    }

    /// Notes a write of the range `record` and returns the whole blocks after it that should be zeroed. They never
    /// exceed what the file already holds, so a rarely used log writes few zeros.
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
    fn zero_fill_stays_after_the_records_and_within_the_file() {
        const END: u64 = 4 * 1024 * 1024 + 69;
        for (bytes, fills) in [(100, 16..26), (4096, 16..26), (5001, 16..26), (RECORD_BYTES_MAX + 1, 0..1)] {
            let mut prealloc = Prealloc::default();
            prealloc.on_resized(END);
            let (mut count, mut filled) = (0, 0);
            for start in (0..END / bytes).map(|nth| nth * bytes) {
                let zeros = prealloc.on_record(start..start + bytes);
                if !zeros.is_empty() {
                    assert!(zeros.start >= filled.max(start + bytes) && zeros.end <= END, "{zeros:?}");
                    (count, filled) = (count + 1, zeros.end);
                }
            }
            assert!(fills.contains(&count), "{count} times for records of {bytes} bytes");
        }
    }

    #[test]
    fn unreserved_space_is_not_zero_filled() {
        let mut prealloc = Prealloc::default();
        assert!(prealloc.on_record(100_000..100_100).is_empty());
        prealloc.on_resized(1_000_000);
        prealloc.on_resized(100_100);
        assert!(prealloc.on_record(100_100..110_000).is_empty());
    }
}
