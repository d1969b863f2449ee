//! Compares and copies the keys. Every write is a check-and-set, so none replaces a write that the run has not seen.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::api::kv::check_key;
use crate::api::kv::encoding::decode_value;
use crate::cli::Failure;
use crate::cli::kv::operation;
use crate::cli::kv::read::pages;
use crate::cli::kv::transfer::next_batch;
use crate::wire::body::kv::{KvListRequest, KvOperation, KvWriteRequest};
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self};
use crate::wire::msgpack::Bytes;

use super::compare::{Change, Comparison, Inventory, Kind, Name, Plan, Stored, sum_of};
use super::record::{Journal, Part};
use super::report::Report;
use super::survey::Target;
use super::{Fields, Run, changed_meanwhile, items, text};

/// Size of the values that one pass keeps in memory, in bytes. Further ones wait for the next pass.
const PASS_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum size of the names of Consul's keys, in bytes, counting [`KEY_OVERHEAD_BYTES`] for each.
const NAMES_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;
const KEY_OVERHEAD_BYTES: usize = 256;

const HELD: &str = "The key ends with its session in Consul. Its program creates it again after the move.";
const JUST_HELD: &str = "A session has taken the key during the import. Import again.";
const UNLOCKED: &str = "The key is copied without the lock that a session holds in Consul.";
const HELD_HERE: &str = "A session holds the key in holdfast, so the key stays as it is there.";
const INVALID: &str = "holdfast cannot store a key with this name. Its programs need another name.";
const TOO_LARGE: &str = "The value exceeds the servers' consul.max_value_size. Raise that, and import again.";

/// The flags and the value of a key; `None` if they wait for the next pass.
type Contents = Option<(u64, Vec<u8>)>;

/// Reads all keys of both clusters. One request reads Consul's, so they are those of one moment. Also returns whether
/// Consul has no key at all.
pub(super) fn plan(run: &Run<'_>, target: &Target, report: &mut Report) -> Result<(Plan<Contents>, bool), Failure> {
    const PATH: &str = "kv/?recurse";
    let (stored, held) = read_stored(run)?;
    let (mut comparison, mut value_bytes, mut name_bytes) = (Comparison::new(stored), 0, 0);
    let sessions = run.consul.get("session/list")?;
    let deletes = |session| (text(session, "ID"), text(session, "Behavior") == "delete");
    let deletes: BTreeMap<&str, bool> = items(&sessions).iter().map(deletes).collect();
    run.progress.begin_keys("Reading Consul's keys", None);
    let answer = run.consul.each(PATH, &mut |entry| {
        run.progress.add(1);
        let (key, flags) =
            parts_of(&entry).ok_or_else(|| Failure::Other("Consul's list of keys is damaged".to_owned()))?;
        name_bytes += KEY_OVERHEAD_BYTES + key.len();
        if name_bytes > NAMES_BYTES_MAX {
            return Err(Failure::Other("Consul has too many keys: the import handles about 7 million".to_owned()));
        }
        let (name, value) = (Name::of(Kind::Key, key), decode_value(text(&entry, "Value").as_bytes()));
        let value = value.ok_or_else(|| Failure::Other(format!("Consul's value of the {name} is not in base64")))?;
        // A key that is not offered is deleted, so that no outdated copy stays behind.
        let session = text(&entry, "Session");
        let of_session = match deletes.get(session) {
            None if !session.is_empty() => Some(JUST_HELD),
            deletes => deletes.and_then(|deletes| deletes.then_some(HELD)),
        };
        match of_session.or(obstacle(key, value.len(), target.value_bytes_max)) {
            Some(why) => report.omit(why, &name),
            None => {
                if !session.is_empty() {
                    report.omit(UNLOCKED, &name);
                }
                let digest = name.digest([&flags.to_be_bytes()[..], &value]);
                comparison.offer(name, digest, || {
                    value_bytes += value.len();
                    (value_bytes <= PASS_BYTES_MAX).then_some((flags, value))
                });
            }
        }
        Ok(())
    })?;
    // Consul answers 404 without a text if it has no keys. A proxy that does not know the path has a text.
    if let Some(refusal) = answer.err().filter(|it| it.status != 404 || !it.text.is_empty()) {
        return Err(run.consul.refused(PATH, &refusal));
    }
    let mut plan = comparison.finish();
    for change in plan.changes.extract_if(.., |change| held.contains(&change.name.id)) {
        report.omit(HELD_HERE, &change.name);
    }
    Ok((plan, name_bytes == 0))
}

