//! A consensus engine whose log is a database table, and whose leader is the holder of a lease in that database.
//!
//! The database decides by its own clock who holds the lease, and accepts entries only from the holder: an entry
//! carries the lease's epoch as its term, and is refused once a newer epoch exists. A stalled holder therefore cannot
//! corrupt the log. The other replicas read the log. All decisions are made here; the SQL statements are in `edge`.
//!
//! **Invariants:** a leader serves reads only until one refresh interval before its lease expires by its own clock; it
//! writes nothing in a new epoch until it has read all entries of earlier epochs; and it releases the lease only after
//! its server has stopped serving.
//!
//! `holding.rs` has the transitions of the lease and `entries.rs` the log. `history.rs` and `continuity.rs` handle a
//! database that has been replaced or has lost entries, `failures.rs` a holder that cannot write, and `succession.rs` a
//! cluster whose members are all gone.

mod continuity;
mod entries;
mod failures;
pub(crate) mod history;
mod holding;
pub(crate) mod io;
mod purge;
mod reads;
mod renewals;
mod succession;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::consensus::applier::Applier;
use crate::consensus::tail::Tail;
use crate::consensus::{Input, Leadership, Limits, Membership, Notice, Output, Replica, raft};
use crate::state::State;

use self::continuity::Continuity;
use self::failures::{Failures, PROBE_TICKET};
use self::history::Position;
use self::io::LeaseTimes;
use self::purge::Purge;
use self::reads::Reads;
use self::renewals::Renewals;
use self::succession::Succession;

/// This process's role with respect to the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Follows the log, and claims the lease if eligible.
    Standby,
    /// Holds the lease and is reading the entries of earlier epochs.
    Winning,
    /// Holds the lease and appends entries.
    Leading,
    /// Had the lease, and may have lost it by now.
    Lapsed,
    /// Releases the lease once no append is in flight and the server has stopped serving.
    Yielding(Handover),
    /// Another process has taken the lease. Appends in flight are resolved until this deadline, then the process exits.
    Overtaken(Instant),
}

/// Progress of releasing the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Handover {
    /// Transfer request to resolve once another replica leads.
    call: Option<CallId>,
    heir: Option<ReplicaId>,
    /// Whether the server has stopped serving as leader.
    stood_down: bool,
    /// Whether the release has been sent to the database.
    release_sent: bool,
    released: bool,
    until: Instant,
}

/// Time allowed for the answer to a claim, after which the database is reported as silent.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// A replica of the lease engine: one of two or more servers that share a database.
pub(crate) struct LeaseReplica {
    id: ReplicaId,
    times: LeaseTimes,
    rng: Rng,
    applier: Applier,
    /// The last entry applied.
    last: Position,
    members: Vec<ReplicaId>,
    leadership: Leadership,
    /// The leadership to report once the log has been read. A server that knows a leader counts as ready.
    unreported: Option<Leadership>,
    role: Role,
    /// Epoch of the lease that this replica held last.
    epoch: Term,
    /// Expiry of the lease by this host's clock. On a follower, that of the leader's lease.
    until: Instant,
    claiming: bool,
    claim_at: Instant,
    /// Time at which the database counts as silent unless it answers a claim; `None` while it is reported as silent.
    silent_at: Option<Instant>,
    reads: Reads,
    /// Reads at the holder that wait for the append in flight, which a follower may have read already.
    behind_append: Vec<CallId>,
    tail: Tail,
    /// Ticket of a completed append that counts as in flight until its slow entry has been applied.
    deferred: Option<u64>,
    continuity: Continuity,
    failures: Failures,
    succession: Succession,
    renewals: Renewals,
    purge: Purge,
    outputs: VecDeque<Output>,
    stopping: bool,
    ended: bool,
}

impl LeaseReplica {
    /// Creates an empty replica, which loads everything from the database. The caller must poll its outputs
    /// immediately.
    pub(crate) fn new(id: ReplicaId, seed: u64, limits: &Limits, times: LeaseTimes, now: Instant) -> LeaseReplica {
        let mut replica = LeaseReplica {
            id,
            times,
            rng: Rng::from_seed(seed),
            applier: Applier::new(State::default(), limits),
            last: Position::default(),
            members: Vec::new(),
            leadership: Leadership::default(),
            unreported: None,
            role: Role::Standby,
            epoch: Term(0),
            until: now,
            claiming: false,
            claim_at: now,
            silent_at: Some(now + times.refresh + ANSWER_TIME),
            reads: Reads::new(now),
            behind_append: Vec::new(),
            tail: Tail::new(Index(0)),
            deferred: None,
            continuity: Continuity::default(),
            failures: Failures::default(),
            succession: Succession::default(),
            renewals: Renewals::default(),
            purge: Purge::default(),
            outputs: VecDeque::new(),
            stopping: false,
            ended: false,
        };
        replica.applier.notify(Notice::Members(Membership::default()));
        replica.reads.want();
        replica.finish_round(now);
        replica
    }

