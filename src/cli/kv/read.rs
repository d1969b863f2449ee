//! `holdfast kv get` and `list`, and the lookups that the other commands share.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::cli::{Context, Exit, Failure, output};
use crate::client::Error;
use crate::wire::body::kv::{KvEntry, KvListRequest, KvReadRequest, KvReadResponse};
use crate::wire::body::query::QueryOptions;
use crate::wire::class::ErrorKind;

use super::{is_interactive, shows_hints};

/// Number of keys that one call lists.
const PAGE_KEYS: i32 = 10_000;

/// The way in which entries are printed.
#[derive(Clone, Copy)]
pub(super) struct Format {
    pub(super) detailed: bool,
    pub(super) base64: bool,
    /// Whether the output is a terminal, which a value must not steer.
    pub(super) escapes: bool,
}

fn read(context: &Context, key: &str) -> Result<Option<KvEntry>, Error> {
    let request = KvReadRequest { key: key.to_owned(), redirect: None, query: context.fresh_query() };
    Ok(context.client().call::<_, KvReadResponse>("Holdfast.KVRead", &request)?.entries.pop())
}

/// Returns a key if it exists and can be read with this token.
pub(super) fn peek(context: &Context, key: &str) -> Result<Option<KvEntry>, Error> {
    read(context, key).or_else(|error| {
        if error.refusal().is_some() || error.kind() == ErrorKind::MissingKey { Ok(None) } else { Err(error) }
    })
}

/// Whether a prefix has a key that the token may list.
pub(super) fn has_keys(context: &Context, prefix: &str) -> Result<bool, Error> {
    let query = QueryOptions { prefix: prefix.to_owned(), per_page: 1, ..context.fresh_query() };
    let request = KvListRequest { keys_only: true, query, ..KvListRequest::default() };
    Ok(!context.client().call::<_, KvReadResponse>("Holdfast.KVList", &request)?.keys.is_empty())
}

/// At a terminal, removes a leading slash as `consul kv` does, unless the key is stored with it.
pub(super) fn resolve_key(context: &Context, typed: &str) -> Result<String, Error> {
    let rest = typed.strip_prefix('/').filter(|rest| !rest.is_empty() && is_interactive(context));
    let Some(rest) = rest else { return Ok(typed.to_owned()) };
    let is_stored = match read(context, typed) {
        Ok(entry) => entry.is_some(),
        // Only a stored value can lack its keyring key.
        Err(error) if error.kind() == ErrorKind::MissingKey => true,
        Err(error) if error.kind() == ErrorKind::Denied => false,
        Err(error) => return Err(error),
    };
    Ok((if is_stored { typed } else { rest }).to_owned())
}

/// Like [`resolve_key`], for a prefix. The result may be empty.
pub(super) fn resolve_prefix(context: &Context, typed: &str) -> Result<String, Error> {
    Ok(match typed.strip_prefix('/') {
        Some(rest) if is_interactive(context) && !has_keys(context, typed)? => rest.to_owned(),
        _ => typed.to_owned(),
    })
}

/// Returns the message for a missing key, with a hint if it is a folder or begins with a slash.
pub(super) fn missing(context: &Context, key: &str) -> String {
    let is_folder = || has_keys(context, &format!("{}/", key.trim_end_matches(['/', '*']))).unwrap_or(false);
    let hint = match shows_hints(context) {
        true if is_folder() => "; for the keys under a prefix, use --recursive",
        true if key.starts_with('/') => "; omit the leading slash",
        _ => "",
    };
    format!("there is no key {key:?}{hint}")
}

pub(super) fn get(context: &Context, out: &mut dyn Write, typed: &str, format: Format) -> Result<Exit, Failure> {
    let mut key = resolve_key(context, typed)?;
    if key.contains("//") && is_interactive(context) && peek(context, &key)?.is_none() {
        key = key.split_inclusive('/').filter(|part| *part != "/").collect();
    }
    let entry = read(context, &key)?.ok_or_else(|| Failure::Other(missing(context, &key)))?;
    if context.json {
        output::json(out, &to_json(&entry))?;
    } else if format.detailed {
        print_details(out, &entry, format)?;
    } else if format.base64 {
        writeln!(out, "{}", value_text(&entry, format))?;
    } else if format.escapes {
        String::from_utf8_lossy(&entry.value.0)
            .lines()
            .try_for_each(|line| writeln!(out, "{}", output::clean(line)))?;
    } else {
        out.write_all(&entry.value.0)?;
    }
    Ok(Exit::Done)
}

pub(super) fn get_tree(context: &Context, out: &mut dyn Write, prefix: &str, format: Format) -> Result<Exit, Failure> {
    let mut all = Vec::new();
    pages(context, KvListRequest::default(), prefix, |page| {
        for entry in &page.entries {
            if context.json {
                all.push(to_json(entry));
            } else if format.detailed {
                print_details(out, entry, format)?;
                writeln!(out)?;
            } else if format.base64 || format.escapes {
                writeln!(out, "{}:{}", output::clean(&entry.key), value_text(entry, format))?;
            } else {
                out.write_all(&[entry.key.as_bytes(), b":", &entry.value.0, b"\n"].concat())?;
            }
        }
        Ok(())
    })?;
    if context.json {
        output::json(out, &Value::from(all))?;
    }
    Ok(Exit::Done)
}

fn value_text(entry: &KvEntry, format: Format) -> String {
    if format.base64 {
        STANDARD.encode(&entry.value.0)
    } else {
        output::clean(&String::from_utf8_lossy(&entry.value.0))
    }
}

fn to_json(entry: &KvEntry) -> Value {
    json!({
        "key": &*entry.key, "value": STANDARD.encode(&entry.value.0), "flags": entry.flags,
        "session": entry.session.as_deref(), "lock_index": entry.lock_index,
        "create_index": entry.create_index, "modify_index": entry.modify_index,
    })
}

fn print_details(out: &mut dyn Write, entry: &KvEntry, format: Format) -> std::io::Result<()> {
    let pairs = [
        ("Key", output::clean(&entry.key)),
        ("Flags", entry.flags.to_string()),
        ("Session", output::or_dash(entry.session.as_deref().unwrap_or_default())),
        ("LockIndex", entry.lock_index.to_string()),
        ("CreateIndex", entry.create_index.to_string()),
        ("ModifyIndex", entry.modify_index.to_string()),
        ("Value", value_text(entry, format)),
    ];
    output::pairs(out, &pairs)
}

/// Calls `each` with every page of a list.
pub(super) fn pages(
    context: &Context,
    mut request: KvListRequest,
    prefix: &str,
    mut each: impl FnMut(&KvReadResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let prefix = prefix.to_owned();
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

pub(super) fn list(context: &Context, out: &mut dyn Write, prefix: &str, separator: &str) -> Result<Exit, Failure> {
    let separator = separator.to_owned();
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
