//! Transfers snapshots over links to replicas that are too far behind, in chunks that resume after a lost link.
//!
//! The sender reads a chunk only when the previous one was accepted and the link's queue is short, so that raft's
//! messages are not delayed. The receiver stores the chunks beside its current data until all have arrived. Links are
//! accessed only through [`LinkSender`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::backoff::{Backoff, Delays};
use crate::base::id::{ConnId, ReplicaId};
use crate::base::time::Instant;
use crate::consensus::raft;
use crate::state::State;
use crate::state::fnv;
use crate::wire::raft::{CHUNK_BYTES_MAX, RaftFrame, RaftMessage};

use super::link_sender::LinkSender;
use crate::server::io::ClusterOutput;

/// Snapshots that go out at once, at most.
const SENDING_MAX: usize = 2;
/// Time without progress after which a transfer fails.
const STALLED: Duration = Duration::from_secs(30);
/// Interval at which a receiver repeats its last acknowledgement while it stores and decodes a complete snapshot. That
/// takes time in proportion to the state, and the sender must not take it for a stall.
const REPEAT_ACK: Duration = Duration::from_secs(10);
/// Chunks of a transfer that stopped are kept so long.
const KEPT: Duration = Duration::from_secs(300);
/// Maximum chunks in flight. On a link without fragments, they delay raft's messages even from the kernel's buffers.
const WINDOW: u32 = 2;
/// Bytes queued on a link above which the next chunk waits.
const LINK_BYTES: usize = 128 * 1024;
/// Delay before checking a busy link again.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// Delays before a snapshot is offered again to a replica that has refused one.
const AFTER_REFUSAL: Delays = Duration::from_secs(2)..=Duration::from_secs(16);
/// A receiver's error while its disk has no space for a snapshot.
const NO_SPACE: &str = "the disk has no room for a snapshot";

/// All transfers.
#[derive(Debug, Default)]
pub(in crate::server) struct Transfers {
    /// Outgoing transfers, by receiving replica.
    sending: BTreeMap<u64, Sending>,
    /// The replicas that have refused the last offers, each with the time at which raft may make the next.
    refused: BTreeMap<u64, (Option<Instant>, Backoff)>,
    receiving: Option<Receiving>,
    /// ID of the last completed incoming transfer, for a sender that missed the confirmation. It is confirmed only once
    /// more: a further offer means that this replica could not use the snapshot and needs it again.
    done: Option<u64>,
    last_ticket: u64,
    /// Whether the disk is too small for a whole snapshot, so that no new incoming transfer is started.
    pub(super) lacks_space: bool,
    /// Whether the last transfer failed because a chunk could not be stored. The next offer is then ignored, which delays
    /// the leader's retry by [`STALLED`].
    backs_off: bool,
    actions: VecDeque<TransferAction>,
}

/// An action for the owner of the transfers to perform.
#[derive(Debug)]
pub(in crate::server) enum TransferAction {
    /// Perform a file operation.
    File(ClusterOutput),
    /// Pass an input to the consensus thread.
    Consensus(raft::Input),
    /// Write a log line.
    Log(Level, String),
}

/// A chunk's number, its bytes, and whether it is the last.
pub(in crate::server) type Chunk = (u32, Vec<u8>, bool);

/// A snapshot on its way to a replica.
#[derive(Debug)]
struct Sending {
    transfer: u64,
    message: Box<RaftMessage>,
    state: Arc<State>,
    /// Ticket of the snapshot read in progress, set once the receiver has said where to begin.
    ticket: Option<u64>,
    /// The chunk that was read and not sent.
    chunk: Option<Chunk>,
    /// A chunk was asked for.
    is_reading: bool,
    next: u32,
    /// The receiver takes chunks below this number.
    limit: u32,
    /// The last chunk was sent.
    ended: bool,
    /// Time of the last progress.
    progress: Instant,
    look_at: Option<Instant>,
}

/// A snapshot that comes in.
#[derive(Debug)]
struct Receiving {
    transfer: u64,
    message: Box<RaftMessage>,
    conn: ConnId,
    next: u32,
    ended: bool,
    progress: Instant,
    /// Time at which to repeat the acknowledgement of the last chunk.
    ack_at: Option<Instant>,
}

