//! Turns the objects in a Nomad server's RPC replies into the form that its HTTP API shows.
//!
//! Nomad removes some secrets only when it encodes JSON, so its RPC replies contain them even for a read-only token.
//! Source: the answers of Nomad 1.11.3 over both protocols.

use std::borrow::Cow;

use crate::wire::body::node::go_zero_time;
use crate::wire::json::{JsonStyle, MAX_JSON_DEPTH};
use crate::wire::msgpack::{Decoder, Encoder, Kind, Result};

/// Text of the response to a request for something that only holdfast servers have.
pub(super) const NO_EXTENSIONS: &str =
    "not served: this needs holdfast servers, and those behind this relay are Nomad's";

/// Fields whose keys the author of a job or the operator of a node chooses, and one whose `Payload` is a word.
const USER_DEFINED: &[&str] = &[
    "Attributes",
    "Config",
    "Details",
    "Env",
    "Header",
    "Links",
    "Meta",
    "CanaryMeta",
    "Options",
    "ParameterizedJob",
    "Policy",
    "Tags",
];

/// JSON style of allocations, which may contain their job.
pub(super) const ALLOCATIONS: JsonStyle = JsonStyle {
    opaque: USER_DEFINED,
    bytes: &["Hash", "Payload"],
    omitted: &["AllocatedResources"],
    ..JsonStyle::PUBLIC
};

/// JSON style of job lists.
pub(super) const JOBS: JsonStyle = JsonStyle { omitted: &["Meta"], ..JsonStyle::PUBLIC };

/// The workload identities of an allocation, which are credentials.
const IDENTITIES: &str = "SignedIdentities";

/// An object without any of these fields is shown as it is.
const REWRITTEN: [&str; 4] = [IDENTITIES, "TaskStates", "Topology", "ResourceExhausted"];

/// Whether a server that lacks this method, or its whole service, has none of those that holdfast adds to the protocol.
pub(super) fn lacks_extension((method, lacks_service): (&str, bool)) -> bool {
    lacks_service && (method.starts_with("Holdfast.") || method.starts_with("Session."))
}

/// Returns an allocation, node or volume, or a list of them, without identities and with Nomad's JSON conventions.
///
/// # Errors
/// The value is malformed or nested too deeply.
pub(super) fn public_form(value: &[u8]) -> Result<Cow<'_, [u8]>> {
    let text = String::from_utf8_lossy(value);
    if !REWRITTEN.iter().any(|name| text.contains(name)) {
        return Ok(Cow::Borrowed(value));
    }
    let mut out = Encoder::new();
    copy(&mut Decoder::new(value), &mut out, ("", ""), 0)?;
    Ok(Cow::Owned(out.out))
}

/// Copies the next value, which is the field `name` of the object in the field `parent`.
fn copy(d: &mut Decoder<'_>, out: &mut Encoder, (parent, name): (&str, &str), depth: usize) -> Result<()> {
    if depth >= MAX_JSON_DEPTH {
        return Err(d.error("nested too deeply"));
    }
    match (d.kind()?, parent, name) {
        (Kind::Array, ..) => {
            let len = d.array()?.unwrap_or(0);
            out.array(len);
            for _ in 0..len {
                copy(d, out, (parent, name), depth + 1)?;
            }
        }
        (Kind::Map, ..) => copy_fields(d, out, (parent, name), depth)?,
        // The IDs of NUMA nodes are bytes, and are shown as numbers.
        (Kind::Str, "Topology", "Nodes") => {
            let ids = d.bytes()?;
            out.array(ids.len());
            ids.iter().for_each(|id| out.u64(u64::from(*id)));
        }
        (Kind::Str, _, "StartedAt" | "FinishedAt" | "LastRestart" | "ResourceExhausted")
            if has_null_times(parent) && d.clone().bytes()? == &*go_zero_time().0 =>
        {
            d.skip()?;
            out.nil();
        }
        _ => out.raw(d.raw()?),
    }
    Ok(())
}

/// Whether a time that is not set is shown as null in the object of this field. A node's drain keeps the year 1.
fn has_null_times(field: &str) -> bool {
    !matches!(field, "DrainStrategy" | "LastDrain")
}

/// Copies a map. Keys that users choose, among them the names of tasks, are never taken for Nomad's own fields.
fn copy_fields(d: &mut Decoder<'_>, out: &mut Encoder, (parent, name): (&str, &str), depth: usize) -> Result<()> {
    if USER_DEFINED.contains(&name) && parent != "TaskStates" {
        out.raw(d.raw()?);
        return Ok(());
    }
    let (mut fields, mut count) = (Encoder::new(), 0);
    for _ in 0..d.map()?.unwrap_or(0) {
        let key = d.raw()?;
        let field = Decoder::new(key).str().unwrap_or_default();
        if field == IDENTITIES && name.is_empty() {
            d.skip()?;
            continue;
        }
        fields.raw(key);
        copy(d, &mut fields, (name, field), depth + 1)?;
        count += 1;
    }
    out.map(count);
    out.raw(&fields.out);
    Ok(())
}
