//! Writes the parts that Consul's rows have in common, and filters rows.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::api::list::filter::Filter;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::msgpack::{Encoder, owned};

/// Returns the tags under which Consul repeats an address among the tagged ones.
pub(super) fn derived_tags(address: IpAddr) -> [&'static str; 2] {
    if address.is_ipv4() { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] }
}

/// Returns the JSON that `push` writes.
pub(in crate::api::service) fn to_value(push: impl FnOnce(&mut JsonBuffer)) -> Value {
    let mut out = JsonBuffer::for_value(&[]);
    push(&mut out);
    serde_json::from_slice(&out.into_bytes()).unwrap_or_default()
}

pub(super) fn push_indexes(indexes: Option<[u64; 2]>, out: &mut JsonBuffer) {
    if let Some([create, modify]) = indexes {
        out.raw(",\"CreateIndex\":").unsigned(create).raw(",\"ModifyIndex\":").unsigned(modify);
    }
}

/// Writes items between two brackets, with commas between them.
pub(in crate::api::service) fn push_joined<T>(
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

pub(super) fn push_pairs<'a>(out: &mut JsonBuffer, pairs: impl Iterator<Item = (&'a str, &'a str)>) {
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
pub(in crate::api) fn pack(value: &Value, e: &mut Encoder) {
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
