//! Node.UpdateStatus, the heartbeat. This is the hot path, since every node calls it continually.
//!
//! The handler decodes once, looks the node up once and writes nothing if nothing changed. Source: Nomad
//! `nomad/node_endpoint.go`.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::node::{Node, NodeStatus};
use crate::wire::body::node_call::{NodeServerInfo, NodeUpdateResponse};
use crate::wire::class::{Class, ErrorKind, HEARTBEAT_NOT_RESET};
use crate::wire::entry::Command;
use crate::wire::methods::NodeUpdateStatus;

use super::holder::require_holder;
use super::pool;
use super::register_args::NodeSummary;
use super::version::{IDENTITY, at_least};
use crate::api::Ctx;
use crate::api::answer::{Call, DENIED, HandlerError, HandlerResult, body_with, nanos};
use crate::api::auth::identity::{Identity, Verification, active_signer};
use crate::api::auth::node::{PresentedToken, Proof, ProvenNode, could_belong_to_node, prove, require_tls_name};
use crate::api::outcome::{Effect, Finish, Outcome};

/// Error text that makes an agent register again.
pub(in crate::api) const NODE_NOT_FOUND: HandlerError = HandlerError::fixed(ErrorKind::NodeNotFound, "node not found");

pub(in crate::api) fn update_status(request: &Call<'_, NodeUpdateStatus>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    require_tls_name(request, ctx)?;
    if args.node_id.is_empty() {
        return Err("missing node ID for client status update".into());
    }
    let status = NodeStatus::from_word(&args.status).ok_or("invalid status for node")?;
    let token = args.write.auth_token.as_str();
    let Some(node) = state.node(&args.node_id) else {
        // Nomad 2.x answers `Permission denied` to an agent whose node was removed, and the agent stays away until it
        // is restarted. An unknown token proves nothing and the answer reveals nothing, so send the error that makes
        // the agent register again with its secret.
        let gone = could_belong_to_node(&args.node_id, token, state, ctx);
        return Err(if gone { NODE_NOT_FOUND } else { DENIED });
    };
    let shown = PresentedToken::new(token);
    require_proof(prove(node, &shown, request.caller, state, ctx))?;
    require_holder(node, &args.agent)?;
    // A drain must outlast a restart, so such a node stays, as it does in a purge.
    if args.agent.leaving && args.agent.departs && !state.is_drained(node) {
        return Ok(super::leave::removal(&[node]));
    }
    if args.agent.leaving {
        return Ok(body_with(&servers_reply(node, state, ctx), vec![Effect::ShortenHeartbeat(node.id.clone())]));
    }
    let sign =
        (args.force_identity_renewal || wants_identity(node, &shown, state, ctx)) && knows_identities(&node.version);
    let key_id = sign.then(|| active_signer(state, ctx)).flatten().map_or("", |signer| signer.key_id());
    let direct = !args.write.forwarded;
    let changes = node.status != status
        || args.node_event.is_some()
        || (!key_id.is_empty() && key_id != &*node.identity_signing_key_id);
    if !changes {
        return reply(node, direct, sign, Index(0), state, ctx);
    }
    args.node_event.iter().try_for_each(super::size::check_event)?;
    let command = Command::NodeUpdateStatus {
        node_id: args.node_id,
        status: args.status,
        event: args.node_event,
        updated_at: args.updated_at,
        identity_signing_key_id: key_id.to_owned(),
        expected_modify_index: None,
    };
    Ok(Outcome::Propose { command, finish: Finish::NodeUpdateStatus { node_id: node.id.clone(), direct, sign } })
}

/// Succeeds if an agent has authenticated as its node.
pub(in crate::api) fn require_proof(proof: Proof) -> Result<(), HandlerError> {
    match proof {
        Proof::Proven => Ok(()),
        // An agent that has moved to this server, or whose identity ended while it slept, proves itself by
        // registering again.
        Proof::Nothing | Proof::Stale => Err(NODE_NOT_FOUND),
        Proof::Wrong => Err(DENIED),
    }
}

/// Builds the reply after the status change is applied.
pub(in crate::api) fn finish(
    node_id: &str,
    direct: bool,
    sign: bool,
    index: Index,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let node = state.node(node_id).ok_or(NODE_NOT_FOUND)?;
    reply(node, direct, sign, index, state, ctx)
}

/// Builds the heartbeat reply. The caller must already be authenticated as `node`.
fn reply(node: &Node, direct: bool, sign: bool, index: Index, state: &State, ctx: &Ctx) -> HandlerResult {
    let (reply, mut effects) = agent_reply(node, direct, sign, index, state, ctx)?;
    if node.status == NodeStatus::Down {
        effects.push(Effect::ClearHeartbeat(node.id.clone()));
    }
    Ok(body_with(&NodeUpdateResponse { services_revision: state.services_revision(&node.id), ..reply }, effects))
}

