//! The server's view of its connections: each one's peer and identity, the calls on its streams, and the limit that it
//! counts towards. `admission` decides which connections are accepted.

mod admission;
mod backpressure;
mod busy;
pub(super) mod capacity;
pub(super) mod dials;
pub(super) mod http_cache;
pub(crate) mod limits;
pub(crate) mod nodes;
pub(super) mod rechecks;
mod registrations;
#[cfg(test)]
mod tests;
pub(super) mod unread;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use log::Level;

use crate::api::{Caller, ProvenNode};
use crate::api::{memory, portions};
use crate::base::id::{CallId, ConnId, StreamId};
use crate::base::metric::{Id, Metrics};
use crate::base::slab::Key;
use crate::base::time::{Instant, WallTime};
use crate::conn::report::{Cause, Report};
use crate::conn::table::Table;
use crate::conn::tls::introduction::Introduction;
use crate::conn::{Conn, Limits, Protocol};
use crate::forward::servers::site_server;
use crate::wire::body::operator::{ConnectionStub, ConnectionsResponse};
use crate::wire::first_byte::FirstByte;
use crate::wire::http::HttpRequest;

use self::busy::BusyStreams;
use self::capacity::Capacity;
use self::limits::{ClientKey, ConnCounts, OverLimitConns};
use self::nodes::NodeConns;
use self::unread::Unread;
use super::io::{Listener, Settings};
use super::outputs::Outputs;

/// The call or streaming call that occupies a stream, and must be notified when the stream ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamUse {
    /// A call in progress.
    Call(CallId),
    /// A streaming call, on either its own stream or the one that it is bridged to.
    Stream(Key),
}

/// The way in which a connection was established.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConnOrigin {
    /// Accepted on this listener.
    Accepted(Listener),
    /// Dialled to this address, for Raft.
    Raft(Arc<str>),
    /// Dialled to this address, for forwarded calls and streams.
    Pool(Arc<str>),
    /// Dialled by a relay on behalf of a node: the node's ID and the server's address.
    Node(Arc<str>, Arc<str>),
}

/// The server's own data about a connection.
pub(super) struct ConnInfo {
    pub(super) via: ConnOrigin,
    peer: SocketAddr,
    caller: Arc<Caller>,
    /// The peer's user ID, if it is root or this process's user on the Unix socket.
    owner_uid: Option<u32>,
    /// Whether the peer has come to the Consul port from `consul.local_networks`, and not through a balancer.
    is_in_local_network: bool,
    /// The introduction of a client without a certificate, and the time from which that must be checked again.
    introduced: Option<Box<(Introduction, Instant)>>,
    pub(super) node: Option<Arc<str>>,
    pub(super) busy: BusyStreams,
    /// The key that the connection is counted under; `None` for dialled and local connections.
    client_key: Option<ClientKey>,
    counted_as_streaming: bool,
    /// Whether the connection has come while its part of the [`Capacity`] was full, and has yet to get a place.
    is_provisional: bool,
    /// Bytes that streaming calls have queued, in addition to those in the connection's own buffers.
    stream_bytes: usize,
    /// Whether the connection counts towards its client's limit of unread bytes.
    has_unread: bool,
    /// Whether the connection's buffers count towards the memory budget.
    has_buffers: bool,
    /// The current HTTP request, if requests are being logged.
    logged_request: Option<Box<LoggedRequest>>,
}

/// The details of an HTTP request that its log line needs.
pub(super) struct LoggedRequest {
    since: Instant,
    method: Box<str>,
    path: Box<str>,
}

impl ConnInfo {
    fn new(via: ConnOrigin, peer: SocketAddr, place: Option<ClientKey>) -> ConnInfo {
        ConnInfo {
            via,
            peer,
            caller: Arc::new(Caller::at(peer)),
            owner_uid: None,
            is_in_local_network: false,
            introduced: None,
            node: None,
            busy: BusyStreams::default(),
            client_key: place,
            counted_as_streaming: false,
            is_provisional: false,
            stream_bytes: 0,
            has_unread: false,
            has_buffers: false,
            logged_request: None,
        }
    }

