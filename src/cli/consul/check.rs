//! `holdfast consul check`: says what a node agent would make of a directory of Consul's files. Prints no value of a
//! setting, since it may be secret.

use std::fs;
use std::io::Write;
use std::path::Path;

use serde_json::{Value, json};

use crate::base::secret;
use crate::cli::{Context, Exit, Failure, output};
use crate::config::node::consul::{ConsulFiles, Fate, Note};
use crate::edge::consul::values::{ConsulSettings, Loss};
use crate::edge::consul::verdicts::{self, Verdict};
use crate::edge::daemon::host_name;
use crate::edge::node::services_dir;

fn judge(note: &Note) -> (Verdict, &str) {
    match &note.fate {
        Fate::Served => (Verdict::Served, ""),
        Fate::Command => {
            (Verdict::Served, "needs node.allow_commands, which join takes from enable_local_script_checks")
        }
        Fate::Lost(why) | Fate::Fault(why) => (Verdict::Lost, why.as_str()),
        Fate::Setting { is_off } => match verdicts::judge(&note.subject) {
            (Verdict::Lost, _) if *is_off => (Verdict::Unneeded, "the value turns nothing on"),
            judged => judged,
        },
    }
}

/// Returns a note for each file that Consul reads, and that the agent takes for a temporary one.
fn hidden_files(dir: &Path) -> impl Iterator<Item = Note> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| services_dir::is_consuls(path) && services_dir::is_hidden(path) && path.is_file()).map(|path| {
        let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let fate = Fate::Lost("a name that begins with ., # or ~ is not read; rename the file".to_owned());
        Note { file, line: None, subject: "the file".to_owned(), fate }
    })
}

/// Prints the verdict on each definition and setting.
///
/// # Errors
/// The directory cannot be listed, or has none of Consul's files.
pub(super) fn run(context: &Context, out: &mut dyn Write, dir: &Path) -> Result<Exit, Failure> {
    let wrong = |why: &dyn std::fmt::Display| Failure::Usage(format!("{}: {why}", secret::path(dir)));
    let paths = services_dir::list(dir).map_err(|error| wrong(&error))?;
    let ConsulSettings { name, losses, disables_mesh, .. } = ConsulSettings::read(&paths);
    let read = services_dir::read_consul_files(&paths, &name.unwrap_or_else(host_name));
    if read.is_empty() {
        return Err(wrong(&"the directory has no .json or .hcl file"));
    }
    let mut notes = ConsulFiles::default().updated(read, (&[], &[])).notes;
    // A file that cannot be read has its note already.
    for Loss { note, .. } in losses.into_iter().filter(|loss| loss.note.line.is_some()) {
        notes.retain(|old| (&old.file, old.line, &old.subject) != (&note.file, note.line, &note.subject));
        notes.push(note);
    }
    for note in notes.iter_mut().filter(|note| disables_mesh && note.subject.eq_ignore_ascii_case("connect")) {
        note.subject.push_str(".enabled");
    }
    notes.extend(hidden_files(dir));
    notes.sort_by(|one, other| (&one.file, one.line).cmp(&(&other.file, other.line)));
    let lost = notes.iter().filter(|note| judge(note).0 == Verdict::Lost).count();
    if context.json {
        let item = |note: &Note| {
            let (Note { file, line, subject, .. }, (verdict, detail)) = (note, judge(note));
            json!({ "file": file, "line": line, "subject": subject, "verdict": verdict.word(), "detail": detail })
        };
        output::json(out, &json!({ "lost": lost, "items": notes.iter().map(item).collect::<Vec<Value>>() }))?;
    } else {
        output::list(out, &notes, ["Place", "Subject", "Verdict", "Detail"], |note| {
            let (verdict, detail) = judge(note);
            [note.place().as_str(), note.subject.as_str(), verdict.word(), detail].map(output::clean)
        })?;
        match lost {
            0 => writeln!(out, "\nNothing is lost.")?,
            _ => writeln!(out, "\nLost: {lost} of {}.", notes.len())?,
        }
    }
    Ok(if lost == 0 { Exit::Done } else { Exit::Failed })
}
