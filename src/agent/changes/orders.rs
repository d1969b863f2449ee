//! Changes the orders of maintenance: for Holdfast.ServiceMaintenance, and for programs that name a configured instance.

use crate::agent::checks::Instance;
use crate::agent::machine::Agent;
use crate::base::ascii::path_segment;
use crate::base::service::{CheckDefinition, Definition, Maintenance, SERVICES_PER_NODE_MAX};
use crate::wire::body::node_agent::MaintenanceRequest;
use crate::wire::class::with_status;

/// Maximum length of the operator's words.
const REASON_BYTES_MAX: usize = 200;

fn is_meant(request: &MaintenanceRequest, namespace: &str, name: &str, port: u16) -> bool {
    namespace == request.query.namespace && name == request.service_name && [0, port].contains(&request.port)
}

/// Returns the error for a published change that has not listed an instance: a program's maintenance outlasts it.
pub(super) fn obstacle(agent: &Agent, request: &MaintenanceRequest) -> Option<String> {
    let all = agent.instances().iter().map(|one| &*one.definition);
    let mut meant = all.filter(|one| !request.enable && is_meant(request, &one.namespace, &one.name, one.port));
    let is_ordered =
        |one: &Definition| agent.checks().orders.iter().any(|order| order.is_of_program && order.covers(one));
    let id =
        agent.consul_id(meant.find(|one| is_ordered(one) || one.checks.iter().any(CheckDefinition::is_maintenance))?);
    let remedy =
        format!("end it on the node with PUT /v1/agent/service/maintenance/{}?enable=false", path_segment(&id));
    Some(with_status(409, format_args!("the instance {id:?} stays in its program's maintenance; {remedy}")))
}

pub(super) fn log_line(
    MaintenanceRequest { service_name, port, enable, reason, query, .. }: &MaintenanceRequest,
) -> String {
    let port = if *port == 0 { String::new() } else { format!(" port={port}") };
    let name = format!("service={service_name} namespace={}{port}", query.namespace);
    if *enable { format!("maintenance begins: {name} reason={reason:?}") } else { format!("maintenance ends: {name}") }
}

/// Returns the orders after a request, or the error for its caller.
pub(super) fn changed(
    before: &[Maintenance],
    instances: &[Instance],
    request: &MaintenanceRequest,
) -> Result<Vec<Maintenance>, String> {
    let reason = &request.reason;
    if reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control) {
        return Err(with_status(400, format_args!("the reason must be one line of at most {REASON_BYTES_MAX} bytes")));
    }
    let mut orders = before.to_vec();
    orders.retain(|one| one.is_of_program || !is_meant(request, &one.namespace, &one.name, one.port));
    let services = || instances.iter().map(|one| &*one.definition);
    let meant: Vec<_> = services().filter(|one| is_meant(request, &one.namespace, &one.name, one.port)).collect();
    if meant.is_empty() && (request.enable || orders.len() == before.len()) {
        return Err(with_status(404, "the node has no such service; check its name, namespace and port"));
    }
    for Definition { namespace, name, port, .. } in meant.into_iter().filter(|_| request.enable).cloned() {
        orders.push(Maintenance { namespace, name, port, reason: reason.clone(), is_of_program: false, id: None });
    }
    Ok(pruned(orders, instances))
}

/// Returns the orders after a program has begun or ended this one.
pub(super) fn changed_by_program(
    before: &[Maintenance],
    instances: &[Instance],
    (order, is_on): (&Maintenance, bool),
) -> Vec<Maintenance> {
    let is_same = |it: &Maintenance| {
        it.is_of_program && it.is_about(&order.namespace, &order.name, order.port, order.id.as_deref())
    };
    let begun = (is_on && !before.iter().any(is_same)).then_some(order);
    pruned(before.iter().filter(|it| is_on || !is_same(it)).chain(begun).cloned().collect(), instances)
}

/// While there is room, an order outlasts its service, which may be reinstalled during the maintenance.
fn pruned(mut orders: Vec<Maintenance>, instances: &[Instance]) -> Vec<Maintenance> {
    if orders.len() > SERVICES_PER_NODE_MAX {
        orders.retain(|order| instances.iter().any(|one| order.covers(&one.definition)));
    }
    orders
}
