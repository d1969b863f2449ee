//! A raft link: a dedicated connection, selected by first byte 0x02, that carries frames in both directions.
//!
//! This layer only does the framing; the owner decides who may send what. Nomad's raft uses the same first byte. Such a
//! peer is dropped because its first bytes decode to an invalid frame length.

use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::first_byte::stranger;
use crate::wire::raft;
use crate::wire::raft::Frames;
use crate::wire::raft::RaftFrame;

use super::Event;
use super::report::Cause;
use super::stream::LayerContext;
use super::stream::TIMEOUT;
use super::stream::report;

/// Time without an incoming frame after which a link is closed, whichever side dialled it.
pub const LINK_IDLE: Duration = Duration::from_secs(30);

/// The framing state of a raft link.
#[derive(Debug)]
pub(super) struct RaftLink {
    frames: Frames,
    deadline: Instant,
    over: bool,
}

impl RaftLink {
    /// Creates a link and starts its idle timer.
    pub(super) fn new(now: Instant) -> RaftLink {
        RaftLink { frames: Frames::default(), deadline: now + LINK_IDLE, over: false }
    }

    pub(super) fn bytes(&mut self, layer_cx: &mut LayerContext<'_>, mut bytes: &[u8]) {
        let stranger = stranger(bytes);
        while !self.over {
            match self.frames.next_frame(&mut bytes) {
                Ok(Some(frame)) => {
                    self.deadline = layer_cx.now + LINK_IDLE;
                    layer_cx.events.push_back(Event::Raft(Box::new(frame)));
                }
                Ok(None) => break,
                Err(error) => self.fail(layer_cx, stranger.unwrap_or(&error.to_string())),
            }
        }
    }

    /// Ends the link. Reports an error only if the input ended within a frame.
    pub(super) fn eof(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.frames.is_within_frame() {
            self.fail(layer_cx, "unexpected EOF");
        }
        self.over = true;
    }

    pub(super) fn fail(&mut self, layer_cx: &mut LayerContext<'_>, error: &str) {
        layer_cx.events.push_back(report(Cause::RaftLink, error));
        self.over = true;
    }

    pub(super) fn timeout(&mut self, layer_cx: &mut LayerContext<'_>) {
        if self.deadline <= layer_cx.now {
            self.fail(layer_cx, TIMEOUT);
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Queues a frame. Returns false if the link has ended, too many bytes are queued, or the frame is too large.
    pub(super) fn send(&mut self, layer_cx: &mut LayerContext<'_>, frame: &RaftFrame) -> bool {
        if self.over || layer_cx.waiting_bytes > layer_cx.limits.max_raft_unsent_bytes {
            return false;
        }
        let sent = raft::encode(frame, layer_cx.out);
        if !sent {
            self.fail(layer_cx, "a frame to be sent is too large");
        }
        sent
    }

    pub(super) fn end(&mut self) {
        self.over = true;
    }

    pub(super) fn is_over(&self) -> bool {
        self.over
    }

    /// Bytes that wait for the rest of their frame.
    #[cfg(test)]
    pub(super) fn held_bytes(&self) -> usize {
        self.frames.held_bytes()
    }
}
