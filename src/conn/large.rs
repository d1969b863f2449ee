//! Large messages, for whose memory the owner of a connection keeps a budget.
//!
//! An incoming message pauses at [`UNASKED_BYTES`] until the owner grants more. A large reply stays in the owner's
//! buffer, which many connections may share, and is copied to the outbox only as fast as the peer reads.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use crate::base::id::StreamId;
use crate::base::progress::extended;
use crate::base::time::Instant;
use crate::wire::http::HttpReply;

use super::Conn;
use super::closing::FLUSH_TIMEOUT;
use super::layers::Layer;
use super::single::STREAM;
use super::stream::{Context, Disposition, Pipe, Stream};

/// Bytes of a message that are received without a grant.
pub(crate) const UNASKED_BYTES: usize = 64 * 1024;
/// Bytes of a shared reply that a connection without yamux has in its outbox.
pub(crate) const PIECE_BYTES: usize = 32 * 1024;
/// Most replies of a yamux session that have begun and need more credit. The peer must buffer a window of each, however
/// short of memory it is.
const UNFINISHED_MAX: usize = 80;

/// The owner's record of granted memory. The connection drops it when the message is complete or lost.
pub(crate) type Grant = Box<dyn Granted>;
/// The body of a reply. The connection drops it when it is sent or lost.
pub(crate) type SharedBody = Arc<dyn AsRef<[u8]> + Send + Sync>;

/// The contents of a [`Grant`].
pub(crate) trait Granted: fmt::Debug + Send + Sync {
    /// Notes the size of the message so far, or 0 once it is complete.
    fn set_unfinished_bytes(&mut self, bytes: usize);
}

/// A paused message's demand for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    pub(crate) stream: StreamId,
    /// The size of the next part of the message.
    pub(crate) bytes: usize,
    /// The time of the demand, which tells it from a later one on the same stream.
    pub(crate) since: Instant,
}

/// A shared body that is being sent.
pub(super) struct Outgoing {
    body: SharedBody,
    pub(super) sent: usize,
    /// Time by which the peer must read more. Yamux streams have none.
    pub(super) deadline: Option<Instant>,
    /// A clone of [`Turns::unfinished`], if the reply counts as unfinished.
    place: Option<Arc<()>>,
    is_queued: bool,
}

impl fmt::Debug for Outgoing {
    /// Never shows the body.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Outgoing({} bytes sent)", self.sent)
    }
}

impl Outgoing {
    pub(super) fn new(body: SharedBody) -> Outgoing {
        Outgoing { body, sent: 0, deadline: None, place: None, is_queued: false }
    }

    fn next(&self, most: usize) -> &[u8] {
        let rest = (*self.body).as_ref().get(self.sent..).unwrap_or_default();
        rest.get(..most).unwrap_or(rest)
    }

    pub(super) fn is_done(&self) -> bool {
        self.next(1).is_empty()
    }

    /// Appends the next piece to `out`, if the socket has taken all before it.
    pub(super) fn refill(&mut self, now: Instant, out: &mut Vec<u8>, waiting_bytes: usize) {
        let piece = self.next(if waiting_bytes == 0 && out.is_empty() { PIECE_BYTES } else { 0 });
        out.extend_from_slice(piece);
        let bytes = piece.len();
        self.sent += bytes;
        self.deadline = Some(extended(self.deadline.unwrap_or(now + FLUSH_TIMEOUT), now, bytes, FLUSH_TIMEOUT));
    }

    /// Sends more, or queues the stream for a turn in its yamux session.
    pub(super) fn resume(&mut self, cx: &mut Context<'_>) {
        if let Pipe::Outbox(out) = &mut cx.pipe {
            self.refill(cx.now, out, cx.waiting_bytes);
        } else if !std::mem::replace(&mut self.is_queued, true) {
            cx.tally.turns.get_or_insert_default().ready.push_back(cx.stream);
        }
    }