/// Builds the reply to a registration or a heartbeat, and its effects. Unless the node is down, it gets a TTL and its
/// heartbeat timer restarts.
///
/// # Errors
/// Nomad's text if leadership was lost meanwhile, since only the leader runs the timers.
pub(super) fn agent_reply(
    node: &Node,
    direct: bool,
    sign: bool,
    index: Index,
    state: &State,
    ctx: &Ctx,
) -> Result<(NodeUpdateResponse, Vec<Effect>), HandlerError> {
    let mut effects = Vec::with_capacity(3);
    if direct {
        effects.push(Effect::ProveNode(ProvenNode::of(node)));
        effects.push(Effect::BindNode(node.id.clone()));
    }
    let mut reply = servers_reply(node, state, ctx);
    reply.node_modify_index = index.0;
    reply.meta.index = index.0;
    if node.status != NodeStatus::Down {
        if !ctx.is_leader {
            return Err(HandlerError::of_class(Class::LeadershipLost, HEARTBEAT_NOT_RESET));
        }
        effects.push(Effect::ResetHeartbeat(node.id.clone()));
        reply.heartbeat_ttl = nanos(ctx.heartbeat_ttl);
    }
    if sign && let Some(signer) = active_signer(state, ctx) {
        let seconds = pool::identity_seconds(&node.node_pool, state);
        // Cache the identity, since the node will present it.
        reply.signed_identity = Some(signer.sign_and_remember(node, seconds, state, ctx));
    }
    Ok((reply, effects))
}

/// Builds the common part of replies to agents: the leader and the list of servers.
pub(super) fn servers_reply(node: &Node, state: &State, ctx: &Ctx) -> NodeUpdateResponse {
    let info = |addr: &str, datacenter: &str| NodeServerInfo {
        rpc_advertise_addr: addr.to_owned(),
        datacenter: datacenter.to_owned(),
        ..NodeServerInfo::default()
    };
    let own_cluster = ctx.servers.iter().filter(|server| !server.may_be_foreign);
    let mut servers: Vec<_> = own_cluster.map(|server| info(&server.rpc_addr, &server.datacenter)).collect();
    if servers.is_empty() {
        // An agent takes an empty list for a failure.
        servers.push(info(&ctx.server.rpc_addr, &ctx.server.datacenter));
    }
    NodeUpdateResponse {
        leader_rpc_addr: ctx.leader_rpc_addr.to_string(),
        num_nodes: i32::try_from(state.node_count()).unwrap_or(i32::MAX),
        servers: Some(servers),
        scheduling_eligibility: node.eligibility().to_owned(),
        ..NodeUpdateResponse::default()
    }
}

/// Whether agents of this version support signed identities.
pub(super) fn knows_identities(version: &str) -> bool {
    at_least(version, IDENTITY)
}

/// Whether an authenticated node needs a new identity: it presents none, or one that is invalid or due for renewal.
///
/// A node that keeps presenting its secret after it was issued an identity under this key is not issued another on
/// every heartbeat, since signing costs ten times as much as the rest of the call.
fn wants_identity(node: &Node, shown: &PresentedToken<'_>, state: &State, ctx: &Ctx) -> bool {
    let Some(signer) = active_signer(state, ctx) else { return false };
    let Some(identity) = shown.identity() else { return signer.key_id() != &*node.identity_signing_key_id };
    let its =
        if *identity.node_id() == *node.id { Some(node) } else { state.node(identity.node_id()).map(Arc::as_ref) };
    // On an authenticated connection the signature has not been checked yet. A valid one is cached.
    identity.is_due(its, state, Some(signer), ctx.wall)
        || !identity.describes(&node.node_pool, &node.node_class, &node.datacenter)
        || identity.check_for(its, state, Some(signer), ctx.wall) != Verification::Valid
}

/// Whether a node that registers with this token is issued an identity, because it presents no usable one.
pub(super) fn registers_for_identity(head: &NodeSummary, token: &str, state: &State, ctx: &Ctx) -> bool {
    let Some(signer) = active_signer(state, ctx) else { return false };
    let good = |identity: Identity<'_>| {
        !identity.is_due(state.node(identity.node_id()).map(Arc::as_ref), state, Some(signer), ctx.wall)
            && identity.describes(pool_of(head), &head.node_class, &head.datacenter)
    };
    knows_identities(&head.attributes.version) && !Identity::parse(token).is_some_and(good)
}

/// Returns the pool that a registering node joins.
pub(super) fn pool_of(head: &NodeSummary) -> &str {
    if head.node_pool.is_empty() { "default" } else { &head.node_pool }
}
