//! Writes instances, nodes and checks in the JSON of Consul 1.7.3.

use serde_json::Value;

use crate::api::service::checks::{CheckRow, consul_rows, node_rows, serf_row};
use crate::state::State;
use crate::state::service::{Instance, Status};
use crate::wire::body::catalog::SERVERS_SERVICE;
use crate::wire::body::node_agent::SUMMARIZED;
use crate::wire::entry::kv::SERF_HEALTH;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::msgpack::owned;

use super::instance::InstanceRow;
use super::json::{derived_tags, pack, push_indexes, push_joined, push_pairs, to_value};
use super::machines::{Machine, has_agent};
use super::member::Member;

/// An instance of a service in Consul's view.
#[derive(Clone, Copy)]
pub(super) enum Provider<'a> {
    Instance(&'a Instance),
    /// A server as an instance of the service `consul`.
    Server(Machine<'a>),
}

impl<'a> Provider<'a> {
    pub(super) fn machine(self, state: &'a State) -> Machine<'a> {
        match self {
            Provider::Instance(instance) => Machine::of(instance, state),
            Provider::Server(machine) => machine,
        }
    }

    /// Returns the fields that every list has.
    pub(super) fn shown(self) -> InstanceRow<'a> {
        match self {
            Provider::Instance(instance @ Instance { spec, details, .. }) => {
                let extras = details.as_deref().and_then(|details| details.extras.as_deref());
                let host = extras.map(|extras| &*extras.host).filter(|host| !host.is_empty());
                InstanceRow {
                    id: instance.consul_id(),
                    name: &spec.name.service,
                    tags: &spec.tags,
                    address: host.unwrap_or(&spec.address),
                    port: spec.port,
                    details: details.as_deref(),
                    ..InstanceRow::default()
                }
            }
            Provider::Server(machine) => {
                let (address, port) = machine.address();
                InstanceRow { id: SERVERS_SERVICE, name: SERVERS_SERVICE, address, port, ..InstanceRow::default() }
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

/// The end of the version of the released agent that publishes no checks, but only whether an instance passes.
const SUMMARIZING_AGENT: &str = "+holdfast.0.1.1";

/// Writes rows for one caller.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) state: &'a State,
    pub(super) datacenter: &'a str,
    /// Whether the caller may see the metadata of nodes.
    pub(super) reads_nodes: bool,
    /// Whether the caller could have stored the definitions of checks, and so may see their secrets.
    pub(super) writes_nodes: bool,
    /// Whether rows have their indexes, and the tagged addresses that only repeat others. The lists of a service's
    /// instances lack them, because every change sends such a list to each of its watchers.
    pub(super) is_full: bool,
    /// False until all servers of an upgraded cluster can store checks.
    pub(super) stores_checks: bool,
}

impl<'a> Writer<'a> {
    /// Whether an instance on this machine may have checks of which only the summary is stored.
    pub(super) fn has_only_summary(self, instance: &Instance, machine: impl FnOnce() -> Machine<'a>) -> bool {
        let says_so = |version: &str| version.ends_with(SUMMARIZING_AGENT) || version.ends_with(SUMMARIZED);
        instance.checks.is_empty()
            && machine().node.is_some_and(|it| (!self.stores_checks && has_agent(it)) || says_so(&it.version))
    }

    pub(super) fn push(self, row: Row<'a>, out: &mut JsonBuffer) {
        match row {
            Row::Service(provider) => {
                self.open_node(provider.machine(self.state), ",\"NodeMeta\":", out);
                let shown = self.instance(provider);
                out.raw(",\"ServiceID\":").text(shown.id.as_bytes());
                out.raw(",\"ServiceName\":").text(shown.name.as_bytes());
                shown.push_rest(",\"Service", out);
            }
            Row::Health(provider, stands_in) => {
                let machine = provider.machine(self.state);
                self.push(Row::Node(machine), out.raw("{\"Node\":"));
                self.instance(provider).push(out.raw(",\"Service\":"));
                self.push_checks((provider, machine), stands_in, out.raw(",\"Checks\":"));
                out.raw("}");
            }
            Row::Bare(provider) => self.instance(provider).push(out),
            Row::Check(check) => check.push(self.writes_nodes, out),
            Row::Node(machine) => {
                self.open_node(machine, ",\"Meta\":", out);
                push_indexes(self.is_full.then(|| machine.indexes(self.state)), out);
                out.raw("}");
            }
            Row::Member(machine, is_wan) => _ = out.raw(&self.member(machine, is_wan).to_string()),
        }
    }

    fn instance(self, provider: Provider<'a>) -> InstanceRow<'a> {
        let shown = provider.shown();
        if !self.is_full {
            return shown;
        }
        let machine = provider.machine(self.state);
        let (indexes, is_own) = match provider {
            Provider::Instance(instance) => {
                let is_own = machine.node.is_some_and(has_agent) && shown.address != machine.address().0;
                ([instance.create_index, instance.modify_index], is_own)
            }
            Provider::Server(_) => (machine.indexes(self.state), false),
        };
        let own_address = shown.address.parse().ok().filter(|_| is_own);
        InstanceRow { is_full: true, own_address, indexes: Some(indexes), ..shown }
    }

    /// Returns a row in the form that a filter reads.
    pub(super) fn to_msgpack(self, row: Row<'a>) -> Vec<u8> {
        owned(|e| pack(&to_value(|out| Writer { is_full: true, ..self }.push(row, out)), e))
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
            for tag in self.is_full.then(|| address.parse().ok()).flatten().into_iter().flat_map(derived_tags) {
                out.raw(",").text(tag.as_bytes()).raw(":").text(address.as_bytes());
            }
            out.raw("}");
        }
        push_pairs(out.raw(meta_field), machine.meta().take_while(|_| self.reads_nodes));
    }

    /// Writes the checks of the node, and then those of the instance.
    fn push_checks(self, (provider, machine): (Provider<'a>, Machine<'a>), stands_in: bool, out: &mut JsonBuffer) {
        let push = |mut check: CheckRow<'_>, out: &mut JsonBuffer| {
            // Every reader of the service needs the status of the node's checks, but not their texts.
            if !self.reads_nodes && check.owner.is_none() && check.record.id != SERF_HEALTH {
                let notes =
                    if check.record.is_maintenance() { "Maintenance mode is enabled for this node." } else { "" };
                (check.record.notes, check.record.output, check.record.definition) = (notes, "", "");
            }
            check.push(self.writes_nodes, out);
        };
        let Provider::Instance(instance @ Instance { node, .. }) = provider else {
            return push_joined(out, ["[", "]"], [machine.server_check()], push);
        };
        let serf = machine.node.is_some_and(has_agent).then(|| match instance.health(stands_in) {
            (Status::Passing, reason) => serf_row(&node.name, true, reason),
            (status, _) => serf_row(&node.name, status != Status::NodeDown, ""),
        });
        let of_node = serf.into_iter().chain(node_rows(&node.name, &node.checks, instance.modify_index));
        let own = consul_rows(instance, self.has_only_summary(instance, || machine), stands_in, true);
        push_joined(out, ["[", "]"], of_node.chain(own), push);
    }

    fn member(self, machine: Machine<'_>, is_wan: bool) -> Value {
        let status = machine.server.map_or_else(|| machine.status(self.state), |server| server.status);
        let (address, port) = machine.address();
        let name = if is_wan { [machine.name(), self.datacenter].join(".") } else { machine.name().to_owned() };
        let (id, is_server) = (machine.id(), machine.server.is_some());
        Member { id, name: &name, address, port, datacenter: self.datacenter, is_server, status }.to_json()
    }
}
