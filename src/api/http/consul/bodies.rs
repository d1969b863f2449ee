//! Reads the JSON bodies of a new session and of a transaction.
//!
//! Field names ignore case, and null is a missing field. As in Consul, a session may have unknown fields, and a
//! transaction may not.

use serde_json::Value;

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::http::query::go_duration;
use crate::api::http::reply::{Refusal, refusal};
use crate::api::kv::encoding::decode_value;
use crate::api::kv::session::is_no_ttl;
use crate::api::kv::txn::too_many_operations;
use crate::wire::body::kv::{KvOperation, KvSessionAgent, KvSessionCreateRequest, MAX_TXN_OPS};
use crate::wire::body::query::WriteRequest;
use crate::wire::entry::kv::{KvSessionChecks, SERF_HEALTH};
use crate::wire::msgpack::Bytes;

use super::ConsulAgent;
use super::registration::{decode, is_absent};

const SECOND: i64 = 1_000_000_000;
/// The lock delay of a session that names none, in nanoseconds.
const DEFAULT_LOCK_DELAY: i64 = 15 * SECOND;
/// A numeric lock delay below this is in seconds, and any other in nanoseconds.
const SECONDS_BELOW: f64 = 1_000.0;

/// Returns an object's fields that are not null, with their names in lower case and as written.
fn fields<'a>(
    object: &'a Value,
    what: &str,
) -> Result<impl Iterator<Item = (String, &'a str, &'a Value)> + use<'a>, String> {
    let object = object.as_object().ok_or_else(|| format!("{what} must be an object"))?;
    let given = object.iter().filter(|(_, value)| !value.is_null());
    Ok(given.map(|(name, value)| (name.to_ascii_lowercase(), name.as_str(), value)))
}

fn text(name: &str, value: &Value) -> Result<String, String> {
    value.as_str().map(str::to_owned).ok_or_else(|| format!("{name} must be a string"))
}

fn number(name: &str, value: &Value) -> Result<u64, String> {
    value.as_u64().ok_or_else(|| format!("{name} must be a whole number of at most 64 bits"))
}

/// Accepts an unknown field only if it has its zero value, as Go's clients send it.
fn unknown(name: &str, value: &Value) -> Result<(), String> {
    if is_absent(value) {
        return Ok(());
    }
    Err(format!("the field {:?} is not served", name.chars().take(64).collect::<String>()))
}

/// Reads the body of `session/create`. A node agent ties the session to its node.
pub(super) fn session(
    body: &[u8],
    agent: &ConsulAgent,
    write: WriteRequest,
) -> Result<KvSessionCreateRequest, Refusal> {
    if body.len() > SMALL_BODY_BYTES {
        return Err(refusal(413, &format!("the request body is too large: the limit is {SMALL_BODY_BYTES} bytes")));
    }
    let mut session = KvSessionCreateRequest { lock_delay: DEFAULT_LOCK_DELAY, write, ..Default::default() };
    let object = decode(if body.trim_ascii().is_empty() { b"{}" } else { body })?;
    let object = if object.is_null() { Value::Object(Default::default()) } else { object };
    let mut named = read_session(&object, &mut session).map_err(|why| refusal(400, &why))?;
    if session.node.is_empty() {
        agent.node_name().clone_into(&mut session.node);
    }
    session.without_ttl = is_no_ttl(&session.ttl);
    if let Some(node) = agent.node.as_ref().filter(|_| session.without_ttl && named.all().any(|id| id == SERF_HEALTH)) {
        if !session.node.eq_ignore_ascii_case(&node.name) {
            let text = format!("Node must be {:?}: an agent can tie a session only to its own node", node.name);
            return Err(refusal(400, &text));
        }
        let (node_id, secret_id, boot_id) = (node.id.clone(), node.secret.0.clone(), node.boot_id.clone());
        session.agent = Some(KvSessionAgent { node_id, secret_id, boot_id });
    }
    if let Some(own) = agent.node.as_ref().filter(|own| own.name.eq_ignore_ascii_case(&session.node)) {
        named.node_id = own.id.as_str().into();
    }
    session.checks = Some(named).filter(|named| named.all().next().is_some());
    Ok(session)
}

