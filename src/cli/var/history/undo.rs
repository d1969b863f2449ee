//! `holdfast var undo` and `kv undo`: write an earlier version as a new one, with check-and-set.
//!
//! A conflict is never retried, because the command would then undo a write that its user has not seen.

use std::io::Write;

use serde_json::Value;

use crate::cli::args::UndoArgs;
use crate::cli::var::changes::Items;
use crate::cli::var::{DEFAULT_NAMESPACE, apply, dropped, held_lock, read};
use crate::cli::{Context, Exit, Failure, output};
use crate::state::history::RESTORE_AUTHOR;
use crate::wire::body::var::Variable;
use crate::wire::body::var::history::{CREATED, VariableHistory, VariableVersion};

use super::words::{ago, difference, is_removal, is_repetition};
use super::{Space, ends_with_restore, fetch, no_history, no_version, one_path, read_version};

/// The undo of one variable or key, before its write.
pub(in crate::cli) struct Undo<'a> {
    space: Space<'a>,
    pub(in crate::cli) history: VariableHistory,
    /// The version to go back to.
    pub(in crate::cli) version: u64,
    /// Whether that version is a removal.
    pub(in crate::cli) removes: bool,
    is_of_last_change: bool,
}

impl<'a> Undo<'a> {
    /// Reads the history at a path, and chooses the `wanted` version or else the one before the newest. `typed` is the
    /// path as the user gave it.
    pub(in crate::cli) fn plan(
        context: &Context,
        (space, path, typed): (Space<'a>, &str, &str),
        wanted: Option<u64>,
        check_index: Option<u64>,
    ) -> Result<Undo<'a>, Failure> {
        let history = fetch(context, &context.client(), (space, path), false)?;
        let mut undo = Undo { space, history, version: 0, removes: false, is_of_last_change: wanted.is_none() };
        let (history, index) = (&undo.history, undo.history.modify_index);
        if !history.may_read {
            return Err(undo.refused("the token lacks the capability \"history\" on this path; see holdfast-access(7)"));
        }
        if history.held {
            return Err(undo.refused(&held()));
        }
        if history.versions.is_empty() {
            return Err(no_history(context, space, history));
        }
        if let Some(wanted) = check_index.filter(|wanted| *wanted != index) {
            return Err(undo.refused(&format!("its index is {index}, not {wanted}: read its history again")));
        }
        let chosen = choose(space, history, wanted).map_err(|failure| match typed.ends_with('/') {
            true => undo.refused(&format!(
                "it has nothing to undo; for the {}s below it, add --recursive and --since",
                space.noun()
            )),
            false => failure,
        })?;
        (undo.version, undo.removes) = (chosen.version, is_removal(chosen));
        Ok(undo)
    }

    fn refused(&self, why: &str) -> Failure {
        let place = self.space.pick(format!(" (namespace {})", self.space.namespace()), String::new());
        Failure::Other(format!("{} was not restored: {why}{place}", output::clean(&self.history.path)))
    }

    /// Returns the error for a write of a key whose condition did not hold.
    pub(in crate::cli) fn overtaken(&self, context: &Context) -> Failure {
        let now = fetch(context, &context.client(), (self.space, &self.history.path), true).unwrap_or_default();
        let see = self.space.command("history", &self.history.path);
        self.refused(&if now.held { held() } else { format!("another client has just changed it; see {see}") })
    }

    /// Prints the result. `written` is the index of the write, unless none was needed. `details` adds to both forms.
    pub(in crate::cli) fn report(
        &self,
        (context, out): (&Context, &mut dyn Write),
        written: Option<u64>,
        details: impl FnOnce(&mut Value, &mut String),
    ) -> Result<Exit, Failure> {
        let Undo { history, version, removes, .. } = self;
        let what = match written {
            None => "No change to".to_owned(),
            Some(_) if *removes => "Removed".to_owned(),
            Some(_) => format!("Restored version {version} of"),
        };
        let (mut value, mut text) =
            self.space.confirmation(&what, &history.path, written.unwrap_or(history.modify_index));
        (value["version"], value["written"]) = ((*version).into(), written.is_some().into());
        value["removed"] = (*removes).into();
        details(&mut value, &mut text);
        if written.is_none() && *removes && !self.is_of_last_change {
            text += &format!("\nVersion {version} is a deletion. To take the last one back, leave out --version");
        }
        let is_restore = history.versions.first().is_some_and(|last| last.author == RESTORE_AUTHOR);
        if self.is_of_last_change && written.is_some() && is_restore {
            text += "\nThe change that this has reverted was made by the restore of a snapshot";
        }
        context.print(out, &value, &text)
    }
}

