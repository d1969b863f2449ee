//! Nodes that run no agent, which callers of Consul's catalog describe.
//!
//! Such a node is an ordinary one without a secret. No registration of an agent can produce that, and nobody can
//! authenticate as the node. It is always ready.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{Section, tag};
use crate::wire::entry::CommandTag;
use crate::wire::entry::catalog::{AGENTLESS, CatalogRegistration};
use crate::wire::msgpack::Msg;
use crate::wire_structs;

use super::{Node, NodeStatus};

/// The attribute in which agents report their address.
const ADDRESS: &str = "unique.network.ip-address";
/// The attribute with the ID that a later registration has given the node. Its first ID stays the key of its rows.
const GIVEN_ID: &str = "consul.node_id";
/// The attributes with the region and the zone.
const LOCALITY: [&str; 2] = ["consul.locality.region", "consul.locality.zone"];

wire_structs! {
    /// A node without an agent, in the form in which an agent would send it.
    pub struct Description {
        id: String = "ID",
        name: String = "Name",
        datacenter: String = "Datacenter",
        http_addr: String = "HTTPAddr",
        status: String = "Status",
        attributes: BTreeMap<String, String> = "Attributes",
        meta: BTreeMap<String, String> = "Meta",
        tagged_addresses: BTreeMap<String, String> = "TaggedAddresses",
    }
}

/// Encodes the node that a registration describes. Consul's API shows it with `shown_id`.
pub(in crate::state) fn encode(id: &str, shown_id: &str, new: &CatalogRegistration) -> Vec<u8> {
    let address = &new.address;
    let attributes = [(AGENTLESS, "true"), (ADDRESS, address)].into_iter();
    let attributes = attributes.chain((shown_id != id).then_some((GIVEN_ID, shown_id)));
    let attributes = attributes.chain(LOCALITY.into_iter().zip(new.locality.iter().map(String::as_str)));
    let description = Description {
        id: id.to_owned(),
        name: new.node.clone(),
        datacenter: new.datacenter.clone(),
        http_addr: if address.contains(':') { format!("[{address}]:0") } else { format!("{address}:0") },
        status: NodeStatus::Ready.as_str().to_owned(),
        attributes: attributes.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        meta: new.meta.clone(),
        tagged_addresses: new.tagged_addresses.clone(),
    };
    description.to_bytes()
}

impl Node {
    /// Returns whether the node was registered through Consul's catalog. It then has no agent and no `serfHealth`.
    pub(crate) fn is_agentless(&self) -> bool {
        self.secret_id.is_empty()
    }

    /// Returns the ID that Consul's API shows.
    pub(crate) fn consul_id(&self) -> &str {
        let mut attributes = self.is_agentless().then(|| self.pairs("Attributes")).into_iter().flatten();
        attributes.find(|(name, _)| *name == GIVEN_ID).map_or(&self.id, |(_, id)| id)
    }

    /// Returns the region and the zone of a node without an agent, if it was given any.
    pub(crate) fn locality(&self) -> Option<[&str; 2]> {
        let find = |wanted: &str| Some(self.pairs("Attributes").find(|(name, _)| *name == wanted)?.1);
        if self.is_agentless() { Some([find(LOCALITY[0])?, find(LOCALITY[1])?]) } else { None }
    }

    /// Returns the IP address or the host name of a node without an agent.
    pub(in crate::state) fn given_address(&self) -> &str {
        self.http_addr.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }
}

impl State {
    /// Returns the node without an agent that has this name in any letter case. There is at most one.
    pub(crate) fn agentless_node(&self, name: &str) -> Option<&Arc<Node>> {
        self.nodes_named(name).find(|node| node.is_agentless())
    }
}

/// This section has no rows. Stored snapshots have it, and digests must match those of 0.1.4.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::AGENTLESS,
    name: "nodes without an agent",
    introduced_with: Some(CommandTag::CatalogRegister),
    index: |state| state.nodes.agentless_index,
    rows: |_| Box::new(std::iter::empty()),
    restore_row: |_, d| Err(d.error("the section of the nodes without an agent has no rows")),
    restore_index: |state, index| state.nodes.agentless_index = index,
    reconcile: |_, _, _| {},
    on_restore: |restored, current, at| {
        if current.nodes.agentless_index != Index(0) {
            restored.nodes.agentless_index = at;
        }
    },
    lower_indexes: |state, most| state.nodes.agentless_index = most,
    listed_rows: |_| 0,
    nomad_rows: None,
};
