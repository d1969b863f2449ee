//! Passes a caller's identity along with a forwarded call, and decides how much of it the receiving server trusts.
//!
//! A call must be authorized alike wherever it arrives, so the server that serves it needs the caller as the first
//! server saw it. A node's SecretID proves itself and is accepted from anyone. The rest is accepted only from the
//! cluster's servers and relays.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::auth::node::is_of_nodes;
use crate::api::outcome::Effect;
use crate::api::{Caller, Ctx, ProvenNode};
use crate::base::id::ConnId;
use crate::forward::patch::{Patch, patched, text_at};
use crate::server::context::ServerContext;
use crate::server::io::Settings;
use crate::server::tables::calls::ActiveCall;
use crate::server::tables::parked::Query;
use crate::state::State;
use crate::wire::body::node_call::{NodeServerInfo, NodeUpdateResponse};
use crate::wire::body::query::{CallerInfo, route_fields};
use crate::wire::msgpack::Msg;

/// Returns whether the connection is from a server of the cluster or a relay, which are trusted to name other callers.
///
/// If certificate names are verified, the certificate decides. Otherwise the address must be a member's, or be listed
/// among the load balancers. Other programs on a server's host share its address, and could name a false caller to the
/// audit log. They gain no permission by that, since permissions depend on certificate names only where those are
/// verified.
fn is_trusted_forwarder(caller: &Caller, ctx: &Ctx) -> bool {
    let is_of_a_relay = || ctx.server.proxies.iter().any(|network| network.contains(caller.peer.ip()));
    is_cluster_server(caller, ctx) || (!ctx.server.verify_tls_names && is_of_a_relay())
}

/// Returns whether the connection is from a server of the cluster.
pub(in crate::server) fn is_cluster_server(caller: &Caller, ctx: &Ctx) -> bool {
    if ctx.server.verify_tls_names {
        let name = format!("server.{}.nomad", ctx.server.region);
        return caller.tls_names.iter().flat_map(|names| names.iter()).any(|other| *other == name);
    }
    let peer = caller.peer.ip().to_canonical();
    let others = ctx.servers.iter().filter(|server| server.id != ctx.server.id);
    let mut addresses = others.filter_map(|server| server.rpc_addr.parse::<SocketAddr>().ok());
    addresses.any(|address| address.ip().to_canonical() == peer)
}

/// Builds the note that identifies a caller to another server, with the node's secret if the call is a node's own.
pub(super) fn note_of(caller: &Caller, node: Option<&ProvenNode>) -> CallerInfo {
    CallerInfo {
        peer: caller.peer.to_string(),
        names: caller.tls_names.as_ref().map(|names| names.to_vec()),
        node_secret_id: node.map_or_else(String::new, |node| node.secret_id.to_string()),
        resumes: false,
    }
}

/// Returns the node that a call acts for: the connection's proven node, if the method is one that nodes call for
/// themselves and no other host has taken over its ID.
///
/// Returns `None` for a call to any region but the node's own, so that its secret is not disclosed there.
pub(super) fn node_of<'q>(query: &'q Query, region: &str, own_region: &str, state: &State) -> Option<&'q ProvenNode> {
    let proven = query.caller.proven_node.as_ref().filter(|_| is_of_nodes(query.method.name));
    proven.filter(|node| match &node.abroad {
        Some(abroad) => **abroad == *region,
        None => own_region == region && state.node(&node.id).is_none_or(|now| node.is(now)),
    })
}

/// Returns the token to add to a node's own call that has none, as with agents of the 1.1 series.
///
/// The token is the node's SecretID, which servers understand even if they do not know [`CallerInfo`].
pub(super) fn token_for<'q>(query: &Query, node: &'q ProvenNode) -> Option<&'q str> {
    let body = &query.body;
    let names_it = match query.method.name {
        // The registration itself contains the secret.
        "Node.Register" => false,
        "Node.GetClientAllocs" | "Node.UpdateStatus" => text_at(body, &["NodeID"]) == Some(&*node.id),
        _ => true,
    };
    let shows = text_at(body, &["AuthToken"]).is_some_and(|token| !token.is_empty());
    (names_it && !shows).then_some(&*node.secret_id)
}

/// Returns the effective caller of a request: the connection's own, or the one in a trusted forwarder's note. A valid
/// node secret in the note is accepted from anyone.
pub(in crate::server) fn effective_caller(
    own: Arc<Caller>,
    note: Option<&CallerInfo>,
    state: &State,
    ctx: &Ctx,
) -> Arc<Caller> {
    let Some(note) = note else { return own };
    let node = Some(&note.node_secret_id).filter(|secret| !secret.is_empty());
    let node = node.and_then(|secret| state.node_by_secret(secret)).map(|node| ProvenNode::of(node));
    match note.peer.parse::<SocketAddr>() {
        Ok(peer) if is_trusted_forwarder(&own, ctx) => {
            let tls_names = note.names.as_ref().map(|names| names.as_slice().into());
            Arc::new(Caller { peer, tls_names, proven_node: node })
        }
        _ if node.is_some() => Arc::new(Caller { proven_node: node, ..(*own).clone() }),
        _ => own,
    }
}

