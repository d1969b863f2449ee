//! `holdfast kv export` and `import`, in the format of `consul kv export`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::iter::{self, Peekable};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::api::kv::check_key;
use crate::api::kv::encoding::decode_value;
use crate::cli::private_file::PrivateFile;
use crate::cli::progress::Progress;
use crate::cli::{Context, Exit, Failure, input_name, output, read_input};
use crate::config::CONSUL_VALUE_BYTES_MAX;
use crate::console::log_line;
use crate::wire::body::kv::{
    DEFAULT_VALUE_BYTES, KvListRequest, KvOperation, KvWriteRequest, KvWriteResponse, MAX_TXN_OPS,
};
use crate::wire::class::{split_status, without_hops};
use crate::wire::entry::kv::KvVerb;
use crate::wire::msgpack::Bytes;

use super::read::{none_under, pages};
use super::unreadable::UnreadableSearch;
use super::{confirm, keys, operation, warn, warn_of_slash};

/// Writes one entry per line. The list is closed last, so the output of a failed export is not valid JSON.
pub(super) fn export(
    context: &Context,
    out: &mut dyn Write,
    prefix: &str,
    name: Option<&Path>,
) -> Result<Exit, Failure> {
    let mut file = name.map(PrivateFile::create).transpose()?;
    // The line of progress would mix with an export on the terminal.
    let progress = (file.is_some() || !context.is_terminal).then(|| Progress::new(context, "Exporting"));
    progress.iter().for_each(|progress| progress.begin_keys("Exporting", None));
    let mut write = |bytes: &[u8]| match &mut file {
        Some(file) => file.write_all(bytes),
        None => Ok(out.write_all(bytes)?),
    };
    let (mut count, mut search) = (0, UnreadableSearch::new(context, prefix));
    pages(context, KvListRequest::default(), prefix, |page| {
        if let Some(key) = search.beside(page)? {
            return Err(Failure::Other(format!(
                "the export would be incomplete: the token may list {key:?} but not read it; use a token that may, or \
                 a longer prefix"
            )));
        }
        let mut lines = Vec::new();
        for entry in &page.entries {
            let item = json!({ "key": &*entry.key, "flags": entry.flags, "value": STANDARD.encode(&entry.value.0) });
            write!(lines, "{}\n\t{item}", if count == 0 { "[" } else { "," })?;
            count += 1;
        }
        progress.iter().for_each(|progress| progress.add(page.entries.len()));
        write(&lines)
    })?;
    drop(progress);
    write(if count == 0 { b"[]\n" } else { b"\n]\n" })?;
    let nothing = format!("nothing was exported: {}", none_under(context, prefix));
    match (file, count) {
        // A wrong prefix or token must not replace a backup with an empty one.
        (Some(_), 0) => return Err(Failure::Other(nothing)),
        (Some(file), _) => {
            file.keep()?;
            context.print(out, &json!({ "keys": count }), &format!("Exported {}", keys(count)))?;
        }
        (None, 0) => warn(&nothing),
        (None, _) => {}
    }
    Ok(Exit::Done)
}

/// Validates the whole input, then writes it in transactions.
pub(super) fn import(
    context: &Context,
    out: &mut dyn Write,
    input: &Path,
    is_dry: bool,
    asks: bool,
) -> Result<Exit, Failure> {
    let ops = parse(input)?;
    check_largest(context, &ops)?;
    let Overwritten { replaced, unreadable } =
        if is_dry || asks { overwritten(context, &ops)? } else { Overwritten::default() };
    if ops.is_empty() {
        warn("the input has no keys; the token of its export may lack permissions");
    }
    if let Some(first) = unreadable.first() {
        warn(&format!(
            "the import overwrites {} that the token may not read, such as {first:?}",
            keys(unreadable.len())
        ));
    }
    let with_slash = ops.iter().find(|op| op.key.starts_with('/')).map(|op| op.key.clone());
    let (total, mut done, mut index) = (ops.len(), 0, 0);
    if is_dry {
        with_slash.iter().for_each(|key| warn_of_slash(key));
        let lines = replaced.iter().map(|key| format!("differs  {}", output::clean(key)));
        let summary = format!("Would import {}, and replace {} that the token may read", keys(total), replaced.len());
        let text = lines.chain([summary]).collect::<Vec<_>>().join("\n");
        return context.print(out, &json!({ "keys": total, "replaced": replaced }), &text);
    }
    if let Some(first) = replaced.first().or(unreadable.first()) {
        let count = keys(replaced.len() + unreadable.len());
        confirm(&format!("Replace the value or flags of {count}, such as {first:?}?"))?;
    }
    let progress = Progress::new(context, "Importing");
    progress.begin_keys("Importing", Some(total as u64));
    let (client, mut ops) = (context.client(), ops.into_iter().peekable());
    while ops.peek().is_some() {
        let batch = next_batch(&mut ops, |op| op);
        let request = KvWriteRequest { ops: batch, write: context.write() };
        let reply: KvWriteResponse = client.call("Holdfast.KVTxn", &request).inspect_err(|_| {
            progress.suspend(|| {
                log_line(&format!("the first {done} of {total} keys are imported; importing again is safe"))
            });
        })?;
        (done, index) = (done + request.ops.len(), reply.meta.index);
        progress.add(request.ops.len());
    }
    drop(progress);
    with_slash.iter().for_each(|key| warn_of_slash(key));
    context.print(out, &json!({ "keys": total, "index": index }), &format!("Imported {}", keys(total)))
}

