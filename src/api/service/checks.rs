//! Shows checks: in Consul's JSON, for the servers and for the agent alike, and in holdfast's own replies.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::api::auth::caller_acl::CallerAcl;
use crate::api::node::read::may_see;
use crate::base::service::CheckStatus;
use crate::config::node::url::CheckUrl;
use crate::state::State;
use crate::state::service::{Instance, Status};
use crate::wire::body::node_agent::ShownHealth;
use crate::wire::body::service::{HealthCheck, ServiceInstance};
use crate::wire::class::server::says_instance_is_refused;
use crate::wire::entry::check::{CheckList, CheckRecord};
use crate::wire::entry::service::InstanceDetails;
use crate::wire::msgpack::{Encoder, Fields, Msg};

use super::catalog::{RowOutput, push_indexes, push_tags, to_value};

/// The notes that Consul gives the maintenance of a node, and that of an instance, if it has no reason.
const NO_REASON: [&str; 2] = [
    "Maintenance mode is enabled for this node, but no reason was provided. This is a default message.",
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default message.",
];

/// The instance to which a check belongs.
#[derive(Clone, Copy)]
pub(crate) struct Owner<'a> {
    /// The ID that Consul's API shows.
    pub(crate) id: &'a str,
    pub(crate) service: &'a str,
    pub(crate) tags: &'a [Arc<str>],
}

/// A check with its place.
#[derive(Clone, Copy)]
pub(crate) struct CheckRow<'a> {
    /// The name of the node.
    pub(crate) node: &'a str,
    /// `None` for a check of the node.
    pub(crate) owner: Option<Owner<'a>>,
    pub(crate) record: CheckRecord<'a>,
    /// The indexes at which the check's owner was added and last changed, which only the servers know.
    pub(crate) indexes: Option<[u64; 2]>,
}

impl<'a> CheckRow<'a> {
    fn of_instance(instance: &'a Instance, record: CheckRecord<'a>) -> CheckRow<'a> {
        let owner = Owner { id: instance.consul_id(), service: &instance.spec.name.service, tags: &instance.spec.tags };
        CheckRow {
            node: &instance.node.name,
            owner: Some(owner),
            record,
            indexes: Some([instance.create_index, instance.modify_index]),
        }
    }

    /// Returns the ID that the check was given, or the one that Consul would give it.
    pub(crate) fn id(&self) -> Cow<'a, str> {
        self.record.consul_id(self.owner.map(|owner| owner.id))
    }

    /// Like [`CheckRow::id`], for the name.
    fn name(&self) -> Cow<'a, str> {
        match self.owner.filter(|_| self.record.name.is_empty()) {
            None => self.record.name.into(),
            Some(_) if self.record.is_maintenance() => "Service Maintenance Mode".into(),
            Some(owner) => ["Service '", owner.service, "' check"].concat().into(),
        }
    }

    /// Returns the word for the status. A check without a result is critical.
    pub(super) fn status(&self) -> &'static str {
        self.record.status.unwrap_or(CheckStatus::Critical).as_str()
    }

    /// Writes the check with the fields of Consul 1.16.4. `has_secrets` is whether its definition is written whole.
    pub(super) fn push(&self, has_secrets: bool, out: &mut impl RowOutput) {
        let Owner { id, service, tags } = self.owner.unwrap_or(Owner { id: "", service: "", tags: &[] });
        let CheckRecord { notes, output, definition, .. } = self.record;
        let (notes, output) = match (self.record.is_maintenance() && notes.is_empty(), output) {
            (false, _) => (notes, output),
            (true, "") => (NO_REASON[usize::from(self.owner.is_some())], ""),
            (true, reason) => (reason, ""),
        };
        out.object(|out| {
            out.field("Node").string(self.node).field("CheckID").string(&self.id());
            out.field("Name").string(&self.name()).field("Status").string(self.status());
            out.field("Notes").string(notes).field("Output").string(output);
            out.field("ServiceID").string(id).field("ServiceName").string(service);
            push_tags(out.field("ServiceTags"), tags);
            out.field("Type").string(self.record.kind);
            let [interval, timeout] = self.record.times;
            out.field("Interval").string(interval).field("Timeout").string(timeout).field("ExposedPort").number(0);
            let shown: Cow<'_, str> = match definition {
                "" => "{}".into(),
                _ if has_secrets => definition.into(),
                _ => without_secrets(definition).into(),
            };
            out.field("Definition").json(&shown);
            push_indexes(self.indexes, out);
        });
    }

    pub(crate) fn to_json(self) -> Value {
        to_value(|out| self.push(false, out))
    }

    fn shown(self) -> HealthCheck {
        let [kind, target, status, output] =
            [self.record.kind, self.record.target, self.status(), self.record.output].map(str::to_owned);
        let (id, name) = (self.id().into_owned(), self.name().into_owned());
        HealthCheck { id, name, kind, target, status, output, is_of_node: self.owner.is_none() }
    }
}

