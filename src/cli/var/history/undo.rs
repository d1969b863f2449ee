//! `holdfast var undo`: writes an earlier version of a variable as a new one, with check-and-set.
//!
//! A conflict is never retried, because the command would then undo a write that its user has not seen.

use std::io::Write;

use crate::cli::args::UndoArgs;
use crate::cli::var::changes::{Items, command};
use crate::cli::var::{DEFAULT_NAMESPACE, apply, confirmation, dropped, held_lock, read};
use crate::cli::{Context, Exit, Failure, output};
use crate::state::history::RESTORE_AUTHOR;
use crate::wire::body::var::Variable;
use crate::wire::body::var::history::{CREATED, VariableHistory, VariableVersion};

use super::words::{ago, difference, is_removal, is_repetition};
use super::{ends_with_restore, fetch, no_history, no_version, one_path, read_version};

/// Runs `var undo`.
pub(in crate::cli::var) fn run(context: &Context, out: &mut dyn Write, args: &UndoArgs) -> Result<Exit, Failure> {
    let target = &args.target;
    let namespace = if target.namespace.is_empty() { DEFAULT_NAMESPACE } else { &target.namespace };
    let path = &one_path(context, namespace, &target.path)?;
    let lock = held_lock(target.lock_file.as_deref(), namespace, path)?;
    let (client, place) = (context.client(), (namespace, path.as_str()));
    let refused = |why: &str| Failure::Other(format!("{path} was not restored: {why} (namespace {namespace})"));

    let history = fetch(context, &client, place, false)?;
    let index = history.modify_index;
    if !history.may_read {
        return Err(refused("the token lacks the capability \"history\" on this path; see holdfast-policy(5)"));
    }
    if history.versions.is_empty() {
        return Err(no_history(context, &history));
    }
    if let Some(wanted) = target.check_index.filter(|wanted| *wanted != index) {
        return Err(refused(&format!("its index is {index}, not {wanted}: read its history again")));
    }
    let chosen = choose(&history, args.version).map_err(|failure| match target.path.ends_with('/') {
        true => refused("it has nothing to undo; for the variables below it, add --recursive and --since"),
        false => failure,
    })?;
    let (version, removes) = (chosen.version, is_removal(chosen));
    let items = if removes { None } else { read_version(context, &client, place, version)?.items };
    // Items that cannot be decrypted must not prevent their replacement.
    let stored = read(context, &client, namespace, path).ok().map(Option::unwrap_or_default);
    let stored = stored.filter(|stored| stored.modify_index == index);

    // A needless write would push the oldest version out. Only a write checks a fence or a lock.
    let is_same = stored.as_ref().is_some_and(|stored| stored.items == items) && target.fence == 0 && lock.is_none();
    let (what, index) = if is_same {
        ("No change to".to_owned(), index)
    } else {
        let (namespace, path, items) = (namespace.to_owned(), path.clone(), items.clone());
        let var = Variable { namespace, path, lock: lock.clone(), modify_index: index, items, ..Variable::default() };
        let reply = apply(context, &client, if removes { "delete-cas" } else { "cas" }, var, target.fence)?;
        if reply.result != "ok" {
            let there = reply.conflict.map_or(0, |there| there.modify_index);
            let now = fetch(context, &client, place, true).map_or(index, |now| now.modify_index);
            return Err(refused(&conflict(&history, (there, now), target.fence)));
        }
        (if removes { "Removed".to_owned() } else { format!("Restored version {version} of") }, reply.meta.index)
    };

    let (mut value, mut text) = confirmation(&what, place, index);
    (value["version"], value["written"], value["removed"]) = (version.into(), (!is_same).into(), removes.into());
    if let Some(stored) = stored {
        let [changed, added, removed] = compare(&stored, &items.unwrap_or_default());
        match difference(&changed, &added, &removed) {
            names if names.is_empty() => {}
            _ if removes => text += &format!("\nThe variable did not exist in version {version}"),
            names => text += &format!("\nThis {names}"),
        }
        (value["changed_items"], value["added_items"]) = (changed.into(), added.into());
        value["removed_items"] = removed.into();
    }
    if args.version.is_none() && !is_same && history.versions.first().is_some_and(|last| last.author == RESTORE_AUTHOR)
    {
        text += "\nThe change that this has reverted was made by the restore of a snapshot";
    }
    context.print(out, &value, &text)
}

