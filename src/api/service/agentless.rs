//! Handlers that register and remove nodes without an agent, with their instances and checks.

use std::sync::Arc;

use crate::api::answer::{Call, HandlerError, HandlerResult, body, coded, stored};
use crate::api::auth::access::{Authorization, Identity, consul_access};
use crate::api::auth::secrets::secret_uuid;
use crate::api::auth::site::is_site_token;
use crate::api::methods::Row;
use crate::api::node::leave;
use crate::api::outcome::{Finish, Outcome};
use crate::api::{Ctx, Request};
use crate::base::service::{
    CHECKS_PER_OWNER_MAX, CheckStatus, check_id, check_locality, check_meta, check_node_pairs, check_registered_name,
    check_registered_tags, in_field, parse_address_or_host,
};
use crate::base::uuid::is_uuid;
use crate::state::node::Node;
use crate::state::service::catalog::{Limits, Plan};
use crate::state::service::{Instance, ServiceUsage};
use crate::state::{ApplyResult, State};
use crate::wire::body::agentless::{BatchRequest, DeregisterRequest, RegisterRequest};
use crate::wire::body::query::{GenericResponse, WriteMeta};
use crate::wire::entry::Command;
use crate::wire::entry::catalog::{CatalogCheck, CatalogInstance, CatalogRegistration, CatalogStep};
use crate::wire::entry::check::kind;
use crate::wire::entry::kv::SERF_HEALTH;
use crate::wire::methods::{CatalogBatch, CatalogDeregister, CatalogRegister};
use crate::wire::patch::text_at;

use super::delete::misdirected;
use super::published::publishes;
use super::write::NAMESPACE_MAX;

/// Maximum number of changes in a batch, and its size in bytes.
pub(crate) const BATCH_STEPS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = REQUEST_BYTES_MAX;
/// The error for a caller that is not on loopback, or whose forwarder cannot vouch for that.
pub(crate) const NOT_LOCAL: &str = "Permission denied: without ACLs, a node that has no agent can be changed only over \
                                    loopback, at a server, a trusted relay or a registered agent of its region; an \
                                    agent without a certificate must be in the servers' consul.local_networks";

/// Maximum size of a registration, in bytes.
const REQUEST_BYTES_MAX: usize = 512 * 1024;
/// Maximum number of checks in a request.
const CHECKS_MAX: usize = CHECKS_PER_OWNER_MAX;
/// Maximum size of the JSON that defines a check, in bytes.
const DEFINITION_BYTES_MAX: usize = 8192;

pub(in crate::api) fn register(request: &Call<'_, CatalogRegister>, state: &State, ctx: &Ctx) -> HandlerResult {
    let RegisterRequest { definitions, registration: mut new, write } = request.arguments()?;
    let (access, namespace) = (consul_access(&write.auth_token, state, ctx)?, &ctx.server.consul_namespace);
    // A registration under the ID of another node renames that one.
    let is_own = state.agentless_node(&new.node).is_some_and(|it| it.consul_id().eq_ignore_ascii_case(&new.node_id));
    let renamed = state.node(&new.node_id.to_ascii_lowercase()).filter(|_| !is_own);
    access.require(renamed.is_none_or(|node| access.acl.writes_consul_node(&node.name)))?;
    admit_by_name(request, &access, &new.node, state, ctx)?;
    access.require(new.instance.iter().all(|instance| access.acl.writes_consul_service(namespace, &instance.name)))?;
    if request.body.len() > REQUEST_BYTES_MAX {
        return Err(coded(413, format_args!("the registration is too large: the limit is {REQUEST_BYTES_MAX} bytes")));
    }
    let takes_id = prepare(&mut new, &definitions, || secret_uuid(ctx, 0), state, ctx)?;
    let is_extended = is_extended(&new, ctx);
    let limits = if is_extended { Limits::EXTENDED } else { Limits::BATCH };
    let plan = state.plan_registration(&new, &definitions, namespace, (limits, takes_id));
    let plan = plan.map_err(|why| coded(400, why))?;
    let permitted = permitted(&plan, &access, ctx)?;
    require_room(&plan, namespace, state)?;
    let stored = state.agentless_node(&new.node);
    let is_known = |id: &str| stored.is_some_and(|node| state.instance_with_id(&node.id, id).is_some());
    let is_added = new.instance.as_ref().is_some_and(|it| !is_known(&it.details.id));
    let count = stored.map_or(0, |node| state.instance_count_on(&node.id));
    // Registrations in flight may fill the node before this one is applied.
    let is_large = is_added || (new.instance.is_some() && count > Limits::FIRST.instances);
    let namespace = namespace.clone();
    let command = if is_large || takes_id || is_extended {
        let steps = vec![CatalogStep { registration: Some(new), definitions, takes_id, ..CatalogStep::default() }];
        Command::CatalogBatch { steps, namespace, permitted }.extended_if(is_extended)
    } else if definitions.iter().all(String::is_empty) {
        Command::CatalogRegister { registration: Box::new(new), namespace, permitted }
    } else {
        Command::CatalogRegisterDefined { registration: Box::new(new), namespace, permitted, definitions }
    };
    Ok(outcome(&plan, command, state))
}

