//! Checks the history of variables after every entry, against a model that only appends each write.
//!
//! The kept versions of a variable must be its latest writes, with their items. A version may go only for a limit that
//! the entry carries, and for lack of room only in the order of [`evict`]. A restore must bring back the history of its
//! snapshot. In its own cluster, a restore instead keeps the history, and adds a version where it changes a variable.
//! Where the state claims to know what a variable was at an earlier index, that must be true.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use crate::base::id::{Index, Term};
use crate::sim::clients::variables::{PATHS, encrypted_nonce};
use crate::sim::oracle::{Oracle, Step};
use crate::state::State;
use crate::state::history::{Content, Past, Store};
use crate::wire::entry::Command;
use crate::wire::entry::history::Versioned;
use crate::wire::entry::restore::Scope;
use crate::wire::entry::var::{EncryptedItems, VarOp, VarOpKind};

/// Memory of a version beyond its texts and items, in bytes.
const VERSION_BYTES: usize = 320;
/// Number of earlier states of the variables with which the history is compared.
const COMPARED_MAX: usize = 24;

/// A version's number, its date, and the nonce in its items, which is 0 for none.
type Kept = (u64, i64, Option<u64>);
/// The versions of each path, the oldest first.
type Model = BTreeMap<String, Vec<Kept>>;

pub(super) fn check(oracle: &Oracle, steps: &[Step], violations: &mut Vec<String>) {
    let (mut before, mut model) = (State::new(), Model::new());
    let (mut past, mut earlier) = (BTreeMap::from([(0, Model::new())]), VecDeque::<State>::new());
    for ((index, after), step) in oracle.indexes().zip(oracle.states()).zip(steps) {
        let mut entry = oracle.entry(index);
        let limits = entry.as_mut().and_then(|entry| versioned(&mut entry.command)).map(|it| it.terms.limits);
        // The size to which the entry shrinks the history, and the state before it does so.
        let (mut trim, mut room) = (None, None);
        match (&step.restored, &step.command) {
            (Some(_), Command::RestoreOwn { .. } | Command::RestoreScoped { scope: Scope::Data, .. }) => {
                for (path, versions) in &mut model {
                    let [old, new] = [&before, &after].map(|state| encrypted_nonce(path, items_of(state, path)));
                    versions.extend((old != new).then_some((step.index, step.date, new)));
                }
            }
            (Some((saved, _)), _) => {
                model = past.range(..=saved).next_back().map(|it| it.1.clone()).unwrap_or_default()
            }
            (_, Command::VarApply(apply)) if !step.result.is_refusal() && (limits.is_some() || !model.is_empty()) => {
                apply.ops.iter().for_each(|op| append(&mut model, op, step, &before));
                let most = limits.map_or(0, |limits| limits.versions as usize);
                for (_, versions) in
                    model.iter_mut().filter(|(_, all)| all.last().is_some_and(|last| last.0 == step.index))
                {
                    versions.drain(..versions.len().saturating_sub(most));
                }
                if let Some(entry) = &mut entry
                    && let Some(write) = versioned(&mut entry.command)
                {
                    let bytes = std::mem::replace(&mut write.terms.limits.bytes, u64::MAX)
                        .max(before.history(Store::Variables).bytes());
                    let mut roomy = before.clone();
                    roomy.apply(Index(index), Term(0), entry);
                    let deletes = |op: &VarOp| matches!(op.kind, VarOpKind::Delete | VarOpKind::DeleteCas);
                    if roomy.history(Store::Variables).bytes() > bytes && !apply.ops.iter().all(deletes) {
                        trim = Some((bytes - bytes / 16, roomy));
                    }
                }
            }
            (_, Command::HistoryExpire { bytes_max, expired }) => {
                model
                    .iter_mut()
                    .for_each(|(path, versions)| expire(versions, *expired, items_of(&before, path).is_some()));
                room = Some((*bytes_max, before.clone()));
            }
            (_, Command::HistoryTrim { bytes_max }) => trim = Some((*bytes_max, before.clone())),
            // Other entries change no version, except for its encryption.
            (_, Command::HistoryReseal { .. } | Command::VarReseal { .. }) => {}
            _ if before.history(Store::Variables).index() == after.history(Store::Variables).index()
                && before.vars_index() == after.vars_index() =>
            {
                before = after;
                continue;
            }
            _ => {}
        }
        if let Some((bytes_max, state)) = trim {
            evict(&mut model, &state, bytes_max as usize);
        }
        model.retain(|_, versions| !versions.is_empty());
        let found = kept_in(&after);
        // After an expiry, versions may be missing only if the room would not hold them all.
        let is_crowded = room.as_ref().is_some_and(|(room, roomy)| roomy.history(Store::Variables).bytes() > *room);
        let is_end =
            |(path, versions): (&String, &Vec<Kept>)| model.get(path).is_some_and(|all| all.ends_with(versions));
        if !(found == model || (is_crowded && found.iter().all(is_end))) {
            return violations.push(format!("the history at {} is {found:?}, and must be {model:?}", step.index));
        }
        if let Some((room, _)) = room.filter(|(room, _)| after.history(Store::Variables).bytes() > *room) {
            return violations.push(format!("the history at {} exceeds its room of {room} bytes", step.index));
        }
        earlier.push_front(before);
        earlier.truncate(COMPARED_MAX);
        if let Some(wrong) = earlier.iter().find_map(|then| misremembered(&after, then)) {
            return violations.push(wrong);
        }
        past.insert(step.index, found.clone());
        (before, model) = (after, found);
    }
}

