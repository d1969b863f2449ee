//! Outgoing calls on a yamux session. A call reuses an idle stream, opens a new one, or queues for one.
//!
//! Source: Nomad `helper/pool/pool.go`; yamux `session.go`. At most 256 streams may be waiting for the peer to accept
//! them, so a larger burst of calls must queue. The most recently used stream is reused first.

use crate::base::id::StreamId;
use crate::conn::CannotOpen;
use crate::conn::dial::StreamCounts;
use crate::conn::liveness::IdleBytes;
use crate::conn::rpc_client::{Request, RpcClient};
use crate::conn::stream::{Disposition, LayerContext, Stream};
use crate::mux::event::OpenError;

use super::Streams;

/// Maximum number of calls per session that may queue for a stream.
const MAX_WAITING_CALLS: usize = 4096;
/// Largest call that is sent however many others wait for credit, in bytes.
const SMALL_CALL_BYTES: usize = 16 * 1024;

impl Streams {
    pub(in crate::conn) fn call(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        method: &str,
        body: &[u8],
    ) -> Result<StreamId, CannotOpen> {
        // Large calls that the peer has paused must not keep renewals and heartbeats from being sent.
        let blocked_bytes = if body.len() > SMALL_CALL_BYTES { self.tally.unsent_bytes } else { 0 };
        let full = layer_cx.waiting_bytes.saturating_add(blocked_bytes) > layer_cx.limits.max_unsent_bytes;
        if !self.can_open() || (self.dialled && full) {
            return Err(CannotOpen);
        }
        let request = Request { seq: self.next_seq, method, body };
        let stream = match self.idle.pop() {
            Some(stream) => {
                self.act(layer_cx, stream, |stream, cx| match stream {
                    Stream::Client(client) => client.next(cx, &request),
                    _ => Disposition::Open,
                });
                stream
            }
            None => self.call_on_fresh(layer_cx, &request)?,
        };
        self.next_seq += 1;
        Ok(stream)
    }

    fn call_on_fresh(
        &mut self,
        layer_cx: &mut LayerContext<'_>,
        request: &Request<'_>,
    ) -> Result<StreamId, CannotOpen> {
        let keeps = self.dialled;
        match self.mux.may_open() {
            Ok(()) if self.waiting.is_empty() => {
                self.open(layer_cx, |cx| Some(Stream::Client(Box::new(RpcClient::start(cx, request, keeps)))))
            }
            Ok(()) | Err(OpenError::TooMany) if self.dialled && self.waiting.len() < MAX_WAITING_CALLS => {
                let stream = self.mux.reserve().map_err(|_| CannotOpen)?;
                self.waiting.push_back(stream);
                self.streams.insert(stream, Stream::Spent);
                self.act(layer_cx, stream, |stream, cx| {
                    *stream = Stream::Client(Box::new(RpcClient::wait(cx, request)));
                    Disposition::Open
                });
                Ok(stream)
            }
            _ => Err(CannotOpen),
        }
    }

    /// Opens streams for calls that wait, as many as can be; false when there are none.
    pub(super) fn open_waiting(&mut self, layer_cx: &mut LayerContext<'_>) -> bool {
        let mut opened = false;
        while self.mux.may_open().is_ok()
            && let Some(stream) = self.waiting.pop_front()
        {
            if self.is_waiting(stream) && self.mux.open_reserved(layer_cx.now, stream).is_ok() {
                self.act(layer_cx, stream, |stream, cx| match stream {
                    Stream::Client(client) => client.opened(cx),
                    _ => Disposition::Open,
                });
                opened = true;
            }
        }
        opened
    }

    /// Fails the queued calls as not written, because no more streams will be opened.
    pub(super) fn give_up_waiting(&mut self, layer_cx: &mut LayerContext<'_>) {
        for stream in std::mem::take(&mut self.waiting) {
            if self.is_waiting(stream) {
                self.act(layer_cx, stream, Stream::refused);
                self.forget(stream);
            }
        }
    }

    fn is_waiting(&self, stream: StreamId) -> bool {
        matches!(self.streams.get(stream), Some(Stream::Client(client)) if client.is_waiting())
    }

    /// Makes a stream available for reuse once the owner has polled its answer.
    pub(in crate::conn) fn answer_taken(&mut self, stream: StreamId) {
        if self.is_kept(stream) {
            self.idle.push(stream);
        }
    }

    /// Returns the session's state for the liveness check.
    pub(in crate::conn) fn liveness_state(&self) -> IdleBytes {
        let gone_away = self.peer_gone || self.draining;
        IdleBytes::Session { over: self.over, gone_away, data: self.tally.stray }
    }

    pub(in crate::conn) fn counts(&self) -> StreamCounts {
        let open = self.mux.streams() + self.waiting.len();
        let can_open = self.waiting.is_empty() && self.mux.may_open().is_ok();
        StreamCounts { open, busy: open.saturating_sub(self.idle.len()), has_idle: !self.idle.is_empty(), can_open }
    }

    pub(in crate::conn) fn ping(&mut self) {
        self.mux.ping();
    }

    /// Whether the session has stream IDs left.
    pub(in crate::conn) fn has_ids(&self) -> bool {
        self.mux.has_ids()
    }

    /// Whether the bytes queued for the socket must be discarded.
    pub(in crate::conn) fn drops_unsent(&self) -> bool {
        self.drops_unsent
    }

    /// Sets the next stream ID.
    #[cfg(test)]
    pub(in crate::conn) fn skip_ids(&mut self, next: u32) {
        self.mux.skip_ids(next);
    }
}
