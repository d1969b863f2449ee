//! The unwritten tail of a single-writer log: entries that have been assigned an index, and the one append in flight.
//!
//! **Invariant:** an append with an unknown outcome is retried, with the same entries at the same indexes, until its
//! outcome is known. No other entry is assigned those indexes before then.

use crate::base::id::{Index, Term};
use crate::base::time::Instant;
use crate::consensus::applier::{Applier, Stamped};
use crate::consensus::proposals::PendingProposal;
use crate::consensus::{Append, LogEntry};

/// The entries that are queued for the log or being appended to it.
#[derive(Debug)]
pub(crate) struct Tail {
    /// The last index assigned, whether or not its entry is in the log yet.
    last: Index,
    /// Entries for the next append.
    pending: Vec<LogEntry>,
    /// The append that is not answered.
    in_flight: Option<Append>,
    last_ticket: u64,
    /// Earliest time for the next append.
    again_at: Option<Instant>,
    /// Number of consecutive appends with an unknown outcome.
    unknown: u32,
}

impl Tail {
    /// Creates an empty tail that continues after index `last`.
    pub(crate) fn new(last: Index) -> Tail {
        Tail { last, pending: Vec::new(), in_flight: None, last_ticket: 0, again_at: None, unknown: 0 }
    }

    /// Queues an entry and returns its index. An entry without data is a barrier.
    pub(crate) fn push(&mut self, term: Term, kind: u8, data: Vec<u8>) -> Index {
        self.last = Index(self.last.0 + 1);
        self.pending.push(LogEntry { index: self.last, term, kind, data });
        self.last
    }

    /// Queues proposals and registers them with `applying`, which resolves each when its index is applied.
    pub(crate) fn enter(&mut self, term: Term, stamped: Vec<Stamped>, applying: &mut Applier) {
        for Stamped { id, data, entry } in stamped {
            let bytes = data.len();
            applying.wait(self.push(term, 0, data), term, PendingProposal { id, bytes, entry });
        }
    }

    /// Returns the next append, unless one is in flight or a retry delay is running.
    pub(crate) fn next_append(&mut self) -> Option<Append> {
        if self.in_flight.is_some() || self.again_at.is_some() || self.pending.is_empty() {
            return None;
        }
        self.last_ticket += 1;
        let append = Append { ticket: self.last_ticket, entries: std::mem::take(&mut self.pending) };
        self.in_flight = Some(append.clone());
        Some(append)
    }

    /// Whether no entry is queued or in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.pending.is_empty()
    }

    /// Whether an earlier append has an unknown outcome.
    pub(crate) fn is_unsure(&self) -> bool {
        self.unknown > 0
    }

    /// Whether the log may hold entries whose append has not been confirmed.
    pub(crate) fn may_be_written(&self) -> bool {
        self.in_flight.is_some() || self.is_unsure()
    }

    /// Returns the entries of the append with this ticket.
    pub(crate) fn entries_of(&self, ticket: u64) -> &[LogEntry] {
        self.in_flight.as_ref().filter(|append| append.ticket == ticket).map_or(&[], |append| &append.entries)
    }

    /// Completes the append with this ticket and returns its entries.
    pub(crate) fn persisted(&mut self, ticket: u64) -> Option<Vec<LogEntry>> {
        let done = self.in_flight.take_if(|in_flight| in_flight.ticket == ticket)?;
        self.unknown = 0;
        Some(done.entries)
    }

    /// Drops a refused append and all queued entries, and returns its first index, which will be assigned again. The
    /// log holds none of the entries, unless an earlier attempt wrote them.
    pub(crate) fn refused(&mut self, ticket: u64) -> Option<Index> {
        let in_flight = self.in_flight.take_if(|in_flight| in_flight.ticket == ticket)?;
        let first = in_flight.entries.first().map_or(self.last, |entry| entry.index);
        self.pending.clear();
        self.last = Index(first.0 - 1);
        Some(first)
    }

    /// Schedules the append for a retry at `again_at`. `is_unknown` says that its outcome is unknown. Returns the
    /// number of consecutive unknown outcomes.
    pub(crate) fn retry_at(&mut self, ticket: u64, again_at: Instant, is_unknown: bool) -> Option<u32> {
        let mut in_flight = self.in_flight.take_if(|in_flight| in_flight.ticket == ticket)?;
        in_flight.entries.append(&mut self.pending);
        self.pending = in_flight.entries;
        self.unknown += u32::from(is_unknown);
        self.again_at = Some(again_at);
        Some(self.unknown)
    }

    /// Delays the next append until `at`.
    pub(crate) fn rest_until(&mut self, at: Instant) {
        self.again_at = Some(at);
    }

    /// Drops the entries that were never sent, and returns the first of their indexes.
    pub(crate) fn drop_unsent(&mut self) -> Option<Index> {
        if self.is_unsure() && self.in_flight.is_none() {
            return None;
        }
        let first = self.pending.first()?.index;
        self.pending.clear();
        self.last = Index(first.0 - 1);
        Some(first)
    }

    /// Ends the retry delay if it has passed.
    pub(crate) fn on_due(&mut self, now: Instant) {
        self.again_at.take_if(|at| *at <= now);
    }

    /// Returns the time at which [`Tail::on_due`] must be called.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.again_at
    }
}
