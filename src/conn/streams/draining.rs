//! Graceful shutdown of a yamux session: announce the end, serve the calls in flight, then close.
//!
//! A peer that honours our GoAway makes no more calls, but some may already be in flight. A probe sent after the GoAway
//! shows when they have all arrived, so that none is cut off with an unknown outcome (R1.37, R3.15). Other peers keep
//! using their idle streams: see [`crate::conn::linger`].

use std::time::Duration;

use crate::base::id::StreamId;
use crate::base::time::Instant;
use crate::conn::linger::Linger;
use crate::conn::rpc_server::RpcServer;
use crate::conn::stream::{Disposition, LayerContext, Stream};
use crate::wire::yamux::GoAway;

use super::Streams;

/// Maximum wait for the peer to confirm that it has read our GoAway.
const DRAIN_GRACE: Duration = Duration::from_secs(1);

impl Streams {
    /// Sends GoAway. Calls that the peer sends before reading it are still accepted.
    pub(in crate::conn) fn drain(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.dialled {
            self.mux.go_away(GoAway::Normal);
        } else {
            self.mux.announce_end();
            if !self.draining {
                self.grace = Some(layer_cx.now + DRAIN_GRACE);
                self.mux.probe();
            }
        }
        self.draining = true;
        self.give_up_waiting(layer_cx);
        self.settle(layer_cx, &[]);
    }

    pub(in crate::conn) fn is_over(&self) -> bool {
        let ending = self.draining || (self.dialled && (self.peer_gone || self.tally.stray));
        let listens = self.grace.is_some() || self.linger.is_some();
        self.over || (ending && !listens && !self.is_busy())
    }

    /// Calls are under way, or have come in part.
    fn is_busy(&self) -> bool {
        self.streams.values().any(|stream| stream.is_busy() || is_partial(stream))
    }

    /// Ends the grace period. Later calls are refused.
    pub(super) fn end_grace(&mut self, now: Instant) {
        self.grace = None;
        self.linger = Some(Linger::new(now));
    }

    /// Updates the linger period. Must run after each step, since calls may have begun or ended.
    pub(in crate::conn) fn update_linger(&mut self, now: Instant) {
        if self.linger.is_some() {
            let is_busy = self.is_busy();
            self.linger.iter_mut().for_each(|linger| linger.watch(now, is_busy));
        }
    }

    /// Returns the time at which [`Streams::end_linger`] must be called.
    pub(super) fn quiet_at(&self) -> Option<Instant> {
        self.linger.as_ref().and_then(Linger::deadline)
    }

    /// Ends the session once no more calls arrive. Writes an error to each idle stream, for a peer that is calling at
    /// that moment.
    pub(super) fn end_linger(&mut self, layer_cx: &mut LayerContext<'_>) {
        self.update_linger(layer_cx.now);
        if self.quiet_at().is_none_or(|at| at > layer_cx.now) {
            return;
        }
        self.linger = None;
        if !self.mux.is_probe_answered() {
            // A call may be on its way from a peer that heeds the GoAway and has not read it: it must not find the answer to
            // another one.
            return;
        }
        for stream in self.streams.keys().collect::<Vec<_>>() {
            self.mux.accept(stream);
            self.act(layer_cx, stream, |stream, cx| {
                if matches!(stream, Stream::Fresh(_)) {
                    *stream = Stream::Rpc(RpcServer::default());
                }
                match stream {
                    Stream::Rpc(rpc) => rpc.send_draining_error(cx),
                    _ => Disposition::Open,
                }
            });
        }
        self.settle(layer_cx, &[]);
    }

    /// Whether a stream of ours is kept for another call, and none is under way.
    pub(super) fn is_kept(&self, stream: StreamId) -> bool {
        matches!(self.streams.get(stream), Some(Stream::Client(client)) if client.is_kept())
    }
}

/// Whether the stream is waiting for the rest of a request.
pub(super) fn is_partial(stream: &Stream) -> bool {
    matches!(stream, Stream::Rpc(rpc) if rpc.is_partial())
}