/// Returns the JSON of a check's definition without its headers, body and command, and its URL's credentials and query.
fn without_secrets(definition: &str) -> String {
    let mut fields: Map<String, Value> = serde_json::from_str(definition).unwrap_or_default();
    fields.retain(|name, _| !matches!(&**name, "Header" | "Body" | "ScriptArgs"));
    if let Some(url) = fields.get_mut("HTTP") {
        let parsed = url.as_str().and_then(|text| CheckUrl::parse(text).ok());
        *url = parsed.map(|url| url.without_secrets()).unwrap_or_default().into();
    }
    Value::from(fields).to_string()
}

/// Returns the rows of a node's checks.
pub(super) fn node_rows<'a>(
    node: &'a str,
    checks: &'a CheckList,
    indexes: [u64; 2],
) -> impl Iterator<Item = CheckRow<'a>> {
    checks.iter().map(move |record| CheckRow { node, owner: None, record, indexes: Some(indexes) })
}

/// Returns the check that stands for the liveness of a node. `caveat`, unless it is empty, is the output.
pub(super) fn serf_row<'a>(node: &'a str, is_alive: bool, caveat: &'a str) -> CheckRow<'a> {
    let (status, output) = match is_alive {
        true => (Some(CheckStatus::Passing), "Agent alive and reachable"),
        false => (Some(CheckStatus::Critical), "Agent not live or unreachable"),
    };
    let output = if caveat.is_empty() { output } else { caveat };
    let record = CheckRecord { id: "serfHealth", name: "Serf Health Status", status, output, ..Default::default() };
    CheckRow { node, owner: None, record, indexes: None }
}

/// Returns the rows of an instance's own checks for Consul's API.
///
/// Clients judge an instance by checks alone, and Consul has none for a drain or a refusal. So unless a critical check
/// that the caller sees explains the instance's reason, its rows have that reason and are critical if it gets no
/// traffic. An instance without a check then gets one.
pub(super) fn consul_rows(
    instance: &Instance,
    stands_in: bool,
    sees_node_checks: bool,
) -> impl Iterator<Item = CheckRow<'_>> {
    let (status, reason) = instance.health(stands_in);
    let is_explained = instance.checks.worst() == CheckStatus::Critical
        || (sees_node_checks && status == Status::Failing && instance.node.checks.worst() == CheckStatus::Critical);
    let is_overruled = !reason.is_empty() && !is_explained;
    let placeholder = CheckRecord { status: Some(instance.checks.worst()), ..CheckRecord::default() };
    let is_omitted = instance.checks.is_omitted();
    let needs_placeholder = is_omitted || (instance.checks.is_empty() && is_overruled);
    let placeholder = needs_placeholder.then_some(placeholder);
    instance.checks.iter().filter(move |_| !is_omitted).chain(placeholder).map(move |mut record| {
        if is_overruled {
            record.output = reason;
            record.status = if status == Status::Passing { record.status } else { Some(CheckStatus::Critical) };
        } else if is_omitted && record.is_critical() {
            record.output = instance.spec.failure.as_deref().unwrap_or_default();
        } else if record.output.is_empty() && !record.is_maintenance() && says_instance_is_refused(reason) {
            // During a shortage, the checks of a refused instance have no room for their outputs.
            record.output = reason;
        }
        CheckRow::of_instance(instance, record)
    })
}

/// Returns the checks of a node and the conditions of its agent. A caller that may not read the node gets only the names
/// and the statuses of the checks, and one that may read it in the catalog also their outputs.
pub(super) fn node_health(node_id: &str, acl: &CallerAcl, state: &State) -> ShownHealth {
    let Some(report) = state.node_report(node_id) else { return ShownHealth::default() };
    let checks = node_rows("", &report.checks, [0; 2]).map(CheckRow::shown);
    if acl.node_read() {
        return ShownHealth { checks: checks.collect(), conditions: report.conditions.clone() };
    }
    let has_outputs = may_see(node_id, acl, state);
    let reduced = |check: HealthCheck| {
        let output = if has_outputs { check.output } else { String::new() };
        HealthCheck { target: String::new(), output, ..check }
    };
    ShownHealth { checks: checks.map(reduced).collect(), conditions: Vec::new() }
}

/// Writes an instance as a [`ServiceInstance`]. `stands_in` is as in [`Instance::health`].
pub(super) fn encode_checked(instance: &Instance, stands_in: bool, acl: &CallerAcl, state: &State, e: &mut Encoder) {
    let mut health = node_health(&instance.node.id, acl, state);
    health.checks.splice(..0, instance.own_checks().map(|record| CheckRow::of_instance(instance, record).shown()));
    // The catalog does not show what an agent's check calls.
    if acl.has_consul_rules() {
        health.checks.iter_mut().for_each(|check| check.target.clear());
    }
    e.map(ServiceInstance::COUNT);
    instance.encode_health_fields(stands_in, e);
    health.encode_fields(e);
    let none = InstanceDetails::default();
    let details = instance.details.as_deref().unwrap_or(&none);
    ["State", instance.state(), "GivenID", &details.id, "Meta"].into_iter().for_each(|text| e.str(text));
    details.meta.encode(e);
}
