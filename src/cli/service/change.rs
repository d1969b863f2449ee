//! `service delete` and `service maintenance`, which take an instance by the ID that is shown or by its long ID.

use std::collections::BTreeSet;
use std::io::Write;

use serde_json::json;

use crate::base::ascii::path_segment;
use crate::base::service::names_node;
use crate::cli::{Context, Exit, Failure, output};
use crate::client::Error;
use crate::client::body::Node;
use crate::wire::body::node_agent::MaintenanceRequest;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::{GenericResponse, QueryOptions, WriteRequest};
use crate::wire::body::service::ServiceDeleteRequest;
use crate::wire::body::service::ServiceInstance;
use crate::wire::class::ErrorKind;
use crate::wire::entry::catalog::AGENTLESS;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;

use super::{ALL_NAMESPACES, Column, NODE, instances_by, print_instances, select, shown_id, unknown};

/// Maximum number of instances that are offered as a choice.
const CHOICES_MAX: usize = 20;
const NODE_ID: Column = ("Node ID", |one| output::clean(&one.registration.node_id));

fn has_id(one: &ServiceInstance, id: &str) -> bool {
    one.given_id == id || one.registration.id == id
}

/// Removes the instance `id` of the service `name`. `node` is empty for any node.
pub(super) fn delete(
    context: &Context,
    out: &mut dyn Write,
    namespace: &str,
    (name, id, node): (&str, &str, &str),
) -> Result<Exit, Failure> {
    if namespace == ALL_NAMESPACES {
        return Err(Failure::Usage("--namespace must name the one namespace of the instance".to_owned()));
    }
    // Nomad's servers delete by the long ID alone, so find it here. A token may be allowed to delete but not to read.
    let of_leader = QueryOptions { namespace: namespace.to_owned(), ..context.fresh_query() };
    let found = match instances_by(context, name, &of_leader) {
        Ok(all) if all.is_empty() => return Err(unknown(context, namespace, name)),
        Ok(all) => Some(choose(context, out, all, (name, id, node))?),
        Err(error) if error.refusal().is_none() => return Err(error.into()),
        Err(_) => None,
    };
    let write = WriteRequest { namespace: namespace.to_owned(), ..context.write() };
    let exact = found.as_ref().map_or(id, |one| &one.registration.id);
    let request =
        ServiceDeleteRequest { id: exact.to_owned(), service_name: name.to_owned(), node: node.to_owned(), write };
    let reply = context.client().invoke(methods::ServiceDeleteById, &request)?;
    context.done(out, "Removed instance", id, reply.meta.index)?;
    if !context.json && found.as_ref().is_none_or(|one| !is_agentless(context, &one.registration.node_id)) {
        writeln!(out, "The instance returns only if an agent still has it.")?;
        if let Some(one) = found.filter(|one| !one.node_name.is_empty()) {
            let (node, id) = (NODE.1(&one), path_segment(&one.given_id));
            let or = if id.is_empty() { id } else { format!(", or send it PUT /v1/agent/service/deregister/{id}") };
            writeln!(out, "To make the agent of {node} forget the instance, remove it from that agent's files{or}")?;
        }
    }
    Ok(Exit::Done)
}

/// Returns the one instance that has the ID and is on the node. If several have, prints them and fails.
fn choose(
    context: &Context,
    out: &mut dyn Write,
    mut all: Vec<ServiceInstance>,
    (name, id, node): (&str, &str, &str),
) -> Result<ServiceInstance, Failure> {
    let is_on_node = |one: &ServiceInstance| names_node(node, &one.node_name, &one.registration.node_id);
    all.retain(|one| has_id(one, id) && (node.is_empty() || is_on_node(one)));
    let nodes = all.iter().map(|one| &one.registration.node_id).collect::<BTreeSet<_>>().len();
    if nodes > 1 {
        if !context.json {
            print_instances(out, &all[..all.len().min(CHOICES_MAX)], false, &[NODE, NODE_ID])?;
        }
        let what = if node.is_empty() { "name or ID" } else { "ID" };
        return Err(Failure::Other(format!(
            "{nodes} nodes have an instance {id:?} of {name:?}, so nothing was removed: \
             give the {what} of one with --node"
        )));
    }
    all.into_iter().max_by_key(|one| one.registration.id == id).ok_or_else(|| {
        let place = if node.is_empty() { String::new() } else { format!(" on the node {node:?}") };
        Failure::Other(format!("the service {name:?} has no instance {id:?}{place}; see \"holdfast service info\""))
    })
}

