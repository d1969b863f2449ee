//! Removes readable secrets from the replica's disk once the state has none left, so that a copy of the data directory
//! grants no access.
//!
//! Each replica writes a snapshot without them, and then erases everything before that snapshot. The snapshot hides that
//! there were secrets, so the disk gets a marker first, from which the next process continues after a crash.

use super::{RaftReplica, io};
use crate::base::id::Index;

/// Bytes of log after the snapshot that never postpone an erasure.
const SHORT_TAIL_BYTES: u64 = 32 << 20;

/// The progress of the removal.
#[derive(Debug, Default)]
pub(super) struct Purge {
    /// While the disk may have secrets: the least index of a snapshot that can replace them all.
    clean_from: Option<Index>,
    /// The only snapshot that the last erasure has left. Another follows, in case that one gets damaged.
    left: Option<Index>,
}

impl RaftReplica {
    /// Notes that the disk may have secrets up to the applied index.
    pub(super) fn begin_purge(&mut self) {
        let index = self.applier.index();
        if self.purge.clean_from.replace(index).is_none() {
            self.outputs.push_back(io::Output::MarkSecrets(index).into());
        }
    }

    /// Takes note of the applied state, and erases the secrets if a snapshot has replaced them.
    pub(super) fn advance_purge(&mut self) {
        if self.applier.take_exposure() {
            self.begin_purge();
        }
        let Some(clean_from) = &mut self.purge.clean_from else { return };
        let (state, snapshot) = (self.applier.state(), self.applier.last_snapshot());
        if !state.stores_digests() || state.has_readable_secrets() {
            *clean_from = Index(state.index().0 + 1);
        }
        // A snapshot that is being written may be older than one that was installed meanwhile.
        let is_busy = self.applier.is_writing_snapshot() || self.disk.is_installing() || self.failed;
        let tail_bytes = self.applier.bytes_since_snapshot();
        if snapshot >= *clean_from && !is_busy && !self.is_tail_long() && self.space.fits(tail_bytes) {
            self.purge = Purge { clean_from: None, left: Some(snapshot) };
            self.compact(snapshot);
            self.outputs.push_back(io::Output::EraseSecrets(snapshot).into());
        }
    }

    /// Whether the log after the snapshot is too long for an erasure, which copies it through memory. The limit grows
    /// with the state, as the time of a snapshot does, so that ordinary writes cannot postpone the erasure for ever.
    fn is_tail_long(&self) -> bool {
        let bytes = self.applier.bytes_since_snapshot();
        bytes > SHORT_TAIL_BYTES && bytes > self.applier.state().bytes_about() / 3
    }

    /// Whether the removal waits for a snapshot of the current state.
    pub(super) fn is_purge_snapshot_due(&self) -> bool {
        let last = self.applier.last_snapshot();
        self.purge.left == Some(last)
            || self
                .purge
                .clean_from
                .is_some_and(|from| (last < from || self.is_tail_long()) && from <= self.applier.index())
    }
}