    /// Returns whether any stream is occupied. This server's own outbound calls do not count.
    pub(super) fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Returns the number of bytes that wait for the client to read them.
    fn unread_bytes(&self, conn: &Conn) -> usize {
        conn.unread().0.saturating_add(self.stream_bytes)
    }

    fn carries_raft(&self, conn: &Conn) -> bool {
        matches!(self.via, ConnOrigin::Raft(_)) || conn.protocol() == Protocol::Rpc(FirstByte::Raft)
    }
}

/// Maximum number of connections in a listing.
const LISTED_MAX: usize = 10_000;

/// All connections of a server, with their per-client limits.
pub(super) struct Connections {
    pub(super) table: Table<ConnInfo>,
    /// Index of the connections that lead to each node.
    pub(super) nodes: NodeConns,
    /// Whether the server is shutting down, so that new connections are drained at once.
    pub(super) is_draining: bool,
    pub(super) capacity: Capacity,
    /// The TLS settings for other sites, once this one has a key.
    pub(super) site_tls: Option<Arc<crate::conn::site::SiteTls>>,
    limits: Arc<Limits>,
    /// Maximum size of another server's answer. Receiving one while another is sent takes nearly five times that.
    answer_bytes_max: usize,
    rpc_counts: ConnCounts,
    http_counts: ConnCounts,
    consul_counts: ConnCounts,
    http_over_limit: OverLimitConns,
    consul_over_limit: OverLimitConns,
    unread: Unread,
    /// Bytes that all connections together may buffer outside the memory budget.
    pub(super) uncounted_bytes: usize,
}

impl Connections {
    pub(super) fn new(settings: &Settings) -> Connections {
        let counts = |limit| ConnCounts::for_role(limit, settings.is_relay());
        Connections {
            table: Table::default(),
            nodes: NodeConns::default(),
            is_draining: false,
            site_tls: None,
            capacity: Capacity::new(settings.memory_bytes),
            limits: Arc::new(settings.conn.clone()),
            answer_bytes_max: memory::answer_bytes_max(settings.memory_bytes, 0),
            rpc_counts: counts(settings.rpc_max_conns_per_client),
            http_counts: counts(settings.http_max_conns_per_client),
            consul_counts: counts(settings.consul_max_conns_per_client),
            http_over_limit: OverLimitConns::default(),
            consul_over_limit: OverLimitConns::default(),
            unread: Unread::default(),
            uncounted_bytes: portions::FIRST_BYTES.of(settings.memory_bytes, 0),
        }
    }

