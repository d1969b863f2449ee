//! A connection that is one stream: plain calls (0x01) or one streaming call (0x05), without yamux.

use crate::base::id::StreamId;
use crate::base::time::Instant;

use super::linger::LINGER;
use super::outbox::OUTBOX_BYTES;
use super::rpc_server::RpcServer;
use super::stream::{Context, Disposition, LayerContext, Stream, Tally};
use super::streaming::Streaming;
use super::{Answer, Event};

/// Stream ID used in the events of a connection without yamux.
pub(super) const STREAM: StreamId = StreamId(0);

/// The only stream of a connection.
#[derive(Debug)]
pub(super) struct Single {
    pub(super) stream: Stream,
    tally: Tally,
    /// Calls are refused from now on.
    draining: bool,
    /// Time at which a draining, idle connection closes unless a call arrives.
    quiet_at: Option<Instant>,
    /// Time at which the connection closes in any case.
    pub(super) ends_at: Option<Instant>,
    over: bool,
    /// Whether a sender is waiting for space in the outbox.
    starved: bool,
}

impl Single {
    pub(super) fn rpc() -> Single {
        Single::new(Stream::Rpc(RpcServer::default()))
    }

    pub(super) fn streaming(layer_cx: &mut LayerContext<'_>) -> Single {
        let mut single = Single::new(Stream::Spent);
        single.act(layer_cx, |stream, cx| {
            *stream = Stream::Streaming(Box::new(Streaming::accept(cx)));
            Disposition::Open
        });
        single
    }

    fn new(stream: Stream) -> Single {
        Single {
            stream,
            tally: Tally::default(),
            draining: false,
            quiet_at: None,
            ends_at: None,
            over: false,
            starved: false,
        }
    }

    pub(super) fn bytes(&mut self, layer_cx: &mut LayerContext<'_>, bytes: &[u8]) {
        self.act(layer_cx, |stream, cx| stream.data(cx, bytes));
    }

    pub(super) fn eof(&mut self, layer_cx: &mut LayerContext<'_>) {
        self.act(layer_cx, Stream::finished);
    }

    pub(super) fn failure(&mut self, layer_cx: &mut LayerContext<'_>, error: Option<&str>) {
        self.act(layer_cx, |stream, cx| {
            stream.lost(cx, error);
            Disposition::Reset
        });
    }

    pub(super) fn timeout(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.stream.deadline().is_some_and(|deadline| deadline <= layer_cx.now) {
            self.act(layer_cx, Stream::timeout);
        }
        self.over |= self.quiet_at.into_iter().chain(self.ends_at).any(|at| at <= layer_cx.now);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.stream.deadline().into_iter().chain(self.quiet_at).chain(self.ends_at).min()
    }

    /// Resumes work after the socket has accepted bytes.
    pub(super) fn sent(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.starved && layer_cx.waiting_bytes <= OUTBOX_BYTES / 2 {
            self.starved = false;
            layer_cx.events.push_back(Event::Writable(STREAM));
        }
        if matches!(&self.stream, Stream::Rpc(rpc) if rpc.is_stalled() || rpc.is_sending()) {
            self.act(layer_cx, Stream::writable);
        }
    }

    pub(super) fn reply(&mut self, layer_cx: &mut LayerContext<'_>, seq: u64, method: &str, answer: Answer<'_>) {
        self.act(layer_cx, |stream, cx| match stream {
            Stream::Rpc(rpc) => rpc.reply(cx, seq, method, answer),
            _ => Disposition::Open,
        });
    }

    pub(super) fn ack(&mut self, layer_cx: &mut LayerContext<'_>, error: &str) {
        self.act(layer_cx, |stream, cx| match stream {
            Stream::Streaming(streaming) => streaming.ack(cx, error),
            _ => Disposition::Open,
        });
    }

    pub(super) fn can_send(&self) -> bool {
        !self.over && matches!(&self.stream, Stream::Streaming(streaming) if streaming.can_send())
    }

    pub(super) fn send_bytes(&mut self, layer_cx: &mut LayerContext<'_>, bytes: &[u8]) -> usize {
        if !self.can_send() {
            return 0;
        }
        let (now, later) = bytes.split_at(bytes.len().min(layer_cx.free_bytes()));
        self.starved |= !later.is_empty();
        layer_cx.out.extend_from_slice(now);
        now.len()
    }

    pub(super) fn consumed(&mut self, layer_cx: &mut LayerContext<'_>, count: usize) {
        self.act(layer_cx, |stream, cx| {
            if let Stream::Streaming(streaming) = stream {
                streaming.consumed(cx, count);
            }
            Disposition::Open
        });
    }

    /// Finishes sending on a streaming call, which ends the connection.
    pub(super) fn finish(&mut self) {
        self.over |= matches!(self.stream, Stream::Streaming(_));
    }

    /// Starts draining. The current call is still answered; the next one is refused and ends the connection.
    pub(super) fn drain(&mut self, now: Instant) {
        self.draining = true;
        self.restart_linger(now);
    }

    /// Restarts the linger timer of a draining, idle connection, because the peer may be sending its next call.
    fn restart_linger(&mut self, now: Instant) {
        let waits = self.draining && !self.over && !self.stream.is_busy();
        self.quiet_at = waits.then(|| now + LINGER);
    }

    pub(super) fn is_over(&self) -> bool {
        let may_call = matches!(self.stream, Stream::Rpc(_));
        self.over || (self.draining && !self.stream.is_busy() && !may_call)
    }

    /// Returns the number of received bytes not yet consumed.
    pub(super) fn held_bytes(&self) -> usize {
        match &self.stream {
            Stream::Rpc(rpc) => rpc.held().0,
            Stream::Streaming(streaming) => streaming.held() + streaming.unused_bytes,
            _ => 0,
        }
    }

    /// Whether the stream needs more input to make progress, as opposed to waiting for the owner.
    pub(super) fn is_reading(&self) -> bool {
        match &self.stream {
            Stream::Rpc(rpc) => !rpc.is_busy() && !rpc.is_stalled(),
            Stream::Streaming(streaming) => streaming.is_reading(),
            _ => false,
        }
    }

    /// Whether a request waits for a grant.
    pub(super) fn is_paused(&self) -> bool {
        self.stream.input().is_some_and(|input| input.paused_at().is_some())
    }

    pub(super) fn act(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        act: impl FnOnce(&mut Stream, &mut Context<'_>) -> Disposition,
    ) {
        if self.over {
            return;
        }
        let mut cx = Context { refuses: self.draining, ..layer_cx.of_stream(STREAM, &mut self.tally, None) };
        if act(&mut self.stream, &mut cx) != Disposition::Open {
            self.stream.release(&mut self.tally);
            self.over = true;
        }
        self.restart_linger(layer_cx.now);
    }
}
