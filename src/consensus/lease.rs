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
//! This file exceeds 500 lines because the lease's transitions share their fields, and the invariants span all of them.

pub(crate) mod io;
mod reads;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::consensus::applier::Applier;
use crate::consensus::proposals::PendingProposal;
use crate::consensus::raft::{self, MemberChange};
use crate::consensus::tail::Tail;
use crate::consensus::{
    AppendError, Input, Leadership, Limits, LogEntry, Membership, Notice, Output, Proposal, Replica, Resolution,
    SnapshotMeta,
};
use crate::state::{ApplyResult, State};
use crate::wire::entry::server::Voters;
use crate::wire::msgpack::Msg;

use self::io::{Claim, LeaseTimes, MEMBERS};
use self::reads::Reads;

#[doc(hidden)]
pub use crate::consensus::compat::lease::*;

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
    asked: bool,
    released: bool,
    until: Instant,
}

/// Time allowed for the answer to a claim, after which the database is reported as silent.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// A replica of the lease engine: one of two or more servers that share a database.
pub struct LeaseReplica {
    id: ReplicaId,
    times: LeaseTimes,
    rng: Rng,
    applier: Applier,
    /// The term of the last entry applied.
    applied_term: Term,
    members: Vec<ReplicaId>,
    leadership: Leadership,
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
    tail: Tail,
    outputs: VecDeque<Output>,
    stopping: bool,
    ended: bool,
}

impl LeaseReplica {
    /// Creates an empty replica, which loads everything from the database. The caller must poll its outputs
    /// immediately.
    pub fn new(id: ReplicaId, seed: u64, limits: &Limits, times: LeaseTimes, now: Instant) -> LeaseReplica {
        let mut replica = LeaseReplica {
            id,
            times,
            rng: Rng::from_seed(seed),
            applier: Applier::new(State::default(), limits),
            applied_term: Term(0),
            members: Vec::new(),
            leadership: Leadership::default(),
            role: Role::Standby,
            epoch: Term(0),
            until: now,
            claiming: false,
            claim_at: now,
            silent_at: Some(now + times.refresh + ANSWER_TIME),
            reads: Reads::new(now),
            tail: Tail::new(Index(0)),
            outputs: VecDeque::new(),
            stopping: false,
            ended: false,
        };
        replica.applier.notify(Notice::Members(Membership::default()));
        replica.reads.want();
        replica.finish_round(now);
        replica
    }

    // The lease.

    /// Whether this replica may take the lease. It must be a member, unless there are no members yet.
    fn may_claim(&self) -> bool {
        let is_member = self.members.is_empty() || self.members.contains(&self.id);
        let is_yielding = matches!(self.role, Role::Yielding(_) | Role::Overtaken(_));
        is_member && self.reads.has_ended() && !is_yielding && !self.stopping
    }

    fn claim(&mut self, now: Instant) {
        if self.claiming || now < self.claim_at || self.stopping || matches!(self.role, Role::Overtaken(_)) {
            return;
        }
        let takes = self.may_claim();
        self.claiming = true;
        self.outputs.push_back(Output::Lease(io::Output::Claim { takes }));
        // A holder renews on time; others do not all come at once.
        let refresh = self.times.refresh;
        let wait = match self.role {
            Role::Standby => refresh - refresh / 10 + self.rng.jitter(refresh / 5),
            _ => refresh,
        };
        self.claim_at = now + wait;
    }

    fn on_claimed(&mut self, now: Instant, began: Instant, claim: Claim) {
        self.claiming = false;
        if !matches!(claim, Claim::Failed) && self.silent_at.replace(now + self.times.refresh + ANSWER_TIME).is_none() {
            self.applier.notify(Notice::Database { answers: true });
        }
        match claim {
            Claim::Held(epoch) => self.on_held(now, began, epoch),
            Claim::Others { epoch, replica, address, is_valid } => match self.role {
                Role::Winning | Role::Leading | Role::Lapsed => self.overtaken(now),
                Role::Overtaken(_) => {}
                Role::Standby | Role::Yielding(_) => {
                    let leader = (is_valid && replica != self.id).then_some(replica);
                    self.until = began + self.times.duration;
                    self.follow(Leadership { term: epoch, leader, address, ..Leadership::default() });
                }
            },
            Claim::Nobody | Claim::Failed => {}
        }
    }

