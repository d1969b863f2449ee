//! `holdfast var`: reads and writes variables. Locks are in [`self::lock`].

mod changes;
pub(super) mod child;
mod dotenv;
mod dropped;
mod edit;
mod environment;
mod exec;
mod get;
pub(super) mod history;
mod hold;
mod lock;
mod once;
mod path;
pub(super) mod purge;
mod spec;
pub(super) mod tree;
mod txn;
mod watch;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::base::ascii::with_line_feeds;
use crate::base::size::{SECRET_FILE_BYTES_MAX, TEXT_FILE_BYTES_MAX};
use crate::base::time::format_rfc3339;
use crate::cli::args::{Global, PutArgs, VarCommand};
use crate::cli::input;
use crate::cli::namespace;
use crate::cli::other_store::Other;
use crate::cli::output;
use crate::cli::var::spec::Spec;
use crate::cli::{Context, Exit, Failure};
use crate::client::{Client, Error};
use crate::config::VARIABLE_BYTES_MAX;
use crate::config::VARIABLE_BYTES_MAX as BYTES_MAX;
use crate::console::log_line;
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteRequest};
use crate::wire::body::var::{
    Variable, VariableLock, VariableMetadata, VariablesApplyRequest, VariablesApplyResponse, VariablesReadRequest,
};
use crate::wire::methods::{self};

/// The namespace when none is named.
pub(super) const DEFAULT_NAMESPACE: &str = "default";
/// Page size for listings.
const PAGE_ITEMS: i32 = 1000;

/// Runs a `var` subcommand.
///
/// # Errors
/// Fails if a call fails, a write conflicts, or the variable does not exist.
pub(crate) fn run(
    context: &Context,
    global: &Global,
    out: &mut dyn Write,
    command: &VarCommand,
) -> Result<Exit, Failure> {
    match command {
        VarCommand::Put(args) => put(context, out, args),
        VarCommand::Set { target, env, items } => edit::set(context, out, target, *env, items),
        VarCommand::Unset { target, keys } => edit::unset(context, out, target, keys),
        VarCommand::Get { namespace, item, env, out: file, access, path, version, .. } => {
            let file = file.as_deref().map(|file| (file, access));
            get::run(context, out, (namespace, path), *version, get::Form { item: item.as_deref(), as_env: *env, file })
        }
        VarCommand::History(args) => history::run(context, out, args),
        VarCommand::Undo(args) if args.recursive => tree::undo::run(context, out, args),
        VarCommand::Undo(args) => history::undo::run(context, out, args),
        VarCommand::List { namespace, filter, prefix, .. } => list(context, out, namespace, filter, prefix),
        VarCommand::Purge { namespace, recursive: true, yes, path, .. } => {
            purge::recursive(context, out, namespace, path, *yes)
        }
        VarCommand::Purge { namespace, check_index, path, .. } => {
            purge::one(context, out, namespace, *check_index, path)
        }
        VarCommand::Export(args) => tree::export::run(context, out, args),
        VarCommand::Import(args) => tree::import::run(context, out, args),
        VarCommand::Txn { namespace, file } => txn::run(context, out, namespace, file),
        VarCommand::Lock(args) => lock::run(context, global, out, args),
        VarCommand::Exec(args) => exec::run(context, global, args),
        VarCommand::Watch(args) => watch::run(context, global, args),
    }
}

/// Returns the options for a read in `namespace` that the leader must answer.
pub(crate) fn query(context: &Context, namespace: &str) -> QueryOptions {
    QueryOptions { namespace: namespace.to_owned(), ..context.fresh_query() }
}

/// Returns the options for a write in `namespace`.
pub(crate) fn write(context: &Context, namespace: &str) -> WriteRequest {
    WriteRequest { namespace: namespace.to_owned(), ..context.write() }
}

/// Reads a variable at the leader.
fn read(context: &Context, client: &Client, namespace: &str, path: &str) -> Result<Option<Variable>, Error> {
    let request = VariablesReadRequest { path: path.to_owned(), query: query(context, namespace) };
    Ok(client.invoke(methods::VariablesRead, &request)?.data)
}