/// Whether a registration takes the command `Extended`. One with checks does if it can, because others in flight may add
/// to them.
fn is_extended(new: &CatalogRegistration, ctx: &Ctx) -> bool {
    new.is_extended() || (!new.checks.is_empty() && !ctx.has_earlier_member)
}

/// Validates a registration, and completes it with its datacenter and, if it has no ID, with `new_id`.
/// Returns whether it gives its node another ID.
fn prepare(
    new: &mut CatalogRegistration,
    definitions: &[String],
    new_id: impl FnOnce() -> String,
    state: &State,
    ctx: &Ctx,
) -> Result<bool, HandlerError> {
    normalize(new)
        .and_then(|()| definitions.iter().try_for_each(|it| check_definition(it)))
        .map_err(|why| coded(400, why))?;
    require_no_agent(&new.node, state, ctx)?;
    let stored = state.agentless_node(&new.node);
    let takes_id = !new.node_id.is_empty() && stored.is_some_and(|node| node.consul_id() != new.node_id);
    if new.node_id.is_empty() {
        new.node_id = new_id();
    } else if takes_id && stored.zip(state.node(&new.node_id)).is_some_and(|(own, other)| own.id != other.id) {
        return Err(coded(400, format_args!("the ID {} belongs to another node", new.node_id)));
    } else if state.node(&new.node_id).is_none() && state.agent_of(&new.node_id).is_some() {
        return Err(coded(400, "the ID belongs to a machine that has joined as an agent: leave ID out"));
    }
    new.datacenter.clone_from(&ctx.server.datacenter);
    Ok(takes_id)
}

/// Holdfast.CatalogBatch. A removal concerns only nodes without an agent.
pub(in crate::api) fn batch(request: &Call<'_, CatalogBatch>, state: &State, ctx: &Ctx) -> HandlerResult {
    let BatchRequest { mut steps, write } = request.arguments()?;
    consul_access(&write.auth_token, state, ctx)?.require_management()?;
    require_place(request, ctx)?;
    if steps.len() > BATCH_STEPS_MAX || request.body.len() > BATCH_BYTES_MAX {
        return Err(coded(
            413,
            format_args!("a batch has at most {BATCH_STEPS_MAX} changes and {BATCH_BYTES_MAX} bytes"),
        ));
    }
    for (nth, CatalogStep { registration, definitions, takes_id, .. }) in (0..).zip(&mut steps) {
        let Some(new) = registration else { continue };
        *takes_id = prepare(new, definitions, || secret_uuid(ctx, nth), state, ctx)?;
    }
    let namespace = &ctx.server.consul_namespace;
    let needs_extension = steps.iter().flat_map(|step| &step.registration).any(|new| is_extended(new, ctx));
    let command =
        Command::CatalogBatch { steps, namespace: namespace.clone(), permitted: None }.extended_if(needs_extension);
    let (after, result) = state.trial(command.clone());
    if let ApplyResult::Refused(why) = result {
        return Err(stored(&why));
    }
    let ServiceUsage { instances, tag_bytes } = after.service_usage(namespace);
    if instances > NAMESPACE_MAX.instances || tag_bytes > NAMESPACE_MAX.tag_bytes {
        return Err(full(namespace));
    }
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}

fn full(namespace: &str) -> HandlerError {
    coded(400, format_args!("namespace {namespace:?} is full; remove some instances"))
}