    fn on_held(&mut self, now: Instant, began: Instant, epoch: Term) {
        let until = began + self.times.duration.saturating_sub(self.times.refresh);
        if matches!(self.role, Role::Yielding(_) | Role::Overtaken(_)) {
            return;
        }
        if until <= now {
            // It came too late to be of use.
            self.claim_at = now;
            return;
        }
        self.until = until;
        match self.role {
            Role::Winning if epoch == self.epoch => {}
            Role::Leading if epoch == self.epoch => {
                if self.leadership.ready {
                    self.applier.notify_lease(until);
                }
            }
            _ => {
                // Earlier holders are fenced off, so a read that starts now sees all their entries.
                self.give_up_unsent();
                self.role = Role::Winning;
                self.epoch = epoch;
                self.follow(Leadership { term: epoch, leader: Some(self.id), is_self: true, ..Leadership::default() });
                self.reads.want_anew(now);
            }
        }
    }

    /// Appends the first entries of the new epoch, once the whole log has been read since the lease was won.
    fn begin_epoch(&mut self, now: Instant) {
        if self.role != Role::Winning || !self.reads.is_up_to_date() || !self.tail.is_idle() {
            return;
        }
        if now >= self.until {
            return self.lapse(now);
        }
        let end = self.applier.index();
        self.applier.withdraw(Index(end.0 + 1), &Resolution::NotLeader);
        self.applier.begin_term(now, None);
        self.tail = Tail::new(end);
        self.role = Role::Leading;
        if !self.members.contains(&self.id) {
            self.push_members(vec![self.id]);
        }
        self.tail.push(self.epoch, 0, Vec::new());
    }

    /// Stands down because the lease has expired by this host's clock, although no other replica may hold it yet.
    fn lapse(&mut self, now: Instant) {
        self.role = Role::Lapsed;
        self.stand_down(now);
    }

    /// Stops serving as leader. Proposals in flight are resolved by the log, or else become unknown.
    fn stand_down(&mut self, now: Instant) {
        self.applier.notify_lease(Instant::ZERO);
        self.give_up_unsent();
        self.applier.settle_until(now + self.times.duration);
        self.follow(Leadership { term: self.leadership.term, ..Leadership::default() });
    }

    fn give_up_unsent(&mut self) {
        if let Some(first) = self.tail.drop_unsent() {
            self.applier.withdraw(first, &Resolution::NotLeader);
        }
    }

    fn overtaken(&mut self, now: Instant) {
        if matches!(self.role, Role::Overtaken(_)) {
            return;
        }
        self.stand_down(now);
        self.role = Role::Overtaken(now + self.times.duration);
        self.reads.want_anew(now);
    }

    /// Ends an overtaken replica once its proposals in flight are resolved or the deadline has passed.
    fn end_overtaken(&mut self, now: Instant) {
        let Role::Overtaken(until) = self.role else { return };
        let is_settled = self.reads.is_up_to_date() && self.tail.is_idle();
        if is_settled {
            let end = self.applier.index();
            self.applier.withdraw(Index(end.0 + 1), &Resolution::NotLeader);
        }
        if is_settled || now >= until {
            self.ended = true;
            self.applier.notify(Notice::Overtaken);
        }
    }

    fn follow(&mut self, leadership: Leadership) {
        if leadership != self.leadership {
            self.leadership = leadership;
            self.applier.notify(Notice::Leadership(self.leadership.clone()));
        }
    }

    // Releasing the lease.