fn held() -> String {
    format!("a session holds it; see {}", Space::Keys.command("sessions", ""))
}

/// Runs `var undo`.
pub(in crate::cli::var) fn run(context: &Context, out: &mut dyn Write, args: &UndoArgs) -> Result<Exit, Failure> {
    let target = &args.target;
    let namespace = if target.namespace.is_empty() { DEFAULT_NAMESPACE } else { &target.namespace };
    let (space, path) = (Space::Variables(namespace), &one_path(context, namespace, &target.path)?);
    let lock = held_lock(target.lock_file.as_deref(), namespace, path)?;
    let undo = Undo::plan(context, (space, path, &target.path), args.version, target.check_index)?;
    let (client, index, version, removes) = (context.client(), undo.history.modify_index, undo.version, undo.removes);
    let items = if removes { None } else { read_version(context, &client, (namespace, path), version)?.items };
    // Items that cannot be decrypted must not prevent their replacement.
    let stored = read(context, &client, namespace, path).ok().map(Option::unwrap_or_default);
    let stored = stored.filter(|stored| stored.modify_index == index);

    // A needless write would push the oldest version out. Only a write checks a fence or a lock.
    let is_same = stored.as_ref().is_some_and(|stored| stored.items == items) && target.fence == 0 && lock.is_none();
    let mut written = None;
    if !is_same {
        let (namespace, items) = (namespace.to_owned(), items.clone());
        let var = Variable { namespace, path: path.clone(), lock, modify_index: index, items, ..Variable::default() };
        let reply = apply(context, &client, if removes { "delete-cas" } else { "cas" }, var, target.fence)?;
        if reply.result != "ok" {
            let there = reply.conflict.map_or(0, |there| there.modify_index);
            let now = fetch(context, &client, (space, path), true).map_or(index, |now| now.modify_index);
            return Err(undo.refused(&conflict(&undo.history, (there, now), target.fence)));
        }
        written = Some(reply.meta.index);
    }
    undo.report((context, out), written, |value, text| {
        let Some(stored) = stored else { return };
        let [changed, added, removed] = compare(&stored, &items.unwrap_or_default());
        match difference(&changed, &added, &removed) {
            names if names.is_empty() => {}
            _ if removes => *text += &format!("\nThe variable did not exist in version {version}"),
            names => *text += &format!("\nThis {names}"),
        }
        (value["changed_items"], value["added_items"]) = (changed.into(), added.into());
        value["removed_items"] = removed.into();
    })
}

/// Returns the version to go back to: the wanted one, or else the one before the newest.
fn choose<'a>(
    space: Space<'_>,
    history: &'a VariableHistory,
    wanted: Option<u64>,
) -> Result<&'a VariableVersion, Failure> {
    let VariableHistory { path, versions, off, .. } = history;
    if let Some(wanted) = wanted {
        return versions.iter().find(|one| one.version == wanted).ok_or_else(|| no_version(space, history, wanted));
    }
    let why = match versions.as_slice() {
        // A session has taken the key, and deleted it.
        [newest, ..] if space == Space::Keys && history.modify_index == 0 && !is_removal(newest) => return Ok(newest),
        [_, before, ..] if ends_with_restore(history) => format!(
            "a snapshot was restored {}, and the history lacks the writes since that snapshot; to revert the last change \
             before the snapshot, run {}",
            ago(history.restored_time),
            space.command(&format!("undo --version {}", before.version), path)
        ),
        [newest, before, ..] if !is_repetition(newest) => return Ok(before),
        // The last real change may be old and intended, so the user must ask for it.
        [_, _, ..] => match versions.iter().skip_while(|one| is_repetition(one)).nth(1) {
            Some(other) => {
                let undo = space.command(&format!("undo --version {}", other.version), path);
                format!(
                    "the last write changed {}; to revert the change before it, run {undo}",
                    space.pick("no item", "nothing")
                )
            }
            None => format!("every version that is kept has the same {}", space.pick("items", "value")),
        },
        _ if !off.is_empty() => output::clean(off),
        [only] if only.change == CREATED => {
            let remove = space.command(space.pick("purge", "delete"), path);
            format!("no earlier version is kept; to remove the {}, run {remove}", space.noun())
        }
        _ => "no earlier version is kept".to_owned(),
    };
    Err(Failure::Other(format!("there is nothing to undo at {path:?}: {why}")))
}

/// Explains a refused write. `now` is the variable's present index, which is 0 if it does not exist; `there` is the
/// index in the reply, which is also 0 if it is locked.
fn conflict(history: &VariableHistory, (there, now): (u64, u64), fence: u64) -> String {
    let see = |verb| Space::Variables(&history.namespace).command(verb, &history.path);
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
