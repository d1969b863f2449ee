//! Writes an instance without its node in Consul's JSON, for the servers and for the agent alike.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::Value;

use crate::wire::entry::service::InstanceDetails;

use super::json::{RowOutput, derived_tags, push_indexes, push_locality, push_tags, to_value};

/// The fields of an instance.
#[derive(Default)]
pub(crate) struct InstanceRow<'a> {
    pub(crate) id: &'a str,
    pub(crate) name: &'a str,
    pub(crate) tags: &'a [Arc<str>],
    pub(crate) address: &'a str,
    pub(crate) port: u16,
    pub(crate) details: Option<&'a InstanceDetails>,
    /// Whether a filter reads the row, which needs `TaggedAddresses` even if it is empty.
    pub(crate) is_filtered: bool,
    /// The address that a program has given its agent, from which Consul derives two tagged addresses.
    pub(crate) own_address: Option<IpAddr>,
    /// The indexes at which the instance was added and last changed, which only the servers know.
    pub(crate) indexes: Option<[u64; 2]>,
}

impl InstanceRow<'_> {
    pub(super) fn push(&self, out: &mut impl RowOutput) {
        out.object(|out| self.push_rest(false, out.field("ID").string(self.id).field("Service").string(self.name)));
    }

    pub(crate) fn to_json(&self) -> Value {
        to_value(|out| self.push(out))
    }

    /// Writes the fields after the name. `is_flat` is whether they share an object with the fields of the node.
    #[inline]
    pub(super) fn push_rest(&self, is_flat: bool, out: &mut impl RowOutput) {
        let name = |flat: &'static str| if is_flat { flat } else { &flat["Service".len()..] };
        let extras = self.details.and_then(|details| details.extras.as_deref());
        push_tags(out.field(name("ServiceTags")), self.tags);
        out.field(name("ServiceAddress")).string(self.address);
        let is_of_servers = self.indexes.is_some() && !self.is_filtered;
        if self.port != 0 || is_flat || !is_of_servers {
            out.field(name("ServicePort")).number(self.port.into());
        }
        let meta = self.details.into_iter().flat_map(|details| &details.meta);
        out.field(name("ServiceMeta")).pairs(meta.map(|(key, value)| (&**key, &**value)));
        let given = extras.map(|extras| &extras.tagged_addresses).filter(|given| !given.is_empty());
        if self.is_filtered || given.is_some() || self.own_address.is_some() {
            let is_free = |tag: &&str| given.is_none_or(|given| !given.contains_key(*tag));
            let derived = self.own_address.into_iter().flat_map(derived_tags).filter(is_free);
            let given = given.into_iter().flatten().map(|(tag, (address, port))| (&**tag, &**address, *port));
            let all = given.chain(derived.map(|tag| (tag, self.address, self.port)));
            out.field(name("ServiceTaggedAddresses")).object(|out| {
                for (tag, address, port) in all {
                    out.key(tag)
                        .object(|out| _ = out.field("Address").string(address).field("Port").number(port.into()));
                }
            });
        }
        let [passing, warning] = extras.and_then(|extras| extras.weights).unwrap_or([1; 2]);
        out.field(name("ServiceWeights"))
            .object(|out| _ = out.field("Passing").number(passing.into()).field("Warning").number(warning.into()));
        let overrides = extras.is_some_and(|extras| extras.enables_tag_override);
        out.field(name("ServiceEnableTagOverride")).json(if overrides { "true" } else { "false" });
        match extras.map(|extras| &extras.locality).filter(|locality| !locality.is_empty()) {
            Some(locality) => push_locality(locality.iter().map(String::as_str), out.field(name("ServiceLocality"))),
            None if is_flat && is_of_servers => out.field("ServiceLocality").json("null"),
            None => {}
        }
        // The servers of Consul show that an instance is no part of the mesh, and its agents do not. A filter has the
        // whole of these objects among the fields that it adds.
        if is_of_servers {
            match is_flat {
                true => out.field("ServiceKind").string("").field("ServiceSocketPath").string(""),
                false => out.field("PeerName").string(""),
            };
            out.field(name("ServiceProxy")).json(r#"{"Mode":"","MeshGateway":{},"Expose":{}}"#);
            out.field(name("ServiceConnect")).json("{}");
        }
        push_indexes(self.indexes, out);
    }
}
