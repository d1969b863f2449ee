//! Admits connections within the cap of the process (`conns/capacity.rs`), and gives them turns.

use std::net::SocketAddr;

use crate::api::http::is_health_check;
use crate::api::methods::Row;
use crate::base::health::Condition;
use crate::base::id::ConnId;
use crate::base::metric::Id;
use crate::base::network::is_localhost;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::conn::{Answer, Event, Protocol};
use crate::server::Server;
use crate::server::conns::ConnOrigin;
use crate::server::conns::capacity::Rank;
use crate::server::conns::http_cache::bare_reply;
use crate::server::context::context;
use crate::server::forwarding::is_cluster_server;
use crate::server::io::Listener;
use crate::wire::class::{Class, ErrorKind, with_status};
use crate::wire::first_byte::FirstByte;

use super::settle::Stage;

impl Server {
    pub(super) fn connection_count(&self) -> usize {
        self.conns.table.len() + self.dns.streams.count()
    }

    pub(in crate::server) fn is_at_cap(&self) -> bool {
        self.connection_count() >= self.conns.capacity.limit_of(Rank::Client)
    }

    /// Returns the number of connections that are not provisional.
    fn regular_count(&self) -> usize {
        self.connection_count() - self.conns.capacity.provisional()
    }

    pub(super) fn capacity_condition(&self) -> Option<Condition> {
        self.conns.capacity.condition(self.regular_count())
    }

    /// Whether a connection from `peer` fits beside `count` others.
    fn has_room_for_conn(&self, count: usize, listener: Listener, peer: SocketAddr) -> bool {
        let is_server = || {
            let advertised = self.ctx.servers.iter().filter_map(|it| it.rpc_addr.parse::<SocketAddr>().ok());
            // A server that advertises a host name is known by the link to it.
            let links = self.peers.machine.links.usable().into_iter();
            let linked = links.filter_map(|conn| self.conns.peer_of(conn).parse::<SocketAddr>().ok());
            listener == Listener::Rpc
                && advertised.chain(linked).any(|it| it.ip().to_canonical() == peer.ip().to_canonical())
        };
        let fits = |rank| count < self.conns.capacity.limit_of(rank);
        fits(Rank::Client)
            || (fits(Rank::Host) && (listener == Listener::Local || is_localhost(peer.ip())))
            || (fits(Rank::Server) && is_server())
    }

    pub(super) fn on_accepted(&mut self, now: Instant, conn: ConnId, listener: Listener, peer: SocketAddr) {
        let count = self.connection_count();
        let has_room = self.has_room_for_conn(count, listener, peer);
        if listener != Listener::Dns {
            self.conns.accept(now, &self.settings, &mut self.outputs, (conn, listener, peer));
            if !has_room {
                self.conns.add_provisional(now, conn, count + 1, &self.peers.inbound_links());
            }
        // Nothing displaces the connections of DNS, so they get only half of the room.
        } else if self.dns.streams.count() < self.conns.capacity.limit_of(Rank::Client) / 2
            && (has_room || self.conns.close_idle(now))
        {
            self.dns.streams.accept(context!(self, now), conn, peer);
        } else {
            self.report_no_room(now, peer);
            self.conns.table.refuse(conn, None);
        }
    }

    /// Decides on an event of a provisional connection. Returns `false` if it is a request that has been refused.
    pub(super) fn admit_provisional(&mut self, now: Instant, conn: ConnId, event: &Event) -> bool {
        let is_probe = match event {
            Event::Call(call) => Row::of(&call.method).probe,
            Event::Http(request) => is_health_check(request) || request.path == "/v1/metrics",
            Event::HttpHead(_) | Event::Demand(_) | Event::Streaming { .. } => false,
            _ => return true,
        };
        let (Some(ConnOrigin::Accepted(listener)), Some(caller)) = (self.conns.via(conn), self.conns.caller_of(conn))
        else {
            return true;
        };
        if self.has_room_for_conn(self.regular_count(), listener, caller.peer)
            || (!is_probe && self.conns.close_idle(now))
        {
            self.conns.end_provisional(conn);
            return true;
        }
        if !is_probe {
            let text = self.report_no_room(now, caller.peer);
            let reply = bare_reply(self.conns.status_at(conn, 503), &text);
            self.conns.with(now, conn, |now, c| match event {
                Event::Call(call) => {
                    let text = with_status(503, text);
                    let answer = Answer::Coded(&text, Class::NotSent, ErrorKind::Overloaded);
                    c.reply(now, call.stream, call.seq, &call.method, answer);
                    c.turn_away(now, &[]);
                }
                Event::Streaming { stream, .. } => {
                    c.streaming_ack(now, *stream, &with_status(503, text));
                    c.turn_away(now, &[]);
                }
                Event::Demand(_) => c.close_with_status(now, &reply, &with_status(503, text)),
                _ => c.turn_away(now, &reply),
            });
        }
        is_probe
    }

    /// Logs and counts a connection for which there is no room. Returns its error.
    fn report_no_room(&mut self, now: Instant, peer: SocketAddr) -> String {
        let text = self.conns.capacity.refusal();
        self.outputs.metrics.count(Id::BudgetRefused);
        self.outputs.refuse_client(now, peer, Cause::OverBudget, "", format_args!(" error={text:?}"));
        text
    }

    /// Notes whether a connection is another server's, once its protocol is known.
    pub(super) fn note_peer(&mut self, now: Instant, conn: ConnId, protocol: Protocol) {
        let is_peer = match protocol {
            Protocol::Rpc(FirstByte::Raft) => true,
            Protocol::Rpc(FirstByte::MultiplexV2) => {
                self.conns.caller_of(conn).is_some_and(|caller| is_cluster_server(&caller, &self.ctx))
            }
            _ => return,
        };
        self.conns.with(now, conn, |_, c| c.is_peer |= is_peer);
    }

    /// Gives a turn to a connection with deferred requests, and to one with deferred questions of DNS.
    pub(super) fn resume_deferred(&mut self, now: Instant, is_same: bool) {
        self.conns.table.resume(is_same);
        if self.dns.streams.has_deferred()
            && let Some((conn, messages)) = self.dns.streams.resume(context!(self, now))
        {
            self.stages.extend(messages.into_iter().map(|message| Stage::DnsMessage(conn, message)));
        }
    }
}