/// Holdfast.CatalogDeregister. Succeeds also if there is nothing to remove.
pub(in crate::api) fn deregister(request: &Call<'_, CatalogDeregister>, state: &State, ctx: &Ctx) -> HandlerResult {
    let DeregisterRequest { has_own_token, mut removal, write } = request.arguments()?;
    let access = consul_access(&write.auth_token, state, ctx)?;
    admit_by_name(request, &access, &removal.node, state, ctx)?;
    check_node_name(&removal.node).map_err(|why| coded(400, why))?;
    for id in [&removal.service_id, &removal.check_id].into_iter().filter(|id| !id.is_empty()) {
        check_id(id).map_err(|why| coded(400, why))?;
    }
    // An agent may have joined under the name of such a node, which must stay removable.
    if state.agentless_node(&removal.node).is_none() {
        if let Some(nodes) = leave::dead_nodes(&removal, state) {
            let is_own = has_own_token && matches!(access.identity, Identity::Token(_));
            access.require(is_own || !ctx.server.acl_enabled)?;
            return leave::deregister((&removal, &nodes), &access, state, ctx);
        }
        require_no_agent(&removal.node, state, ctx)?;
    }
    // The command knows an instance only by the ID that its user has given.
    let node_id = state.agentless_node(&removal.node).map_or("", |node| &node.id);
    if state.instance_with_id(node_id, &removal.service_id).is_none() {
        let is_meant = |it: &&Arc<Instance>| {
            *it.spec.name.id == removal.service_id || it.consul_id().eq_ignore_ascii_case(&removal.service_id)
        };
        if let Some(instance) = state.instances_on(node_id).find(is_meant) {
            instance.consul_id().clone_into(&mut removal.service_id);
        } else if let Some(why) = misdirected(&removal.service_id, node_id, &access, state, ctx) {
            return Err(coded(400, why));
        }
    }
    if let Some(id) = stored_check_id(&removal.check_id, node_id, state) {
        id.clone_into(&mut removal.check_id);
    }
    let plan = state.plan_removal(&removal);
    let clears_node = state.agentless_node(&removal.node).is_some_and(|it| access.acl.clears_consul_node(&it.name))
        && plan.affected().all(|name| *name.namespace == *ctx.server.consul_namespace);
    let permitted = if clears_node { Some(plan.service_keys()) } else { permitted(&plan, &access, ctx)? };
    Ok(outcome(&plan, Command::CatalogDeregister { removal, permitted }, state))
}

/// Returns the ID of a node's check that has this one or else, as in Consul, this one in another letter case.
fn stored_check_id<'a>(wanted: &str, node_id: &str, state: &'a State) -> Option<&'a str> {
    if wanted.is_empty() {
        return None;
    }
    let of_node = state.node_report(node_id).map(|report| &report.checks);
    let lists = state.instances_on(node_id).map(|instance| &instance.checks).chain(of_node);
    let ids = lists.flat_map(|list| list.iter()).map(|record| record.id);
    ids.filter(|id| id.eq_ignore_ascii_case(wanted)).min_by_key(|id| *id != wanted)
}

/// Requires `node:write` or, without ACLs and `consul.open`, a caller on loopback.
pub(super) fn admit(request: &Request<'_>, access: &Authorization, ctx: &Ctx) -> Result<(), HandlerError> {
    access.require(access.acl.node_write())?;
    require_place(request, ctx)
}

/// Like [`admit`], for Consul's routes. A name finds its node in any letter case, so both spellings must be allowed.
fn admit_by_name(
    request: &Request<'_>,
    access: &Authorization,
    name: &str,
    state: &State,
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    let stored = state.agentless_node(name).map_or(name, |node| &node.name);
    access.require(access.acl.writes_consul_node(name) && access.acl.writes_consul_node(stored))?;
    require_place(request, ctx)
}

pub(in crate::api) fn require_place(request: &Request<'_>, ctx: &Ctx) -> Result<(), HandlerError> {
    debug_assert!(Row::of(request.method).agentless, "{}", request.method);
    // The grant of a link stands in for ACLs.
    let is_from_site = || text_at(request.body, &["AuthToken"]).is_some_and(is_site_token);
    let is_admitted = ctx.server.acl_enabled || ctx.server.is_open || request.caller.is_on_loopback() || is_from_site();
    if is_admitted { Ok(()) } else { Err(coded(403, NOT_LOCAL)) }
}

/// If a node has no agent, requires for an operator's action on it what `catalog/deregister` of the node requires.
pub(in crate::api) fn admit_operator(
    request: &Request<'_>,
    access: &Authorization,
    node: &Node,
    state: &State,
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    if !node.is_agentless() {
        return Ok(());
    }
    admit(request, access, ctx)?;
    let mut names = state.instances_on(&node.id).map(|it| &it.spec.name);
    access.require(names.all(|name| access.acl.publishes_service(&name.namespace, &name.service)))
}

/// Limits an action that [`admit_operator`] has allowed to the nodes and services that it saw, unless the caller may
/// change all.
pub(in crate::api) fn guard_operator(
    request: &Request<'_>,
    access: &Authorization,
    command: Command,
    state: &State,
    ctx: &Ctx,
) -> Command {
    let may_change_all = access.acl.management && admit(request, access, ctx).is_ok();
    if may_change_all { command } else { state.guard(command) }
}

fn require_no_agent(name: &str, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let is_server = ctx.servers.iter().any(|server| server.name.eq_ignore_ascii_case(name));
    if is_server || state.nodes_named(name).any(|node| !node.is_agentless()) {
        let remedy = "use agent/service/register and deregister on that machine, agent/force-leave if it has just \
                      died, or another name";
        return Err(coded(400, format_args!("the node {name:?} has an agent or is a server: {remedy}")));
    }
    Ok(())
}