    /// Returns the limits that apply to each connection.
    pub(super) fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.limits)
    }

    /// Sets the number of connections that a client may have to each listener; 0 for no limit.
    pub(super) fn set_limits(&mut self, settings: &Settings) {
        self.rpc_counts.set_limit(settings.rpc_max_conns_per_client);
        self.http_counts.set_limit(settings.http_max_conns_per_client);
        self.consul_counts.set_limit(settings.consul_max_conns_per_client);
    }

    /// Adds a connection that this server dialled.
    pub(super) fn adopt(&mut self, id: ConnId, via: ConnOrigin, peer: SocketAddr, mut conn: Conn) {
        conn.is_peer = matches!(&via, ConnOrigin::Raft(to) | ConnOrigin::Pool(to) if site_server(to).is_none());
        self.table.insert(id, conn.budgeted(self.answer_bytes_max), ConnInfo::new(via, peer, None));
    }

    /// Frees a stream that has ended, and returns its occupant.
    pub(super) fn take_busy(&mut self, id: ConnId, stream: StreamId) -> Option<StreamUse> {
        self.info_mut(id)?.busy.take(stream)
    }

    /// Makes every HTTP connection close after its current request.
    pub(super) fn drain_http(&mut self, now: Instant) {
        for id in self.conn_ids() {
            self.with(now, id, |now, c| {
                if c.protocol() == Protocol::Http {
                    c.drain(now);
                }
            });
        }
    }

    /// Drains all connections except Raft links, which the remaining calls may need until the process exits.
    pub(super) fn drain(&mut self, now: Instant) {
        for id in self.conn_ids() {
            if self.table.get(id).is_some_and(|(conn, info)| !info.carries_raft(conn)) {
                self.with(now, id, |now, c| c.drain(now));
            }
        }
    }

    fn info_mut(&mut self, id: ConnId) -> Option<&mut ConnInfo> {
        self.table.get(id).map(|(_, info)| info)
    }

    /// Returns the number of accepted connections that do not carry Raft. Dialled connections are left out, as they
    /// only serve the accepted ones.
    pub(super) fn accepted(&self) -> usize {
        let is_of_others =
            |info: &ConnInfo, conn: &Conn| matches!(info.via, ConnOrigin::Accepted(_)) && !info.carries_raft(conn);
        self.table.iter().filter(|(_, conn, info)| is_of_others(info, conn)).count()
    }

    /// All open connections.
    pub(super) fn conn_ids(&self) -> Vec<ConnId> {
        self.table.iter().map(|(id, ..)| id).collect()
    }

    /// Runs `work` on a connection, whose events are handled later. Returns `None` if the connection is gone.
    pub(super) fn with<R>(
        &mut self,
        now: Instant,
        id: ConnId,
        work: impl FnOnce(Instant, &mut Conn) -> R,
    ) -> Option<R> {
        self.table.work(id, |conn| work(now, conn))
    }

    /// Returns whether the peer has closed its sending half.
    pub(super) fn has_peer_finished(&self, id: ConnId) -> bool {
        self.table.conn(id).is_some_and(Conn::peer_finished)
    }

    /// Removes a connection that has ended, and releases its count and its node binding.
    pub(super) fn remove(&mut self, id: ConnId) -> Option<(Conn, ConnInfo)> {
        self.end_provisional(id);
        let (conn, info) = self.table.remove(id)?;
        self.release_counts(id, &info);
        if let Some(node) = &info.node {
            self.nodes.unbind(node, id);
        }
        Some((conn, info))
    }

    // Activity on connections.

    /// Returns whether any stream of a connection is occupied.
    pub(super) fn is_busy(&mut self, id: ConnId) -> bool {
        self.info_mut(id).is_some_and(|info| info.is_busy())
    }

    pub(super) fn via(&mut self, id: ConnId) -> Option<ConnOrigin> {
        self.info_mut(id).map(|info| info.via.clone())
    }

    /// Returns a connection's remote address as text, for log lines.
    pub(super) fn peer_of(&self, id: ConnId) -> String {
        self.table.own(id).map(|info| info.peer.to_string()).unwrap_or_default()
    }

    /// Returns the server address of a pooled connection, or an empty string for any other connection.
    pub(super) fn server_of(&self, id: ConnId) -> Arc<str> {
        match self.table.own(id).map(|info| &info.via) {
            Some(ConnOrigin::Pool(address)) => Arc::clone(address),
            _ => "".into(),
        }
    }

    /// Returns the ID of the node on whose behalf this relay dialled a connection.
    pub(super) fn represented_node(&mut self, id: ConnId) -> Option<Arc<str>> {
        match &self.info_mut(id)?.via {
            ConnOrigin::Node(node_id, _) => Some(Arc::clone(node_id)),
            _ => None,
        }
    }

    /// Returns the remote address of a node's newest connection.
    pub(super) fn client_of_node(&mut self, node_id: &str) -> Option<SocketAddr> {
        let (conn, _) = self.nodes.of(node_id).next()?;
        self.info_mut(conn).map(|info| info.peer)
    }

    /// Returns the pooled connections whose address matches `is_meant`.
    pub(super) fn pooled(&self, is_meant: impl Fn(&str) -> bool) -> Vec<ConnId> {
        let leads_there = |info: &ConnInfo| matches!(&info.via, ConnOrigin::Pool(address) if is_meant(address));
        self.table.iter().filter(|(.., info)| leads_there(info)).map(|(id, ..)| id).collect()
    }

    /// Returns the time at which bytes last arrived on a pooled connection to `address`.
    pub(super) fn received_at(&self, address: &str) -> Instant {
        let leads_there = |info: &ConnInfo| matches!(&info.via, ConnOrigin::Pool(other) if **other == *address);
        let conns = self.table.iter().filter(|(.., info)| leads_there(info));
        conns.map(|(_, conn, _)| conn.received_at).max().unwrap_or_default()
    }

    pub(super) fn busy(&mut self, id: ConnId, stream: StreamId) -> Option<StreamUse> {
        self.info_mut(id)?.busy.get(stream)
    }

    pub(super) fn set_busy(&mut self, id: ConnId, stream: StreamId, busy: Option<StreamUse>) {
        if let Some(info) = self.info_mut(id) {
            match busy {
                Some(busy) => info.busy.insert(stream, busy),
                None => _ = info.busy.take(stream),
            }
        }
    }

    // Caller identity.

    pub(super) fn caller_of(&mut self, id: ConnId) -> Option<Arc<Caller>> {
        self.info_mut(id).map(|info| info.caller.clone())
    }

    /// Returns the peer's user ID, if it is root or this process's user on the Unix socket.
    pub(super) fn owner_uid(&self, id: ConnId) -> Option<u32> {
        self.table.own(id)?.owner_uid
    }

    pub(super) fn set_owner_uid(&mut self, id: ConnId, uid: u32) {
        if let Some(info) = self.info_mut(id) {
            info.owner_uid = Some(uid);
        }
    }

    /// Marks the caller on another site's connection as verified by TLS. The name proves no role.
    pub(super) fn name_as_site(&mut self, id: ConnId) {
        if let Some(info) = self.info_mut(id) {
            let tls_names = Some(Arc::from(["another site".to_owned()]));
            info.caller = Arc::new(Caller { tls_names, ..(*info.caller).clone() });
        }
    }

    /// Whether a connection is another site's.
    pub(super) fn is_of_site(&self, id: ConnId) -> bool {
        self.table.conn(id).is_some_and(Conn::is_from_site)
    }

    pub(super) fn prove_node(&mut self, id: ConnId, node: ProvenNode) {
        if let Some(info) = self.info_mut(id)
            && info.caller.proven_node.as_ref() != Some(&node)
        {
            info.caller = Arc::new(Caller { proven_node: Some(node), ..(*info.caller).clone() });
        }
    }

    /// Registers a connection as a route to a node. A connection stays bound to its first node.
    pub(super) fn bind_node(&mut self, id: ConnId, node_id: &Arc<str>, wall: WallTime) {
        let Some((conn, info)) = self.table.get(id) else { return };
        if info.node.get_or_insert_with(|| node_id.clone()) == node_id && conn.can_open() {
            self.nodes.bind(node_id, id, wall);
        }
    }

    /// Stops using a connection as a route to a node.
    pub(super) fn unbind_node(&mut self, id: ConnId, node_id: &str) {
        if let Some(info) = self.info_mut(id) {
            info.node = None;
        }
        self.nodes.unbind(node_id, id);
    }

    /// Applies new TLS settings. Connections whose certificate is no longer accepted close at once (R8.13). With
    /// `tls_changed`, all others finish their current work and then close (R1.13).
    pub(super) fn recheck(
        &mut self,
        now: Instant,
        wall: WallTime,
        settings: &Settings,
        outputs: &mut Outputs,
        tls_changed: bool,
    ) {
        for id in self.conn_ids() {
            let Some((conn, info)) = self.table.get(id) else { continue };
            let certificate = conn.certificate().cloned();
            let (peer, via) = (info.peer, info.via.clone());
            let security = match via {
                ConnOrigin::Accepted(Listener::Http | Listener::Consul) => &settings.http_security,
                ConnOrigin::Accepted(Listener::ConsulHttps) => &settings.consul_security,
                _ => &settings.rpc_security,
            };
            let revoked = match (&certificate, &security.tls) {
                (Some(certificate), Some(tls)) if tls_changed => tls.refuses(certificate, wall),
                // Closing the link of an expired peer could cost the quorum, at a reload that only rotates a log.
                (Some(certificate), Some(tls)) => tls.refuses_unless_expired(certificate, wall),
                _ => None,
            };
            if let Some(reason) = revoked {
                let text = format!(
                    "closing a connection, its certificate is no longer accepted: remote_addr={peer} error={reason:?}"
                );
                outputs.log(Level::Warn, text);
                self.with(now, id, |now, c| c.close(now));
            } else if tls_changed {
                self.with(now, id, |now, c| c.drain(now));
            }
        }
    }

    // Logging and reporting.

    /// Records the start of an HTTP request, for its log line.
    pub(super) fn note_request(&mut self, now: Instant, id: ConnId, request: &HttpRequest) {
        // The query string is left out, as it may contain secrets.
        let logged =
            LoggedRequest { since: now, method: request.method.as_str().into(), path: request.path.as_str().into() };
        if let Some(info) = self.info_mut(id) {
            info.logged_request = Some(Box::new(logged));
        }
    }

    /// Returns the log line for an HTTP request that has been answered, if its start was recorded.
    pub(super) fn answered_request(&mut self, now: Instant, id: ConnId, status: u16) -> Option<String> {
        let info = self.info_mut(id)?;
        let logged = info.logged_request.take()?;
        let LoggedRequest { since, method, path } = *logged;
        let (peer, took) = (info.peer, now.since(since));
        Some(format!(
            "http: request complete: method={method} path={path} remote_addr={peer} status={status} duration={took:?}"
        ))
    }

    /// Logs and counts a problem that a connection reported.
    pub(super) fn report(&mut self, now: Instant, outputs: &mut Outputs, id: ConnId, report: &Report) {
        match report.cause {
            Cause::Rpc => outputs.metrics.count(Id::RpcRequestError),
            Cause::StreamingRpc => outputs.metrics.count(Id::StreamingRequestError),
            Cause::Proxy => outputs.metrics.count(Id::ProxyReject),
            _ => {}
        }
        let Some(info) = self.info_mut(id) else { return };
        let (peer, space) = (info.peer, if report.fields.is_empty() { "" } else { " " });
        let fields = format_args!("{space}{}{}", report.fields, report.remark());
        match (report.cause, &info.via) {
            (Cause::Disconnected, _) if !outputs.log_enabled(Level::Debug) => {}
            (cause, ConnOrigin::Accepted(_))
                if !matches!(cause, Cause::Disconnected | Cause::RaftLink | Cause::Stray) =>
            {
                outputs.refuse_client(now, peer, cause, &report.fields, fields)
            }
            (cause, _) => outputs.log_cause(now, cause, format_args!("remote_addr={peer}{fields}")),
        }
    }

    /// Lists the open connections (R1.3).
    pub(super) fn list_conns(&self) -> ConnectionsResponse {
        let connections = self.table.iter().take(LISTED_MAX).map(|(_, conn, info)| ConnectionStub {
            peer: info.peer.to_string(),
            protocol: protocol_name(conn.protocol()).to_owned(),
            tls: conn.is_tls(),
            certificate_names: info.caller.tls_names.as_deref().unwrap_or_default().to_vec(),
            node_id: info.node.as_deref().unwrap_or_default().to_owned(),
            streams: conn.streams() as u64,
            calls: info.busy.iter().filter(|(_, busy)| matches!(busy, StreamUse::Call(_))).count() as u64,
        });
        ConnectionsResponse { connections: connections.collect(), total: self.table.len() as u64 }
    }

    /// Computes the connection and stream gauges.
    pub(super) fn count(&self, metrics: &mut Metrics) {
        let mut by_protocol: BTreeMap<&'static str, u64> = BTreeMap::new();
        let mut streams = 0;
        for (_, conn, _) in self.table.iter() {
            streams += match conn.protocol() {
                Protocol::Rpc(FirstByte::MultiplexV1 | FirstByte::MultiplexV2) => conn.streams(),
                _ => 0,
            };
            *by_protocol.entry(protocol_name(conn.protocol())).or_default() += 1;
        }
        metrics.clear_labelled(Id::Connections);
        for (name, count) in by_protocol {
            metrics.set_labelled(Id::Connections, name, count as f64);
        }
        metrics.set(Id::ConnectionsMax, self.capacity.limit_of(capacity::Rank::Client) as f64);
        metrics.set(Id::Streams, streams as f64);
    }
}

/// The name of a protocol as metrics have it.
fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Unknown => "unknown",
        Protocol::Http => "http",
        Protocol::Rpc(FirstByte::Rpc) => "rpc",
        Protocol::Rpc(FirstByte::Raft) => "raft",
        Protocol::Rpc(FirstByte::MultiplexV1) => "multiplex_v1",
        Protocol::Rpc(FirstByte::MultiplexV2) => "multiplex_v2",
        Protocol::Rpc(FirstByte::Streaming) => "streaming",
        Protocol::Rpc(FirstByte::Tls) => "tls",
    }
}
