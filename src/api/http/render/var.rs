//! Renders the replies about variables and their locks.
//!
//! Source: Nomad `command/agent/variable_endpoint.go`.

use crate::wire::http::HttpReply;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::json::var::{LIST_AS_JSON, VarJson};
use crate::wire::msgpack::{Decoder, Result};

use super::{NIL, is_nil, read_fields, split};
use crate::api::http::reply::{empty_reply, json_bytes_reply, read_headers, text_reply, write_headers};

fn json(value: &[u8], fence: u64) -> Result<JsonBuffer> {
    let mut out = JsonBuffer::for_value(value);
    let mut var = VarJson::decode(&mut Decoder::new(value))?;
    var.fence = var.fence.max(fence);
    var.push(&mut out)?;
    Ok(out)
}

/// Variables.List.
pub(in crate::api::http) fn list(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let mut json = None;
    let meta = read_fields(body, |key, d| {
        match key {
            b"Data" => json = Some(convert_list(d, JsonBuffer::for_value(body))?),
            key if key == LIST_AS_JSON.as_bytes() => json = Some(d.bytes()?.to_vec()),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(json_bytes_reply(200, json.unwrap_or_else(|| b"[]".to_vec()), pretty).with_headers(read_headers(&meta)))
}

fn convert_list(d: &mut Decoder<'_>, mut out: JsonBuffer) -> Result<Vec<u8>> {
    out.raw("[");
    for nth in 0..d.array()?.unwrap_or(0) {
        VarJson::decode(d)?.push(out.raw(if nth == 0 { "" } else { "," }))?;
    }
    out.raw("]");
    Ok(out.into_bytes())
}

/// Variables.Read. A 404 has the headers too, so that one can wait until the variable is made.
pub(in crate::api::http) fn read(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let mut var = None;
    let meta = read_fields(body, |key, d| {
        if key == b"Data" {
            var = if d.nil()? { None } else { Some(VarJson::decode(d)?) };
        }
        Ok(key == b"Data")
    })?;
    let reply = match var {
        Some(var) => {
            let mut out = JsonBuffer::for_value(body);
            var.push(&mut out)?;
            json_bytes_reply(200, out.into_bytes(), pretty)
        }
        None => text_reply(404, "variable not found"),
    };
    Ok(reply.with_headers(read_headers(&meta)))
}

/// Variables.Apply of a set, a check-and-set or, with `lock`, a lock.
pub(in crate::api::http) fn written(body: &[u8], lock: bool, pretty: bool) -> Result<HttpReply> {
    let ([conflict, output, fence], meta) = split(body, ["Conflict", "Output", "Fence"])?;
    if let Some(conflict) = conflict.filter(|conflict| *conflict != NIL) {
        return conflicted(conflict, !lock, pretty);
    }
    let fence = Decoder::new(fence.unwrap_or(NIL)).u64()?;
    let reply = match output.filter(|output| *output != NIL) {
        Some(output) => json_bytes_reply(200, json(output, fence)?.into_bytes(), pretty),
        None => empty_reply(200),
    };
    Ok(reply.with_headers(write_headers(meta.index)))
}

/// Variables.Apply of a delete.
pub(in crate::api::http) fn deleted(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let ([conflict], meta) = split(body, ["Conflict"])?;
    if let Some(conflict) = conflict.filter(|conflict| *conflict != NIL) {
        return conflicted(conflict, true, pretty);
    }
    Ok(HttpReply { status: 204, headers: write_headers(meta.index).into(), body: Vec::new() })
}

/// Renders a 409 with the conflicting variable and, if `with_index` is set, the index with which to retry.
fn conflicted(conflict: &[u8], with_index: bool, pretty: bool) -> Result<HttpReply> {
    let var = VarJson::decode(&mut Decoder::new(conflict))?;
    let mut out = JsonBuffer::for_value(conflict);
    var.push(&mut out)?;
    let mut reply = json_bytes_reply(409, out.into_bytes(), pretty);
    if with_index {
        reply.headers.extend(write_headers(var.modify_index));
    }
    Ok(reply)
}

/// Variables.RenewLock: no headers.
pub(super) fn renewed(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let ([var], _) = split(body, ["VarMeta"])?;
    Ok(json_bytes_reply(200, json(var.unwrap_or(NIL), 0)?.into_bytes(), pretty))
}

/// Holdfast.VariablesTxn: 200 when all was written, 409 when nothing was.
pub(in crate::api::http) fn txn(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let ([result, results], meta) = split(body, ["Result", "Results"])?;
    let result = Decoder::new(result.unwrap_or(NIL)).str()?;
    let mut out = JsonBuffer::for_value(body);
    out.raw("{\"Index\":").integer(meta.index).raw(",\"Result\":").text(result.as_bytes()).raw(",\"Results\":[");
    let mut d = Decoder::new(results.unwrap_or(NIL));
    for nth in 0..d.array()?.unwrap_or(0) {
        let ([conflict, output, result], _) = split(d.raw()?, ["Conflict", "Output", "Result"])?;
        out.raw(if nth == 0 { "{" } else { ",{" });
        for (name, var) in [("\"Conflict\":", conflict), (",\"Output\":", output)] {
            out.raw(name);
            match var.filter(|_| !is_nil(var)) {
                Some(var) => VarJson::decode(&mut Decoder::new(var))?.push(&mut out)?,
                None => _ = out.raw("null"),
            }
        }
        out.raw(",\"Result\":").text(Decoder::new(result.unwrap_or(NIL)).bytes()?).raw("}");
    }
    out.raw("]}");
    let written = result == "ok";
    let mut reply = json_bytes_reply(if written { 200 } else { 409 }, out.into_bytes(), pretty);
    if written {
        reply.headers.extend(write_headers(meta.index));
    }
    Ok(reply)
}
