//! Renders variables and their locks as JSON. The encoder is specialized because variables are read most often and hold
//! user data, none of which may be mistaken for a time or a secret.
//!
//! Source: Nomad `command/agent/variable_endpoint.go`.

use crate::wire::body::query::QueryMeta;
use crate::wire::http::HttpReply;
use crate::wire::json::go_duration_text;
use crate::wire::msgpack::{Decoder, Result};

use super::buffer::JsonBuffer;
use super::{NIL, is_nil, read_fields, split};
use crate::api::http::reply::{empty_reply, read_headers, text_reply, write_headers};

/// A variable that borrows its strings from the encoded reply.
#[derive(Default)]
struct Variable<'a> {
    namespace: &'a [u8],
    path: &'a [u8],
    lock: Option<Lock<'a>>,
    create_index: u64,
    create_time: i64,
    modify_index: u64,
    modify_time: i64,
    /// The items, as an undecoded msgpack map.
    items: Option<&'a [u8]>,
    fence: u64,
}

/// A lock in a reply.
#[derive(Default)]
struct Lock<'a> {
    id: &'a [u8],
    ttl: i64,
    delay: i64,
}

impl<'a> Variable<'a> {
    fn decode(d: &mut Decoder<'a>) -> Result<Variable<'a>> {
        let mut var = Variable::default();
        for _ in 0..d.map()?.unwrap_or(0) {
            match d.bytes()? {
                b"Namespace" => var.namespace = d.bytes()?,
                b"Path" => var.path = d.bytes()?,
                b"Lock" => var.lock = if d.nil()? { None } else { Some(Lock::decode(d)?) },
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

    /// Reads a row of a list without a lock, in exactly the form in which servers write it. That is several times
    /// faster than looking up the names of its fields. Reads nothing if the input has any other form.
    #[inline]
    fn decode_usual_row(d: &mut Decoder<'a>) -> Option<Variable<'a>> {
        d.fast(|row| {
            Some(Variable {
                namespace: row.after(b"\x87\xa9Namespace")?.bytes()?,
                path: row.after(b"\xa4Path")?.bytes()?,
                create_index: row.after(b"\xa4Lock\xc0\xabCreateIndex")?.u64()?,
                create_time: row.after(b"\xaaCreateTime")?.i64()?,
                modify_index: row.after(b"\xabModifyIndex")?.u64()?,
                modify_time: row.after(b"\xaaModifyTime")?.i64()?,
                ..Variable::default()
            })
        })
    }

    /// Appends the variable as JSON, with fields sorted by name. Items and Lock are omitted if absent, and the fence
    /// (an extension, R8.1) if it is 0.
    fn push(&self, out: &mut JsonBuffer) -> Result<()> {
        out.raw("{\"CreateIndex\":").unsigned(self.create_index).raw(",\"CreateTime\":").signed(self.create_time);
        if self.fence > 0 {
            out.raw(",\"Fence\":").unsigned(self.fence);
        }
        if let Some(items) = self.items {
            push_items(items, out)?;
        }
        if let Some(lock) = &self.lock {
            lock.push(out);
        }
        out.raw(",\"ModifyIndex\":").unsigned(self.modify_index).raw(",\"ModifyTime\":").signed(self.modify_time);
        out.raw(",\"Namespace\":").text(self.namespace).raw(",\"Path\":").text(self.path).raw("}");
        Ok(())
    }
}

impl<'a> Lock<'a> {
    fn decode(d: &mut Decoder<'a>) -> Result<Lock<'a>> {
        let mut lock = Lock::default();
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

fn json(value: &[u8], fence: u64) -> Result<JsonBuffer> {
    let mut out = JsonBuffer::for_value(value);
    let mut var = Variable::decode(&mut Decoder::new(value))?;
    var.fence = var.fence.max(fence);
    var.push(&mut out)?;
    Ok(out)
}

/// Calls `read` with the decoder at the field Data of a reply, and returns the reply's metadata.
fn read_data<'a>(body: &'a [u8], mut read: impl FnMut(&mut Decoder<'a>) -> Result<()>) -> Result<QueryMeta> {
    read_fields(body, |key, d| if key == b"Data" { read(d).map(|()| true) } else { Ok(false) })
}

/// Variables.List.
pub(in crate::api::http) fn list(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let (mut out, mut is_first) = (JsonBuffer::for_value(body), true);
    out.raw("[");
    let meta = read_data(body, |d| {
        for _ in 0..d.array()?.unwrap_or(0) {
            if !std::mem::take(&mut is_first) {
                out.raw(",");
            }
            match Variable::decode_usual_row(d) {
                Some(var) => var.push(&mut out)?,
                None => Variable::decode(d)?.push(&mut out)?,
            }
        }
        Ok(())
    })?;
    out.raw("]");
    let mut reply = out.into_reply(200, pretty);
    reply.headers.extend(read_headers(&meta));
    Ok(reply)
}

/// Variables.Read. A 404 has the headers too, so that one can wait until the variable is made.
pub(in crate::api::http) fn read(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let mut var = None;
    let meta = read_data(body, |d| {
        var = if d.nil()? { None } else { Some(Variable::decode(d)?) };
        Ok(())
    })?;
    let mut reply = match var {
        Some(var) => {
            let mut out = JsonBuffer::for_value(body);
            var.push(&mut out)?;
            out.into_reply(200, pretty)
        }
        None => text_reply(404, "variable not found"),
    };
    reply.headers.extend(read_headers(&meta));
    Ok(reply)
}

/// Variables.Apply of a set, a check-and-set or, with `lock`, a lock.
pub(in crate::api::http) fn written(body: &[u8], lock: bool, pretty: bool) -> Result<HttpReply> {
    let ([conflict, output, fence], meta) = split(body, ["Conflict", "Output", "Fence"])?;
    if let Some(conflict) = conflict.filter(|conflict| *conflict != NIL) {
        return conflicted(conflict, !lock, pretty);
    }
    let fence = Decoder::new(fence.unwrap_or(NIL)).u64()?;
    let mut reply = match output.filter(|output| *output != NIL) {
        Some(output) => json(output, fence)?.into_reply(200, pretty),
        None => empty_reply(200),
    };
    reply.headers.extend(write_headers(meta.index));
    Ok(reply)
}

/// Variables.Apply of a delete.
pub(in crate::api::http) fn deleted(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let ([conflict], meta) = split(body, ["Conflict"])?;
    if let Some(conflict) = conflict.filter(|conflict| *conflict != NIL) {
        return conflicted(conflict, true, pretty);
    }
    Ok(HttpReply { status: 204, headers: write_headers(meta.index), body: Vec::new() })
}

/// Renders a 409 with the conflicting variable and, if `with_index` is set, the index with which to retry.
fn conflicted(conflict: &[u8], with_index: bool, pretty: bool) -> Result<HttpReply> {
    let var = Variable::decode(&mut Decoder::new(conflict))?;
    let mut out = JsonBuffer::for_value(conflict);
    var.push(&mut out)?;
    let mut reply = out.into_reply(409, pretty);
    if with_index {
        reply.headers.extend(write_headers(var.modify_index));
    }
    Ok(reply)
}

/// Variables.RenewLock: no headers.
pub(super) fn renewed(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let ([var], _) = split(body, ["VarMeta"])?;
    Ok(json(var.unwrap_or(NIL), 0)?.into_reply(200, pretty))
}

/// Holdfast.VariablesTxn: 200 when all was written, 409 when nothing was.
pub(in crate::api::http) fn txn(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let ([result, results], meta) = split(body, ["Result", "Results"])?;
    let result = Decoder::new(result.unwrap_or(NIL)).str()?;
    let mut out = JsonBuffer::for_value(body);
    out.raw("{\"Index\":").unsigned(meta.index).raw(",\"Result\":").text(result.as_bytes()).raw(",\"Results\":[");
    let mut d = Decoder::new(results.unwrap_or(NIL));
    for nth in 0..d.array()?.unwrap_or(0) {
        let ([conflict, output, result], _) = split(d.raw()?, ["Conflict", "Output", "Result"])?;
        out.raw(if nth == 0 { "{" } else { ",{" });
        for (name, var) in [("\"Conflict\":", conflict), (",\"Output\":", output)] {
            out.raw(name);
            match var.filter(|_| !is_nil(var)) {
                Some(var) => Variable::decode(&mut Decoder::new(var))?.push(&mut out)?,
                None => _ = out.raw("null"),
            }
        }
        out.raw(",\"Result\":").text(Decoder::new(result.unwrap_or(NIL)).bytes()?).raw("}");
    }
    out.raw("]}");
    let written = result == "ok";
    let mut reply = out.into_reply(if written { 200 } else { 409 }, pretty);
    if written {
        reply.headers.extend(write_headers(meta.index));
    }
    Ok(reply)
}
