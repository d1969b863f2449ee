//! Keeps a lease replica on one history, and keeps the API index rising when the database loses entries.
//!
//! The database stores a *floor* for the API index. It is raised when the database turns out to be promoted or restored,
//! and when a server reports an index that it has seen and the log does not reach. A holder raises the index above the
//! floor before it serves. A replica that has applied a lost entry reports it and ends, since a state cannot go back.

use crate::base::time::Instant;
use crate::consensus::{Leadership, Notice, Output};
use crate::wire::entry::{Command, Entry};
use crate::wire::raft::Timeline;

use super::history::{DatabaseStatus, Fault, Memory};
use super::{LeaseReplica, Role, io};

/// A replica's knowledge of the history beyond the entries that it has applied.
#[derive(Debug, Default)]
pub(super) struct Continuity {
    /// The highest API index that this server has seen, in any process.
    seen: u64,
    /// The floor that the database reported last.
    floor: u64,
    /// The index above which this holder has already queued a raise.
    raised: u64,
    /// The newest timeline known, and the one that the database reported last.
    newest: Option<Timeline>,
    current: Option<Timeline>,
    fault: Option<Fault>,
    /// The reason for ending, once the database has lost an entry that this replica has applied.
    abandoned: Option<String>,
    reported: DatabaseStatus,
}

impl Continuity {
    pub(super) fn recall(&mut self, memory: &Memory) {
        (self.seen, self.newest) = (self.seen.max(memory.index), memory.timeline);
    }

    pub(super) fn seen(&self) -> u64 {
        self.seen
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.abandoned.is_some()
    }

    /// Whether the database's answers must be ignored.
    pub(super) fn is_faulty(&self) -> bool {
        self.fault.is_some() || self.is_abandoned()
    }

    /// Notes that a queued raise may have been dropped.
    pub(super) fn forget_raise(&mut self) {
        self.raised = 0;
    }

    fn is_outdated(&self) -> bool {
        self.current.zip(self.newest).is_some_and(|(current, newest)| current.is_before(newest))
    }
}

impl LeaseReplica {
    pub(super) fn api_index(&self) -> u64 {
        self.applier.state().api_index().0
    }

    /// Returns the highest index that this server has seen if the whole log does not reach it, and otherwise 0.
    pub(super) fn lost_index(&self) -> u64 {
        let seen = self.continuity.seen;
        if self.reads.has_ended() && seen > self.api_index() { seen } else { 0 }
    }

    /// Has a new highest index stored. This must precede the publication of the state.
    pub(super) fn remember_index(&mut self) {
        let index = self.api_index();
        if index > self.continuity.seen {
            self.continuity.seen = index;
            self.outputs.push_back(Output::Lease(io::Output::RememberIndex(index)));
        }
    }

    pub(super) fn on_surveyed(&mut self, now: Instant, timeline: Option<Timeline>, floor: u64) {
        self.continuity.current = timeline;
        if self.continuity.is_outdated() {
            return self.on_fault(now, Fault::OldTimeline);
        }
        let continuity = &mut self.continuity;
        (continuity.newest, continuity.floor, continuity.fault) = (timeline.or(continuity.newest), floor, None);
    }

    pub(super) fn on_peer_timeline(&mut self, now: Instant, timeline: Timeline) {
        if self.continuity.newest.is_some_and(|newest| newest.is_before(timeline)) {
            self.continuity.newest = Some(timeline);
            self.outputs.push_back(Output::Lease(io::Output::RememberTimeline(timeline)));
            // The next claim reconnects, and may reach the new primary.
            self.claim_at = now;
            if self.continuity.is_outdated() {
                self.on_fault(now, Fault::OldTimeline);
            }
        }
    }

    /// Stops serving until a database passes the checks again.
    pub(super) fn on_fault(&mut self, now: Instant, fault: Fault) {
        self.continuity.fault = Some(fault);
        match self.role {
            Role::Winning | Role::Leading => self.lapse(now),
            _ => self.follow(Leadership { term: self.leadership.term, ..Leadership::default() }),
        }
    }

    pub(super) fn on_replaced(&mut self, now: Instant) {
        let why = format!(
            "the database has lost entry {} or put another in its place, as after a failover to a standby that lacked \
             it: this server begins anew with what is there",
            self.last.index
        );
        self.abandon(now, why);
    }

    /// Stops serving, then reports the lost index and releases the lease, so that the next holder need not wait.
    pub(super) fn abandon(&mut self, now: Instant, why: String) {
        if !self.continuity.is_abandoned() {
            self.continuity.abandoned = Some(why);
            self.give_back(now, None, None);
        }
    }

    pub(super) fn end_abandoned(&mut self) {
        if let Some(why) = self.continuity.abandoned.clone() {
            self.fail(why);
        }
    }

    /// Returns the index that the API index has yet to exceed, if any.
    fn pending_floor(&self) -> Option<u64> {
        let Continuity { seen, floor, raised, .. } = self.continuity;
        Some(seen.max(floor)).filter(|floor| *floor > self.api_index().max(raised))
    }

    /// Queues the raise of the API index, if this replica leads and one is due.
    pub(super) fn raise_index(&mut self) {
        let Some(floor) = self.pending_floor().filter(|_| self.role == Role::Leading) else { return };
        let (time_unix_nanos, min_index) = (self.applier.state().time_unix_nanos(), floor.saturating_add(1));
        self.continuity.raised = floor;
        let entry = Entry { time_unix_nanos, session: None, command: Command::IndexSkip { min_index } };
        self.tail.push(self.epoch, 0, entry.encode());
        self.applier.notify(Notice::Warning(format!(
            "the database was promoted or restored, or has lost entries; indexes and fences continue higher: from={} \
             to={min_index}",
            self.api_index()
        )));
    }

    /// Queues the raise with which a new epoch continues above the floor.
    pub(super) fn continue_indexes(&mut self) {
        self.continuity.forget_raise();
        self.raise_index();
    }

    /// Tells the server of a change in the view of the database.
    pub(super) fn report_status(&mut self) {
        let status = DatabaseStatus {
            is_readable: self.reads.has_ended() && !self.continuity.is_faulty(),
            timeline: self.continuity.newest,
            fault: self.continuity.fault,
            cannot_write: self.failures.cannot_write(),
        };
        if std::mem::replace(&mut self.continuity.reported, status) != status {
            self.applier.notify(Notice::DatabaseStatus(status));
        }
    }
}
