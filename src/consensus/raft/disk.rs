//! The raft replica's disk requests: persisting entries and hard state, installing a leader's snapshot, and writing
//! local snapshots. One request is in flight at a time; writes that arrive meanwhile go out with the next and share a
//! sync.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{Entry as RaftEntry, Message, MessageType, Snapshot};
use raft::{ProgressState, StateRole};

use super::{RaftReplica, wire};
use crate::base::id::{Index, ReplicaId, Term};
use crate::base::time::Instant;
use crate::consensus::raft::io::{self, HardState, Persist};
use crate::consensus::raft::log::from_raft;
use crate::consensus::{Notice, Output, SnapshotMeta};
use crate::state::State;

/// Entries kept in memory behind a snapshot by a group of one.
const TAIL_ENTRIES: u64 = 1024;

/// Maximum total bytes of the [`TAIL_ENTRIES`] entries.
const TAIL_BYTES: u64 = 1024 * 1024;

/// A sync that lasts this many times the limit ends the process.
const STALLS_TO_END: u32 = 3;

/// Gap between two disk checks that indicates a stall of the whole process, including the writing thread. Normally
/// checks are at most one tick apart.
const PROCESS_STALL: Duration = Duration::from_secs(1);

/// The disk request in flight and the data for the next one.
#[derive(Default)]
pub(super) struct Disk {
    /// Data for the next request.
    pub(super) pending: Persist,
    /// Whether `pending` must be durable before anything depends on it. A commit index alone need not be.
    pub(super) pending_must_sync: bool,
    /// Number of the last `Ready` batch included in `pending` or in an earlier request.
    pending_number: u64,
    in_flight: Option<InFlight>,
    /// Time of the last call to [`RaftReplica::watch_disk`].
    looked_at: Option<Instant>,
    last_ticket: u64,
    /// The term that a restart would find.
    stored_term: Term,
    /// Messages held until their `Ready` batch is durable, with that batch's number.
    messages: VecDeque<(u64, Vec<Message>)>,
    /// A leader's snapshot that replaces the log and the state. It is written before `pending`.
    install: Option<Install>,
}

/// A request that is not answered.
struct InFlight {
    ticket: u64,
    /// Number of the last `Ready` batch in the request.
    number: u64,
    /// The term that is on disk afterwards.
    term: Term,
    since: Instant,
    stalled: bool,
    install: Option<Install>,
}

/// A received snapshot and the `Ready` batch in which the crate accepted it.
struct Install {
    meta: SnapshotMeta,
    state: Arc<State>,
    number: u64,
}

impl Disk {
    /// Creates the state for an idle disk that holds `stored_term`.
    pub(super) fn new(stored_term: Term) -> Disk {
        Disk { stored_term, ..Disk::default() }
    }

    /// Whether a message may be sent before pending writes are durable. A heartbeat response acknowledges only the
    /// term, not entries. If it waited for every sync, a leader would consider followers with slow disks lost (R8.23).
    fn may_overtake(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && message.term == self.stored_term.0
            && !self.is_installing()
            && !self.is_stalled()
    }

    /// Whether a leader's snapshot is being written. Meanwhile the crate is ahead of the applied state.
    pub(super) fn is_installing(&self) -> bool {
        self.install.is_some() || self.in_flight.as_ref().is_some_and(|request| request.install.is_some())
    }

    /// Whether a sync is over its limit just now.
    pub(super) fn is_stalled(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|request| request.stalled)
    }

    fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.install.is_none()
    }

    /// Returns the time at which [`RaftReplica::watch_disk`] must be called, given the sync time `limit`.
    pub(super) fn poll_timeout(&self, limit: Duration) -> Option<Instant> {
        let request = self.in_flight.as_ref()?;
        Some(request.since + if request.stalled { limit.saturating_mul(STALLS_TO_END) } else { limit })
    }
}

