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

    /// Returns what the current state leaves of a server's `memory_bytes`, less 3/16 for other work.
    pub(in crate::server) fn beside(state: &State, (memory_bytes, server): (usize, &str)) -> Room {
        let bytes = (memory_bytes / 16 * 13).saturating_sub(state_bytes(state)) as u64;
        Room { bytes, server: server.to_owned() }
    }

    /// Appends to an archive or to its encoded state, of which a restore holds both at once. The buffer grows in small
    /// steps, since a limit on the address space counts its unused capacity too.
    pub(super) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<(), String> {
        const STEP_BYTES: usize = 4 << 20;
        let is_full = buffer.capacity() - buffer.len() < bytes.len();
        let more = if is_full { bytes.len().max(buffer.len().min(STEP_BYTES)) } else { 0 };
        if 2 * (buffer.len() + bytes.len()) as u64 > self.bytes || buffer.try_reserve_exact(more).is_err() {
            return Err(self.refusal("memory for over twice the size of the snapshot"));
        }
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Checks that a state fits in both its encoded and its decoded form, beside `other_bytes`.
    pub(super) fn check_decoding(&self, summary: &Summary, other_bytes: usize) -> Result<(), String> {
        let bytes = 2 * summary.bytes + summary.row_count() as u64 * ROW_OVERHEAD_BYTES + other_bytes as u64;
        if bytes <= self.bytes {
            return Ok(());
        }
        Err(self.refusal(&format!("{} MiB of memory", bytes.div_ceil(1 << 20))))
    }

    fn refusal(&self, need: &str) -> String {
        format!(
            "the restore needs {need}, and limits.memory at server {} leaves {} MiB beside the current data: restart \
             the servers with more memory, or remove that one if it is gone. Nothing was changed",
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
        (0..520).for_each(|_| Room::UNLIMITED.append(&mut buffer, &piece).unwrap());
        assert!(buffer.capacity() <= buffer.len() + (4 << 20), "{}", buffer.capacity());
    }
}
