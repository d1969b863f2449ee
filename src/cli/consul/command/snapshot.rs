//! The subcommands of `consul snapshot`, which carry holdfast's own archive.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::cli::consul::text;
use crate::cli::input::{self, Rereadable};
use crate::cli::operator::snapshot::{NO_BACKUP, missing_keys, summarized, way_back};
use crate::cli::private_file::PrivateFile;
use crate::cli::{Exit, Failure, output};
use crate::state::snapshot::summary::first_pass;
use crate::wire::archive;
use crate::wire::body::operator::SnapshotBeforeRestore;

use super::agent::{Agent, FLAGS, decoded, during, refused};
use super::flags::Line;
use super::{Ended, Streams, Subcommand};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    ("snapshot save", &[FLAGS, "append-filename="], "FILE", save),
    ("snapshot restore", &[FLAGS, "all force no-backup"], "FILE", restore),
    ("snapshot inspect", &["format="], "FILE", inspect),
];

const SAVING: &str = "Error saving snapshot";
const RESTORING: &str = "Error restoring snapshot";

fn file_of(line: &Line) -> Result<&Path, Failure> {
    line.operands.first().map(Path::new).ok_or_else(|| Failure::Usage("Missing FILE argument".to_owned()))
}

/// Returns the file to save to, with the parts that `-append-filename` names before its extension.
fn appended(line: &Line, agent: &Agent) -> Result<PathBuf, Failure> {
    let file = file_of(line)?;
    if file.as_os_str() == "-" {
        return Ok(PathBuf::from("/dev/stdout"));
    }
    let Some(parts) = line.non_empty("append-filename") else { return Ok(file.to_owned()) };
    let (own, mut name) = (agent.get(SAVING, "agent/self")?, file.file_stem().unwrap_or_default().to_owned());
    for (part, field) in [("version", "Version"), ("dc", "Datacenter")] {
        if parts.split(',').any(|it| it == part) {
            name.push(format!("-{}", text(&own["Config"], field).replace('/', "_")));
        }
    }
    Ok(file.with_file_name(name).with_added_extension(file.extension().unwrap_or_default()))
}

/// Writes the bytes that are read from a download to a file. Keeps the first failure of either.
struct Saving<'a> {
    from: &'a mut dyn Read,
    to: &'a mut PrivateFile,
    failure: Option<Failure>,
}

impl Read for Saving<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into).map_err(|error| Failure::Lost(error.to_string()));
        read.and_then(|count| self.to.write_all(&into[..count]).map(|()| count)).map_err(|failure| {
            self.failure.get_or_insert(failure);
            io::Error::other("stopped")
        })
    }
}

fn save(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let agent = Agent::of(line)?;
    // The file gets its final name only after it was verified.
    let mut to = PrivateFile::create(&appended(line, &agent)?).map_err(|failure| during(SAVING, &failure))?;
    let verified = agent.0.download("snapshot", |from| {
        let mut saving = Saving { from, to: &mut to, failure: None };
        match first_pass(&mut saving, |_| ()) {
            Ok(((meta, held, _), _)) => Ok((meta, held)),
            Err(why) => Err(saving.failure.unwrap_or(Failure::Other(why))),
        }
    });
    let (meta, held) = verified.map_err(|failure| during(SAVING, &failure))?.map_err(|it| refused(SAVING, &it))?;
    let is_streamed = to.is_standard_output();
    to.keep().map_err(|failure| during(SAVING, &failure))?;
    if !missing_keys(&meta, &held).is_empty() {
        writeln!(streams.err, "Warning: {}", archive::LACKS_KEYS)?;
    }
    if is_streamed {
        return Ok(Exit::Done);
    }
    streams.done(format_args!("Saved and verified snapshot to index {}", meta.index))
}

fn restore(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (file, agent) = (file_of(line)?, Agent::of(line)?);
    let wrong = |why: &dyn std::fmt::Display| during(RESTORING, &Failure::in_file(input::name(file), why));
    let mut source = Rereadable::open(file).map_err(|failure| during(RESTORING, &failure))?;
    let (_, bytes) = archive::scan(&mut source, |_| ()).map_err(|error| wrong(&error))?;
    let options = ["all", "force", "no-backup"].map(|flag| format!("{}={}", flag.replace('-', "_"), line.is_on(flag)));
    let source = source.rewound().map_err(|error| wrong(&error))?;
    let answer = agent.0.upload(&format!("snapshot?{}", options.join("&")), source, bytes);
    let answer = answer.map_err(|failure| during(RESTORING, &failure))?.map_err(|it| refused(RESTORING, &it))?;
    let answer = decoded(RESTORING, &answer)?;
    for note in notes(&answer, !line.is_on("no-backup")) {
        writeln!(streams.err, "{note}")?;
    }
    streams.done("Restored snapshot")
}

/// Returns the warnings in the answer to a restore, and the way back.
fn notes(answer: &Value, wants_backup: bool) -> Vec<String> {
    let warnings = answer["Warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut notes = Vec::from_iter(warnings.map(|warning| format!("Warning: {}", output::clean(warning))));
    if let backup @ Value::Object(_) = &answer["Backup"] {
        let [server, file] = ["Server", "File"].map(|field| text(backup, field).to_owned());
        notes.push(way_back(&SnapshotBeforeRestore { server, file, needs_all: backup["NeedsAll"] == true }).1);
    } else if wants_backup {
        notes.push(format!("Warning: {NO_BACKUP}"));
    }
    notes
}

fn inspect(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let is_json = line.wants_json()?;
    let (meta, held, _) = summarized(file_of(line)?).map_err(|failure| during("Error reading snapshot", &failure))?;
    let numbers = [("Size", meta.size), ("Index", meta.index), ("Term", meta.term), ("Version", meta.version)];
    if is_json {
        let stats = Vec::from_iter(held.counts().iter().map(|(name, count)| json!({ "Name": name, "Count": count })));
        let mut value = json!({ "Meta": { "ID": meta.id }, "Stats": stats, "TotalSize": held.bytes });
        numbers.into_iter().for_each(|(name, number)| value["Meta"][name] = number.into());
        return streams.done(format_args!("{value:#}"));
    }
    writeln!(streams.out, " {:<13}{}", "ID", output::clean(&meta.id))?;
    for (name, number) in numbers {
        writeln!(streams.out, " {name:<13}{number}")?;
    }
    writeln!(streams.out, "\n {:<23}Count\n {:<23}----", "Type", "----")?;
    for (name, count) in held.counts() {
        writeln!(streams.out, " {name:<23}{count}")?;
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_warns_if_the_leader_has_saved_nothing_unasked() {
        let answer = json!({ "Warnings": [], "Backup": null });
        assert!(notes(&answer, true).concat().contains("has not saved the state"));
        assert_eq!(notes(&answer, false), [""; 0]);
    }
}
