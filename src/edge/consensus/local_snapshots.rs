//! The snapshot files of a raft replica, whose disk may be too small for another one.

use std::ops::RangeInclusive;

use crate::base::id::Index;
use crate::consensus::raft::{self, HardState, Log, Persist};
use crate::consensus::{AppendError, Input, LogEntry, SnapshotMeta};
use crate::edge::storage::secret_markers;
use crate::edge::storage::snapshots::{SnapshotFiles, SnapshotWriteError};
use crate::state::State;

/// The snapshots on the data disk.
#[derive(Clone)]
pub struct LocalSnapshots {
    pub(in crate::edge) files: SnapshotFiles,
    /// `cluster.min_free_space`, bytes.
    pub(in crate::edge) floor_bytes: u64,
}

impl LocalSnapshots {
    /// Records that the disk has readable secrets. A full disk must not stop the server for this, and the marker matters
    /// only after a crash.
    pub(super) fn mark_secrets(&self, index: Index) {
        if let Err(why) = secret_markers::add(self.files.data_dir(), index) {
            log::warn!("a crash may leave readable secrets in the log: error={why:?}");
        }
    }

    /// Writes a snapshot if it fits, and returns the input that tells the replica which.
    pub(super) fn write(&self, meta: &SnapshotMeta, state: &State) -> Result<Input, String> {
        let index = meta.index;
        match self.files.write_if_it_fits(meta, state, self.floor_bytes) {
            Ok(()) => Ok(Input::SnapshotWritten { index }),
            Err(SnapshotWriteError::NoSpace(why)) => {
                log::warn!("snapshot postponed: index={index} error={why:?}");
                Ok(raft::Input::SnapshotDidNotFit { index }.into())
            }
            Err(SnapshotWriteError::Failed(why)) => Err(why),
        }
    }
}

/// A log whose compaction also removes the snapshots that it no longer reaches back to.
pub(super) struct LogWithSnapshots(pub(super) Box<dyn Log + Send>, pub(super) SnapshotFiles);

impl Log for LogWithSnapshots {
    fn persist(&mut self, what: &Persist) -> Result<(), AppendError> {
        self.0.persist(what)
    }

    fn read(&mut self, range: RangeInclusive<Index>) -> Result<Vec<LogEntry>, String> {
        self.0.read(range)
    }

    fn compact(&mut self, up_to: Index) -> Result<(), String> {
        // The snapshots go first, because compaction itself writes to the log.
        self.1.remove_before(up_to)?;
        self.0.compact(up_to)
    }

    fn erase(&mut self, up_to: Index) -> Result<bool, String> {
        self.1.erase_before(up_to)?;
        if !self.0.erase(up_to)? {
            log::error!("no room to remove readable secrets from the log: free some space and restart");
            return Ok(false);
        }
        secret_markers::remove_up_to(self.1.data_dir(), up_to)?;
        log::info!("readable secrets removed from the log and the snapshots: index={up_to}");
        Ok(true)
    }

    fn begin_anew(&mut self, hard_state: HardState) -> Result<(), String> {
        self.0.begin_anew(hard_state)
    }
}
