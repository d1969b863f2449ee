//! Writes instances, nodes and checks in the JSON of Consul 1.7.3.

use std::sync::Arc;

use serde_json::{Map, Value};

use crate::api::list::filter::Filter;
use crate::api::service::checks::{CheckRow, consul_rows, node_rows};
use crate::state::node::Node;
use crate::state::service::Instance;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::msgpack::{Encoder, owned};

/// An item of a list.
#[derive(Clone, Copy)]
pub(super) enum Row<'a> {
    Service(&'a Instance),
    /// An instance with its checks, and whether it is unconfirmed and stands in for live ones.
    Health(&'a Instance, bool),
    Check(CheckRow<'a>),
    Node(&'a Node),
}

impl Row<'_> {
    pub(super) fn push(self, datacenter: &str, out: &mut JsonBuffer) {
        match self {
            Row::Service(instance @ Instance { spec, node, .. }) => {
                open_node(out, [&node.id, &node.name, &spec.address, datacenter]);
                out.raw(",\"ServiceID\":").text(instance.consul_id().as_bytes());
                out.raw(",\"ServiceName\":").text(spec.name.service.as_bytes());
                push_tags(out.raw(",\"ServiceTags\":"), &spec.tags);
                out.raw(",\"ServiceAddress\":").text(spec.address.as_bytes());
                push_meta(out.raw(",\"ServicePort\":").unsigned(spec.port.into()).raw(",\"ServiceMeta\":"), instance);
            }
            Row::Health(instance @ Instance { spec, node, .. }, stands_in) => {
                open_node(out.raw("{\"Node\":"), [&node.id, &node.name, &spec.address, datacenter]);
                out.raw("},\"Service\":{\"ID\":").text(instance.consul_id().as_bytes());
                out.raw(",\"Service\":").text(spec.name.service.as_bytes());
                push_tags(out.raw(",\"Tags\":"), &spec.tags);
                out.raw(",\"Address\":").text(spec.address.as_bytes());
                push_meta(out.raw(",\"Port\":").unsigned(spec.port.into()).raw(",\"Meta\":"), instance);
                out.raw(",\"Weights\":{\"Passing\":1,\"Warning\":1}},\"Checks\":");
                let checks =
                    consul_rows(instance, stands_in).chain(node_rows(&node.name, &node.checks, instance.modify_index));
                push_joined(out, ["[", "]"], checks, |check, out| check.push(out));
            }
            Row::Check(check) => return check.push(out),
            Row::Node(node) => {
                let host = node.http_addr.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
                open_node(out, [&node.id, &node.name, host, datacenter]);
                out.raw(",\"TaggedAddresses\":{\"lan\":").text(host.as_bytes()).raw(",\"wan\":").text(host.as_bytes());
                out.raw("},\"Meta\":{},\"CreateIndex\":").unsigned(node.create_index);
                out.raw(",\"ModifyIndex\":").unsigned(node.modify_index);
            }
        }
        out.raw("}");
    }

    /// Returns the row in the form that a filter reads.
    pub(super) fn to_msgpack(self, datacenter: &str) -> Vec<u8> {
        let mut out = JsonBuffer::for_value(&[]);
        self.push(datacenter, &mut out);
        owned(|e| pack(&serde_json::from_slice(&out.into_bytes()).unwrap_or_default(), e))
    }
}

/// Writes a node without its closing brace.
fn open_node(out: &mut JsonBuffer, [id, name, address, datacenter]: [&str; 4]) {
    out.raw("{\"ID\":").text(id.as_bytes()).raw(",\"Node\":").text(name.as_bytes());
    out.raw(",\"Address\":").text(address.as_bytes()).raw(",\"Datacenter\":").text(datacenter.as_bytes());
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

fn push_meta(out: &mut JsonBuffer, instance: &Instance) {
    let pairs = instance.details.iter().flat_map(|details| &details.meta);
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
        if filter.as_ref().map_or(Ok(true), |filter| filter.matches_row(&owned(|e| pack(&row, e))))? {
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
