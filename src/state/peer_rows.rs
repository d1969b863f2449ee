//! Exports the state as rows in Nomad's snapshot format, which `nomad operator snapshot state` shows.
//!
//! The rows contain no node or token secrets and no variable items. A restore ignores them. Source: Nomad
//! `nomad/fsm.go`, `nomad/state/schema.go`.

use crate::state::State;
use crate::state::keyring::SigningKey;
use crate::state::node::Node;
use crate::state::var::Var;
use crate::wire::body::acl::AclToken;
use crate::wire::body::keyring::RootKeyMeta;
use crate::wire::msgpack::{Decoder, Encoder, Msg};

/// Kinds of rows.
mod kind {
    pub(super) const NODE: u8 = 0;
    pub(super) const POLICY: u8 = 11;
    pub(super) const TOKEN: u8 = 12;
    pub(super) const VARIABLE: u8 = 22;
    pub(super) const KEY: u8 = 24;
    pub(super) const ROLE: u8 = 25;
    pub(super) const NODE_POOL: u8 = 28;
    pub(super) const NAMESPACE: u8 = 64;
}

/// Returns all rows, always in the same order.
pub fn write(state: &State) -> impl Iterator<Item = Vec<u8>> + '_ {
    let namespaces = state.namespaces_from("").map(|one| row(kind::NAMESPACE, |e| one.encode(e)));
    let pools = state.node_pools().map(|pool| row(kind::NODE_POOL, |e| pool.encode(e)));
    let nodes = state.nodes_from("").map(|node| row(kind::NODE, |e| encode_node(node, e)));
    let newest = state.signing_keys().last().map_or("none", |key| key.key_id.as_str());
    let keys = state.signing_keys().iter().map(move |key| row(kind::KEY, |e| encode_key(key, newest, e)));
    let variables = state.vars_from("", "").map(move |var| row(kind::VARIABLE, |e| encode_variable(var, newest, e)));
    let policies = state.policies_from("").map(|policy| row(kind::POLICY, |e| policy.body.encode(e)));
    let roles = state.roles_from("").map(|role| row(kind::ROLE, |e| role.encode(e)));
    let tokens = state.tokens_from("").map(|token| {
        // Readers want a secret of its own for each.
        let shown = AclToken { secret_id: token.body.accessor_id.clone(), ..token.body.clone() };
        row(kind::TOKEN, |e| shown.encode(e))
    });
    namespaces.chain(pools).chain(nodes).chain(keys).chain(variables).chain(policies).chain(roles).chain(tokens)
}

fn row(kind: u8, write: impl FnOnce(&mut Encoder)) -> Vec<u8> {
    let mut e = Encoder { out: vec![kind] };
    write(&mut e);
    e.out
}

/// Encodes a node for Nomad's tools, with its ID in place of its secret.
fn encode_node(node: &Node, e: &mut Encoder) {
    let mut whole = Encoder::new();
    node.encode(&mut whole);
    let mut d = Decoder::new(&whole.out);
    // The bytes were just encoded, so decoding cannot fail.
    let fields = d.map().ok().flatten().unwrap_or(0);
    e.map(fields);
    for _ in 0..fields {
        let (Ok(key), Ok(value)) = (d.str(), d.raw()) else { return };
        e.str(key);
        if key == "SecretID" { e.str(&node.id) } else { e.raw(value) }
    }
}

fn encode_key(key: &SigningKey, newest: &str, e: &mut Encoder) {
    let state = if key.key_id == newest { "active" } else { "inactive" };
    RootKeyMeta {
        key_id: key.key_id.clone(),
        algorithm: "aes256-gcm".to_owned(),
        create_time: key.create_time,
        create_index: key.create_index,
        modify_index: key.modify_index,
        state: state.to_owned(),
        publish_time: 0,
    }
    .encode(e);
}

/// Encodes a variable for Nomad's tools, without its items and without its lock, whose ID is a secret.
fn encode_variable(var: &Var, newest: &str, e: &mut Encoder) {
    e.map(7);
    e.str("Namespace");
    e.str(&var.namespace);
    e.str("Path");
    e.str(&var.path);
    e.str("KeyID");
    e.str(var.sealed.as_ref().map_or(newest, |sealed| &sealed.key_id));
    for (name, value) in [("CreateIndex", var.create_index), ("ModifyIndex", var.modify_index)] {
        e.str(name);
        e.u64(value);
    }
    for (name, value) in [("CreateTime", var.create_time), ("ModifyTime", var.modify_time)] {
        e.str(name);
        e.i64(value);
    }
}