/// Applies the operation `op` to a variable in its namespace, which must be in use. A `fence` of 0 is not checked.
fn apply(
    context: &Context,
    client: &Client,
    op: &str,
    var: Variable,
    fence: u64,
) -> Result<VariablesApplyResponse, Error> {
    let (op, write) = (op.to_owned(), write(context, &var.namespace));
    let request = VariablesApplyRequest {
        op,
        var: Some(var),
        fence,
        check_namespace: true,
        write,
        ..VariablesApplyRequest::default()
    };
    client.invoke(methods::VariablesApply, &request)
}

/// Prints the confirmation of a write, with its index and its namespace.
fn done(context: &Context, out: &mut dyn Write, what: &str, var: (&str, &str), index: u64) -> Result<Exit, Failure> {
    let (value, text) = confirmation(what, var, index);
    context.print(out, &value, &text)
}

/// Returns the confirmation of a write as JSON and as text.
fn confirmation(what: &str, (namespace, path): (&str, &str), index: u64) -> (Value, String) {
    let text = format!("{what} {}, index {index}, in namespace {}", output::clean(path), output::clean(namespace));
    (json!({ "name": path, "namespace": namespace, "index": index }), text)
}

fn put(context: &Context, out: &mut dyn Write, args: &PutArgs) -> Result<Exit, Failure> {
    let PutSpec { namespace, path, items, check_index } = wanted(args)?;
    let path = path::resolve(context, &namespace, &path);
    let lock = held_lock(args.lock_file.as_deref(), &namespace, &path)?;
    let var = Variable {
        namespace: namespace.clone(),
        path: path.clone(),
        lock,
        modify_index: check_index.unwrap_or(0),
        items: Some(items.clone()),
        ..Variable::default()
    };
    let client = context.client();
    let may_replace = args.force || var.modify_index > 0;
    let removed = if may_replace { dropped::by_write(context, &client, &var)? } else { Vec::new() };
    let reply = apply(context, &client, if args.force { "set" } else { "cas" }, var, args.fence)?;
    if reply.result != "ok" {
        let why = conflict(args, check_index, &reply, &items);
        return Err(Failure::Other(format!("{path} was not written: {why} (namespace {namespace})")));
    }
    namespace::warn_if_unknown(context, &namespace);
    let (mut value, mut text) = confirmation("Wrote", (&namespace, &path), reply.meta.index);
    if let Some(items) = dropped::phrase(&removed) {
        value["removed_items"] = removed.into();
        text += &format!("\nThis removed {items}; \"holdfast var set\" keeps the items that you do not name");
        if history::remarks::can_undo(context, &client, (&namespace, &path)) {
            text += &format!("\nTo revert this write, run {}", changes::command("undo", &namespace, &path));
        }
    }
    context.print(out, &value, &text)
}

/// The variable to write, and the index to check.
#[derive(Debug, PartialEq, Eq)]
struct PutSpec {
    namespace: String,
    path: String,
    items: BTreeMap<String, String>,
    check_index: Option<u64>,
}

/// Merges the input file with the command line, which takes precedence.
fn wanted(args: &PutArgs) -> Result<PutSpec, Failure> {
    let named = |word: &str| match word.strip_prefix('@') {
        Some(file) if !word.contains('=') => Some(PathBuf::from(file)),
        _ => (word == "-").then(|| PathBuf::from("-")),
    };
    let (mut path, mut pairs, mut file) = (Some(&args.path), args.items.as_slice(), args.input.clone());
    // The file may be given in place of the path, or after it.
    let first = match (named(&args.path), pairs.split_first()) {
        (Some(file), _) => {
            path = None;
            Some(file)
        }
        (None, Some((first, rest))) => named(first).inspect(|_| pairs = rest),
        (None, None) => None,
    };
    if let Some(first) = first
        && file.replace(first).is_some()
    {
        return Err(Failure::Usage("use either the file or --in, not both".to_owned()));
    }
    let mut spec = match &file {
        None if args.env => return Err(Failure::Usage("--env needs a file: @FILE or \"-\"".to_owned())),
        None => Spec::default(),
        Some(file) => read_spec(file, args.env)?,
    };
    for (at, pair) in pairs.iter().enumerate() {
        let (key, value) = item(at + 1, pair)?;
        spec.items.insert(key, value);
    }
    let Some(path) = path.or(spec.path.as_ref()).cloned() else {
        return Err(Failure::Usage("the file has no path: write the path before the file".to_owned()));
    };
    if spec.items.is_empty() {
        let hint =
            if Path::new(&path).is_file() { format!("; to read the file, write @{path}") } else { String::new() };
        return Err(Failure::Usage(format!("a variable has at least one item: KEY=VALUE, or @FILE{hint}")));
    }
    check_size(&spec.items)?;
    let of_file = spec.namespace.filter(|name| !name.is_empty());
    let namespace = match args.namespace.as_str() {
        "" => of_file.as_deref().unwrap_or(DEFAULT_NAMESPACE).to_owned(),
        named => named.to_owned(),
    };
    // The file's index says nothing about a variable in another place.
    let is_same = of_file.is_none_or(|name| name == namespace)
        && spec.path.is_none_or(|of_file| of_file.is_empty() || path::clean(&of_file) == path::clean(&path));
    let check_index = args.check_index.or(spec.modify_index.filter(|index| *index > 0 && is_same && !args.force));
    Ok(PutSpec { namespace, path, items: spec.items, check_index })
}

