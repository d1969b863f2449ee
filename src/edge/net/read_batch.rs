//! Holds the bytes of several short reads, so that the state machine handles them in a row.
//!
//! A system call displaces much of the state machine from the processor's caches and branch predictors. Requests that
//! are handled without one between them cost less.

use crate::base::id::ConnId;

/// Bytes read with one call.
pub(in crate::edge) const READ_BUFFER_BYTES: usize = 64 * 1024;

/// Reads, and their bytes, at which a batch is full.
const READS_MAX: usize = 64;
const BYTES_MAX: usize = 32 * 1024;

/// Reads that have not been delivered, in a buffer that all connections share.
#[derive(Default)]
pub(in crate::edge) struct ReadBatch {
    buffer: Vec<u8>,
    /// The connection of each read, and the end of its bytes in `buffer`.
    reads: Vec<(ConnId, usize)>,
    /// Number of reads that have been delivered. Their bytes are dropped once all are.
    delivered: usize,
}

impl ReadBatch {
    /// Returns the free space for the next read.
    pub(in crate::edge) fn free_space(&mut self) -> &mut [u8] {
        let start = self.end();
        self.buffer.resize(self.buffer.len().max(start.max(BYTES_MAX) + READ_BUFFER_BYTES), 0);
        &mut self.buffer[start..start + READ_BUFFER_BYTES]
    }

    /// Records that `count` bytes of a connection were read into the free space.
    pub(in crate::edge) fn add(&mut self, conn: ConnId, count: usize) {
        self.reads.push((conn, self.end() + count));
    }

    /// Whether the batch must be emptied before another read is added.
    pub(in crate::edge) fn is_full(&self) -> bool {
        self.reads.len() >= READS_MAX || self.end() >= BYTES_MAX
    }

    pub(in crate::edge) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Removes the oldest read, and returns it. The batch must not be empty.
    pub(in crate::edge) fn pop(&mut self) -> (ConnId, &[u8]) {
        let start = self.delivered.checked_sub(1).map_or(0, |before| self.reads[before].1);
        let (conn, end) = self.reads[self.delivered];
        self.delivered += 1;
        if self.delivered == self.reads.len() {
            self.reads.clear();
            self.delivered = 0;
        }
        (conn, &self.buffer[start..end])
    }

    fn end(&self) -> usize {
        self.reads.last().map_or(0, |(_, end)| *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batched_reads_keep_their_connection_and_get_a_full_buffer() {
        let mut batch = ReadBatch::default();
        for (sizes, is_full) in
            [(vec![3, 1, 2], false), (vec![1; READS_MAX], true), (vec![BYTES_MAX - 1, READ_BUFFER_BYTES], true)]
        {
            let reads: Vec<_> = (0u8..).zip(sizes).map(|(nth, size)| (ConnId(nth.into()), vec![nth; size])).collect();
            for (conn, bytes) in &reads {
                assert!(!batch.is_full() && batch.free_space().len() == READ_BUFFER_BYTES);
                batch.free_space()[..bytes.len()].copy_from_slice(bytes);
                batch.add(*conn, bytes.len());
            }
            assert_eq!(batch.is_full(), is_full);
            for (conn, bytes) in &reads {
                batch.free_space().fill(0xff);
                assert_eq!(batch.pop(), (*conn, &bytes[..]));
            }
            assert!(batch.is_empty());
        }
    }
}
