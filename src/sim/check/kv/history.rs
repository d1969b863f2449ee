//! Checks the history of keys after every entry, against the model of the keys themselves.
//!
//! A change must add its version after the value that it replaces, unless a session holds the key before or after it.
//! Nothing else may add one, except a restore. A version may go only for a limit that the entry carries. Where the state
//! claims to know what a key was at an earlier index, that must be true. A value is known by its flags.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::sim::clients::kv::SeenKey;
use crate::sim::oracle::{Oracle, Step};
use crate::state::State;
use crate::state::history::{Content, Past, Store};
use crate::state::watch::KV_NAMESPACE;
use crate::wire::entry::Command;
use crate::wire::entry::history::HistoryLimits;
use crate::wire::entry::restore::Scope;

use super::model::Model;
use super::single_writes;

/// Number of earlier states with which the history is compared.
const COMPARED_MAX: usize = 24;
/// More than one entry of this workload adds to the history, in bytes.
const ENTRY_BYTES: u64 = 64 * 1024;

/// The recorded versions of one key.
#[derive(Clone, Debug, Default)]
struct Kept {
    /// The number of each, and its flags unless it is a deletion. The oldest comes first.
    versions: Vec<(u64, Option<u64>)>,
    /// Whether the last one is the key's present value.
    is_current: bool,
    /// The number of marks between them, which count towards the limit.
    marks: usize,
}

pub(in crate::sim::check) fn check(oracle: &Oracle, steps: &[Step], violations: &mut Vec<String>) {
    let (mut model, mut before, mut earlier) = (Model::default(), State::new(), VecDeque::<State>::new());
    // Whether the present leader has made versions. Each leader begins with an empty entry.
    let mut is_on = false;
    for ((index, after), step) in oracle.indexes().zip(oracle.states()).zip(steps) {
        let limits = match oracle.entry(index).map(|entry| entry.command) {
            Some(Command::KvVersioned(write)) => Some(write.terms.limits),
            _ => None,
        };
        is_on = limits.is_some() || (is_on && step.command != Command::Noop);
        let (mut expected, mut written) = (kept_in(&before), BTreeSet::new());
        for write in single_writes(step) {
            let old = model.keys.clone();
            if model.apply(&write).is_some() {
                written.extend(append(&mut expected, [&old, &model.keys], write.index));
            }
        }
        if let Some((_, restored)) = &step.restored {
            model.restore(restored);
        }
        let indexes = |state: &State| (state.kv_index(), state.history(Store::Keys).index());
        if indexes(&before) == indexes(&after) && written.is_empty() {
            before = after;
            continue;
        }
        if is_on && limits.is_none() && !written.is_empty() {
            return violations.push(format!("the history of keys lacks the write at {}", step.index));
        }
        let found = kept_in(&after);
        let wrong = expected.keys().chain(found.keys()).find(|key| {
            let [expected, found] = [&expected, &found].map(|all| all.get(*key).cloned().unwrap_or_default());
            !is_allowed([&expected, &found], written.contains(*key), (step, limits), &before)
        });
        if let Some(key) = wrong {
            let (found, expected) = (found.get(key), expected.get(key));
            return violations.push(format!("the history of keys at {} has {found:?}, not {expected:?}", step.index));
        }
        earlier.push_front(std::mem::replace(&mut before, after));
        earlier.truncate(COMPARED_MAX);
        if let Some(wrong) = earlier.iter().find_map(|then| misremembered(&before, then)) {
            return violations.push(wrong);
        }
    }
}

/// Appends the versions that one write makes, and returns their keys.
fn append(all: &mut BTreeMap<String, Kept>, [old, new]: [&BTreeMap<String, SeenKey>; 2], index: u64) -> Vec<String> {
    let mut written = Vec::new();
    for key in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        let (old, new) = (old.get(key), new.get(key));
        if old == new || old.into_iter().chain(new).any(|row| row.holder.is_some()) {
            continue;
        }
        let kept = all.entry(key.clone()).or_default();
        kept.versions.extend(old.filter(|_| !kept.is_current).map(|old| (old.modify_index, Some(old.flags))));
        kept.versions.push((index, new.map(|new| new.flags)));
        kept.is_current = new.is_some();
        written.push(key.clone());
    }
    written
}

/// Whether an entry may leave a key with the versions that were found, if without any limit it leaves those expected.
fn is_allowed(
    [expected, found]: [&Kept; 2],
    is_written: bool,
    (step, limits): (&Step, Option<HistoryLimits>),
    before: &State,
) -> bool {
    let (all, left, bytes) = (&expected.versions, &found.versions, before.history(Store::Keys).bytes());
    match (&step.command, limits) {
        (Command::RestoreOwn { .. } | Command::RestoreScoped { scope: Scope::Data, .. }, _) => {
            left.starts_with(all) && left.len() <= all.len() + 2
        }
        _ if step.restored.is_some() => true,
        (Command::KvHistoryTrim { bytes_max }, _) if bytes > *bytes_max => all.ends_with(left),
        (Command::KvHistoryExpire { bytes_max, expired }, _) => {
            let is_due = before.history(Store::Keys).oldest_version_end().is_some_and(|end| end <= *expired);
            if is_due || bytes > *bytes_max { all.ends_with(left) } else { all == left }
        }
        (_, Some(limits)) if bytes + ENTRY_BYTES > limits.bytes => all.ends_with(left),
        (_, Some(limits)) if is_written => {
            let most = limits.versions as usize;
            all.ends_with(left) && left.len() <= most && (all == left || left.len() + found.marks >= most)
        }
        _ if is_written => left.is_empty(),
        _ => all == left,
    }
}

/// Describes a key of which `now` wrongly claims to know what it was `then`. Sessions' keys are left alone.
fn misremembered(now: &State, then: &State) -> Option<String> {
    let (index, history) = (then.api_index().0, now.history(Store::Keys));
    let flags = |state: &State, key: &str| state.kv(key).map(|row| row.flags);
    let mut keys = now.kv_under("data/", "").chain(then.kv_under("data/", "")).map(|row| &*row.key);
    let wrong = keys.find(|key| {
        let claimed = match history.at(KV_NAMESPACE, key, index) {
            Past::Lost => return false,
            Past::AsNow => flags(now, key),
            Past::Absent => None,
            Past::Value(value) => Some(value.flags),
        };
        history.known_from(KV_NAMESPACE, key).index <= index && claimed != flags(then, key)
    })?;
    Some(format!("the history of keys at {} misremembers what {wrong} was at {index}", now.api_index()))
}

fn kept_in(state: &State) -> BTreeMap<String, Kept> {
    let rows = state.history(Store::Keys).rows().map(|row| {
        let (key, mut kept) = (row.name().1, Kept::default());
        for version in &row.versions {
            kept.is_current = version.content == Content::Current;
            match version.content {
                Content::Held => kept.marks += 1,
                Content::Current => kept.versions.push((version.number, state.kv(key).map(|row| row.flags))),
                _ => kept.versions.push((version.number, version.stored_value().map(|value| value.flags))),
            }
        }
        (key.to_owned(), kept)
    });
    rows.collect()
}