    /// Sends up to one window on a yamux stream.
    pub(super) fn take_turn(&mut self, cx: &mut Context<'_>) {
        let Pipe::Mux(mux) = &cx.pipe else { return };
        let window = cx.limits.mux.window_bytes as usize;
        if self.place.is_none() && self.next(usize::MAX).len() > mux.credit(cx.stream).min(window) {
            let turns = cx.tally.turns.get_or_insert_default();
            if !turns.has_place() {
                return turns.unbegun.push_back(cx.stream);
            }
            self.place = Some(Arc::clone(&turns.unfinished));
        }
        let sent = cx.send(self.next(window));
        self.sent += sent;
        self.is_queued = false;
        // After a shorter part, the session reports new credit.
        if sent == window && !self.is_done() {
            self.resume(cx);
        }
    }
}

/// The streams of a yamux session that wait to send a part of a shared body.
#[derive(Debug, Default)]
pub(super) struct Turns {
    ready: VecDeque<StreamId>,
    /// The streams that wait because of [`UNFINISHED_MAX`].
    unbegun: VecDeque<StreamId>,
    /// Counts the unfinished replies by its clones.
    unfinished: Arc<()>,
}

impl Turns {
    fn has_place(&self) -> bool {
        Arc::strong_count(&self.unfinished) <= UNFINISHED_MAX
    }

    pub(super) fn pop(&mut self) -> Option<StreamId> {
        self.has_place().then(|| self.unbegun.pop_front()).flatten().or_else(|| self.ready.pop_front())
    }

    pub(super) fn forget(&mut self, stream: StreamId) {
        self.ready.retain(|other| *other != stream);
        self.unbegun.retain(|other| *other != stream);
    }
}

impl Stream {
    /// Returns the demand of this stream's request, if that waits for a grant.
    pub(super) fn paused_request(&self, stream: StreamId) -> Option<Demand> {
        let since = self.input().filter(|_| matches!(self, Stream::Rpc(_)))?.paused_at()?;
        Some(Demand { stream, bytes: 0, since })
    }

    pub(super) fn is_unfinished_request(&self) -> bool {
        matches!(self, Stream::Rpc(rpc) if rpc.is_partial())
    }
}

impl Conn {
    /// Makes large messages wait for grants, and lets another server's answers have `answer_bytes`.
    pub(crate) fn budgeted(mut self, answer_bytes: usize) -> Conn {
        self.answer_bytes_max = answer_bytes.max(self.limits.max_message_bytes);
        self
    }

    /// Returns the demand of an HTTP request of which only the head has been reported, and the body's length if it is
    /// known. The request is reported again, with its body, after [`Conn::grant`]. A reply discards the body.
    pub(crate) fn pending_body(&self, now: Instant) -> Option<(Demand, Option<usize>)> {
        let Layer::Http(http) = &self.layer else { return None };
        let length = http.pending_body()?;
        Some((Demand { stream: STREAM, bytes: length.unwrap_or(self.limits.http_max_body_bytes), since: now }, length))
    }

    /// Resumes a paused message, which may grow by `bytes`.
    pub(crate) fn grant(&mut self, now: Instant, demand: Demand, bytes: usize, grant: Grant) {
        if let (mut layer_cx, Layer::Http(http)) = self.parts(now) {
            http.grant(&mut layer_cx, bytes, grant);
            return self.settle(now);
        }
        self.act(now, demand.stream, |stream, cx| match stream {
            Stream::Rpc(rpc) => rpc.grant(cx, bytes, grant),
            Stream::Client(client) => client.grant(cx, bytes, grant),
            _ => Disposition::Open,
        });
    }

    /// Fails the call of a paused RPC message with `error`.
    pub(crate) fn deny(&mut self, now: Instant, demand: Demand, error: &str) {
        self.act(now, demand.stream, |stream, cx| match stream {
            Stream::Rpc(rpc) => rpc.deny(cx, error),
            Stream::Client(_) => super::rpc_client::deny(cx, error),
            _ => Disposition::Open,
        });
    }

    /// Whether a demand still waits for [`Conn::grant`] or [`Conn::deny`].
    pub(crate) fn still_demands(&self, demand: Demand) -> bool {
        match &self.layer {
            Layer::Http(http) => http.pending_body().is_some(),
            _ => self.stream(demand.stream).and_then(|stream| stream.input()?.paused_at()) == Some(demand.since),
        }
    }

