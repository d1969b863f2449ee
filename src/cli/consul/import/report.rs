//! The report with which an import ends. It names tokens by their accessors, and has no value and no secret.

use std::fmt::Display;
use std::io::{self, Write};

use serde_json::{Map, Value, json};

use crate::cli::output;

use super::compare::{Change, Kind, Name, Plan};
use super::survey::Source;

/// Number of names that a sentence or an omission shows as text. The JSON has all.
const NAMES_SHOWN: usize = 10;
const COLUMNS: [&str; 4] = ["added", "replaced", "deleted", "unchanged"];
const UNCHANGED: usize = 3;

pub(super) struct Report {
    version: String,
    datacenter: String,
    pub(super) is_dry: bool,
    /// For each kind, the numbers of [`COLUMNS`].
    counts: [[usize; 4]; Kind::ALL.len()],
    replaced: Vec<Name>,
    deleted: Vec<Name>,
    /// Whether the text names all that is replaced or deleted.
    pub(super) lists_losses: bool,
    /// The meaning of each kind of omission, and the objects that it concerns.
    omissions: Vec<(&'static str, Vec<String>)>,
    /// The accessors of the management tokens.
    pub(super) management: Vec<String>,
    /// The settings that the move needs.
    pub(super) advice: Vec<String>,
    /// In a dry run, the reason why a real one would be refused.
    pub(super) refusal: Option<String>,
}

/// Returns the first names of a list, and the number of the others.
pub(super) fn some_of(names: &[impl Display]) -> String {
    let shown: Vec<String> = names.iter().take(NAMES_SHOWN).map(ToString::to_string).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn column_of<T>(change: &Change<T>) -> usize {
    usize::from(change.old.is_some()) + usize::from(change.new.is_none())
}

impl Report {
    pub(super) fn new(source: &Source, is_dry: bool) -> Report {
        Report {
            version: source.version.clone(),
            datacenter: source.datacenter.clone(),
            is_dry,
            counts: <_>::default(),
            replaced: Vec::new(),
            deleted: Vec::new(),
            lists_losses: is_dry,
            omissions: Vec::new(),
            management: Vec::new(),
            advice: Vec::new(),
            refusal: None,
        }
    }

    /// Records that an object is not copied, or does not work as in Consul.
    pub(super) fn omit(&mut self, meaning: &'static str, object: impl Display) {
        match self.omissions.iter_mut().find(|(known, _)| *known == meaning) {
            Some((_, objects)) => objects.push(object.to_string()),
            None => self.omissions.push((meaning, vec![object.to_string()])),
        }
    }

    pub(super) fn count<T>(&mut self, plan: &Plan<T>) {
        self.counts.iter_mut().zip(plan.unchanged).for_each(|(row, unchanged)| row[UNCHANGED] += unchanged);
        for change in &plan.changes {
            self.counts[change.name.kind as usize][column_of(change)] += 1;
            let list = if change.new.is_some() { &mut self.replaced } else { &mut self.deleted };
            list.extend(change.old.map(|_| change.name.clone()));
        }
    }

    /// Takes back a change that the servers have refused.
    pub(super) fn uncount<T>(&mut self, change: &Change<T>) {
        self.counts[change.name.kind as usize][column_of(change)] -= 1;
        if change.old.is_some() {
            [&mut self.replaced, &mut self.deleted].into_iter().for_each(|list| list.retain(|it| *it != change.name));
        }
    }

    /// Returns the objects that are deleted or replaced.
    pub(super) fn losses(&self) -> Vec<&Name> {
        self.deleted.iter().chain(&self.replaced).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let row = |(kind, row): (Kind, [usize; 4])| (kind.words().1.to_owned(), COLUMNS.into_iter().zip(row).collect());
        let counts: Map<String, Value> = Kind::ALL.into_iter().zip(self.counts).map(row).collect();
        let name = |it: &Name| json!({ "kind": it.kind.words().0, "node": it.node, "id": it.id });
        let [replaced, deleted] =
            [&self.replaced, &self.deleted].map(|names| names.iter().map(name).collect::<Value>());
        let omitted = self.omissions.iter().map(|(meaning, objects)| json!({ "meaning": meaning, "objects": objects }));
        json!({
            "consul_version": self.version, "datacenter": self.datacenter, "dry_run": self.is_dry, "counts": counts,
            "replaced": replaced, "deleted": deleted, "management_tokens": self.management, "advice": self.advice,
            "omitted": omitted.collect::<Value>(), "refusal": self.refusal,
        })
    }

    pub(super) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let (verb, version) = (if self.is_dry { "Would import" } else { "Imported" }, output::clean(&self.version));
        writeln!(out, "{verb} the datacenter {:?} from Consul {version}.\n", self.datacenter)?;
        output::list(out, &Kind::ALL, ["Kind", "Added", "Replaced", "Deleted", "Unchanged"], |kind| {
            let [added, replaced, deleted, unchanged] = self.counts[*kind as usize].map(|count| count.to_string());
            let external = if *kind >= Kind::Node { "external " } else { "" };
            [format!("{external}{}", kind.words().1), added, replaced, deleted, unchanged]
        })?;
        for (title, names) in [("Replaced", &self.replaced), ("Deleted", &self.deleted)] {
            if self.lists_losses && !names.is_empty() {
                writeln!(out, "\n{title}:")?;
                names.iter().try_for_each(|name| writeln!(out, "  {name}"))?;
            }
        }
        if !self.management.is_empty() {
            let meaning = "They may do everything in holdfast, also with its variables and its servers";
            let accessors = output::clean(&some_of(&self.management));
            writeln!(out, "\nConsul's management tokens stay management tokens. {meaning}. Accessors: {accessors}")?;
        }
        self.advice.iter().try_for_each(|advice| writeln!(out, "\n{advice}"))?;
        writeln!(out, "\nNot copied:")?;
        writeln!(
            out,
            "- The services of Consul's agents move with their machines: see \"holdfast join --from-consul\"."
        )?;
        for (meaning, objects) in &self.omissions {
            writeln!(out, "- {meaning}")?;
            objects.iter().take(NAMES_SHOWN).try_for_each(|object| writeln!(out, "    {}", output::clean(object)))?;
            if objects.len() > NAMES_SHOWN {
                writeln!(out, "    and {} more, which --json lists", objects.len() - NAMES_SHOWN)?;
            }
        }
        self.refusal.iter().try_for_each(|why| writeln!(out, "\nA real run would be refused: {why}."))
    }
}
