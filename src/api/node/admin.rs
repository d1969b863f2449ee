//! Operator actions on nodes: deregister, drain, set eligibility and evaluate.
//!
//! Source: Nomad `nomad/node_endpoint.go`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::wire::body::node_call::{NodeChangeResponse, NodeUpdateResponse};
use crate::wire::body::query::{QueryMeta, WriteMeta, WriteRequest};
use crate::wire::entry::Command;
use crate::wire::methods::{NodeBatchDeregister, NodeDeregister, NodeEvaluate, NodeUpdateDrain, NodeUpdateEligibility};

use super::heartbeat::{NODE_NOT_FOUND, servers_reply};
use crate::api::answer::{Call, HandlerError, HandlerResult, body, body_with, malformed};
use crate::api::auth::access::{Authorization, access};
use crate::api::outcome::{Effect, Finish, Outcome};
use crate::api::service::agentless::{admit_operator, guard_operator};
use crate::api::{Ctx, Request};

pub(in crate::api) fn deregister(request: &Call<'_, NodeDeregister>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = may_write(&args.write, state, ctx)?;
    if args.node_id.is_empty() {
        return Err("missing node ID for client deregistration".into());
    }
    remove(request, vec![args.node_id], &access, state, ctx)
}

pub(in crate::api) fn batch_deregister(
    request: &Call<'_, NodeBatchDeregister>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let access = may_write(&args.write, state, ctx)?;
    if args.node_ids.is_empty() {
        return Err("missing node IDs for client deregistration".into());
    }
    let once: BTreeSet<String> = args.node_ids.into_iter().collect();
    remove(request, once.into_iter().collect(), &access, state, ctx)
}

/// Requires `node:write`.
fn may_write(write: &WriteRequest, state: &State, ctx: &Ctx) -> Result<Authorization, HandlerError> {
    let access = access(&write.auth_token, state, ctx)?;
    access.require(access.acl.node_write()).map(|()| access)
}

/// Proposes to remove the nodes, or fails if any of them is unknown.
fn remove(request: &Request<'_>, ids: Vec<String>, access: &Authorization, state: &State, ctx: &Ctx) -> HandlerResult {
    let mut node_ids = Vec::new();
    for id in &ids {
        let node = state.node(id).ok_or(NODE_NOT_FOUND)?;
        admit_operator(request, access, node, state, ctx)?;
        node_ids.push(node.id.clone());
    }
    Ok(Outcome::Propose {
        command: guard_operator(request, access, Command::NodeDeregister { node_ids: ids }, state, ctx),
        finish: Finish::NodeDeregister { node_ids },
    })
}

/// Builds the reply of Node.Deregister and Node.BatchDeregister. As in Nomad, it has no server list.
pub(in crate::api) fn finish_deregister(node_ids: &[Arc<str>], index: Index) -> HandlerResult {
    let reply = NodeUpdateResponse {
        node_modify_index: index.0,
        meta: QueryMeta { index: index.0, ..QueryMeta::default() },
        ..NodeUpdateResponse::default()
    };
    Ok(body_with(&reply, node_ids.iter().cloned().map(Effect::ClearHeartbeat).collect()))
}

pub(in crate::api) fn update_drain(request: &Call<'_, NodeUpdateDrain>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    // An agent that leaves drains its own node.
    let own = access.node(state).is_some_and(|node| *node.id == *args.node_id);
    access.require(access.acl.node_write() || own)?;
    if args.node_id.is_empty() {
        return Err("missing node ID for drain update".into());
    }
    if args.node_event.is_some() {
        return Err("node event must not be set".into());
    }
    let node = state.node(&args.node_id).ok_or(NODE_NOT_FOUND)?;
    admit_operator(request, &access, node, state, ctx)?;
    let command = Command::NodeUpdateDrain {
        node_id: args.node_id,
        strategy: args.drain_strategy,
        mark_eligible: args.mark_eligible,
        meta: args.meta,
        accessor_id: access.subject(),
    };
    let command = guard_operator(request, &access, command, state, ctx);
    Ok(Outcome::Propose { command, finish: Finish::NodeUpdateDrain { node_id: node.id.clone() } })
}

/// Builds the reply of Node.UpdateDrain. The leader completes the drain in a separate write that nobody waits for.
pub(in crate::api) fn finish_drain(index: Index) -> HandlerResult {
    Ok(body(&changed(index.0, index)))
}

pub(in crate::api) fn update_eligibility(
    request: &Call<'_, NodeUpdateEligibility>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let access = may_write(&args.write, state, ctx)?;
    if args.node_id.is_empty() {
        return Err("missing node ID for setting scheduling eligibility".into());
    }
    if args.node_event.is_some() {
        return Err("node event must not be set".into());
    }
    if !matches!(args.eligibility.as_str(), "eligible" | "ineligible") {
        return Err(malformed(format_args!("invalid scheduling eligibility {:?}", args.eligibility)));
    }
    let node = state.node(&args.node_id).ok_or(NODE_NOT_FOUND)?;
    admit_operator(request, &access, node, state, ctx)?;
    if node.drain.is_some() && args.eligibility == "eligible" {
        return Err("can not set node's scheduling eligibility to eligible while it is draining".into());
    }
    if node.eligibility() == args.eligibility {
        return finish_eligibility(Index(0));
    }
    let command = Command::NodeUpdateEligibility { node_id: args.node_id, eligibility: args.eligibility };
    let command = guard_operator(request, &access, command, state, ctx);
    Ok(Outcome::Propose { command, finish: Finish::NodeUpdateEligibility })
}

/// The reply: NodeModifyIndex stays 0, as in Nomad.
pub(in crate::api) fn finish_eligibility(index: Index) -> HandlerResult {
    Ok(body(&changed(0, index)))
}

fn changed(node_modify_index: u64, index: Index) -> NodeChangeResponse {
    NodeChangeResponse { node_modify_index, meta: WriteMeta { index: index.0 }, ..NodeChangeResponse::default() }
}

/// Node.Evaluate: there is nothing to place, so nothing is written.
pub(in crate::api) fn evaluate(request: &Call<'_, NodeEvaluate>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    may_write(&args.write, state, ctx)?;
    if args.node_id.is_empty() {
        return Err("missing node ID for evaluation".into());
    }
    let node = state.node(&args.node_id).ok_or(NODE_NOT_FOUND)?;
    Ok(request.reply(&servers_reply(node, state, ctx)))
}
