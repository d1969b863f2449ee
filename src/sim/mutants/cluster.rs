//! Cluster mutants: they alter messages, notices and disk writes in transit between a server's threads and its host.

use std::sync::Arc;

use crate::base::crc32c::crc32c;
use crate::base::id::{ConnId, ReplicaId, Term};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::consensus::raft::{self, Persist};
use crate::consensus::{Input, LEASE_FOR_EVER, Notice, Resolution};
use crate::server::io::Input as ServerInput;
use crate::state::State;
use crate::state::snapshot;
use crate::wire::raft::RaftMessage;

use super::fault::Mutant;
use super::find;
use crate::sim::context::SimContext;
use crate::sim::final_checks::sum;
use crate::sim::host::disk::snapshot_bytes;
use crate::sim::host::machine::{HostNumber, replica_id};
use crate::sim::host::process::Process;

/// `MsgAppend` of the raft crate.
const APPEND: u8 = 3;
/// `MsgAppendResponse`.
const APPEND_RESPONSE: u8 = 4;
/// `MsgRequestVoteResponse`.
const VOTE_RESPONSE: u8 = 6;
/// `MsgHeartbeat`.
const HEARTBEAT: u8 = 8;
/// `MsgHeartbeatResponse`.
const HEARTBEAT_RESPONSE: u8 = 9;

/// `EntryNormal`; the other kinds are membership changes.
const NORMAL: u8 = 0;
/// The reply field for the time since contact with the leader. `INTEGERS` lists the MessagePack markers of the longer
/// integers, with their sizes in bytes.
const LAST_CONTACT: &[u8] = b"LastContact";
const INTEGERS: [(u8, usize); 4] = [(0xce, 4), (0xcf, 8), (0xd2, 4), (0xd3, 8)];
/// The start of the frame with a leader's list of waiters: an array of three, and the tag.
const LOCK_WAITERS: &[u8] = &[0x93, 17];

/// Per-process state of the cluster mutants.
#[derive(Debug, Default)]
pub(in crate::sim) struct ClusterMutants {
    /// Index of a membership change that is being written.
    change: Option<u64>,
    /// Forged heartbeat responses waiting to be delivered to the replica.
    forged: Vec<RaftMessage>,
}

