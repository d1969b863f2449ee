//! The log of a lease replica: appending, reading and applying entries, and answering linearizable reads.

use crate::base::id::{CallId, Index, ReplicaId};
use crate::base::time::{Instant, WallTime};
use crate::consensus::proposals::PendingProposal;
use crate::consensus::raft::MemberChange;
use crate::consensus::{
    AppendError, Leadership, LogEntry, Membership, Notice, Proposal, Resolution, SlowResult, SnapshotMeta,
};
use crate::state::State;
use crate::wire::class::ErrorKind;
use crate::wire::entry::server::Voters;
use crate::wire::msgpack::Msg;

use super::history::{self, Position};
use super::io::MEMBERS;
use super::{LeaseReplica, Role};

/// Maximum number of reads that wait at the holder for the append in flight. Further reads fail and are retried.
const BEHIND_APPEND_MAX: usize = 65_536;

impl LeaseReplica {
    pub(super) fn propose(&mut self, now: Instant, wall: WallTime, batches: Vec<(Instant, Vec<Proposal>)>) {
        if self.role != Role::Leading || self.stopping {
            return self.applier.reject_not_leader(&batches);
        }
        let stamped = self.applier.stamp(now, wall, batches);
        self.tail.enter(self.epoch, stamped, &mut self.applier);
    }

    pub(super) fn push_members(&mut self, voters: Vec<ReplicaId>) -> (Index, usize) {
        let data = history::members(&voters, self.rng.next_u64());
        let bytes = data.len();
        (self.tail.push(self.epoch, MEMBERS, data), bytes)
    }

    /// Queues an entry that changes nothing.
    pub(super) fn push_barrier(&mut self) {
        let data = history::barrier(self.applier.state().time_unix_nanos(), self.rng.next_u64());
        self.tail.push(self.epoch, 0, data);
    }

