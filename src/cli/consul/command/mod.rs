//! The command `consul`, as which `holdfast` acts when it is called by that name. It has the flags, the output and the exit
//! statuses of Consul 2.0.3 for the subcommands that scripts use, and speaks only Consul's HTTP API.

mod acl;
mod agent;
mod catalog;
mod cluster;
mod flags;
mod kv;
mod local;
mod services;
mod snapshot;

use std::ffi::OsString;
use std::io::Write;

use crate::cli::{Exit, Failure, output};

use self::flags::Line;

/// The exit status for a subcommand that does not exist.
const UNKNOWN: u8 = 127;

/// A subcommand: its words, its flags as [`Line::parse`] takes them, its operands as the help shows them, and its code.
type Subcommand = (&'static str, &'static [&'static str], &'static str, fn(&Line, &mut Streams<'_>) -> Ended);

type Ended = Result<Exit, Failure>;

/// Standard output and standard error.
struct Streams<'a> {
    out: &'a mut dyn Write,
    err: &'a mut dyn Write,
}

impl Streams<'_> {
    /// Prints the last line of a subcommand that has succeeded.
    fn done(&mut self, text: impl std::fmt::Display) -> Ended {
        writeln!(self.out, "{text}")?;
        Ok(Exit::Done)
    }

    /// Like [`Streams::done`], for a table. Each row has a cell for each title.
    fn table(&mut self, titles: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Ended {
        let mut all = vec![Vec::from_iter(titles.iter().map(|title| (*title).to_owned()))];
        all.extend(rows.map(|row| Vec::from_iter(row.iter().map(|cell| output::clean(cell)))));
        let width = |column: usize| all.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths = Vec::from_iter((0..titles.len()).map(width));
        for row in &all {
            let cells = String::from_iter(row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}  ")));
            writeln!(self.out, "{}", cells.trim_end())?;
        }
        Ok(Exit::Done)
    }
}

/// Consul's other subcommands, each with what to use instead.
const EQUIVALENTS: [(&str, &str); 8] = [
    ("acl", "the routes below /v1/acl/, which holdfast-routes(7) lists"),
    ("debug", "\"holdfast status\" or \"holdfast doctor\""),
    ("keyring", "\"holdfast operator keyring\" for the keys that encrypt data; there is no gossip"),
    ("lock", "\"holdfast var lock\", or Consul's own program"),
    ("monitor", "\"holdfast monitor\""),
    ("operator", "\"holdfast operator raft\" or \"holdfast server health\""),
    ("tls", "\"holdfast tls\""),
    ("watch", "\"holdfast var watch\", or Consul's own program"),
];

fn subcommands() -> impl Iterator<Item = &'static Subcommand> {
    [
        cluster::SUBCOMMANDS,
        local::SUBCOMMANDS,
        kv::SUBCOMMANDS,
        acl::SUBCOMMANDS,
        snapshot::SUBCOMMANDS,
        catalog::SUBCOMMANDS,
        services::SUBCOMMANDS,
    ]
    .into_iter()
    .flatten()
}

/// Runs the command with the arguments that follow its name.
pub(in crate::cli) fn run(arguments: &[OsString], out: &mut dyn Write, err: &mut dyn Write) -> Exit {
    let mut streams = Streams { out, err };
    match dispatch(arguments, &mut streams).and_then(|exit| Ok(streams.out.flush().map(|()| exit)?)) {
        Ok(exit) => exit,
        Err(Failure::OutputClosed) => Exit::Failed,
        Err(failure) => {
            // If these writes fail too, the exit status still reports the failure.
            let _ = (streams.out.flush(), writeln!(streams.err, "{failure}"));
            Exit::Failed
        }
    }
}

fn dispatch(arguments: &[OsString], streams: &mut Streams<'_>) -> Ended {
    let mut words = Vec::from_iter(arguments.iter().map(|word| word.to_str().unwrap_or_default()));
    match words.first_mut() {
        Some(&mut "agent") => return local::agent(&arguments[1..]),
        Some(first @ &mut ("-v" | "-version" | "--version")) => *first = "version",
        _ => {}
    }
    let is_called = |(name, ..): &&Subcommand| words.starts_with(&Vec::from_iter(name.split(' ')));
    let Some(subcommand @ (name, flags, operands, run)) = subcommands().find(is_called) else {
        return not_found(&words, streams);
    };
    let line = Line::parse(name, flags, &arguments[name.split(' ').count()..])?;
    if line.is_on("h") || line.is_on("help") {
        return streams.done(format_args!("Usage: {}", usage(subcommand)));
    }
    // The help shows each operand as one word.
    let (most, count) =
        (if operands.ends_with("...") { usize::MAX } else { operands.split_whitespace().count() }, line.operands.len());
    if count > most {
        return Err(Failure::Usage(format!("Too many arguments (expected at most {most}, got {count})")));
    }
    run(&line, streams)
}

fn usage((name, flags, operands, _): &Subcommand) -> String {
    let flags = flags.iter().filter(|all| **all != agent::FLAGS).flat_map(|all| all.split_whitespace());
    let flags = String::from_iter(flags.map(|flag| format!(" [-{}]", flag.replace('=', "=VALUE"))));
    format!("consul {name}{flags} {operands}").trim_end().to_owned()
}

/// Lists the subcommands that begin with these words, or says what replaces the one that they name.
fn not_found(words: &[&str], streams: &mut Streams<'_>) -> Ended {
    let is_help = |word: &&str| matches!(*word, "-h" | "-help" | "--help" | "help");
    let named = Vec::from_iter(words.iter().copied().take_while(|word| !word.starts_with('-') && !is_help(word)));
    let is_below = |(name, ..): &&Subcommand| Vec::from_iter(name.split(' ')).starts_with(&named);
    let names = Vec::from_iter(
        subcommands().filter(is_below).map(|(name, _, operands, _)| format!("  consul {name} {operands}")),
    );
    if names.is_empty() {
        let instead = EQUIVALENTS.iter().find(|(name, _)| named.first() == Some(name));
        let instead = instead.map_or("one of those in \"consul -help\"", |(_, instead)| instead);
        // A later word may be a secret.
        let name = output::clean(&named[..named.len().min(2)].join(" "));
        writeln!(streams.err, "Error! This is holdfast, not Consul, and it has no \"consul {name}\". Use {instead}.")?;
        return Ok(Exit::Of(UNKNOWN));
    }
    let agent = if named.is_empty() { "  consul agent [FLAGS]\n" } else { "" };
    let text = format!(
        "This is holdfast, not Consul. It has these of Consul's commands, each of which takes -help:\n\n{agent}{}\n\n\
         For everything else, see \"holdfast --help\".",
        Vec::from_iter(names.iter().map(|line| line.trim_end())).join("\n")
    );
    if words.iter().any(is_help) {
        return streams.done(text);
    }
    writeln!(streams.err, "{text}")?;
    Ok(if named.is_empty() { Exit::Of(UNKNOWN) } else { Exit::Failed })
}
