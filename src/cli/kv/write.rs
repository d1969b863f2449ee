//! `holdfast kv put` and `delete`.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;

use crate::api::kv::encoding::decode_value;
use crate::cli::input;
use crate::cli::var::history::Space;
use crate::cli::var::history::remarks::{Kept, stat, warn_if_unkept};
use crate::cli::var::tree::undo::command_for;
use crate::cli::{Context, Exit, Failure, output};
use crate::config::CONSUL_VALUE_BYTES_MAX;
use crate::wire::body::kv::{KvEntry, KvListRequest, KvOperation, KvWriteRequest, KvWriteResponse};
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self};
use crate::wire::msgpack::Bytes;

use super::read::{missing, names, none_under, pages, peek, resolve_prefix};
use super::{confirm, hint, keys, operation, shows_hints, warn, warn_of_slash};

/// Returns the bytes that the argument VALUE stands for.
pub(super) fn value_of(context: &Context, typed: &str, is_base64: bool) -> Result<Vec<u8>, Failure> {
    let bytes = match typed.strip_prefix('@').or((typed == "-").then_some(typed)) {
        None => typed.into(),
        // Text that does not look like a file's name may be a secret that begins with @.
        Some(file) if file != "-" && !file.contains(['/', '.']) && !Path::new(file).exists() => {
            let remedy = "for a value that begins with @, write - and give it on standard input";
            return Err(Failure::Usage(format!("the file named for the value does not exist; {remedy}")));
        }
        Some(file) => input::bytes(Path::new(file), (1 + u64::from(is_base64)) * CONSUL_VALUE_BYTES_MAX as u64)?,
    };
    if bytes.is_empty() && !typed.is_empty() {
        // The command that should have produced the value may have failed.
        hint(context, "the input for the value is empty");
    }
    if !is_base64 {
        return Ok(bytes);
    }
    let text: Vec<u8> = bytes.into_iter().filter(|byte| !byte.is_ascii_whitespace()).collect();
    decode_value(&text).ok_or_else(|| Failure::Usage("the value is not in base64".to_owned()))
}

pub(super) fn attempt(context: &Context, op: KvOperation) -> Result<KvWriteResponse, Failure> {
    Ok(context.client().invoke(methods::KvApply, &KvWriteRequest { ops: vec![op], write: context.write() })?)
}

/// Applies an operation and returns its index. Fails if its condition does not hold.
fn apply(context: &Context, op: KvOperation) -> Result<u64, Failure> {
    let why = match KvVerb::from_word(&op.verb) {
        Some(KvVerb::Lock) => format!("another session holds {:?}, or its lock delay has not passed", op.key),
        Some(KvVerb::Unlock) => format!("the session does not hold {:?}", op.key),
        _ => format!("the ModifyIndex of {:?} is not {}", op.key, op.index),
    };
    let reply = attempt(context, op)?;
    if reply.applied { Ok(reply.meta.index) } else { Err(Failure::Other(format!("nothing was changed: {why}"))) }
}

/// Asks or warns before a change to a key that a session holds.
fn check_holder(context: &Context, stored: Option<&KvEntry>, action: &str, asks: bool) -> Result<(), Failure> {
    let Some(KvEntry { key, session: Some(id), .. }) = stored else { return Ok(()) };
    let text = format!("{key:?} is a lock that the Consul session {} holds", output::clean(id));
    if asks {
        return confirm(&format!("{text}. {action} it?"));
    }
    hint(context, &text);
    Ok(())
}

pub(super) fn put(
    context: &Context,
    out: &mut dyn Write,
    mut op: KvOperation,
    value: Option<Vec<u8>>,
    asks: bool,
) -> Result<Exit, Failure> {
    let (key, is_plain) = (op.key.clone(), op.verb == KvVerb::Set.as_word());
    // The value may be missing because a shell variable is not set.
    if value.is_none() && op.session.is_empty() && !asks {
        return Err(Failure::Usage("VALUE is missing; for an empty value, write \"\"".to_owned()));
    }
    if op.session.is_empty() && shows_hints(context) {
        let stored = peek(context, &key)?;
        if value.is_none() && stored.as_ref().is_some_and(|entry| !entry.value.0.is_empty()) {
            return Err(Failure::Usage(format!("VALUE is missing; to erase the value of {key:?}, write \"\"")));
        }
        check_holder(context, stored.as_ref(), "Overwrite", asks)?;
        if value.is_none() && is_plain {
            (op.verb, op.index) = (KvVerb::Cas.as_word().to_owned(), stored.map_or(0, |entry| entry.modify_index));
        }
    }
    if key.contains("//") {
        warn(&format!("{key:?} has a doubled slash, and differs from the key without it"));
    }
    let index = apply(context, KvOperation { value: Bytes(value.unwrap_or_default()), ..op })?;
    if key.starts_with('/') {
        warn_of_slash(&key);
    }
    context.done(out, "Wrote", &key, index)
}

