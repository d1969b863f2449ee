//! State shared by all kinds of RPC stream, whether carried by yamux or by a whole connection. The codecs are in
//! [`super::rpc_server`], [`super::rpc_client`] and [`super::streaming`].

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::id::StreamId;
use crate::base::time::Instant;
use crate::mux::session::MuxSession;

use super::large::Turns;
use super::message::Input;
use super::outbox::OUTBOX_BYTES;
use super::report::{Cause, Report};
use super::rpc_client::RpcClient;
use super::rpc_server::RpcServer;
use super::streaming::Streaming;
use super::{Event, Limits};

/// Error text for an expired deadline, the same as Go's.
pub(super) const TIMEOUT: &str = "i/o timeout";

/// A codec's decision about its stream after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposition {
    /// Keep the stream open.
    Open,
    /// Close the sending side and discard further input.
    Finish,
    /// Reset the stream.
    Reset,
}

/// Bytes held for all streams of a connection together.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) partial_bytes: usize,
    pub(super) unsent_bytes: usize,
    /// Total bytes sent, since the connection began, that had been blocked on the peer's windows.
    pub(super) moved_bytes: u64,
    /// Streams of ours that are kept for further calls.
    pub(super) kept: usize,
    /// Whether unsolicited bytes have arrived.
    pub(super) stray: bool,
    pub(super) turns: Option<Box<Turns>>,
}

/// The transport of a stream.
pub(super) enum Pipe<'a> {
    /// The connection itself, which has no window and accepts every byte.
    Outbox(&'a mut Vec<u8>),
    /// A yamux session.
    Mux(&'a mut MuxSession),
}

/// The parts of a connection that a stream's codec uses.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) stream: StreamId,
    pub(super) limits: &'a Limits,
    /// False while calls are not taken: the socket does not take the answers, or the connection ends.
    pub(super) takes_calls: bool,
    /// Calls are answered at once, with an error that sends the peer to another server.
    pub(super) refuses: bool,
    pub(super) tally: &'a mut Tally,
    pub(super) events: &'a mut VecDeque<Event>,
    pub(super) pipe: Pipe<'a>,
    /// Bytes of the connection that were queued for the socket so far.
    pub(super) queued: u64,
    /// Bytes that the socket has not taken.
    pub(super) waiting_bytes: usize,
    /// Maximum size of another server's answer if large messages wait for grants, and otherwise 0.
    pub(super) answer_bytes_max: usize,
}

impl Context<'_> {
    /// Returns a lower bound on the offset of the next byte in the socket's output. TLS overhead increases the real
    /// offset.
    pub(super) fn position(&self) -> u64 {
        let waiting = match &self.pipe {
            Pipe::Outbox(out) => out.len(),
            Pipe::Mux(mux) => mux.output_bytes(),
        };
        self.queued.saturating_add(waiting as u64)
    }

    /// Sends as much as the peer's window permits and returns the byte count. A stream that has ended accepts and drops
    /// everything; its end is reported by a separate event.
    pub(super) fn send(&mut self, bytes: &[u8]) -> usize {
        match &mut self.pipe {
            Pipe::Outbox(out) => {
                out.extend_from_slice(bytes);
                bytes.len()
            }
            Pipe::Mux(mux) => mux.send(self.stream, bytes).unwrap_or(bytes.len()),
        }
    }

    /// Returns `count` bytes of window credit to the peer.
    pub(super) fn consume(&mut self, count: usize) {
        if let (Pipe::Mux(mux), 1..) = (&mut self.pipe, count) {
            mux.consume(self.stream, count);
        }
    }

    pub(super) fn event(&mut self, event: Event) {
        self.events.push_back(event);
    }

    pub(super) fn report(&mut self, cause: Cause, error: &str) {
        self.events.push_back(report(cause, error));
    }
}

/// The parts of a connection that a protocol layer uses.
pub(super) struct LayerContext<'a> {
    pub(super) now: Instant,
    pub(super) limits: &'a Limits,
    pub(super) events: &'a mut VecDeque<Event>,
    /// Buffer for the layer's output.
    pub(super) out: &'a mut Vec<u8>,
    /// Bytes that the socket has not taken.
    pub(super) waiting_bytes: usize,
    /// Total bytes that the socket has accepted since the connection began.
    pub(super) sent_bytes: u64,
    /// Maximum size of another server's answer if large messages wait for grants, and otherwise 0.
    pub(super) answer_bytes_max: usize,
}

impl LayerContext<'_> {
    /// Returns the context for a stream of `mux`, or without one for the connection's only stream.
    pub(super) fn of_stream<'a>(
        &'a mut self,
        stream: StreamId,
        tally: &'a mut Tally,
        mux: Option<&'a mut MuxSession>,
    ) -> Context<'a> {
        Context {
            now: self.now,
            stream,
            limits: self.limits,
            takes_calls: self.takes_calls(),
            refuses: false,
            tally,
            queued: self.sent_bytes.saturating_add(self.waiting_bytes as u64),
            waiting_bytes: self.waiting_bytes,
            answer_bytes_max: self.answer_bytes_max,
            events: self.events,
            pipe: mux.map_or(Pipe::Outbox(self.out), Pipe::Mux),
        }
    }

    /// Bytes that streaming calls may send now.
    pub(super) fn free_bytes(&self) -> usize {
        OUTBOX_BYTES.saturating_sub(self.waiting_bytes)
    }

    /// Whether the socket's backlog is small enough to accept calls. Bytes blocked on a stream's window do not count,
    /// so that one stream cannot hold up another.
    pub(super) fn takes_calls(&self) -> bool {
        self.waiting_bytes <= self.limits.max_unsent_bytes
    }
}