    fn on_lease_input(&mut self, now: Instant, input: io::Input) {
        match input {
            io::Input::Recalled(memory) => {
                self.continuity.recall(&memory);
                self.succession.recall(memory);
            }
            io::Input::Surveyed { timeline, floor } => self.on_surveyed(now, timeline, floor),
            io::Input::PeerTimeline(timeline) => self.on_peer_timeline(now, timeline),
            io::Input::KeysLoaded(key_ids) => self.succession.on_keys(key_ids),
            io::Input::Removed => self.succession.on_removed(),
            io::Input::Claimed { began, claim } => self.on_claimed(now, began, claim),
            io::Input::Released => {
                self.yielding(|giving| giving.released = true);
                self.claim_at = now + self.times.successor_gap();
            }
            io::Input::Read { began, entries, is_end } => self.on_read(now, began, &entries, is_end),
            io::Input::Snapshot(meta, state) => self.on_snapshot(now, &meta, &state),
            io::Input::NotRead => self.on_not_read(now),
            io::Input::Replaced => self.on_replaced(now),
            io::Input::News { is_free } => {
                if is_free && self.role == Role::Standby {
                    self.claim_at = now;
                }
                if self.role != Role::Leading {
                    self.reads.want_soon(self.times.news_gap());
                }
            }
            io::Input::StoodDown => self.yielding(|giving| giving.stood_down = true),
        }
    }

    fn on_timeout(&mut self, now: Instant) {
        self.tail.on_due(now);
        self.applier.expire(now);
        if self.silent_at.take_if(|at| *at <= now).is_some() {
            self.applier.notify(Notice::Database { answers: false });
        }
        if now < self.until {
            return;
        }
        match self.role {
            Role::Leading | Role::Winning => self.lapse(now),
            // No leader has been seen for a whole lease duration.
            Role::Standby if self.leadership.leader.is_some() => {
                self.follow(Leadership { term: self.leadership.term, ..Leadership::default() });
            }
            _ => {}
        }
    }

    fn stop(&mut self, now: Instant) {
        self.stopping = true;
        self.applier.settle_until(now + self.times.duration);
        match self.role {
            Role::Winning | Role::Leading => self.give_back(now, None, None),
            _ => self.yielding(|giving| giving.stood_down = true),
        }
    }

    /// Whether this replica reads the log as it grows.
    fn follows(&self) -> bool {
        self.role != Role::Leading && !self.stopping
    }

    fn finish_round(&mut self, now: Instant) {
        if !self.ended {
            self.begin_epoch(now);
            self.raise_index();
            self.go_on_yielding(now);
            self.end_overtaken(now);
        }
        if self.role != Role::Leading {
            self.answer_reads(false);
        }
        if !self.ended {
            self.report_status();
        }
        self.remember_index();
        self.outputs.extend(self.applier.publish(now));
        if self.ended || self.continuity.is_abandoned() {
            return;
        }
        self.probe(now);
        self.outputs.extend(self.tail.next_append().map(Output::Append));
        if self.reads.begin(now, self.follows()) {
            let Position { index: after, epoch, sum } = self.last;
            self.outputs.push_back(Output::Lease(io::Output::Read { after, epoch, sum }));
        }
        self.claim(now);
        self.begin_due_snapshot();
    }
}

impl Replica for LeaseReplica {
    fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input) {
        if self.ended {
            return;
        }
        match input {
            Input::Propose(proposals) => self.propose(now, wall, vec![(now, proposals)]),
            Input::ProposeSince(batches) => self.propose(now, wall, batches),
            Input::Persisted { ticket: PROBE_TICKET } => self.on_probed(now, None),
            Input::AppendFailed { ticket: PROBE_TICKET, error } => self.on_probed(now, Some(error)),
            Input::Persisted { ticket } => self.persisted(now, ticket),
            Input::AppendFailed { ticket, error } => self.append_failed(now, ticket, error),
            Input::SnapshotWritten { index } => {
                let before = self.applier.snapshot_written(index);
                self.outputs.extend(before.filter(|before| before.0 > 0).map(Output::Compact));
            }
            Input::Applied(result) => self.on_applied(now, result),
            Input::ReadIndex { id } => self.read_index(now, id),
            Input::Transfer { id, to } => self.transfer(now, id, to),
            Input::Timeout => self.on_timeout(now),
            Input::Stop => self.stop(now),
            Input::Lease(input) => self.on_lease_input(now, input),
            Input::Raft(raft::Input::ChangeMember { id, change }) => self.change_member(id, change),
            Input::Raft(_) => {}
        }
        self.finish_round(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        if self.ended {
            return None;
        }
        let role = match self.role {
            Role::Yielding(Handover { until, .. }) | Role::Overtaken(until) => Some(until),
            Role::Winning | Role::Leading => Some(self.until),
            Role::Standby => self.leadership.leader.map(|_| self.until),
            Role::Lapsed => None,
        };
        if self.continuity.is_abandoned() {
            return role;
        }
        let asks = !self.stopping && !matches!(self.role, Role::Overtaken(_));
        let claim = (asks && !self.claiming).then_some(self.claim_at);
        let role = role.filter(|_| !self.stopping || matches!(self.role, Role::Yielding(_)));
        let silence = self.silent_at.filter(|_| asks);
        let (read, probe) = (self.reads.next(self.follows()), self.probe_at());
        let all = [role, claim, silence, read, probe, self.tail.next(), self.applier.poll_timeout()];
        all.into_iter().flatten().min()
    }

    fn state(&self) -> Arc<State> {
        self.applier.current_state()
    }

    fn leadership(&self) -> &Leadership {
        &self.leadership
    }
}

#[cfg(test)]
mod tests;
