//! Linearizable reads by read index. The replica asks the leader for its commit index, the leader confirms its
//! leadership with a round of heartbeats, and the read is ready once that index is applied here. (Raft dissertation
//! 6.4.)
//!
//! Reads that arrive while a request is in flight share the next one. An unanswered request is retried: the crate drops
//! it when there is no leader, and any later answer serves equally well. A late answer to the first request still
//! counts, or no read would succeed while a round trip takes longer than the retry interval.

use std::collections::BTreeMap;

use raft::ReadState;

use super::RaftReplica;
use crate::base::id::{CallId, ReplicaId};
use crate::base::time::Instant;

/// First context byte of a heartbeat that renews the lease.
pub(super) const LEASE: u8 = 1;

/// First context byte of a read.
const READ: u8 = 2;

/// Reads that wait at most; one more fails at once.
const WAITING_MAX: usize = 65_536;

/// Election timeouts that a read waits for a leader, in addition to the time of its own round.
const WAIT_ELECTIONS: u32 = 3;

/// Reads under way.
#[derive(Default)]
pub(super) struct Reads {
    /// Reads that arrived since the last request.
    fresh: Vec<PendingRead>,
    /// Number of the request in flight, and the time at which to retry it.
    request: Option<(u64, Instant)>,
    /// Reads that wait for an answer, by request number.
    waiting: BTreeMap<u64, Vec<PendingRead>>,
    /// Reads whose commit index is known but not yet applied.
    confirmed: Vec<(u64, PendingRead)>,
    last: u64,
    count: usize,
}

#[derive(Clone, Copy)]
struct PendingRead {
    id: CallId,
    until: Instant,
}

impl Reads {
    /// Returns the time at which [`RaftReplica::expire_reads`] must be called.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let waiting = self.waiting.values().flatten().chain(&self.fresh);
        let ends = waiting.chain(self.confirmed.iter().map(|(_, one)| one)).map(|one| one.until).min();
        ends.into_iter().chain(self.request.map(|(_, again)| again)).min()
    }
}

/// Builds a request context that is unique across all replicas and restarts, so that a stale answer never matches.
pub(super) fn context(kind: u8, id: ReplicaId, seed: u64, number: u64, at: Instant) -> Vec<u8> {
    let mut bytes = vec![kind];
    for part in [id.0, seed, number, at.as_nanos()] {
        bytes.extend_from_slice(&part.to_be_bytes());
    }
    bytes
}

/// Returns the kind, number and time of a context, or `None` if this process did not create it.
fn parse_context(bytes: &[u8], id: ReplicaId, seed: u64) -> Option<(u8, u64, Instant)> {
    let (kind, rest) = bytes.split_first()?;
    let part = |at: usize| rest.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes);
    if rest.len() != 32 || part(0)? != id.0 || part(8)? != seed {
        return None;
    }
    Some((*kind, part(16)?, Instant::from_nanos(part(24)?)))
}

impl RaftReplica {
    pub(super) fn read(&mut self, now: Instant, id: CallId) {
        if self.node.raft.leader_id == raft::INVALID_ID || self.stopping || self.reads.count >= WAITING_MAX {
            self.answer_read(id, false);
            return;
        }
        let until = now + self.round_timeout() + self.election_timeout().saturating_mul(WAIT_ELECTIONS);
        self.reads.count += 1;
        self.reads.fresh.push(PendingRead { id, until });
    }

    /// Sends one read-index request for the new and the unanswered reads, unless a request is in flight.
    pub(super) fn ask_reads(&mut self, now: Instant) {
        if self.reads.request.is_some() || (self.reads.fresh.is_empty() && self.reads.waiting.is_empty()) {
            return;
        }
        self.reads.last += 1;
        let number = self.reads.last;
        let fresh = std::mem::take(&mut self.reads.fresh);
        if !fresh.is_empty() {
            self.reads.waiting.insert(number, fresh);
        }
        let ticks = u32::try_from(self.limits.heartbeat_ticks).unwrap_or(1);
        self.reads.request = Some((number, now + self.limits.tick.saturating_mul(ticks)));
        self.node.read_index(context(READ, self.id, self.seed, number, now));
    }

    /// Handles read-index results, which either confirm reads or renew the lease.
    pub(super) fn take_read_states(&mut self, now: Instant, states: Vec<ReadState>) {
        for state in states {
            let Some((kind, number, sent)) = parse_context(&state.request_ctx, self.id, self.seed) else { continue };
            if kind == LEASE {
                self.renew_lease(sent);
                continue;
            }
            self.reads.request.take_if(|(request, _)| *request <= number);
            // An answer to a later request answers the earlier ones too.
            let later = self.reads.waiting.split_off(&(number + 1));
            let answered = std::mem::replace(&mut self.reads.waiting, later);
            if self.reads.waiting.is_empty() {
                // A retry that is still in flight has nothing left to confirm.
                self.reads.request = None;
            }
            self.reads.confirmed.extend(answered.into_values().flatten().map(|one| (state.index, one)));
        }
        self.answer_reads(now);
    }

    /// Ends the wait of reads whose index is applied.
    pub(super) fn answer_reads(&mut self, now: Instant) {
        if self.reads.confirmed.is_empty() {
            return;
        }
        let applied = self.applier.index().0;
        let confirmed = std::mem::take(&mut self.reads.confirmed);
        for (index, one) in confirmed {
            if index > applied && now < one.until {
                self.reads.confirmed.push((index, one));
            } else {
                self.reads.count -= 1;
                self.answer_read(one.id, index <= applied);
            }
        }
    }

    /// Ends the wait of reads whose time is over, and asks again for the others.
    pub(super) fn expire_reads(&mut self, now: Instant) {
        // The waiting reads keep their request numbers, so that a late answer still confirms them.
        self.reads.request.take_if(|(_, again)| now >= *again);
        self.answer_reads(now);
        let lists = std::iter::once(&mut self.reads.fresh).chain(self.reads.waiting.values_mut());
        let late: Vec<PendingRead> = lists.flat_map(|list| list.extract_if(.., |one| now >= one.until)).collect();
        self.reads.waiting.retain(|_, waiting| !waiting.is_empty());
        self.reads.count -= late.len();
        for one in late {
            self.answer_read(one.id, false);
        }
        if self.reads.count == 0 {
            // No read is left to retry for, and a leftover deadline would be due forever.
            self.reads.request = None;
        }
    }
}
