//! A raft link: a dedicated connection, selected by first byte 0x02, that carries frames in both directions.
//!
//! This layer only does the framing; the owner decides who may send what. Nomad's raft uses the same first byte. Such a
//! peer is dropped because its first bytes decode to an invalid frame length.
//!
//! Bulk frames travel in fragments (`bulk.rs`), so that heartbeats and votes do not wait for a large entry.

mod bulk;

use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::first_byte::stranger;
use crate::wire::raft::{self, Frames, RaftFrame};

use self::bulk::BulkSender;
use super::layers::Layer;
use super::report::Cause;
use super::stream::{LayerContext, TIMEOUT, report};
use super::{Conn, Event};

/// Time without an incoming byte after which a link is closed, whichever side dialled it.
pub(crate) const LINK_IDLE: Duration = Duration::from_secs(30);

/// Maximum bytes queued for a peer that has not proved its membership.
const UNTRUSTED_UNSENT_BYTES: usize = 4 * raft::HELLO_BYTES_MAX;

/// The framing state of a raft link.
#[derive(Debug)]
pub(super) struct RaftLink {
    frames: Frames,
    /// Decoder of the frames that arrive in fragments.
    bulk_frames: Frames,
    bulk: BulkSender,
    /// Whether the owner has accepted the peer as a member.
    is_trusted: bool,
    deadline: Instant,
    over: bool,
}

impl RaftLink {
    /// Creates a link and starts its idle timer.
    pub(super) fn new(now: Instant) -> RaftLink {
        RaftLink {
            frames: Frames::default(),
            bulk_frames: Frames::after_hello(),
            bulk: BulkSender::default(),
            is_trusted: false,
            deadline: now + LINK_IDLE,
            over: false,
        }
    }

    pub(super) fn bytes(&mut self, layer_cx: &mut LayerContext<'_>, mut bytes: &[u8]) {
        let stranger = stranger(bytes);
        self.deadline = layer_cx.now + LINK_IDLE;
        while !self.over {
            match self.frames.next_frame(&mut bytes) {
                Ok(Some(frame)) => self.take_frame(layer_cx, frame),
                Ok(None) => break,
                Err(error) => self.fail(layer_cx, stranger.unwrap_or(&error.to_string())),
            }
        }
        self.send_fragments(layer_cx);
    }

    fn take_frame(&mut self, layer_cx: &mut LayerContext<'_>, frame: RaftFrame) {
        match frame {
            RaftFrame::Fragment { .. } if !self.is_trusted => self.fail(layer_cx, "a fragment before the handshake"),
            RaftFrame::Fragment { bytes, wants_ack } => {
                self.take_fragment(layer_cx, &bytes);
                // The sender would wait forever for an acknowledgement that was dropped.
                if wants_ack && !self.over && !self.send(layer_cx, &RaftFrame::FragmentAck) {
                    self.fail(layer_cx, "the peer does not read");
                }
            }
            RaftFrame::FragmentAck => {
                if !self.bulk.on_ack(layer_cx.now) {
                    self.fail(layer_cx, "an acknowledgement of no fragment");
                }
            }
            frame => layer_cx.events.push_back(Event::Raft(Box::new(frame))),
        }
    }

    fn take_fragment(&mut self, layer_cx: &mut LayerContext<'_>, mut bytes: &[u8]) {
        while !self.over {
            match self.bulk_frames.next_frame(&mut bytes) {
                Ok(Some(frame)) if frame.is_bulk() => layer_cx.events.push_back(Event::Raft(Box::new(frame))),
                Ok(Some(_)) => self.fail(layer_cx, "fragments hold a frame that is no append or snapshot"),
                Ok(None) => break,
                Err(error) => self.fail(layer_cx, &format!("within fragments: {error}")),
            }
        }
    }

    fn send_fragments(&mut self, layer_cx: &mut LayerContext<'_>) {
        while !self.over
            && let Some(fragment) = self.bulk.poll_fragment(layer_cx.now)
        {
            let is_encoded = raft::encode(&fragment, layer_cx.out);
            debug_assert!(is_encoded, "a fragment is smaller than the largest frame");
        }
    }

    fn is_within_frame(&self) -> bool {
        self.frames.is_within_frame() || self.bulk_frames.is_within_frame()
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
        let cap = layer_cx.limits.max_raft_unsent_bytes;
        let cap = match (self.is_trusted, frame.is_bulk()) {
            (false, _) => cap.min(UNTRUSTED_UNSENT_BYTES),
            (true, true) => cap,
            // Bulk frames cannot take this room, so only a peer that has stopped reading loses other frames.
            (true, false) => cap.saturating_add(2 * raft::FRAME_BYTES_MAX),
        };
        if self.over || layer_cx.waiting_bytes + self.bulk.queued_bytes() > cap {
            return false;
        }
        let sent = if frame.is_bulk() && self.is_trusted {
            let is_queued = self.bulk.push(frame);
            self.send_fragments(layer_cx);
            is_queued
        } else {
            raft::encode(frame, layer_cx.out)
        };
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
        self.frames.held_bytes() + self.bulk_frames.held_bytes()
    }
}

impl Conn {
    /// Records that the peer of a raft link has proved its membership. Only then are fragments exchanged with it.
    pub(crate) fn trust_link(&mut self) {
        if let Layer::Raft(link) = &mut self.layer {
            link.is_trusted = true;
        }
    }

    /// Whether this is a raft link with bulk data that waits for room in its window.
    pub(crate) fn has_queued_bulk(&self) -> bool {
        matches!(&self.layer, Layer::Raft(link) if link.bulk.queued_bytes() > 0)
    }

    /// Whether this is a raft link on which part of a frame has arrived, and the rest has not.
    pub(crate) fn is_within_raft_frame(&self) -> bool {
        matches!(&self.layer, Layer::Raft(link) if link.is_within_frame())
    }
}
