//! Feeds socket events to the connections, and dispatches the events that the connections produce.
//!
//! The request path starts here. `drive` passes received bytes to a connection, and `on_event` hands each complete
//! request to `on_call` or `on_http` in `calls.rs`.

use std::net::SocketAddr;

use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::{Conn, Event, Protocol, table};
use crate::server::Server;
use crate::server::conns::dials;
use crate::server::conns::{Busy, Via};
use crate::server::context::reach;
use crate::server::io::{Listener, Output};
use crate::wire::first_byte::FirstByte;

impl Server {
    pub(super) fn on_dialled(&mut self, now: Instant, ticket: u64, id: ConnId, peer: SocketAddr) {
        let Some(via) = self.dials.end(&mut self.voice, ticket, None) else {
            return self.voice.output(Output::Close { conn: id, linger: false, abort: false });
        };
        let Some(conn) = dials::open(now, &self.settings, &mut self.conns, &self.forwarding.servers, &via, peer) else {
            return;
        };
        match &via {
            Via::Raft(address) => self.peers.machine.links.on_dialled(now, address, id),
            Via::Node(node_id, _) => self.stand_ins.is_dialled(node_id, id),
            Via::Pool(_) | Via::Accepted(_) => {}
        }
        self.conns.adopt(id, via, peer, conn);
        self.settle(now, id);
    }

    pub(super) fn on_dial_failed(&mut self, now: Instant, ticket: u64, error: &str) {
        match self.dials.end(&mut self.voice, ticket, Some(error)) {
            Some(Via::Raft(address)) => self.with_peers(now, |peers, r| peers.on_raft_dial_failed(r, &address, error)),
            Some(Via::Pool(address)) => self.call_out(now, |calls, _| calls.on_dial_failed(now, &address, error)),
            Some(Via::Node(node_id, _)) => self.stand_ins.on_failed(now, &node_id, None),
            Some(Via::Accepted(_)) | None => {}
        }
    }

    /// Runs `work` on a connection, then handles the events that it produced.
    pub(super) fn drive(&mut self, now: Instant, id: ConnId, work: impl FnOnce(Instant, &mut Conn)) {
        if self.conns.with(now, id, work).is_some() {
            self.settle(now, id);
        }
    }

    /// Handles the peer closing its sending half (R1.97).
    ///
    /// A call in progress is still answered, since `nc -N` half-closes at once. A parked call or an endless reply would
    /// hold the connection for minutes, so in those cases the peer is assumed to be gone and the connection is closed.
    pub(super) fn on_eof(&mut self, now: Instant, id: ConnId) {
        self.drive(now, id, |now, c| c.handle_eof(now));
        let endless = match self.conns.busy(id, StreamId(0)) {
            Some(Busy::Call(call)) => self.calls.is_parked(call),
            Some(Busy::Source(key)) => self.sources.is_endless_reply(key),
            _ => false,
        };
        if endless {
            self.drive(now, id, |now, c| c.close(now));
        }
    }

    pub(super) fn on_failed(&mut self, now: Instant, conn: ConnId, error: &str) {
        self.conns.with(now, conn, |now, c| c.handle_failure(now, error));
        self.settle_all(now);
        self.on_closed(now, conn, false);
        self.conns.table.forget(conn);
    }

    /// Handles the pending events of all connections, and queues their socket operations.
    pub(super) fn settle_all(&mut self, now: Instant) {
        while let Some((id, event)) = self.conns.table.poll_event() {
            self.on_event(now, id, event);
        }
        self.see_to_sockets();
    }

    /// Handles the pending events of one connection, for callers that need them handled before they continue.
    pub(super) fn settle(&mut self, now: Instant, id: ConnId) {
        while let Some(event) = self.conns.table.poll_event_of(id) {
            self.on_event(now, id, event);
        }
        self.see_to_sockets();
    }

    fn see_to_sockets(&mut self) {
        while let Some(output) = self.conns.table.poll_output() {
            self.voice.output(match output {
                table::Output::Read { conn, on } => Output::Read { conn, on },
                table::Output::Flush(conn) => Output::Flush(conn),
                table::Output::Close { conn, linger } => Output::Close { conn, linger, abort: false },
            });
        }
    }

