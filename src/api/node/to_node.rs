//! Calls that are forwarded to a node over the connection that it dialled.
//!
//! Source: Nomad `nomad/client_rpc.go`.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::state::State;
use crate::state::node::Node;
use crate::wire::body::node_agent::AGENT_VERSION;
use crate::wire::body::node_call::{AllocTarget, NodeTarget};
use crate::wire::class::{ErrorKind, with_status};
use crate::wire::patch::{Patch, patched, text_at};

use super::version;
use crate::api::answer::{HandlerError, HandlerResult, arguments, coded, namespace_or_default};
use crate::api::auth::access::access;
use crate::api::methods::{Permission, Row};
use crate::api::outcome::{Outcome, ToNode};
use crate::api::{Ctx, Request};

/// The error when no connection of any server leads to the node.
pub(crate) const NO_PATH: &str = "No path to node";

/// Forwards a call to a node under the same name, or with `Allocations.` in place of `ClientAllocations.`.
pub(in crate::api) fn pass_on(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: NodeTarget = arguments(request)?;
    let access = access(&args.auth_token, state, ctx)?;
    let reads = Row::of(request.method).permission == Permission::NodeRead;
    access.require(access.acl.node_write() || (reads && access.acl.node_read()))?;
    if args.node_id.is_empty() {
        return Err("missing NodeID".into());
    }
    let node = state
        .node(&args.node_id)
        .ok_or_else(|| HandlerError::new(ErrorKind::UnknownNode, format_args!("Unknown node {}", args.node_id)))?;
    supports_calls(node)?;
    Ok(Outcome::ToNode(call(node, request, NO_PATH.to_owned())))
}

/// Forwards Agent.Host and Agent.Profile to a node; their errors carry status codes. They expose the host's internals,
/// so they are denied without ACLs (Nomad then requires `enable_debug`, which holdfast does not have).
pub(in crate::api) fn pass_on_coded(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: NodeTarget = arguments(request)?;
    let access = access(&args.auth_token, state, ctx)?;
    access.require(ctx.server.acl_enabled)?;
    let reads = Row::of(request.method).permission == Permission::AgentRead;
    access.require(access.acl.agent_write() || (reads && access.acl.agent_read()))?;
    if args.node_id.is_empty() {
        return Err(coded(400, format_args!("{} answers for nodes only: NodeID is missing", request.method)));
    }
    let node = agent_node(&args.node_id, state)?;
    Ok(Outcome::ToNode(call(node, request, with_status(404, NO_PATH))))
}

/// Looks up the target node of an Agent.* method, with errors that carry status codes.
pub(in crate::api) fn agent_node<'a>(node_id: &str, state: &'a State) -> Result<&'a Arc<Node>, HandlerError> {
    let node = state.node(node_id).ok_or_else(|| {
        HandlerError::new(ErrorKind::UnknownNode, with_status(404, format_args!("Unknown node {node_id:?}")))
    })?;
    supports_calls(node).map_err(|text| coded(400, text))?;
    Ok(node)
}

/// Handles calls about an allocation. Callers that may see the namespace learn that it does not exist.
pub(in crate::api) fn about_alloc(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: AllocTarget = arguments(request)?;
    may_ask_about(&args, state, ctx)?;
    Err(unknown_alloc(&args.alloc_id).into())
}

/// Authorizes a call about allocations: the caller must be able to see the namespace.
pub(in crate::api) fn may_ask_about(args: &AllocTarget, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let access = access(&args.auth_token, state, ctx)?;
    let namespace = namespace_or_default(&args.namespace);
    access.require(access.acl.sees_namespace(namespace))
}

/// The error for an allocation.
pub(in crate::api) fn unknown_alloc(id: &str) -> String {
    if id.is_empty() { "Missing allocation ID".to_owned() } else { format!("Unknown allocation {id:?}") }
}

/// Builds the call to send to a node.
pub(in crate::api) fn call(node: &Node, request: &Request<'_>, no_path: String) -> ToNode {
    let method = match request.method.strip_prefix("ClientAllocations.") {
        Some(name) => format!("Allocations.{name}"),
        None => request.method.to_owned(),
    };
    // Nomad's agents check the caller's token again. holdfast's rely on the servers, and need not learn it.
    let is_own_agent = node.field("Attributes").and_then(|all| text_at(all, &[AGENT_VERSION])).is_some();
    let blank = Patch { auth_token: Some(""), ..Patch::default() };
    let blanked = (is_own_agent || method.starts_with("Holdfast.")).then(|| patched(request.body, &blank)).flatten();
    ToNode { node_id: node.id.clone(), method, body: blanked.as_deref().unwrap_or(request.body).into(), no_path }
}

/// Checks that a node's agent is recent enough to accept calls.
fn supports_calls(node: &Node) -> Result<(), &'static str> {
    match version::compare(&node.version, version::CALLS) {
        None if node.is_agentless() => Err("the node has no agent"),
        None => Err("Unable to determine Nomad version"),
        Some(Ordering::Less) => Err("Node does not support RPC; requires 0.8 or later"),
        Some(_) => Ok(()),
    }
}
