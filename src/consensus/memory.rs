//! A single-server engine without elections, used only to test behaviour common to all engines. It keeps its own data
//! in memory; entries go wherever the driver performs [`Output::Append`].
//!
//! **Invariants:** no entry is applied before the log has acknowledged it; at most one append is in flight; each
//! restart begins a new term.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::time::{Instant, WallTime};
use crate::consensus::applier::Applier;
use crate::consensus::raft::HardState;
use crate::consensus::tail::Tail;
use crate::consensus::{
    AppendError, Input, LEASE_FOR_EVER, Leadership, Limits, LogEntry, Membership, Notice, Output, Proposal, Recovered,
    Replica, Resolution, SnapshotMeta,
};
use crate::state::State;
use crate::wire::class::ErrorKind;

/// Time that shutdown waits for proposals that the log has not acknowledged.
const SETTLE_WAIT: Duration = Duration::from_secs(10);

/// Maximum consecutive appends with an unknown outcome. After one more the log counts as broken.
const UNKNOWN_MAX: u32 = 10;

/// The only replica of the memory engine.
pub(crate) struct MemoryReplica {
    id: ReplicaId,
    applier: Applier,
    leadership: Leadership,
    tail: Tail,
    /// The term of the last entry applied.
    applied_term: Term,
    /// Delay before retrying an append.
    wait: Duration,
    outputs: VecDeque<Output>,
    stopping: bool,
    failed: bool,
}

impl MemoryReplica {
    /// Starts from the recovered log, all of which is committed because there is only one writer. The caller must poll
    /// outputs immediately.
    ///
    /// # Errors
    /// Fails if raft wrote the log, or if it has a gap.
    pub(crate) fn new(id: ReplicaId, limits: &Limits, recovered: Recovered) -> Result<MemoryReplica, String> {
        let Recovered { snapshot, entries, hard_state, .. } = recovered;
        if hard_state != HardState::default() || entries.iter().any(|entry| entry.kind != 0) {
            return Err("the log was written by the engine raft".to_owned());
        }
        let (meta, state) = snapshot.unwrap_or_default();
        let mut replica = MemoryReplica {
            id,
            applier: Applier::new(state, limits),
            leadership: Leadership { leader: Some(id), is_self: true, ..Leadership::default() },
            tail: Tail::new(entries.last().map_or(meta.index, |entry| entry.index)),
            applied_term: meta.term,
            wait: limits.tick,
            outputs: VecDeque::new(),
            stopping: false,
            failed: false,
        };
        for entry in &entries {
            let before = replica.applier.index();
            if entry.index.0 != before.0 + 1 {
                return Err(format!("entry {} follows entry {before}", entry.index));
            }
            replica.apply(entry)?;
        }
        replica.leadership.term = Term(replica.applied_term.0 + 1);
        replica.applier.notify_lease(LEASE_FOR_EVER);
        replica.applier.notify(Notice::Members(Membership { voters: vec![id], ..Membership::default() }));
        replica.applier.notify(Notice::Leadership(replica.leadership.clone()));
        replica.push(Vec::new());
        replica.finish_round(Instant::ZERO);
        Ok(replica)
    }

    fn apply(&mut self, entry: &LogEntry) -> Result<(), String> {
        self.applied_term = entry.term;
        let applied = self.applier.apply(entry.index, entry.term, &entry.data);
        applied.map_err(|why| format!("entry {} of the log cannot be applied: {why}", entry.index))
    }

    /// Queues an entry and returns its index. An entry without data is the barrier that begins a term.
    fn push(&mut self, data: Vec<u8>) -> Index {
        self.tail.push(self.leadership.term, 0, data)
    }

    fn propose(&mut self, now: Instant, wall: WallTime, batches: Vec<(Instant, Vec<Proposal>)>) {
        if self.stopping {
            return self.applier.reject_not_leader(&batches);
        }
        let stamped = self.applier.stamp(now, wall, batches);
        self.tail.enter(self.leadership.term, stamped, &mut self.applier);
    }

    fn persisted(&mut self, ticket: u64) {
        let Some(entries) = self.tail.persisted(ticket) else { return };
        for entry in &entries {
            if let Err(why) = self.apply(entry) {
                return self.fail(why);
            }
        }
        if !self.leadership.ready {
            self.leadership.ready = true;
            self.applier.notify(Notice::Leadership(self.leadership.clone()));
        }
    }

    fn append_failed(&mut self, now: Instant, ticket: u64, error: AppendError) {
        match error {
            AppendError::Refused(why) => {
                let Some(first) = self.tail.refused(ticket) else { return };
                self.applier.withdraw(first, &Resolution::Rejected(ErrorKind::Other, why));
                if !self.leadership.ready {
                    self.push(Vec::new());
                }
                self.tail.rest_until(now + self.wait);
            }
            AppendError::Unknown(why) | AppendError::Unsent(why) => {
                let times = self.tail.retry_at(ticket, now + self.wait, true);
                if times.is_some_and(|times| times > UNKNOWN_MAX) {
                    self.fail(why);
                }
            }
            AppendError::Fenced | AppendError::Broken(_) => self.fail(error.to_string()),
        }
    }

    fn snapshot_written(&mut self, index: Index) {
        let before = self.applier.snapshot_written(index);
        self.outputs.extend(before.filter(|before| before.0 > 0).map(Output::Compact));
    }

    fn reject(&mut self, id: CallId) {
        self.applier.resolve(id, Resolution::Rejected(ErrorKind::Other, "no other member can be reached".to_owned()));
    }

    fn fail(&mut self, why: String) {
        self.failed = true;
        self.applier.notify(Notice::Fatal(why));
    }

    fn finish_round(&mut self, now: Instant) {
        self.outputs.extend(self.applier.publish(now));
        if self.failed {
            return;
        }
        self.outputs.extend(self.tail.next_append().map(Output::Append));
        if !self.stopping && self.applier.is_snapshot_due() {
            let (index, term, voters) = (self.applier.index(), self.applied_term, vec![self.id]);
            let meta = SnapshotMeta { index, term, voters, learners: Vec::new() };
            self.outputs.push_back(Output::WriteSnapshot(meta, self.applier.begin_snapshot()));
        }
    }
}

impl Replica for MemoryReplica {
    fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input) {
        if self.failed {
            return;
        }
        match input {
            Input::Propose(proposals) => self.propose(now, wall, vec![(now, proposals)]),
            Input::ProposeSince(batches) => self.propose(now, wall, batches),
            Input::Persisted { ticket } => self.persisted(ticket),
            Input::AppendFailed { ticket, error } => self.append_failed(now, ticket, error),
            Input::SnapshotWritten { index } => self.snapshot_written(index),
            Input::ReadIndex { id } => self.applier.notify(Notice::ReadReady { id, ok: self.leadership.ready }),
            Input::Transfer { id, .. } => self.reject(id),
            Input::Timeout => {
                self.tail.on_due(now);
                self.applier.expire(now);
            }
            Input::Stop => {
                self.stopping = true;
                self.applier.settle_until(now + SETTLE_WAIT);
            }
            Input::Applied(_) | Input::Raft(_) | Input::Lease(_) => {}
        }
        self.finish_round(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let all = [self.tail.next(), self.applier.poll_timeout()];
        all.into_iter().flatten().min().filter(|_| !self.failed)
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
