//! Applies recovered entries before a replica starts.
//!
//! Writes that outrun the snapshots can leave more log than fits in memory beside the state. Such a log is applied while
//! it is read. Nothing is written: the replica starts as if it had applied the entries itself, and evicted them.

use std::collections::VecDeque;
use std::time::Duration;

use super::changes::read_stored_change;
use super::log::{Evicted, check_follows};
use super::stored_members::Members;
use crate::base::id::Index;
use crate::base::time::Instant;
use crate::consensus::applier::{Applier, ENTRY_OVERHEAD_BYTES};
use crate::consensus::{Limits, Recovered};

/// Applying entries needs no limit.
const NO_LIMITS: Limits = Limits {
    max_entry_bytes: usize::MAX,
    warn_entry_bytes: usize::MAX,
    snapshot_entries: u64::MAX,
    snapshot_bytes: u64::MAX,
    tick: Duration::MAX,
    election_ticks: 0,
    heartbeat_ticks: 0,
    stalled_sync: Duration::MAX,
    max_waiting_proposals: 0,
    max_waiting_bytes: 0,
};

/// The record of the log entries that were applied before a replica started.
#[derive(Clone)]
pub struct Replayed {
    /// Index and term of the snapshot on disk; zeros if there is none.
    pub(super) before: (u64, u64),
    pub(super) entries: VecDeque<Evicted>,
    /// Whether that snapshot or an entry has a readable secret, so that their files must be erased.
    was_exposed: bool,
}

impl Replayed {
    pub(super) fn inform(&self, applier: &mut Applier) {
        let bytes = self.entries.iter().map(|entry| entry.bytes).sum();
        applier.resume_after(Index(self.before.0), bytes, self.was_exposed);
    }
}

impl Recovered {
    /// Applies the committed entries and drops their data. Those of a joint configuration that has not ended stay,
    /// because a snapshot's metadata cannot describe it.
    ///
    /// # Errors
    /// As [`Recovered::apply_first`].
    pub(crate) fn apply_committed(&mut self) -> Result<(), String> {
        let (mut count, mut is_joint) = (0, false);
        for (nth, entry) in (1..).zip(&self.entries).take_while(|(_, entry)| entry.index <= self.hard_state.commit) {
            let change = read_stored_change(entry.kind, &entry.data).map_err(|why| unusable(entry.index, &why))?;
            is_joint = change.map_or(is_joint, |change| change.enter_joint().is_some());
            count = if is_joint { count } else { nth };
        }
        self.apply_first(count)
    }

    /// Applies the first `count` entries, committed or not, and drops their data.
    ///
    /// # Errors
    /// The entries have a gap, or one cannot be decoded. The recovered data is then of no use.
    pub(crate) fn apply_first(&mut self, count: usize) -> Result<(), String> {
        if count == 0 {
            return Ok(());
        }
        let (mut meta, state) = self.snapshot.take().unwrap_or_default();
        let before = (meta.index.0, meta.term.0);
        let replayed = self.replayed.get_or_insert(Replayed { before, entries: VecDeque::new(), was_exposed: false });
        let (mut applier, mut members) = (Applier::new(state, &NO_LIMITS), Members::at(&meta));
        for entry in self.entries.drain(..count) {
            check_follows(&entry, meta.index.0, meta.term.0)?;
            (meta.index, meta.term) = (entry.index, entry.term);
            let applied = match entry.kind {
                0 => applier.apply(entry.index, entry.term, &entry.data),
                _ => members.change(&entry).map(|()| applier.apply_internal(entry.index, entry.term, entry.data.len())),
            };
            applied.map_err(|why| unusable(entry.index, &why))?;
            // The notices hold events, which nobody awaits yet.
            drop(applier.publish(Instant::ZERO));
            let bytes = entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES;
            replayed.entries.push_back(Evicted { term: entry.term.0, bytes });
        }
        replayed.was_exposed |= applier.take_exposure();
        (meta.voters, meta.learners) = (members.voters.into_iter().collect(), members.learners.into_iter().collect());
        self.snapshot = Some((meta, applier.state().clone()));
        Ok(())
    }
}

fn unusable(index: Index, why: &str) -> String {
    format!("entry {index} of the log cannot be applied: {why}")
}
