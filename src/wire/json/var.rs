//! Writes variables and their locks as JSON. The encoder is specialized because variables are read most often and hold
//! user data, none of which may be mistaken for a time or a secret.
//!
//! Source: Nomad `command/agent/variable_endpoint.go`.

use super::buffer::JsonBuffer;
use super::go_duration_text;
use crate::wire::msgpack::{Decoder, Result};

/// Name of a field that spares a list of variables or services for the HTTP API its conversion from msgpack.
///
/// If the request has this field, the reply may have it in place of its list, with the list in JSON. Nomad skips it, so
/// the caller must accept both.
pub(crate) const LIST_AS_JSON: &str = "HoldfastJSON";
/// Most rows of a list that is written as JSON. JSON is longer than msgpack, and a longer list must still fit a message.
pub(crate) const JSON_ROWS_MAX: usize = 10_000;

/// A variable that borrows its strings.
#[derive(Default)]
pub(crate) struct VarJson<'a> {
    pub(crate) namespace: &'a [u8],
    pub(crate) path: &'a [u8],
    pub(crate) lock: Option<LockJson<'a>>,
    pub(crate) create_index: u64,
    pub(crate) create_time: i64,
    pub(crate) modify_index: u64,
    pub(crate) modify_time: i64,
    pub(crate) fence: u64,
    /// The items, as an undecoded msgpack map.
    pub(crate) items: Option<&'a [u8]>,
}

/// The lock of a [`VarJson`].
#[derive(Default)]
pub(crate) struct LockJson<'a> {
    pub(crate) id: &'a [u8],
    pub(crate) ttl: i64,
    pub(crate) delay: i64,
}

impl<'a> VarJson<'a> {
    /// Reads a variable of a reply.
    pub(crate) fn decode(d: &mut Decoder<'a>) -> Result<VarJson<'a>> {
        let mut var = VarJson::default();
        for _ in 0..d.map()?.unwrap_or(0) {
            match d.bytes()? {
                b"Namespace" => var.namespace = d.bytes()?,
                b"Path" => var.path = d.bytes()?,
                b"Lock" => var.lock = if d.nil()? { None } else { Some(LockJson::decode(d)?) },
                b"CreateIndex" => var.create_index = d.u64()?,
                b"CreateTime" => var.create_time = d.i64()?,
                b"ModifyIndex" => var.modify_index = d.u64()?,
                b"ModifyTime" => var.modify_time = d.i64()?,
                b"Items" => var.items = Some(d.raw()?),
                b"Fence" => var.fence = d.u64()?,
                _ => d.skip()?,
            }
        }
        Ok(var)
    }

    /// Appends the variable, with fields sorted by name. Items and Lock are omitted if absent, and the fence (an
    /// extension, R8.1) if it is 0.
    ///
    /// # Errors
    /// The items are not a map of strings.
    #[inline]
    pub(crate) fn push(&self, out: &mut JsonBuffer) -> Result<()> {
        out.raw("{\"CreateIndex\":").integer(self.create_index).raw(",\"CreateTime\":").integer(self.create_time);
        if self.fence > 0 {
            out.raw(",\"Fence\":").integer(self.fence);
        }
        if let Some(items) = self.items {
            push_items(items, out)?;
        }
        if let Some(lock) = &self.lock {
            lock.push(out);
        }
        out.raw(",\"ModifyIndex\":").integer(self.modify_index);
        out.raw(",\"ModifyTime\":").integer(self.modify_time).raw(",\"Namespace\":");
        out.text(self.namespace).raw(",\"Path\":").text(self.path).raw("}");
        Ok(())
    }
}

impl<'a> LockJson<'a> {
    fn decode(d: &mut Decoder<'a>) -> Result<LockJson<'a>> {
        let mut lock = LockJson::default();
        for _ in 0..d.map()?.unwrap_or(0) {
            match d.bytes()? {
                b"ID" => lock.id = d.bytes()?,
                b"TTL" => lock.ttl = d.i64()?,
                b"LockDelay" => lock.delay = d.i64()?,
                _ => d.skip()?,
            }
        }
        Ok(lock)
    }

    fn push(&self, out: &mut JsonBuffer) {
        // Zero is the empty string, as in Nomad.
        let text = |nanos| if nanos == 0 { String::new() } else { go_duration_text(nanos) };
        out.raw(",\"Lock\":{\"TTL\":\"").raw(&text(self.ttl)).raw("\",\"LockDelay\":\"").raw(&text(self.delay));
        out.raw("\",\"ID\":").text(self.id).raw("}");
    }
}

fn push_items(items: &[u8], out: &mut JsonBuffer) -> Result<()> {
    let mut d = Decoder::new(items);
    let len = d.map()?.unwrap_or(0);
    for nth in 0..len {
        out.raw(if nth == 0 { ",\"Items\":{" } else { "," }).text(d.bytes()?).raw(":").text(d.bytes()?);
    }
    if len > 0 {
        out.raw("}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_numbers_fit() {
        let (index, time) = (u64::MAX, i64::MIN);
        let (create_index, modify_index, create_time, modify_time) = (index, index, time, time);
        let mut out = JsonBuffer::for_value(&[]);
        VarJson { create_index, create_time, modify_index, modify_time, ..VarJson::default() }.push(&mut out).unwrap();
        let expected = serde_json::json!({
            "CreateIndex": index, "CreateTime": time, "ModifyIndex": index, "ModifyTime": time, "Namespace": "", "Path": "",
        });
        assert_eq!(String::from_utf8(out.into_bytes()).unwrap(), expected.to_string());
    }
}
