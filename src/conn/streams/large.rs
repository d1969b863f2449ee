//! Sends the shared replies of a yamux session in turns, and measures the session's memory.

use crate::base::id::StreamId;
use crate::conn::large::Demand;
use crate::conn::outbox::OUTBOX_BYTES;
use crate::conn::stream::{Disposition, LayerContext, Stream};

use super::Streams;

/// Estimated memory of an open stream, in bytes.
const STREAM_BYTES: usize = 128;

impl Streams {
    /// Gives one stream its turn. Returns false if none waits, or if the outbox is so full that small replies would.
    pub(super) fn send_shared(&mut self, layer_cx: &mut LayerContext<'_>) -> bool {
        let Some(turns) = &mut self.tally.turns else { return false };
        if layer_cx.waiting_bytes + self.mux.output_bytes() > OUTBOX_BYTES / 2 {
            return false;
        }
        let Some(stream) = turns.pop() else { return false };
        self.act(layer_cx, stream, |stream, cx| match stream {
            Stream::Rpc(rpc) => rpc.take_turn(cx),
            _ => Disposition::Open,
        });
        true
    }

    pub(in crate::conn) fn stream(&self, id: StreamId) -> Option<&Stream> {
        self.streams.get(id)
    }

    pub(in crate::conn) fn paused_requests(&self) -> Vec<Demand> {
        self.streams.iter().filter_map(|(id, stream)| stream.paused_request(id)).collect()
    }

    pub(in crate::conn) fn unfinished_requests(&self) -> Vec<StreamId> {
        self.streams.iter().filter(|(_, stream)| stream.is_unfinished_request()).map(|(id, _)| id).collect()
    }

    pub(in crate::conn) fn ungranted_bytes(&self) -> usize {
        self.tally.partial_bytes
    }

    pub(in crate::conn) fn buffered_bytes(&self) -> usize {
        self.tally.partial_bytes + self.tally.unsent_bytes + self.mux.streams() * STREAM_BYTES
    }
}
