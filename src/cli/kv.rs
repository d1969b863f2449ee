//! `holdfast kv`: reads, writes, exports and imports Consul's keys, and lists their sessions.

use std::io::Write;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::api::kv::check_key;
use crate::cli::args::KvCommand;
use crate::cli::var::time;
use crate::cli::{Context, Exit, Failure, output, read_bytes, read_input};
use crate::wire::body::kv::{
    KvListRequest, KvOperation, KvReadRequest, KvReadResponse, KvSessionReadRequest, KvSessionRequest, KvSessionStub,
    KvSessionsResponse, KvWriteRequest, KvWriteResponse, MAX_TXN_BYTES, MAX_TXN_OPS, MAX_VALUE_BYTES,
};
use crate::wire::body::query::{GenericRequest, GenericResponse, QueryOptions};
use crate::wire::entry::kv::KvVerb;
use crate::wire::json::go_duration_text;
use crate::wire::msgpack::Bytes;

/// Number of keys that one call lists.
const PAGE_KEYS: i32 = 10_000;

/// Runs a `kv` subcommand.
///
/// # Errors
/// Fails if a call fails, a condition does not hold, or the input is invalid.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &KvCommand) -> Result<Exit, Failure> {
    match command {
        KvCommand::Get { detailed, key } => get(context, out, key, *detailed),
        KvCommand::Put { check_index, flags, key, value } => {
            let value = match value.strip_prefix('@') {
                Some(file) => read_bytes(Path::new(file))?,
                None if value == "-" => read_bytes(Path::new(value))?,
                None => value.clone().into_bytes(),
            };
            let verb = if check_index.is_some() { KvVerb::Cas } else { KvVerb::Set };
            let op = KvOperation { value: Bytes(value), flags: *flags, ..operation(verb, key, *check_index) };
            apply(context, out, "Wrote", op)
        }
        KvCommand::List { separator, prefix } => list(context, out, prefix.as_deref(), separator.as_deref()),
        KvCommand::Delete { check_index, recurse, key } => {
            let (what, verb) = match check_index {
                Some(_) => ("Deleted", KvVerb::DeleteCas),
                None if *recurse => ("Deleted the keys under", KvVerb::DeleteTree),
                None => ("Deleted", KvVerb::Delete),
            };
            if key.is_empty() {
                return Err(Failure::Usage(
                    "KEY is empty: name a key, or a prefix of at least one character".to_owned(),
                ));
            }
            apply(context, out, what, operation(verb, key, *check_index))
        }
        KvCommand::Export { prefix } => export(context, out, prefix.as_deref()),
        KvCommand::Import { file } => import(context, out, file),
        KvCommand::Sessions { destroy: None } => sessions(context, out),
        KvCommand::Sessions { destroy: Some(id) } => destroy(context, out, id),
    }
}

fn operation(verb: KvVerb, key: &str, index: Option<u64>) -> KvOperation {
    let (verb, key) = (verb.as_word().to_owned(), key.to_owned());
    KvOperation { verb, key, index: index.unwrap_or(0), ..KvOperation::default() }
}

fn apply(context: &Context, out: &mut dyn Write, what: &str, op: KvOperation) -> Result<Exit, Failure> {
    let (key, index) = (op.key.clone(), op.index);
    let request = KvWriteRequest { ops: vec![op], write: context.write() };
    let reply: KvWriteResponse = context.client().call("Holdfast.KVApply", &request)?;
    if !reply.applied {
        return Err(Failure::Other(format!("nothing was changed: the ModifyIndex of {key:?} is not {index}")));
    }
    context.done(out, what, &key, reply.meta.index)
}

