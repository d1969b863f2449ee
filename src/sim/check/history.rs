//! Checks the history of variables after every entry, against a model that only appends each write.
//!
//! The kept versions of a variable must be its latest writes, with their items. A version may go only for a limit that
//! the entry carries, and a restore must bring back the history of its snapshot. In its own cluster, a restore instead
//! keeps the history, and adds a version where it changes a variable.

use std::collections::BTreeMap;

use crate::sim::clients::variables::sealed_nonce;
use crate::sim::oracle::{Oracle, Step};
use crate::state::State;
use crate::state::var::history::Content;
use crate::wire::entry::Command;
use crate::wire::entry::history::HistoryLimits;
use crate::wire::entry::var::{EncryptedItems, VarOp, VarOpKind};

/// Upper bound of the memory of a version beyond its items, in bytes.
const VERSION_BYTES_MAX: u64 = 512;

/// A version's number, its date, and the nonce in its items, which is 0 for none.
type Kept = (u64, i64, Option<u64>);
/// The versions of each path, the oldest first.
type Model = BTreeMap<String, Vec<Kept>>;

pub(super) fn check(oracle: &Oracle, steps: &[Step], violations: &mut Vec<String>) {
    let (mut before, mut model) = (State::new(), Model::new());
    let mut past = BTreeMap::from([(0, Model::new())]);
    for ((index, after), step) in oracle.indexes().zip(oracle.states()).zip(steps) {
        let entry = oracle.entry(index).map(|entry| entry.command);
        let limits = entry.as_ref().and_then(limits_of);
        let mut room = None;
        match (&step.restored, &step.command) {
            (Some(_), Command::RestoreOwn { .. }) => {
                for (path, versions) in &mut model {
                    let [old, new] = [&before, &after].map(|state| sealed_nonce(path, items_of(state, path)));
                    versions.extend((old != new).then_some((step.index, step.date, new)));
                }
            }
            (Some((saved, _)), _) => {
                model = past.range(..=saved).next_back().map(|it| it.1.clone()).unwrap_or_default()
            }
            (_, Command::VarApply(apply)) if !step.result.is_refusal() && (limits.is_some() || !model.is_empty()) => {
                apply.ops.iter().for_each(|op| append(&mut model, op, step, &before));
                room = limits.map(|limits| limits.bytes.max(before.history_bytes()));
                let most = limits.map_or(0, |limits| limits.versions as usize);
                for (_, versions) in
                    model.iter_mut().filter(|(_, all)| all.last().is_some_and(|last| last.0 == step.index))
                {
                    versions.drain(..versions.len().saturating_sub(most));
                }
            }
            (_, Command::HistoryExpire { bytes_max, expired }) => {
                model
                    .iter_mut()
                    .for_each(|(path, versions)| expire(versions, *expired, items_of(&before, path).is_some()));
                room = Some(*bytes_max);
            }
            // Other entries change no version, except for its encryption.
            (_, Command::HistoryReseal { .. } | Command::VarReseal { .. }) => {}
            _ if before.history_index() == after.history_index() => {
                before = after;
                continue;
            }
            _ => {}
        }
        model.retain(|_, versions| !versions.is_empty());
        let found = kept_in(&after);
        // Versions may be missing only if the room would not hold the largest of them as well.
        let is_crowded = room.is_some_and(|room| after.history_bytes() + largest_bytes(&before, &step.command) > room);
        let is_end =
            |(path, versions): (&String, &Vec<Kept>)| model.get(path).is_some_and(|all| all.ends_with(versions));
        if !(found == model || (is_crowded && found.iter().all(is_end))) {
            return violations.push(format!("the history at {} is {found:?}, and must be {model:?}", step.index));
        }
        if room.is_some_and(|room| after.history_bytes() > room) {
            return violations.push(format!("the history at {} exceeds its room of {room:?} bytes", step.index));
        }
        past.insert(step.index, found.clone());
        (before, model) = (after, found);
    }
}

fn limits_of(command: &Command) -> Option<HistoryLimits> {
    match command {
        Command::WithSecrets(with) => limits_of(&with.command),
        Command::Versioned(versioned) => Some(versioned.terms.limits),
        _ => None,
    }
}

fn items_of<'a>(state: &'a State, path: &str) -> Option<&'a EncryptedItems> {
    state.vars_from("", "").find(|var| *var.path == *path)?.sealed.as_ref()
}

/// Appends the version that a successful write makes, after the one that it replaces if that is not known yet.
fn append(model: &mut Model, op: &VarOp, step: &Step, before: &State) {
    let old = before.var(&op.namespace, &op.path);
    let old_with_items = old.filter(|var| var.sealed.is_some());
    let items = match op.kind {
        VarOpKind::LockRelease => return,
        VarOpKind::LockAcquire if op.keep_items && old.is_some() => return,
        VarOpKind::Delete | VarOpKind::DeleteCas => None,
        VarOpKind::Set | VarOpKind::Cas | VarOpKind::LockAcquire => op.sealed.as_ref(),
    };
    if items.is_none() && old_with_items.is_none() {
        return;
    }
    let versions = model.entry(op.path.to_string()).or_default();
    if let Some(old) = old_with_items.filter(|_| versions.is_empty()) {
        versions.push((old.modify_index, old.modify_time, sealed_nonce(&op.path, old.sealed.as_ref())));
    }
    versions.push((step.index, step.date, sealed_nonce(&op.path, items)));
}

/// Drops the versions that were replaced by the date `expired`, and then a last one without items that is as old.
fn expire(versions: &mut Vec<Kept>, expired: i64, has_items: bool) {
    while versions.get(1).or(versions.first().filter(|_| !has_items)).is_some_and(|next| next.1 <= expired) {
        versions.remove(0);
    }
}

fn kept_in(state: &State) -> Model {
    let rows = state.histories_from("", "").map(|row| {
        let (namespace, path) = row.name();
        let versions = row.versions.iter().map(|version| {
            let current = state.var(namespace, path).and_then(|var| var.sealed.as_ref());
            let items = if version.content == Content::Current { current } else { version.stored_items() };
            (version.number, version.date, sealed_nonce(path, items))
        });
        (path.to_owned(), versions.collect())
    });
    rows.collect()
}

/// Returns an upper bound of the memory of any version that an entry can remove.
fn largest_bytes(before: &State, command: &Command) -> u64 {
    let kept = before.histories_from("", "").flat_map(|row| &row.versions).filter_map(|version| version.stored_items());
    let ops = if let Command::VarApply(apply) = command { &apply.ops[..] } else { &[] };
    let replaced = ops.iter().filter_map(|op| before.var(&op.namespace, &op.path)?.sealed.as_ref());
    VERSION_BYTES_MAX + kept.chain(replaced).map(|items| items.bytes.0.len() as u64).max().unwrap_or(0)
}
