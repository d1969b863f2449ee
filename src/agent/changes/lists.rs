//! Renders the agent's instances and checks in Consul's JSON.

use std::collections::BTreeSet;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::agent::checks::{Instance, Shown};
use crate::agent::machine::Agent;
use crate::api::service::agent_call::{AgentRequest, Read};
use crate::api::service::catalog::InstanceRow;
use crate::api::service::checks::{CheckRow, Owner};
use crate::base::service::{CheckStatus, Definition, Program};
use crate::state::service::DRAINED;
use crate::wire::body::registration::{CONTENT_HASH, ServicePermissions};
use crate::wire::class::{PERMISSION_DENIED, with_status};
use crate::wire::entry::check::{CheckRecord, kind};
use crate::wire::entry::service::InstanceDetails;

pub(super) const REFUSED: &str = "the node agent has this instance, but the servers refuse it: they have no room for \
    it, or its token has ended or may not publish it, in which case register it with another token; the agent's \
    log says which";

/// Returns the instances that a read is about.
pub(super) fn wanted<'a>(agent: &'a Agent, read: &Read, subject: &str) -> impl Iterator<Item = &'a Instance> {
    let (one, many) = match read {
        Read::Service(_) | Read::HealthById => (agent.shown_as(subject), &[][..]),
        Read::Services | Read::Checks | Read::HealthByName => (None, agent.instances()),
    };
    one.into_iter().chain(many.iter().filter(move |one| *read != Read::HealthByName || one.definition.name == subject))
}

/// Answers a read with the instances and the checks that the caller may see. A filter is applied afterwards, on the
/// handler pool.
pub(super) fn render(
    agent: &Agent,
    (read, request): (&Read, &AgentRequest),
    permissions: &ServicePermissions,
    is_loopback: bool,
) -> Result<Vec<u8>, String> {
    let writes_node = permissions.has_acls && permissions.writes_node && !request.is_token_lent;
    let shown = if is_loopback || writes_node { Shown::Private } else { Shown::Last };
    let readable = BTreeSet::from_iter(&permissions.readable);
    let is_served =
        |one: &&Instance| one.definition.details().is_some() || one.definition.namespace == permissions.namespace;
    let is_readable = |one: &&Instance| readable.contains(&one.definition.name);
    let served = || wanted(agent, read, &request.id).filter(is_served);
    if !matches!(read, Read::Services | Read::Checks) && served().any(|one| !is_readable(&one)) {
        return Err(with_status(403, format_args!("{PERMISSION_DENIED}: the token may not read this service")));
    }
    let (mut visible, wanted) = (served().filter(is_readable), &request.id);
    let found = match read {
        Read::Services => {
            let listed = visible.filter(|one| agent.checks().hidden_until(one).is_none());
            listed.map(|one| service(agent, &one.definition)).collect()
        }
        Read::Checks => {
            let of_node = node_checks(agent, shown).into_iter().filter(|_| permissions.reads_node);
            of_node.chain(visible.flat_map(|one| checks(agent, one, refusal(agent, one), shown))).collect()
        }
        Read::Service(_) => {
            let instance =
                visible.next().ok_or_else(|| with_status(404, format_args!("unknown service ID: {wanted}")))?;
            let mut json = service(agent, &instance.definition).1;
            json[CONTENT_HASH] = content_hash(agent, &instance.definition).into();
            json
        }
        Read::HealthById => {
            let unknown = || json!({ "AggregatedStatus": "critical", "Service": null, "Checks": null });
            visible.next().map_or_else(unknown, |one| health(agent, one, permissions))
        }
        Read::HealthByName => visible.map(|one| health(agent, one, permissions)).collect(),
    };
    Ok(found.to_string().into_bytes())
}

/// Returns the value that changes whenever `agent/service/ID` shows an instance otherwise.
pub(super) fn content_hash(agent: &Agent, instance: &Definition) -> String {
    hex::encode(&digest(&SHA256, service(agent, instance).1.to_string().as_bytes()).as_ref()[..8])
}

fn tags_of(instance: &Definition) -> Vec<Arc<str>> {
    instance.tags.iter().map(|tag| tag.as_str().into()).collect()
}