/// Returns the ID of a transfer, which is the same for the same snapshot, sender and receiver.
fn transfer_of(message: &RaftMessage) -> u64 {
    let place = message.snapshot.clone().unwrap_or_default();
    let parts = [place.index, place.term, message.to, message.from];
    // FNV-1a over the parts: an id among a handful, not a secret.
    parts.iter().fold(fnv::OFFSET_BASIS, |hash, part| fnv::extend(hash, &part.to_be_bytes()))
}

impl Transfers {
    /// Returns the next deadline.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        let sending = self.sending.values().flat_map(|one| one.look_at.into_iter().chain([one.progress + STALLED]));
        let receiving = self.receiving.iter().flat_map(|one| one.ack_at.into_iter().chain([one.progress + KEPT]));
        sending.chain(receiving).chain(self.refused.values().filter_map(|(at, _)| *at)).min()
    }

    /// Whether a snapshot is arriving.
    pub(in crate::server) fn is_receiving(&self) -> bool {
        self.receiving.is_some()
    }

    /// Whether no snapshot is being sent.
    #[cfg(test)]
    pub(in crate::server) fn is_idle(&self) -> bool {
        self.sending.is_empty()
    }

    /// Returns the next action for the owner.
    pub(in crate::server) fn poll_action(&mut self) -> Option<TransferAction> {
        self.actions.pop_front()
    }

    fn log(&mut self, level: Level, text: String) {
        self.actions.push_back(TransferAction::Log(level, text));
    }

    fn want(&mut self, output: ClusterOutput) {
        self.actions.push_back(TransferAction::File(output));
    }

    // The sender's side.

    /// Starts sending `state` to a replica that is too far behind.
    pub(in crate::server) fn send(
        &mut self,
        now: Instant,
        links: &mut impl LinkSender,
        message: RaftMessage,
        state: Arc<State>,
    ) {
        let to = message.to;
        let transfer = transfer_of(&message);
        if self.sending.get(&to).is_some_and(|one| one.transfer == transfer) {
            return;
        }
        self.end(to);
        self.refused.entry(to).and_modify(|(at, _)| *at = None);
        if self.sending.len() >= SENDING_MAX || links.to_replica(to).is_none() {
            return self.tell_sent(to, false);
        }
        let index = message.snapshot.as_ref().map_or(0, |place| place.index);
        self.log(Level::Info, format!("sending a snapshot: replica={to} index={index}"));
        let sending = Sending {
            transfer,
            message: Box::new(message),
            state,
            ticket: None,
            chunk: None,
            is_reading: false,
            next: 0,
            limit: 0,
            ended: false,
            progress: now,
            look_at: None,
        };
        self.sending.insert(to, sending);
        self.begin(links, to);
    }

    /// Announces the transfer to its receiver, initially and after a lost link.
    pub(in crate::server) fn begin(&mut self, links: &mut impl LinkSender, to: u64) {
        let Some(one) = self.sending.get(&to) else { return };
        let frame = RaftFrame::SnapshotBegin { transfer: one.transfer, message: one.message.clone() };
        if let Some(conn) = links.to_replica(to) {
            links.send(conn, &frame);
        }
    }

    /// Stops reading the snapshot until the lost link to its receiver is replaced.
    pub(in crate::server) fn pause(&mut self, to: u64) {
        let Some(one) = self.sending.get_mut(&to) else { return };
        (one.chunk, one.is_reading, one.ended, one.limit, one.look_at) = (None, false, false, 0, None);
        if let Some(ticket) = one.ticket.take() {
            self.want(ClusterOutput::EndSnapshot { ticket });
        }
    }

    fn on_ack(
        &mut self,
        now: Instant,
        links: &mut impl LinkSender,
        to: u64,
        transfer: u64,
        (next, window): (u32, u32),
    ) {
        let Some(one) = self.sending.get_mut(&to).filter(|one| one.transfer == transfer) else { return };
        one.progress = now;
        one.limit = next.saturating_add(window.min(WINDOW * 4));
        if one.ticket.is_none() {
            self.last_ticket += 1;
            let ticket = self.last_ticket;
            (one.ticket, one.next, one.is_reading, one.ended) = (Some(ticket), next, false, false);
            let state = Arc::clone(&one.state);
            self.want(ClusterOutput::ReadSnapshot { ticket, state, from: next });
        }
        self.send_chunks(now, links, to);
    }

    /// Handles a chunk that has been read for sending.
    pub(in crate::server) fn on_chunk(&mut self, now: Instant, links: &mut impl LinkSender, ticket: u64, chunk: Chunk) {
        let Some((to, one)) = self.sending.iter_mut().find(|(_, one)| one.ticket == Some(ticket)) else { return };
        one.is_reading = false;
        one.chunk = Some(chunk);
        let to = *to;
        self.send_chunks(now, links, to);
    }

    /// Sends the chunk that is there, and asks for the next one while the receiver takes more.
    fn send_chunks(&mut self, now: Instant, links: &mut impl LinkSender, to: u64) {
        let Some(one) = self.sending.get_mut(&to) else { return };
        one.look_at = None;
        if let Some((number, bytes, last)) = one.chunk.take() {
            let Some(conn) = links.to_replica(to) else { return };
            let frame = RaftFrame::SnapshotChunk { transfer: one.transfer, number, bytes, last };
            if links.waiting(conn) > LINK_BYTES || !links.send(conn, &frame) {
                let RaftFrame::SnapshotChunk { bytes, .. } = frame else { return };
                one.chunk = Some((number, bytes, last));
                one.look_at = Some(now + LOOK_AGAIN);
                return;
            }
            (one.next, one.ended, one.progress) = (number + 1, last, now);
        }
        if let Some(ticket) = one.ticket
            && !one.is_reading
            && !one.ended
            && one.next < one.limit
        {
            one.is_reading = true;
            self.want(ClusterOutput::NextChunk { ticket });
        }
    }

    fn on_done(&mut self, now: Instant, to: u64, transfer: u64, error: &str) {
        if self.sending.get(&to).is_none_or(|one| one.transfer != transfer) {
            return;
        }
        self.end(to);
        if error.is_empty() {
            self.refused.remove(&to);
            self.log(Level::Info, format!("snapshot sent: replica={to}"));
            return self.tell_sent(to, true);
        }
        self.log(Level::Warn, format!("snapshot refused: replica={to} error={error:?}"));
        // Raft makes the next offer as soon as it hears of the failure.
        let (at, backoff) = self.refused.entry(to).or_default();
        *at = Some(backoff.next_attempt(now, AFTER_REFUSAL));
    }

    fn tell_sent(&mut self, to: u64, ok: bool) {
        self.actions.push_back(TransferAction::Consensus(raft::Input::SnapshotSent { to: ReplicaId(to), ok }));
    }

    fn end(&mut self, to: u64) {
        if let Some(Sending { ticket: Some(ticket), .. }) = self.sending.remove(&to) {
            self.want(ClusterOutput::EndSnapshot { ticket });
        }
    }

    /// Ends all outgoing transfers, when this server loses leadership.
    pub(in crate::server) fn end_all(&mut self) {
        let all: Vec<u64> = self.sending.keys().copied().collect();
        all.into_iter().for_each(|to| self.end(to));
        self.refused.clear();
    }

    // The receiver's side.

    fn on_begin(
        &mut self,
        now: Instant,
        links: &mut impl LinkSender,
        conn: ConnId,
        transfer: u64,
        message: Box<RaftMessage>,
    ) {
        if self.done.take_if(|done| *done == transfer).is_some() {
            links.send(conn, &RaftFrame::SnapshotDone { transfer, error: String::new() });
            return;
        }
        let is_new = self.receiving.as_ref().is_none_or(|one| one.transfer != transfer);
        if !links.has_space() || (is_new && self.lacks_space) {
            return self.refuse(links, conn, transfer);
        }
        if std::mem::take(&mut self.backs_off) {
            return self.forget();
        }
        if is_new {
            self.forget();
            let index = message.snapshot.as_ref().map_or(0, |place| place.index);
            self.log(Level::Info, format!("receiving a snapshot: replica={} index={index}", message.from));
            let one = Receiving {
                transfer,
                message: message.clone(),
                conn,
                next: 0,
                ended: false,
                progress: now,
                ack_at: None,
            };
            self.receiving = Some(one);
        }
        let Some(one) = &mut self.receiving else { return };
        // Keep the newest message: raft would reject the snapshot with one from an older term.
        (one.conn, one.progress, one.message) = (conn, now, message);
        links.send(conn, &RaftFrame::SnapshotAck { transfer, next: one.next, window: WINDOW });
    }

    fn take_chunk(&mut self, now: Instant, links: &mut impl LinkSender, conn: ConnId, transfer: u64, chunk: Chunk) {
        let Some(one) = self.receiving.as_mut().filter(|one| one.transfer == transfer) else { return };
        let (number, bytes, last) = chunk;
        if !links.has_space() {
            // The log needs the space that the chunks take.
            return self.refuse(links, conn, transfer);
        }
        if number != one.next || one.ended || bytes.len() > CHUNK_BYTES_MAX {
            return;
        }
        one.next += 1;
        (one.progress, one.ended, one.ack_at) = (now, last, last.then(|| now + REPEAT_ACK));
        links.send(conn, &RaftFrame::SnapshotAck { transfer, next: one.next, window: WINDOW });
        self.want(ClusterOutput::KeepChunk { ticket: transfer, number, bytes, last });
    }

    /// Handles the result of decoding a completely received snapshot, and reports it to the sender.
    pub(in crate::server) fn on_received(
        &mut self,
        links: &mut impl LinkSender,
        ticket: u64,
        result: Result<Arc<State>, String>,
    ) {
        let Some(one) = self.receiving.take_if(|one| one.transfer == ticket) else { return };
        self.want(ClusterOutput::ForgetChunks { ticket });
        let error = match result {
            Ok(state) => {
                self.done = Some(one.transfer);
                self.actions.push_back(TransferAction::Consensus(raft::Input::SnapshotReceived {
                    message: one.message,
                    state,
                }));
                String::new()
            }
            Err(error) => {
                self.backs_off = !one.ended;
                self.log(Level::Error, format!("snapshot cannot be used: error={error:?}"));
                error
            }
        };
        links.send(one.conn, &RaftFrame::SnapshotDone { transfer: one.transfer, error });
    }

    /// Gives up a transfer for lack of space, and tells its sender.
    fn refuse(&mut self, links: &mut impl LinkSender, conn: ConnId, transfer: u64) {
        self.forget();
        links.send(conn, &RaftFrame::SnapshotDone { transfer, error: NO_SPACE.to_owned() });
    }

    fn forget(&mut self) {
        if let Some(one) = self.receiving.take() {
            self.want(ClusterOutput::ForgetChunks { ticket: one.transfer });
        }
    }

    // Both.

    /// Handles a snapshot frame from a replica.
    pub(in crate::server) fn on_frame(
        &mut self,
        now: Instant,
        links: &mut impl LinkSender,
        conn: ConnId,
        from: u64,
        frame: RaftFrame,
    ) {
        match frame {
            RaftFrame::SnapshotBegin { transfer, message } if message.from == from => {
                self.on_begin(now, links, conn, transfer, message);
            }
            RaftFrame::SnapshotChunk { transfer, number, bytes, last } => {
                self.take_chunk(now, links, conn, transfer, (number, bytes, last));
            }
            RaftFrame::SnapshotAck { transfer, next, window } => {
                self.on_ack(now, links, from, transfer, (next, window));
            }
            RaftFrame::SnapshotDone { transfer, error } => self.on_done(now, from, transfer, &error),
            _ => {}
        }
    }

    /// Handles any deadlines that have passed.
    pub(in crate::server) fn on_due(&mut self, now: Instant, links: &mut impl LinkSender) {
        let which = |is_due: &dyn Fn(&Sending) -> bool| -> Vec<u64> {
            self.sending.iter().filter(|(_, one)| is_due(one)).map(|(to, _)| *to).collect()
        };
        let (late, looks) =
            (which(&|one| one.progress + STALLED <= now), which(&|one| one.look_at.is_some_and(|at| at <= now)));
        for to in late {
            self.end(to);
            self.log(Level::Warn, format!("sending a snapshot stopped, no progress: replica={to}"));
            self.tell_sent(to, false);
        }
        let is_due = |(to, (at, _)): (&u64, &mut (Option<Instant>, Backoff))| at.take_if(|at| *at <= now).map(|_| *to);
        for to in self.refused.iter_mut().filter_map(is_due).collect::<Vec<_>>() {
            self.tell_sent(to, false);
        }
        looks.into_iter().for_each(|to| self.send_chunks(now, links, to));
        if let Some(one) = self.receiving.as_mut().filter(|one| one.ack_at.is_some_and(|at| at <= now)) {
            one.ack_at = Some(now + REPEAT_ACK);
            links.send(one.conn, &RaftFrame::SnapshotAck { transfer: one.transfer, next: one.next, window: WINDOW });
        }
        if self.receiving.as_ref().is_some_and(|one| one.progress + KEPT <= now) {
            self.forget();
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
