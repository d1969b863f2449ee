//! The streams of one yamux session (0x03 and 0x06), with the codec and deadline of each.
//!
//! Source: Nomad `nomad/rpc.go`. Rules: R1.34 to R1.43. Unlike in Nomad, a stream that stays silent or ends before its
//! first byte does not affect the others (R1.40).

mod calling;
mod draining;
mod large;

use std::collections::{BTreeSet, VecDeque};

use crate::base::id::StreamId;
use crate::base::sorted::SortedMap;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::mux::session::{self, EndReason, MuxSession, Side};
use crate::wire::first_byte::FirstByte;

use super::linger::Linger;
use super::outbox::OUTBOX_BYTES;
use super::report::{Cause, Report};
use super::rpc_server::RpcServer;
use super::stream::{Context, Disposition, LayerContext, Stream, Tally, after, report};
use super::streaming::Streaming;
use super::{Answer, CannotOpen, Event};

/// A session and its streams.
pub(super) struct Streams {
    mux: MuxSession,
    /// We dialled: the peer serves, and streams are kept for further calls.
    dialled: bool,
    /// The peer may open streams too.
    serves: bool,
    /// Each stream begins with a byte of its own (v2).
    first_bytes: bool,
    streams: SortedMap<StreamId, Stream>,
    /// The deadlines of streams.
    timers: Timers<StreamId>,
    tally: Tally,
    /// The sequence number of the next call that we make.
    next_seq: u64,
    draining: bool,
    /// End of the grace period of a draining session. Calls are accepted until then, or until the peer has read our
    /// GoAway.
    grace: Option<Instant>,
    /// The period after the grace period, in which calls are refused.
    linger: Option<Linger>,
    peer_gone: bool,
    over: bool,
    /// Whether some stream has calls that wait for the backlog of replies to shrink.
    stalled: bool,
    /// Streams whose sender is waiting for space in the outbox.
    starved: BTreeSet<StreamId>,
    /// Kept streams whose last answer the owner has taken.
    idle: Vec<StreamId>,
    /// Calls that wait for their streams to be opened, oldest first.
    waiting: VecDeque<StreamId>,
    /// Whether the outbox must be discarded, because it may hold calls that were reported as lost and not written.
    drops_unsent: bool,
}

impl Streams {
    /// A session that the peer dialled.
    pub(super) fn new(now: Instant, limits: &session::Limits, first_bytes: bool) -> Streams {
        Streams::of(MuxSession::new(Side::Server, limits.clone(), now), first_bytes)
    }

    /// A session that we dialled; `serves` when the peer may call back on it.
    pub(super) fn dialled(now: Instant, limits: &session::Limits, serves: bool) -> Streams {
        let mux = MuxSession::new(Side::Client, limits.clone(), now);
        Streams { dialled: true, serves, ..Streams::of(mux, true) }
    }

    fn of(mux: MuxSession, first_bytes: bool) -> Streams {
        Streams {
            mux,
            dialled: false,
            serves: true,
            first_bytes,
            streams: SortedMap::default(),
            timers: Timers::default(),
            tally: Tally::default(),
            next_seq: 1,
            draining: false,
            grace: None,
            linger: None,
            peer_gone: false,
            over: false,
            stalled: false,
            starved: BTreeSet::new(),
            idle: Vec::new(),
            waiting: VecDeque::new(),
            drops_unsent: false,
        }
    }

    pub(super) fn bytes(&mut self, layer_cx: &mut LayerContext<'_>, bytes: &[u8]) {
        self.mux.set_blocked(layer_cx.waiting_bytes > 0);
        self.mux.handle_bytes(layer_cx.now, bytes);
        self.settle(layer_cx, bytes);
    }

    /// Ends the session. Reports an error only if the input ended within a frame (R1.36).
    pub(super) fn eof(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.mux.is_within_frame() { self.disconnect(layer_cx, "unexpected EOF") } else { self.end(layer_cx, None) }
    }

    /// Ends the session of a peer that is gone. That is a fault only if the peer is a server that we have dialled.
    pub(super) fn disconnect(&mut self, layer_cx: &mut LayerContext<'_>, error: &str) {
        layer_cx.events.push_back(report(if self.dialled { Cause::Dialled } else { Cause::Disconnected }, error));
        self.end(layer_cx, None);
    }

    pub(super) fn failure(&mut self, layer_cx: &mut LayerContext<'_>, error: &str) {
        self.end(layer_cx, Some(error));
    }

