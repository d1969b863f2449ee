//! Writes instances, nodes and checks in the JSON of Consul 1.7.3.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::api::list::filter::Filter;
use crate::api::service::checks::{CheckRow, consul_rows, node_rows, serf_row};
use crate::state::State;
use crate::state::service::{Instance, Status};
use crate::wire::body::catalog::SERVERS_SERVICE;
use crate::wire::entry::service::InstanceDetails;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::msgpack::{Encoder, owned};

use super::machines::{Machine, has_agent};
use super::member::Member;

/// An instance of a service in Consul's view.
#[derive(Clone, Copy)]
pub(super) enum Provider<'a> {
    Instance(&'a Instance),
    /// A server as an instance of the service `consul`.
    Server(Machine<'a>),
}

/// The fields of a [`Provider`].
pub(super) struct Shown<'a> {
    pub(super) id: &'a str,
    pub(super) name: &'a str,
    pub(super) tags: &'a [Arc<str>],
    address: &'a str,
    port: u16,
    details: Option<&'a InstanceDetails>,
    indexes: [u64; 2],
}

impl<'a> Provider<'a> {
    pub(super) fn machine(self, state: &'a State) -> Machine<'a> {
        match self {
            Provider::Instance(instance) => Machine::of(instance, state),
            Provider::Server(machine) => machine,
        }
    }

    pub(super) fn shown(self, state: &State) -> Shown<'a> {
        match self {
            Provider::Instance(instance @ Instance { spec, details, .. }) => {
                let extras = details.as_deref().and_then(|details| details.extras.as_deref());
                let host = extras.map(|extras| &*extras.host).filter(|host| !host.is_empty());
                Shown {
                    id: instance.consul_id(),
                    name: &spec.name.service,
                    tags: &spec.tags,
                    address: host.unwrap_or(&spec.address),
                    port: spec.port,
                    details: details.as_deref(),
                    indexes: [instance.create_index, instance.modify_index],
                }
            }
            Provider::Server(machine) => {
                let ((address, port), indexes) = (machine.server_address(), machine.indexes(state));
                Shown { id: SERVERS_SERVICE, name: SERVERS_SERVICE, tags: &[], address, port, details: None, indexes }
            }
        }
    }
}

