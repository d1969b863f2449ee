//! `holdfast kv export` and `import`, in the format of `consul kv export`.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::iter::{self, Peekable};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::cli::private_file::PrivateFile;
use crate::cli::progress::Progress;
use crate::cli::var::tree::export::{check_output, open_snapshot};
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::wire::body::kv::{DEFAULT_VALUE_BYTES, KvEntry, KvListRequest, KvOperation, KvWriteRequest, MAX_TXN_OPS};
use crate::wire::class::{split_status, without_hops};
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self};

use super::entries::{Entries, open};
use super::history::WrittenPrefixes;
use super::read::{none_under, pages, values_at_one_index};
use super::unreadable::UnreadableSearch;
use super::{confirm, keys, operation, slash_advice, warn, warn_of_slash};

/// The files of `--snapshot`.
#[derive(Clone, Copy)]
pub(super) struct Snapshot<'a> {
    pub(super) path: &'a Path,
    pub(super) keyring: Option<&'a Path>,
    pub(super) wrapping_key: Option<&'a Path>,
}

/// Calls `each` with the keys of a snapshot that begin with a prefix.
fn from_snapshot(
    snapshot: Snapshot<'_>,
    prefix: &str,
    mut each: impl FnMut(&[KvEntry]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (state, cipher) = open_snapshot(snapshot.path, snapshot.keyring, snapshot.wrapping_key)?;
    for row in state.kv_under(prefix, "") {
        let value = row.encrypted.as_ref().map(|value| cipher.decrypt_value(&row.key, value)).transpose();
        let value = value.map_err(|why| Failure::in_file(snapshot.path, format!("key {:?}: {why}", row.key)))?;
        each(&[row.entry(value.unwrap_or_default())])?;
    }
    Ok(())
}

/// Calls `each` with the pages of the servers' keys that begin with a prefix.
fn from_servers(
    context: &Context,
    prefix: &str,
    mut each: impl FnMut(&[KvEntry]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut search = UnreadableSearch::new(context, prefix);
    values_at_one_index(context, prefix, |page| {
        if let Some(key) = search.beside(page)? {
            return Err(Failure::Other(format!(
                "the export would be incomplete: the token may list {key:?} but not read it; use a token that may, or \
                 a longer prefix"
            )));
        }
        each(&page.entries)
    })
}

/// Writes one entry per line. The list is closed last, so the output of a failed export is not valid JSON.
pub(super) fn export(
    context: &Context,
    out: &mut dyn Write,
    prefix: &str,
    name: Option<&Path>,
    snapshot: Option<Snapshot<'_>>,
) -> Result<Exit, Failure> {
    check_output(name, snapshot.map(|snapshot| snapshot.path))?;
    let mut file = name.map(PrivateFile::create).transpose()?;
    // The line of progress would mix with an export on the terminal.
    let progress = (file.is_some() || !context.is_terminal).then(|| Progress::new(context, "Exporting"));
    progress.iter().for_each(|progress| progress.begin_keys("Exporting", None));
    let mut write = |bytes: &[u8]| match &mut file {
        Some(file) => file.write_all(bytes),
        None => Ok(out.write_all(bytes)?),
    };
    let mut count = 0;
    let add = |entries: &[KvEntry]| {
        let mut lines = Vec::new();
        for entry in entries {
            let item = json!({ "key": &*entry.key, "flags": entry.flags, "value": STANDARD.encode(&entry.value.0) });
            write!(lines, "{}\n\t{item}", if count == 0 { "[" } else { "," })?;
            count += 1;
        }
        progress.iter().for_each(|progress| progress.add(entries.len()));
        write(&lines)
    };
    match snapshot {
        Some(snapshot) => from_snapshot(snapshot, prefix, add)?,
        None => from_servers(context, prefix, add)?,
    }
    drop(progress);
    write(if count == 0 { b"[]\n" } else { b"\n]\n" })?;
    let nothing = || match snapshot {
        Some(_) => {
            format!("nothing was exported: no key of the snapshot begins with {prefix:?}{}", slash_advice(prefix))
        }
        None => format!("nothing was exported: {}", none_under(context, prefix)),
    };
    match (file, count) {
        // A wrong prefix or token must not replace a backup with an empty one.
        (Some(_), 0) => return Err(Failure::Other(nothing())),
        (Some(file), _) => {
            file.keep()?;
            context.print(out, &json!({ "keys": count }), &format!("Exported {}", keys(count)))?;
        }
        (None, 0) => warn(&nothing()),
        (None, _) => {}
    }
    Ok(Exit::Done)
}

/// Validates the whole input, then reads it again and writes it in transactions.
pub(super) fn import(
    context: &Context,
    out: &mut dyn Write,
    argument: &Path,
    is_dry: bool,
    asks: bool,
) -> Result<Exit, Failure> {
    let (name, mut source) = open(argument)?;
    let (mut total, mut largest, mut with_slash) = (0, KvOperation::default(), None);
    let (hasher, mut digests) = (RandomState::new(), BTreeMap::new());
    let mut prefixes = WrittenPrefixes::default();
    for op in Entries::new(&name, &mut source, "; nothing was imported")? {
        let op = op?;
        total += 1;
        prefixes.add(&op.key);
        if op.key.starts_with('/') {
            with_slash.get_or_insert_with(|| op.key.clone());
        }
        if is_dry || asks {
            digests.insert(op.key.as_str().into(), hasher.hash_one((op.flags, &op.value.0)));
        }
        if op.value.0.len() > largest.value.0.len() {
            largest = op;
        }
    }
    check_largest(context, largest)?;
    let Overwritten { replaced, unreadable } = overwritten(context, &digests, &hasher)?;
    if total == 0 {
        warn("the input has no keys; the token of its export may lack permissions");
    }
    if let Some(first) = unreadable.first() {
        warn(&format!(
            "the import overwrites {} that the token may not read, such as {first:?}",
            keys(unreadable.len())
        ));
    }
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
    let version = prefixes.version_now(context);
    let ways_back = || version.map(|version| prefixes.ways_back(context, version)).unwrap_or_default();
    let progress = Progress::new(context, "Importing");
    progress.begin_keys("Importing", Some(total as u64));
    let (client, mut done, mut index, mut failure) = (context.client(), 0, 0, None);
    let report_part = |done| {
        let undo = if done > 0 { ways_back() } else { String::new() };
        let text = format!("the first {done} of {total} keys are imported; importing again is safe{undo}");
        progress.suspend(|| text.lines().for_each(log_line));
    };
    let entries = Entries::new(&name, &mut source, "; the file has changed since it was checked")?;
    let mut ops = entries.map_while(|op| op.map_err(|error| failure = Some(error)).ok()).peekable();
    while ops.peek().is_some() {
        let request = KvWriteRequest { ops: next_batch(&mut ops, |op| op), write: context.write() };
        let reply = client.invoke(methods::KvTxn, &request).inspect_err(|_| report_part(done))?;
        (done, index) = (done + request.ops.len(), reply.meta.index);
        progress.add(request.ops.len());
    }
    drop(ops);
    if let Some(failure) = failure {
        report_part(done);
        return Err(failure);
    }
    drop(progress);
    with_slash.iter().for_each(|key| warn_of_slash(key));
    context.print(
        out,
        &json!({ "keys": total, "index": index, "undo_version": version }),
        &format!("Imported {}{}", keys(total), ways_back()),
    )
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

/// Finds out whether the servers take the largest value, by a write whose condition cannot hold.
fn check_largest(context: &Context, op: KvOperation) -> Result<(), Failure> {
    if op.value.0.len() <= DEFAULT_VALUE_BYTES {
        return Ok(());
    }
    let ops = vec![KvOperation { value: op.value, ..operation(KvVerb::Cas, &op.key, Some(u64::MAX)) }];
    let request = KvWriteRequest { ops, write: context.write() };
    let Err(error) = context.client().invoke(methods::KvApply, &request) else { return Ok(()) };
    Err(match error.refusal().and_then(|text| split_status(without_hops(text))) {
        Some((413, why)) => Failure::Usage(format!("{:?}: {}; nothing was imported", op.key, output::clean(why))),
        _ => error.into(),
    })
}

/// The stored keys that an import may change.
struct Overwritten {
    /// The keys that have another value or other flags.
    replaced: Vec<String>,
    /// The keys that the token may list but not read.
    unreadable: Vec<String>,
}

/// Compares the stored keys with the digests of the input's flags and values. Reads only the input's top-level folders.
fn overwritten(
    context: &Context,
    by_key: &BTreeMap<Box<str>, u64>,
    hasher: &RandomState,
) -> Result<Overwritten, Failure> {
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
                if by_key
                    .get(&*entry.key)
                    .is_some_and(|digest| *digest != hasher.hash_one((entry.flags, &entry.value.0)))
                {
                    replaced.insert(entry.key.to_string());
                }
            }
            Ok(())
        })?;
    }
    Ok(Overwritten { replaced: replaced.into_iter().collect(), unreadable: unreadable.into_iter().collect() })
}
