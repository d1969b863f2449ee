//! Renders the agent's instances and checks in Consul's JSON.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::agent::checks::Instance;
use crate::agent::machine::Agent;
use crate::api::service::catalog::filter_object;
use crate::api::service::checks::{CheckRow, Owner};
use crate::base::service::{CheckStatus, Definition, Program};
use crate::wire::body::registration::{AgentServiceRequest, ServiceRights, action};
use crate::wire::class::with_status;
use crate::wire::entry::check::{CheckRecord, kind};

pub(super) const REFUSED: &str = "the node agent has this instance, but the servers refuse it: they have no room for \
    it, or its token has ended and it must be registered again; the agent's log says which";

/// Answers a read with the instances and the checks that the caller may see.
pub(super) fn render(agent: &Agent, request: &AgentServiceRequest, rights: &ServiceRights) -> Result<Vec<u8>, String> {
    let is_visible = |one: &&Instance| {
        let one = &one.definition;
        (one.program().is_some() || one.namespace == rights.namespace) && rights.readable.contains(&one.name)
    };
    let (visible, wanted) = (agent.instances().iter().filter(is_visible), &request.id);
    let with_id = || visible.clone().find(|one| agent.consul_id(&one.definition) == *wanted);
    let filtered = |rows: Vec<_>| {
        let object = filter_object(rows.into_iter(), &request.query.filter);
        object.map(Some).map_err(|why| with_status(400, format_args!("filter: {why}")))
    };
    let found = match &*request.action {
        action::LIST_SERVICES => filtered(visible.map(|one| service(agent, &one.definition)).collect())?,
        action::LIST_CHECKS => {
            let of_node = node_checks(agent).into_iter().filter(|_| rights.reads_node);
            filtered(of_node.chain(visible.flat_map(|instance| checks(agent, instance))).collect())?
        }
        action::READ_SERVICE => with_id().map(|one| service(agent, &one.definition).1),
        action::HEALTH_BY_ID => with_id().map(|one| health(agent, one, rights)),
        _ => {
            let named = visible.filter(|one| one.definition.name == *wanted);
            let rows: Vec<_> = named.map(|one| health(agent, one, rights)).collect();
            (!rows.is_empty()).then(|| rows.into())
        }
    };
    let unknown = || with_status(404, format_args!("unknown service: {wanted:?}"));
    found.map(|json: Value| json.to_string().into_bytes()).ok_or_else(unknown)
}

fn service(agent: &Agent, service: &Definition) -> (String, Value) {
    let (id, Program { meta, extras, .. }) = (agent.consul_id(service), service.program().cloned().unwrap_or_default());
    let (own, [passing, warning]) =
        (service.address.filter(|_| extras.host.is_empty()), extras.weights.unwrap_or([1, 1]));
    let at = |address: &str, port: u16| json!({ "Address": address, "Port": port });
    let mut tagged = Map::new();
    if let Some(address) = own {
        let tags = if matches!(address, IpAddr::V4(_)) { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] };
        tagged.extend(tags.map(|tag| (tag.to_owned(), at(&address.to_string(), service.port))));
    }
    tagged.extend(extras.tagged_addresses.iter().map(|(tag, (address, port))| (tag.clone(), at(address, *port))));
    let row = json!({
        "ID": id,
        "Service": service.name,
        "Tags": service.tags,
        "Meta": meta,
        "Port": service.port,
        "Address": own.map_or(extras.host, |address| address.to_string()),
        "TaggedAddresses": tagged,
        "Weights": { "Passing": passing, "Warning": warning },
        "EnableTagOverride": extras.enables_tag_override,
    });
    (id, row)
}

/// Returns an instance with its checks. Those of the node count towards the status even if the caller may not see them.
fn health(agent: &Agent, instance: &Instance, rights: &ServiceRights) -> Value {
    let (own, of_node) = (checks(agent, instance), node_checks(agent));
    let has =
        |field, word: &str| own.iter().chain(&of_node).any(|(_, row)| row.get(field).is_some_and(|it| it == word));
    let states = [("Type", kind::MAINTENANCE), ("Status", "critical"), ("Status", "warning")];
    let status = states.into_iter().find(|(field, word)| has(*field, word)).map_or("passing", |(_, word)| word);
    let is_refused = instance.definition.registered_id().is_some_and(|id| agent.is_refused(id));
    let status = if is_refused && own.is_empty() { "critical" } else { status };
    let shown = own.into_iter().chain(of_node.into_iter().filter(|_| rights.reads_node));
    let rows: Vec<_> = shown.map(|(_, row)| row).collect();
    json!({ "AggregatedStatus": status, "Service": service(agent, &instance.definition).1, "Checks": rows })
}

fn node_checks(agent: &Agent) -> Vec<(String, Value)> {
    agent.checks().node_records(false).iter().map(|record| check(agent, None, record)).collect()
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