/// Takes the next items whose operations fit into one transaction, and at least one.
pub(in crate::cli) fn next_batch<T>(
    items: &mut Peekable<impl Iterator<Item = T>>,
    op_of: fn(&T) -> &KvOperation,
) -> Vec<T> {
    let mut bytes = 0;
    let mut fits = |item: &T| {
        let (is_first, op) = (bytes == 0, op_of(item));
        bytes += op.key.len() + op.value.0.len();
        is_first || bytes <= DEFAULT_VALUE_BYTES
    };
    iter::from_fn(|| items.next_if(&mut fits)).take(MAX_TXN_OPS).collect()
}

/// Reads the writes from a file or, as `consul kv import` does, from `@FILE` or from the argument itself.
fn parse(input: &Path) -> Result<Vec<KvOperation>, Failure> {
    let typed = input.to_str().filter(|_| !input.exists()).unwrap_or_default();
    let file = typed.strip_prefix('@').map_or(input, Path::new);
    let (name, text) = match typed.trim_start().starts_with('[') {
        true => (Path::new("the argument"), typed.to_owned()),
        false => (input_name(file), read_input(file)?),
    };
    let wrong = |why: String| Failure::Usage(format!("{}: {why}; nothing was imported", name.display()));
    let parsed = serde_json::from_str(&text).map_err(|error| wrong(error.to_string()))?;
    let Value::Array(items) = parsed else { return Err(wrong("it must be a list of keys".to_owned())) };
    let numbered = |(item, nth): (Value, usize)| imported(&item).map_err(|why| wrong(format!("entry {nth}: {why}")));
    items.into_iter().zip(1..).map(numbered).collect()
}

/// Finds out whether the servers take the largest value, by a write whose condition cannot hold.
fn check_largest(context: &Context, ops: &[KvOperation]) -> Result<(), Failure> {
    let large = ops.iter().filter(|op| op.value.0.len() > DEFAULT_VALUE_BYTES);
    let Some(op) = large.max_by_key(|op| op.value.0.len()) else { return Ok(()) };
    let ops = vec![KvOperation { value: op.value.clone(), ..operation(KvVerb::Cas, &op.key, Some(u64::MAX)) }];
    let request = KvWriteRequest { ops, write: context.write() };
    let Err(error) = context.client().call::<_, KvWriteResponse>("Holdfast.KVApply", &request) else { return Ok(()) };
    Err(match error.refusal().and_then(|text| split_status(without_hops(text))) {
        Some((413, why)) => Failure::Usage(format!("{:?}: {}; nothing was imported", op.key, output::clean(why))),
        _ => error.into(),
    })
}

/// The stored keys that an import may change.
#[derive(Default)]
struct Overwritten {
    /// The keys that have another value or other flags.
    replaced: Vec<String>,
    /// The keys that the token may list but not read.
    unreadable: Vec<String>,
}

/// Compares the input with the stored keys. Reads only the top-level folders of the input.
fn overwritten(context: &Context, ops: &[KvOperation]) -> Result<Overwritten, Failure> {
    let by_key: BTreeMap<&str, &KvOperation> = ops.iter().map(|op| (op.key.as_str(), op)).collect();
    let folders: BTreeSet<&str> = by_key.keys().filter_map(|key| key.split_inclusive('/').next()).collect();
    let (mut replaced, mut unreadable) = (BTreeSet::new(), BTreeSet::new());
    for folder in folders {
        pages(context, KvListRequest { keys_only: true, ..KvListRequest::default() }, folder, |page| {
            unreadable.extend(page.keys.iter().filter(|key| by_key.contains_key(&***key)).map(|key| key.to_string()));
            Ok(())
        })?;
        pages(context, KvListRequest::default(), folder, |page| {
            for entry in &page.entries {
                unreadable.remove(&*entry.key);
                if by_key.get(&*entry.key).is_some_and(|op| op.value != entry.value || op.flags != entry.flags) {
                    replaced.insert(entry.key.to_string());
                }
            }
            Ok(())
        })?;
    }
    Ok(Overwritten { replaced: replaced.into_iter().collect(), unreadable: unreadable.into_iter().collect() })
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
    let value = item["value"].as_str().and_then(|text| decode_value(text.as_bytes()));
    let value = value.ok_or_else(|| format!("the value of {key:?} is missing or not in base64"))?;
    if value.len() > CONSUL_VALUE_BYTES_MAX {
        return Err(format!(
            "the value of {key:?} has {} bytes, and the limit is {CONSUL_VALUE_BYTES_MAX}",
            value.len()
        ));
    }
    Ok(KvOperation { value: Bytes(value), flags, ..operation(KvVerb::Set, key, None) })
}
