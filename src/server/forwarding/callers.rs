//! Whose call it is that goes to another server: what that server is told, and what is believed of it there.
//!
//! A call gets the same verdict wherever it is asked, so whoever serves it has to know its caller as whoever was asked
//! does. What proves itself, a node's SecretID, is taken from anybody. The rest is taken from servers of the cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::auth::is_of_nodes;
use crate::api::outcome::Effect;
use crate::api::{Caller, Ctx, ProvenNode};
use crate::base::id::ConnId;
use crate::forward::patch::{Patch, patched, text_at};
use crate::server::call_table::Active;
use crate::server::park::Query;
use crate::server::port::Settings;
use crate::server::reach::Reach;
use crate::state::State;
use crate::wire::body::node_call::{NodeServerInfo, NodeUpdateResponse};
use crate::wire::body::query::{CallerNote, route_fields};
use crate::wire::msgpack::Msg;

/// Whether a connection is one of a server of the cluster or of a relay, which are believed in what they say of other
/// callers.
///
/// Where names in certificates are checked, the certificate says it. Elsewhere it is the address of a member, or one that
/// is listed with the balancers. Other
/// programs on a server's machine have that too; they could name another caller to the audit log, and get no right by
/// it, since rights hang on names in certificates only where those are checked.
fn is_believed(caller: &Caller, ctx: &Ctx) -> bool {
    let is_of_a_relay = || ctx.server.proxies.iter().any(|network| network.contains(caller.peer.ip()));
    is_of_a_server(caller, ctx) || (!ctx.server.verify_tls_names && is_of_a_relay())
}

/// Whether it is one of a server of the cluster.
pub(in crate::server) fn is_of_a_server(caller: &Caller, ctx: &Ctx) -> bool {
    if ctx.server.verify_tls_names {
        let name = format!("server.{}.nomad", ctx.server.region);
        return caller.tls_names.iter().flat_map(|names| names.iter()).any(|other| *other == name);
    }
    let peer = caller.peer.ip().to_canonical();
    let others = ctx.servers.iter().filter(|server| server.id != ctx.server.id);
    let mut addresses = others.filter_map(|server| server.rpc_addr.parse::<SocketAddr>().ok());
    addresses.any(|address| address.ip().to_canonical() == peer)
}

/// What another server is told of a caller, and of its node where the call is one of nodes.
pub(super) fn note_of(caller: &Caller, node: Option<&ProvenNode>) -> CallerNote {
    CallerNote {
        peer: caller.peer.to_string(),
        names: caller.tls_names.as_ref().map(|names| names.to_vec()),
        node_secret_id: node.map_or_else(String::new, |node| node.secret_id.to_string()),
        resumes: false,
    }
}

/// The node that a call speaks for: that of its connection, where nodes make such calls for themselves, unless another
/// machine has its id now. No other region than the node's own is shown its secret.
pub(super) fn node_of<'q>(query: &'q Query, region: &str, own_region: &str, state: &State) -> Option<&'q ProvenNode> {
    let proven = query.caller.proven_node.as_ref().filter(|_| is_of_nodes(query.method.name));
    proven.filter(|node| match &node.abroad {
        Some(abroad) => **abroad == *region,
        None => own_region == region && state.node(&node.id).is_none_or(|now| node.is(now)),
    })
}

/// The token to add to a node's own call that shows none, as those of agents of the 1.1 line do: its SecretID, which
/// servers understand that know nothing of [`CallerNote`].
pub(super) fn token_for<'q>(query: &Query, node: &'q ProvenNode) -> Option<&'q str> {
    let body = &query.body;
    let names_it = match query.method.name {
        // Its secret is in what it registers.
        "Node.Register" => false,
        "Node.GetClientAllocs" | "Node.UpdateStatus" => text_at(body, &["NodeID"]) == Some(&*node.id),
        _ => true,
    };
    let shows = text_at(body, &["AuthToken"]).is_some_and(|token| !token.is_empty());
    (names_it && !shows).then_some(&*node.secret_id)
}

