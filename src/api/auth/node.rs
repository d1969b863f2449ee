//! Node authentication, which applies even while ACLs are off.
//!
//! A node authenticates with its SecretID (as the token, or as an argument where the method has one), with an identity
//! that this region signed, or through a connection on which it presented either earlier. Nomad 1.1 agents send no
//! token, so they rely on the connection. Knowing a node's ID is never enough. Source: Nomad `nomad/auth/auth.go`.

use std::cell::OnceCell;
use std::fmt;
use std::sync::Arc;

use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::node::Node;
use crate::state::secret::{is_digest, is_secret};

use super::certificates::Role;
use super::identity::{Identity, Verification};
use crate::api::answer::{DENIED, HandlerError};
use crate::api::{Caller, Ctx, Request, methods};

/// A node that has authenticated on a connection, with its SecretID or another credential that only it has.
///
/// **Invariant:** the authentication is valid only while the node has this SecretID. A node that registers the same ID
/// after a purge has a different one.
#[derive(Clone, PartialEq, Eq)]
pub struct ProvenNode {
    /// The node's ID.
    pub id: Arc<str>,
    /// The node's SecretID or, if the caller has shown another credential, the digest from the node's row.
    pub secret_id: Arc<str>,
    /// The node's region, if it differs from this server's.
    pub(crate) abroad: Option<Arc<str>>,
}

impl ProvenNode {
    /// Creates the record for a node of this region.
    pub fn of(node: &Node) -> ProvenNode {
        ProvenNode { id: Arc::clone(&node.id), secret_id: Arc::clone(&node.secret_id), abroad: None }
    }

    /// Whether this record matches the current registration of `node`.
    pub(crate) fn is(&self, node: &Node) -> bool {
        self.abroad.is_none() && self.id == node.id && self.has(&node.secret_id)
    }

    /// Whether this record has the secret for which a row has `stored`.
    pub(crate) fn has(&self, stored: &str) -> bool {
        if self.lacks_secret() { *self.secret_id == *stored } else { same_secret(&self.secret_id, stored) }
    }

    /// Whether this record has only a digest, which proves nothing to another server.
    pub(crate) fn lacks_secret(&self) -> bool {
        is_digest(&self.secret_id)
    }
}

impl fmt::Debug for ProvenNode {
    /// Prints the node's ID, never its secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ProvenNode({})", self.id)
    }
}

/// Whether agents call this method on behalf of their own node. They call all other methods on behalf of their users.
pub(crate) fn is_of_nodes(method: &str) -> bool {
    methods::row(method).is_some_and(|row| row.of_node)
}

/// The result of authenticating a caller that claims to be a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Proof {
    /// The caller is that node.
    Proven,
    /// The caller presented no credential.
    Nothing,
    /// An identity of that node that has expired, or whose signing key is unknown here.
    Stale,
    /// A credential that does not belong to that node.
    Wrong,
}

/// A token that a caller presented, parsed as a signed identity at most once.
pub(in crate::api) struct PresentedToken<'a> {
    pub(in crate::api) token: &'a str,
    identity: OnceCell<Option<Identity<'a>>>,
}

impl<'a> PresentedToken<'a> {
    pub(in crate::api) fn new(token: &'a str) -> PresentedToken<'a> {
        PresentedToken { token, identity: OnceCell::new() }
    }

    pub(in crate::api) fn identity(&self) -> Option<&Identity<'a>> {
        self.identity.get_or_init(|| Identity::parse(self.token)).as_ref()
    }
}

/// Authenticates a caller that claims to be `node`.
///
/// The connection is checked first, so a heartbeat on an authenticated connection needs no signature check.
pub(in crate::api) fn prove(
    node: &Node,
    shown: &PresentedToken<'_>,
    caller: &Caller,
    state: &State,
    ctx: &Ctx,
) -> Proof {
    let token = shown.token;
    if caller.proven_node.as_ref().is_some_and(|proven| proven.is(node)) {
        return Proof::Proven;
    }
    if token.is_empty() {
        return Proof::Nothing;
    }
    // An identity comes first, since comparing it with the secret would hash its hundreds of bytes again.
    match shown.identity() {
        Some(identity) if identity.node_id() == &*node.id => {
            match identity.check_for(Some(node), state, ctx.signer.as_deref(), ctx.wall) {
                Verification::Valid => Proof::Proven,
                Verification::Expired | Verification::UnknownKey => Proof::Stale,
                Verification::Forged => Proof::Wrong,
            }
        }
        _ if same_secret(token, &node.secret_id) => Proof::Proven,
        _ => Proof::Wrong,
    }
}

/// Whether a token could belong to an unregistered or purged node with this ID: it is empty, a UUID (as SecretIDs are),
/// or an identity of that node.
pub(in crate::api) fn could_belong_to_node(node_id: &str, token: &str, state: &State, ctx: &Ctx) -> bool {
    if token.is_empty() || is_uuid(token) {
        return true;
    }
    Identity::parse(token).is_some_and(|identity| {
        identity.node_id() == node_id && identity.check(state, ctx.signer.as_deref(), ctx.wall) != Verification::Forged
    })
}

/// Succeeds if the connection's certificate permits the methods reserved for nodes and servers, or if certificate names
/// are not verified.
///
/// # Errors
/// `Permission denied` otherwise.
pub(in crate::api) fn require_tls_name(request: &Request<'_>, ctx: &Ctx) -> Result<(), HandlerError> {
    let is_allowed = !ctx.server.verify_tls_names || Role::of(request.caller, &ctx.server.region) >= Role::Node;
    if is_allowed { Ok(()) } else { Err(DENIED) }
}

/// Whether `shown` is the secret for which a row has `stored`. An empty secret matches nothing.
pub(crate) fn same_secret(shown: &str, stored: &str) -> bool {
    !stored.is_empty() && is_secret(shown, stored)
}
