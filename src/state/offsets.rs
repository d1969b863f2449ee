//! The offsets between the log and what clients see: from log index to API index, and from log time to the calendar.
//!
//! The log's index has no gaps, and its time is never set back, because locks and sessions expire in it. Clients need
//! indexes that jump at a restore, and dates that follow a clock in both directions. Both offsets are 0 until a command
//! sets one, so earlier logs replay unchanged. A batch of writes also advances the API index: see `kv/batches.rs`.

use std::ops::Range;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::EntryPosition;
use crate::state::{Applied, State};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Result as Decoded, owned};

const HOUR: i64 = 3_600_000_000_000;

/// A clock that is set forward by more than this many nanoseconds may be wrong.
pub(crate) const LARGE_STEP: i64 = HOUR;
/// Log time after which a large step of the calendar is trusted, in nanoseconds.
const PROBATION: i64 = 24 * HOUR;

/// Number of ranges of skipped indexes that are remembered.
pub(crate) const SKIPS_KEPT: usize = 16;

/// The two offsets.
#[derive(Clone, Debug, Default)]
pub(super) struct Offsets {
    /// The sum of all raises of the API index. Never decreases.
    index: u64,
    /// Calendar time minus log time, in nanoseconds.
    calendar: i64,
    /// The calendar offset before the large step that is on probation; otherwise equal to `calendar`.
    trusted: i64,
    /// Log time of that step.
    stepped_at: i64,
    /// API index of the last change, or 0 if there was none.
    changed: Index,
    /// The API indexes that `IndexSkip` has skipped, newest first. Lost entries may have had them.
    skipped: Arc<[Range<u64>]>,
}

impl Offsets {
    /// Applies `CalendarSet`.
    pub(super) fn set_calendar(&mut self, at: EntryPosition, offset: i64) -> Applied {
        let trusted = self.trusted_at(at.time_unix_nanos);
        if trusted == self.calendar {
            self.stepped_at = at.time_unix_nanos;
        }
        self.trusted = if offset.saturating_sub(trusted) > LARGE_STEP { trusted } else { offset };
        (self.calendar, self.changed) = (offset, at.index);
        Applied::default()
    }

    /// Gives the entry with the API index `from` the API index `to`.
    pub(super) fn raise_index(&mut self, from: Index, to: Index) {
        self.index += to.0 - from.0;
        self.changed = to;
    }

    pub(super) fn record_skipped(&mut self, skipped: Range<u64>) {
        if !skipped.is_empty() {
            self.skipped = std::iter::once(skipped).chain(self.skipped.iter().cloned()).take(SKIPS_KEPT).collect();
        }
    }

    fn trusted_at(&self, time: i64) -> i64 {
        if time.saturating_sub(self.stepped_at) < PROBATION { self.trusted } else { self.calendar }
    }
}

impl State {
    /// Returns the index of the last applied entry as clients see it. Every index in a table is of this kind.
    pub fn api_index(&self) -> Index {
        Index(self.index.0.saturating_add(self.index_offset()))
    }

    /// Returns the recorded ranges of API indexes that lost entries may have had, newest first.
    pub(crate) fn skipped_indexes(&self) -> &Arc<[Range<u64>]> {
        &self.offsets.skipped
    }

    /// Returns the API index minus the log index.
    pub(crate) fn index_offset(&self) -> u64 {
        self.offsets.index.saturating_add(self.batches.extra_indexes)
    }

    /// Returns the part of [`State::index_offset`] that restores and raises have caused. Writes do not change it.
    pub(crate) fn raised_offset(&self) -> u64 {
        self.offsets.index
    }

    /// Returns the API index that the last raise has reached. It is an upper bound if any raise has no recorded range,
    /// as after `IndexRaise`.
    pub(crate) fn raised_index(&self) -> u64 {
        let Offsets { index, changed, skipped, .. } = &self.offsets;
        let recorded = skipped.iter().map(|range| range.end.saturating_sub(range.start)).fold(0, u64::saturating_add);
        if recorded == *index { skipped.first().map_or(0, |newest| newest.end) } else { changed.0 }
    }

    /// Returns calendar time minus log time in nanoseconds, or `None` while no offset has been set and log time serves
    /// as the calendar.
    pub(crate) fn calendar_offset(&self) -> Option<i64> {
        (self.offsets.changed != Index(0)).then_some(self.offsets.calendar)
    }

    /// Converts log time to nanoseconds since the Unix epoch.
    pub(crate) fn date_of(&self, time: i64) -> i64 {
        time.saturating_add(self.offsets.calendar)
    }

    /// Returns the date of the last applied entry, in nanoseconds since the Unix epoch.
    pub fn date_unix_nanos(&self) -> i64 {
        self.date_of(self.time_unix_nanos)
    }

    /// Returns the size in nanoseconds of the calendar's step that is on probation at the log time `time`, or 0. Tokens
    /// are deleted that much later, so that they work again if the clock was wrong.
    pub(crate) fn untrusted_step(&self, time: i64) -> i64 {
        self.offsets.calendar.saturating_sub(self.offsets.trusted_at(time))
    }
}

/// Number of fields in the row before the skipped ranges, of which each has two.
const FIELDS: usize = 4;

/// Snapshot section of the offsets: one row, once either has been set.
pub(super) const SECTION: Section = Section {
    tag: tag::OFFSETS,
    name: "offsets",
    introduced_with: Some(CommandTag::RestoreFinish),
    index: |state| state.offsets.changed,
    rows,
    restore_row: |state, d| {
        let ranges = (d.clone().array()?.unwrap_or(0).saturating_sub(FIELDS) / 2).min(SKIPS_KEPT);
        state.offsets = fields(d, FIELDS + 2 * ranges, |d| {
            let (index, calendar, trusted, stepped_at) = (d.u64()?, d.i64()?, d.i64()?, d.i64()?);
            let skipped = (0..ranges).map(|_| Ok(d.u64()?..d.u64()?)).collect::<Decoded<_>>()?;
            Ok(Offsets { index, calendar, trusted, stepped_at, changed: Index(0), skipped })
        })?;
        Ok(())
    },
    restore_index: |state, index| state.offsets.changed = index,
    reconcile: |_, _, _| {},
    // The offsets relate to this cluster's log.
    on_restore: |restored, current, _| restored.offsets = current.offsets.clone(),
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let Offsets { index, calendar, trusted, stepped_at, .. } = state.offsets;
    let row = state.calendar_offset().map(|_| {
        owned(|e| {
            e.array(FIELDS + 2 * state.offsets.skipped.len());
            e.u64(index);
            [calendar, trusted, stepped_at].into_iter().for_each(|nanos| e.i64(nanos));
            state.offsets.skipped.iter().flat_map(|range| [range.start, range.end]).for_each(|index| e.u64(index));
        })
    });
    Box::new(row.into_iter())
}
