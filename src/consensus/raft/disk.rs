//! The raft replica's disk requests: persisting entries and hard state, installing a leader's snapshot, and writing
//! local snapshots. One request is in flight at a time; writes that arrive meanwhile go out with the next and share a
//! sync.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{Entry as RaftEntry, Message, MessageType, Snapshot};

use super::stalls::SyncTimer;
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
    pub(super) timer: SyncTimer,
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

    /// Whether a message may be sent before pending writes are durable, because it promises nothing about them.
    fn may_overtake(&self, message: &Message) -> bool {
        match message.get_msg_type() {
            // A heartbeat response acknowledges only the term. If it waited for every sync, a leader would consider
            // followers with slow disks lost (R8.23).
            MessageType::MsgHeartbeatResponse => {
                message.term == self.stored_term.0 && !self.is_installing() && !self.is_stalled()
            }
            // A leader that steps down must not keep its successor waiting for the sync that it stepped down for.
            MessageType::MsgTimeoutNow | MessageType::MsgReadIndex => true,
            _ => false,
        }
    }

    /// Whether a request for votes, or a vote, is waiting for the disk.
    pub(super) fn holds_vote(&self) -> bool {
        let mut held = self.messages.iter().flat_map(|(_, messages)| messages).map(Message::get_msg_type);
        held.any(|kind| matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestVoteResponse))
    }

    /// Returns the time that a sync has taken recently.
    pub(super) fn sync_time(&self) -> Duration {
        self.timer.usual()
    }

    /// Counts a synced part of a snapshot as progress of the installation in flight, if there is one.
    pub(super) fn on_snapshot_synced(&mut self, now: Instant) {
        if self.in_flight.as_ref().is_some_and(|request| request.install.is_some()) {
            self.timer.begin(now);
        }
    }

    /// Whether a leader's snapshot is being written. Meanwhile the crate is ahead of the applied state.
    pub(super) fn is_installing(&self) -> bool {
        self.install.is_some() || self.in_flight.as_ref().is_some_and(|request| request.install.is_some())
    }

    /// Whether a sync is over its limit just now.
    pub(super) fn is_stalled(&self) -> bool {
        self.timer.is_stalled()
    }

    fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.install.is_none()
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
        // The entries that the snapshot skips are never applied, but stay in the log's files.
        if !self.applier.state().stores_digests() && self.node.store().after(self.applier.index().0).next().is_some() {
            self.begin_purge();
        }
        self.node.mut_store().install(meta.index.0, meta.term.0);
        self.deferred = Some(Vec::new());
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
        self.disk.timer.end(now);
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
        while let Some((_, messages)) = self.disk.messages.pop_front_if(|(after, _)| *after <= number) {
            self.send(messages);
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

    pub(super) fn snapshot_written(&mut self, now: Instant, index: Index) {
        let Some(previous) = self.applier.snapshot_written(index) else { return };
        let (needed, up_to) = self.retain_log(now, index, previous);
        let (entries, bytes) = self.tail();
        let cut = needed.unwrap_or(index.0);
        self.node.mut_store().compact(cut, entries.saturating_sub(index.0 - cut), bytes);
        self.on_new_snapshot(up_to);
    }

    /// Drops most applied entries from memory in a single-member group, without waiting for a snapshot. A joining
    /// member receives the state instead.
    pub(super) fn forget_applied(&mut self) {
        let applied = self.applier.index().0;
        if applied >= self.node.raft.raft_log.first_index() + 2 * TAIL_ENTRIES && self.is_alone() {
            self.node.mut_store().compact(applied, TAIL_ENTRIES, TAIL_BYTES);
        }
    }

    /// Returns the number and bytes of entries to keep before a snapshot, for replicas that were briefly away.
    fn tail(&self) -> (u64, u64) {
        if self.is_alone() {
            return (TAIL_ENTRIES, TAIL_BYTES);
        }
        (self.limits.snapshot_entries / 2, self.limits.snapshot_bytes / 2)
    }

    /// Whether the next entries must wait for free space. A single server has no backlog, because it syncs at once.
    pub(super) fn lacks_space(&self) -> bool {
        self.space.is_overdrawn() && !self.disk.pending.entries.is_empty() && !self.is_alone()
    }

    pub(super) fn ask_disk(&mut self, now: Instant) {
        let lacks_space = self.lacks_space();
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
            let request = InFlight { ticket, number, term, install: Some(install) };
            disk.in_flight = Some(request);
            self.outputs.push_back(Output::Raft(io::Output::Install { ticket, meta, state, hard_state }));
        } else if lacks_space {
            // A failed write would end the process at once. The wait for space has the limits of a slow sync.
            return disk.timer.begin_once(now);
        } else if disk.pending_must_sync {
            let number = disk.pending_number;
            let term = disk.pending.hard_state.map_or(disk.stored_term, |stored| stored.term);
            disk.in_flight = Some(InFlight { ticket, number, term, install: None });
            disk.pending_must_sync = false;
            let persist = Persist { ticket, ..std::mem::take(&mut disk.pending) };
            self.outputs.push_back(Output::Raft(io::Output::Persist(persist)));
        } else {
            return;
        }
        disk.last_ticket = ticket;
        disk.timer.begin(now);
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
