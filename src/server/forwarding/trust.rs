//! Decides whose note about a caller is believed, and refuses callers that the note or their certificate rules out.
//!
//! Parts of a note that prove themselves (a node's SecretID) or can only cause a refusal (the IDs of certificates) are
//! accepted from anyone. The address and the names are accepted only from servers and from trusted relays.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::api::auth::certificates::{Provenance, RelayHop, Role};
use crate::api::auth::node::is_of_nodes;
use crate::api::{Caller, Ctx, ProvenNode, ServerInfo};
use crate::base::id::ConnId;
use crate::base::network::names_no_other_host;
use crate::conn::report::Cause;
use crate::server::context::ServerContext;
use crate::server::usage::logged::RefusalKey;
use crate::wire::caller::CallerNote;

use super::Forwarding;

/// The error of a relay for a request that cannot take a note. The relay must not run the handler instead, as a server
/// does, because it would serve any caller without a token.
pub(super) const NOT_A_MAP: &str = "a relay cannot forward this request: its body must be a map";

/// Maximum number of characters kept of the name that a relay gives.
const RELAY_NAME_CHARS_MAX: usize = 128;

/// Returns whether the connection is from a server of the cluster, or from a relay that looks like one.
///
/// If certificate names are verified, the certificate decides. Otherwise the address must be a member's. Other programs
/// on a server's host share its address, and could name a false caller to the audit log. They count as local for
/// [`is_on_loopback`], and gain no other permission, since certificate names matter only where they are verified.
pub(in crate::server) fn is_cluster_server(caller: &Caller, ctx: &Ctx) -> bool {
    if ctx.server.verify_tls_names {
        return Role::of(caller, &ctx.server.region) == Role::Server;
    }
    let peer = caller.peer.ip().to_canonical();
    let others = ctx.servers.iter().filter(|server| server.id != ctx.server.id);
    let mut addresses = others.filter_map(|server| server.rpc_addr.parse::<SocketAddr>().ok());
    addresses.any(|address| address.ip().to_canonical() == peer)
}

/// Returns whether the connection is one that a load balancer or a relay with a PROXY header made for itself.
fn is_listed_proxy(caller: &Caller, ctx: &Ctx) -> bool {
    ctx.server.proxy_protocol_from.iter().any(|network| network.contains(caller.peer.ip()))
}

/// Returns whether the connection is from a relay that the configuration names, by certificate or by address.
fn is_trusted_relay(cx: &ServerContext<'_>, caller: &Caller) -> bool {
    cx.settings.certificates.trusts(caller) || (!cx.ctx.server.verify_tls_names && is_listed_proxy(caller, cx.ctx))
}

/// Returns whether the original caller of a request on this connection is on loopback.
///
/// Without ACLs that is the only permission to change a node without an agent, so a forwarder that vouches for it must
/// be a server, a trusted relay or a known agent. `is_linked` says that a server's link has the connection's address.
/// That finds the servers with a host name or behind NAT.
pub(in crate::server) fn is_on_loopback(cx: &ServerContext<'_>, own: &Caller, is_linked: bool, body: &[u8]) -> bool {
    // Nothing forwards calls to a relay.
    let Some(note) = CallerNote::find(body).filter(|_| !cx.settings.is_relay()) else { return own.is_on_loopback() };
    note.voucher.is_some_and(|secret| {
        own.is_on_loopback()
            || (is_linked && !cx.ctx.server.verify_tls_names)
            || is_cluster_server(own, cx.ctx)
            || is_trusted_relay(cx, own)
            || is_known_agent(cx, own, &secret)
    })
}

/// A node's secret alone proves nothing, because without ACLs and TLS any host can register a node.
fn is_known_agent(cx: &ServerContext<'_>, own: &Caller, secret: &str) -> bool {
    let is_listed = cx.settings.local_networks.iter().any(|network| network.contains(own.peer.ip()));
    (own.tls_names.is_some() || is_listed)
        && !secret.is_empty()
        && cx.current_state.load().node_by_secret(secret).is_some()
}

/// Counts a connection that has just been bound to a node as that node's own, if a trusted relay opened it. A relay
/// opens one for each of its nodes, and has applied its own limits to their real addresses.
pub(in crate::server) fn count_node_session(cx: &mut ServerContext<'_>, conn: ConnId) {
    let Some(caller) = cx.conns.caller_of(conn) else { return };
    // If the relay's PROXY header has named the node, the caller's address is no longer the listed one.
    let is_listed = is_listed_proxy(&caller, cx.ctx) || cx.conns.table.conn(conn).is_some_and(|c| c.is_from_relay);
    if is_cluster_server(&caller, cx.ctx) || is_trusted_relay(cx, &caller) || is_listed {
        cx.conns.count_by_node(cx.now, cx.outputs, conn);
    }
}

