//! Renders `agent/services` and `agent/checks` in the JSON of Consul 1.7.3.

use serde_json::{Value, json};

use crate::agent::checks::{Health, Instance};
use crate::agent::machine::Agent;
use crate::api::service::catalog::filter_object;
use crate::base::service::Probe;
use crate::wire::body::registration::{AgentServiceRequest, ServiceRights, action};
use crate::wire::class::with_status;

/// Returns the instances or the checks that the caller may read.
pub(super) fn render(agent: &Agent, request: &AgentServiceRequest, rights: &ServiceRights) -> Result<Vec<u8>, String> {
    let is_visible = |one: &&Instance| {
        (one.registered.is_some() || one.service.namespace == rights.namespace)
            && rights.readable.contains(&one.service.name)
    };
    let rows = agent.instances().iter().filter(is_visible).flat_map(|instance| match &*request.action {
        action::LIST_SERVICES => vec![service(agent.consul_id(instance), instance)],
        _ => checks(agent, instance),
    });
    let object = filter_object(rows, &request.query.filter);
    object.map(|object| object.to_string().into_bytes()).map_err(|why| with_status(400, format_args!("filter: {why}")))
}

fn service(id: String, instance: &Instance) -> (String, Value) {
    let service = &instance.service;
    let row = json!({
        "ID": id,
        "Service": service.name,
        "Tags": service.tags,
        "Meta": instance.registration().map(|stored| stored.meta.clone()).unwrap_or_default(),
        "Port": service.port,
        "Address": service.address.map(|address| address.to_string()).unwrap_or_default(),
        "Weights": { "Passing": 1, "Warning": 1 },
        "EnableTagOverride": false,
    });
    (id, row)
}

/// Returns the instance's own check, and the one by which Consul shows a maintenance.
fn checks(agent: &Agent, instance: &Instance) -> Vec<(String, Value)> {
    let (service, service_id) = (&instance.service, agent.consul_id(instance));
    let row = |id: String, kind: &str, is_passing: bool, output: &str, notes: &str| {
        let row = json!({
            "Node": agent.setup().name,
            "CheckID": id,
            "Name": format!("Service '{}' check", service.name),
            "Status": if is_passing { "passing" } else { "critical" },
            "Notes": notes,
            "Output": output,
            "ServiceID": service_id,
            "ServiceName": service.name,
            "ServiceTags": service.tags,
            "Type": kind,
        });
        (id, row)
    };
    let (kind, output) = match (&service.check, &instance.registered) {
        (None, Some(registered)) => ("ttl", &registered.note),
        (Some(check), _) if matches!(check.probe, Probe::Tcp(_)) => ("tcp", &instance.reason),
        _ => ("http", &instance.reason),
    };
    let id = instance.registration().and_then(|stored| Some(stored.check.as_ref()?.id.clone()));
    let id = id.or_else(|| service.check.as_ref().map(|_| format!("service:{service_id}")));
    let is_refused = agent.is_refused(&service_id);
    let output = if is_refused { super::REFUSED } else { output.as_str() };
    let own = id.map(|id| row(id, kind, instance.health == Health::Passing && !is_refused, output, ""));
    let maintenance = instance.maintenance(agent.maintenance());
    let maintenance =
        maintenance.map(|why| row(format!("_service_maintenance:{service_id}"), "maintenance", false, "", why));
    own.into_iter().chain(maintenance).collect()
}