    fn transfer(&mut self, now: Instant, call: CallId, to: Option<ReplicaId>) {
        let why = match to {
            _ if self.role != Role::Leading || self.stopping => {
                return self.applier.resolve(call, Resolution::NotLeader);
            }
            Some(to) if to == self.id => "it leads already".to_owned(),
            Some(to) if !self.members.contains(&to) => format!("replica {to} is not a member"),
            None if self.members.len() < 2 => "no other member can be reached".to_owned(),
            heir => return self.give_back(now, Some(call), heir),
        };
        self.applier.resolve(call, Resolution::Rejected(why));
    }

    fn give_back(&mut self, now: Instant, call: Option<CallId>, heir: Option<ReplicaId>) {
        let until = now + self.times.duration;
        self.stand_down(now);
        // A server that has ended answers nothing.
        let stood_down = self.stopping;
        self.role = Role::Yielding(Handover { call, heir, stood_down, asked: false, released: false, until });
    }

    fn go_on_yielding(&mut self, now: Instant) {
        let Role::Yielding(mut giving) = self.role else { return };
        if giving.stood_down && !giving.asked && self.tail.is_idle() {
            giving.asked = true;
            self.outputs.push_back(Output::Lease(io::Output::Release { heir: giving.heir }));
        }
        let is_done = self.leadership.leader.is_some() || (self.stopping && giving.released);
        self.role = if is_done || now >= giving.until { Role::Standby } else { Role::Yielding(giving) };
        if self.role == Role::Standby
            && let Some(call) = giving.call
        {
            let done = Resolution::Applied { index: self.applier.index(), result: ApplyResult::Done };
            let late = || Resolution::Rejected("leadership was not handed over in time".to_owned());
            self.applier.resolve(call, if is_done { done } else { late() });
        }
    }

    fn yielding(&mut self, change: impl FnOnce(&mut Handover)) {
        if let Role::Yielding(giving) = &mut self.role {
            change(giving);
        }
    }

    // Entries.

    fn propose(&mut self, now: Instant, wall: WallTime, batches: Vec<(Instant, Vec<Proposal>)>) {
        if self.role != Role::Leading || self.stopping {
            return self.applier.reject_not_leader(&batches);
        }
        let stamped = self.applier.stamp(now, wall, batches);
        self.tail.enter(self.epoch, stamped, &mut self.applier);
    }

    fn push_members(&mut self, voters: Vec<ReplicaId>) -> (Index, usize) {
        let data = Voters { voters: voters.iter().map(|voter| voter.0).collect() }.to_bytes();
        let bytes = data.len();
        (self.tail.push(self.epoch, MEMBERS, data), bytes)
    }

    fn change_member(&mut self, id: CallId, change: MemberChange) {
        if self.role != Role::Leading || !self.leadership.ready || self.stopping {
            return self.applier.resolve(id, Resolution::NotLeader);
        }
        let mut voters = self.members.clone();
        match change {
            // There is no quorum, so learners and voters are the same: any member may lead.
            MemberChange::AddLearner(replica) | MemberChange::Promote(replica) => voters.push(replica),
            MemberChange::Remove(replica) => voters.retain(|voter| *voter != replica),
            MemberChange::Replace { old, new } => {
                voters.retain(|voter| *voter != old);
                voters.push(new);
            }
        }
        voters.sort_unstable();
        voters.dedup();
        if !voters.contains(&self.id) {
            let why = "a leader is not removed: hand leadership over first".to_owned();
            return self.applier.resolve(id, Resolution::Rejected(why));
        }
        let (index, bytes) = self.push_members(voters);
        self.applier.wait(index, self.epoch, PendingProposal { id, bytes, entry: None });
    }

