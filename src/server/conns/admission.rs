//! Admits connections within the per-client limits.
//!
//! A connection is first counted by its source address, then by the client's address once a load balancer has sent it,
//! and by certificate name and address once TLS has verified a certificate. A relay's connection for a node is counted
//! by that node once it has proven whose it is.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::http::{HttpInfo, is_health_check};
use crate::api::{Caller, Provenance};
use crate::base::id::ConnId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::Conn;
use crate::conn::report::Cause;
use crate::conn::tls::PeerCertificate;
use crate::conn::tls::introduction::Introduction;
use crate::server::conns::http_cache::bare_reply;
use crate::server::conns::limits::{ClientKey, ConnCounts, OverLimitConns};
use crate::server::io::{Listener, Settings};
use crate::server::outputs::Outputs;
use crate::wire::http::HttpRequest;

use super::ConnInfo;
use super::ConnOrigin;
use super::Connections;

/// The answer to a connection over a limit, in the words of Nomad's agents.
const TOO_MANY_TEXT: &str = "Your IP is issuing too many concurrent connections, please rate limit your calls";

/// The option that limits the connections of a listener.
const fn option_of(listener: Listener) -> &'static str {
    match listener {
        Listener::Rpc | Listener::Local => "limits.rpc_max_conns_per_client",
        Listener::Http => "limits.http_max_conns_per_client",
        Listener::Consul | Listener::ConsulHttps | Listener::Dns => "limits.consul_max_conns_per_client",
    }
}

/// Returns the response to a connection over a limit, if its listener sends one.
fn too_many(listener: Listener) -> Option<Vec<u8>> {
    match listener {
        Listener::Rpc | Listener::Local | Listener::Dns => None,
        Listener::Http => Some(bare_reply(429, TOO_MANY_TEXT)),
        // Patroni retries a 500, and demotes its primary after a 429.
        Listener::Consul | Listener::ConsulHttps => Some(bare_reply(500, TOO_MANY_TEXT)),
    }
}

impl Connections {
    fn counts(&mut self, listener: Listener) -> &mut ConnCounts {
        match listener {
            Listener::Rpc | Listener::Local => &mut self.rpc_counts,
            Listener::Http => &mut self.http_counts,
            Listener::Consul | Listener::ConsulHttps | Listener::Dns => &mut self.consul_counts,
        }
    }

    /// Returns the listener's connections beyond the limit. Only listeners that speak HTTP keep any.
    fn over_limit(&mut self, listener: Listener) -> Option<&mut OverLimitConns> {
        match listener {
            Listener::Rpc | Listener::Local | Listener::Dns => None,
            Listener::Http => Some(&mut self.http_over_limit),
            Listener::Consul | Listener::ConsulHttps => Some(&mut self.consul_over_limit),
        }
    }

    fn count_accepted(outputs: &mut Outputs, listener: Listener) {
        outputs.metrics.count(match listener {
            Listener::Rpc | Listener::Local => Id::RpcAcceptConn,
            Listener::Http | Listener::Consul | Listener::ConsulHttps => Id::HttpAcceptConn,
            Listener::Dns => return,
        });
    }

    /// Counts a connection to the DNS port, which is not in the table. Returns `false` if its client is at the limit.
    pub(in crate::server) fn admit_dns(&mut self, now: Instant, outputs: &mut Outputs, peer: SocketAddr) -> bool {
        let place = ClientKey::Address(peer.ip());
        let is_admitted = self.counts(Listener::Dns).enter(&place);
        if !is_admitted {
            self.report_rejected(now, outputs, Listener::Dns, peer, &place);
        }
        is_admitted
    }

    pub(in crate::server) fn release_dns(&mut self, peer: SocketAddr) {
        self.counts(Listener::Dns).leave(&ClientKey::Address(peer.ip()), false);
    }

