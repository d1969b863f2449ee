//! With `audit.enforce`, holds calls and streams until the lines that announce them are on disk.
//!
//! One sync is awaited at a time, and the calls that arrive meanwhile share the next one.

use std::collections::VecDeque;
use std::time::Duration;

use crate::api::outcome::StreamOutcome;
use crate::base::id::CallId;
use crate::base::slab::Key;
use crate::base::time::Instant;

const WAIT_MAX: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const WAITERS_MAX: usize = 65_536;
/// The most lines in one sync. It also limits the calls that one turn of the event loop releases.
const SYNC_LINES_MAX: usize = 512;
/// A sync takes no further line once its requests have this many bytes, because the event loop formats the lines.
const SYNC_REQUEST_BYTES: usize = 4 * 1024 * 1024;

pub(in crate::server) enum Waiter {
    Call(CallId),
    /// A stream that its handler has accepted, and the API index at that time.
    Stream(Key, Box<StreamOutcome>, u64),
}

#[derive(Default)]
pub(in crate::server) struct AuditGate {
    /// The waiters in the order of arrival, with their deadlines.
    waiters: VecDeque<(Instant, Waiter)>,
    /// Number of the last sync.
    ticket: u64,
    /// The number of waiters at the front that await that sync. Once they have expired, another sync may begin, which
    /// can succeed in a new file.
    covered: usize,
    next_report: Instant,
}

impl AuditGate {
    /// Adds a waiter, or returns it if there are too many.
    pub(in crate::server) fn hold(&mut self, now: Instant, waiter: Waiter) -> Result<(), Waiter> {
        if self.waiters.len() == WAITERS_MAX {
            return Err(waiter);
        }
        self.waiters.push_back((now + WAIT_MAX, waiter));
        Ok(())
    }

    /// Begins a sync if one is needed and none is awaited. Returns its ticket, and the waiters whose lines it includes.
    pub(in crate::server) fn begin_sync(
        &mut self,
        request_bytes: &mut dyn FnMut(&Waiter) -> usize,
    ) -> Option<(u64, impl Iterator<Item = &Waiter> + use<'_>)> {
        if self.covered > 0 || self.waiters.is_empty() {
            return None;
        }
        let mut bytes = 0;
        while self.covered < self.waiters.len().min(SYNC_LINES_MAX) && bytes < SYNC_REQUEST_BYTES {
            bytes += request_bytes(&self.waiters[self.covered].1);
            self.covered += 1;
        }
        self.ticket += 1;
        Some((self.ticket, self.waiters.iter().take(self.covered).map(|(_, waiter)| waiter)))
    }

    /// Returns the waiters that a sync has covered.
    pub(in crate::server) fn end_sync(&mut self, ticket: u64) -> Vec<Waiter> {
        let count = if ticket == self.ticket { std::mem::take(&mut self.covered) } else { 0 };
        self.waiters.drain(..count).map(|(_, waiter)| waiter).collect()
    }

    /// Returns whether a refusal is logged and audited. Lines for all would crowd out those of calls that have run.
    pub(in crate::server) fn reports_refusal(&mut self, now: Instant) -> bool {
        let is_due = self.next_report <= now;
        if is_due {
            self.next_report = now + REPORT_INTERVAL;
        }
        is_due
    }

    pub(in crate::server) fn next(&self) -> Option<Instant> {
        self.waiters.front().map(|(deadline, _)| *deadline)
    }

    /// Removes a waiter whose deadline has passed.
    pub(in crate::server) fn pop_due(&mut self, now: Instant) -> Option<Waiter> {
        self.next().filter(|deadline| *deadline <= now)?;
        self.covered = self.covered.saturating_sub(1);
        self.waiters.pop_front().map(|(_, waiter)| waiter)
    }
}