fn get(context: &Context, out: &mut dyn Write, key: &str, detailed: bool) -> Result<Exit, Failure> {
    let request = KvReadRequest { key: key.to_owned(), query: context.fresh_query() };
    let mut reply: KvReadResponse = context.client().call("Holdfast.KVRead", &request)?;
    let entry = reply.entries.pop().ok_or_else(|| Failure::Other(format!("there is no key {key:?}")))?;
    let text = || output::clean(&String::from_utf8_lossy(&entry.value.0));
    if context.json {
        let value = json!({
            "key": &*entry.key, "value": STANDARD.encode(&entry.value.0), "flags": entry.flags,
            "session": entry.session.as_deref(), "lock_index": entry.lock_index,
            "create_index": entry.create_index, "modify_index": entry.modify_index,
        });
        output::json(out, &value)?;
    } else if detailed {
        let pairs = [
            ("Key", output::clean(&entry.key)),
            ("Flags", entry.flags.to_string()),
            ("Session", output::or_dash(entry.session.as_deref().unwrap_or_default())),
            ("LockIndex", entry.lock_index.to_string()),
            ("CreateIndex", entry.create_index.to_string()),
            ("ModifyIndex", entry.modify_index.to_string()),
            ("Value", text()),
        ];
        output::pairs(out, &pairs)?;
    } else if context.is_terminal {
        String::from_utf8_lossy(&entry.value.0)
            .lines()
            .try_for_each(|line| writeln!(out, "{}", output::clean(line)))?;
    } else {
        out.write_all(&entry.value.0)?;
    }
    Ok(Exit::Done)
}

