//! `holdfast var purge`: removes a variable, or a tree of variables.

use std::io::{self, IsTerminal, Write};

use serde_json::Value;

use crate::cli::other_store::{Other, appended};
use crate::cli::progress::Progress;
use crate::cli::var::changes::command;
use crate::cli::var::history::Space;
use crate::cli::var::history::remarks::{Kept, stat, warn_if_unkept};
use crate::cli::var::tree::calls::Calls;
use crate::cli::var::tree::report::Report;
use crate::cli::var::tree::{ALL_NAMESPACES, Tree, undo, variables};
use crate::cli::var::{apply, confirmation, path, query, read};
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{TxnOp, Variable, VariableMetadata, VariablesApplyResponse};
use crate::wire::methods::{self};

/// Removes one variable, and says whether it was there.
pub(super) fn one(
    context: &Context,
    out: &mut dyn Write,
    namespace: &str,
    check_index: Option<u64>,
    typed: &str,
) -> Result<Exit, Failure> {
    let path = &path::resolve(context, namespace, typed);
    let client = context.client();
    let delete = |check_index: Option<u64>| {
        let var = Variable {
            namespace: namespace.to_owned(),
            path: path.clone(),
            modify_index: check_index.unwrap_or(0),
            ..Variable::default()
        };
        apply(context, &client, if check_index.is_some() { "delete-cas" } else { "delete" }, var, 0)
    };
    // The reply to a deletion does not say whether the variable existed. A deletion at index 0 succeeds only if it did
    // not, and needs no permission to read.
    let is_known_to_exist = || match read(context, &client, namespace, path) {
        Err(error) if error.refusal().is_none() => Err(error),
        stored => Ok(matches!(stored, Ok(Some(_)))),
    };
    let (reply, existed) = match check_index {
        Some(index) => (delete(check_index)?, index > 0),
        None if is_known_to_exist()? => (delete(None)?, true),
        None => match delete(Some(0))? {
            reply if reply.result == "ok" => (reply, false),
            _ => (delete(None)?, true),
        },
    };
    if reply.result != "ok" {
        let exists = || read(context, &client, namespace, path).ok().map(|stored| stored.is_some());
        let why = delete_conflict(&reply, if check_index.is_some() { exists() } else { Some(true) });
        return Err(Failure::Other(format!("{path} was not removed: {why}")));
    }
    let kept = Kept::fetch(context, &client, (Space::Variables(namespace), path));
    let (undo, erase) = (command("undo", namespace, path), command("history --erase", namespace, path));
    let remedies = format!("{undo} brings the variable back, and {erase} erases them");
    let history = if existed || kept.are_kept.is_some() { kept.remark(&remedies) } else { String::new() };
    if existed || context.json {
        let (mut value, text) = confirmation("Removed", (namespace, path), reply.meta.index);
        (value["removed"], value["versions_kept"]) = (existed.into(), kept.are_kept.into());
        return context.print(out, &value, &(text + &history));
    }
    let below = QueryOptions { prefix: format!("{path}/"), per_page: 1, ..query(context, namespace) };
    let below = client.invoke(methods::VariablesList, &GenericRequest { query: below });
    let is_tree = typed.ends_with(['/', '*']) || below.is_ok_and(|below| !below.data.is_empty());
    let of_tree = is_tree.then(|| "to remove the variables below a path, use --recursive".to_owned());
    let hint = appended(Other::Keys.with_name(context, path, "delete").or(of_tree));
    writeln!(
        out,
        "Nothing was removed: there is no variable {path:?} in namespace {}{hint}{history}",
        output::clean(namespace)
    )?;
    Ok(Exit::Done)
}

/// Explains why a deletion was refused. `exists` is `None` for a token that may not read the variable.
fn delete_conflict(reply: &VariablesApplyResponse, exists: Option<bool>) -> String {
    match (reply.conflict.as_ref().map_or(0, |there| there.modify_index), exists) {
        (0, Some(false)) => "it does not exist".to_owned(),
        (0, None) => "it does not exist, or it is locked; see \"holdfast var lock show\"".to_owned(),
        (0, Some(true)) => "it is locked; see \"holdfast var lock show\"".to_owned(),
        (there, _) => format!("its index is {there}: read it again"),
    }
}