    /// Admits a new connection, or refuses it if its client is at the limit.
    pub(in crate::server) fn accept(
        &mut self,
        now: Instant,
        settings: &Settings,
        outputs: &mut Outputs,
        (id, listener, peer): (ConnId, Listener, SocketAddr),
    ) {
        if listener == Listener::Local {
            // The socket file's mode controls access, and all local clients share one address.
            let mut conn = Conn::accept_any(now, self.limits());
            if self.is_draining {
                conn.drain(now);
            }
            Connections::count_accepted(outputs, listener);
            return self.table.insert(
                id,
                conn.budgeted(self.answer_bytes_max),
                ConnInfo::new(ConnOrigin::Accepted(listener), peer, None),
            );
        }
        // A reload may have removed the certificate, while the socket stays until a restart.
        if listener == Listener::ConsulHttps && settings.consul_security.tls.is_none() {
            return self.table.refuse(id, None);
        }
        if settings.shuts(listener) {
            return self.table.refuse(id, None);
        }
        let proxied = settings.proxy_protocol_from.iter().any(|network| network.contains(peer.ip()));
        let mut place = if proxied { ClientKey::Unnamed(peer.ip()) } else { ClientKey::Address(peer.ip()) };
        if !self.counts(listener).enter(&place) && !self.admit_over_limit(now, outputs, id, listener, &mut place) {
            self.report_rejected(now, outputs, listener, peer, &place);
            return self.table.refuse(id, too_many(listener));
        }
        let limits = self.limits();
        let is_http = listener == Listener::Http || listener.is_consul();
        let security = match listener {
            Listener::ConsulHttps => &settings.consul_security,
            _ if is_http => &settings.http_security,
            _ => &settings.rpc_security,
        };
        let mut conn = match (proxied, is_http) {
            (true, _) => Conn::accept_proxied(now, limits, security, is_http),
            (false, true) => Conn::accept_http(now, limits, security),
            (false, false) => Conn::accept_rpc(now, limits, security),
        };
        if let Some(tls) = self.site_tls.as_ref().filter(|_| !is_http) {
            conn.admit_sites(Arc::clone(tls));
        }
        if !proxied {
            Connections::count_accepted(outputs, listener);
        }
        if self.is_draining {
            conn.drain(now);
        }
        let is_in_local_network = listener.is_consul()
            && !proxied
            && (settings.is_open || settings.local_networks.iter().any(|network| network.contains(peer.ip())));
        let info = ConnInfo { is_in_local_network, ..ConnInfo::new(ConnOrigin::Accepted(listener), peer, Some(place)) };
        self.table.insert(id, conn.budgeted(self.answer_bytes_max), info);
    }

    /// Whether `consul.local_networks` applies to a connection.
    pub(in crate::server) fn is_in_local_network(&self, id: ConnId) -> bool {
        self.table.own(id).is_some_and(|info| info.is_in_local_network)
    }

    /// Handles a load balancer's PROXY header. From here on the connection is attributed to the client that it names.
    pub(in crate::server) fn on_proxied(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        id: ConnId,
        client: Option<SocketAddr>,
    ) {
        let Some(info) = self.info_mut(id) else { return };
        let ConnOrigin::Accepted(listener) = info.via else { return };
        let peer = client.unwrap_or(info.peer);
        info.peer = peer;
        info.caller = Arc::new(Caller { peer, ..(*info.caller).clone() });
        if self.count_under(now, outputs, id, listener, ClientKey::Address(peer.ip())) {
            Connections::count_accepted(outputs, listener);
            self.with(now, id, |now, c| c.admit(now));
        }
    }

    /// Handles a completed TLS handshake. A client with a certificate is counted by name and address, so that it does
    /// not share a limit with others behind the same address.
    pub(in crate::server) fn on_secured(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        id: ConnId,
        certificate: Option<&PeerCertificate>,
    ) {
        let names = self.table.conn(id).and_then(Conn::peer_names);
        let Some(info) = self.info_mut(id) else { return };
        // The names that Consul's CA has signed grant no role here.
        let certificate = certificate.filter(|_| info.via != ConnOrigin::Accepted(Listener::ConsulHttps));
        let tls_names = certificate.and(names);
        let provenance = Provenance { certificates: certificate.map(PeerCertificate::ids), ..Provenance::default() };
        info.caller = Arc::new(Caller { tls_names, provenance, ..(*info.caller).clone() });
        let name = certificate.and_then(|certificate| certificate.counted_name.clone());
        if let (ConnOrigin::Accepted(listener), Some(name)) = (&info.via, name) {
            let (listener, place) = (*listener, ClientKey::Certificate(info.peer.ip(), name));
            self.count_under(now, outputs, id, listener, place);
        }
    }

