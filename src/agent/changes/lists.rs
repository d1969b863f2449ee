//! Renders `agent/services` and `agent/checks` in the JSON of Consul 1.7.3.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::agent::checks::Instance;
use crate::agent::machine::Agent;
use crate::api::service::catalog::filter_object;
use crate::api::service::checks::{CheckRow, Owner};
use crate::base::service::{CheckStatus, Definition};
use crate::wire::body::registration::{AgentServiceRequest, ServiceRights, action};
use crate::wire::class::with_status;
use crate::wire::entry::check::CheckRecord;

pub(super) const REFUSED: &str = "the node agent has this instance, but the servers refuse it: they have no room for \
    it, or its token has ended and it must be registered again; the agent's log says which";

/// Returns the instances or the checks that the caller may read.
pub(super) fn render(agent: &Agent, request: &AgentServiceRequest, rights: &ServiceRights) -> Result<Vec<u8>, String> {
    let is_visible = |one: &&Instance| {
        let one = &one.definition;
        (one.program().is_some() || one.namespace == rights.namespace) && rights.readable.contains(&one.name)
    };
    let visible = agent.instances().iter().filter(is_visible);
    let rows: Vec<_> = if request.action == action::LIST_SERVICES {
        visible.map(|one| service(agent.consul_id(&one.definition), &one.definition)).collect()
    } else {
        let of_node = agent.checks().node_records(false);
        let of_node = of_node.iter().filter(|_| rights.reads_node).map(|record| check(agent, None, record));
        of_node.chain(visible.flat_map(|instance| checks(agent, instance))).collect()
    };
    let object = filter_object(rows.into_iter(), &request.query.filter);
    object.map(|object| object.to_string().into_bytes()).map_err(|why| with_status(400, format_args!("filter: {why}")))
}

fn service(id: String, service: &Definition) -> (String, Value) {
    let row = json!({
        "ID": id,
        "Service": service.name,
        "Tags": service.tags,
        "Meta": service.program().map(|program| program.meta.clone()).unwrap_or_default(),
        "Port": service.port,
        "Address": service.address.map(|address| address.to_string()).unwrap_or_default(),
        "Weights": { "Passing": 1, "Warning": 1 },
        "EnableTagOverride": false,
    });
    (id, row)
}

fn checks(agent: &Agent, instance: &Instance) -> Vec<(String, Value)> {
    let (definition, id) = (&instance.definition, agent.consul_id(&instance.definition));
    let tags: Vec<Arc<str>> = definition.tags.iter().map(|tag| tag.as_str().into()).collect();
    let (owner, is_refused) = (Owner { id: &id, service: &definition.name, tags: &tags }, agent.is_refused(&id));
    let row = |mut record: CheckRecord<'_>| {
        if is_refused && !record.is_maintenance() {
            (record.status, record.output) = (Some(CheckStatus::Critical), REFUSED);
        }
        check(agent, Some(owner), record)
    };
    agent.checks().records(instance, false).iter().map(row).collect()
}

fn check(agent: &Agent, owner: Option<Owner<'_>>, record: CheckRecord<'_>) -> (String, Value) {
    let row = CheckRow { node: &agent.setup().name, owner, record, index: None };
    (row.id().into_owned(), row.to_json())
}
