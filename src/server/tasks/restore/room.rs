//! Refuses a restore that does not fit into `limits.memory`. Once it was in the log, it would end every server at every
//! start, so it cannot be forced.

use crate::api::memory::{ROW_OVERHEAD_BYTES, state_bytes};
use crate::state::State;
use crate::state::snapshot::summary::Summary;

/// The memory that a restore may take, in bytes.
#[derive(Clone, Copy)]
pub(in crate::server) struct Room(u64);

impl Room {
    pub(super) const UNLIMITED: Room = Room(u64::MAX);

    /// Returns what the current state leaves of `memory_bytes`, less an eighth for other work.
    pub(in crate::server) fn beside(state: &State, memory_bytes: usize) -> Room {
        Room((memory_bytes - memory_bytes / 8).saturating_sub(state_bytes(state)) as u64)
    }

    /// Checks the first `bytes` of an archive or of its encoded state. A restore holds both at once.
    pub(super) fn check_part(self, bytes: usize) -> Result<(), String> {
        self.check(2 * bytes as u64)
    }

    /// Checks that a state fits in both its encoded and its decoded form, beside `other_bytes`.
    pub(super) fn check_decoding(self, summary: &Summary, other_bytes: usize) -> Result<(), String> {
        self.check(2 * summary.bytes + summary.row_count() as u64 * ROW_OVERHEAD_BYTES + other_bytes as u64)
    }

    fn check(self, bytes: u64) -> Result<(), String> {
        if bytes <= self.0 {
            return Ok(());
        }
        Err(format!(
            "the restore needs at least {} MiB of memory, and limits.memory leaves {} MiB beside the current data: \
             restart the servers with more memory. Nothing was changed",
            bytes.div_ceil(1 << 20),
            self.0 >> 20
        ))
    }
}