/// An item of a list.
#[derive(Clone, Copy)]
pub(super) enum Row<'a> {
    /// An instance with its node, in one object.
    Service(Provider<'a>),
    /// An instance with its node and its checks, and whether it is unconfirmed and stands in for live ones.
    Health(Provider<'a>, bool),
    /// An instance without its node.
    Bare(Provider<'a>),
    Check(CheckRow<'a>),
    Node(Machine<'a>),
    /// A member, and whether it is named as across datacenters.
    Member(Machine<'a>, bool),
}

/// Writes rows for one caller.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) state: &'a State,
    pub(super) datacenter: &'a str,
    /// Whether the caller may see the metadata of nodes.
    pub(super) reads_nodes: bool,
    /// Whether rows have their indexes, and the tagged addresses that only repeat others. The lists of a service's
    /// instances lack them, because every change sends such a list to each of its watchers.
    pub(super) is_full: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn push(self, row: Row<'a>, out: &mut JsonBuffer) {
        match row {
            Row::Service(provider) => {
                self.open_node(provider.machine(self.state), ",\"NodeMeta\":", out);
                let shown = provider.shown(self.state);
                out.raw(",\"ServiceID\":").text(shown.id.as_bytes());
                out.raw(",\"ServiceName\":").text(shown.name.as_bytes());
                self.push_service_fields(&shown, ",\"Service", out);
            }
            Row::Health(provider, stands_in) => {
                let machine = provider.machine(self.state);
                self.push(Row::Node(machine), out.raw("{\"Node\":"));
                self.push(Row::Bare(provider), out.raw(",\"Service\":"));
                self.push_checks((provider, machine), stands_in, out.raw(",\"Checks\":"));
            }
            Row::Bare(provider) => {
                let shown = provider.shown(self.state);
                out.raw("{\"ID\":").text(shown.id.as_bytes()).raw(",\"Service\":").text(shown.name.as_bytes());
                self.push_service_fields(&shown, ",\"", out);
            }
            Row::Check(check) => return check.push(out),
            Row::Node(machine) => {
                self.open_node(machine, ",\"Meta\":", out);
                self.push_indexes(|| machine.indexes(self.state), out);
            }
            Row::Member(machine, is_wan) => {
                out.raw(&self.member(machine, is_wan).to_string());
                return;
            }
        }
        out.raw("}");
    }

    /// Returns a row in the form that a filter reads.
    pub(super) fn to_msgpack(self, row: Row<'a>) -> Vec<u8> {
        let mut out = JsonBuffer::for_value(&[]);
        Writer { is_full: true, ..self }.push(row, &mut out);
        owned(|e| pack(&serde_json::from_slice(&out.into_bytes()).unwrap_or_default(), e))
    }

    /// Writes a node without its indexes and its closing brace.
    fn open_node(self, machine: Machine<'_>, meta_field: &str, out: &mut JsonBuffer) {
        let (address, _) = machine.address();
        out.raw("{\"ID\":").text(machine.id().as_bytes()).raw(",\"Node\":").text(machine.name().as_bytes());
        out.raw(",\"Address\":").text(address.as_bytes()).raw(",\"Datacenter\":").text(self.datacenter.as_bytes());
        out.raw(",\"TaggedAddresses\":");
        if let Some(given) = machine.given_addresses() {
            push_pairs(out, given);
        } else {
            out.raw("{\"lan\":").text(address.as_bytes()).raw(",\"wan\":").text(address.as_bytes());
            if self.is_full
                && let Ok(parsed) = address.parse::<IpAddr>()
            {
                for network in [",\"lan_ipv", ",\"wan_ipv"] {
                    out.raw(network).raw(if parsed.is_ipv4() { "4\":" } else { "6\":" }).text(address.as_bytes());
                }
            }
            out.raw("}");
        }
        push_pairs(out.raw(meta_field), machine.meta().take_while(|_| self.reads_nodes));
    }

    /// Writes the fields of an instance after its name. `start` precedes the name of each.
    #[inline]
    fn push_service_fields(self, shown: &Shown<'_>, start: &str, out: &mut JsonBuffer) {
        let extras = shown.details.and_then(|details| details.extras.as_deref());
        push_tags(out.raw(start).raw("Tags\":"), shown.tags);
        out.raw(start).raw("Address\":").text(shown.address.as_bytes());
        out.raw(start).raw("Port\":").unsigned(shown.port.into());
        let meta = shown.details.into_iter().flat_map(|details| &details.meta);
        push_pairs(out.raw(start).raw("Meta\":"), meta.map(|(key, value)| (&**key, &**value)));
        if self.is_full || extras.is_some_and(|extras| !extras.tagged_addresses.is_empty()) {
            let tagged = extras.into_iter().flat_map(|extras| &extras.tagged_addresses);
            push_joined(out.raw(start).raw("TaggedAddresses\":"), ["{", "}"], tagged, |(tag, (address, port)), out| {
                out.text(tag.as_bytes()).raw(":{\"Address\":").text(address.as_bytes());
                out.raw(",\"Port\":").unsigned((*port).into()).raw("}");
            });
        }
        let [passing, warning] = extras.and_then(|extras| extras.weights).unwrap_or([1; 2]);
        out.raw(start).raw("Weights\":{\"Passing\":");
        out.numbers(|out| out.unsigned(passing.into()).raw(",\"Warning\":").unsigned(warning.into()).raw("}"));
        let overrides = extras.is_some_and(|extras| extras.enables_tag_override);
        out.raw(start).raw("EnableTagOverride\":").raw(if overrides { "true" } else { "false" });
        self.push_indexes(|| shown.indexes, out);
    }

    fn push_indexes(self, indexes: impl FnOnce() -> [u64; 2], out: &mut JsonBuffer) {
        if self.is_full {
            let [create, modify] = indexes();
            out.raw(",\"CreateIndex\":").unsigned(create).raw(",\"ModifyIndex\":").unsigned(modify);
        }
    }

    /// Writes the checks of the node, and then those of the instance.
    fn push_checks(self, (provider, machine): (Provider<'a>, Machine<'a>), stands_in: bool, out: &mut JsonBuffer) {
        let push = |check: CheckRow<'_>, out: &mut JsonBuffer| check.push(out);
        let Provider::Instance(instance @ Instance { node, .. }) = provider else {
            return push_joined(out, ["[", "]"], machine.server_checks(self.state), push);
        };
        let serf = machine.node.is_some_and(has_agent).then(|| match instance.health(stands_in) {
            (Status::Passing, reason) => serf_row(&node.name, true, reason),
            (status, _) => serf_row(&node.name, status != Status::NodeDown, ""),
        });
        let of_node = serf.into_iter().chain(node_rows(&node.name, &node.checks, instance.modify_index));
        push_joined(out, ["[", "]"], of_node.chain(consul_rows(instance, stands_in, true)), push);
    }

    fn member(self, machine: Machine<'_>, is_wan: bool) -> Value {
        let (status, (address, port)) = match machine.server {
            Some(server) => (server.status, machine.server_address()),
            None => (machine.status(self.state), machine.address()),
        };
        let name = if is_wan { [machine.name(), self.datacenter].join(".") } else { machine.name().to_owned() };
        let (id, is_server) = (machine.id(), machine.server.is_some());
        Member { id, name: &name, address, port, datacenter: self.datacenter, is_server, status }.to_json()
    }
}

/// Writes items between two brackets, with commas between them.
pub(super) fn push_joined<T>(
    out: &mut JsonBuffer,
    [open, close]: [&str; 2],
    items: impl IntoIterator<Item = T>,
    mut push: impl FnMut(T, &mut JsonBuffer),
) {
    out.raw(open);
    for (nth, item) in items.into_iter().enumerate() {
        push(item, out.raw(if nth > 0 { "," } else { "" }));
    }
    out.raw(close);
}

pub(in crate::api::service) fn push_tags<'a>(out: &mut JsonBuffer, tags: impl IntoIterator<Item = &'a Arc<str>>) {
    push_joined(out, ["[", "]"], tags, |tag, out| _ = out.text(tag.as_bytes()));
}

fn push_pairs<'a>(out: &mut JsonBuffer, pairs: impl Iterator<Item = (&'a str, &'a str)>) {
    push_joined(out, ["{", "}"], pairs, |(key, value), out| {
        _ = out.text(key.as_bytes()).raw(":").text(value.as_bytes())
    });
}

/// Returns an object of the rows that pass a filter, which may be empty.
///
/// # Errors
/// The filter is malformed, or does not fit the rows.
pub(crate) fn filter_object(rows: impl Iterator<Item = (String, Value)>, filter: &str) -> Result<Value, String> {
    let filter = Some(filter.trim()).filter(|text| !text.is_empty()).map(Filter::parse).transpose()?;
    let mut kept = Map::new();
    for (key, row) in rows {
        if filter.as_ref().map_or(Ok(true), |filter| filter.matches_consul_row(&owned(|e| pack(&row, e))))? {
            kept.insert(key, row);
        }
    }
    Ok(kept.into())
}

/// Converts a row, whose numbers are unsigned, to msgpack.
fn pack(value: &Value, e: &mut Encoder) {
    match value {
        Value::Null => e.nil(),
        Value::Bool(flag) => e.bool(*flag),
        Value::Number(number) => e.u64(number.as_u64().unwrap_or(0)),
        Value::String(text) => e.str(text),
        Value::Array(items) => {
            e.array(items.len());
            items.iter().for_each(|item| pack(item, e));
        }
        Value::Object(fields) => {
            e.map(fields.len());
            for (name, field) in fields {
                e.str(name);
                pack(field, e);
            }
        }
    }
}