/// Returns the effects that can be applied to a call's connection before the reply arrives.
///
/// A node's blocking query waits long at the leader, but its secret shows at once whose connection it is.
pub(super) fn early_effects(active: &ActiveCall, own_region: &str, state: &State) -> Vec<Effect> {
    let (query, fields) = (&active.query, &active.fields);
    if query.method.name != "Node.GetClientAllocs" || fields.region != own_region || fields.forwarded {
        return Vec::new();
    }
    let Some(node) = text_at(&query.body, &["NodeID"]).and_then(|id| state.node(id)) else { return Vec::new() };
    let shown = |name: &str| text_at(&query.body, &[name]).is_some_and(|secret| secret == &*node.secret_id);
    if node.secret_id.is_empty() || !(shown("SecretID") || shown("AuthToken")) {
        return Vec::new();
    }
    vec![Effect::ProveNode(ProvenNode::of(node)), Effect::BindNode(node.id.clone())]
}

/// Returns the effects that another server's successful reply implies for the call's connection: it is proven to be the
/// node's, and is bound to the node. A node of another region is never bound.
pub(super) fn effects_of(active: &ActiveCall, own_region: &str, state: &State) -> Vec<Effect> {
    if active.fields.forwarded {
        return Vec::new();
    }
    let (body, region) = (&active.query.body, &active.fields.region);
    let abroad = (*region != own_region).then(|| Arc::from(region.as_str()));
    let text = |path: &[&str]| text_at(body, path).map(Arc::<str>::from);
    let (id, proven) = match active.query.method.name {
        // A registration is accepted only with the node's own secret.
        "Node.Register" => {
            let Some((id, secret_id)) = text(&["Node", "ID"]).zip(text(&["Node", "SecretID"])) else {
                return Vec::new();
            };
            let proven = ProvenNode { id: Arc::clone(&id), secret_id, abroad: abroad.clone() };
            (id, Some(proven))
        }
        // A heartbeat is accepted only from a caller that has proven to be the node.
        "Node.UpdateStatus" if abroad.is_none() => {
            let Some(id) = text(&["NodeID"]) else { return Vec::new() };
            let proven = state.node(&id).map(|node| ProvenNode::of(node));
            let proven = proven.or_else(|| super::node_proof::by_heartbeat(&active.query, &id));
            (id, proven)
        }
        // Only the node gets a reply, so the secret that it showed is valid. A relay has no state to check it against.
        "Node.GetClientAllocs" if abroad.is_none() => {
            let shown = ["SecretID", "AuthToken"].iter().filter_map(|name| text(&[name])).find(|one| !one.is_empty());
            let Some((id, secret_id)) = text(&["NodeID"]).zip(shown) else { return Vec::new() };
            let proven = ProvenNode { id: Arc::clone(&id), secret_id, abroad: None };
            (id, Some(proven))
        }
        _ => return Vec::new(),
    };
    let bind = abroad.is_none().then_some(Effect::BindNode(id));
    proven.map(Effect::ProveNode).into_iter().chain(bind).collect()
}

/// Returns the effective caller of a stream that arrived on `conn` with this argument.
pub(in crate::server) fn caller_of_stream(
    cx: &mut ServerContext<'_>,
    conn: ConnId,
    argument: &[u8],
) -> Option<Arc<Caller>> {
    let own = cx.conns.caller_of(conn)?;
    let note = route_fields(argument, 0).ok().and_then(|fields| fields.caller);
    Some(effective_caller(own, note.as_deref(), &cx.current_state.load(), cx.ctx))
}

/// Rewrites a server's reply for a client of this relay. Agents connect to the servers that a reply lists, so the list
/// is replaced with the relay's own address.
pub(super) fn for_client(settings: &Settings, method: &str, body: Box<[u8]>) -> Box<[u8]> {
    if !settings.is_relay() || !matches!(method, "Node.Register" | "Node.UpdateStatus") {
        return body;
    }
    let servers = NodeUpdateResponse::from_bytes(&body).ok().and_then(|told| told.servers);
    let Some(first) = servers.and_then(|servers| servers.into_iter().next()) else { return body };
    let itself = NodeServerInfo { rpc_advertise_addr: settings.advertise_rpc.clone(), ..first };
    let patch = Patch { servers: Some(&[itself]), ..Patch::default() };
    patched(&body, &patch).map_or(body, Vec::into_boxed_slice)
}

#[cfg(test)]
mod tests {
    use super::super::tests::rig_with;
    use super::*;
    use crate::server::tests::rig::settings;

    fn caller(peer: &str, name: &str) -> Caller {
        let tls_names = (!name.is_empty()).then(|| Arc::from([name.to_owned()]));
        Caller { peer: peer.parse().unwrap(), tls_names, proven_node: None }
    }

    #[test]
    fn servers_alone_are_believed_in_what_they_say_of_callers() {
        let note = note_of(&caller("192.0.2.7:4000", "cli.global.nomad"), None);
        for (verify_tls_names, peer, name, believed) in [
            (false, "10.0.0.2:999", "", true),
            (false, "[::ffff:10.0.0.3]:999", "", true),
            (false, "10.0.0.9:4647", "", false),
            // From its own address nobody passes anything on.
            (false, "10.0.0.1:999", "", false),
            (true, "10.0.0.9:999", "server.global.nomad", true),
            (true, "10.0.0.2:999", "", false),
            (true, "10.0.0.2:999", "client.global.nomad", false),
            (true, "10.0.0.2:999", "server.west.nomad", false),
        ] {
            let mut settings = settings();
            settings.verify_tls_names = verify_tls_names;
            let rig = rig_with(settings);
            let told = effective_caller(Arc::new(caller(peer, name)), Some(&note), &rig.root.load(), &rig.server.ctx);
            let expected = if believed { caller("192.0.2.7:4000", "cli.global.nomad") } else { caller(peer, name) };
            assert_eq!(*told, expected, "{peer} {name}");
        }
    }
}