impl RaftReplica {
    /// Adds a `Ready` batch's hard state and entries to the next disk request.
    pub(super) fn store(&mut self, hard_state: Option<HardState>, entries: &[RaftEntry], must_sync: bool, number: u64) {
        if hard_state.is_some() {
            self.disk.pending.hard_state = hard_state;
        }
        if let Some(first) = entries.first() {
            self.node.mut_store().append(entries);
            self.disk.pending.entries.retain(|entry| entry.index.0 < first.index);
            self.disk.pending.entries.extend(entries.iter().map(from_raft));
        }
        self.disk.pending_must_sync |= must_sync;
        self.disk.pending_number = number;
    }

    /// Treats a batch as durable if the disk is idle and no sync is needed. A lost commit index can be learned again.
    pub(super) fn mark_durable_if_idle(&mut self, number: u64) {
        if !self.disk.pending_must_sync && self.disk.is_idle() {
            self.mark_durable(number);
        }
    }

    /// Resets the in-memory log to a leader's snapshot that the crate has accepted, and queues it for the disk.
    pub(super) fn begin_install(&mut self, snapshot: &Snapshot, number: u64) {
        let meta = wire::meta_of(snapshot);
        let Some(state) = self.arriving.take().filter(|state| state.index() == meta.index) else {
            self.fail(format!("the snapshot at entry {} came without its state", meta.index));
            return;
        };
        self.node.mut_store().install(meta.index.0, meta.term.0);
        self.disk.pending.entries.clear();
        self.disk.pending_must_sync = false;
        self.disk.install = Some(Install { meta, state, number });
    }

    /// Holds messages until the batch that they depend on is durable.
    pub(super) fn hold(&mut self, number: u64, mut messages: Vec<Message>) {
        let early = messages.extract_if(.., |message| self.disk.may_overtake(message)).collect();
        self.send(early);
        if !messages.is_empty() {
            self.disk.messages.push_back((number, messages));
        }
    }

    pub(super) fn persisted(&mut self, now: Instant, ticket: u64) {
        let Some(request) = self.disk.in_flight.take_if(|request| request.ticket == ticket) else { return };
        self.disk.stored_term = request.term;
        self.mark_durable(request.number);
        if let Some(install) = request.install {
            self.finish_install(now, &install);
        }
        if !self.disk.pending_must_sync && self.disk.install.is_none() {
            self.mark_durable(self.disk.pending_number);
        }
    }

    /// Marks the batches up to `number` as durable and sends the messages that waited for them.
    fn mark_durable(&mut self, number: u64) {
        self.node.on_persist_ready(number);
        while self.disk.messages.front().is_some_and(|(after, _)| *after <= number) {
            let resting = self.disk.messages.pop_front();
            self.send(resting.map(|(_, messages)| messages).unwrap_or_default());
        }
    }

    fn finish_install(&mut self, now: Instant, install: &Install) {
        let index = install.meta.index;
        self.applier.install(&install.state);
        self.on_new_snapshot(Index(0));
        self.node.advance_apply_to(index.0);
        self.changing_skipped(index);
        self.applier.notify(Notice::Installed { index });
        self.note_members();
        self.answer_reads(now);
    }

    pub(super) fn snapshot_written(&mut self, index: Index) {
        let Some(reachable) = self.applier.snapshot_written(index) else { return };
        let (entries, bytes) = self.tail(index.0);
        self.node.mut_store().compact(index.0, entries, bytes);
        self.on_new_snapshot(reachable);
    }

    /// Drops most applied entries from memory in a single-member group, without waiting for a snapshot. A joining
    /// member receives the state instead.
    pub(super) fn forget_applied(&mut self) {
        let applied = self.applier.index().0;
        if applied >= self.node.raft.raft_log.first_index() + 2 * TAIL_ENTRIES && self.is_alone() {
            self.node.mut_store().compact(applied, TAIL_ENTRIES, TAIL_BYTES);
        }
    }

