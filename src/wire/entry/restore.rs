//! Log representation of a snapshot restore: a begin entry, the bytes in order, and an end entry.
//!
//! Every replica swaps in the new state at the end entry. An unfinished restore is dropped by the next begin entry.

use crate::wire::msgpack::Bytes;
use crate::wire_structs;

wire_structs! {
    /// Start of a restore. Drops any restore in progress.
    pub struct RestoreBegin {
        /// ID by which the following entries refer to the restore.
        id: u64 = "i",
        /// Size of the state snapshot in bytes.
        total_bytes: u64 = "t",
    }
    /// The next part of the snapshot.
    pub struct RestoreChunk {
        /// ID of the restore.
        id: u64 = "i",
        /// Offset of `bytes` in the snapshot.
        offset: u64 = "o",
        /// The bytes.
        bytes: Bytes = "b",
    }
    /// End of a restore: the snapshot is complete and replaces the state.
    pub struct RestoreEnd {
        /// ID of the restore.
        id: u64 = "i",
        /// SHA-256 of the whole snapshot.
        sha256: Bytes = "s",
    }
}
