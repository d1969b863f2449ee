//! `holdfast consul check`: says what a move would make of a directory of Consul's files, and of the machine's instances.
//! Prints no value of a setting, since it may be secret.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::rehearsal::Outlook;
use crate::base::secret;
use crate::cli::{Context, Exit, Failure, output};
use crate::config::node::consul::{ConsulFiles, Fate, Note, Place};
use crate::edge::consul::settings::{ConsulSettings, Finding, Mode, Verdict};
use crate::edge::daemon::host_name;
use crate::edge::node::services_dir;
use crate::edge::tls::load;

/// The verdict of a join, and that of a container if the two differ about a loss.
struct Item {
    join: Finding,
    container: Option<Finding>,
}

impl Item {
    fn is_lost_only_in_container(&self) -> bool {
        self.container.is_some() && !self.join.verdict.is_loss()
    }

    fn detail(&self) -> String {
        let Finding { verdict, detail, .. } = &self.join;
        let start = if *verdict == Verdict::Protection { "a protection, without which join refuses: " } else { "" };
        let end = self.container.as_ref().map(|it| format!("; in a container {}: {}", it.verdict.word(), it.detail));
        format!("{start}{detail}{}", end.unwrap_or_default())
    }

    fn to_json(&self) -> Value {
        let Finding { place: Place { file, line, subject }, verdict, detail } = &self.join;
        let container = self.container.as_ref().map(|it| json!({ "verdict": it.verdict.word(), "detail": it.detail }));
        json!({
            "file": file, "line": line, "subject": subject, "verdict": verdict.word(), "detail": detail,
            "protection": *verdict == Verdict::Protection, "container": container,
        })
    }
}

fn of_definition(Note { place, fate }: Note) -> Finding {
    let (verdict, detail) = match fate {
        Fate::Served => (Verdict::Served, String::new()),
        Fate::Command => {
            (Verdict::Served, "needs node.allow_commands, which join takes from enable_local_script_checks".to_owned())
        }
        Fate::Lost(why) => (Verdict::Lost, why),
        Fate::Fault(why) => (Verdict::Refused, why),
    };
    Finding { place, verdict, detail }
}

/// Returns a finding for each file that Consul reads, and that the agent takes for a temporary one.
fn hidden_files(dir: &Path) -> impl Iterator<Item = Finding> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| services_dir::is_consuls(path) && services_dir::is_hidden(path) && path.is_file()).map(|path| {
        let place = Place::whole(path.file_name().unwrap_or_default().to_string_lossy().into_owned());
        let detail = "a name that begins with ., # or ~ is not read; rename the file".to_owned();
        Finding { place, verdict: Verdict::Lost, detail }
    })
}

