//! Writes an instance without its node in Consul's JSON, for the servers and for the agent alike.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::Value;

use crate::wire::entry::service::InstanceDetails;
use crate::wire::json::buffer::JsonBuffer;

use super::json::{derived_tags, push_indexes, push_joined, push_pairs, push_tags, to_value};

/// The fields of an instance.
#[derive(Default)]
pub(crate) struct InstanceRow<'a> {
    pub(crate) id: &'a str,
    pub(crate) name: &'a str,
    pub(crate) tags: &'a [Arc<str>],
    pub(crate) address: &'a str,
    pub(crate) port: u16,
    pub(crate) details: Option<&'a InstanceDetails>,
    /// Whether `TaggedAddresses` is written even if it is empty.
    pub(crate) is_full: bool,
    /// The address that a program has given its agent, from which Consul derives two tagged addresses.
    pub(crate) own_address: Option<IpAddr>,
    /// The indexes at which the instance was added and last changed, which only the servers know.
    pub(crate) indexes: Option<[u64; 2]>,
}

impl InstanceRow<'_> {
    pub(super) fn push(&self, out: &mut JsonBuffer) {
        out.raw("{\"ID\":").text(self.id.as_bytes()).raw(",\"Service\":").text(self.name.as_bytes());
        self.push_rest(",\"", out);
    }

    pub(crate) fn to_json(&self) -> Value {
        to_value(|out| self.push(out))
    }

    /// Writes the fields after the name, and the closing brace. `start` precedes the name of each field.
    #[inline]
    pub(super) fn push_rest(&self, start: &str, out: &mut JsonBuffer) {
        let extras = self.details.and_then(|details| details.extras.as_deref());
        push_tags(out.raw(start).raw("Tags\":"), self.tags);
        out.raw(start).raw("Address\":").text(self.address.as_bytes());
        out.raw(start).raw("Port\":").unsigned(self.port.into());
        let meta = self.details.into_iter().flat_map(|details| &details.meta);
        push_pairs(out.raw(start).raw("Meta\":"), meta.map(|(key, value)| (&**key, &**value)));
        let given = extras.map(|extras| &extras.tagged_addresses).filter(|given| !given.is_empty());
        if self.is_full || given.is_some() {
            let is_free = |tag: &&str| given.is_none_or(|given| !given.contains_key(*tag));
            let derived = self.own_address.into_iter().flat_map(derived_tags).filter(is_free);
            let given = given.into_iter().flatten().map(|(tag, (address, port))| (&**tag, &**address, *port));
            let all = given.chain(derived.map(|tag| (tag, self.address, self.port)));
            push_joined(out.raw(start).raw("TaggedAddresses\":"), ["{", "}"], all, |(tag, address, port), out| {
                out.text(tag.as_bytes()).raw(":{\"Address\":").text(address.as_bytes());
                out.raw(",\"Port\":").unsigned(port.into()).raw("}");
            });
        }
        let [passing, warning] = extras.and_then(|extras| extras.weights).unwrap_or([1; 2]);
        out.raw(start).raw("Weights\":{\"Passing\":");
        out.numbers(|out| out.unsigned(passing.into()).raw(",\"Warning\":").unsigned(warning.into()).raw("}"));
        let overrides = extras.is_some_and(|extras| extras.enables_tag_override);
        out.raw(start).raw("EnableTagOverride\":").raw(if overrides { "true" } else { "false" });
        push_indexes(self.indexes, out);
        out.raw("}");
    }
}
