//! Schedules reads of the log to its end, and tracks the calls that wait for them. One read runs at a time; a request
//! that arrives during a read triggers another.

use std::time::Duration;

use crate::base::id::CallId;
use crate::base::time::Instant;

/// Maximum number of calls that wait for a read. Further calls fail and are retried.
const WAITING_MAX: usize = 4096;

/// The schedule of log reads, which are numbered as they begin.
#[derive(Debug, Default)]
pub(super) struct Reads {
    begun: u64,
    /// Number of the last read that reached the end of the log.
    ended: u64,
    /// Number of the earliest read that satisfies all requests so far.
    wanted: u64,
    /// Whether to request the next page of the read in progress.
    goes_on: bool,
    under_way: bool,
    /// Whether the last read reached the end of the log.
    works: bool,
    /// Earliest time at which the next read may begin.
    rests_until: Instant,
    /// Time of a follower's next periodic read, which needs no notification.
    poll_at: Instant,
    /// Time of the read that a notification of new entries has scheduled.
    news_at: Option<Instant>,
    ended_at: Instant,
    waiting: Vec<(u64, CallId)>,
}

impl Reads {
    pub(super) fn new(now: Instant) -> Reads {
        Reads { rests_until: now, poll_at: now, ended_at: now, ..Reads::default() }
    }

    /// Requests another read, because the log may have grown.
    pub(super) fn want(&mut self) {
        self.wanted = self.begun + 1;
    }

    /// Schedules a follower's read for `gap` after the last one, so that entries are read in batches.
    pub(super) fn want_soon(&mut self, gap: Duration) {
        self.news_at.get_or_insert(self.ended_at + gap);
    }

    /// Requests a read that begins no earlier than `at`. Reads that have already begun do not satisfy it.
    pub(super) fn want_anew(&mut self, at: Instant) {
        self.wanted = self.begun + 1;
        self.rests_until = at;
    }

    /// Makes a linearizable read wait for the next read of the log. Returns `false` if too many wait already.
    #[must_use]
    pub(super) fn wait(&mut self, id: CallId) -> bool {
        self.want();
        let has_space = self.waiting.len() < WAITING_MAX;
        self.waiting.extend(has_space.then_some((self.wanted, id)));
        has_space
    }

    /// Whether every requested read has completed.
    pub(super) fn is_up_to_date(&self) -> bool {
        self.ended >= self.wanted
    }

    /// Whether the end was ever reached.
    pub(super) fn has_ended(&self) -> bool {
        self.ended > 0
    }

    /// Whether the last read reached the end.
    pub(super) fn works(&self) -> bool {
        self.works
    }

    /// Starts a read or its next page if one is due. Returns whether the caller must request entries.
    pub(super) fn begin(&mut self, now: Instant, follows: bool) -> bool {
        if std::mem::take(&mut self.goes_on) {
            return true;
        }
        let is_due = follows && (now >= self.poll_at || self.news_at.is_some_and(|at| now >= at));
        if self.under_way || now < self.rests_until || !(self.wanted > self.begun || is_due) {
            return false;
        }
        self.begun += 1;
        (self.under_way, self.news_at) = (true, None);
        true
    }

    /// Continues the current read with its next page.
    pub(super) fn go_on(&mut self) {
        self.goes_on = self.under_way;
    }

    /// Completes the current read and returns the calls that it satisfies.
    pub(super) fn ended(&mut self, now: Instant, poll_at: Instant) -> Vec<CallId> {
        (self.under_way, self.ended, self.ended_at, self.poll_at) = (false, self.begun, now, poll_at);
        self.works = true;
        let ended = self.ended;
        self.waiting.extract_if(.., |(number, _)| *number <= ended).map(|(_, id)| id).collect()
    }

    /// Fails the current read, schedules a retry, and returns all waiting calls.
    pub(super) fn failed(&mut self, again_at: Instant) -> Vec<CallId> {
        (self.under_way, self.works, self.rests_until) = (false, false, again_at);
        self.wanted = self.begun + 1;
        std::mem::take(&mut self.waiting).into_iter().map(|(_, id)| id).collect()
    }

    /// Returns the time at which [`Reads::begin`] must next be called.
    pub(super) fn next(&self, follows: bool) -> Option<Instant> {
        if self.under_way {
            return None;
        }
        let wanted = (self.wanted > self.begun).then_some(self.rests_until);
        let look_at = self.news_at.map_or(self.poll_at, |at| at.min(self.poll_at));
        let poll = follows.then_some(look_at.max(self.rests_until));
        wanted.into_iter().chain(poll).min()
    }
}
