//! Writes instances, nodes and checks in the JSON of Consul 1.16.4.

use serde_json::Value;

use crate::api::auth::caller_acl::CallerAcl;
use crate::api::service::checks::{CheckRow, consul_rows, node_rows, serf_row};
use crate::state::State;
use crate::state::service::{Instance, Status};
use crate::wire::body::catalog::SERVERS_SERVICE;
use crate::wire::entry::kv::SERF_HEALTH;
use crate::wire::msgpack::owned;

use super::instance::InstanceRow;
use super::json::{RowOutput, derived_tags, push_indexes, push_locality};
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
#[allow(clippy::large_enum_variant)] // A row borrows its data, and is copied.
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
    Member {
        machine: Machine<'a>,
        is_wan: bool,
        has_acls: bool,
    },
}

/// Writes rows for one caller.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) state: &'a State,
    pub(super) datacenter: &'a str,
    pub(super) acl: &'a CallerAcl,
    /// Whether the caller may read every node, and write every node. Otherwise Consul's policies may allow some.
    pub(super) reads_nodes: bool,
    pub(super) writes_nodes: bool,
    /// Whether a filter reads the rows, which needs an empty object where Consul has none.
    pub(super) is_filtered: bool,
}

impl<'a> Writer<'a> {
    /// Whether the caller may see a node, its metadata and its checks.
    pub(super) fn reads_node(self, name: &str) -> bool {
        self.reads_nodes || (self.acl.has_consul_rules() && self.acl.reads_consul_node(name))
    }

    /// Writes a check. Only a caller that could have stored its definition sees the secrets in it.
    fn push_check(self, check: CheckRow<'_>, out: &mut impl RowOutput) {
        let is_by_name = self.acl.has_consul_rules() && !check.record.definition.is_empty();
        check.push(self.writes_nodes || (is_by_name && self.acl.writes_consul_node(check.node)), out);
    }

    pub(super) fn push(self, row: Row<'a>, out: &mut impl RowOutput) {
        match row {
            Row::Service(provider) => out.object(|out| {
                let machine = provider.machine(self.state);
                self.push_node_fields(machine, "NodeMeta", out);
                let shown = self.instance(provider, machine);
                shown.push_rest(true, out.field("ServiceID").string(shown.id).field("ServiceName").string(shown.name));
            }),
            Row::Health(provider, stands_in) => out.object(|out| {
                let machine = provider.machine(self.state);
                self.push(Row::Node(machine), out.field("Node"));
                self.instance(provider, machine).push(out.field("Service"));
                self.push_checks((provider, machine), stands_in, out.field("Checks"));
            }),
            Row::Bare(provider) => self.instance(provider, provider.machine(self.state)).push(out),
            Row::Check(check) => self.push_check(check, out),
            Row::Node(machine) => out.object(|out| {
                self.push_node_fields(machine, "Meta", out);
                if let Some(locality) = machine.node.and_then(|node| node.locality()) {
                    push_locality(locality, out.field("Locality"));
                }
                push_indexes(Some(machine.indexes(self.state)), out);
            }),
            Row::Member { machine, is_wan, has_acls } => out.json(&self.member(machine, is_wan, has_acls).to_string()),
        }
    }

    fn instance(self, provider: Provider<'a>, machine: Machine<'a>) -> InstanceRow<'a> {
        let shown = provider.shown();
        let (indexes, is_own) = match provider {
            Provider::Instance(instance) => {
                let is_own = machine.node.is_some_and(has_agent) && shown.address != machine.address().0;
                ([instance.create_index, instance.modify_index], is_own)
            }
            Provider::Server(_) => (machine.indexes(self.state), false),
        };
        let own_address = is_own.then(|| shown.address.parse().ok()).flatten();
        InstanceRow { is_filtered: self.is_filtered, own_address, indexes: Some(indexes), ..shown }
    }

    /// Returns a row in the form that a filter reads.
    pub(super) fn to_msgpack(self, row: Row<'a>) -> Vec<u8> {
        owned(|e| Writer { is_filtered: true, ..self }.push(row, e))
    }

    /// Writes the fields of a node, apart from its indexes.
    fn push_node_fields(self, machine: Machine<'_>, meta_field: &'static str, out: &mut impl RowOutput) {
        let (address, _) = machine.address();
        out.field("ID")
            .string(machine.node.map_or(machine.id(), |node| node.consul_id()))
            .field("Node")
            .string(machine.name());
        out.field("Address").string(address).field("Datacenter").string(self.datacenter);
        match machine.given_addresses().map(Iterator::peekable) {
            // Orbitz cannot decode an empty object.
            Some(mut given) => match given.peek() {
                None if !self.is_filtered => out.field("TaggedAddresses").json("null"),
                _ => out.field("TaggedAddresses").pairs(given),
            },
            None => out.field("TaggedAddresses").object(|out| {
                out.field("lan").string(address).field("wan").string(address);
                for tag in address.parse().into_iter().flat_map(derived_tags) {
                    out.field(tag).string(address);
                }
            }),
        }
        let reads_node = self.reads_node(machine.name());
        out.field(meta_field).pairs(machine.meta().take_while(|_| reads_node));
    }

    /// Writes the checks of the node, and then those of the instance.
    fn push_checks<O: RowOutput>(self, (provider, machine): (Provider<'a>, Machine<'a>), stands_in: bool, out: &mut O) {
        let reads_node = self.reads_node(machine.name());
        let push = |mut check: CheckRow<'_>, out: &mut O| {
            // Every reader of the service needs the status of the node's checks, but not their texts.
            if !reads_node && check.owner.is_none() && check.record.id != SERF_HEALTH {
                let notes =
                    if check.record.is_maintenance() { "Maintenance mode is enabled for this node." } else { "" };
                (check.record.notes, check.record.output, check.record.definition) = (notes, "", "");
            }
            self.push_check(check, out);
        };
        let Provider::Instance(instance @ Instance { node, .. }) = provider else {
            return out.list([CheckRow { indexes: Some(machine.indexes(self.state)), ..machine.server_check() }], push);
        };
        let indexes = [instance.create_index, instance.modify_index];
        let serf = machine.node.is_some_and(has_agent).then(|| match instance.health(stands_in) {
            (Status::Passing, reason) => serf_row(&node.name, true, reason),
            (status, _) => serf_row(&node.name, status != Status::NodeDown, ""),
        });
        let serf = serf.map(|row| CheckRow { indexes: Some(indexes), ..row });
        let of_node = serf.into_iter().chain(node_rows(&node.name, &node.checks, indexes));
        let own = consul_rows(instance, stands_in, true);
        out.list(of_node.chain(own), push);
    }

    fn member(self, machine: Machine<'_>, is_wan: bool, has_acls: bool) -> Value {
        let status = machine.server.map_or_else(|| machine.status(self.state), |server| server.status);
        let (address, port) = machine.address();
        let name = if is_wan { [machine.name(), self.datacenter].join(".") } else { machine.name().to_owned() };
        let (id, is_server) = (machine.id(), machine.server.is_some());
        Member { id, name: &name, address, port, datacenter: self.datacenter, is_server, has_acls, status }.to_json()
    }
}
