//! Methods that agents call besides the heartbeat: allocation queries (always empty) and node events.
//!
//! Source: Nomad `nomad/node_endpoint.go`.

use crate::state::State;
use crate::state::node::{Node, NodeStatus};
use crate::state::watch::WatchKey;
use crate::wire::body::node_call::{NodeAllocsResponse, NodeClientAllocsResponse, NodeSpecificRequest};
use crate::wire::entry::Command;
use crate::wire::methods::{NodeEmitEvents, NodeGetAllocs, NodeGetClientAllocs, NodeUpdateAlloc};

use crate::api::answer::{Call, DENIED, HandlerError, HandlerResult, blocking, body_with};
use crate::api::auth::access::access;
use crate::api::auth::node::{PresentedToken, Proof, ProvenNode, prove, require_tls_name, same_secret};
use crate::api::outcome::{Effect, Finish, Outcome, Park};
use crate::api::{Ctx, Request};

/// Node.GetClientAllocs, which is nearly always parked. Nomad 1.1 agents call it before they register, and are
/// answered.
pub(in crate::api) fn get_client_allocs(
    request: &Call<'_, NodeGetClientAllocs>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    require_tls_name(request, ctx)?;
    if args.node_id.is_empty() {
        return Err("missing node ID".into());
    }
    let node = state.node(&args.node_id);
    if let Some(node) = node {
        check_reader(node, &args, request, state, ctx)?;
    }
    let keys = || vec![WatchKey::node_allocs(&args.node_id)];
    let mut effects = Vec::new();
    if let Some(node) = node.filter(|_| !args.query.forwarded) {
        effects.push(Effect::ProveNode(ProvenNode::of(node)));
        effects.push(Effect::BindNode(node.id.clone()));
    }
    // A reconnecting agent asks with its old index and is parked; it is authenticated all the same.
    let outcome = blocking(request, ctx, &args.query, state.allocs_index(), keys, |meta| {
        Ok(body_with(&NodeClientAllocsResponse { meta, ..NodeClientAllocsResponse::default() }, effects.clone()))
    })?;
    Ok(match outcome {
        // No ACL token authorizes this query.
        Outcome::Park(park) => Outcome::Park(Park { effects, auth_token: None, ..park }),
        other => other,
    })
}

/// Authorizes a query for a node's allocations, by any node credential or by the argument SecretID.
fn check_reader(
    node: &Node,
    args: &NodeSpecificRequest,
    request: &Request<'_>,
    state: &State,
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    if same_secret(&args.secret_id, &node.secret_id) {
        return Ok(());
    }
    Err(match prove(node, &PresentedToken::new(&args.query.auth_token), request.caller, state, ctx) {
        Proof::Proven => return Ok(()),
        // Without a token, use Nomad 1.1's texts; its agents register again on the second one.
        Proof::Nothing if args.secret_id.is_empty() => "missing node secret ID for client status update".into(),
        Proof::Nothing => "node secret ID does not match".into(),
        Proof::Stale | Proof::Wrong => DENIED,
    })
}

pub(in crate::api) fn get_allocs(request: &Call<'_, NodeGetAllocs>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.node_read())?;
    if args.node_id.is_empty() {
        return Err("missing node ID".into());
    }
    let keys = || vec![WatchKey::node_allocs(&args.node_id)];
    blocking(request, ctx, &args.query, state.allocs_index(), keys, |meta| {
        Ok(request.reply(&NodeAllocsResponse { allocs: None, meta }))
    })
}

/// Node.UpdateAlloc: always an error, as no allocation was ever given out.
pub(in crate::api) fn update_alloc(request: &Call<'_, NodeUpdateAlloc>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    require_tls_name(request, ctx)?;
    let first = args.alloc.first().ok_or("must update at least one allocation")?;
    if first.node_id.is_empty() {
        return Err("missing node ID".into());
    }
    let node = state.node(&first.node_id).ok_or_else(|| format!("node {} not found", first.node_id))?;
    if prove(node, &PresentedToken::new(&args.write.auth_token), request.caller, state, ctx) != Proof::Proven {
        return Err(DENIED);
    }
    if node.status == NodeStatus::Down {
        let status = node.status.as_str();
        return Err(format!("node {} is not allowed to update allocs while in status {status}", node.id).into());
    }
    if !args.evals.is_empty() {
        return Err("evals field must not be set".into());
    }
    Err(super::to_node::unknown_alloc(&first.id).into())
}

/// Node.EmitEvents. A node may emit events only for itself.
pub(in crate::api) fn emit_events(request: &Call<'_, NodeEmitEvents>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    require_tls_name(request, ctx)?;
    if args.node_events.is_empty() {
        return Err("no node events given".into());
    }
    for id in args.node_events.keys() {
        let proven = |node: &&Node| {
            prove(node, &PresentedToken::new(&args.write.auth_token), request.caller, state, ctx) == Proof::Proven
        };
        if state.node(id).map(|node| &**node).filter(proven).is_none() {
            return Err(DENIED);
        }
    }
    if let Some((id, _)) = args.node_events.iter().find(|(_, events)| events.is_empty()) {
        return Err(format!("no node events given for node {id:?}").into());
    }
    args.node_events.values().flatten().try_for_each(super::size::check_event)?;
    let command = Command::NodeEmitEvents { events: args.node_events };
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}
