//! Outbound connections to other servers: the TLS handshake if configured, the protocol byte, then calls and streams or
//! raft frames.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::StreamId;
use crate::base::time::Instant;
use crate::wire::first_byte::{FirstByte, INTRODUCTION};
use crate::wire::raft::RaftFrame;

use super::layers::Layer;
use super::liveness::CheckResult;
use super::raft_link::RaftLink;
use super::report::Cause;
use super::streams::Streams;
use super::tls::{Tls, TlsClient};
use super::{Conn, Event, Limits, Protocol, Security, liveness};

/// Timeout for the TLS handshake of an outbound connection.
pub(crate) const DIAL_HANDSHAKE: Duration = Duration::from_secs(10);

/// Purpose of an outbound connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DialPurpose {
    /// Raft's frames.
    Raft,
    /// Calls and streams to the peer.
    Calls,
    /// Calls and streams to the peer, and also from the peer to a node that we represent.
    Node,
}

/// The use of a yamux session's streams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamCounts {
    /// Streams that are open, or that a call queues for.
    pub open: usize,
    /// Those of them that are not idle.
    pub busy: usize,
    /// Whether a call would find an idle stream.
    pub has_idle: bool,
    /// Whether another stream would be opened at once.
    pub can_open: bool,
}

impl Conn {
    /// Creates an outbound connection for calls and streams. Sends 0x04 and performs a handshake if `tls` is set, then
    /// sends 0x06. [`Event::Ready`] reports when it is usable. The peer cannot make calls on it.
    pub fn dial_mux(now: Instant, limits: Arc<Limits>, tls: Option<(&TlsClient, &str)>) -> Conn {
        Conn::dial(now, limits, tls, DialPurpose::Calls)
    }

    /// Like [`Conn::dial_mux`], but on behalf of a node: the peer's calls to the node are reported as [`Event::Call`]
    /// and [`Event::Streaming`].
    pub(crate) fn dial_for_node(now: Instant, limits: Arc<Limits>, tls: Option<(&TlsClient, &str)>) -> Conn {
        Conn::dial(now, limits, tls, DialPurpose::Node)
    }

    /// Creates an outbound raft link. Sends 0x04 and performs a handshake if `tls` is set, then sends 0x02.
    /// [`Event::Ready`] reports when frames can be sent.
    pub fn dial_raft(now: Instant, limits: Arc<Limits>, tls: Option<(&TlsClient, &str)>) -> Conn {
        Conn::dial(now, limits, tls, DialPurpose::Raft)
    }

    fn dial(now: Instant, limits: Arc<Limits>, tls: Option<(&TlsClient, &str)>, dialled: DialPurpose) -> Conn {
        Conn::dial_after(FirstByte::Tls.byte(), now, limits, tls, dialled)
    }

    /// Creates an outbound connection whose handshake, if any, follows this byte.
    pub(super) fn dial_after(
        byte: u8,
        now: Instant,
        limits: Arc<Limits>,
        tls: Option<(&TlsClient, &str)>,
        dialled: DialPurpose,
    ) -> Conn {
        let mut conn = Conn::new(limits, &Security::default(), false);
        match tls {
            None => conn.begin_dialled(now, dialled),
            Some((client, name)) => {
                conn.layer = Layer::Dialling { deadline: now + DIAL_HANDSHAKE, dialled };
                conn.outbox.tail().push(if client.lacks_certificate { INTRODUCTION } else { byte });
                match Tls::dial(client, name) {
                    Ok(tls) => conn.tls = Some(Box::new(tls)),
                    Err(error) => {
                        conn.outbox.clear();
                        conn.refuse(Cause::Handshake, &error);
                    }
                }
            }
        }
        conn.settle(now);
        conn
    }

    /// Prepends a PROXY header to the output of a connection that has just been dialled.
    pub(crate) fn beginning_with(mut self, header: &[u8]) -> Conn {
        self.outbox.tail().splice(0..0, header.iter().copied());
        self
    }

    /// Sends the protocol byte and switches to that protocol's layer.
    pub(super) fn begin_dialled(&mut self, now: Instant, dialled: DialPurpose) {
        let speaks = if dialled == DialPurpose::Raft { FirstByte::Raft } else { FirstByte::MultiplexV2 };
        self.protocol = Protocol::Rpc(speaks);
        let (layer_cx, layer) = self.parts(now);
        layer_cx.out.push(speaks.byte());
        *layer = match dialled {
            DialPurpose::Raft => Layer::Raft(Box::new(RaftLink::new(now))),
            _ => Layer::Streams(Box::new(Streams::dialled(now, &layer_cx.limits.mux, dialled == DialPurpose::Node))),
        };
        self.events.push_back(Event::Ready);
    }

    /// Sends a frame on a raft link, either dialled or accepted and admitted.
    ///
    /// Returns false and sends nothing if the connection is not a live raft link, or while more than
    /// [`Limits::max_raft_unsent_bytes`] are queued. Heartbeats and votes for a member have room beyond that.
    pub(crate) fn send_raft(&mut self, now: Instant, frame: &RaftFrame) -> bool {
        let (mut layer_cx, Layer::Raft(link)) = self.parts(now) else { return false };
        let sent = link.send(&mut layer_cx, frame);
        self.settle(now);
        sent
    }

    /// Returns the bytes that have arrived of the incomplete answer to a call.
    pub(crate) fn partial_answer_bytes(&self, stream: StreamId) -> usize {
        if let Layer::Streams(streams) = &self.layer { streams.partial_bytes(stream) } else { 0 }
    }

    /// Returns the use of the streams, if the connection is a yamux session.
    pub(crate) fn stream_counts(&self) -> Option<StreamCounts> {
        if let Layer::Streams(streams) = &self.layer { Some(streams.counts()) } else { None }
    }

    /// Asks the peer of a yamux session for a sign of life, which needs no stream.
    pub(crate) fn ping(&mut self, now: Instant) {
        if let Layer::Streams(streams) = &mut self.layer {
            streams.ping();
            self.settle(now);
        }
    }

    /// Returns the reason, if any, why a pooled connection must not be used for another call (R3.5): it is closed, the
    /// peer sent GoAway, unsolicited bytes arrived, or its stream IDs are exhausted. In the last case the owner must
    /// drain it; in the others it closes itself once no call is in progress.
    pub(crate) fn unusable(&self) -> Option<&'static str> {
        let look = match &self.layer {
            Layer::Over => CheckResult::End,
            _ if self.peer_finished => CheckResult::End,
            Layer::Streams(streams) if !streams.has_ids() => return Some("ids_used"),
            Layer::Streams(streams) => CheckResult::Bytes(streams.liveness_state()),
            _ => CheckResult::Nothing,
        };
        liveness::verdict(look).err().map(liveness::DeadReason::text)
    }
}