/// Requires the right to publish every service that a plan affects. Returns their keys, unless the caller may publish all.
fn permitted(plan: &Plan, access: &Authorization, ctx: &Ctx) -> Result<Option<Vec<String>>, HandlerError> {
    access.require(plan.affected().all(|name| publishes(access, &name.namespace, &name.service, ctx)))?;
    Ok(access.require_management().is_err().then(|| plan.service_keys()))
}

/// Refuses a plan that enlarges a namespace which is full.
fn require_room(plan: &Plan, namespace: &str, state: &State) -> Result<(), HandlerError> {
    let usage = state.service_usage(namespace);
    let exceeds = plan.written().any(|(name, bytes)| {
        let stored = state.instance(name).map(|stored| stored.tag_bytes());
        let growth = bytes.saturating_sub(stored.unwrap_or(0));
        (stored.is_none() && usage.instances >= NAMESPACE_MAX.instances)
            || (growth > 0 && usage.tag_bytes + growth > NAMESPACE_MAX.tag_bytes)
    });
    if exceeds { Err(full(namespace)) } else { Ok(()) }
}

fn outcome(plan: &Plan, command: Command, state: &State) -> Outcome {
    if plan.changes_nothing() {
        body(&GenericResponse { meta: WriteMeta { index: state.api_index().0 } })
    } else {
        Outcome::Propose { command, finish: Finish::WriteMeta }
    }
}

fn check_node_name(name: &str) -> Result<(), String> {
    if name.is_empty() { Err("Must provide node".to_owned()) } else { in_field("Node", check_id(name)) }
}

/// Validates a registration, and gives its addresses and its ID their usual form.
fn normalize(new: &mut CatalogRegistration) -> Result<(), String> {
    check_node_name(&new.node)?;
    if new.checks.len() > CHECKS_MAX {
        return Err(format!("Checks: a request has at most {CHECKS_MAX} checks"));
    }
    if !new.node_id.is_empty() && !is_uuid(&new.node_id) {
        return Err("Bad node ID: it must be a UUID".to_owned());
    }
    new.node_id.make_ascii_lowercase();
    in_field("Address", normalize_address(&mut new.address))?;
    // A node's address is stored within brackets, which are taken off again.
    if new.address.starts_with(['[', ']']) || new.address.ends_with(['[', ']']) {
        return Err("Address: only an IPv6 address may begin or end with a bracket".to_owned());
    }
    in_field("NodeMeta", check_node_pairs(&new.meta))?;
    in_field("TaggedAddresses", check_node_pairs(&new.tagged_addresses))?;
    check_locality(&new.locality)?;
    new.instance.iter_mut().try_for_each(|instance| in_field("Service", normalize_instance(instance)))?;
    // The output of a node's maintenance would become the reason of its instances, whose readers may lack `node:read`.
    for check in new.checks.iter_mut().filter(|it| it.service_id.is_empty() && it.kind == kind::MAINTENANCE) {
        let separator = if check.notes.is_empty() || check.output.is_empty() { "" } else { ": " };
        check.notes.extend([separator, &std::mem::take(&mut check.output)]);
    }
    new.checks.iter().try_for_each(|check| in_field("Check", validate_check(check)))
}

fn normalize_instance(instance: &mut CatalogInstance) -> Result<(), String> {
    in_field("Service", check_registered_name(&instance.name))?;
    in_field("ID", check_id(&instance.details.id))?;
    in_field("Tags", check_registered_tags(&instance.tags))?;
    in_field("Meta", check_meta(&instance.details.meta, &instance.tags))?;
    instance.details.extras.iter().try_for_each(|extras| extras.check())?;
    in_field("Address", normalize_address(&mut instance.address))
}

fn validate_check(check: &CatalogCheck) -> Result<(), String> {
    in_field("CheckID", check_id(&check.id))?;
    if check.id == SERF_HEALTH {
        return Err(format!("only a node with an agent has {SERF_HEALTH}"));
    }
    // From version 1.21 on, Consul's sessions set such a check. Here it would keep its first status.
    if check.kind == "session" {
        return Err("Type: a check of the type session is not served".to_owned());
    }
    CheckStatus::parse(&check.status).map(drop).ok_or_else(|| "Status must be passing, warning or critical".to_owned())
}

/// Validates a definition, which replies repeat as it is.
fn check_definition(json: &str) -> Result<(), String> {
    if json.len() > DEFINITION_BYTES_MAX {
        return Err(format!("Check: a Definition has at most {DEFINITION_BYTES_MAX} bytes"));
    }
    let is_valid = json.is_empty() || serde_json::from_str::<serde_json::Map<_, _>>(json).is_ok();
    if is_valid { Ok(()) } else { Err("Check: Definition must be an object".to_owned()) }
}

fn normalize_address(address: &mut String) -> Result<(), String> {
    if let Some(ip) = parse_address_or_host(address)? {
        *address = ip.to_string();
    }
    Ok(())
}