/// Returns the effective caller of a request: the connection's own, or the one that the note in `body` describes.
pub(in crate::server) fn effective_caller(cx: &ServerContext<'_>, own: Arc<Caller>, body: &[u8]) -> Arc<Caller> {
    // Nothing forwards calls to a relay, so a note there is the caller's own claim.
    if cx.settings.is_relay() {
        return own;
    }
    let Some(note) = CallerNote::find(body) else { return own };
    // A forwarder's connection is shared, so a node that has proven itself on it says nothing about this caller.
    let secret = Some(&note.info.node_secret_id).filter(|secret| !secret.is_empty());
    let proven_node = secret.and_then(|secret| {
        let id = Arc::clone(&cx.current_state.load().node_by_secret(secret)?.id);
        Some(ProvenNode { id, secret_id: secret.as_str().into(), abroad: None })
    });
    let certificates = Some(note.certificate_ids()).filter(|ids| !ids.is_empty()).map(Arc::from);
    let is_server = is_cluster_server(&own, cx.ctx);
    let peer = note.info.peer.parse().ok().filter(|_| is_server || is_trusted_relay(cx, &own));
    let Some(peer) = peer else {
        // A forwarder's word that its caller has no certificate can only cause a refusal.
        let lacks_certificate = cx.settings.certificates.requires_certificate && note.info.names.is_none();
        return Arc::new(Caller {
            tls_names: own.tls_names.clone().filter(|_| !lacks_certificate),
            proven_node,
            provenance: Provenance { certificates, relay: None, ..own.provenance },
            ..(*own).clone()
        });
    };
    let relay_peer = match note.relay_peer.parse() {
        Ok(relay_peer) if is_server => Some(seen_from_here(relay_peer, own.peer.ip())),
        _ => (!is_server || !note.relay.is_empty()).then_some(own.peer),
    };
    let name = note.relay.chars().take(RELAY_NAME_CHARS_MAX).collect();
    let relay = relay_peer.map(|peer| Arc::new(RelayHop { peer, name }));
    let names = note.info.names.map(|names| if is_server { names } else { capped(names, &own, cx.ctx) });
    Arc::new(Caller {
        peer: seen_from_here(peer, own.peer.ip()),
        tls_names: names.map(Arc::from),
        proven_node,
        provenance: Provenance { certificates, relay, ..own.provenance },
    })
}

/// Replaces a loopback address that a forwarder reports with the forwarder's own, so that the local callers of different
/// forwarders can be told apart.
fn seen_from_here(reported: SocketAddr, forwarder: IpAddr) -> SocketAddr {
    // The forwarder's own reads, as for DNS, have neither address nor port.
    let is_own = reported.port() == 0 && reported.ip().is_unspecified();
    if is_own || names_no_other_host(reported.ip(), forwarder) {
        SocketAddr::new(forwarder, reported.port())
    } else {
        reported
    }
}

/// Limits the names that a relay reports for a caller: it is never a server, and a node only if the relay could be one.
fn capped(names: Vec<String>, relay: &Caller, ctx: &Ctx) -> Vec<String> {
    let region = &ctx.server.region;
    let may_be_node = !ctx.server.verify_tls_names || Role::of(relay, region) >= Role::Node;
    let cap = |name: String| match Role::of_name(&name, region) {
        Role::User => Some(name),
        Role::Node | Role::Server => may_be_node.then(|| format!("client.{region}.nomad")),
    };
    names.into_iter().filter_map(cap).collect()
}

/// Returns the effective caller of a stream that arrived on `conn` with this argument.
pub(in crate::server) fn caller_of_stream(
    cx: &mut ServerContext<'_>,
    conn: ConnId,
    argument: &[u8],
) -> Option<Arc<Caller>> {
    let own = cx.conns.caller_of(conn)?;
    Some(effective_caller(cx, own, argument))
}

/// Returns whether a call that is reserved for nodes was forwarded for a caller without a node's certificate.
///
/// A relay that is not trusted lends its own certificate to its callers, and its settings may be laxer than this
/// server's. Its word about the caller's names can only cause a refusal.
pub(super) fn borrows_node_certificate(server: &ServerInfo, method: &str, body: &[u8]) -> bool {
    let is_node = |name: &String| Role::of_name(name, &server.region) >= Role::Node;
    server.verify_tls_names
        && is_of_nodes(method)
        && CallerNote::find(body).is_some_and(|note| !note.info.names.iter().flatten().any(is_node))
}

impl Forwarding {
    /// Returns whether the caller's certificate rules out a call or stream, and logs the reason if it does.
    pub(super) fn denies(&self, cx: &mut ServerContext<'_>, method: &str, caller: &Caller, is_rpc: bool) -> bool {
        let as_at_nomad_rpc = is_rpc && self.fronts_nomad();
        let refusal = cx.settings.certificates.refusal(method, caller, &cx.settings.region, as_at_nomad_rpc);
        refusal.inspect(|reason| log_refusal(cx, method, caller, reason)).is_some()
    }
}

/// Logs that a call is refused because of the caller's certificate.
pub(super) fn log_refusal(cx: &mut ServerContext<'_>, method: &str, caller: &Caller, reason: &str) {
    let fields = format_args!("remote_addr={} method={method:?} reason={reason:?}", caller.peer);
    cx.outputs.log_cause_once(cx.now, RefusalKey::new(caller.peer.ip(), Cause::Certificate, reason), fields);
}
