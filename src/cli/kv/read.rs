//! `holdfast kv get` and `list`, and the lookups that the other commands share.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::cli::export_stream;
use crate::cli::other_store::{Other, appended};
use crate::cli::var::history::Space;
use crate::cli::var::history::remarks::removal;
use crate::cli::{Context, Exit, Failure, output};
use crate::client::Error;
use crate::wire::body::kv::{KvEntry, KvListRequest, KvReadRequest, KvReadResponse};
use crate::wire::body::query::QueryOptions;
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;

use super::unreadable::UnreadableSearch;
use super::{is_interactive, shows_hints, slash_advice, warn};

/// Number of keys that one call lists.
const PAGE_KEYS: i32 = 10_000;

/// The way in which entries are printed.
#[derive(Clone, Copy)]
pub(super) struct Format {
    pub(super) detailed: bool,
    pub(super) base64: bool,
    /// Whether the output is a terminal, which a value must not steer.
    pub(super) escapes: bool,
    /// Whether the output is a file of `--out`.
    pub(super) is_saved: bool,
}

pub(super) fn read(context: &Context, key: &str) -> Result<Option<KvEntry>, Error> {
    let request = KvReadRequest { key: key.to_owned(), query: context.fresh_query(), ..KvReadRequest::default() };
    Ok(context.client().invoke(methods::KvRead, &request)?.entries.pop())
}

/// Returns a key if it exists and can be read with this token.
pub(super) fn peek(context: &Context, key: &str) -> Result<Option<KvEntry>, Error> {
    read(context, key).or_else(|error| {
        if error.refusal().is_some() || error.kind() == ErrorKind::MissingKey { Ok(None) } else { Err(error) }
    })
}

/// Returns up to `count` names under a prefix that the token may list, starting at `from`.
pub(in crate::cli) fn names(
    context: &Context,
    prefix: &str,
    from: &str,
    count: usize,
) -> Result<KvReadResponse, Error> {
    let (prefix, next_token) = (prefix.to_owned(), from.to_owned());
    let per_page = i32::try_from(count).unwrap_or(PAGE_KEYS);
    let query = QueryOptions { prefix, next_token, per_page, ..context.fresh_query() };
    context.client().invoke(methods::KvList, &KvListRequest { keys_only: true, query, ..KvListRequest::default() })
}

/// Whether a prefix has a key that the token may list.
fn has_keys(context: &Context, prefix: &str) -> Result<bool, Error> {
    Ok(!names(context, prefix, "", 1)?.keys.is_empty())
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

/// Returns the message for a missing key. With `advises`, it has a hint if the key is a folder or begins with a slash.
/// If a variable has that path, the message recommends the subcommand `verb` of `var` instead.
pub(super) fn missing(context: &Context, key: &str, advises: bool, verb: &str) -> String {
    if let Some(hint) = Other::Variables.with_name(context, key, verb) {
        return format!("there is no key {key:?}; {hint}");
    }
    let is_folder = || has_keys(context, &format!("{}/", key.trim_end_matches(['/', '*']))).unwrap_or(false);
    let hint = match advises {
        true if is_folder() => "; for the keys under a prefix, use --recursive",
        true => slash_advice(key),
        false => "",
    };
    format!("there is no key {key:?}{hint}")
}

pub(super) fn get(context: &Context, out: &mut dyn Write, typed: &str, format: Format) -> Result<Exit, Failure> {
    let mut key = resolve_key(context, typed)?;
    if key.contains("//") && is_interactive(context) && peek(context, &key)?.is_none() {
        key = key.split_inclusive('/').filter(|part| *part != "/").collect();
    }
    let entry = read(context, &key)?.ok_or_else(|| {
        Failure::Other(match shows_hints(context).then(|| removal(context, Space::Keys, &key)).flatten() {
            Some(hint) => format!("there is no key {key:?}; {hint}"),
            None => missing(context, &key, shows_hints(context), "get"),
        })
    })?;
    print(context, out, &entry, format)
}

pub(super) fn print(context: &Context, out: &mut dyn Write, entry: &KvEntry, format: Format) -> Result<Exit, Failure> {
    if context.json {
        output::json(out, &to_json(entry))?;
    } else if format.detailed {
        print_details(out, entry, format)?;
    } else if format.base64 {
        writeln!(out, "{}", value_text(entry, format))?;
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
    let (mut all, mut is_empty) = (Vec::new(), true);
    let (mut search, mut unreadable) = (UnreadableSearch::new(context, prefix), None);
    values_at_one_index(context, prefix, |page| {
        if unreadable.is_none() {
            unreadable = search.beside(page)?;
        }
        is_empty &= page.entries.is_empty();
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
    if let Some(key) = unreadable {
        warn(&format!("keys that the token may list but not read are left out, such as {key:?}"));
    } else if is_empty && format.is_saved {
        warn(&none_under(context, prefix));
    } else if is_empty {
        Other::Variables.mention_after_empty_list(context, prefix);
    }
    Ok(Exit::Done)
}

/// Returns the message for a prefix under which nothing was found.
pub(super) fn none_under(context: &Context, prefix: &str) -> String {
    let variables = appended(Other::Variables.with_prefix(context, prefix));
    format!("no key that the token may list begins with {prefix:?}{}{variables}", slash_advice(prefix))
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

/// Calls `each` with every page of the values under a prefix, all as of one index. Another site sends only
/// single pages, and then a warning says if they are not.
pub(super) fn values_at_one_index(
    context: &Context,
    prefix: &str,
    mut each: impl FnMut(&KvReadResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let query = QueryOptions { prefix: prefix.to_owned(), ..context.fresh_query() };
    let is_streamed = export_stream::read(context, methods::KvExport, &query, |part| {
        let page = KvReadResponse::from_bytes(&part.keys.unwrap_or_default().0);
        let page = page.map_err(|error| Error::Malformed(error.to_string()))?;
        if page.entries.is_empty() {
            crate::cli::diagnosis::warn_if_anonymous(context);
        }
        each(&page)
    })?;
    if is_streamed {
        return Ok(());
    }
    let (mut first_index, mut has_changed) = (None, false);
    pages(context, KvListRequest::default(), prefix, |page| {
        has_changed |= *first_index.get_or_insert(page.meta.index) != page.meta.index;
        each(page)
    })?;
    if has_changed {
        warn("keys were written meanwhile, so the output may have only a part of a transaction");
    }
    Ok(())
}

/// Calls `each` with every page of a list.
pub(in crate::cli) fn pages(
    context: &Context,
    mut request: KvListRequest,
    prefix: &str,
    mut each: impl FnMut(&KvReadResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let prefix = prefix.to_owned();
    request.query = QueryOptions { prefix, per_page: PAGE_KEYS, ..context.fresh_query() };
    let client = context.client();
    loop {
        let page = client.invoke(methods::KvList, &request)?;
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
    let (mut names, mut is_empty) = (Vec::new(), true);
    pages(context, KvListRequest { keys_only: true, separator, ..KvListRequest::default() }, prefix, |page| {
        is_empty &= page.keys.is_empty();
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
    if is_empty {
        Other::Variables.mention_after_empty_list(context, prefix);
    }
    Ok(Exit::Done)
}
