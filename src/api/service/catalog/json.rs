//! Writes the parts that Consul's rows have in common, and filters rows.

use std::iter;
use std::net::IpAddr;
use std::sync::Arc;

use rmp::Marker;
use serde_json::{Map, Value};

use crate::api::Ctx;
use crate::api::list::filter::Filter;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::msgpack::{Decoder, Encoder, owned};

/// The output to which a row is written: JSON for a reply, or msgpack for a filter.
pub(in crate::api::service) trait RowOutput: Sized {
    fn object(&mut self, write_fields: impl FnOnce(&mut Self));
    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, write: impl FnMut(T, &mut Self));
    /// Begins a field of an object.
    fn key(&mut self, name: &str) -> &mut Self;
    /// Like [`RowOutput::key`], for a name that needs no escaping.
    fn field(&mut self, name: &'static str) -> &mut Self;
    fn string(&mut self, text: &str) -> &mut Self;
    fn number(&mut self, number: u64) -> &mut Self;
    /// Writes a value that is given as JSON.
    fn json(&mut self, json: &str);

    /// Writes an object of texts.
    fn pairs<'a>(&mut self, pairs: impl Iterator<Item = (&'a str, &'a str)>) {
        self.object(|out| pairs.for_each(|(key, value)| _ = out.key(key).string(value)));
    }
}

impl RowOutput for JsonBuffer {
    fn object(&mut self, write_fields: impl FnOnce(&mut Self)) {
        self.braced(write_fields);
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, write: impl FnMut(T, &mut Self)) {
        push_joined(self, ["[", "]"], items, write);
    }

    #[inline(always)]
    fn field(&mut self, name: &'static str) -> &mut Self {
        self.raw(",\"").raw(name).raw("\":")
    }

    fn key(&mut self, name: &str) -> &mut Self {
        self.raw(",").string(name).raw(":")
    }

    #[inline(always)]
    fn string(&mut self, text: &str) -> &mut Self {
        self.text(text.as_bytes())
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.integer(number)
    }

    fn json(&mut self, json: &str) {
        self.raw(json);
    }
}

impl RowOutput for Encoder {
    fn object(&mut self, write_fields: impl FnOnce(&mut Self)) {
        self.raw(&[Marker::Map32.to_u8(), 0, 0, 0, 0]);
        let start = self.out.len();
        write_fields(self);
        let mut written = Decoder::new(&self.out[start..]);
        let fields = iter::from_fn(|| written.skip().ok()).count() as u32 / 2;
        self.out[start - 4..start].copy_from_slice(&fields.to_be_bytes());
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, mut write: impl FnMut(T, &mut Self)) {
        let items = Vec::from_iter(items);
        self.array(items.len());
        items.into_iter().for_each(|item| write(item, self));
    }

    fn key(&mut self, name: &str) -> &mut Self {
        self.string(name)
    }

    fn field(&mut self, name: &'static str) -> &mut Self {
        self.string(name)
    }

    fn string(&mut self, text: &str) -> &mut Self {
        self.str(text);
        self
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.u64(number);
        self
    }

    fn json(&mut self, json: &str) {
        pack(&serde_json::from_str(json).unwrap_or_default(), self);
    }

    /// Of several pairs with one key, the last counts, as it does for a reader of the JSON.
    fn pairs<'a>(&mut self, pairs: impl Iterator<Item = (&'a str, &'a str)>) {
        pack(&pairs.collect(), self);
    }
}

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

pub(in crate::api::service) fn push_indexes(indexes: Option<[u64; 2]>, out: &mut impl RowOutput) {
    if let Some([create, modify]) = indexes {
        out.field("CreateIndex").number(create).field("ModifyIndex").number(modify);
    }
}

/// Writes a region and a zone, without an empty one.
pub(super) fn push_locality<'a>(names: impl IntoIterator<Item = &'a str>, out: &mut impl RowOutput) {
    out.pairs(["Region", "Zone"].into_iter().zip(names).filter(|(_, name)| !name.is_empty()));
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

pub(in crate::api::service) fn push_tags<'a>(out: &mut impl RowOutput, tags: impl IntoIterator<Item = &'a Arc<str>>) {
    out.list(tags, |tag, out| _ = out.string(tag));
}

/// Returns the fields of a JSON object whose values pass a filter.
///
/// # Errors
/// The filter is malformed, does not fit the values, or costs too much.
pub(crate) fn filter_object(json: &[u8], filter: &str, ctx: &Ctx) -> Result<Vec<u8>, String> {
    let filter = Filter::parse(filter)?.until(ctx.is_abandoned.clone());
    let rows: Map<String, Value> = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    let mut kept = Map::new();
    for (key, row) in rows {
        let mut whole = row.as_object().cloned().unwrap_or_default();
        if whole.contains_key("Service") {
            whole.entry("TaggedAddresses").or_insert(Map::new().into());
        }
        if filter.matches_consul_row(&owned(|e| pack(&whole.into(), e)))? {
            kept.insert(key, row);
        }
    }
    Ok(Value::from(kept).to_string().into_bytes())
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