/// Reads a session's fields. Returns the checks that they name, with the default.
fn read_session(object: &Value, session: &mut KvSessionCreateRequest) -> Result<KvSessionChecks, String> {
    let (mut named, mut checks, mut node_checks) = (KvSessionChecks::default(), None, None);
    for (lower, name, value) in fields(object, "the body")? {
        match lower.as_str() {
            "name" => session.name = text(name, value)?,
            "node" => session.node = text(name, value)?,
            "ttl" => session.ttl = text(name, value)?,
            "behavior" => session.behavior = text(name, value)?,
            "lockdelay" => {
                let wrong = || format!("{name} must be a duration such as \"15s\", or a number");
                session.lock_delay = lock_delay(value).ok_or_else(wrong)?;
            }
            "checks" => checks = Some(list(name, value, text)?),
            "nodechecks" => node_checks = Some(list(name, value, text)?),
            "servicechecks" => named.service_checks = list(name, value, service_check)?,
            "namespace" | "partition" if *value != "default" => unknown(name, value)?,
            _ => {}
        }
    }
    // As in Consul 1.7.3, an empty `Checks` turns the default off, but one with other checks does not.
    let has_default = checks.as_ref().is_none_or(|ids| !ids.is_empty());
    named.node_checks =
        node_checks.unwrap_or_else(|| has_default.then(|| SERF_HEALTH.to_owned()).into_iter().collect());
    named.checks = checks.unwrap_or_default();
    Ok(named)
}

fn list(name: &str, value: &Value, read: fn(&str, &Value) -> Result<String, String>) -> Result<Vec<String>, String> {
    let (items, what) = (value.as_array().ok_or_else(|| format!("{name} must be a list"))?, format!("each of {name}"));
    items.iter().map(|item| read(&what, item)).collect()
}

/// Returns the ID in an element of `ServiceChecks`.
fn service_check(what: &str, item: &Value) -> Result<String, String> {
    let mut id = String::new();
    for (lower, name, value) in fields(item, what)? {
        match lower.as_str() {
            "id" => id = text(name, value)?,
            "namespace" if *value != "default" => unknown(name, value)?,
            _ => {}
        }
    }
    Ok(id)
}

/// Returns a lock delay in nanoseconds.
fn lock_delay(value: &Value) -> Option<i64> {
    match value.as_f64() {
        Some(seconds) if seconds < SECONDS_BELOW => Some((seconds * SECOND as f64) as i64),
        Some(nanos) => Some(value.as_i64().unwrap_or(nanos as i64)),
        None => go_duration(value.as_str()?),
    }
}

/// Reads the body of a transaction.
pub(super) fn operations(body: &[u8]) -> Result<Vec<KvOperation>, Refusal> {
    let items = match decode(body)? {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        _ => return Err(refusal(400, "the body must be a list of operations")),
    };
    if items.len() > MAX_TXN_OPS {
        return Err(refusal(413, &too_many_operations(items.len())));
    }
    let numbered = |(nth, item)| operation(item).map_err(|why| refusal(400, &format!("operation {nth}: {why}")));
    items.iter().enumerate().map(numbered).collect()
}

fn operation(item: &Value) -> Result<KvOperation, String> {
    let mut found = None;
    for (lower, name, value) in fields(item, "an operation")? {
        if lower == "kv" {
            found = Some(value);
        } else {
            unknown(name, value)?;
        }
    }
    let mut op = KvOperation::default();
    for (lower, name, value) in fields(found.ok_or("KV is missing")?, "KV")? {
        match lower.as_str() {
            "verb" => op.verb = text(name, value)?,
            "key" => op.key = text(name, value)?,
            "session" => op.session = text(name, value)?,
            "flags" => op.flags = number(name, value)?,
            "index" => op.index = number(name, value)?,
            "value" => {
                let bytes = value.as_str().and_then(|text| decode_value(text.as_bytes()));
                op.value = Bytes(bytes.ok_or_else(|| format!("{name} must be a string in base64"))?);
            }
            _ => unknown(name, value)?,
        }
    }
    Ok(op)
}
