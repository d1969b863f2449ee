//! Passes a caller's identity along with a forwarded call, and learns from the reply which node the caller is.
//!
//! A call must be authorized alike wherever it arrives, so the server that serves it needs the caller as the first
//! server saw it. `trust` decides how much of that the receiving server believes.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::auth::node::{is_of_nodes, same_secret};
use crate::api::outcome::Effect;
use crate::api::{Caller, Method, ProvenNode};
use crate::base::id::CallId;
use crate::base::uuid::is_uuid;
use crate::server::address_text::push_ipv4_address;
use crate::server::context::ServerContext;
use crate::server::io::Settings;
use crate::server::tables::calls::{ActiveCall, Step};
use crate::server::tables::parked::Query;
use crate::state::State;
use crate::state::secret::is_digest;
use crate::wire::body::node_call::{NodeServerInfo, NodeUpdateResponse};
use crate::wire::caller::attach_note;
use crate::wire::methods::{self};
use crate::wire::msgpack::{Encoder, Msg, SparseMap};
use crate::wire::patch::{Patch, patched, text_at};

/// The details that identify a caller to another server, which reads them as a
/// [`CallerNote`](crate::wire::caller::CallerNote).
pub(super) struct Note<'a> {
    pub(super) settings: &'a Settings,
    pub(super) caller: &'a Caller,
    /// The node whose own call this is.
    pub(super) node: Option<&'a ProvenNode>,
    /// Whether this server resumes the stream at another server when it ends.
    pub(super) resumes: bool,
    /// Whether this process vouches that the caller is on loopback.
    pub(super) vouches: bool,
}

impl Note<'_> {
    /// Returns `body` with `patch` applied and with this note in place of any other, or `None` if it is malformed.
    pub(super) fn attach(&self, body: &[u8], patch: &Patch<'_>) -> Option<Vec<u8>> {
        attach_note(body, patch, &|e| SparseMap::write(e, |map| self.add_to(map)))
    }

    fn add_to(&self, map: &mut SparseMap<'_>) {
        let Note { settings, caller, node, resumes, vouches } = *self;
        if settings.is_relay() {
            map.text("Relay", &settings.name);
        } else if let Some(relay) = &caller.provenance.relay {
            push_address(map.text("Relay", &relay.name).field("RelayPeer"), relay.peer);
        }
        push_address(map.field("Peer"), caller.peer);
        if let Some(names) = &caller.tls_names {
            let e = map.field("Names");
            e.array(names.len());
            names.iter().for_each(|name| e.str(name));
        }
        map.text("Certificates", caller.provenance.certificates.as_deref().unwrap_or_default().as_flattened());
        map.text("NodeSecretID", node.map_or("", |node| &node.secret_id)).flag("Resumes", resumes);
        if vouches {
            // An agent's secret shows that its machine has registered as a node.
            let agent = settings.relay.as_ref().and_then(|relay| relay.node.as_ref());
            map.field("Voucher").str(agent.map_or("", |own| &own.secret.0));
        }
    }
}

/// Writes an address as `Display` does, which takes a tenth of the time to forward a call.
fn push_address(e: &mut Encoder, address: SocketAddr) {
    let SocketAddr::V4(v4) = address else { return e.str(&address.to_string()) };
    // The text has at most 21 bytes, so its length fits the header of the empty string.
    let start = e.out.len();
    e.str("");
    push_ipv4_address(&mut e.out, v4);
    e.out[start] |= (e.out.len() - start - 1) as u8;
}

/// Returns the node that a call acts for: the connection's proven node, if the method is one that nodes call for
/// themselves and no other host has taken over its ID.
///
/// Returns `None` for a call to any region but the node's own, so that its secret is not disclosed there.
pub(super) fn node_of<'q>(query: &'q Query, region: &str, own_region: &str, state: &State) -> Option<&'q ProvenNode> {
    let proven =
        query.caller.proven_node.as_ref().filter(|node| !node.lacks_secret() && is_of_nodes(query.method.name));
    proven.filter(|node| match &node.abroad {
        Some(abroad) => **abroad == *region,
        None => own_region == region && state.node(&node.id).is_none_or(|now| node.is(now)),
    })
}

/// Returns the token to add to a node's own call that has none, as with agents of the 1.1 series.
///
/// The token is the node's SecretID, which servers understand even if they do not know the [`Note`].
pub(super) fn token_for<'q>(query: &Query, node: &'q ProvenNode) -> Option<&'q str> {
    let body = &query.body;
    let names_it = match query.method {
        // The registration itself contains the secret.
        it if it.is(methods::NodeRegister) => false,
        it if it.is(methods::NodeGetClientAllocs) || it.is(methods::NodeUpdateStatus) => {
            text_at(body, &["NodeID"]) == Some(&*node.id)
        }
        _ => true,
    };
    let shows = text_at(body, &["AuthToken"]).is_some_and(|token| !token.is_empty());
    (names_it && !shows).then_some(&*node.secret_id)
}