    pub(super) fn timeout(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.grace.is_some_and(|grace| grace <= layer_cx.now) {
            self.end_grace(layer_cx.now);
        }
        self.mux.handle_timeout(layer_cx.now);
        self.settle(layer_cx, &[]);
        while let Some((_, stream)) = self.timers.pop_due(layer_cx.now) {
            self.act(layer_cx, stream, Stream::timeout);
        }
        self.settle(layer_cx, &[]);
        self.end_linger(layer_cx);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.mux.poll_timeout().into_iter().chain(self.timers.next()).chain(self.grace).chain(self.quiet_at()).min()
    }

    /// Resumes work after the socket has accepted bytes.
    pub(super) fn sent(&mut self, layer_cx: &mut LayerContext<'_>) {
        if layer_cx.waiting_bytes <= OUTBOX_BYTES / 2 {
            for stream in std::mem::take(&mut self.starved) {
                if self.can_send(stream) {
                    layer_cx.events.push_back(Event::Writable(stream));
                }
            }
        }
        self.settle(layer_cx, &[]);
    }

    pub(super) fn reply(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        stream: StreamId,
        seq: u64,
        method: &str,
        answer: Answer<'_>,
    ) {
        self.act(layer_cx, stream, |stream, cx| match stream {
            Stream::Rpc(rpc) => rpc.reply(cx, seq, method, answer),
            _ => Disposition::Open,
        });
        self.settle(layer_cx, &[]);
    }

    pub(super) fn ack(&mut self, layer_cx: &mut LayerContext<'_>, stream: StreamId, error: &str) {
        self.act(layer_cx, stream, |stream, cx| match stream {
            Stream::Streaming(streaming) => streaming.ack(cx, error),
            _ => Disposition::Open,
        });
        self.settle(layer_cx, &[]);
    }

    #[cfg(test)]
    pub(super) fn credit(&self, stream: StreamId) -> usize {
        if self.can_send(stream) { self.mux.credit(stream) } else { 0 }
    }

    pub(super) fn send_bytes(&mut self, layer_cx: &LayerContext<'_>, stream: StreamId, bytes: &[u8]) -> usize {
        if !self.can_send(stream) {
            return 0;
        }
        let (now, later) = bytes.split_at(bytes.len().min(layer_cx.free_bytes()));
        let sent = self.mux.send(stream, now).unwrap_or(0);
        // If the window was the limit, the session emits `Writable` itself.
        if sent == now.len() && !later.is_empty() {
            self.starved.insert(stream);
        }
        sent
    }

    pub(super) fn consumed(&mut self, layer_cx: &mut LayerContext<'_>, stream: StreamId, count: usize) {
        self.act(layer_cx, stream, |stream, cx| {
            if let Stream::Streaming(streaming) = stream {
                streaming.consumed(cx, count);
            }
            Disposition::Open
        });
    }

    /// Closes the sending side of a streaming call.
    pub(super) fn finish(&mut self, layer_cx: &mut LayerContext<'_>, stream: StreamId) {
        let Some(Stream::Streaming(streaming)) = self.streams.get_mut(stream) else { return };
        if streaming.finish() {
            self.mux.finish(layer_cx.now, stream);
            self.settle(layer_cx, &[]);
        }
    }

    pub(super) fn reset(&mut self, layer_cx: &mut LayerContext<'_>, stream: StreamId) {
        self.mux.reset(stream);
        self.forget(stream);
        self.settle(layer_cx, &[]);
    }

    pub(super) fn open_streaming(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        method: &str,
    ) -> Result<StreamId, CannotOpen> {
        self.open(layer_cx, |cx| Streaming::start(cx, method).map(|streaming| Stream::Streaming(Box::new(streaming))))
    }

    /// Returns the bytes of replies blocked on windows, and the total of such bytes sent so far.
    pub(super) fn unread(&self) -> (usize, u64) {
        (self.tally.unsent_bytes, self.tally.moved_bytes)
    }

    pub(super) fn can_open(&self) -> bool {
        !self.draining && !self.peer_gone && !self.over && !self.tally.stray && self.mux.has_ids()
    }

    pub(super) fn streams(&self) -> usize {
        self.mux.streams()
    }

    /// Returns the bytes of incomplete requests, and asserts that the tally matches the streams' buffers.
    #[cfg(test)]
    pub(super) fn held_bytes(&self) -> usize {
        let held: usize = self.streams.values().map(|stream| stream.held().0).sum();
        assert_eq!(held, self.tally.partial_bytes);
        assert_eq!(self.streams.values().map(|stream| stream.held().1).sum::<usize>(), self.tally.unsent_bytes);
        held
    }

    /// Returns the bytes of an incomplete message that have arrived on a stream.
    pub(super) fn partial_bytes(&self, stream: StreamId) -> usize {
        self.streams.get(stream).and_then(Stream::input).map_or(0, |input| input.len())
    }

