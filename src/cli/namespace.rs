//! `holdfast namespace`: list, status, apply, delete.

use std::collections::BTreeMap;
use std::io::Write;

use serde_json::{Value, json};

use crate::cli::args::NamespaceCommand;
use crate::cli::output;
use crate::cli::var::history::{Space, remarks};
use crate::cli::{Context, Exit, Failure};
use crate::console::log_line;
use crate::wire::body::namespace::{
    Namespace, NamespaceDeleteRequest, NamespaceSpecificRequest, NamespaceUpsertRequest,
};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::methods::{self};

/// Runs a `namespace` subcommand.
///
/// # Errors
/// Fails if a call fails, or if the namespace does not exist.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &NamespaceCommand) -> Result<Exit, Failure> {
    match command {
        NamespaceCommand::List { prefix } => list(context, out, prefix),
        NamespaceCommand::Status { name } => status(context, out, name),
        NamespaceCommand::Apply { description, meta, name } => apply(context, out, name, description.as_ref(), meta),
        NamespaceCommand::Delete { name } => {
            let request = NamespaceDeleteRequest { namespaces: vec![name.clone()], write: context.write() };
            let erased = remarks::stat(context, Space::Variables(name), "").map_or(0, |history| history.earlier);
            let reply = context.client().invoke(methods::DeleteNamespaces, &request)?;
            let (index, versions) = (reply.meta.index, remarks::earlier_versions(erased));
            let remark = if erased > 0 { format!("\nThis erased {versions} of its variables") } else { String::new() };
            let text = format!("Removed {}, index {index}{remark}", output::clean(name));
            context.print(out, &json!({ "name": name, "index": index }), &text)
        }
    }
}

fn list(context: &Context, out: &mut dyn Write, prefix: &str) -> Result<Exit, Failure> {
    let query = QueryOptions { prefix: prefix.to_owned(), ..context.query() };
    let reply = context.client().invoke(methods::ListNamespaces, &GenericRequest { query })?;
    let row = |one: &Namespace| [output::clean(&one.name), output::or_dash(&one.description)];
    context.print_list(out, &reply.namespaces, to_json, ["Name", "Description"], row)
}

/// Warns if the namespace does not exist, since its name may be misspelt. Prints nothing if the caller may not read it.
pub(crate) fn warn_if_unknown(context: &Context, name: &str) {
    if name != "default" && name != "*" && fetch(context, name) == Ok(None) {
        log_line(&format!("warning: there is no namespace {name:?}; see \"holdfast namespace list\""));
    }
}

fn fetch(context: &Context, name: &str) -> Result<Option<Namespace>, Failure> {
    let request = NamespaceSpecificRequest { name: name.to_owned(), query: context.fresh_query() };
    let reply = context.client().invoke(methods::GetNamespace, &request)?;
    Ok(reply.namespace)
}

fn status(context: &Context, out: &mut dyn Write, name: &str) -> Result<Exit, Failure> {
    let one = fetch(context, name)?
        .ok_or_else(|| Failure::Other(format!("there is no namespace {name:?}; see \"holdfast namespace list\"")))?;
    if context.json {
        output::json(out, &to_json(&one))?;
        return Ok(Exit::Done);
    }
    output::pairs(
        out,
        &[
            ("Name", output::clean(&one.name)),
            ("Description", output::or_dash(&one.description)),
            ("Create index", one.create_index.to_string()),
            ("Modify index", one.modify_index.to_string()),
        ],
    )?;
    output::map(out, "Meta", one.meta.as_ref())?;
    Ok(Exit::Done)
}

/// Creates or updates a namespace. Fields that are not given keep their values.
fn apply(
    context: &Context,
    out: &mut dyn Write,
    name: &str,
    description: Option<&String>,
    meta: &[String],
) -> Result<Exit, Failure> {
    let mut one = fetch(context, name)?.unwrap_or_else(|| Namespace { name: name.to_owned(), ..Namespace::default() });
    if let Some(description) = description {
        one.description.clone_from(description);
    }
    if !meta.is_empty() {
        let pair = |text: &String| match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
            _ => Err(Failure::Usage(format!("--meta {text:?}: expected KEY=VALUE"))),
        };
        one.meta = Some(meta.iter().map(pair).collect::<Result<BTreeMap<_, _>, _>>()?);
    }
    let request = NamespaceUpsertRequest { namespaces: vec![one], write: context.write() };
    let reply = context.client().invoke(methods::UpsertNamespaces, &request)?;
    context.done(out, "Applied", name, reply.meta.index)
}

fn to_json(one: &Namespace) -> Value {
    json!({
        "name": one.name, "description": one.description, "meta": one.meta, "create_index": one.create_index,
        "modify_index": one.modify_index,
    })
}