    fn apply(&mut self, entry: &LogEntry) -> Result<(), String> {
        let next = self.applier.index().0 + 1;
        if entry.index.0 < next {
            return Ok(());
        }
        if entry.index.0 > next || entry.term < self.applied_term {
            return Err(format!("entry {} of epoch {} follows entry {}", entry.index, entry.term, next - 1));
        }
        self.applied_term = entry.term;
        if entry.kind != MEMBERS {
            let applied = self.applier.apply(entry.index, entry.term, &entry.data);
            return applied.map_err(|why| format!("entry {} of the log cannot be applied: {why}", entry.index));
        }
        let members = Voters::from_bytes(&entry.data).map_err(|why| format!("entry {}: {why}", entry.index))?;
        self.applier.apply_internal(entry.index, entry.term, entry.data.len());
        self.set_members(members.voters.into_iter().map(ReplicaId).collect());
        Ok(())
    }

    fn set_members(&mut self, voters: Vec<ReplicaId>) {
        self.members = voters;
        self.applier.notify(Notice::Members(Membership { voters: self.members.clone(), ..Membership::default() }));
    }

    fn apply_all(&mut self, entries: &[LogEntry]) {
        if let Err(why) = entries.iter().try_for_each(|entry| self.apply(entry)) {
            self.fail(why);
        }
    }

    fn persisted(&mut self, now: Instant, ticket: u64) {
        let Some(entries) = self.tail.persisted(ticket) else { return };
        let follows_on = entries.first().is_some_and(|first| first.index.0 <= self.applier.index().0 + 1);
        if self.role != Role::Leading && !follows_on || self.role == Role::Winning {
            // They are read with all that came before them.
            return self.reads.want_anew(now);
        }
        self.apply_all(&entries);
        if self.role == Role::Leading && !self.leadership.ready && self.applied_term == self.epoch {
            self.applier.notify_lease(self.until);
            self.follow(Leadership { ready: true, ..self.leadership.clone() });
        }
    }

    fn append_failed(&mut self, now: Instant, ticket: u64, error: AppendError) {
        match error {
            AppendError::Unsent(_) => {
                self.tail.retry_at(ticket, now + self.times.refresh / 4, false);
            }
            // After an attempt with an unknown outcome, a refused retry does not prove that nothing was written.
            AppendError::Refused(_) | AppendError::Unknown(_)
                if self.tail.is_unsure() || matches!(error, AppendError::Unknown(_)) =>
            {
                self.tail.retry_at(ticket, now + self.times.refresh / 4, true);
            }
            AppendError::Fenced => {
                let is_unsure = self.tail.is_unsure();
                let Some(first) = self.tail.refused(ticket) else { return };
                if !is_unsure {
                    self.applier.withdraw(first, &Resolution::NotLeader);
                }
                match self.role {
                    Role::Leading => self.overtaken(now),
                    // The log says what became of an earlier try.
                    _ => self.reads.want_anew(now),
                }
            }
            AppendError::Refused(why) | AppendError::Unknown(why) => {
                let Some(first) = self.tail.refused(ticket) else { return };
                self.applier.withdraw(first, &Resolution::Rejected(why));
                if self.role == Role::Leading && !self.leadership.ready {
                    // Without a first entry nobody can lead: all of it is tried again.
                    self.role = Role::Winning;
                    self.reads.want_anew(now + self.times.refresh);
                }
            }
            AppendError::Broken(why) => self.fail(why),
        }
    }

    fn fail(&mut self, why: String) {
        self.ended = true;
        self.applier.notify(Notice::Fatal(why));
    }

    // Reading.

    fn on_read(&mut self, now: Instant, began: Instant, entries: &[LogEntry], is_end: bool) {
        self.apply_all(entries);
        if !is_end {
            return self.reads.go_on();
        }
        let poll_at = now + self.times.refresh;
        if !self.reads.has_ended() {
            // It is known now who may lead.
            self.claim_at = now;
        }
        for id in self.reads.ended(now, poll_at) {
            self.applier.notify(Notice::ReadReady { id, ok: true });
        }
        if self.leadership.leader.is_some() && !self.leadership.is_self {
            self.applier.notify(Notice::Heard(began));
        }
    }