/// Returns the write with versions that a command carries.
fn versioned(command: &mut Command) -> Option<&mut Versioned> {
    match command {
        Command::WithSecrets(with) => versioned(&mut with.command),
        Command::VersionedFairly(write) => Some(write),
        _ => None,
    }
}

/// Describes a variable of which `now` wrongly claims to know what it was `then`.
fn misremembered(now: &State, then: &State) -> Option<String> {
    let index = then.api_index().0;
    let namespace = &now.vars_from("", "").chain(then.vars_from("", "")).next()?.namespace;
    let mut known =
        PATHS.into_iter().filter(|path| now.history(Store::Variables).known_from(namespace, path).index <= index);
    let wrong = known.find(|path| {
        let claimed = match now.history(Store::Variables).at(namespace, path, index) {
            Past::Lost => return false,
            // Only the record of its author shows that a variable which a lock had created got items.
            Past::AsNow if then.var(namespace, path).is_some_and(|var| var.encrypted.is_none()) => return false,
            Past::AsNow => items_of(now, path),
            Past::Absent => None,
            Past::Value(value) => value.encrypted,
        };
        encrypted_nonce(path, claimed) != encrypted_nonce(path, items_of(then, path))
    })?;
    Some(format!("the history at {} misremembers what {wrong} was at {index}", now.api_index()))
}

/// Drops versions from the model of `state`'s history, whose variables are in one namespace, until it fits.
fn evict(model: &mut Model, state: &State, bytes_max: usize) {
    // The memory of each version, its date, and its content.
    let mut rows: BTreeMap<&str, Vec<(usize, i64, &Content)>> = BTreeMap::new();
    for (row, version) in
        state.history(Store::Variables).rows().flat_map(|row| row.versions.iter().map(move |it| (row, it)))
    {
        let (namespace, path) = row.name();
        let items = version.stored_items().map_or(0, |items| items.bytes.0.len());
        let bytes = VERSION_BYTES + namespace.len() + 1 + path.len() + version.author.len() + items;
        rows.entry(path).or_default().push((bytes, version.date, &version.content));
    }
    let directory = |path| str::split_once(path, '/').map_or("", |(top, _)| top);
    while rows.values().flatten().map(|(bytes, ..)| bytes).sum::<usize>() > bytes_max {
        let bytes_in = |name| {
            let inside = rows.iter().filter(|(path, _)| directory(path) == name);
            inside.flat_map(|(_, versions)| versions).map(|(bytes, ..)| bytes).sum::<usize>()
        };
        let ranked = rows.iter().filter(|(_, versions)| !versions.is_empty()).map(|(path, versions)| {
            let values =
                Vec::from_iter((0..versions.len()).filter(|at| matches!(versions[*at].2, Content::Replaced(_))));
            let ended = values.first().and_then(|at| versions.get(at + 1)).map_or(i64::MIN, |next| next.1);
            let rank = match versions[0] {
                (_, date, Content::Current) => (None, false, date),
                _ => (Some(Reverse((bytes_in(directory(path)), directory(path)))), values.len() == 1, ended),
            };
            (rank, *path, values.get(1).copied().unwrap_or(versions.len()))
        });
        let Some((_, path, count)) = ranked.min() else { return };
        rows.entry(path).or_default().drain(..count);
        let versions = model.entry(path.to_owned()).or_default();
        versions.drain(..count.min(versions.len()));
    }
}

fn items_of<'a>(state: &'a State, path: &str) -> Option<&'a EncryptedItems> {
    state.vars_from("", "").find(|var| *var.path == *path)?.encrypted.as_ref()
}

/// Appends the version that a successful write makes, after the one that it replaces if that is not known yet.
fn append(model: &mut Model, op: &VarOp, step: &Step, before: &State) {
    let old = before.var(&op.namespace, &op.path);
    let old_with_items = old.filter(|var| var.encrypted.is_some());
    let items = match op.kind {
        VarOpKind::LockRelease => return,
        VarOpKind::LockAcquire if op.keep_items && old.is_some() => return,
        VarOpKind::Delete | VarOpKind::DeleteCas => None,
        VarOpKind::Set | VarOpKind::Cas | VarOpKind::LockAcquire => op.encrypted.as_ref(),
    };
    if items.is_none() && old_with_items.is_none() {
        return;
    }
    let versions = model.entry(op.path.to_string()).or_default();
    if let Some(old) = old_with_items.filter(|_| versions.is_empty()) {
        versions.push((old.modify_index, old.modify_time, encrypted_nonce(&op.path, old.encrypted.as_ref())));
    }
    versions.push((step.index, step.date, encrypted_nonce(&op.path, items)));
}

/// Drops the versions that were replaced by the date `expired`, and then a last one without items that is as old.
fn expire(versions: &mut Vec<Kept>, expired: i64, has_items: bool) {
    while versions.get(1).or(versions.first().filter(|_| !has_items)).is_some_and(|next| next.1 <= expired) {
        versions.remove(0);
    }
}

fn kept_in(state: &State) -> Model {
    let rows = state.history(Store::Variables).rows().map(|row| {
        let (namespace, path) = row.name();
        let versions = row.versions.iter().map(|version| {
            let current = state.var(namespace, path).and_then(|var| var.encrypted.as_ref());
            let items = if version.content == Content::Current { current } else { version.stored_items() };
            (version.number, version.date, encrypted_nonce(path, items))
        });
        (path.to_owned(), versions.collect())
    });
    rows.collect()
}
