//! `holdfast kv`: reads, writes, exports and imports Consul's keys, undoes changes to them, and lists their sessions.
//!
//! Only a person at a terminal gets questions, hints and a guess at the key that was meant. A script acts on exactly
//! the key that it names, since `/a` may be what is left of `$FOLDER/a`. It is warned only if a command that succeeds
//! has probably missed its purpose.

pub(super) mod entries;
pub(super) mod flags;
mod history;
pub(super) mod read;
pub(super) mod transfer;
mod unreadable;
mod write;

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use serde_json::json;

use crate::cli::args::KvCommand;
use crate::cli::private_file::access;
use crate::cli::var::time;
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::wire::body::kv::{KvOperation, KvSessionReadRequest, KvSessionRequest, KvSessionStub};
use crate::wire::body::query::GenericRequest;
use crate::wire::entry::kv::KvVerb;
use crate::wire::json::go_duration_text;
use crate::wire::methods::{self};

use self::read::{Format, resolve_key, resolve_prefix};

/// Runs a `kv` subcommand.
///
/// # Errors
/// Fails if a call fails, a condition does not hold, or the input is invalid.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &KvCommand) -> Result<Exit, Failure> {
    let prefix_of = |typed: &Option<String>| resolve_prefix(context, typed.as_deref().unwrap_or_default());
    let target_of =
        |typed: &str, yes: bool| if asks(context, yes) { resolve_key(context, typed) } else { Ok(typed.to_owned()) };
    match command {
        KvCommand::Get { detailed, base64, recurse, keys, separator, out: file, access, key, version, .. } => {
            let file = named_file(file.as_deref());
            let (is_saved, escapes) = (file.is_some(), context.is_terminal && file.is_none());
            let format = Format { detailed: *detailed, base64: *base64, escapes, is_saved };
            let get = |out: &mut dyn Write| match (keys, recurse) {
                (true, _) => read::list(context, out, &resolve_prefix(context, key)?, separator),
                (_, true) => read::get_tree(context, out, &resolve_prefix(context, key)?, format),
                _ => match version {
                    Some(version) => {
                        let entry = history::read_version(context, &history::resolve(context, key)?, *version)?;
                        read::print(context, out, &entry, format)
                    }
                    None => read::get(context, out, key, format),
                },
            };
            let Some(file) = file else { return get(out) };
            let mut bytes = Vec::new();
            get(&mut bytes)?;
            access::write(file, access, &bytes)?.iter().for_each(|warning| log_line(warning));
            Ok(Exit::Done)
        }
        KvCommand::Put { check_index, flags, base64, acquire, session, yes, key, value, .. } => {
            let value = value.as_ref().map(|typed| write::value_of(context, typed, *base64)).transpose()?;
            let verb = match (session, check_index) {
                (Some(_), _) if *acquire => KvVerb::Lock,
                (Some(_), _) => KvVerb::Unlock,
                (None, Some(_)) => KvVerb::Cas,
                (None, None) => KvVerb::Set,
            };
            let op = operation(verb, &target_of(key, *yes)?, *check_index);
            let op = KvOperation { flags: *flags, session: session.clone().unwrap_or_default(), ..op };
            write::put(context, out, op, value, asks(context, *yes))
        }
        KvCommand::History(args) => history::run(context, out, args),
        KvCommand::Undo(args) => history::undo(context, out, args),
        KvCommand::List { separator, prefix, .. } => {
            read::list(context, out, &prefix_of(prefix)?, separator.as_deref().unwrap_or_default())
        }
        KvCommand::Delete { key, .. } if key.is_empty() => {
            Err(Failure::Usage("KEY is empty: name a key, or a prefix of at least one character".to_owned()))
        }
        KvCommand::Delete { recurse: true, yes, key, .. } => write::delete_tree(context, out, key, asks(context, *yes)),
        KvCommand::Delete { check_index, yes, key, .. } => {
            write::delete(context, out, &target_of(key, *yes)?, *check_index, asks(context, *yes))
        }
        KvCommand::Export { out: file, prefix, snapshot: Some(path), keyring, wrapping_key, .. } => {
            let snapshot =
                transfer::Snapshot { path, keyring: keyring.as_deref(), wrapping_key: wrapping_key.as_deref() };
            transfer::export(
                context,
                out,
                prefix.as_deref().unwrap_or_default(),
                named_file(file.as_deref()),
                Some(snapshot),
            )
        }
        KvCommand::Export { out: file, prefix, .. } => {
            transfer::export(context, out, &prefix_of(prefix)?, named_file(file.as_deref()), None)
        }
        KvCommand::Import { dry_run, yes, file } => transfer::import(context, out, file, *dry_run, asks(context, *yes)),
        KvCommand::Sessions { destroy: None, .. } => sessions(context, out),
        KvCommand::Sessions { destroy: Some(id), yes, .. } => destroy(context, out, id, asks(context, *yes)),
    }
}