    pub(super) fn change_member(&mut self, id: CallId, change: MemberChange) {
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
            return self.applier.resolve(id, Resolution::Rejected(ErrorKind::Other, why));
        }
        let (index, bytes) = self.push_members(voters);
        self.applier.wait(index, self.epoch, PendingProposal { id, bytes, entry: None });
    }

    fn apply(&mut self, entry: &LogEntry) -> Result<(), String> {
        let next = self.applier.index().0 + 1;
        if entry.index.0 < next {
            return Ok(());
        }
        if entry.index.0 > next || entry.term < self.last.epoch {
            return Err(format!("entry {} of epoch {} follows entry {}", entry.index, entry.term, next - 1));
        }
        self.last = Position::of(entry.index, entry.term, &entry.data);
        if entry.kind != MEMBERS {
            let applied = self.applier.apply(entry.index, entry.term, &entry.data);
            self.purge.observe(self.applier.state());
            return applied.map_err(|why| format!("entry {} of the log cannot be applied: {why}", entry.index));
        }
        let members = Voters::from_bytes(&entry.data).map_err(|why| format!("entry {}: {why}", entry.index))?;
        self.applier.apply_internal(entry.index, entry.term, entry.data.len());
        self.set_members(members.voters.into_iter().map(ReplicaId).collect());
        Ok(())
    }

    fn set_members(&mut self, voters: Vec<ReplicaId>) {
        self.succession.on_members(voters.contains(&self.id), self.members.contains(&self.id));
        self.members = voters;
        self.applier.notify(Notice::Members(Membership { voters: self.members.clone(), ..Membership::default() }));
    }

    fn apply_all(&mut self, entries: &[LogEntry]) {
        if self.continuity.is_abandoned() {
            return;
        }
        if let Err(why) = entries.iter().try_for_each(|entry| self.apply(entry)) {
            self.fail(why);
        }
    }

    /// Applies a holder's append up to a slow entry, and returns whether that one is being applied in the background.
    fn defers(&mut self, ticket: u64) -> bool {
        if self.role != Role::Leading || !self.applier.has_large_restore() {
            return false;
        }
        let entries = self.tail.entries_of(ticket);
        let is_slow = |entry: &LogEntry| entry.kind != MEMBERS && self.applier.is_slow(&entry.data);
        let Some(at) = entries.iter().position(is_slow) else { return false };
        let (before, slow) = (entries[..at].to_vec(), entries[at].clone());
        self.apply_all(&before);
        slow.index.0 == self.applier.index().0 + 1 && self.applier.defers(slow.term, &slow.data, &mut self.outputs)
    }

    pub(super) fn on_applied(&mut self, now: Instant, result: Box<SlowResult>) {
        self.applier.on_applied(result);
        if let Some(ticket) = self.deferred.take() {
            self.persisted(now, ticket);
        }
    }

    pub(super) fn persisted(&mut self, now: Instant, ticket: u64) {
        if self.defers(ticket) {
            self.deferred = Some(ticket);
            return;
        }
        let Some(entries) = self.tail.persisted(ticket) else { return };
        self.failures.on_written();
        let follows_on = entries.first().is_some_and(|first| first.index.0 <= self.applier.index().0 + 1);
        if self.role != Role::Leading && !follows_on || self.role == Role::Winning {
            // These entries are read back with all that came before them.
            return self.reads.want_anew(now);
        }
        self.apply_all(&entries);
        self.answer_reads(self.role == Role::Leading && now < self.until);
        if self.role == Role::Leading && !self.leadership.ready && self.last.epoch == self.epoch {
            self.applier.notify_lease(self.until);
            self.follow(Leadership { ready: true, ..self.leadership.clone() });
        }
    }

    pub(super) fn append_failed(&mut self, now: Instant, ticket: u64, error: AppendError) {
        let cause = (!matches!(error, AppendError::Fenced | AppendError::Broken(_))).then(|| error.to_string());
        self.settle_append(now, ticket, error);
        if !self.tail.is_unsure() {
            self.answer_reads(self.role == Role::Leading && now < self.until);
        }
        if let Some(cause) = cause {
            self.on_failure(now, &cause);
        }
    }

    /// Retries a failed append, or resolves its proposals.
    fn settle_append(&mut self, now: Instant, ticket: u64, error: AppendError) {
        match error {
            AppendError::Unsent(_) => {
                self.tail.retry_at(ticket, now + self.times.refresh / 4, false);
                if self.role != Role::Leading {
                    self.give_up_unsent();
                }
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
                self.applier.withdraw(first, &Resolution::Rejected(ErrorKind::Other, why));
                if self.role == Role::Leading && !self.leadership.ready {
                    // Without a first entry nobody can lead: all of it is tried again.
                    self.role = Role::Winning;
                    self.reads.want_anew(now + self.times.refresh);
                } else if self.role == Role::Leading {
                    // A barrier shows whether the database refuses every write.
                    self.continuity.forget_raise();
                    self.push_barrier();
                    self.tail.rest_until(now + self.times.refresh / 4);
                }
            }
            AppendError::Broken(why) => self.abandon(now, why),
        }
    }

    pub(super) fn fail(&mut self, why: String) {
        self.ended = true;
        self.applier.notify(Notice::Fatal(why));
    }

    // Reading.

    pub(super) fn on_read(&mut self, now: Instant, began: Instant, entries: &[LogEntry], is_end: bool) {
        self.apply_all(entries);
        if !is_end {
            return self.reads.go_on();
        }
        let poll_at = now + self.times.refresh;
        if !self.reads.has_ended() {
            // The members are known now, so this replica may be eligible.
            self.claim_at = now;
        }
        for id in self.reads.ended(now, poll_at) {
            self.applier.notify(Notice::ReadReady { id, ok: true });
        }
        if let Some(leadership) = self.unreported.take().filter(|_| !self.continuity.is_faulty()) {
            self.follow(leadership);
        }
        if self.leadership.leader.is_some() && !self.leadership.is_self {
            self.applier.notify(Notice::Heard(began));
        }
    }

    pub(super) fn on_not_read(&mut self, now: Instant) {
        for id in self.reads.failed(now + self.times.refresh) {
            self.applier.notify(Notice::ReadReady { id, ok: false });
        }
        if self.role == Role::Winning {
            self.on_failure(now, "the log cannot be read");
        }
    }

    pub(super) fn on_snapshot(&mut self, now: Instant, meta: &SnapshotMeta, state: &State) {
        if meta.index > self.applier.index() {
            if state.index_offset() < self.applier.state().index_offset() {
                // The offset never decreases within one history.
                return self.on_replaced(now);
            }
            self.applier.install(state);
            self.purge.on_loaded(state);
            self.last = Position { index: meta.index, epoch: meta.term, sum: None };
            self.set_members(meta.voters.clone());
            self.applier.notify(Notice::Installed { index: meta.index });
        }
        self.reads.go_on();
    }

    pub(super) fn read_index(&mut self, now: Instant, id: CallId) {
        let ok = if self.role != Role::Leading || !self.leadership.ready {
            if self.reads.wait(id) {
                return;
            }
            false
        } else if !self.tail.may_be_written() {
            now < self.until
        } else if self.behind_append.len() < BEHIND_APPEND_MAX {
            return self.behind_append.push(id);
        } else {
            false
        };
        self.applier.notify(Notice::ReadReady { id, ok });
    }

    /// Answers the reads that wait at the holder for an append.
    pub(super) fn answer_reads(&mut self, ok: bool) {
        for id in self.behind_append.drain(..) {
            self.applier.notify(Notice::ReadReady { id, ok });
        }
    }
}
