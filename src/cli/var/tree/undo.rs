//! `holdfast var undo --recursive` and `kv undo --recursive`: return a tree to what it was at a point in time.
//!
//! The command reads all earlier values before its first write, because its own writes may push them out of the history.
//! They are at most as large as the history.

use std::io::Write;
use std::time::Duration;

use serde_json::Value;

use crate::cli::args::UndoArgs;
use crate::cli::kv::operation;
use crate::cli::progress::Progress;
use crate::cli::var::history::Space;
use crate::cli::var::history::remarks::stat;
use crate::cli::var::tree::calls::Calls;
use crate::cli::var::tree::report::Report;
use crate::cli::var::tree::{ALL_NAMESPACES, Tree, key_writes};
use crate::cli::var::{DEFAULT_NAMESPACE, purge};
use crate::cli::{Context, Exit, Failure, diagnosis, output};
use crate::console::log_line;
use crate::wire::body::kv::KvOperation;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::history::{
    DENIED, LAST_RUN, LOCKED, LOST, PastRequest, PastResponse, PastVariable, REMOVE, RESTORE, REVERT,
};
use crate::wire::body::var::{TxnOp, Variable};
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self};

/// Number of writes between two steps of the progress.
const WINDOW_WRITES: usize = 1024;
/// Most writes that are over before anybody can interrupt them.
const BRIEF_WRITES: u64 = 1024;
/// The state of a variable that seems new, and stays because the history is incomplete.
const KEPT: &str = "kept";
/// The state of a variable that somebody has changed since the plan was made.
const CHANGED: &str = "changed";

/// The states that the summary counts, each with its name there and in JSON.
const COUNTED: [(&str, &str); 9] = [
    (RESTORE, "restored"),
    (REVERT, "reverted"),
    (REMOVE, "removed"),
    (LOCKED, "locked"),
    (LAST_RUN, "last_run"),
    (KEPT, "kept"),
    (LOST, "lost"),
    (DENIED, "denied"),
    (CHANGED, "changed"),
];

/// Returns the command that returns a tree to a version.
pub(in crate::cli) fn command_for(space: Space<'_>, prefix: &str, version: u64) -> String {
    space.command(&format!("undo --recursive --version {version}"), if prefix.is_empty() { "/" } else { prefix })
}

/// Tells the way back before a run of `total` writes begins, if somebody at a terminal has time to interrupt it.
pub(in crate::cli::var) fn announce(report: &mut Report<'_>, total: u64, command: &str) {
    if total > BRIEF_WRITES && report.progress.is_shown() {
        report.progress.suspend(|| log_line(&format!("if you interrupt this, {command} undoes it")));
    }
}