    /// Returns the RPC requests that wait for a grant, for [`Conn::deny`].
    pub(crate) fn paused_requests(&self) -> Vec<Demand> {
        match &self.layer {
            Layer::Streams(streams) => streams.paused_requests(),
            Layer::Single(single) => Vec::from_iter(single.stream.paused_request(STREAM)),
            _ => Vec::new(),
        }
    }

    /// Closes the connection. A request that has not arrived in full first gets `http_reply` or `rpc_error`, and so
    /// does the next one over HTTP.
    pub(crate) fn close_with_status(&mut self, now: Instant, http_reply: &[u8], rpc_error: &str) {
        let unfinished = match &self.layer {
            // The memory of unread replies must be freed at once.
            _ if !self.outbox.is_empty() => Vec::new(),
            Layer::Http(http) if http.is_before_request() => return self.turn_away(now, http_reply),
            Layer::Single(single) => Vec::from_iter(single.stream.is_unfinished_request().then_some(STREAM)),
            Layer::Streams(streams) => streams.unfinished_requests(),
            _ => Vec::new(),
        };
        for &stream in &unfinished {
            self.deny(now, Demand { stream, bytes: 0, since: now }, rpc_error);
        }
        if unfinished.is_empty() { self.close(now) } else { self.turn_away(now, &[]) }
    }

    /// Whether the incomplete messages of a yamux session take three quarters of `max_partial_bytes`.
    pub(crate) fn is_crowded(&self) -> bool {
        matches!(&self.layer, Layer::Streams(streams) if streams.ungranted_bytes() > self.limits.max_partial_bytes / 4 * 3)
    }

    /// Answers a call with a shared body.
    pub(crate) fn reply_shared(&mut self, now: Instant, stream: StreamId, seq: u64, method: &str, body: SharedBody) {
        self.act(now, stream, |stream, cx| match stream {
            Stream::Rpc(rpc) => rpc.reply_shared(cx, seq, method, body),
            _ => Disposition::Open,
        });
    }

    /// Answers an HTTP request. `body` has the same bytes as the body of `reply`.
    pub(crate) fn http_reply_shared(&mut self, now: Instant, reply: &HttpReply, date: &str, body: SharedBody) {
        if let (mut layer_cx, Layer::Http(http)) = self.parts(now) {
            http.reply(&mut layer_cx, reply, Some(date), Some(body));
            self.settle(now);
        }
    }

    /// Returns the bytes transferred of a stream's granted message or shared reply, if that waits only for the peer.
    pub(crate) fn transferred(&self, stream: StreamId) -> Option<usize> {
        if let Layer::Http(http) = &self.layer {
            return http.transferred();
        }
        let stream = self.stream(stream)?;
        let sent = if let Stream::Rpc(rpc) = stream { rpc.shared_bytes_sent() } else { None };
        sent.or_else(|| stream.input()?.granted_len())
    }

    /// Whether a large message is on its way over a connection without streams.
    pub(crate) fn transfers(&self) -> bool {
        self.transferred(STREAM).is_some()
    }

    /// Returns the memory that the connection holds for its peer, without granted messages and shared replies.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let bytes = match &self.layer {
            Layer::Single(single) => self.outbox.len() + single.held_bytes(),
            Layer::Streams(streams) => self.outbox.len() + streams.buffered_bytes(),
            Layer::Http(http) => self.outbox.len() + http.held_bytes(),
            Layer::Raft(_) => 0,
            _ => self.outbox.len(),
        };
        bytes + self.events.len() * size_of::<super::Event>()
    }

    fn stream(&self, id: StreamId) -> Option<&Stream> {
        match &self.layer {
            Layer::Single(single) => Some(&single.stream),
            Layer::Streams(streams) => streams.stream(id),
            _ => None,
        }
    }

    fn act(&mut self, now: Instant, id: StreamId, act: impl FnOnce(&mut Stream, &mut Context<'_>) -> Disposition) {
        let (mut layer_cx, layer) = self.parts(now);
        match layer {
            Layer::Single(single) => single.act(&mut layer_cx, act),
            Layer::Streams(streams) => {
                streams.act(&mut layer_cx, id, act);
                streams.settle(&mut layer_cx, &[]);
            }
            _ => return,
        }
        self.settle(now);
    }
}
