//! Removes the node of an agent that leaves, and the node or the instances of one that is dead.

use std::sync::Arc;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerResult, body, body_with, coded};
use crate::api::auth::access::{Authorization, Identity, consul_access};
use crate::api::operator::raft::{members, remove_peer};
use crate::api::outcome::{Effect, Finish, Outcome, Reply};
use crate::api::service::agentless::require_place;
use crate::api::service::published::publishes;
use crate::state::State;
use crate::state::node::Node;
use crate::wire::body::agentless::ForceLeaveRequest;
use crate::wire::body::query::GenericResponse;
use crate::wire::entry::Command;
use crate::wire::entry::catalog::CatalogRemoval;
use crate::wire::entry::service::InstanceName;
use crate::wire::methods::NodeForceLeave;

/// Proposes to remove nodes, which also ends their sessions.
pub(super) fn removal(nodes: &[&Node]) -> Outcome {
    let node_ids = nodes.iter().map(|node| Arc::clone(&node.id)).collect();
    Outcome::Propose { command: removal_command(nodes), finish: Finish::NodeDeregister { node_ids } }
}

fn removal_command(nodes: &[&Node]) -> Command {
    Command::NodeDeregister { node_ids: nodes.iter().map(|node| node.id.to_string()).collect() }
}

fn agents_named<'a>(name: &'a str, state: &'a State) -> impl Iterator<Item = &'a Node> {
    state.nodes_named(name).map(AsRef::as_ref).filter(|node: &&Node| !node.is_agentless())
}

/// Holdfast.NodeForceLeave. A node that has left is not remembered, so its name is unknown like a mistyped one.
pub(in crate::api) fn force_leave(request: &Call<'_, NodeForceLeave>, state: &State, ctx: &Ctx) -> HandlerResult {
    let ForceLeaveRequest { node: name, write } = request.arguments()?;
    let access = consul_access(&write.auth_token, state, ctx)?;
    access.require(!matches!(access.identity, Identity::Anonymous))?;
    let may_remove = |name: &str| access.acl.writes_consul_operator() || access.acl.writes_consul_node(name);
    access.require(may_remove(&name) && agents_named(&name, state).all(|node| may_remove(&node.name)))?;
    require_place(request, ctx)?;
    let (dead, others): (Vec<_>, Vec<_>) = agents_named(&name, state).partition(|node| state.is_unheard(&node.id));
    // An agent that has only just died is still listed.
    let mut effects: Vec<_> = others.iter().map(|node| Effect::RemoveIfSilent(Arc::clone(&node.id))).collect();
    let servers: Vec<_> = members(ctx).filter(|server| server.name.eq_ignore_ascii_case(&name)).collect();
    access.require(servers.is_empty() || access.acl.management)?;
    match servers.iter().find(|server| !server.answers()) {
        Some(server) => {
            effects.extend((!dead.is_empty()).then(|| Effect::Propose(removal_command(&dead))));
            remove_peer(server, Reply { effects, ..Reply::default() }, ctx)
        }
        // A replacement may have the name of the dead machine.
        None if !dead.is_empty() => Ok(removal(&dead)),
        None if servers.is_empty() && others.is_empty() => {
            Err(coded(404, format_args!("No node found with name '{name}': it has no agent, or has left already")))
        }
        None if servers.is_empty() => Ok(body_with(&GenericResponse::default(), effects)),
        None => Err(coded(409, format_args!("the server {name:?} answers: stop it first, or call agent/leave there"))),
    }
}

/// Returns the dead nodes with the name that `catalog/deregister` has, unless the request may mean a running agent.
pub(in crate::api) fn dead_nodes<'a>(wanted: &'a CatalogRemoval, state: &'a State) -> Option<Vec<&'a Node>> {
    let (dead, live): (Vec<_>, Vec<_>) = agents_named(&wanted.node, state).partition(|node| state.is_unheard(&node.id));
    let means_live = !live.is_empty() && !wanted.service_id.is_empty();
    (!dead.is_empty() && !means_live).then_some(dead)
}

/// Does `catalog/deregister` for the nodes of dead agents. An agent that returns registers everything again.
pub(in crate::api) fn deregister(
    (wanted, nodes): (&CatalogRemoval, &[&Node]),
    access: &Authorization,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    access.require(nodes.iter().all(|node| access.acl.writes_consul_node(&node.name)))?;
    let mut instances = nodes.iter().flat_map(|node| state.instances_on(&node.id));
    let may_remove = |name: &InstanceName| {
        let clears = nodes.iter().all(|node| access.acl.clears_consul_node(&node.name));
        (clears && *name.namespace == *ctx.server.consul_namespace)
            || publishes(access, &name.namespace, &name.service, ctx)
    };
    let id = &wanted.service_id;
    if id.is_empty() && !wanted.check_id.is_empty() {
        return Err(coded(400, "the checks of an agent cannot be removed singly: remove the instance or the node"));
    }
    if id.is_empty() {
        return access.require(instances.all(|it| may_remove(&it.spec.name))).map(|()| removal(nodes));
    }
    let Some(instance) = instances.find(|it| it.consul_id() == id || *it.spec.name.id == **id) else {
        return Ok(body(&GenericResponse::default()));
    };
    access.require(may_remove(&instance.spec.name))?;
    Ok(Outcome::Propose { command: Command::ServiceDelete(instance.spec.name.clone()), finish: Finish::WriteMeta })
}