/// Reads the input file of `var put`, as a `.env` file if `is_env` is set or if it looks like one.
fn read_spec(file: &Path, is_env: bool) -> Result<Spec, Failure> {
    let text = with_line_feeds(input::text(file, TEXT_FILE_BYTES_MAX)?);
    let name = input::name(file).display();
    let wrong = |why: String| Failure::Usage(format!("{name}: {why}"));
    if !is_env && !spec::is_dotenv(&file.file_name().unwrap_or_default().to_string_lossy(), &text) {
        return spec::read(&text).map_err(wrong);
    }
    let dotenv::Parsed { items, doubts, has_cuts } = dotenv::read(&text).map_err(wrong)?;
    for (key, doubt) in doubts {
        log_line(&format!("warning: {name}: the value of {key} is stored as written: {doubt}"));
    }
    if has_cuts && !is_env && file.extension().is_some_and(|end| end == "properties") {
        log_line(&format!("warning: {name} is read as a .env file: its values lose their quotes and comments"));
    }
    Ok(Spec { items, ..Spec::default() })
}

/// Refuses items that are larger than any server accepts.
fn check_size(items: &BTreeMap<String, String>) -> Result<(), Failure> {
    match items.iter().map(|(name, value)| name.len() + value.len()).sum() {
        ..=BYTES_MAX => Ok(()),
        bytes => Err(Failure::Usage(format!("a variable can have {BYTES_MAX} bytes, this one has {bytes}"))),
    }
}

/// Parses `KEY=VALUE`, the `nth` item on the command line.
fn item(nth: usize, pair: &str) -> Result<(String, String), Failure> {
    let Some((key, value)) = pair.split_once('=').filter(|(key, _)| !key.is_empty()) else {
        // The argument may be a secret value, so do not quote it.
        return Err(Failure::Usage(format!("item {nth} has no name or no \"=\": expected KEY=VALUE")));
    };
    let Some(file) = value.strip_prefix('@').or((value == "-").then_some(value)) else {
        return Ok((key.to_owned(), value.to_owned()));
    };
    // Text that does not look like a file's name may be a secret that begins with @.
    if file != "-" && !file.contains(['/', '.']) && !Path::new(file).exists() {
        let remedy = format!("for a value that begins with @, write {key}=- and give it on standard input");
        return Err(Failure::Usage(format!("the file named for the item {key:?} does not exist; {remedy}")));
    }
    let value = input::value(Path::new(file), VARIABLE_BYTES_MAX as u64)?;
    if value.is_empty() {
        // The command that should have produced the value may have failed.
        log_line(&format!("warning: the input for the item {key:?} is empty"));
    }
    Ok((key.to_owned(), value))
}

/// Returns the lock for a write: from the lock file if one is given, otherwise from the environment if this process
/// runs under the lock of the same variable.
fn held_lock(lock_file: Option<&Path>, namespace: &str, path: &str) -> Result<Option<VariableLock>, Failure> {
    // An empty id would write without regard to the lock.
    let wanted = |id: &str, whence: &str| match id.trim() {
        "" => Err(Failure::Usage(format!("{whence} does not contain a lock ID"))),
        id => Ok(Some(VariableLock { id: id.to_owned(), ..VariableLock::default() })),
    };
    if let Some(file) = lock_file {
        return wanted(&input::text(file, SECRET_FILE_BYTES_MAX)?, &file.display().to_string());
    }
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|held| held == value);
    if is("HOLDFAST_LOCK_PATH", path) && is("HOLDFAST_LOCK_NAMESPACE", namespace) {
        return wanted(&std::env::var("HOLDFAST_LOCK_ID").unwrap_or_default(), "HOLDFAST_LOCK_ID");
    }
    Ok(None)
}

