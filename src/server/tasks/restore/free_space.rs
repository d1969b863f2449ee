//! Refuses a restore that does not fit into `limits.memory`. Once it was in the log, it would end every server at every
//! start, so it cannot be forced.

use crate::api::memory::{ROW_OVERHEAD_BYTES, data_bytes};
use crate::api::portions;
use crate::state::State;
use crate::state::snapshot::summary::Summary;

/// The part of `limits.memory` that the current data and a restore may take together. The rest is for other work.
const USABLE_SIXTEENTHS: u64 = 13;
/// The copies of the data while a server restores its own snapshot: the current one, the snapshot and the restored one.
pub(in crate::server) const OWN_COPIES: u64 = 3;
/// Size of a removed variable's fence in a snapshot, with the longest path, in bytes.
const FENCE_BYTES: u64 = 144;

/// The history's room in a shortage, in bytes. It holds the largest variable, or some thousand small versions.
pub(in crate::server) const LEAST_HISTORY_BYTES: u64 = 1 << 20;

/// Returns the memory that the history does not give back, in bytes.
pub(in crate::server) fn least_history(memory_bytes: usize) -> u64 {
    LEAST_HISTORY_BYTES.min(portions::SMALL_HISTORY.of(memory_bytes) as u64 / 4)
}

/// Returns the part of a `limits.memory` that the current data and a restore may take together.
pub(in crate::server) fn usable_bytes(memory_bytes: usize) -> u64 {
    memory_bytes as u64 / 16 * USABLE_SIXTEENTHS
}

/// Returns the least `limits.memory` of which `bytes` are usable.
pub(in crate::server) fn limit_for(bytes: u64) -> u64 {
    bytes.div_ceil(USABLE_SIXTEENTHS) * 16
}

/// Estimates the usable memory that a state needs to restore its own snapshot. That is exact for large values, and up
/// to half too much for small ones. The history of variables is left out, because it yields before a restore would fail.
pub(in crate::server) fn own_restore_bytes(state: &State) -> u64 {
    // Fences are the only rows that `state_bytes` omits and that can take many megabytes.
    let fences = state.fence_count() as u64;
    OWN_COPIES * data_bytes(state) as u64 + decoding_bytes(fences * FENCE_BYTES, fences)
}

/// Returns the memory of a state in both its encoded and its decoded form.
pub(super) fn decoding_bytes(encoded_bytes: u64, rows: u64) -> u64 {
    2 * encoded_bytes + rows * ROW_OVERHEAD_BYTES
}

/// The memory that a restore may take at a server. Saves take none of it, because a restore ends them.
pub(in crate::server) struct FreeSpace {
    bytes: u64,
    /// The memory of the current state.
    current_bytes: u64,
    server: String,
}

impl FreeSpace {
    #[cfg(test)]
    pub(super) const UNLIMITED: FreeSpace = FreeSpace { bytes: u64::MAX, current_bytes: 0, server: String::new() };

    /// Returns what the current state leaves of the usable part of a server's `memory_bytes`, once its history has yielded.
    pub(in crate::server) fn beside(state: &State, (memory_bytes, server): (usize, &str)) -> FreeSpace {
        let current_bytes = data_bytes(state) as u64 + state.history_bytes().min(least_history(memory_bytes));
        let bytes = usable_bytes(memory_bytes).saturating_sub(current_bytes);
        FreeSpace { bytes, current_bytes, server: server.to_owned() }
    }

    /// Appends to an archive or to its encoded state, of which a restore holds both at once. The buffer grows in small
    /// steps, since a limit on the address space counts its unused capacity too.
    pub(super) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<(), String> {
        const STEP_BYTES: usize = 4 << 20;
        let is_full = buffer.capacity() - buffer.len() < bytes.len();
        let more = if is_full { bytes.len().max(buffer.len().min(STEP_BYTES)) } else { 0 };
        if 2 * (buffer.len() + bytes.len()) as u64 > self.bytes || buffer.try_reserve_exact(more).is_err() {
            let limit = format!("{} MiB plus three times the snapshot's size", self.advised_mib(0));
            return Err(self.refusal("memory for over twice the size of the snapshot", &limit));
        }
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Checks that a state fits in both its encoded and its decoded form, beside `other_bytes`.
    pub(super) fn check_decoding(&self, summary: &Summary, other_bytes: usize) -> Result<(), String> {
        let bytes = decoding_bytes(summary.bytes, summary.row_count() as u64) + other_bytes as u64;
        if bytes <= self.bytes {
            return Ok(());
        }
        let need = format!("{} MiB of memory", bytes.div_ceil(1 << 20));
        Err(self.refusal(&need, &format!("{} MiB", self.advised_mib(bytes))))
    }

    /// Returns a limit that leaves `bytes` beside the current state, even if that grows a little meanwhile.
    fn advised_mib(&self, bytes: u64) -> u64 {
        limit_for(self.current_bytes + self.current_bytes / 8 + bytes).div_ceil(1 << 20)
    }

    fn refusal(&self, need: &str, limit: &str) -> String {
        format!(
            "the restore needs {need}, and limits.memory at server {} leaves {} MiB beside the current data: restart \
             each server with memory and limits.memory of at least {limit}, or make room by deleting current data. If \
             that server is gone, remove it with \"holdfast operator raft remove-peer\". Nothing was changed",
            self.server,
            self.bytes >> 20
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_buffer_has_little_unused_capacity() {
        let (mut buffer, piece) = (Vec::new(), vec![0; 65_536]);
        (0..520).for_each(|_| FreeSpace::UNLIMITED.append(&mut buffer, &piece).unwrap());
        assert!(buffer.capacity() <= buffer.len() + (4 << 20), "{}", buffer.capacity());
    }
}
