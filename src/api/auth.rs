//! Who is calling, as far as a node has to be told from others while ACLs are off.
//!
//! A node is proven by its SecretID (as token, or as argument where the method has one), by an identity that this
//! region signed, or by a connection that showed either before. Agents of the 1.1 line send no token, so for them
//! the connection is what counts; it is never enough to know a node's id. Source: Nomad
//! `nomad/auth/auth.go`.

use std::cell::OnceCell;
use std::fmt;
use std::hint::black_box;
use std::sync::Arc;

use crate::state::State;
use crate::state::node::Node;

use super::answer::{Failure, PERMISSION_DENIED};
use super::identity::{Checked, Identity};
use super::{Caller, Ctx, Request};

/// A node that was proven on a connection: by its SecretID, or by something that only this node can show.
///
/// **Invariant:** it is proven as long as the node has this SecretID. Whoever registers its id after a purge has
/// another one.
#[derive(Clone, PartialEq, Eq)]
pub struct ProvenNode {
    /// Its id.
    pub id: Arc<str>,
    /// Its SecretID.
    pub secret_id: Arc<str>,
    /// The region that it is registered in, where that is not this server's.
    pub abroad: Option<Arc<str>>,
}

impl ProvenNode {
    /// A node of this region.
    pub fn of(node: &Node) -> ProvenNode {
        ProvenNode { id: Arc::clone(&node.id), secret_id: Arc::clone(&node.secret_id), abroad: None }
    }

    /// Whether it is this node, as it is registered now.
    pub fn is(&self, node: &Node) -> bool {
        self.abroad.is_none() && self.id == node.id && same_secret(&self.secret_id, &node.secret_id)
    }
}

impl fmt::Debug for ProvenNode {
    /// Says who; never the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ProvenNode({})", self.id)
    }
}

/// Whether agents make calls of this method for their own node. By all others they pass on what their users ask for.
pub fn is_of_nodes(method: &str) -> bool {
    let methods = ["Node.EmitEvents", "Node.GetClientAllocs", "Node.Register", "Node.UpdateAlloc", "Node.UpdateStatus"];
    methods.contains(&method)
}

/// What speaks for a caller who says to be a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// It is that node.
    Proven,
    /// Nothing was shown.
    Nothing,
    /// An identity of that node which is over, or from keys that are not known here.
    Stale,
    /// Something that is not this node's.
    Wrong,
}

/// A token that a caller shows; read as an identity at most once.
pub(super) struct Shown<'a> {
    pub(super) token: &'a str,
    identity: OnceCell<Option<Identity<'a>>>,
}

impl<'a> Shown<'a> {
    pub(super) fn new(token: &'a str) -> Shown<'a> {
        Shown { token, identity: OnceCell::new() }
    }

    pub(super) fn identity(&self) -> Option<&Identity<'a>> {
        self.identity.get_or_init(|| Identity::parse(self.token)).as_ref()
    }
}

/// What speaks for a caller who says to be `node`.
///
/// The connection is looked at first: a heartbeat on a proven one costs no signature check.
pub(super) fn prove(node: &Node, shown: &Shown<'_>, caller: &Caller, state: &State, ctx: &Ctx) -> Proof {
    let token = shown.token;
    if caller.proven_node.as_ref().is_some_and(|proven| proven.is(node)) {
        return Proof::Proven;
    }
    if token.is_empty() {
        return Proof::Nothing;
    }
    if same_secret(token, &node.secret_id) {
        return Proof::Proven;
    }
    match shown.identity() {
        Some(identity) if identity.node_id() == &*node.id => {
            match identity.check_for(Some(node), state, ctx.signer.as_deref(), ctx.wall) {
                Checked::Valid => Proof::Proven,
                Checked::Expired | Checked::UnknownKey => Proof::Stale,
                Checked::Forged => Proof::Wrong,
            }
        }
        _ => Proof::Wrong,
    }
}

/// Whether a token could belong to a node of this id that is not registered (any more): nothing, a UUID as SecretIDs
/// are, or an identity of that node.
pub(super) fn may_have_been(node_id: &str, token: &str, state: &State, ctx: &Ctx) -> bool {
    if token.is_empty() || is_uuid(token) {
        return true;
    }
    Identity::parse(token).is_some_and(|identity| {
        identity.node_id() == node_id && identity.check(state, ctx.signer.as_deref(), ctx.wall) != Checked::Forged
    })
}

/// Goes on if the connection's certificate lets it call what only nodes and servers may, and where names are not
/// checked.
///
/// # Errors
/// `Permission denied` otherwise.
pub(super) fn require_tls_name(request: &Request<'_>, ctx: &Ctx) -> Result<(), Failure> {
    if tls_name_allows(request.caller, ctx) { Ok(()) } else { Err(PERMISSION_DENIED.into()) }
}

fn tls_name_allows(caller: &Caller, ctx: &Ctx) -> bool {
    if !ctx.server.verify_tls_names {
        return true;
    }
    let allowed = |name: &String| {
        let region = &ctx.server.region;
        ["client", "server"].iter().any(|role| *name == format!("{role}.{region}.nomad"))
    };
    caller.tls_names.as_deref().is_some_and(|names| names.iter().any(allowed))
}

/// Whether two secrets are the same, in a time that depends on their lengths only. An empty one is no secret.
pub(super) fn same_secret(shown: &str, stored: &str) -> bool {
    let (shown, stored) = (shown.as_bytes(), stored.as_bytes());
    if shown.len() != stored.len() || stored.is_empty() {
        return false;
    }
    let different = shown.iter().zip(stored).fold(0u8, |bits, (a, b)| black_box(bits | (a ^ b)));
    black_box(different) == 0
}

/// Whether a text has the form of a UUID.
pub(super) fn is_uuid(text: &str) -> bool {
    text.len() == 36
        && text.bytes().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
}
