//! `holdfast var history` and `kv history`, [`undo`], and the [`remarks`] on the history that other commands make.

pub(in crate::cli) mod erase;
pub(in crate::cli) mod remarks;
mod space;
pub(in crate::cli) mod undo;
pub(in crate::cli) mod words;

use std::io::Write;

use serde_json::{Value, json};

use crate::cli::args::HistoryArgs;
use crate::cli::other_store::Other;
use crate::cli::var::tree::{ALL_NAMESPACES, Tree};
use crate::cli::var::{PAGE_ITEMS, path, time};
use crate::cli::{Context, Exit, Failure, diagnosis, output};
use crate::client::{Client, Error};
use crate::console::log_line;
use crate::state::history::RESTORE_AUTHOR;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::Variable;
use crate::wire::body::var::history::{
    DeletedListResponse, DeletedVariable, HistoryRequest, HistoryResponse, VariableHistory, VariableVersion,
    VersionRequest,
};
use crate::wire::methods::{self};

pub(in crate::cli) use self::space::Space;
use self::words::{ago, who};

/// Runs `var history`.
pub(super) fn run(context: &Context, out: &mut dyn Write, args: &HistoryArgs) -> Result<Exit, Failure> {
    let (namespace, typed) = (&args.namespace, args.path.as_deref().unwrap_or_default());
    let space = Space::Variables(namespace);
    if args.deleted {
        list_deleted(context, out, space, &Tree::parse(typed, |_| Ok(false))?)
    } else if args.path.is_none() {
        let or = if args.erase { "" } else { ", or list the removed variables with --deleted" };
        Err(Failure::Usage(format!("PATH is missing: give the path of a variable{or}")))
    } else if args.recursive {
        erase::tree(context, out, space, &erase::tree_of(namespace, typed)?, args.yes)
    } else if args.erase {
        erase::one(context, out, space, &one_path(context, namespace, typed)?)
    } else {
        show(context, out, space, &one_path(context, namespace, typed)?)
    }
}

/// Returns the path of the one variable that a command concerns.
fn one_path(context: &Context, namespace: &str, typed: &str) -> Result<String, Failure> {
    if namespace == ALL_NAMESPACES {
        return Err(Failure::Usage("a variable is in one namespace: name it with --namespace".to_owned()));
    }
    if typed.trim().is_empty() {
        return Err(Failure::Usage("the path is empty".to_owned()));
    }
    Ok(path::resolve(context, namespace, typed))
}