impl ClusterMutants {
    /// Mutates inputs on their way to the replica.
    pub(in crate::sim) fn inputs(&mut self, cx: &mut SimContext, host: HostNumber, inputs: &mut [Input]) {
        for input in inputs {
            match input {
                Input::Raft(raft::Input::Bootstrap(voters)) if cx.fault(Mutant::FoundAlone, 30) => {
                    *voters = vec![replica_id(host)];
                }
                Input::Raft(raft::Input::Acknowledged(index)) if cx.options.fault == Some(Mutant::IgnoreLoss) => {
                    cx.faults_done += 1;
                    index.0 = 0;
                }
                Input::Raft(raft::Input::Messages(messages)) => {
                    for message in messages.iter_mut().filter(|one| one.kind == APPEND) {
                        let change = message.entries.iter().rev().find(|entry| entry.kind != NORMAL);
                        if let Some(change) = change
                            && message.commit < change.index
                            && cx.fault(Mutant::ChangeAtOnce, 100)
                        {
                            message.commit = change.index;
                        }
                    }
                    for message in messages.iter_mut().filter(|one| one.kind == APPEND_RESPONSE) {
                        if !message.reject && cx.fault(Mutant::SwapSender, 50) {
                            let other = (0..cx.options.servers)
                                .find(|other| *other != host && replica_id(*other) != ReplicaId(message.from));
                            message.from = other.map_or(message.from, |other| replica_id(other).0);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Mutates notices on their way to the event loop.
    pub(in crate::sim) fn notices(&mut self, cx: &mut SimContext, notices: &mut Vec<Notice>) {
        let mut more = Vec::new();
        for notice in notices.iter_mut() {
            match notice {
                Notice::Raft(raft::Notice::Send(message)) if message.kind == VOTE_RESPONSE && message.reject => {
                    message.reject = !cx.fault(Mutant::VoteTwice, 100);
                }
                Notice::Raft(raft::Notice::Send(message))
                    if message.kind == HEARTBEAT && cx.fault(Mutant::LeadAlone, 100) =>
                {
                    self.forged.push(answer(message));
                }
                Notice::Raft(raft::Notice::Send(message)) if message.kind == APPEND => {
                    let last = message.entries.last_mut().filter(|entry| entry.kind == 0 && !entry.data.is_empty());
                    if let Some(entry) = last
                        && cx.fault(Mutant::AlterEntry, 2)
                    {
                        entry.data.clear();
                    }
                }
                Notice::Lease(until) if cx.fault(Mutant::EndlessLease, 100) => *until = LEASE_FOR_EVER,
                Notice::Leadership(known)
                    if !known.is_self && known.leader.is_some() && cx.fault(Mutant::ServeAsFollower, 30) =>
                {
                    (known.is_self, known.ready) = (true, true);
                    more.push(Notice::Lease(LEASE_FOR_EVER));
                }
                Notice::Resolved { resolution, .. }
                    if *resolution == Resolution::Unknown && cx.fault(Mutant::UnknownAsRefused, 100) =>
                {
                    *resolution = Resolution::NotLeader;
                }
                _ => {}
            }
        }
        notices.append(&mut more);
    }

    /// Takes the pending forged responses as an input for the replica.
    pub(in crate::sim) fn forged(&mut self) -> Option<Input> {
        let forged = std::mem::take(&mut self.forged);
        if forged.is_empty() { None } else { Some(Input::Raft(raft::Input::Messages(forged))) }
    }

    /// Mutates a write on its way to the log.
    pub(in crate::sim) fn persist(&mut self, cx: &mut SimContext, written: &mut Persist) {
        let change = written.entries.iter().rev().find(|entry| entry.kind != NORMAL);
        if let Some(change) = change
            && cx.fault(Mutant::ChangeAtOnce, 100)
        {
            self.change = Some(change.index.0);
        }
        let leads_nobody = written.hard_state.is_none() && !written.entries.is_empty();
        if leads_nobody && cx.fault(Mutant::AckUnwritten, 5) {
            written.entries.clear();
        }
        if let Some(hard_state) = &mut written.hard_state
            && cx.fault(Mutant::ForgetTerm, 100)
        {
            (hard_state.term, hard_state.vote) = (Term(1), ReplicaId(0));
        }
    }

    /// Mutates the state in a received snapshot.
    pub(in crate::sim) fn snapshot(&mut self, cx: &mut SimContext, state: State) -> State {
        if cx.fault(Mutant::SnapshotWithoutTail, 100) { corrupted(state) } else { state }
    }

    /// Mutates a state that is about to be published.
    pub(in crate::sim) fn published_state(&mut self, cx: &mut SimContext, state: Arc<State>) -> Arc<State> {
        if cx.fault(Mutant::FlipState, 2) { Arc::new(corrupted((*state).clone())) } else { state }
    }
}

/// Forges the response to a heartbeat.
fn answer(heartbeat: &RaftMessage) -> RaftMessage {
    RaftMessage {
        kind: HEARTBEAT_RESPONSE,
        from: heartbeat.to,
        to: heartbeat.from,
        term: heartbeat.term,
        context: heartbeat.context.clone(),
        ..RaftMessage::default()
    }
}

/// Returns the state with one bit of its timestamp flipped.
fn corrupted(state: State) -> State {
    damaged(&state).and_then(|bytes| snapshot::read(&bytes).ok()).unwrap_or(state)
}

fn damaged(state: &State) -> Option<Vec<u8>> {
    let mut bytes = snapshot_bytes(state);
    let time = Some(state.time_unix_nanos()).filter(|time| *time != 0)?.to_be_bytes();
    let at = find(&bytes, &time)?;
    *bytes.get_mut(at + time.len() - 1)? ^= 1;
    // The first chunk: its length stands at byte 12, its content begins at 20 and is followed by its checksum.
    let end = 20 + u32::from_be_bytes(*bytes.get(12..16)?.first_chunk()?) as usize;
    let sum = crc32c(bytes.get(20..end)?).to_be_bytes();
    bytes.get_mut(end..end + sum.len())?.copy_from_slice(&sum);
    Some(bytes)
}

/// Sets `LastContact` in outgoing replies to zero. Returns `None` if nothing changed.
pub(in crate::sim) fn zero_last_contact(cx: &mut SimContext, bytes: &[u8]) -> Option<Vec<u8>> {
    if cx.options.fault != Some(Mutant::SayJustHeard) {
        return None;
    }
    let mut output = bytes.to_vec();
    let mut from = 0;
    while let Some(at) = find(output.get(from..)?, LAST_CONTACT) {
        from += at + LAST_CONTACT.len();
        let length =
            INTEGERS.iter().find(|(marker, _)| output.get(from) == Some(marker)).map_or(0, |(_, length)| *length);
        if let Some(number) = output.get_mut(from + 1..from + 1 + length)
            && cx.fault(Mutant::SayJustHeard, 100)
        {
            number.fill(0);
        }
    }
    (output != bytes).then_some(output)
}

/// Changes the lock of each waiter in an outgoing list of waiters. Returns `None` if nothing changed.
pub(in crate::sim) fn garble_lock_waiters(cx: &mut SimContext, bytes: &[u8]) -> Option<Vec<u8>> {
    if cx.options.fault != Some(Mutant::ForgetLockOrder) {
        return None;
    }
    let mut output = bytes.to_vec();
    for at in find(bytes, LOCK_WAITERS)?..bytes.len() {
        // A waiter is an array of two numbers of eight bytes.
        if let Some([0x92, 0xcf, lock, _, _, _, _, _, _, _, 0xcf, ..]) = output.get_mut(at..) {
            *lock = !*lock;
            cx.faults_done += 1;
        }
    }
    (output != bytes).then_some(output)
}

impl Process {
    /// Mutant: tells a leader whose lease has expired that the lease is unlimited, while it handles its timers. Returns
    /// the real lease, to be restored afterwards. Acts only when nothing but parked queries waits for the lease.
    pub(in crate::sim) fn lease_at_deadline(&mut self, cx: &mut SimContext) -> Option<Instant> {
        let with_mutant = cx.options.fault == Some(Mutant::StaleAtDeadline) && cx.is_past_its_lease(self.host);
        if !with_mutant || sum(self, Id::Held) > 0.0 || sum(self, Id::Parked) == 0.0 {
            return None;
        }
        cx.fault(Mutant::StaleAtDeadline, 100);
        self.feed(cx, ServerInput::Notices(vec![Notice::Lease(LEASE_FOR_EVER)]));
        Some(cx.lease_of(self.host))
    }

    /// Reports bytes whose write a mutant had concealed from the server. If the connection ends first, the server
    /// believes that they were never sent.
    pub(in crate::sim) fn report_written(&mut self, cx: &mut SimContext, conn: ConnId) {
        let unreported = self.sockets.get_mut(&conn).map_or(0, |socket| std::mem::take(&mut socket.unreported));
        if unreported > 0 {
            let now = self.loop_now(cx);
            self.server.sent(now, conn, unreported);
            self.drain_outputs(cx);
        }
    }

    /// Mutant: forges append responses from all followers once a leader's entries are on its own disk.
    pub(in crate::sim) fn commit_early(&mut self, cx: &mut SimContext) -> Option<Input> {
        let known = self.writer.leadership().clone();
        let change = self.cluster_mutants.change.take();
        if cx.options.servers < 2 || !known.is_self {
            return None;
        }
        let last = cx.host(self.host).log.last();
        let last = change.or_else(|| cx.fault(Mutant::CommitEarly, 30).then_some(last))?;
        let itself = replica_id(self.host);
        let others = (0..cx.options.servers).map(replica_id).filter(|id| *id != itself);
        let answer = |from: ReplicaId| RaftMessage {
            kind: APPEND_RESPONSE,
            from: from.0,
            to: itself.0,
            term: known.term.0,
            index: last,
            ..RaftMessage::default()
        };
        Some(Input::Raft(raft::Input::Messages(others.map(answer).collect())))
    }
}