/// Calls `each` with every page of a list.
fn pages(
    context: &Context,
    mut request: KvListRequest,
    prefix: Option<&str>,
    mut each: impl FnMut(&KvReadResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let prefix = prefix.unwrap_or_default().to_owned();
    request.query = QueryOptions { prefix, per_page: PAGE_KEYS, ..context.fresh_query() };
    let client = context.client();
    loop {
        let page: KvReadResponse = client.call("Holdfast.KVList", &request)?;
        each(&page)?;
        if page.entries.is_empty() && page.keys.is_empty() {
            crate::cli::diagnosis::warn_if_anonymous(context);
        }
        if page.meta.next_token.is_empty() {
            return Ok(());
        }
        if page.meta.next_token == request.query.next_token {
            return Err(Failure::Other("the server keeps returning the same page".to_owned()));
        }
        request.query.next_token = page.meta.next_token;
    }
}

fn list(
    context: &Context,
    out: &mut dyn Write,
    prefix: Option<&str>,
    separator: Option<&str>,
) -> Result<Exit, Failure> {
    let separator = separator.unwrap_or_default().to_owned();
    let mut names = Vec::new();
    pages(context, KvListRequest { keys_only: true, separator, ..KvListRequest::default() }, prefix, |page| {
        for key in &page.keys {
            if context.json {
                names.push(Value::from(&**key));
            } else {
                writeln!(out, "{}", output::clean(key))?;
            }
        }
        Ok(())
    })?;
    if context.json {
        output::json(out, &Value::from(names))?;
    }
    Ok(Exit::Done)
}

/// Prints one entry per line. The list is closed last, so the output of a failed export is not valid JSON.
fn export(context: &Context, out: &mut dyn Write, prefix: Option<&str>) -> Result<Exit, Failure> {
    let mut is_first = true;
    pages(context, KvListRequest::default(), prefix, |page| {
        for entry in &page.entries {
            let item = json!({ "key": &*entry.key, "flags": entry.flags, "value": STANDARD.encode(&entry.value.0) });
            write!(out, "{}\n\t{item}", if std::mem::take(&mut is_first) { "[" } else { "," })?;
        }
        Ok(())
    })?;
    writeln!(out, "{}", if is_first { "[]" } else { "\n]" })?;
    Ok(Exit::Done)
}

/// Validates the whole file, then writes it in transactions.
fn import(context: &Context, out: &mut dyn Write, file: &Path) -> Result<Exit, Failure> {
    let wrong = |why: String| Failure::Usage(format!("{}: {why}; nothing was imported", file.display()));
    let parsed = serde_json::from_str(&read_input(file)?).map_err(|error| wrong(error.to_string()))?;
    let Value::Array(items) = parsed else { return Err(wrong("it must be a list of keys".to_owned())) };
    let numbered = |(item, nth): (Value, usize)| imported(&item).map_err(|why| wrong(format!("entry {nth}: {why}")));
    let ops: Vec<KvOperation> = items.into_iter().zip(1..).map(numbered).collect::<Result<_, _>>()?;
    let (total, mut done, mut index) = (ops.len(), 0, 0);
    let (client, mut ops) = (context.client(), ops.into_iter().peekable());
    while ops.peek().is_some() {
        let mut bytes = 0;
        let mut fits = |op: &KvOperation| {
            bytes += op.key.len() + op.value.0.len();
            bytes <= MAX_TXN_BYTES
        };
        let batch = std::iter::from_fn(|| ops.next_if(&mut fits)).take(MAX_TXN_OPS).collect();
        let request = KvWriteRequest { ops: batch, write: context.write() };
        let reply: KvWriteResponse = client.call("Holdfast.KVTxn", &request).inspect_err(|_| {
            crate::console::log_line(&format!(
                "the first {done} of {total} keys are imported; importing again is safe"
            ));
        })?;
        (done, index) = (done + request.ops.len(), reply.meta.index);
    }
    context.print(out, &json!({ "keys": total, "index": index }), &format!("Imported {total} keys"))
}

/// Converts an entry of an export to a write.
fn imported(item: &Value) -> Result<KvOperation, String> {
    let key = item["key"].as_str().ok_or("\"key\" is missing")?;
    check_key(key, false)?;
    if ["namespace", "partition"]
        .iter()
        .any(|name| item[*name].as_str().is_some_and(|of| !matches!(of, "" | "default")))
    {
        return Err(format!("{key:?} is in a Consul namespace or partition, which holdfast does not have"));
    }
    let flags = if item["flags"].is_null() { Some(0) } else { item["flags"].as_u64() };
    let flags = flags.ok_or_else(|| format!("the flags of {key:?} are not a 64-bit number"))?;
    let value = item["value"].as_str().and_then(|text| STANDARD.decode(text).ok());
    let value = value.ok_or_else(|| format!("the value of {key:?} is missing or not in base64"))?;
    if value.len() > MAX_VALUE_BYTES {
        return Err(format!("the value of {key:?} has {} bytes, and the limit is {MAX_VALUE_BYTES}", value.len()));
    }
    Ok(KvOperation { value: Bytes(value), flags, ..operation(KvVerb::Set, key, None) })
}

fn sessions(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = GenericRequest { query: context.fresh_query() };
    let reply: KvSessionsResponse = context.client().call("Holdfast.KVSessionList", &request)?;
    let to_json = |session: &KvSessionStub| {
        json!({
            "id": &*session.id, "name": session.name, "node": session.node, "owner": &*session.owner,
            "ttl": session.ttl, "deadline": time(session.deadline), "behavior": session.behavior,
            "lock_delay": go_duration_text(session.lock_delay), "held_keys": session.held_keys,
        })
    };
    let head = ["ID", "Name", "Node", "Owner", "TTL", "Expires", "Behavior", "Lock delay", "Keys"];
    context.print_list(out, &reply.sessions, to_json, head, |session| {
        let [id, name, node, owner, ttl] =
            [&*session.id, &session.name, &session.node, &session.owner, &session.ttl].map(output::or_dash);
        let (behavior, delay) = (output::clean(&session.behavior), go_duration_text(session.lock_delay));
        [id, name, node, owner, ttl, time(session.deadline), behavior, delay, session.held_keys.to_string()]
    })
}

fn destroy(context: &Context, out: &mut dyn Write, id: &str) -> Result<Exit, Failure> {
    let client = context.client();
    // The server reports success for an unknown session, which would hide a mistyped ID.
    let request = KvSessionReadRequest { id: id.to_owned(), query: context.fresh_query() };
    if client.call::<_, KvSessionsResponse>("Holdfast.KVSessionRead", &request)?.sessions.is_empty() {
        return Err(Failure::Other(format!("there is no session {id:?}, or the token may not see it")));
    }
    let request = KvSessionRequest { id: id.to_owned(), write: context.write() };
    let reply: GenericResponse = client.call("Holdfast.KVSessionDestroy", &request)?;
    context.done(out, "Destroyed session", id, reply.meta.index)
}