/// Returns the first key under a prefix that the token may list. A refusal is left for the deletion to report.
fn first_listed(context: &Context, prefix: &str) -> Result<Option<Arc<str>>, Failure> {
    match names(context, prefix, "", 1) {
        Err(error) if error.refusal().is_some() => Ok(None),
        listed => Ok(listed?.keys.pop()),
    }
}

/// Deletes one key, and warns if it was not there.
pub(super) fn delete(
    context: &Context,
    out: &mut dyn Write,
    key: &str,
    check_index: Option<u64>,
    asks: bool,
) -> Result<Exit, Failure> {
    if shows_hints(context) {
        check_holder(context, peek(context, key)?.as_ref(), "Delete", asks)?;
    }
    if first_listed(context, key)?.as_deref() != Some(key) {
        // A deletion at index 0 succeeds only if the key is missing, and needs no permission to list.
        let reply = attempt(context, operation(KvVerb::DeleteCas, key, None))?;
        if reply.applied {
            warn(&missing(context, key, true, "purge"));
            return context.print(out, &json!({ "name": key, "index": reply.meta.index }), "Nothing was deleted");
        }
    }
    let verb = if check_index.is_some() { KvVerb::DeleteCas } else { KvVerb::Delete };
    let index = apply(context, operation(verb, key, check_index))?;
    context.done(out, "Deleted", key, index)
}

pub(super) fn delete_tree(context: &Context, out: &mut dyn Write, typed: &str, asks: bool) -> Result<Exit, Failure> {
    let prefix = if asks { resolve_prefix(context, typed)? } else { typed.to_owned() };
    // The deletion is sent all the same, since the token may delete keys that it may not list.
    let first = first_listed(context, &prefix)?;
    let history = first.as_ref().and_then(|_| stat(context, Space::Keys, &prefix));
    // A script is not warned of a setting that its operator has chosen.
    let is_news = history.as_ref().filter(|history| history.off.is_empty() || shows_hints(context));
    is_news.iter().for_each(|history| warn_if_unkept(Space::Keys, history));
    if asks {
        confirm(&question(context, &prefix)?)?;
    }
    let index = apply(context, operation(KvVerb::DeleteTree, &prefix, None))?;
    let Some(first) = first else {
        warn(&none_under(context, &prefix));
        return context.done(out, "Saw no keys under", &prefix, index);
    };
    let mut text = format!("Deleted the keys under {}, index {index}", output::clean(&prefix));
    // The deletion is one entry, so the point in time before it is exact.
    let (history, version) = (history.filter(|history| history.off.is_empty()), index.saturating_sub(1));
    if let Some(history) = &history {
        let kept = Kept::fetch(context, &context.client(), (Space::Keys, &first)).for_tree();
        let (kept, what) = if history.fits { (kept, "the keys back") } else { (kept.in_part(), "back what is kept") };
        let erase = Space::Keys.command("history --erase --recursive", if prefix.is_empty() { "/" } else { &prefix });
        let undo = command_for(Space::Keys, &prefix, version);
        text += &kept.remark(&format!("{undo} brings {what}, and {erase} erases the versions"));
    }
    context.print(out, &json!({ "name": prefix, "index": index, "undo_version": history.map(|_| version) }), &text)
}

/// Describes the keys under a prefix, with those that are held and those beside the folder that it seems to name.
fn question(context: &Context, prefix: &str) -> Result<String, Failure> {
    let (mut count, mut held, mut beside) = (0, 0, None);
    let folder = format!("{}/", prefix.trim_end_matches('/'));
    pages(context, KvListRequest { keys_only: true, ..KvListRequest::default() }, prefix, |page| {
        count += page.keys.len();
        let mut others = page.keys.iter().filter(|key| ***key != *prefix && !key.starts_with(&folder));
        beside = beside.take().or_else(|| others.next().cloned());
        Ok(())
    })?;
    // A value that cannot be decrypted must not prevent its deletion.
    let _ = pages(context, KvListRequest::default(), prefix, |page| {
        held += page.entries.iter().filter(|entry| entry.session.is_some()).count();
        Ok(())
    });
    let beside = beside.map(|key| format!(", including {key:?}")).unwrap_or_default();
    let held = if held > 0 { format!("; sessions hold {held}") } else { String::new() };
    Ok(format!("The token sees {} with the prefix {prefix:?}{beside}{held}. Delete all under it?", keys(count)))
}