/// Explains why a write was refused. A conflict that includes the variable is due to its index or its fence. A conflict
/// without one is due to a lock, or the variable does not exist.
fn conflict(
    args: &PutArgs,
    check_index: Option<u64>,
    reply: &VariablesApplyResponse,
    items: &BTreeMap<String, String>,
) -> String {
    let there = reply.conflict.as_ref().map_or(0, |there| there.modify_index);
    match (there, check_index) {
        (0, Some(index)) if index > 0 && args.fence == 0 => {
            "it no longer exists, or another client holds the lock; see \"holdfast var lock show\"".to_owned()
        }
        (0, _) if args.fence > 0 => {
            "the server has seen a higher fence, or another client holds the lock; see \"holdfast var lock show\""
                .to_owned()
        }
        (0, _) => "another client holds the lock; see \"holdfast var lock show\"".to_owned(),
        (_, None) if args.force => {
            format!("the server has seen a higher fence than {}: another client has had the lock since", args.fence)
        }
        (there, None) => {
            // The reply has the stored items only for a token that may read them.
            let removed = reply.conflict.as_ref().map(|stored| dropped::between(stored, items)).unwrap_or_default();
            let loss = dropped::phrase(&removed).map(|items| format!(", and this would remove {items}"));
            format!(
                "it exists, with index {there}{}; to change some items and keep the others, use \"holdfast var set\"; \
                 to replace all items, see --check-index and --force",
                loss.unwrap_or_default()
            )
        }
        (there, Some(index)) if there == index => {
            format!("the server has seen a higher fence than {}: another client has had the lock since", args.fence)
        }
        (there, Some(index)) => format!("its index is {there}, not {index}: read it again"),
    }
}

/// Formats nanoseconds since the Unix epoch in whole seconds, or as `-` for 0.
pub(crate) fn time(unix_nanos: i64) -> String {
    if unix_nanos == 0 { "-".to_owned() } else { format_rfc3339(unix_nanos.div_euclid(1_000_000_000), 0) }
}

fn list(context: &Context, out: &mut dyn Write, namespace: &str, filter: &str, prefix: &str) -> Result<Exit, Failure> {
    let mut all = all_below(context, namespace, filter, prefix)?;
    let unslashed = prefix.trim().trim_start_matches('/');
    if all.is_empty() && unslashed != prefix {
        // Hardly any path begins with a slash.
        all = all_below(context, namespace, filter, unslashed)?;
    }
    if all.is_empty() {
        crate::cli::diagnosis::warn_if_anonymous(context);
        namespace::warn_if_unknown(context, namespace);
        if filter.is_empty() {
            Other::Keys.mention_after_empty_list(context, prefix);
        }
    }
    let to_json = |var: &VariableMetadata| {
        json!({
            "namespace": var.namespace, "path": var.path, "create_index": var.create_index,
            "modify_index": var.modify_index, "modify_time": time(var.modify_time),
        })
    };
    context.print_list(out, &all, to_json, ["Namespace", "Path", "Index", "Modified"], |var| {
        [output::clean(&var.namespace), output::clean(&var.path), var.modify_index.to_string(), time(var.modify_time)]
    })
}

/// Lists the variables below `prefix`, fetching all pages.
fn all_below(context: &Context, namespace: &str, filter: &str, prefix: &str) -> Result<Vec<VariableMetadata>, Failure> {
    let client = context.client();
    let mut all: Vec<VariableMetadata> = Vec::new();
    let (prefix, filter) = (prefix.to_owned(), filter.to_owned());
    let query = QueryOptions { prefix, filter, per_page: PAGE_ITEMS, ..query(context, namespace) };
    let mut request = GenericRequest { query };
    loop {
        let reply = client.invoke(methods::VariablesList, &request)?;
        all.extend(reply.data);
        if reply.meta.next_token.is_empty() {
            return Ok(all);
        }
        if reply.meta.next_token == request.query.next_token {
            return Err(Failure::Other("the server keeps returning the same page".to_owned()));
        }
        request.query.next_token = reply.meta.next_token;
    }
}