/// Returns the first variable that an undo would name, and whether the history is complete.
pub(in crate::cli) fn preview(
    context: &Context,
    (space, tree): (Space<'_>, &str),
    version: u64,
) -> Option<PastResponse> {
    let query = QueryOptions { per_page: 1, ..space.query(context, tree) };
    context
        .client()
        .call(space.method(methods::VariablesAt, methods::KvAt), &PastRequest { version, since: 0, query })
        .ok()
}

/// Whether a [`preview`] shows something that the caller may undo.
pub(in crate::cli) fn is_possible(past: &PastResponse) -> bool {
    count(&past.variables, DENIED) < past.variables.len() as u64
}

/// Runs `var undo --recursive`.
pub(in crate::cli::var) fn run(context: &Context, out: &mut dyn Write, args: &UndoArgs) -> Result<Exit, Failure> {
    let (namespace, typed) = (args.target.namespace.as_str(), &args.target.path);
    let namespace = if namespace.is_empty() { DEFAULT_NAMESPACE } else { namespace };
    if typed.trim().is_empty() {
        return Err(Failure::Usage("the path is empty; to undo a whole namespace, write /".to_owned()));
    }
    if namespace == ALL_NAMESPACES {
        return Err(Failure::Usage("--recursive changes variables of one namespace: name it".to_owned()));
    }
    let point = point_in_time(args.version, args.since)?;
    let tree = Tree::parse(typed, |prefix| Calls::new(context).has_any(namespace, prefix))?;
    undo(context, out, (Space::Variables(namespace), &tree), point, args.yes)
}

/// Returns the request for the point in time that `--version` or `--since` names.
pub(in crate::cli) fn point_in_time(version: Option<u64>, since: Option<Duration>) -> Result<PastRequest, Failure> {
    let since = since.map(|since| i64::try_from(since.as_nanos()).unwrap_or(i64::MAX).max(1));
    if version.is_none() && since.is_none() {
        let text = "--recursive needs a point in time: give --since, as in 10m, or --version";
        return Err(Failure::Usage(text.to_owned()));
    }
    Ok(PastRequest { version: version.unwrap_or(0), since: since.unwrap_or(0), ..PastRequest::default() })
}

/// Shows the plan that returns a tree to a point in time, asks unless `yes` is set, and carries it out.
pub(in crate::cli) fn undo(
    context: &Context,
    out: &mut dyn Write,
    (space, tree): (Space<'_>, &Tree),
    point: PastRequest,
    yes: bool,
) -> Result<Exit, Failure> {
    let (namespace, mut calls) = (space.namespace(), Calls::new(context));
    let PastResponse { version, incomplete, variables: mut plan, .. } =
        read_plan(context, &calls, space, PastRequest { query: space.query(context, &tree.prefix), ..point })?;
    calls.undo_to = Some(version);
    let (place, repeat) = (tree.describe(namespace), command_for(space, &tree.prefix, version));
    let variables = |count| space.count(count);

    if !diagnosis::may_do_anything(context) {
        log_line("only paths on which the token has the capability \"history\" are undone");
    }
    if !incomplete.is_empty() {
        log_line(&format!("warning: the history is incomplete, so nothing is removed: {}", output::clean(&incomplete)));
    }
    let mut report = Report::new(context, out, Progress::new(context, "Undoing"));
    if !context.json {
        plan.iter().for_each(|one| report.line(&one.action, namespace, &one.path, &[]));
    }
    let writes = plan.iter().filter(|one| is_write(one)).count();
    if writes > 0 {
        report.remark(&format!("The point in time is version {version}; after an interruption, run {repeat}"));
        let [restore, revert, remove] = [RESTORE, REVERT, REMOVE].map(|action| count(&plan, action));
        let what = format!("{restore}, revert {revert} and remove {} {place}", variables(remove));
        if !yes {
            report.progress.suspend(|| purge::confirm("Restore", &what, "changed"))?;
        }
    }
    let before = (writes > 0).then(|| stat(context, space, &tree.prefix)).flatten().map(|history| history.version);
    begin(&report.progress, space, "Undoing", Some(writes as u64));
    // The JSON output has not named the version yet.
    write(&calls, (space, version), &mut plan, &report)
        .inspect_err(|_| report.progress.suspend(|| log_line(&format!("to go on, run {repeat}"))))?;
    for one in plan.iter().filter(|one| context.json || one.action == CHANGED) {
        report.line(&one.action, namespace, &one.path, &[]);
    }

    let counts = COUNTED.map(|(state, name)| (name, count(&plan, state)));
    let figures = counts.iter().enumerate().filter(|(nth, (_, count))| *nth < 3 || *count > 0);
    let figures = Vec::from_iter(figures.map(|(_, (name, count))| format!("{count} {}", name.replace('_', "-"))));
    let summary = match plan.is_empty() {
        true => format!("No change since version {version} is known {}{place}", space.pick("", "to the keys ")),
        false => {
            format!("{} {place}, as of version {version}: {}", space.pick("Variables", "Keys"), figures.join(", "))
        }
    };
    if let Some(before) = before {
        report.remark(&format!("To take this back, run {}", command_for(space, &tree.prefix, before)));
    }
    let more = [
        ("version", Value::from(version)),
        ("complete", incomplete.is_empty().into()),
        ("undo_version", before.into()),
    ];
    report.end(&summary, &Vec::from_iter(counts.map(|(name, count)| (name, count.into())).into_iter().chain(more)))?;
    if plan.is_empty() {
        space.warn_if_unknown(context);
    }
    let why = match [DENIED, CHANGED, LOCKED].map(|state| count(&plan, state)) {
        _ if !incomplete.is_empty() => {
            let advice = space.pick(
                "; purge those of the kept variables that are new",
                "; delete those of the kept keys that are new",
            );
            let kept = if count(&plan, KEPT) > 0 { advice } else { "" };
            let rest = "unless an earlier run has restored the rest, a snapshot may have it";
            format!("{}; {rest} (see \"Back up\" in holdfast-backup(7)){kept}", output::clean(&incomplete))
        }
        [0, 0, 0] => return Ok(Exit::Done),
        [0, 0, locked] => format!("a lock is held on {}; after its release, run {repeat}", variables(locked)),
        [0, changed, _] => format!("another client has just changed or locked {}; run {repeat}", variables(changed)),
        [denied, ..] => format!("the token lacks the capability \"history\" on {}", variables(denied)),
    };
    Err(Failure::Other(format!("the undo is incomplete: {why}")))
}

fn begin(progress: &Progress, space: Space<'_>, step: &'static str, total: Option<u64>) {
    if space == Space::Keys { progress.begin_keys(step, total) } else { progress.begin_variables(step, total) }
}

/// Reads all pages. If the history is incomplete, the plan removes nothing.
fn read_plan(
    context: &Context,
    calls: &Calls<'_>,
    space: Space<'_>,
    mut request: PastRequest,
) -> Result<PastResponse, Failure> {
    let progress = Progress::new(context, "Reading the history");
    begin(&progress, space, "Reading the history", None);
    let mut plan = PastResponse::default();
    loop {
        let page: PastResponse = calls.call(space.method(methods::VariablesAt, methods::KvAt), &request)?;
        progress.add(page.variables.len());
        plan.version = page.version;
        // Only the first page has turned a time into a version, which may be uncertain.
        if !page.incomplete.is_empty() {
            plan.incomplete = page.incomplete;
        }
        plan.variables.extend(page.variables);
        if page.meta.next_token.is_empty() {
            break;
        }
        if page.meta.next_token <= request.query.next_token {
            return Err(Failure::Other("the server keeps returning the same page".to_owned()));
        }
        (request.version, request.since, request.query.next_token) = (page.version, 0, page.meta.next_token);
    }
    let lost = count(&plan.variables, LOST);
    if lost > 0 && plan.incomplete.is_empty() {
        plan.incomplete = format!("that version of {} is no longer kept", space.count(lost));
    }
    if !plan.incomplete.is_empty() {
        plan.variables.iter_mut().filter(|one| one.action == REMOVE).for_each(|one| KEPT.clone_into(&mut one.action));
    }
    Ok(plan)
}

fn count(plan: &[PastVariable], action: &str) -> u64 {
    plan.iter().filter(|one| one.action == action).count() as u64
}

fn is_write(one: &PastVariable) -> bool {
    [RESTORE, REVERT, REMOVE].contains(&one.action.as_str())
}

/// Makes the plan's writes, and marks those that conflict.
fn write(
    calls: &Calls<'_>,
    (space, version): (Space<'_>, u64),
    plan: &mut [PastVariable],
    report: &Report<'_>,
) -> Result<(), Failure> {
    let mut writes = Vec::from_iter(plan.iter_mut().filter(|one| is_write(one)));
    // Removals make room for the rest, and a later run may find the history too incomplete to make them.
    writes.sort_by_key(|one| one.action != REMOVE);
    for window in writes.chunks_mut(WINDOW_WRITES) {
        let are_done = match space {
            Space::Variables(namespace) => write_variables(calls, namespace, window)?,
            Space::Keys => key_writes::apply(calls, version, window.iter_mut().map(|one| key_write(one)).collect())?,
        };
        for (one, _) in window.iter_mut().zip(are_done).filter(|(_, is_done)| !is_done) {
            CHANGED.clone_into(&mut one.action);
        }
        report.progress.add(window.len());
    }
    Ok(())
}

/// Returns the check-and-set for a key. A session that takes the key changes its index, so no held key is written.
fn key_write(one: &mut PastVariable) -> KvOperation {
    let verb = if one.action == REMOVE { KvVerb::DeleteCas } else { KvVerb::Cas };
    let value = std::mem::take(&mut one.value);
    KvOperation { value, flags: one.flags, ..operation(verb, &one.path, Some(one.modify_index)) }
}

/// Returns for each write whether the variable is now as it wants.
fn write_variables(calls: &Calls<'_>, namespace: &str, writes: &mut [&mut PastVariable]) -> Result<Vec<bool>, Failure> {
    let ops = writes.iter_mut().map(|one| {
        let op = if one.action == REMOVE { "delete-cas" } else { "cas" }.to_owned();
        let (namespace, path, items) = (namespace.to_owned(), one.path.clone(), one.items.take());
        let var = Variable { namespace, path, modify_index: one.modify_index, items, ..Variable::default() };
        TxnOp { op, var: Some(var), fence: 0 }
    });
    let (ops, mut are_done) = (Vec::from_iter(ops), Vec::new());
    for ((one, op), conflict) in writes.iter().zip(&ops).zip(calls.apply(&ops)?) {
        // An attempt whose reply was lost may have made the write.
        are_done.push(match (conflict, op.var.as_ref().and_then(|var| var.items.as_ref())) {
            (None, _) => true,
            (Some(there), Some(items)) => there.items.as_ref() == Some(items),
            (Some(there), None) => there.modify_index == 0 && calls.read(namespace, &one.path)?.is_none(),
        });
    }
    Ok(are_done)
}