    /// Gives these names to the connection of a client that has shown a token in place of a certificate.
    pub(in crate::server) fn set_introduced(
        &mut self,
        id: ConnId,
        names: Arc<[String]>,
        shown: (Introduction, Instant),
    ) {
        let Some(info) = self.info_mut(id) else { return };
        info.caller = Arc::new(Caller { tls_names: Some(names), ..(*info.caller).clone() });
        info.introduced = Some(Box::new(shown));
    }

    /// Returns what such a client has shown, and the time of its next check.
    pub(in crate::server) fn introduced(&mut self, id: ConnId) -> Option<&mut (Introduction, Instant)> {
        self.info_mut(id)?.introduced.as_deref_mut()
    }

    /// Counts a connection under the node that it is bound to, instead of its address.
    pub(in crate::server) fn count_by_node(&mut self, now: Instant, outputs: &mut Outputs, id: ConnId) {
        let Some(info) = self.info_mut(id) else { return };
        if let (ConnOrigin::Accepted(Listener::Rpc), Some(node_id)) = (&info.via, &info.node)
            && !matches!(info.client_key, Some(ClientKey::Node(_)))
        {
            let place = ClientKey::Node(Arc::clone(node_id));
            self.count_under(now, outputs, id, Listener::Rpc, place);
        }
    }

    /// Counts a connection under another key. If that key is at its limit, rejects the connection and returns `false`,
    /// unless it can stay until its request arrives.
    fn count_under(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        id: ConnId,
        listener: Listener,
        mut place: ClientKey,
    ) -> bool {
        if !self.counts(listener).enter(&place) {
            if self.is_over_limit(id) {
                return true;
            }
            if !self.admit_over_limit(now, outputs, id, listener, &mut place) {
                self.turn_away(now, outputs, id, listener, &place);
                return false;
            }
        }
        let old = self.info_mut(id).and_then(|info| info.client_key.replace(place));
        if let Some(old) = old {
            self.release_count(id, listener, &old, false);
            self.unread.forget(&old, id);
        }
        true
    }

    fn turn_away(&mut self, now: Instant, outputs: &mut Outputs, id: ConnId, listener: Listener, place: &ClientKey) {
        let Some(peer) = self.info_mut(id).map(|info| info.peer) else { return };
        self.report_rejected(now, outputs, listener, peer, place);
        self.with(now, id, |now, c| match too_many(listener) {
            None => c.close(now),
            Some(reply) => c.turn_away(now, &reply),
        });
    }

    /// Keeps an HTTP connection beyond its client's limit until its request arrives. That may be a health check, and a
    /// client understands a refusal only as the reply to a request. If necessary, evicts the client's oldest idle
    /// connection of that kind.
    fn admit_over_limit(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        id: ConnId,
        listener: Listener,
        place: &mut ClientKey,
    ) -> bool {
        let (ClientKey::Address(address) | ClientKey::Certificate(address, _)) = *place else { return false };
        let Some(over_limit) = self.over_limit(listener) else { return false };
        if !over_limit.enter(address, id) {
            let waiting = over_limit.of(address).to_vec();
            let Some(silent) = waiting.into_iter().find(|other| !self.is_busy(*other)) else { return false };
            self.turn_away(now, outputs, silent, listener, place);
            self.release_count(silent, listener, &ClientKey::Crowded(address), false);
            if !self.over_limit(listener).is_some_and(|over_limit| over_limit.enter(address, id)) {
                return false;
            }
        }
        *place = ClientKey::Crowded(address);
        true
    }

    fn is_over_limit(&mut self, id: ConnId) -> bool {
        self.info_mut(id).is_some_and(|info| matches!(info.client_key, Some(ClientKey::Crowded(_))))
    }

    /// Returns whether to serve an HTTP request.
    ///
    /// On an over-limit connection, the request is served if the client is within its limit again or if it is a health
    /// check at the HTTP port. Otherwise the connection is rejected.
    pub(in crate::server) fn admit_request(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        id: ConnId,
        request: &HttpRequest,
    ) -> bool {
        if !self.is_over_limit(id) {
            return true;
        }
        let Some((conn, info)) = self.table.get(id) else { return false };
        let ConnOrigin::Accepted(listener) = info.via else { return false };
        let (address, certificate) = (info.peer.ip(), conn.certificate());
        let place = match certificate.and_then(|certificate| certificate.counted_name.clone()) {
            Some(name) => ClientKey::Certificate(address, name),
            None => ClientKey::Address(address),
        };
        if self.counts(listener).enter(&place) {
            self.release_count(id, listener, &ClientKey::Crowded(address), false);
            if let Some(info) = self.info_mut(id) {
                info.client_key = Some(place);
            }
            self.unread.forget(&ClientKey::Crowded(address), id);
            return true;
        }
        if listener == Listener::Http && is_health_check(request) {
            return true;
        }
        self.turn_away(now, outputs, id, listener, &place);
        false
    }