/// Returns the deadline of a timeout that starts at `now`. A timeout of zero is disabled.
pub(super) fn after(now: Instant, timeout: Duration) -> Option<Instant> {
    (!timeout.is_zero()).then(|| now + timeout)
}

/// Builds a report event with an `error` field.
pub(super) fn report(cause: Cause, error: &str) -> Event {
    Event::Report(Report { cause, fields: format!("error={error:?}") })
}

/// A stream and its codec.
#[derive(Debug)]
pub(super) enum Stream {
    /// No data has arrived yet. Holds the deadline for the first byte, if any.
    Fresh(Option<Instant>),
    /// Calls of the peer.
    Rpc(RpcServer),
    /// A streaming call, of either side.
    Streaming(Box<Streaming>),
    /// A call that we made.
    Client(Box<RpcClient>),
    /// We have finished the stream. Further input is ignored and earns no window credit.
    Spent,
}

impl Stream {
    pub(super) fn data(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Disposition {
        match self {
            Stream::Rpc(rpc) => rpc.data(cx, bytes),
            Stream::Streaming(streaming) => streaming.data(cx, bytes),
            Stream::Client(client) => client.data(cx, bytes),
            Stream::Fresh(_) | Stream::Spent => Disposition::Open,
        }
    }

    /// Handles the end of the peer's input on this stream.
    pub(super) fn finished(&mut self, cx: &mut Context<'_>) -> Disposition {
        match self {
            Stream::Fresh(_) => Disposition::Finish,
            Stream::Rpc(rpc) => rpc.finished(cx),
            Stream::Streaming(streaming) => streaming.finished(cx),
            Stream::Client(client) => client.finished(cx),
            Stream::Spent => Disposition::Open,
        }
    }

    /// Handles new window credit from the peer.
    pub(super) fn writable(&mut self, cx: &mut Context<'_>) -> Disposition {
        match self {
            Stream::Rpc(rpc) => rpc.writable(cx),
            Stream::Streaming(_) => {
                cx.event(Event::Writable(cx.stream));
                Disposition::Open
            }
            Stream::Client(client) => client.writable(cx),
            Stream::Fresh(_) | Stream::Spent => Disposition::Open,
        }
    }

    /// Handles the loss of the stream. `error` describes what the peer did; it is `None` when the whole connection
    /// ends, which is reported once by the caller.
    pub(super) fn lost(&mut self, cx: &mut Context<'_>, error: Option<&str>) {
        match self {
            Stream::Rpc(rpc) => rpc.lost(cx, error),
            Stream::Streaming(streaming) => streaming.lost(cx, error),
            Stream::Client(client) => client.lost(cx),
            Stream::Fresh(_) | Stream::Spent => {}
        }
    }

    /// Handles the peer's refusal of a stream that we opened.
    pub(super) fn refused(&mut self, cx: &mut Context<'_>) -> Disposition {
        match self {
            Stream::Client(client) => client.refused(cx),
            _ => {
                self.lost(cx, None);
                Disposition::Open
            }
        }
    }

    /// Returns the time at which [`Stream::timeout`] must be called.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self {
            Stream::Fresh(deadline) => *deadline,
            Stream::Streaming(streaming) => streaming.deadline,
            Stream::Rpc(rpc) => rpc.deadline(),
            _ => None,
        }
    }

    /// Fails the stream because its deadline has passed.
    pub(super) fn timeout(&mut self, cx: &mut Context<'_>) -> Disposition {
        match self {
            Stream::Streaming(streaming) => {
                streaming.failed(cx, TIMEOUT);
            }
            Stream::Rpc(rpc) => rpc.lost(cx, Some(TIMEOUT)),
            Stream::Fresh(_) | Stream::Client(_) | Stream::Spent => {}
        }
        Disposition::Reset
    }

    /// Whether a call is in progress that a draining connection must wait for.
    pub(super) fn is_busy(&self) -> bool {
        match self {
            Stream::Rpc(rpc) => rpc.is_busy(),
            Stream::Streaming(streaming) => streaming.is_busy(),
            Stream::Client(client) => client.is_busy(),
            Stream::Fresh(_) | Stream::Spent => false,
        }
    }

    /// Returns the buffer of a request or an answer.
    pub(super) fn input(&self) -> Option<&Input> {
        match self {
            Stream::Rpc(rpc) => rpc.input(),
            Stream::Client(client) => Some(&client.input),
            Stream::Fresh(_) | Stream::Streaming(_) | Stream::Spent => None,
        }
    }

    /// Returns the buffered bytes of input and of output.
    pub(super) fn held(&self) -> (usize, usize) {
        match self {
            Stream::Rpc(rpc) => rpc.held(),
            Stream::Streaming(streaming) => (streaming.held(), 0),
            Stream::Client(client) => client.held(),
            Stream::Fresh(_) | Stream::Spent => (0, 0),
        }
    }

    /// Subtracts the stream's buffers from `tally` and marks the stream as spent.
    pub(super) fn release(&mut self, tally: &mut Tally) {
        let (partial, unsent) = self.held();
        tally.partial_bytes = tally.partial_bytes.saturating_sub(partial);
        tally.unsent_bytes = tally.unsent_bytes.saturating_sub(unsent);
        if matches!(self, Stream::Client(client) if client.is_kept()) {
            tally.kept = tally.kept.saturating_sub(1);
        }
        *self = Stream::Spent;
    }
}
