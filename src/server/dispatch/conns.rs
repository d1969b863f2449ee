//! Feeds socket events to the connections, and dispatches the events that the connections produce.
//!
//! The request path starts here. `on_received` passes bytes to a connection, and `on_event` hands each complete request
//! to `on_call` or `on_http` in `calls.rs`.

use std::net::SocketAddr;
use std::time::Duration;

use log::Level;

use crate::api;
use crate::base::id::{CallId, ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::conn::{Event, Protocol, table};
use crate::server::Server;
use crate::server::conns::{ConnOrigin, StreamUse, dials};
use crate::server::context::context;
use crate::server::enrolment::auto_encrypt;
use crate::server::enrolment::guard::close_revoked;
use crate::server::io::{Listener, Output};
use crate::server::streams::MoveReason;
use crate::server::tables::calls::Step;
use crate::server::usage::logged::RefusalKey;
use crate::wire::first_byte::FirstByte;
use crate::wire::patch::text_at;

use super::settle::Stage;

/// Time after its request within which a client that half-closes at once, as `nc -N` does, has done so.
const HALF_CLOSE_DELAY: Duration = Duration::from_millis(100);

pub(super) fn socket_output(output: table::Output) -> Output {
    match output {
        table::Output::Read { conn, on } => Output::Read { conn, on },
        table::Output::Flush(conn) => Output::Flush(conn),
        table::Output::Close { conn, linger } => Output::Close { conn, linger, abort: false },
    }
}

impl Server {
    pub(super) fn on_dialled(&mut self, now: Instant, ticket: u64, id: ConnId, peer: SocketAddr) {
        let Some(via) = self.dials.end(&mut self.outputs, ticket, None) else {
            return self.outputs.output(Output::Close { conn: id, linger: false, abort: false });
        };
        let Some(conn) = dials::open(now, &self.settings, &mut self.conns, &self.forwarding.servers, &via, peer) else {
            // This site has lost its key meanwhile.
            if let ConnOrigin::Pool(address) = &via {
                self.forwarding.outbound.on_dial_failed(now, address, "this site has no key");
            }
            return self.outputs.output(Output::Close { conn: id, linger: false, abort: false });
        };
        if let ConnOrigin::Raft(address) = &via {
            self.peers.machine.links.on_dialled(now, address, id);
        }
        self.conns.adopt(id, via.clone(), peer, conn);
        if let ConnOrigin::Node(node_id, to) = &via {
            self.with_node_sessions(now, |sessions, cx| sessions.on_dialled(cx, node_id, to, id));
        }
    }

    /// Links to every server behind a name, not only to the first that answers.
    pub(super) fn on_name_resolved(&mut self, now: Instant, ticket: u64, addresses: &[SocketAddr]) {
        if let Some(name) = self.dials.link_address(ticket) {
            self.peers.machine.links.on_resolved(now, name, addresses);
        }
    }

    pub(super) fn on_dial_failed(&mut self, now: Instant, ticket: u64, error: &str) {
        match self.dials.end(&mut self.outputs, ticket, Some(error)) {
            Some(ConnOrigin::Raft(address)) => self.peers.on_raft_dial_failed(context!(self, now), &address, error),
            Some(ConnOrigin::Pool(address)) => self.forwarding.outbound.on_dial_failed(now, &address, error),
            Some(ConnOrigin::Node(node_id, to)) => {
                self.with_node_sessions(now, |sessions, cx| sessions.on_dial_failed(cx, &node_id, &to, error))
            }
            Some(ConnOrigin::Accepted(_)) | None => {}
        }
    }

    /// Handles bytes from a connection.
    pub(super) fn on_received(&mut self, now: Instant, id: ConnId, bytes: &[u8]) {
        let mut is_within_frame = false;
        self.conns.with(now, id, |now, c| {
            c.handle_bytes(now, bytes);
            is_within_frame = c.is_within_raft_frame();
        });
        if is_within_frame {
            self.peers.on_raft_bytes(context!(self, now), id);
        }
    }

    /// Handles the peer closing its sending half (R1.97).
    ///
    /// A call in progress is still answered, since `nc -N` half-closes at once. A parked call or an endless reply would
    /// hold the connection for minutes, so in those cases the peer is assumed to be gone and the connection is closed.
    pub(super) fn on_eof(&mut self, now: Instant, id: ConnId) {
        self.conns.with(now, id, |now, c| c.handle_eof(now));
        self.stages.push_back(Stage::HalfClosed(id));
    }

    pub(super) fn close_if_endless(&mut self, now: Instant, id: ConnId) {
        let endless = match self.conns.busy(id, StreamId(0)) {
            Some(StreamUse::Call(call)) => self.calls.is_parked(call) || self.is_given_up(now, call),
            Some(StreamUse::Stream(key)) => self.streams.is_endless_reply(key),
            _ => false,
        };
        if endless {
            self.conns.with(now, id, |now, c| c.close(now));
        }
    }

    /// Returns whether a call may take long, at another server or in its filter, and did not arrive together with its EOF.
    fn is_given_up(&mut self, now: Instant, id: CallId) -> bool {
        self.calls.active(id).is_some_and(|active| {
            let has_filter = || text_at(&active.query.body, &["Filter"]).is_some_and(|filter| !filter.is_empty());
            let may_take_long = match active.step() {
                Step::Forwarded(_) | Step::Sharing { .. } => active.may_wait() || has_filter(),
                Step::Running { .. } => has_filter(),
                _ => false,
            };
            may_take_long && now.since(active.since) >= HALF_CLOSE_DELAY
        })
    }

    pub(super) fn on_failed(&mut self, now: Instant, conn: ConnId, error: &str) {
        self.conns.with(now, conn, |now, c| c.handle_failure(now, error));
        self.stages.push_back(Stage::Failed(conn));
    }

    pub(super) fn on_event(&mut self, now: Instant, id: ConnId, event: Event) {
        if self.conns.is_provisional(id) && !self.admit_provisional(now, id, &event) {
            return;
        }
        if self.settings.tls.agent.admits_clients
            && matches!(event, Event::Call(_) | Event::Streaming { .. })
            && !auto_encrypt::may_call(context!(self, now), id)
        {
            return;
        }
        if let Event::Protocol(protocol) = event {
            self.note_peer(now, id, protocol);
        }
        match event {
            Event::Protocol(Protocol::Rpc(FirstByte::Raft)) if self.relay.is_some() => {
                let Some(peer) = self.conns.caller_of(id).map(|caller| caller.peer) else { return };
                let text = format_args!("refused a raft link: remote_addr={peer}; cluster.join must not name a relay");
                self.outputs.log_once(now, RefusalKey::new(peer.ip(), Cause::RaftName, ""), Level::Warn, text);
                self.conns.with(now, id, |now, conn| conn.close(now));
            }
            Event::Protocol(Protocol::Rpc(FirstByte::Raft)) => {
                self.outputs.metrics.count(Id::RpcRaftHandoff);
                self.peers.on_raft_accepted(context!(self, now), id);
            }
            Event::Protocol(Protocol::Rpc(FirstByte::Streaming)) => {
                self.conns.admit_streaming(now, &mut self.outputs, id);
            }
            Event::Protocol(_) => {}
            Event::Proxied(client) => self.conns.on_proxied(now, &mut self.outputs, id, client),
            Event::Secured(certificate) => {
                self.conns.on_secured(now, &mut self.outputs, id, certificate.as_deref());
                close_revoked(context!(self, now), self.enrolled.as_mut(), &[id]);
            }
            Event::Introduced(client) => auto_encrypt::on_introduced(context!(self, now), id, *client),
            Event::Call(call) => match self.conns.represented_node(id) {
                None => self.on_call(now, id, call),
                Some(node_id) => self.on_call_for_node(now, id, node_id, call),
            },
            Event::Site(peer) => self.forwarding.on_site_conn(context!(self, now), id, peer),
            Event::Streaming { .. } if self.conns.is_of_site(id) => _ = self.conns.with(now, id, |now, c| c.close(now)),
            Event::Streaming { stream, method } => {
                let method = match &mut self.relay {
                    Some(relay) => relay.node_methods.streaming(&method, self.conns.represented_node(id).is_some()),
                    None => api::streaming_method(&method),
                };
                self.with_streams(now, |streams, cx| streams.on_streaming(cx, id, stream, method))
            }
            Event::Argument { stream, body, base } => {
                self.with_streams(now, |streams, cx| streams.on_argument(cx, id, stream, body, base));
            }
            Event::Bytes { stream, bytes } => {
                self.with_streams(now, |streams, cx| streams.on_bytes(cx, id, stream, bytes))
            }
            Event::Finished(stream) => self.with_streams(now, |streams, cx| streams.on_finished(cx, id, stream)),
            Event::Gone(stream) => {
                if let Some(busy) = self.conns.take_busy(id, stream) {
                    self.abandon_stream_use(now, id, stream, busy);
                }
            }
            Event::Writable(stream) => self.with_streams(now, |streams, cx| streams.on_writable(cx, id, stream)),
            Event::Answer { stream, result } => {
                self.forwarding.outbound.on_answer(now, id, stream, result);
            }
            Event::Acked { stream, error } => {
                self.with_streams(now, |streams, cx| streams.on_acked(cx, id, stream, &error))
            }
            Event::Http(request) => self.on_http(now, id, request, false),
            Event::HttpHead(head) => self.on_http(now, id, head, true),
            Event::Demand(demand) => self.on_demand(now, id, demand),
            Event::Report(report) => self.conns.report(now, &mut self.outputs, id, &report),
            Event::Raft(frame) => self.peers.on_raft_frame(context!(self, now), id, *frame),
            Event::Ready => match self.conns.via(id) {
                Some(ConnOrigin::Raft(address)) => self.peers.on_raft_ready(context!(self, now), id, &address),
                Some(ConnOrigin::Pool(address)) => {
                    if let Some(relay) = &mut self.relay {
                        relay.agent.on_connected(now, &address);
                    }
                    self.forwarding.outbound.on_ready(now, &mut self.conns.table, id, &address)
                }
                Some(ConnOrigin::Node(node_id, _)) => {
                    self.with_node_sessions(now, |sessions, cx| sessions.on_ready(cx, &node_id, id))
                }
                Some(ConnOrigin::Accepted(_)) | None => {}
            },
            Event::Lost { stream, written } => self.forwarding.outbound.on_lost(now, id, stream, written),
            Event::GoesAway => match self.conns.via(id) {
                Some(ConnOrigin::Pool(address)) => {
                    self.forwarding.outbound.on_going_away(now, id, &address);
                    self.with_streams(now, |streams, cx| streams.move_off(cx, id, MoveReason::Voluntary));
                }
                // Calls in flight to the node finish on this connection; later ones take another route.
                Some(ConnOrigin::Node(node_id, _)) => {
                    self.with_node_sessions(now, |sessions, cx| sessions.on_ended(cx, &node_id, id))
                }
                _ => {}
            },
            Event::Closed => self.on_closed(now, id, true),
            Event::Settled => {
                if let Some((client, bytes)) = self.conns.on_settled(now, &mut self.outputs, id) {
                    self.count_buffers(now, id, client, bytes);
                }
            }
        }
    }

    /// Cleans up after a connection has ended. `open` is true if its socket has yet to be closed.
    pub(super) fn on_closed(&mut self, now: Instant, id: ConnId, open: bool) {
        let Some((conn, info)) = self.conns.remove(id) else { return };
        self.budget.forget_buffers(id);
        self.forwarding.on_site_conn_closed(id);
        for (stream, busy) in info.busy.iter() {
            self.abandon_stream_use(now, id, stream, busy);
        }
        let pooled = if let ConnOrigin::Pool(address) = &info.via { Some(address) } else { None };
        if pooled.is_some() && conn.is_refused_as_revoked {
            self.on_relay_refused();
        }
        self.forwarding.outbound.on_closed(now, id, pooled);
        match &info.via {
            ConnOrigin::Raft(address) => self.peers.on_raft_closed(context!(self, now), id, Some(address)),
            ConnOrigin::Accepted(Listener::Rpc) if conn.protocol() == Protocol::Rpc(FirstByte::Raft) => {
                self.peers.on_raft_closed(context!(self, now), id, None);
            }
            ConnOrigin::Node(node_id, _) => {
                self.with_node_sessions(now, |sessions, cx| sessions.on_ended(cx, node_id, id))
            }
            ConnOrigin::Accepted(_) | ConnOrigin::Pool(_) => {}
        }
        if let Some(node_id) = &info.node {
            self.with_node_sessions(now, |sessions, cx| sessions.node_left(cx, node_id));
        }
        if open {
            self.conns.table.part(id, conn);
        }
    }

    fn abandon_stream_use(&mut self, now: Instant, id: ConnId, stream: StreamId, busy: StreamUse) {
        match busy {
            StreamUse::Call(call) => self.abandon(now, call),
            StreamUse::Stream(key) => self.with_streams(now, |streams, cx| streams.on_gone(cx, key, id, stream)),
        }
    }

    /// Returns the bytes that are waiting to be written to a connection.
    pub fn to_send(&self, id: ConnId) -> &[u8] {
        self.dns.streams.to_send(id).unwrap_or_else(|| self.conns.table.to_send(id))
    }

    /// Records that the socket accepted the first `bytes` bytes of [`Server::to_send`].
    pub fn sent(&mut self, now: Instant, id: ConnId, bytes: usize) {
        if self.dns.streams.has(id) {
            return self.dns.streams.sent(context!(self, now), id, bytes);
        }
        self.conns.table.sent(now, id, bytes);
        self.settle(now);
    }
}