    /// Replaces the details of the previous request's connection with those of this one.
    pub(in crate::server) fn fill_http_info(&mut self, id: ConnId, http: &mut HttpInfo) {
        let found = self.table.get(id);
        let info = found.as_ref().map(|(_, info)| info);
        http.is_consul = info.is_some_and(|info| matches!(info.via, ConnOrigin::Accepted(it) if it.is_consul()));
        http.is_local_with_tls = info.is_some_and(|info| {
            info.via == ConnOrigin::Accepted(Listener::ConsulHttps)
                && (info.is_in_local_network || info.peer.ip().to_canonical().is_loopback())
        });
        http.is_loopback_with_tls =
            http.is_local_with_tls && info.is_some_and(|info| info.peer.ip().to_canonical().is_loopback());
        // With TLS, the certificate already tells a browser which server it has reached.
        let plain = found.filter(|(conn, _)| !conn.is_tls());
        (http.is_loopback, http.is_in_local_network) = plain.map_or((false, false), |(_, info)| {
            (info.peer.ip().to_canonical().is_loopback(), info.is_in_local_network)
        });
    }

    fn release_count(&mut self, id: ConnId, listener: Listener, place: &ClientKey, streaming: bool) {
        match (place, self.over_limit(listener)) {
            (ClientKey::Crowded(address), Some(over_limit)) => over_limit.leave(*address, id),
            _ => self.counts(listener).leave(place, streaming),
        }
    }

    /// Releases the counts of a connection that has ended.
    pub(in crate::server) fn release_counts(&mut self, id: ConnId, info: &ConnInfo) {
        if let (ConnOrigin::Accepted(listener), Some(place)) = (&info.via, &info.client_key) {
            self.release_count(id, *listener, place, info.counted_as_streaming);
            if info.has_unread {
                self.unread.forget(place, id);
            }
        }
    }

    /// Counts a streaming connection against the lower streaming limit, or closes it if that limit is reached.
    pub(in crate::server) fn admit_streaming(&mut self, now: Instant, outputs: &mut Outputs, id: ConnId) {
        let Some((_, info)) = self.table.get(id) else { return };
        info.counted_as_streaming = info.client_key.as_ref().is_some_and(|key| self.rpc_counts.enter_streaming(key));
        let (Some(place), false) = (info.client_key.clone(), info.counted_as_streaming) else {
            self.with(now, id, |now, c| c.admit(now));
            return;
        };
        let peer = info.peer;
        let limit = self.rpc_counts.streaming_limit_of(&place).unwrap_or_default();
        let (cause, option, key) = (Cause::StreamingCrowded, option_of(Listener::Rpc), place.to_string());
        let fields = format_args!(" stream_limit={limit} option={option} key={key:?}");
        outputs.refuse_client(now, peer, cause, &key, fields);
        self.with(now, id, |now, c| c.close(now));
    }

    /// Logs and counts a rejected connection, naming the limit and the client.
    fn report_rejected(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        listener: Listener,
        peer: SocketAddr,
        place: &ClientKey,
    ) {
        let (cause, rejected) = match listener {
            Listener::Rpc | Listener::Local => (Cause::RpcCrowded, Id::RpcRejectConn),
            Listener::Http | Listener::Consul | Listener::ConsulHttps | Listener::Dns => {
                (Cause::HttpCrowded, Id::HttpRejectConn)
            }
        };
        outputs.metrics.count(rejected);
        let (limit, key) = (self.counts(listener).limit_of(place), place.to_string());
        let option = match place {
            ClientKey::Unnamed(_) => String::new(),
            ClientKey::Address(_) | ClientKey::Certificate(..) | ClientKey::Crowded(_) | ClientKey::Node(_) => {
                format!(" option={}", option_of(listener))
            }
        };
        let fields = format!(" limit={limit}{option} key={key:?}");
        outputs.refuse_client(now, peer, cause, &fields, format_args!("{fields}"));
    }
}
