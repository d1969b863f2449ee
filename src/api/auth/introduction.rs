//! Decides on clients that show a token in place of a certificate, as with Consul's `auto_encrypt`.
//!
//! Consul 1.16.4 signs a client's certificate for a token that may write the client's node. Here that token opens each
//! connection, which then has the names of a node's certificate.

use std::sync::Arc;

use super::access::consul_access;
use crate::api::Ctx;
use crate::state::State;

/// The start of the name that binds a connection to one node. No host name has a colon.
const NODE_PREFIX: &str = "node:";

/// Returns the reason, if any, why a client with this token may not connect as this node.
pub(crate) fn refusal(node: &str, token: &str, state: &State, ctx: &Ctx) -> Option<&'static str> {
    match consul_access(token, state, ctx) {
        Ok(access) if access.acl.writes_consul_node(node) => None,
        Ok(_) => Some("the client needs a token with node:write for its name in acl.tokens.agent"),
        Err(_) => Some("the server does not know the client's token in acl.tokens.agent or acl.tokens.default"),
    }
}

/// Returns the names of an admitted client's connection.
pub(crate) fn names(node: &str, region: &str) -> Arc<[String]> {
    Arc::from([format!("{NODE_PREFIX}{node}"), format!("client.{region}.nomad")])
}

/// Whether a caller with these names may register a node of this name.
pub(in crate::api) fn may_register(names: &[String], node: &str) -> bool {
    names.iter().filter_map(|name| name.strip_prefix(NODE_PREFIX)).all(|own| own.eq_ignore_ascii_case(node))
}