/// Returns the version to go back to: the wanted one, or else the one before the newest.
fn choose(history: &VariableHistory, wanted: Option<u64>) -> Result<&VariableVersion, Failure> {
    let VariableHistory { namespace, path, versions, off, .. } = history;
    if let Some(wanted) = wanted {
        return versions.iter().find(|one| one.version == wanted).ok_or_else(|| no_version(history, wanted));
    }
    let why = match versions.as_slice() {
        [_, before, ..] if ends_with_restore(history) => format!(
            "a snapshot was restored {}, and the history lacks the writes since that snapshot; to revert the last change \
             before the snapshot, run {}",
            ago(history.restored_time),
            command(&format!("undo --version {}", before.version), namespace, path)
        ),
        [newest, before, ..] if !is_repetition(newest) => return Ok(before),
        // The last real change may be old and intended, so the user must ask for it.
        [_, _, ..] => match versions.iter().skip_while(|one| is_repetition(one)).nth(1) {
            Some(other) => {
                let undo = command(&format!("undo --version {}", other.version), namespace, path);
                format!("the last write changed no item; to revert the change before it, run {undo}")
            }
            None => "every version that is kept has the same items".to_owned(),
        },
        _ if !off.is_empty() => output::clean(off),
        [only] if only.change == CREATED => {
            format!("no earlier version is kept; to remove the variable, run {}", command("purge", namespace, path))
        }
        _ => "no earlier version is kept".to_owned(),
    };
    Err(Failure::Other(format!("there is nothing to undo at {path:?}: {why}")))
}

/// Explains a refused write. `now` is the variable's present index, which is 0 if it does not exist; `there` is the
/// index in the reply, which is also 0 if it is locked.
fn conflict(history: &VariableHistory, (there, now): (u64, u64), fence: u64) -> String {
    let see = |verb| command(verb, &history.namespace, &history.path);
    match (there, now) {
        (0, 1..) => format!("it is locked; see {}", see("lock show")),
        _ if there == history.modify_index && fence > 0 => format!("the server has seen a higher fence than {fence}"),
        (0, 0) => format!("another client has just removed it; see {}", see("history")),
        _ => format!("another client has just changed it; see {}", see("history")),
    }
}

/// Returns the names of the items that a write of `new` changes, adds and removes.
fn compare(stored: &Variable, new: &Items) -> [Vec<String>; 3] {
    let old = |name: &String| stored.items.as_ref().and_then(|items| items.get(name));
    let differing = new.iter().filter(|(name, value)| old(name) != Some(value)).map(|(name, _)| name.clone());
    let (changed, added) = differing.partition(|name| old(name).is_some());
    [changed, added, dropped::between(stored, new)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_one_cause() {
        for (before, after, fence, start) in [
            (5, (0, 5), 0, "it is locked; "),
            (5, (0, 5), 3, "it is locked; "),
            (0, (0, 6), 3, "it is locked; "),
            (5, (0, 0), 3, "another client has just removed it; "),
            (5, (6, 6), 3, "another client has just changed it; "),
            (5, (5, 5), 3, "the server has seen a higher fence"),
            (0, (0, 0), 3, "the server has seen a higher fence"),
        ] {
            let text = conflict(&VariableHistory { modify_index: before, ..VariableHistory::default() }, after, fence);
            assert!(text.starts_with(start), "{before} {after:?}: {text}");
        }
    }
}