/// The caller of what came by a connection: of the connection itself, or as the server says that passed it on.
pub(in crate::server) fn as_told(own: Arc<Caller>, note: Option<&CallerNote>, state: &State, ctx: &Ctx) -> Arc<Caller> {
    let Some(note) = note else { return own };
    let node = Some(&note.node_secret_id).filter(|secret| !secret.is_empty());
    let node = node.and_then(|secret| state.node_by_secret(secret)).map(|node| ProvenNode::of(node));
    match note.peer.parse::<SocketAddr>() {
        Ok(peer) if is_believed(&own, ctx) => {
            let tls_names = note.names.as_ref().map(|names| names.as_slice().into());
            Arc::new(Caller { peer, tls_names, proven_node: node })
        }
        _ if node.is_some() => Arc::new(Caller { proven_node: node, ..(*own).clone() }),
        _ => own,
    }
}

/// What is known of the connection of a call before it is answered: a query of a node waits long at the leader, and it is
/// known at once whose connection it is.
pub(super) fn early_effects(active: &Active, own_region: &str, state: &State) -> Vec<Effect> {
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

/// What another server's answer says of the connection that the call came by: it is the node's, and leads to it. It leads
/// nobody to a node of another region.
pub(super) fn effects_of(active: &Active, own_region: &str, state: &State) -> Vec<Effect> {
    if active.fields.forwarded {
        return Vec::new();
    }
    let (body, region) = (&active.query.body, &active.fields.region);
    let abroad = (*region != own_region).then(|| Arc::from(region.as_str()));
    let text = |path: &[&str]| text_at(body, path).map(Arc::<str>::from);
    let (id, proven) = match active.query.method.name {
        // A registration is taken only with the secret that belongs to the node.
        "Node.Register" => {
            let Some((id, secret_id)) = text(&["Node", "ID"]).zip(text(&["Node", "SecretID"])) else {
                return Vec::new();
            };
            let proven = ProvenNode { id: Arc::clone(&id), secret_id, abroad: abroad.clone() };
            (id, Some(proven))
        }
        // A sign of life is taken only from whoever has proven to be the node.
        "Node.UpdateStatus" if abroad.is_none() => {
            let Some(id) = text(&["NodeID"]) else { return Vec::new() };
            let proven = state.node(&id).map(|node| ProvenNode::of(node));
            (id, proven)
        }
        // It is answered only to the node, by whatever it shows; a relay knows no more of it.
        "Node.GetClientAllocs" if abroad.is_none() => {
            let shown = text(&["SecretID"]).or_else(|| text(&["AuthToken"])).filter(|secret| !secret.is_empty());
            let Some((id, secret_id)) = text(&["NodeID"]).zip(shown) else { return Vec::new() };
            let proven = ProvenNode { id: Arc::clone(&id), secret_id, abroad: None };
            (id, Some(proven))
        }
        _ => return Vec::new(),
    };
    let bind = abroad.is_none().then_some(Effect::BindNode(id));
    proven.map(Effect::ProveNode).into_iter().chain(bind).collect()
}

/// Who a stream is for, that came by a connection with this argument.
pub(in crate::server) fn caller_of_stream(r: &mut Reach<'_>, conn: ConnId, argument: &[u8]) -> Option<Arc<Caller>> {
    let own = r.conns.caller_of(conn)?;
    let note = route_fields(argument, 0).ok().and_then(|fields| fields.caller);
    Some(as_told(own, note.as_deref(), &r.root.load(), r.ctx))
}

/// An answer of a server as a client of this relay is to have it. Agents go to the servers that they are told of: for
/// those behind a relay it is the relay.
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
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::tests::rig_with;
    use super::*;
    use crate::server::rig::settings;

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
            let told = as_told(Arc::new(caller(peer, name)), Some(&note), &rig.root.load(), &rig.server.ctx);
            let expected = if believed { caller("192.0.2.7:4000", "cli.global.nomad") } else { caller(peer, name) };
            assert_eq!(*told, expected, "{peer} {name}");
        }
    }
}
