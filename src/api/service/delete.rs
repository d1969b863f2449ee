//! The handler that deletes one instance, and the two IDs by which callers name an instance.
//!
//! The long ID is unique in its namespace. The ID that a user has given is unique only on its node.

use std::sync::Arc;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded, namespace_or_default};
use crate::api::auth::access::{Authorization, access};
use crate::api::outcome::{Finish, Outcome};
use crate::base::service::{names_node, service_of_long_id};
use crate::state::State;
use crate::state::acl::rules::JobCapability;
use crate::state::service::{Instance, NOT_FOUND};
use crate::wire::body::service::ServiceDeleteRequest;
use crate::wire::entry::Command;
use crate::wire::entry::service::InstanceName;
use crate::wire::methods::ServiceDeleteById;

/// ServiceRegistration.DeleteByID. The node restores the instance with its next publish, if it still has it.
pub(in crate::api) fn delete(request: &Call<'_, ServiceDeleteById>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    let namespace = namespace_or_default(&args.write.namespace);
    let capabilities = [JobCapability::DeleteServiceRegistration, JobCapability::SubmitJob];
    let has_capability = capabilities.into_iter().any(|wanted| access.acl.allows_jobs(namespace, wanted));
    let caller = access.node(state);
    let may_search = has_capability || caller.is_some() || access.acl.publishes_service(namespace, &args.service_name);
    let instance = match with_long_id(namespace, &args.id, state) {
        Some(instance) if is_on(instance, &args.node) => Some(instance),
        _ if may_search => with_given_id(namespace, &args, state)?,
        _ => None,
    };
    let Some((instance, owner)) = instance.and_then(|it| Some((it, state.node(&it.node.id)?))) else {
        access.require(caller.is_some() || has_capability)?;
        return Err(NOT_FOUND.into());
    };
    let name = instance.spec.name.clone();
    // Nomad admits every node of the owner's pool, but a node chooses its pool itself.
    let is_own = caller.is_some_and(|node| owner.id == node.id);
    let is_publisher = owner.is_agentless() && access.acl.publishes_service(namespace, &name.service);
    access.require(is_own || has_capability || is_publisher)?;
    // No agent restores such an instance.
    if owner.is_agentless() {
        super::agentless::admit(request, &access, ctx)?;
    }
    Ok(Outcome::Propose { command: Command::ServiceDelete(name), finish: Finish::WriteMeta })
}

fn is_on(instance: &Instance, node: &str) -> bool {
    node.is_empty() || names_node(node, &instance.node.name, &instance.node.id)
}

fn with_long_id<'a>(namespace: &str, id: &str, state: &'a State) -> Option<&'a Instance> {
    let service = id.rsplit_once('-').map_or("", |(service, _)| service);
    state
        .instance(&InstanceName { namespace: namespace.into(), service: service.into(), id: id.into() })
        .map(Arc::as_ref)
}

/// Returns the instance of the request's service that its user has given the ID, and refuses to choose among several.
fn with_given_id<'a>(
    namespace: &str,
    ServiceDeleteRequest { id, service_name, node, .. }: &ServiceDeleteRequest,
    state: &'a State,
) -> Result<Option<&'a Instance>, HandlerError> {
    let all = state.service(namespace, service_name).into_iter().flat_map(|service| state.instances_of(service));
    let mut found = all.filter(|it| it.consul_id() == id && is_on(it, node));
    match (found.next(), found.next()) {
        (only, None) => Ok(only),
        _ if node.is_empty() => Err(coded(409, "several nodes have an instance with this ID: name the node too")),
        _ => Err(coded(409, "several nodes of this name have an instance with this ID: give the node's ID")),
    }
}

/// Returns the error for a deregistration through Consul's API, if `id` is the long ID of an instance on another node.
/// Consul answers 200 for an unknown ID, from which this caller would conclude that the instance is gone.
pub(super) fn misdirected(id: &str, node_id: &str, access: &Authorization, state: &State, ctx: &Ctx) -> Option<String> {
    let service = service_of_long_id(id)?;
    let named = state.services_named(service).filter(|it| match *it.namespace == *ctx.server.consul_namespace {
        true => access.acl.reads_consul_service(&it.namespace, service),
        false => access.acl.reads_service(&it.namespace, service),
    });
    let mut found = named.filter_map(|it| with_long_id(&it.namespace, id, state));
    found.any(|it| *it.node.id != *node_id).then(|| {
        format!(
            "the instance {id:?} is on another node, so nothing was removed; \"holdfast service info\" shows that node"
        )
    })
}