/// Returns a node that a reply has proven with its secret in place of the digest, if the connection or the request has
/// shown that secret. The node's later calls need it when they are forwarded.
pub(in crate::server) fn with_shown_secret(
    node: ProvenNode,
    known: Option<&ProvenNode>,
    query: Option<&Query>,
) -> ProvenNode {
    let known = known.filter(|known| known.id == node.id && !known.lacks_secret()).map(|known| &*known.secret_id);
    // A token that is no UUID is an identity, which would be costly to hash at each heartbeat.
    let token =
        query.into_iter().filter_map(|query| text_at(&query.body, &["AuthToken"])).filter(|token| is_uuid(token));
    let argument = query.into_iter().filter_map(|query| match query.method.heartbeat {
        true => query.method.row().registers.then(|| text_at(&query.body, &["Node", "SecretID"]))?,
        false => text_at(&query.body, &["SecretID"]),
    });
    let mut shown = known.into_iter().chain(argument).chain(token);
    match shown.find(|secret| same_secret(secret, &node.secret_id)) {
        Some(secret) => ProvenNode { secret_id: secret.into(), ..node },
        None => node,
    }
}

/// Returns the effects that can be applied to a forwarded call's connection before the reply arrives.
///
/// A node's blocking query waits long at the leader, but its secret shows at once whose connection it is.
pub(in crate::server) fn early_effects(cx: &mut ServerContext<'_>, id: CallId) -> Vec<Effect> {
    let active = cx.calls.active(id).filter(|active| active.query.method.is(methods::NodeGetClientAllocs));
    let Some(active) = active.filter(|active| matches!(active.step(), Step::Forwarded(_))) else { return Vec::new() };
    let (query, fields, state) = (&active.query, &active.fields, cx.current_state.load());
    if fields.region != cx.settings.region || fields.forwarded {
        return Vec::new();
    }
    let Some(node) = text_at(&query.body, &["NodeID"]).and_then(|id| state.node(id)) else { return Vec::new() };
    let shown = |name: &str| text_at(&query.body, &[name]).is_some_and(|secret| same_secret(secret, &node.secret_id));
    if !(shown("SecretID") || shown("AuthToken")) {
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
    // Only a digest from the state may stand in a `ProvenNode`.
    let text = |path: &[&str]| text_at(body, path).filter(|text| !is_digest(text)).map(Arc::<str>::from);
    let (id, proven) = match active.query.method {
        // A registration is accepted only with the node's own secret.
        it if it.is(methods::NodeRegister) => {
            let Some((id, secret_id)) = text(&["Node", "ID"]).zip(text(&["Node", "SecretID"])) else {
                return Vec::new();
            };
            let proven = ProvenNode { id: Arc::clone(&id), secret_id, abroad: abroad.clone() };
            (id, Some(proven))
        }
        // A heartbeat is accepted only from a caller that has proven to be the node.
        it if it.is(methods::NodeUpdateStatus) && abroad.is_none() => {
            let Some(id) = text(&["NodeID"]) else { return Vec::new() };
            let proven = state.node(&id).map(|node| ProvenNode::of(node));
            let proven = proven.or_else(|| super::node_proof::by_heartbeat(&active.query, &id));
            (id, proven)
        }
        // Only the node gets a reply, so the secret that it showed is valid. A relay has no state to check it against.
        it if it.is(methods::NodeGetClientAllocs) && abroad.is_none() => {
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

/// Rewrites a server's reply for a client of this relay. Agents connect to the servers that a reply lists, so the list
/// is replaced with the relay's own address.
pub(super) fn for_client(settings: &Settings, method: &Method, body: Box<[u8]>) -> Box<[u8]> {
    if !settings.is_relay() || !method.heartbeat {
        return body;
    }
    let servers = NodeUpdateResponse::from_bytes(&body).ok().and_then(|reply| reply.servers);
    let Some(first) = servers.and_then(|servers| servers.into_iter().next()) else { return body };
    let itself = NodeServerInfo { rpc_advertise_addr: settings.advertise_rpc.clone(), ..first };
    let patch = Patch { servers: Some(&[itself]), ..Patch::default() };
    patched(&body, &patch).map_or(body, Vec::into_boxed_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_written_as_it_is_parsed() {
        for text in ["0.0.0.0:0", "10.0.100.9:4647", "255.255.255.255:65535", "[fd00::1]:80"] {
            let mut e = Encoder::new();
            push_address(&mut e, text.parse().unwrap());
            assert_eq!(e.out, text.to_owned().to_bytes());
        }
    }
}