/// Counts the variables of a tree, asks unless `yes` is set, and removes them.
pub(super) fn recursive(
    context: &Context,
    out: &mut dyn Write,
    namespace: &str,
    typed: &str,
    yes: bool,
) -> Result<Exit, Failure> {
    if typed.trim().is_empty() {
        return Err(Failure::Usage("the path is empty; to remove a whole namespace's variables, write /".to_owned()));
    }
    if namespace == ALL_NAMESPACES {
        return Err(Failure::Usage("--recursive removes variables of one namespace: name it".to_owned()));
    }
    let calls = Calls::new(context);
    let tree = Tree::parse(typed, |prefix| calls.has_any(namespace, prefix))?;
    let progress = Progress::new(context, "Counting");
    progress.begin_variables("Counting", None);
    let mut newest = 0;
    calls.each_page(namespace, &tree, |page| {
        newest = page.iter().map(|var| var.create_index).fold(newest, u64::max);
        progress.add(page.len());
        Ok(())
    })?;
    let total = progress.end();
    let place = tree.describe(namespace);
    let mut history = if total > 0 { stat(context, Space::Variables(namespace), tree.prefix()) } else { None };
    history.iter().for_each(|history| warn_if_unkept(Space::Variables(namespace), history));
    if total == 0 {
        crate::cli::diagnosis::warn_if_anonymous(context);
    } else if !yes {
        confirm("Remove", &format!("{} {place}", variables(total)), "removed")?;
        // An undo must not revert what others have written during the question.
        history = stat(context, Space::Variables(namespace), tree.prefix());
    }
    let history = history.filter(|history| history.off.is_empty());
    let progress = Progress::new(context, "Removing");
    progress.begin_variables("Removing", Some(total));
    let mut report = Report::new(context, out, progress);
    let (mut removed, mut kept, mut last_removed) = (0, 0, None);
    let undo =
        history.as_ref().map(|history| undo::command_for(Space::Variables(namespace), tree.prefix(), history.version));
    undo.iter().for_each(|command| undo::announce(&mut report, total, command));
    let walked = calls.each_page(namespace, &tree, |page| {
        // The question was not about variables that were created after the count.
        let (counted, later): (Vec<&VariableMetadata>, Vec<_>) =
            page.iter().partition(|var| var.create_index <= newest);
        let ops: Vec<TxnOp> = counted.iter().copied().map(deletion).collect();
        let conflicts = calls.apply(&ops)?;
        let locked = counted.iter().zip(&conflicts).filter(|(_, conflict)| conflict.is_some());
        for (state, var) in locked.map(|(var, _)| ("locked", *var)).chain(later.into_iter().map(|var| ("new", var))) {
            report.line(state, namespace, &var.path, &[]);
            kept += 1;
        }
        removed += conflicts.iter().filter(|conflict| conflict.is_none()).count() as u64;
        let gone = counted.iter().zip(&conflicts).rfind(|(_, conflict)| conflict.is_none());
        last_removed = gone.map(|(var, _)| var.path.clone()).or(last_removed.take());
        report.progress.add(counted.len());
        Ok(())
    });
    if let Some(undo) = undo.as_ref().filter(|_| walked.is_err()) {
        report.progress.suspend(|| log_line(&format!("to bring back what has been removed so far, run {undo}")));
    }
    walked?;
    let versions = last_removed
        .map_or(Kept::NOTHING, |path| Kept::fetch(context, &context.client(), (Space::Variables(namespace), &path)));
    // Other writers may have taken the room meanwhile.
    let has_gap = |version| {
        undo::preview(context, (Space::Variables(namespace), tree.prefix()), version)
            .is_some_and(|it| !it.incomplete.is_empty())
    };
    let all_kept = history.as_ref().filter(|_| removed > 0).map(|history| history.fits && !has_gap(history.version));
    let versions = if all_kept == Some(false) { versions.in_part() } else { versions };
    let way_back = match undo {
        Some(undo) if all_kept == Some(false) => format!("{undo} brings back what is kept"),
        Some(undo) => format!("{undo} brings the variables back"),
        None => format!("{} lists the variables", command("history --deleted", namespace, typed)),
    };
    let remedies =
        format!("{way_back}, and {} erases the versions", command("history --erase --recursive", namespace, typed));
    let summary = match total {
        0 => {
            let keys = appended(Other::Keys.with_prefix(context, typed));
            format!("Nothing was removed: there is no variable {place} that the token may list{keys}")
        }
        _ => format!("Removed {} {place}{}", variables(removed), versions.remark(&remedies)),
    };
    report.end(
        &summary,
        &[
            ("removed", Value::from(removed)),
            ("kept", kept.into()),
            ("versions_kept", versions.are_kept.into()),
            ("all_versions_kept", all_kept.into()),
            ("undo_version", history.map(|history| history.version).into()),
        ],
    )?;
    if kept > 0 {
        return Err(Failure::Other(format!("kept {}: locked, or created after the count", variables(kept))));
    }
    Ok(Exit::Done)
}

fn deletion(var: &VariableMetadata) -> TxnOp {
    let var = Variable { namespace: var.namespace.clone(), path: var.path.clone(), ..Variable::default() };
    TxnOp { op: "delete".to_owned(), var: Some(var), fence: 0 }
}

/// Asks on the terminal whether to `verb` `what`. `participle` is that of the verb, for a refusal.
pub(in crate::cli) fn confirm(verb: &str, what: &str, participle: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        let verb = verb.to_lowercase();
        return Err(Failure::Usage(format!("this would {verb} {what}: add --yes, or run it on a terminal")));
    }
    write!(io::stderr(), "{verb} {what}? [y/N] ")?;
    let mut answer = String::new();
    let is_read = io::stdin().read_line(&mut answer).is_ok();
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" if is_read => Ok(()),
        _ => Err(Failure::Other(format!("nothing was {participle}"))),
    }
}