    /// Returns the number and bytes of entries to keep in memory before a snapshot at `index`. They serve replicas that
    /// lag slightly, and those that are receiving a snapshot and will continue from its end.
    fn tail(&self, index: u64) -> (u64, u64) {
        if self.is_alone() {
            return (TAIL_ENTRIES, TAIL_BYTES);
        }
        let (entries, bytes) = (self.limits.snapshot_entries / 2, self.limits.snapshot_bytes / 2);
        let sending = self.node.raft.prs().iter().filter(|(_, one)| one.state == ProgressState::Snapshot);
        match sending.map(|(_, one)| one.pending_snapshot).min() {
            Some(from) => (entries.max(index.saturating_sub(from)), self.limits.snapshot_bytes),
            None => (entries, bytes),
        }
    }

    pub(super) fn ask_disk(&mut self, now: Instant) {
        let raft = &self.node.raft;
        let disk = &mut self.disk;
        if disk.in_flight.is_some() {
            return;
        }
        let ticket = disk.last_ticket + 1;
        if let Some(install) = disk.install.take() {
            let (meta, state) = (install.meta.clone(), install.state.clone());
            let (term, vote) = (Term(raft.term), ReplicaId(raft.vote));
            let hard_state = HardState { term, vote, commit: meta.index };
            let number = install.number;
            let request = InFlight { ticket, number, term, since: now, stalled: false, install: Some(install) };
            disk.in_flight = Some(request);
            self.outputs.push_back(Output::Raft(io::Output::Install { ticket, meta, state, hard_state }));
        } else if disk.pending_must_sync {
            let number = disk.pending_number;
            let term = disk.pending.hard_state.map_or(disk.stored_term, |stored| stored.term);
            disk.in_flight = Some(InFlight { ticket, number, term, since: now, stalled: false, install: None });
            disk.pending_must_sync = false;
            let persist = Persist { ticket, ..std::mem::take(&mut disk.pending) };
            self.outputs.push_back(Output::Raft(io::Output::Persist(persist)));
        } else {
            return;
        }
        disk.last_ticket = ticket;
    }

    /// Checks for a slow sync. Past the limit, a leader with other voters steps down; past [`STALLS_TO_END`] times the
    /// limit, the process ends (R8.4). A single-member group is exempt, since no other replica could lead.
    pub(super) fn watch_disk(&mut self, now: Instant) {
        let limit = self.limits.stalled_sync;
        let since_last = self.disk.looked_at.replace(now).map_or(Duration::ZERO, |last| now.since(last));
        if self.is_alone() {
            return;
        }
        let Some(request) = self.disk.in_flight.as_mut() else { return };
        if since_last >= PROCESS_STALL.max(self.limits.tick * 2) {
            // The process stalled, not the disk.
            request.since += since_last;
        }
        let took = now.since(request.since);
        if took >= limit.saturating_mul(STALLS_TO_END) {
            self.fail(format!("the disk has not finished a sync for {} s", took.as_secs()));
        } else if took >= limit && !request.stalled {
            request.stalled = true;
            if self.node.raft.state == StateRole::Leader && !self.node.raft.prs().is_singleton() {
                self.step_down(now);
            }
            self.applier.notify(Notice::Raft(io::Notice::DiskStalled { took }));
        }
    }

    pub(super) fn ask_snapshot(&mut self) {
        // The applied state is obsolete while a leader's snapshot is being installed.
        if self.disk.is_installing() {
            return;
        }
        let conf = self.node.raft.prs().conf().to_conf_state();
        // Half-way through a change of members there are two sets of voters: wait for its end.
        if !conf.voters_outgoing.is_empty() {
            return;
        }
        let index = self.applier.index();
        let Ok(term) = self.node.raft.raft_log.term(index.0) else { return };
        let meta = SnapshotMeta {
            index,
            term: Term(term),
            voters: wire::sorted(&conf.voters),
            learners: wire::sorted(&conf.learners),
        };
        self.space.on_snapshot_begun();
        self.outputs.push_back(Output::WriteSnapshot(meta, self.applier.begin_snapshot()));
    }
}