    fn on_snapshot(&mut self, meta: &SnapshotMeta, state: &State) {
        if meta.index > self.applier.index() {
            self.applier.install(state);
            self.applied_term = meta.term;
            self.set_members(meta.voters.clone());
            self.applier.notify(Notice::Installed { index: meta.index });
        }
        self.reads.go_on();
    }

    fn read_index(&mut self, now: Instant, id: CallId) {
        if self.role == Role::Leading && self.leadership.ready {
            return self.applier.notify(Notice::ReadReady { id, ok: now < self.until });
        }
        self.reads.wait(id);
    }

    fn on_lease_input(&mut self, now: Instant, input: io::Input) {
        match input {
            io::Input::Claimed { began, claim } => self.on_claimed(now, began, claim),
            io::Input::Released => {
                self.yielding(|giving| giving.released = true);
                // Who has it next is to be known soon.
                self.claim_at = now + self.times.refresh / 10;
            }
            io::Input::Read { began, entries, is_end } => self.on_read(now, began, &entries, is_end),
            io::Input::Snapshot(meta, state) => self.on_snapshot(&meta, &state),
            io::Input::NotRead => {
                for id in self.reads.failed(now + self.times.refresh) {
                    self.applier.notify(Notice::ReadReady { id, ok: false });
                }
            }
            io::Input::Replaced => self.fail(format!(
                "the database has lost entry {} or put another in its place, as after a failover to a standby that lacked \
                 it: this server begins anew with what is there",
                self.applier.index()
            )),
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

    fn finish_round(&mut self, now: Instant) {
        if !self.ended {
            self.begin_epoch(now);
            self.go_on_yielding(now);
            self.end_overtaken(now);
        }
        self.outputs.extend(self.applier.publish(now));
        if self.ended {
            return;
        }
        self.outputs.extend(self.tail.next_append().map(Output::Append));
        let follows = self.role != Role::Leading && !self.stopping;
        if self.reads.begin(now, follows) {
            let (after, epoch) = (self.applier.index(), self.applied_term);
            self.outputs.push_back(Output::Lease(io::Output::Read { after, epoch }));
        }
        self.claim(now);
        if self.role == Role::Leading && self.leadership.ready && !self.stopping && self.applier.is_snapshot_due() {
            let (index, term, voters) = (self.applier.index(), self.applied_term, self.members.clone());
            let meta = SnapshotMeta { index, term, voters, learners: Vec::new() };
            self.outputs.push_back(Output::WriteSnapshot(meta, self.applier.begin_snapshot()));
        }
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
            Input::Persisted { ticket } => self.persisted(now, ticket),
            Input::AppendFailed { ticket, error } => self.append_failed(now, ticket, error),
            Input::SnapshotWritten { index } => {
                let before = self.applier.snapshot_written(index);
                self.outputs.extend(before.filter(|before| before.0 > 0).map(Output::Compact));
            }
            Input::ReadIndex { id } => self.read_index(now, id),
            Input::Transfer { id, to } => self.transfer(now, id, to),
            Input::MaySetCalendar(may) => self.applier.allow_calendar(may),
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
        let asks = !self.stopping && !matches!(self.role, Role::Overtaken(_));
        let claim = (asks && !self.claiming).then_some(self.claim_at);
        let follows = self.role != Role::Leading && !self.stopping;
        let role = role.filter(|_| !self.stopping || matches!(self.role, Role::Yielding(_)));
        let silence = self.silent_at.filter(|_| asks);
        let all = [role, claim, silence, self.reads.next(follows), self.tail.next(), self.applier.poll_timeout()];
        all.into_iter().flatten().min()
    }

    fn root(&self) -> Arc<State> {
        self.applier.root()
    }

    fn leadership(&self) -> &Leadership {
        &self.leadership
    }
}

#[cfg(test)]
mod tests;