/// Reads the history at a path. A brief one does not say what has changed, so the server decrypts nothing for it.
pub(in crate::cli) fn fetch(
    context: &Context,
    client: &Client,
    (space, path): (Space<'_>, &str),
    brief: bool,
) -> Result<VariableHistory, Error> {
    let request = HistoryRequest { path: path.to_owned(), brief, query: space.query(context, "") };
    let reply: HistoryResponse = client.call(space.method(methods::VariableHistory, methods::KvHistory), &request)?;
    Ok(reply.history)
}

fn deleted_page(client: &Client, space: Space<'_>, request: &GenericRequest) -> Result<DeletedListResponse, Error> {
    client.call(space.method(methods::VariablesDeleted, methods::KvDeleted), request)
}

/// Reads one version with its items.
///
/// # Errors
/// Also fails if the version is not kept, or is a removal.
pub(super) fn read_version(
    context: &Context,
    client: &Client,
    (namespace, path): (&str, &str),
    version: u64,
) -> Result<Variable, Failure> {
    let space = Space::Variables(namespace);
    let request = VersionRequest { path: path.to_owned(), version, query: space.query(context, "") };
    let reply = client.invoke(methods::VariableVersion, &request)?;
    let Some(var) = reply.data else {
        return Err(no_version(space, &fetch(context, client, (space, path), true)?, version));
    };
    Ok(var)
}

/// Returns the error for a version that has nothing to read.
pub(in crate::cli) fn no_version(space: Space<'_>, history: &VariableHistory, version: u64) -> Failure {
    let is_removal = history.versions.iter().any(|one| one.version == version && words::is_removal(one));
    let (path, see) = (&history.path, space.command("history", &history.path));
    Failure::Other(if is_removal {
        format!("version {version} of {path:?} is its removal, and has no {}; see {see}", space.pick("items", "value"))
    } else if let Some(VariableVersion { version: before, .. }) = version_before(history, version) {
        format!("{version} is no version of {path:?}; the last version before that index is {before}; see {see}")
    } else if history.off.is_empty() {
        format!("no version {version} of {path:?} is kept; see {see}")
    } else {
        format!("no version {version} of {path:?} is kept; {}", output::clean(&history.off))
    })
}

/// Returns the version before an index that the variable may have had: a lock operation or a restore raises the index
/// without making a version.
fn version_before(history: &VariableHistory, index: u64) -> Option<&VariableVersion> {
    let newest = history.modify_index.max(history.versions.first()?.version);
    let before = history.versions.iter().find(|one| one.version < index)?;
    (index <= newest && history.off.is_empty() && !words::is_removal(before)).then_some(before)
}

/// Returns a prefix for the paths below a path, if the caller can bring back one of them.
fn deleted_tree(context: &Context, space: Space<'_>, path: &str) -> Option<String> {
    let prefix = format!("{}/", path.trim_end_matches('*').trim_end_matches('/'));
    let query = QueryOptions { per_page: 1, ..space.query(context, &prefix) };
    let page = deleted_page(&context.client(), space, &GenericRequest { query }).ok()?;
    (!page.deleted.is_empty()).then_some(prefix)
}

/// Returns the error for a path of which the servers know no version.
fn no_history(context: &Context, space: Space<'_>, history: &VariableHistory) -> Failure {
    let (VariableHistory { path, off, .. }, noun) = (history, space.noun());
    space.warn_if_unknown(context);
    Failure::Other(if history.modify_index > 0 {
        let what = space.pick("has no items", "was last written under a session, which makes no version");
        format!("{path:?} {what}, and no earlier version is kept")
    } else if let Some(prefix) = deleted_tree(context, space, path) {
        let see = space.command("history --deleted", &prefix);
        format!("there is no {noun} {path:?}, but there are removed {noun}s below it; see {see}")
    } else if let Some(hint) = space.pick(Other::Keys, Other::Variables).with_name(context, path, "history") {
        format!("there is no {noun} {path:?}; {hint}")
    } else if off.is_empty() {
        let see = space.command("history --deleted", "");
        format!("there is no {noun} {path:?}, and no version of one is kept; see {see}")
    } else {
        format!("there is no {noun} {path:?}, and no version of one is kept; {}", output::clean(off))
    })
}

pub(in crate::cli) fn show(
    context: &Context,
    out: &mut dyn Write,
    space: Space<'_>,
    path: &str,
) -> Result<Exit, Failure> {
    let history = fetch(context, &context.client(), (space, path), false)?;
    if history.versions.is_empty() {
        return Err(no_history(context, space, &history));
    }
    if context.json {
        output::json(out, &to_json(&history))?;
        return Ok(Exit::Done);
    }
    let row =
        |one: &VariableVersion| [one.version.to_string(), ago(one.time), who(&one.author), words::change(space, one)];
    let mut rows = Vec::from_iter(history.versions.iter().map(row));
    if history.restored > 0 {
        let change = "the versions below come from the snapshot; later ones are missing";
        let restore = ["-".to_owned(), ago(history.restored_time), RESTORE_AUTHOR.to_owned(), change.to_owned()];
        rows.insert(history.versions.partition_point(|one| one.version >= history.restored), restore);
    }
    output::list(out, &rows, ["Version", "When", "Who", "Change"], Clone::clone)?;
    out.flush()?;
    if !history.off.is_empty() {
        log_line(&format!("warning: {}", output::clean(&history.off)));
    }
    if !history.may_read {
        let what = space.pick("the changed items are not named", "the changes are not shown");
        log_line(&format!("{what}, because the token lacks the capability \"history\" on this path"));
    } else if history.held {
        log_line("a session holds this key, and its writes make no versions");
    } else if context.shows_progress && history.versions.len() > 1 && !ends_with_restore(&history) {
        log_line(&format!("to revert the last change, run {}", space.command("undo", path)));
    }
    Ok(Exit::Done)
}

/// Whether a restore has replaced the history since the newest version, which need not have been the last write.
fn ends_with_restore(history: &VariableHistory) -> bool {
    history.versions.first().is_some_and(|newest| newest.version < history.restored)
}

fn to_json(history: &VariableHistory) -> Value {
    let version = |one: &VariableVersion| {
        let names = |names: &[String]| if one.compared { Value::from(names) } else { Value::Null };
        json!({
            "version": one.version, "time": time(one.time), "who": known(&one.author), "change": one.change,
            "current": one.current, "added_items": names(&one.added), "changed_items": names(&one.changed),
            "removed_items": names(&one.removed), "more_items": one.more_names,
        })
    };
    json!({
        "namespace": history.namespace, "path": history.path, "modify_index": history.modify_index,
        "restored": (history.restored > 0).then(|| json!({ "index": history.restored, "time": time(history.restored_time) })),
        "off": known(&history.off), "versions": history.versions.iter().map(version).collect::<Vec<_>>(),
    })
}

fn known(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

pub(in crate::cli) fn list_deleted(
    context: &Context,
    out: &mut dyn Write,
    space: Space<'_>,
    tree: &Tree,
) -> Result<Exit, Failure> {
    let (client, mut all) = (context.client(), Vec::new());
    let query = QueryOptions { per_page: PAGE_ITEMS, ..space.query(context, tree.prefix()) };
    let mut request = GenericRequest { query };
    loop {
        let page = deleted_page(&client, space, &request)?;
        all.extend(page.deleted.into_iter().filter(|one| tree.contains(&one.path)));
        if page.meta.next_token.is_empty() {
            break;
        }
        if page.meta.next_token == request.query.next_token {
            return Err(Failure::Other("the server keeps returning the same page".to_owned()));
        }
        request.query.next_token = page.meta.next_token;
    }
    if all.is_empty() {
        diagnosis::warn_if_anonymous(context);
        space.warn_if_unknown(context);
        if !diagnosis::may_do_anything(context) {
            log_line("only paths on which the token has the capability \"history\" are listed");
        }
    }
    let to_json = |one: &DeletedVariable| {
        json!({
            "namespace": one.namespace, "path": one.path, "version": one.version, "time": time(one.time),
            "who": known(&one.author),
        })
    };
    if space == Space::Keys {
        return context.print_list(out, &all, to_json, ["Key", "Version", "When", "Who"], |one| {
            [output::clean(&one.path), one.version.to_string(), ago(one.time), who(&one.author)]
        });
    }
    context.print_list(out, &all, to_json, ["Namespace", "Path", "Version", "When", "Who"], |one| {
        let (namespace, path) = (output::clean(&one.namespace), output::clean(&one.path));
        [namespace, path, one.version.to_string(), ago(one.time), who(&one.author)]
    })
}