/// Whether the node is known to have no agent. The token may lack the permission to find out.
fn is_agentless(context: &Context, node_id: &str) -> bool {
    let request = NodeSpecificRequest { node_id: node_id.to_owned(), secret_id: String::new(), query: context.query() };
    let reply = context.client().invoke(methods::NodeGetNode, &request);
    reply.is_ok_and(|reply| Node::from_bytes(&reply.node.0).is_ok_and(|node| node.attributes.contains_key(AGENTLESS)))
}

/// Begins or ends a maintenance. `id`, or else the request's name of a service, may be the ID of one instance.
pub(super) fn maintenance(
    context: &Context,
    out: &mut dyn Write,
    (node, id): (&str, Option<&str>),
    mut request: MaintenanceRequest,
) -> Result<Exit, Failure> {
    let one = meant_instance(context, &request, id)?;
    if let Some(own) = one.as_ref().map(|one| &one.registration) {
        (request.service_name, request.port) = (own.service_name.clone(), u16::try_from(own.port).unwrap_or(0));
    }
    let reply: Result<GenericResponse, Error> = context.client().invoke(methods::ServiceMaintenance, &request);
    reply.map_err(|error| match error.kind() {
        ErrorKind::NoPathToNode => {
            Failure::Other(format!("the agent of node {node:?} is not connected: start it, or drain the node"))
        }
        _ => error.into(),
    })?;
    let MaintenanceRequest { node_id, service_name, enable, .. } = request;
    if context.json {
        output::json(out, &json!({ "node_id": node_id, "service": service_name, "maintenance": enable }))?;
    } else {
        let state = if enable { "in maintenance, and gets no traffic until --disable" } else { "out of maintenance" };
        let subject = one.map_or_else(|| "Service".to_owned(), |one| format!("Instance {} of", shown_id(&one)));
        writeln!(
            out,
            "{} on node {} is {state}",
            output::clean(&format!("{subject} {service_name}")),
            output::clean(node)
        )?;
    }
    Ok(Exit::Done)
}

/// Returns the instance that the user has named by its ID, or `None` if the user has named a service.
fn meant_instance(
    context: &Context,
    MaintenanceRequest { node_id, service_name, port, enable, query, .. }: &MaintenanceRequest,
    id: Option<&str>,
) -> Result<Option<ServiceInstance>, Failure> {
    let query = QueryOptions { namespace: query.namespace.clone(), ..context.fresh_query() };
    let all = match id {
        Some(_) => select(context, service_name, node_id, &query)?,
        // A whole service needs neither a leader nor the permission to read it.
        None => select(context, "", node_id, &QueryOptions { allow_stale: true, ..query }).unwrap_or_default(),
    };
    if id.is_none() && (*port != 0 || all.iter().any(|one| one.registration.service_name == *service_name)) {
        return Ok(None);
    }
    let Some(one) = all.iter().find(|one| has_id(one, id.unwrap_or(service_name))) else {
        let missing =
            |id| format!("the node has no instance {id:?} of {service_name:?}; see \"holdfast service info\"");
        return id.map_or(Ok(None), |id| Err(Failure::Other(missing(id))));
    };
    // An agent keeps an operator's maintenance by the name and the port.
    let own = &one.registration;
    let mut others = all.iter().filter(|other| other.registration.id != own.id);
    match others.find(|other| {
        let other = &other.registration;
        other.service_name == own.service_name && [0, other.port].contains(&own.port)
    }) {
        Some(other) => Err(Failure::Other(format!(
            "no port tells the instance {:?} from {:?}, so nothing was changed: name only the service to change both, \
             or send the node's agent PUT /v1/agent/service/maintenance/{}?enable={enable}",
            shown_id(one),
            shown_id(other),
            path_segment(shown_id(one))
        ))),
        None => Ok(Some(one.clone())),
    }
}
