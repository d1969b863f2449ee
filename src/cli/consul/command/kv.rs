//! The subcommands of `consul kv`.

use std::io::Write;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::api::kv::encoding::decode_value;
use crate::cli::consul::text;
use crate::cli::kv::entries::{self, Entries};
use crate::cli::{Exit, Failure};

use super::agent::{Agent, FLAGS, decoded, during, escaped, refused};
use super::flags::{Line, data};
use super::{Ended, Streams, Subcommand};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    ("kv get", &[FLAGS, "base64 detailed keys recurse separator="], "[KEY]", get),
    ("kv put", &[FLAGS, "acquire base64 cas flags= modify-index= release session="], "KEY [DATA|@FILE|-]", put),
    ("kv delete", &[FLAGS, "cas modify-index= recurse"], "KEY", delete),
    ("kv export", &[FLAGS], "[PREFIX]", export),
    ("kv import", &[FLAGS, "prefix="], "DATA|@FILE|-", import),
];

const QUERYING: &str = "Error querying Consul agent";
/// The column at which `-detailed` begins its values.
const LABEL_WIDTH: usize = 17;
const MISSING_KEY: &str = "Error! Missing KEY argument";

fn usage<T>(text: &str) -> Result<T, Failure> {
    Err(Failure::Usage(text.to_owned()))
}

fn key_of(line: &Line) -> Result<&str, Failure> {
    line.operand(0).map(|key| key.trim_start_matches('/'))
}

/// Passes the entries or names that a read finds to `visit` while they arrive, each with its position. Returns their
/// number.
fn each(
    agent: &Agent,
    (key, query): (&str, &str),
    visit: &mut dyn FnMut(usize, Value) -> Result<(), Failure>,
) -> Result<usize, Failure> {
    let mut count = 0;
    let read = agent.0.each(&format!("kv/{}?{query}", escaped(key)), &mut |item| {
        count += 1;
        visit(count - 1, item)
    });
    match read.map_err(|failure| during(QUERYING, &failure))? {
        // The agent redirects to the key without its doubled slashes.
        Err(refusal) if refusal.status == 301 && key.contains("//") => {
            each(agent, (&key.replace("//", "/"), query), visit)
        }
        Err(refusal) if refusal.status != 404 => Err(refused(QUERYING, &refusal)),
        _ => Ok(count),
    }
}

fn get(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (key, out) = (key_of(line)?, &mut *streams.out);
    let [has_only_keys, recurses, is_detailed] = ["keys", "recurse", "detailed"].map(|name| line.is_on(name));
    let query = match (has_only_keys, recurses) {
        (false, false) if key.is_empty() => return usage(MISSING_KEY),
        (false, false) => String::new(),
        (true, false) => format!("keys&separator={}", escaped(line.get("separator").unwrap_or("/"))),
        (_, true) => "recurse".to_owned(),
    };
    let count = each(&Agent::of(line)?, (key, &query), &mut |nth, entry| {
        if let Some(name) = entry.as_str().or((has_only_keys && !is_detailed).then(|| text(&entry, "Key"))) {
            return Ok(writeln!(out, "{name}")?);
        }
        let value = if has_only_keys { "" } else { text(&entry, "Value") };
        if is_detailed {
            write!(out, "{}{}", if nth > 0 { "\n" } else { "" }, details(&entry))?;
            let width = if value.is_empty() { 0 } else { "\n".len() + LABEL_WIDTH };
            write!(out, "{:width$}", if has_only_keys { "" } else { "\nValue" })?;
        } else if recurses {
            write!(out, "{}:", text(&entry, "Key"))?;
        }
        let bytes = if line.is_on("base64") { Some(value.into()) } else { decode_value(value.as_bytes()) };
        out.write_all(&bytes.ok_or_else(|| Failure::Other(format!("{QUERYING}: a value is not in Base64")))?)?;
        Ok(writeln!(out)?)
    })?;
    if count == 0 && query.is_empty() {
        return Err(Failure::Other(format!("Error! No key exists at: {key}")));
    }
    Ok(Exit::Done)
}

/// Returns the lines of `-detailed` that precede the value.
fn details(entry: &Value) -> String {
    let lines = ["CreateIndex", "Flags", "Key", "LockIndex", "ModifyIndex", "Session"].map(|name| match &entry[name] {
        Value::Number(number) => format!("{name:LABEL_WIDTH$}{number}"),
        other => format!("{name:LABEL_WIDTH$}{}", other.as_str().filter(|text| !text.is_empty()).unwrap_or("-")),
    });
    lines.join("\n")
}