    /// Moves the session's outgoing frames to `out`.
    pub(super) fn take_output(&mut self, out: &mut Vec<u8>) {
        if self.mux.has_output() {
            self.mux.take_output(out);
        }
    }

    fn can_send(&self, stream: StreamId) -> bool {
        matches!(self.streams.get(stream), Some(Stream::Streaming(streaming)) if streaming.can_send())
    }

    fn open(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        start: impl FnOnce(&mut Context<'_>) -> Option<Stream>,
    ) -> Result<StreamId, CannotOpen> {
        if !self.can_open() {
            return Err(CannotOpen);
        }
        let stream = self.mux.open(layer_cx.now).map_err(|_| CannotOpen)?;
        let mut cx = Context { takes_calls: false, ..layer_cx.of_stream(stream, &mut self.tally, Some(&mut self.mux)) };
        let Some(started) = start(&mut cx) else {
            self.mux.reset(stream);
            return Err(CannotOpen);
        };
        self.streams.insert(stream, started);
        Ok(stream)
    }

    /// Handles the session's events, stalled calls and waiting calls until none can make progress.
    pub(super) fn settle(&mut self, layer_cx: &mut LayerContext<'_>, bytes: &[u8]) {
        while !self.over {
            let Some(event) = self.mux.poll_event() else {
                if !self.resume(layer_cx) && !self.open_waiting(layer_cx) && !self.send_shared(layer_cx) {
                    break;
                }
                continue;
            };
            self.serve(layer_cx, event, bytes);
        }
        // Checked last, so that calls that arrived together with the probe's answer are still served.
        if self.grace.is_some() && self.mux.is_probe_answered() {
            self.end_grace(layer_cx.now);
        }
    }

    /// Resumes stalled calls. Returns false if there are none or the backlog is still too large.
    fn resume(&mut self, layer_cx: &mut LayerContext<'_>) -> bool {
        if !self.stalled || !layer_cx.takes_calls() {
            return false;
        }
        self.stalled = false;
        let stalled = self.streams.iter().filter(|(_, stream)| is_stalled(stream)).map(|(stream, _)| stream);
        for stream in stalled.collect::<Vec<_>>() {
            self.act(layer_cx, stream, Stream::writable);
        }
        true
    }

    fn serve(&mut self, layer_cx: &mut LayerContext<'_>, event: session::Event, bytes: &[u8]) {
        match event {
            session::Event::Opened(stream) if !self.serves => self.mux.reset(stream),
            session::Event::Opened(stream) => self.opened(layer_cx, stream),
            session::Event::Data(stream, range) => {
                let data = bytes.get(range).unwrap_or_default();
                if matches!(self.streams.get(stream), Some(Stream::Fresh(_))) {
                    self.first_data(layer_cx, stream, data);
                } else if self.peer_gone && self.is_kept(stream) {
                    // A server that is shutting down sends an error on idle streams, for peers that ignore GoAway.
                    self.mux.reset(stream);
                    self.forget(stream);
                } else {
                    self.act(layer_cx, stream, |stream, cx| stream.data(cx, data));
                }
            }
            session::Event::Finished(stream) => {
                self.mux.accept(stream);
                self.act(layer_cx, stream, Stream::finished);
            }
            session::Event::Reset(stream) => {
                self.act(layer_cx, stream, |stream, cx| {
                    // Clients and forwarders cancel a call by a reset.
                    stream.lost(cx, None);
                    Disposition::Open
                });
                self.forget(stream);
            }
            session::Event::Refused(stream) => {
                self.act(layer_cx, stream, Stream::refused);
                self.forget(stream);
            }
            session::Event::Closed(stream) => self.forget(stream),
            session::Event::Writable(stream) => self.act(layer_cx, stream, Stream::writable),
            session::Event::GoAway => {
                self.peer_gone = true;
                layer_cx.events.push_back(Event::GoesAway);
                self.give_up_waiting(layer_cx);
            }
            session::Event::Ended(reason @ (EndReason::KeepaliveTimeout | EndReason::OpenTimeout)) => {
                self.disconnect(layer_cx, text(&reason))
            }
            session::Event::Ended(reason) => self.end(layer_cx, Some(text(&reason))),
        }
    }

    /// Registers a stream that the peer opened. It stays in the accept backlog until data arrives on it.
    fn opened(&mut self, layer_cx: &LayerContext<'_>, stream: StreamId) {
        let deadline = after(layer_cx.now, layer_cx.limits.handshake_timeout).filter(|_| self.first_bytes);
        self.timers.reschedule(None, deadline, stream);
        self.streams.insert(stream, Stream::Fresh(deadline));
    }

    fn first_data(&mut self, layer_cx: &mut LayerContext<'_>, stream: StreamId, bytes: &[u8]) {
        let Some((&byte, rest)) = bytes.split_first() else { return };
        self.mux.accept(stream);
        if !self.first_bytes {
            self.act(layer_cx, stream, |stream, cx| {
                *stream = Stream::Rpc(RpcServer::default());
                stream.data(cx, bytes)
            });
            return;
        }
        let speaks = FirstByte::from_byte(byte);
        if !matches!(speaks, Some(FirstByte::Rpc | FirstByte::Streaming)) {
            let fields = format!("byte={byte:#04x}");
            layer_cx.events.push_back(Event::Report(Report { cause: Cause::V2UnknownByte, fields }));
            self.end(layer_cx, None);
            return;
        }
        self.mux.consume(stream, 1);
        self.act(layer_cx, stream, |stream, cx| {
            *stream = match speaks {
                Some(FirstByte::Streaming) => Stream::Streaming(Box::new(Streaming::accept(cx))),
                _ => Stream::Rpc(RpcServer::default()),
            };
            stream.data(cx, rest)
        });
    }

    /// Runs `act` on a stream's codec, then applies the resulting [`Disposition`].
    pub(super) fn act(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        id: StreamId,
        act: impl FnOnce(&mut Stream, &mut Context<'_>) -> Disposition,
    ) {
        let Some(stream) = self.streams.get_mut(id) else { return };
        // A request whose first part came in time is served.
        let refuses = self.linger.is_some() && !draining::is_partial(stream);
        let before = stream.deadline();
        let mut cx = Context { refuses, ..layer_cx.of_stream(id, &mut self.tally, Some(&mut self.mux)) };
        let disposition = act(stream, &mut cx);
        self.stalled |= is_stalled(stream);
        if let Some(linger) = self.linger.as_mut().filter(|_| refuses && disposition == Disposition::Finish) {
            linger.on_call(layer_cx.now);
        }
        if disposition == Disposition::Finish {
            stream.release(&mut self.tally);
            self.idle.retain(|idle| *idle != id);
        }
        self.timers.reschedule(before, stream.deadline(), id);
        match disposition {
            Disposition::Open => {}
            Disposition::Finish => self.mux.finish(layer_cx.now, id),
            Disposition::Reset => {
                self.mux.reset(id);
                self.forget(id);
            }
        }
    }

    fn forget(&mut self, id: StreamId) {
        self.starved.remove(&id);
        if let Some(turns) = &mut self.tally.turns {
            turns.forget(id);
        }
        self.idle.retain(|idle| *idle != id);
        let Some(mut stream) = self.streams.remove(id) else { return };
        self.timers.reschedule(stream.deadline(), None, id);
        stream.release(&mut self.tally);
    }

    /// Ends the session and all its streams, and reports `error` if there is one.
    fn end(&mut self, layer_cx: &mut LayerContext<'_>, error: Option<&str>) {
        if let Some(error) = error {
            let cause = match (self.dialled, self.first_bytes) {
                (true, _) => Cause::Dialled,
                (false, true) => Cause::MultiplexV2Accept,
                (false, false) => Cause::MultiplexAccept,
            };
            layer_cx.events.push_back(report(cause, error));
        }
        let (sent, dialled) = (layer_cx.sent_bytes, self.dialled);
        self.drops_unsent |= dialled && self.streams.values().any(Stream::is_busy);
        let streams = self.streams.keys().collect::<Vec<_>>();
        for stream in streams {
            self.act(layer_cx, stream, |stream, cx| {
                match stream {
                    Stream::Client(client) if dialled => client.cut(cx, sent),
                    _ => stream.lost(cx, None),
                }
                Disposition::Open
            });
        }
        self.streams.clear();
        self.timers.clear();
        self.starved.clear();
        self.idle.clear();
        self.waiting.clear();
        self.tally = Tally::default();
        self.over = true;
    }
}

fn is_stalled(stream: &Stream) -> bool {
    matches!(stream, Stream::Rpc(rpc) if rpc.is_stalled())
}

/// Returns the error text for `reason`, using the text of Go's yamux where it has one.
fn text(reason: &EndReason) -> &'static str {
    match reason {
        EndReason::Violation(what) => what,
        EndReason::PeerError(1) => "yamux protocol error",
        EndReason::PeerError(2) => "remote yamux internal error",
        EndReason::PeerError(_) => "unexpected go away received",
        EndReason::KeepaliveTimeout => "keepalive timeout",
        EndReason::OpenTimeout => "stream open timeout",
    }
}