fn service(agent: &Agent, service: &Definition) -> (String, Value) {
    let Program { meta, extras, .. } = service.details().cloned().unwrap_or_default();
    let own_address = service.address.filter(|_| extras.host.is_empty());
    let address = own_address.map_or_else(|| extras.host.clone(), |address| address.to_string());
    let details = InstanceDetails { id: agent.consul_id(service), meta, extras: Some(Box::new(extras)) };
    let row = InstanceRow {
        id: &details.id,
        name: &service.name,
        tags: &tags_of(service),
        address: &address,
        port: service.port,
        details: Some(&details),
        is_filtered: false,
        own_address,
        indexes: None,
    };
    let mut json = row.to_json();
    json["Datacenter"] = agent.site.as_str().into();
    (details.id.clone(), json)
}

fn refusal(agent: &Agent, instance: &Instance) -> Option<&'static str> {
    agent.is_refused(&agent.consul_id(&instance.definition)).then_some(REFUSED)
}

/// Returns an instance with its checks. Those of the node count towards the status even if the caller may not see them.
///
/// Load balancers ask this, so a drain counts too. It is absent from `agent/checks`, by which Nomad restarts tasks.
fn health(agent: &Agent, instance: &Instance, permissions: &ServicePermissions) -> Value {
    let obstacle = refusal(agent, instance).or(permissions.is_drained.then_some(DRAINED));
    let (own, of_node) = (checks(agent, instance, obstacle, Shown::Last), node_checks(agent, Shown::Last));
    let has =
        |field, word: &str| own.iter().chain(&of_node).any(|(_, row)| row.get(field).is_some_and(|it| it == word));
    let status = match () {
        () if has("Type", kind::MAINTENANCE) => kind::MAINTENANCE,
        () if obstacle.is_some() || has("Status", "critical") => "critical",
        () if has("Status", "warning") => "warning",
        () => "passing",
    };
    let shown = own.into_iter().chain(of_node.into_iter().filter(|_| permissions.reads_node));
    let rows: Vec<_> = shown.map(|(_, row)| as_in_health(row)).collect();
    json!({ "AggregatedStatus": status, "Service": service(agent, &instance.definition).1, "Checks": rows })
}

/// Gives a check the fields that it has in `agent/health`, where Consul writes the struct of its Go client.
fn as_in_health(mut row: Value) -> Value {
    row["Definition"] = json!({
        "Interval": "0s", "Timeout": "0s", "DeregisterCriticalServiceAfter": "0s", "HTTP": "", "Header": null,
        "Method": "", "Body": "", "TLSServerName": "", "TLSSkipVerify": false, "TCP": "", "TCPUseTLS": false, "UDP": "",
        "GRPC": "", "OSService": "", "GRPCUseTLS": false,
    });
    if let Value::Object(fields) = &mut row {
        fields.retain(|name, _| !matches!(&**name, "Interval" | "Timeout"));
    }
    row
}

fn node_checks(agent: &Agent, shown: Shown) -> Vec<(String, Value)> {
    agent.checks().node_records(shown).map(|record| check(agent, None, record)).collect()
}

/// Returns the checks of an instance, which are critical if there is an `obstacle` to its traffic.
fn checks(agent: &Agent, instance: &Instance, obstacle: Option<&'static str>, shown: Shown) -> Vec<(String, Value)> {
    let (definition, id) = (&instance.definition, agent.consul_id(&instance.definition));
    let owner = Owner { id: &id, service: &definition.name, tags: &tags_of(definition) };
    let row = |mut record: CheckRecord<'_>| {
        if let Some(reason) = obstacle.filter(|_| !record.is_maintenance()) {
            (record.status, record.output) = (Some(CheckStatus::Critical), reason);
        }
        check(agent, Some(owner), record)
    };
    agent.checks().records(instance, shown).map(row).collect()
}

fn check(agent: &Agent, owner: Option<Owner<'_>>, record: CheckRecord<'_>) -> (String, Value) {
    let row = CheckRow { node: &agent.setup().name, owner, record, indexes: None };
    (row.id().into_owned(), row.to_json())
}