/// Sends a write, and returns whether it was applied.
fn write(agent: &Agent, doing: &str, method: &str, (key, query): (&str, &str), value: &[u8]) -> Result<bool, Failure> {
    let path = format!("kv/{}?{query}", escaped(key));
    match agent.0.call((method, &path, value)).map_err(|failure| during(doing, &failure))? {
        Err(refusal) if refusal.status == 307 && key.contains("//") => {
            write(agent, doing, method, (&key.replace("//", "/"), query), value)
        }
        Err(refusal) => Err(refused(doing, &refusal)),
        Ok(body) => Ok(decoded(doing, &body)? == true),
    }
}

fn put(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (key, session, index) = (key_of(line)?, escaped(line.text("session")), line.number("modify-index")?);
    if key.is_empty() {
        return usage(MISSING_KEY);
    }
    if (line.is_on("acquire") || line.is_on("release")) && session.is_empty() {
        return usage("Error! Missing -session (required with -acquire and -release)");
    }
    let mut value = line
        .operands
        .get(1)
        .map_or(Ok(Vec::new()), |argument| data(argument))
        .map_err(|it| during("Error! Failed to read the data", &it))?;
    if line.is_on("base64") {
        value.retain(|byte| !b"\r\n".contains(byte));
        value = STANDARD.decode(value).or_else(|_| usage("Error! Cannot base 64 decode data"))?;
    }
    let not_written = format!("Did not write to {key}");
    let (condition, success, refusal) = if line.is_on("cas") {
        let why = if index == 0 { "CAS performed with index=0 and key already exists." } else { "CAS failed" };
        (format!("&cas={index}"), "Data written to", format!("{not_written}: {why}"))
    } else if line.is_on("acquire") {
        (format!("&acquire={session}"), "Lock acquired on", "Did not acquire lock".to_owned())
    } else if line.is_on("release") {
        (format!("&release={session}"), "Lock released on", "Did not release lock".to_owned())
    } else {
        (String::new(), "Data written to", not_written)
    };
    let query = format!("flags={}{condition}", line.number("flags")?);
    if !write(&Agent::of(line)?, "Error! Failed writing data", "PUT", (key, &query), &value)? {
        return Err(Failure::Other(format!("Error! {refusal}")));
    }
    streams.done(format_args!("Success! {success}: {key}"))
}

fn delete(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let key = key_of(line)?;
    let (query, what) = match (line.is_on("recurse"), line.is_on("cas"), line.number("modify-index")?) {
        (false, ..) if key.is_empty() => return usage(MISSING_KEY),
        (_, true, 0) => return usage("Must specify -modify-index with -cas!"),
        (_, false, 1..) => return usage("Cannot specify -modify-index without -cas!"),
        (true, true, _) => return usage("Cannot specify both -cas and -recurse!"),
        (true, false, _) => ("recurse".to_owned(), "keys with prefix"),
        (false, true, index) => (format!("cas={index}"), "key"),
        (false, false, _) => (String::new(), "key"),
    };
    let doing = format!("Error! Did not delete {what} {key}");
    if !write(&Agent::of(line)?, &doing, "DELETE", (key, &query), &[])? {
        return Err(Failure::Other(format!("{doing}: CAS failed")));
    }
    streams.done(format_args!("Success! Deleted {what}: {key}"))
}

fn export(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let out: &mut dyn Write = streams.out;
    let count = each(&Agent::of(line)?, (key_of(line)?, "recurse"), &mut |nth, entry| {
        let (key, flags, value) = (&entry["Key"], &entry["Flags"], json!(text(&entry, "Value")));
        let before = if nth == 0 { '[' } else { ',' };
        Ok(write!(out, "{before}\n\t{{\n\t\t\"key\": {key},\n\t\t\"flags\": {flags},\n\t\t\"value\": {value}\n\t}}")?)
    })?;
    streams.done(if count == 0 { "[]" } else { "\n]" })
}

/// Checks all entries before it writes the first.
fn import(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let Some(argument) = line.operands.first() else { return usage("Error! Missing DATA argument") };
    let unreadable = |failure| during("Cannot unmarshal data", &failure);
    let (name, mut source) = entries::open(Path::new(argument)).map_err(unreadable)?;
    Entries::new(&name, &mut source, "; nothing was imported")?
        .try_for_each(|entry| entry.map(drop))
        .map_err(unreadable)?;
    let agent = Agent::of(line)?;
    for entry in Entries::new(&name, &mut source, "")? {
        let entry = entry?;
        // The other subcommands could not name a key that begins with a slash.
        let folders = line.text("prefix").split('/').filter(|part| !matches!(*part, "" | "."));
        let key = Vec::from_iter(folders.chain([entry.key.trim_start_matches('/')])).join("/");
        let doing = format!("Error! Failed writing data for key {key}");
        write(&agent, &doing, "PUT", (&key, &format!("flags={}", entry.flags)), &entry.value.0)?;
        writeln!(streams.out, "Imported: {key}")?;
    }
    Ok(Exit::Done)
}