/// Returns the verdicts on the settings. The files of the HTTPS port are tried as the agent would load them.
fn settings(join: &ConsulSettings, container: &ConsulSettings) -> Vec<Item> {
    let faults = load::of_consul(&join.tls).err().unwrap_or_default();
    let faults =
        Some(faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")).filter(|it| !it.is_empty());
    // A file that cannot be read has its note among the definitions.
    let all = join.findings.iter().filter(|finding| finding.place.line.is_some());
    let item = |finding: &Finding| {
        let join = finding.clone();
        if let Some(why) = faults.as_ref().filter(|_| join.place.subject == "ports.https") {
            return Item { join: Finding { verdict: Verdict::Refused, detail: why.clone(), ..join }, container: None };
        }
        let mut others = container.findings.iter().filter(|other| other.place == join.place);
        let other = others.clone().find(|it| it.verdict.is_loss()).or(others.next());
        let container = other.filter(|other| other.verdict.is_loss() != join.verdict.is_loss()).cloned();
        Item { join, container }
    };
    all.map(item).collect()
}

/// Returns the verdicts on the definitions, and on the files that cannot be read.
fn of_files(files: &ConsulFiles, consul: &ConsulSettings) -> Vec<Finding> {
    let mut all: Vec<Finding> = files.notes.iter().cloned().map(of_definition).collect();
    // The definitions of a file may be usable although its settings are not.
    let unread =
        consul.losses().filter(|loss| all.iter().all(|it| it.place != loss.place) && loss.place.line.is_none());
    all.extend(unread.cloned().collect::<Vec<_>>());
    all
}

/// Returns the verdicts of a join on these files, whatever their names.
pub(super) fn findings(paths: &[PathBuf]) -> Vec<Finding> {
    let consul = ConsulSettings::read_all(Mode::Join, paths);
    let name = consul.name.clone().unwrap_or_else(host_name);
    let read = paths.iter().map(|path| services_dir::read_consul_file(path, &name)).collect();
    let mut all = of_files(&ConsulFiles::default().updated(read, (&[], &[])), &consul);
    all.extend(consul.findings.into_iter().filter(|finding| finding.place.line.is_some()));
    all
}

/// Prints the verdict on each definition and setting, and the instances that the move would affect.
///
/// # Errors
/// The directory cannot be listed, or has none of Consul's files.
pub(super) fn run(context: &Context, out: &mut dyn Write, dir: &Path) -> Result<Exit, Failure> {
    let wrong = |why: &dyn std::fmt::Display| Failure::Usage(format!("{}: {why}", secret::path(dir)));
    let paths = services_dir::list(dir).map_err(|error| wrong(&error))?;
    let [consul, in_container] = [Mode::Join, Mode::Agent].map(|mode| ConsulSettings::read(mode, &paths));
    let name = consul.name.clone().unwrap_or_else(host_name);
    let read = services_dir::read_consul_files(&paths, &name);
    if read.is_empty() {
        return Err(wrong(&"the directory has no .json or .hcl file"));
    }
    let files = ConsulFiles::default().updated(read, (&[], &[]));
    let mut items = settings(&consul, &in_container);
    let of_files = of_files(&files, &consul).into_iter().chain(hidden_files(dir));
    items.extend(of_files.map(|join| Item { join, container: None }));
    items.sort_by_key(|Item { join: Finding { place, .. }, .. }| (place.file.clone(), place.line));
    let outlook = Outlook::of(&consul, &name, &files);
    let lost = items.iter().filter(|item| item.join.verdict.is_loss()).count()
        + outlook.instances.iter().filter(|(_, effect, _)| effect.is_loss()).count()
        + usize::from(outlook.lost_token.is_some());
    let in_container = items.iter().filter(|item| item.is_lost_only_in_container()).count();
    if context.json {
        let instances =
            outlook.instances.iter().map(|(id, it, why)| json!({ "id": id, "effect": it.word(), "reason": why }));
        let report = json!({
            "lost": lost, "lost_only_in_container": in_container, "items": items.iter().map(Item::to_json).collect::<Value>(),
            "instances": instances.collect::<Value>(), "default_token": outlook.lost_token, "unchecked": outlook.unchecked,
        });
        output::json(out, &report)?;
    } else {
        write(out, &items, &outlook)?;
        match (lost, in_container) {
            (0, 0) => writeln!(out, "\nNothing is lost.")?,
            (0, _) => writeln!(out, "\nA join keeps everything. Lost in a container: {in_container}.")?,
            (_, 0) => writeln!(out, "\nLost: {lost}.")?,
            _ => writeln!(out, "\nLost: {lost}, and {in_container} more in a container.")?,
        }
    }
    Ok(if lost == 0 { Exit::Done } else { Exit::Failed })
}

fn write(out: &mut dyn Write, items: &[Item], outlook: &Outlook) -> std::io::Result<()> {
    output::list(out, items, ["Place", "Subject", "Verdict", "Detail"], |item| {
        let Finding { place, verdict, .. } = &item.join;
        [place.position().as_str(), &place.subject, verdict.word(), &item.detail()].map(output::clean)
    })?;
    if !outlook.instances.is_empty() {
        writeln!(out)?;
        output::list(out, &outlook.instances, ["Instance", "Effect", "Reason"], |(id, effect, why)| {
            [if id.is_empty() { "(the node)" } else { id }, effect.word(), why].map(output::clean)
        })?;
    }
    outlook.lost_token.iter().try_for_each(|why| writeln!(out, "\n{}.", output::clean(why)))?;
    if !outlook.unchecked.is_empty() {
        writeln!(out, "\nNot checked:")?;
    }
    outlook.unchecked.iter().try_for_each(|what| writeln!(out, "- {}", output::clean(what)))
}
