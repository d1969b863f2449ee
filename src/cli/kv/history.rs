//! `holdfast kv history`, `undo` and `get --version`, on top of the commands that variables have.

use std::collections::BTreeMap;
use std::io::Write;

use crate::cli::args::{KvHistoryArgs, KvUndoArgs};
use crate::cli::var::history::remarks::stat;
use crate::cli::var::history::undo::Undo;
use crate::cli::var::history::{Space, erase, fetch, list_deleted, no_version, show};
use crate::cli::var::tree::{Tree, undo as tree};
use crate::cli::{Context, Exit, Failure};
use crate::wire::body::kv::{KvEntry, KvOperation};
use crate::wire::body::var::history::VersionRequest;
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self};

use super::read::{names, peek};
use super::write::attempt;
use super::{is_interactive, operation};

/// Maximum number of commands that undo an import. Beyond it, one command undoes the writes to all keys.
const WAYS_BACK_MAX: usize = 8;

/// Drops a leading slash, at a terminal or if it is all that was typed, unless keys or versions begin with it.
pub(super) fn resolve(context: &Context, typed: &str) -> Result<String, Failure> {
    let Some(rest) = typed.strip_prefix('/').filter(|rest| rest.is_empty() || is_interactive(context)) else {
        return Ok(typed.to_owned());
    };
    let is_stored = !names(context, typed, "", 1)?.keys.is_empty()
        || stat(context, Space::Keys, typed).is_none_or(|history| history.earlier > 0);
    Ok((if is_stored { typed } else { rest }).to_owned())
}

/// Resolves the argument KEY, which a prefix must not leave out either: it may be a shell variable that is not set.
fn named(context: &Context, typed: &str, is_prefix: bool) -> Result<String, Failure> {
    match typed {
        "" if is_prefix => Err(Failure::Usage("the prefix is empty; for all keys, write /".to_owned())),
        "" => Err(Failure::Usage("KEY is missing: name a key".to_owned())),
        "/" if !is_prefix => Ok(typed.to_owned()),
        _ => resolve(context, typed),
    }
}

pub(super) fn run(context: &Context, out: &mut dyn Write, args: &KvHistoryArgs) -> Result<Exit, Failure> {
    if args.deleted {
        return list_deleted(context, out, Space::Keys, &Tree::of_keys(resolve(context, &args.key)?));
    }
    let key = named(context, &args.key, args.recursive)?;
    if args.recursive {
        erase::tree(context, out, Space::Keys, &Tree::of_keys(key), args.yes)
    } else if args.erase {
        erase::one(context, out, Space::Keys, &key)
    } else {
        show(context, out, Space::Keys, &key)
    }
}

/// Reads a key as a version left it.
///
/// # Errors
/// Also fails if the version is not kept, or is a deletion.
pub(super) fn read_version(context: &Context, key: &str, version: u64) -> Result<KvEntry, Failure> {
    let (client, query) = (context.client(), context.fresh_query());
    match client.invoke(methods::KvVersion, &VersionRequest { path: key.to_owned(), version, query })?.entries.pop() {
        Some(entry) => Ok(entry),
        None => Err(no_version(Space::Keys, &fetch(context, &client, (Space::Keys, key), true)?, version)),
    }
}

pub(super) fn undo(context: &Context, out: &mut dyn Write, args: &KvUndoArgs) -> Result<Exit, Failure> {
    if args.recursive {
        let point = tree::point_in_time(args.version, args.since)?;
        let keys = Tree::of_keys(named(context, &args.key, true)?);
        return tree::undo(context, out, (Space::Keys, &keys), point, args.yes);
    }
    let key = &named(context, &args.key, false)?;
    let undo = Undo::plan(context, (Space::Keys, key, &args.key), args.version, args.check_index)?;
    let index = undo.history.modify_index;
    let old = if undo.removes { None } else { Some(read_version(context, key, undo.version)?) };
    let stored = peek(context, key)?.filter(|stored| stored.modify_index == index);
    let op = match old {
        None if index == 0 => None,
        None => Some(operation(KvVerb::DeleteCas, key, Some(index))),
        Some(old) if stored.is_some_and(|stored| stored.value == old.value && stored.flags == old.flags) => None,
        Some(old) => {
            Some(KvOperation { value: old.value, flags: old.flags, ..operation(KvVerb::Cas, key, Some(index)) })
        }
    };
    let written = match op.map(|op| attempt(context, op)).transpose()? {
        Some(reply) if !reply.applied => return Err(undo.overtaken(context)),
        reply => reply.map(|reply| reply.meta.index),
    };
    undo.report((context, out), written, |_, _| {})
}

/// For each top-level folder that an import writes to, the longest prefix that its keys there share.
#[derive(Default)]
pub(super) struct WrittenPrefixes(BTreeMap<String, String>);

impl WrittenPrefixes {
    pub(super) fn add(&mut self, key: &str) {
        let folder = key.split_inclusive('/').next().unwrap_or(key);
        if let Some(prefix) = self.0.get_mut(folder) {
            let shared = prefix.bytes().zip(key.bytes()).take_while(|(a, b)| a == b).count();
            prefix.truncate(prefix.floor_char_boundary(shared));
        } else if self.0.len() <= WAYS_BACK_MAX {
            self.0.insert(folder.to_owned(), key.to_owned());
        }
    }

    /// Returns the point in time before the first write, if the servers keep a history.
    pub(super) fn version_now(&self, context: &Context) -> Option<u64> {
        let history = stat(context, Space::Keys, self.0.values().next()?)?;
        history.off.is_empty().then_some(history.version)
    }

    /// Returns the lines that tell how to go back to `version`, where the caller can. Each begins with a line break.
    pub(super) fn ways_back(&self, context: &Context, version: u64) -> String {
        let way_back = |prefix: &str| {
            let past = tree::preview(context, (Space::Keys, prefix), version)?;
            let what = if past.incomplete.is_empty() { "" } else { ", as far as the history has had room" };
            let command = tree::command_for(Space::Keys, prefix, version);
            let line = format!("\nTo undo this and all later writes under its prefix{what}, run {command}");
            tree::is_possible(&past).then_some(line)
        };
        match self.0.len() > WAYS_BACK_MAX {
            true => way_back("").unwrap_or_default(),
            false => self.0.values().filter_map(|prefix| way_back(prefix)).collect(),
        }
    }
}