/// Returns the name and the flags of a key, if it has all its fields in their forms.
fn parts_of(entry: &Value) -> Option<(&str, u64)> {
    let has_value = matches!(entry.field("Value"), Value::Null | Value::String(_));
    entry.field("Key").as_str().zip(entry.field("Flags").as_u64()).filter(|_| has_value)
}

/// Returns the reason why holdfast cannot store a key, if there is one.
fn obstacle(key: &str, value_bytes: usize, value_bytes_max: usize) -> Option<&'static str> {
    // Consul's JSON has this character in place of each byte that is not UTF-8.
    if check_key(key, false).is_err() || key.contains(char::REPLACEMENT_CHARACTER) {
        Some(INVALID)
    } else {
        (value_bytes > value_bytes_max).then_some(TOO_LARGE)
    }
}

/// Returns holdfast's keys, and the names of those that a session holds.
fn read_stored(run: &Run<'_>) -> Result<(Inventory, BTreeSet<String>), Failure> {
    let (mut stored, mut held) = (Vec::new(), BTreeSet::new());
    run.progress.begin_keys("Reading holdfast's keys", None);
    pages(run.context, KvListRequest::default(), "", |page| {
        for entry in &page.entries {
            let (name, flags) = (Name::of(Kind::Key, &entry.key), entry.flags.to_be_bytes());
            let session = entry.session.as_deref().filter(|id| !id.is_empty()).map(str::as_bytes);
            held.extend(session.map(|_| name.id.clone()));
            let digest = name.digest([&flags[..], &entry.value.0].into_iter().chain(session));
            stored.push((name, Stored { digest, index: entry.modify_index }));
        }
        run.progress.add(page.entries.len());
        Ok(())
    })?;
    Ok((stored.into_iter().collect(), held))
}

/// Returns the write for a change and the amount by which it raises the sum, unless it waits for the next pass.
fn write_of(change: Change<Contents>) -> Option<(KvOperation, u128)> {
    let difference = change.difference();
    let op = |verb| operation(verb, &change.name.id, change.old.map(|old| old.index));
    let op = match change.new {
        None => op(KvVerb::DeleteCas),
        Some((_, contents)) => {
            contents.map(|(flags, value)| KvOperation { flags, value: Bytes(value), ..op(KvVerb::Cas) })?
        }
    };
    Some((op, difference))
}

/// Applies a plan. Returns whether it had all values.
pub(super) fn copy(run: &Run<'_>, plan: Plan<Contents>, journal: &mut Journal) -> Result<bool, Failure> {
    let (total, mut done, mut sum) = (plan.changes.len(), 0, plan.sum);
    run.progress.begin_keys("Copying keys", Some(total as u64));
    let mut writes = plan.changes.into_iter().filter_map(write_of).peekable();
    while writes.peek().is_some() {
        let (ops, differences): (Vec<_>, Vec<_>) = next_batch(&mut writes, |(op, _)| op).into_iter().unzip();
        let after = sum.wrapping_add(sum_of(differences));
        journal.announce(Part::Keys, sum, after)?;
        let request = KvWriteRequest { ops, write: run.context.write() };
        if !run.client.invoke(methods::KvTxn, &request)?.applied {
            // The other writer may have written just what this run has announced.
            journal.announce(Part::Keys, sum, sum)?;
            return Err(changed_meanwhile(Part::Keys));
        }
        (sum, done) = (after, done + request.ops.len());
        run.progress.add(request.ops.len());
    }
    journal.finish(Part::Keys, sum).map(|()| done == total)
}
