//! Refuses a restore that does not fit into `limits.memory`. Once it was in the log, it would end every server at every
//! start, so it cannot be forced.

use crate::api::memory::{ROW_OVERHEAD_BYTES, state_bytes};
use crate::state::State;
use crate::state::snapshot::summary::Summary;

/// The memory that a restore may take at a server. Saves take none of it, because a restore ends them.
pub(in crate::server) struct Room {
    bytes: u64,
    server: String,
}

impl Room {
    pub(super) const UNLIMITED: Room = Room { bytes: u64::MAX, server: String::new() };

    /// Returns what the current state leaves of a server's `memory_bytes`, less an eighth for other work.
    pub(in crate::server) fn beside(state: &State, (memory_bytes, server): (usize, &str)) -> Room {
        let bytes = (memory_bytes - memory_bytes / 8).saturating_sub(state_bytes(state)) as u64;
        Room { bytes, server: server.to_owned() }
    }

    /// Checks the first `bytes` of an archive or of its encoded state. A restore holds both at once.
    pub(super) fn check_part(&self, bytes: usize) -> Result<(), String> {
        self.check(2 * bytes as u64)
    }

    /// Checks that a state fits in both its encoded and its decoded form, beside `other_bytes`.
    pub(super) fn check_decoding(&self, summary: &Summary, other_bytes: usize) -> Result<(), String> {
        self.check(2 * summary.bytes + summary.row_count() as u64 * ROW_OVERHEAD_BYTES + other_bytes as u64)
    }

    fn check(&self, bytes: u64) -> Result<(), String> {
        if bytes <= self.bytes {
            return Ok(());
        }
        Err(format!(
            "the restore needs at least {} MiB of memory, and limits.memory at server {} leaves {} MiB beside the \
             current data: restart the servers with more memory, or remove that one if it is gone. Nothing was changed",
            bytes.div_ceil(1 << 20),
            self.server,
            self.bytes >> 20
        ))
    }
}