    fn on_event(&mut self, now: Instant, id: ConnId, event: Event) {
        match event {
            Event::Protocol(Protocol::Rpc(FirstByte::Raft)) => {
                self.voice.metrics.count(Id::RpcRaftHandoff);
                self.with_peers(now, |peers, r| peers.on_raft_accepted(r, id));
            }
            Event::Protocol(Protocol::Rpc(FirstByte::Streaming)) => {
                self.conns.admit_streaming(now, &mut self.voice, id);
            }
            Event::Protocol(_) => {}
            Event::Proxied(client) => self.conns.on_proxied(now, &mut self.voice, id, client),
            Event::Secured(certificate) => self.conns.on_secured(now, &mut self.voice, id, certificate.as_deref()),
            Event::Call(call) => match self.conns.stands_for(id) {
                None => self.on_call(now, id, call),
                Some(node_id) => self.on_call_for_node(now, id, node_id, call),
            },
            Event::Streaming { stream, method } => {
                self.streams(now, |sources, h| sources.on_streaming(h, id, stream, &method))
            }
            Event::Argument { stream, body, base } => {
                self.streams(now, |sources, h| sources.on_argument(h, id, stream, body, base));
            }
            Event::Bytes { stream, bytes } => self.streams(now, |sources, h| sources.on_bytes(h, id, stream, bytes)),
            Event::Finished(stream) => self.streams(now, |sources, h| sources.on_finished(h, id, stream)),
            Event::Gone(stream) => {
                if let Some(busy) = self.conns.take_busy(id, stream) {
                    self.end_busy(now, id, stream, busy);
                }
            }
            Event::Writable(stream) => self.streams(now, |sources, h| sources.on_writable(h, id, stream)),
            Event::Answer { stream, result } => {
                self.call_out(now, |calls, _| calls.on_answer(now, id, stream, result));
            }
            Event::Acked { stream, error } => self.streams(now, |sources, h| sources.on_acked(h, id, stream, &error)),
            Event::Http(request) => self.on_http(now, id, request),
            Event::Report(report) => self.conns.report(now, &mut self.voice, id, &report),
            Event::Raft(frame) => self.with_peers(now, |peers, r| peers.on_raft_frame(r, id, *frame)),
            Event::Ready => match self.conns.via(id) {
                Some(Via::Raft(address)) => self.with_peers(now, |peers, r| peers.on_raft_ready(r, id, &address)),
                Some(Via::Pool(address)) => self.call_out(now, |calls, conns| calls.on_ready(now, conns, id, &address)),
                Some(Via::Node(node_id, _)) => {
                    self.stand_ins.on_ready(reach!(self, now), &mut self.forwarding.outbound, id, &node_id);
                    self.follow_outbound(now);
                }
                Some(Via::Accepted(_)) | None => {}
            },
            Event::Lost { stream, written } => self.call_out(now, |calls, _| calls.on_lost(now, id, stream, written)),
            Event::GoesAway => match self.conns.via(id) {
                Some(Via::Pool(address)) => {
                    self.call_out(now, |calls, _| calls.on_going_away(now, id, &address));
                    self.streams(now, |sources, h| sources.leave_server(h, id));
                }
                // Calls in flight to the node finish on this connection; later ones take another route.
                Some(Via::Node(..)) => drop(self.conns.with(now, id, |now, c| c.drain(now))),
                _ => {}
            },
            Event::Closed => self.on_closed(now, id, true),
            Event::Settled => {
                if let Some(late) = self.conns.on_settled(now, &mut self.voice, &self.calls, id) {
                    self.route_call(now, late);
                }
            }
        }
    }

    /// Cleans up after a connection has ended. `open` is true if its socket has yet to be closed.
    fn on_closed(&mut self, now: Instant, id: ConnId, open: bool) {
        let Some((conn, facts)) = self.conns.remove(id) else { return };
        for (stream, busy) in &facts.busy {
            self.end_busy(now, id, *stream, *busy);
        }
        let pooled = if let Via::Pool(address) = &facts.via { Some(address) } else { None };
        self.call_out(now, |calls, _| calls.on_closed(now, id, pooled));
        match &facts.via {
            Via::Raft(address) => self.with_peers(now, |peers, r| peers.on_raft_closed(r, id, Some(address))),
            Via::Accepted(Listener::Rpc) if conn.protocol() == Protocol::Rpc(FirstByte::Raft) => {
                self.with_peers(now, |peers, r| peers.on_raft_closed(r, id, None));
            }
            Via::Node(node_id, _) => self.stand_ins.on_failed(now, node_id, Some(id)),
            Via::Accepted(_) | Via::Pool(_) => {}
        }
        if let Some(node_id) = &facts.node {
            self.stand_ins.node_left(reach!(self, now), node_id);
        }
        if open {
            self.conns.table.part(id, conn);
        }
    }

    fn end_busy(&mut self, now: Instant, id: ConnId, stream: StreamId, busy: Busy) {
        match busy {
            Busy::Call(call) => self.abandon(now, call),
            Busy::Source(key) => self.streams(now, |sources, h| sources.on_gone(h, key, id, stream)),
        }
    }

    /// Returns the bytes that are waiting to be written to a connection.
    pub fn to_send(&self, id: ConnId) -> &[u8] {
        self.conns.table.to_send(id)
    }

    /// Records that the socket accepted the first `bytes` bytes of [`Server::to_send`].
    pub fn sent(&mut self, now: Instant, id: ConnId, bytes: usize) {
        self.conns.table.sent(now, id, bytes);
        self.settle_all(now);
        self.end_when_drained(now);
    }
}
