//! `holdfast var get`: prints a variable or an earlier version of it, whole or in part.

use std::io::Write;
use std::path::Path;

use serde_json::{Value, json};

use crate::cli::args::AccessArgs;
use crate::cli::private_file::access;
use crate::cli::var::history::{self, remarks};
use crate::cli::var::{changes, dotenv, path, read, time};
use crate::cli::{Context, Exit, Failure, namespace, output};
use crate::console::log_line;
use crate::wire::body::var::Variable;
use crate::wire::body::var::history::VariableVersion;

/// The part of the variable to print, and the place for it.
pub(super) struct Form<'a> {
    pub(super) item: Option<&'a str>,
    pub(super) as_env: bool,
    /// The file of `--out`, with the access to it.
    pub(super) file: Option<(&'a Path, &'a AccessArgs)>,
}

/// Runs `var get`.
pub(super) fn run(
    context: &Context,
    out: &mut dyn Write,
    (namespace, path): (&str, &str),
    version: Option<u64>,
    Form { item, as_env, file }: Form<'_>,
) -> Result<Exit, Failure> {
    if as_env && context.json {
        return Err(Failure::Usage("use either --env or --json, not both".to_owned()));
    }
    let path = &path::resolve(context, namespace, path);
    let client = context.client();
    let stored = match version {
        Some(version) => Some(history::read_version(context, &client, (namespace, path), version)?),
        None => read(context, &client, namespace, path)?,
    };
    let var = stored.ok_or_else(|| {
        namespace::warn_if_unknown(context, namespace);
        changes::not_found(context, namespace, path)
    })?;
    let mut text = Vec::new();
    match item {
        Some(item) => {
            let value = var.items.as_ref().and_then(|items| items.get(item));
            let value = value.ok_or_else(|| Failure::Other(format!("{path} has no item {item:?}")))?;
            // Print the exact value, and add a newline only on a terminal.
            text.extend_from_slice(value.as_bytes());
            if file.is_none() && context.is_terminal {
                text.push(b'\n');
            }
        }
        None if as_env => {
            let (lines, warnings) = dotenv::export(&var.items.unwrap_or_default(), path)?;
            warnings.iter().for_each(|warning| log_line(warning));
            text = lines.into_bytes();
        }
        None if context.json => output::json(&mut text, &to_json(&var, remarks::version(context, &client, &var)))?,
        None => print(&mut text, &var, remarks::version(context, &client, &var))?,
    }
    match file {
        None => out.write_all(&text)?,
        Some((file, args)) => access::write(file, args, &text)?.iter().for_each(|warning| log_line(warning)),
    }
    Ok(Exit::Done)
}

fn print(out: &mut dyn Write, var: &Variable, version: Option<VariableVersion>) -> Result<(), Failure> {
    let mut pairs = vec![("Namespace", output::clean(&var.namespace)), ("Path", output::clean(&var.path))];
    // A version from the history does not record the creation.
    if var.create_index > 0 {
        pairs.push(("Created", format!("{} (index {})", time(var.create_time), var.create_index)));
    }
    pairs.push(("Modified", format!("{} (index {})", time(var.modify_time), var.modify_index)));
    pairs
        .extend(version.map(|one| ("Written by", format!("{} (version {})", output::clean(&one.author), one.version))));
    output::pairs(out, &pairs)?;
    Ok(output::map(out, "Items", var.items.as_ref())?)
}

fn to_json(var: &Variable, version: Option<VariableVersion>) -> Value {
    let mut value = json!({
        "namespace": var.namespace, "path": var.path, "items": var.items, "create_index": var.create_index,
        "create_time": time(var.create_time), "modify_index": var.modify_index, "modify_time": time(var.modify_time),
    });
    if let Some(one) = version {
        (value["written_by"], value["version"]) = (one.author.into(), one.version.into());
    }
    value
}