/// Returns the file of `--out`, unless it is standard output.
fn named_file(file: Option<&Path>) -> Option<&Path> {
    file.filter(|name| name.as_os_str() != "-")
}

pub(super) fn operation(verb: KvVerb, key: &str, index: Option<u64>) -> KvOperation {
    let (verb, key) = (verb.as_word().to_owned(), key.to_owned());
    KvOperation { verb, key, index: index.unwrap_or(0), ..KvOperation::default() }
}

/// Whether a person has typed the command: none of the three standard streams is redirected.
fn is_interactive(context: &Context) -> bool {
    context.is_terminal && shows_hints(context) && io::stdin().is_terminal()
}

/// Whether a person is there to be asked.
pub(super) fn asks(context: &Context, yes: bool) -> bool {
    !yes && is_interactive(context)
}

/// Whether a person reads standard error. Cron would mail every hint.
fn shows_hints(context: &Context) -> bool {
    !context.json && io::stderr().is_terminal()
}

fn warn(text: &str) {
    log_line(&format!("warning: {text}"));
}

/// Warns a person of something that a script may well intend.
fn hint(context: &Context, text: &str) {
    if shows_hints(context) {
        warn(text);
    }
}

/// Returns the end of a message that nothing was found under a key or prefix.
fn slash_advice(name: &str) -> &'static str {
    if name.starts_with('/') { "; omit the leading slash" } else { "" }
}

/// Warns that a key was written under a name that Consul's own clients cannot ask for.
fn warn_of_slash(key: &str) {
    warn(&format!("{key:?} is stored with its leading slash, so \"consul kv get\", which drops it, will not find it"));
}

/// Asks a question on the terminal, and fails unless the answer is yes.
pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    match io::stdin().read_line(&mut answer).map(|_| answer.trim().to_ascii_lowercase()).as_deref() {
        Ok("y" | "yes") => Ok(()),
        _ => Err(Failure::Other("nothing was changed".to_owned())),
    }
}

fn keys(count: usize) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}

fn sessions(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = GenericRequest { query: context.fresh_query() };
    let reply = context.client().invoke(methods::KvSessionList, &request)?;
    let to_json = |session: &KvSessionStub| {
        let mut row = json!({
            "id": &*session.id, "name": session.name, "node": session.node, "owner": &*session.owner,
            "ttl": session.ttl, "deadline": time(session.deadline), "behavior": session.behavior,
            "lock_delay": go_duration_text(session.lock_delay), "held_keys": session.held_keys,
        });
        if let Some(id) = session.node_id.as_deref() {
            row["node_id"] = id.into();
        }
        row
    };
    let head = ["ID", "Name", "Node", "Owner", "TTL", "Expires", "Behavior", "Lock delay", "Keys"];
    context.print_list(out, &reply.sessions, to_json, head, |session| {
        let [id, name, node, owner, ttl] =
            [&*session.id, &session.name, &session.node, &session.owner, &session.ttl].map(output::or_dash);
        let (behavior, delay) = (output::clean(&session.behavior), go_duration_text(session.lock_delay));
        [id, name, node, owner, ttl, time(session.deadline), behavior, delay, session.held_keys.to_string()]
    })
}

fn destroy(context: &Context, out: &mut dyn Write, id: &str, asks: bool) -> Result<Exit, Failure> {
    let client = context.client();
    // The server reports success for an unknown session, which would hide a mistyped ID.
    let request = KvSessionReadRequest { id: id.to_owned(), query: context.fresh_query() };
    let Some(session) = client.invoke(methods::KvSessionRead, &request)?.sessions.pop() else {
        return Err(Failure::Other(format!("there is no session {id:?}, or the token may not see it")));
    };
    if asks && session.held_keys > 0 {
        let held = keys(usize::try_from(session.held_keys).unwrap_or(usize::MAX));
        confirm(&format!("The session {:?} of {:?} holds {held}. End it?", session.name, session.node))?;
    }
    let request = KvSessionRequest { id: id.to_owned(), write: context.write() };
    let reply = client.invoke(methods::KvSessionDestroy, &request)?;
    context.done(out, "Destroyed session", id, reply.meta.index)
}
