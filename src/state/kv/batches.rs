//! Applies batches of independent writes, and counts the API indexes that they take beyond those of their entries.
//!
//! Each write gets an index of its own, because clients may order keys by their indexes.

use crate::base::id::Index;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::EntryPosition;
use crate::state::{Applied, ApplyResult, State};
use crate::wire::entry::CommandTag;
use crate::wire::entry::kv::{BATCH_WRITES_MAX, KvOp};
use crate::wire::msgpack::owned;

use super::Kv;

/// The part of the API index that stems from batches.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::state) struct Batches {
    /// The number of writes in batches, minus the number of batches.
    pub(in crate::state) extra_indexes: u64,
    /// API index of the last batch, or 0 if there was none.
    changed: Index,
}

impl State {
    /// Advances the API index to that of the last of so many writes, which share the present entry.
    pub(in crate::state) fn take_batch_indexes(&mut self, writes: usize) {
        self.batches.extra_indexes += writes as u64 - 1;
        self.batches.changed = self.api_index();
    }
}

impl Kv {
    /// Applies `KvBatch`. `last` is the position of its last write.
    pub(in crate::state) fn apply_batch(&mut self, last: EntryPosition, ops: &[KvOp]) -> Applied {
        let count = ops.len().min(BATCH_WRITES_MAX) as u8;
        let (mut applied, mut unmet) = (Applied::default(), 0);
        for (nth, op) in (0..count).zip(ops) {
            let index = Index(last.index.0.saturating_sub((count - 1 - nth).into()));
            unmet |= u64::from(self.operate(EntryPosition { index, ..last }, op, &mut applied).is_err()) << nth;
        }
        Applied { result: ApplyResult::KvBatch { count, unmet }, ..applied }
    }
}

/// Snapshot section of the batches: one row, from the first batch on.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::KV_BATCHES,
    name: "batches of writes",
    introduced_with: Some(CommandTag::KvBatch),
    index: |state| state.batches.changed,
    rows,
    restore_row: |state, d| fields(d, 1, |d| d.u64()).map(|count| state.batches.extra_indexes = count),
    restore_index: |state, index| state.batches.changed = index,
    reconcile: |_, _, _| {},
    // The count relates to this cluster's log, but the sessions of either state may store the result of a batch.
    on_restore: |restored, current, _| {
        restored.batches =
            Batches { changed: restored.batches.changed.max(current.batches.changed), ..current.batches };
    },
    lower_indexes: |state, index| state.batches.changed = index,
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let row = (state.batches.changed != Index(0)).then(|| {
        owned(|e| {
            e.array(1);
            e.u64(state.batches.extra_indexes);
        })
    });
    Box::new(row.into_iter())
}
