//! `holdfast var import`: creates the namespaces and variables of an export.
//!
//! The file is read twice: first to check all of it, then to write. Every write is a check-and-set on what was just
//! read, so an import can be repeated, and never undoes a write that came in between.

use std::collections::BTreeMap;
use std::io::{BufReader, Write};
use std::path::Path;

use serde_json::Value;

use crate::api::history::tree::is_in_tree;
use crate::cli::args::ImportArgs;
use crate::cli::input::{self, Rereadable};
use crate::cli::progress::Progress;
use crate::cli::var::dropped;
use crate::cli::var::history::Space;
use crate::cli::var::history::remarks::stat;
use crate::cli::var::tree::calls::{Calls, overlapped};
use crate::cli::var::tree::format::{NamespaceRecord, Reader, Record, VariableRecord};
use crate::cli::var::tree::report::Report;
use crate::cli::var::tree::{ALL_NAMESPACES, undo, variables};
use crate::cli::{Context, Exit, Failure, namespace};
use crate::console::log_line;
use crate::state::State;
use crate::wire::body::namespace::{Namespace, NamespaceUpsertRequest};
use crate::wire::body::var::{TxnOp, Variable};
use crate::wire::methods::{self};

/// Maximum number of variables that are held in memory.
const WINDOW_VARIABLES: usize = 1024;
/// Size of their items from which no more are added, in bytes.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of commands that undo the writes to one namespace.
const UNDONE_TREES_MAX: usize = 16;

/// The result of importing one variable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Created,
    Replaced,
    Unchanged,
    /// The variable has other items, and was kept.
    Differs,
    /// The variable has other items, and a lock prevents the write.
    Locked,
}

/// The state of an import.
struct Import<'a> {
    context: &'a Context,
    args: &'a ImportArgs,
    calls: Calls<'a>,
    report: Report<'a>,
    /// The number of variables in the file.
    total: u64,
    /// The number of variables with each [`Outcome`].
    counts: [u64; 5],
    /// The point in time before the first write, if the servers keep a history.
    version: Option<u64>,
    /// For each namespace, small trees that contain all writes.
    written: BTreeMap<String, Vec<String>>,
}

/// Runs `var import`.
pub(in crate::cli::var) fn run(context: &Context, out: &mut dyn Write, args: &ImportArgs) -> Result<Exit, Failure> {
    if args.namespace.as_deref().is_some_and(|name| name.is_empty() || name == ALL_NAMESPACES) {
        return Err(Failure::Usage("--namespace names one namespace; leave it out to use the file's".to_owned()));
    }
    let mut file = Rereadable::open(&args.file)?;
    let progress = Progress::new(context, "Checking the file");
    let total = check(&mut file, args, &progress)?;
    progress.begin_variables(if args.dry_run { "Comparing" } else { "Importing" }, Some(total));
    let report = Report::new(context, out, progress);
    let (mut calls, written) = (Calls::new(context), BTreeMap::new());
    // Only a name that was typed can be misspelt. Those of the file were in use where it was exported.
    calls.checks_namespace = args.namespace.is_some();
    let mut import = Import { context, args, calls, report, total, counts: [0; 5], version: None, written };
    // This first call also reports an unreachable server before many calls overlap.
    let known = import.calls.namespaces("")?;
    let (mut window, mut bytes) = (Vec::new(), 0);
    let written = each_record(&mut file, &args.file, |record| {
        match record {
            Record::Namespace(one) => {
                if let Some(known) = known.as_ref().filter(|_| args.namespace.is_none()) {
                    import.namespace(one, known)?;
                }
            }
            Record::Variable(one) => {
                bytes += one.items.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
                window.push(VariableRecord { namespace: args.namespace.clone().unwrap_or(one.namespace), ..one });
            }
        }
        if window.len() >= WINDOW_VARIABLES || bytes >= WINDOW_BYTES {
            bytes = 0;
            import.variables(&std::mem::take(&mut window))?;
        }
        Ok(())
    });
    if let Err(failure) = written.and_then(|()| import.variables(&window)) {
        import.report.progress.suspend(|| import.ways_back().lines().skip(1).for_each(log_line));
        return Err(failure);
    }
    import.end()
}

/// Reads the file from its start and passes each record to `visit`.
fn each_record(
    file: &mut Rereadable,
    name: &Path,
    mut visit: impl FnMut(Record) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let wrong = |why: String| Failure::in_file(input::name(name), why);
    let file = file.rewound().map_err(|error| wrong(error.to_string()))?;
    let mut reader = Reader::new(BufReader::new(file)).map_err(wrong)?;
    while let Some(record) = reader.next_record().map_err(wrong)? {
        visit(record)?;
    }
    Ok(())
}

/// Checks the whole file, and returns the number of its variables.
fn check(file: &mut Rereadable, args: &ImportArgs, progress: &Progress) -> Result<u64, Failure> {
    progress.begin_variables("Checking the file", None);
    let (mut total, mut first, mut other) = (0, None::<String>, None);
    each_record(file, &args.file, |record| {
        if let Record::Variable(one) = record {
            total += 1;
            progress.add(1);
            if *first.get_or_insert_with(|| one.namespace.clone()) != one.namespace {
                other = Some(one.namespace);
            }
        }
        Ok(())
    })?;
    match (&args.namespace, first, other) {
        (Some(_), Some(first), Some(other)) => Err(Failure::Usage(format!(
            "--namespace needs an export of one namespace, but the file has variables of {first:?} and {other:?}"
        ))),
        _ => Ok(total),
    }
}

impl Import<'_> {
    /// Creates a namespace, or completes one that has no description and no metadata of its own. Others are kept.
    fn namespace(&mut self, record: NamespaceRecord, known: &[Namespace]) -> Result<(), Failure> {
        let NamespaceRecord { name, description, meta } = record;
        let stored = known.iter().find(|one| one.name == name);
        if let Some(stored) = stored {
            let stored_meta = stored.meta.clone().unwrap_or_default();
            if stored.description == description && stored_meta == meta {
                return Ok(());
            }
            let is_initial = State::new().namespace(&name).is_some_and(|new| new.description == stored.description);
            if !stored_meta.is_empty() || !(stored.description.is_empty() || is_initial) {
                self.report.line("kept", &name, "", &[]);
                return Ok(());
            }
        }
        if !self.args.dry_run {
            let meta = Some(meta).filter(|meta| !meta.is_empty());
            let one = Namespace { name: name.clone(), description, meta, ..stored.cloned().unwrap_or_default() };
            let request = NamespaceUpsertRequest { namespaces: vec![one], write: self.context.write() };
            match self.calls.invoke(methods::UpsertNamespaces, &request) {
                Ok(_) => {}
                // Only a management token writes namespaces, and variables do not depend on them.
                Err(error) if error.refusal().is_some() => {
                    let warning = format!("warning: the namespace {name:?} was not written: {}", Failure::from(error));
                    self.report.progress.suspend(|| log_line(&warning));
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.report.line(if stored.is_some() { "replace" } else { "create" }, &name, "", &[]);
        Ok(())
    }

    /// Compares variables with the stored ones, and writes those that are missing or are to be replaced.
    fn variables(&mut self, records: &[VariableRecord]) -> Result<(), Failure> {
        let (calls, force) = (&self.calls, self.args.force);
        let mut plans = overlapped(records, |record| {
            let stored = calls.read(&record.namespace, &record.path)?;
            let removed = stored.as_ref().map(|stored| dropped::between(stored, &record.items)).unwrap_or_default();
            let (outcome, index) = match stored {
                None => (Outcome::Created, 0),
                Some(var) if var.items.as_ref() == Some(&record.items) => (Outcome::Unchanged, 0),
                Some(var) if var.lock.is_some() => (Outcome::Locked, 0),
                Some(var) if force => (Outcome::Replaced, var.modify_index),
                Some(_) => (Outcome::Differs, 0),
            };
            Ok((outcome, index, removed))
        })?;
        if !self.args.dry_run {
            let is_write = |outcome| matches!(outcome, Outcome::Created | Outcome::Replaced);
            let writes: Vec<_> = records.iter().zip(&mut plans).filter(|(_, plan)| is_write(plan.0)).collect();
            let ops: Vec<TxnOp> = writes.iter().map(|(record, plan)| check_and_set(record, plan.1)).collect();
            if let Some((first, _)) = writes.first().filter(|_| self.written.is_empty()) {
                let history = stat(self.context, Space::Variables(&first.namespace), &first.path);
                self.version = history.filter(|history| history.off.is_empty()).map(|history| history.version);
                if let Some(version) = self.version {
                    let command = format!("\"holdfast var undo --recursive --version {version} TREE\"");
                    undo::announce(&mut self.report, self.total, &command);
                }
            }
            for (record, _) in &writes {
                cover(self.written.entry(record.namespace.clone()).or_default(), &record.path);
            }
            for ((record, plan), conflict) in writes.into_iter().zip(calls.apply(&ops)?) {
                match conflict {
                    // Equal items are those of an attempt whose reply was lost.
                    Some(var) if var.items.as_ref() == Some(&record.items) => {}
                    Some(var) if var.modify_index == 0 => plan.0 = Outcome::Locked,
                    Some(_) => plan.0 = Outcome::Differs,
                    None => {}
                }
            }
        }
        for (record, (outcome, _, removed)) in records.iter().zip(plans) {
            self.counts[outcome as usize] += 1;
            let state = match outcome {
                Outcome::Created if self.args.dry_run => "create",
                Outcome::Created | Outcome::Unchanged => continue,
                Outcome::Replaced => "replace",
                Outcome::Differs => "differs",
                Outcome::Locked => "locked",
            };
            self.report.line(state, &record.namespace, &record.path, &removed);
        }
        self.report.progress.add(records.len());
        Ok(())
    }

    /// Returns the lines that tell how to undo the writes, where the caller can. Each begins with a line break.
    fn ways_back(&self) -> String {
        let trees = self.written.iter().flat_map(|(namespace, trees)| trees.iter().map(move |tree| (namespace, tree)));
        let lines = trees.filter_map(|(namespace, tree)| {
            let past = undo::preview(self.context, (Space::Variables(namespace), tree), self.version?)?;
            let what = if past.incomplete.is_empty() { "" } else { ", as far as the history has had room" };
            let command = undo::command_for(Space::Variables(namespace), tree, past.version);
            let line = format!("\nTo undo this and all later writes to its tree{what}, run {command}");
            undo::is_possible(&past).then_some(line)
        });
        lines.collect()
    }

    /// Prints the summary. Fails if any variable does not have the items of the file, or would not have them.
    fn end(self) -> Result<Exit, Failure> {
        let [created, replaced, unchanged, differing, locked] = self.counts;
        let counts = [
            ("created", created),
            ("replaced", replaced),
            ("unchanged", unchanged),
            ("differing", differing),
            ("locked", locked),
        ];
        let figures = counts.map(|(name, count)| format!("{count} {name}")).join(", ");
        let start = if self.args.dry_run { "Dry run, nothing was written. Variables" } else { "Variables" };
        let place = self.args.namespace.as_ref().map_or(String::new(), |name| format!(" in namespace {name}"));
        let undo = self.ways_back();
        let counts = counts.map(|(name, count)| (name, Value::from(count)));
        let counts = [&counts[..], &[("undo_version", self.version.into())]].concat();
        self.report.end(&format!("{start}{place}: {figures}{undo}"), &counts)?;
        if let Some(name) = &self.args.namespace {
            namespace::warn_if_unknown(self.context, name);
        }
        let remedy = match (differing, locked) {
            (0, 0) => return Ok(Exit::Done),
            (0, _) => "a locked variable is never written; see \"holdfast var lock ls\"",
            _ if self.args.force => "they changed during the import; run it again",
            _ => "see --force",
        };
        let kept = if self.args.dry_run { "would keep" } else { "kept" };
        Err(Failure::Other(format!(
            "{kept} {} with other items than in the file: {remedy}",
            variables(differing + locked)
        )))
    }
}

fn check_and_set(record: &VariableRecord, modify_index: u64) -> TxnOp {
    let VariableRecord { namespace, path, items } = record.clone();
    let var = Variable { namespace, path, modify_index, items: Some(items), ..Variable::default() };
    TxnOp { op: "cas".to_owned(), var: Some(var), fence: 0 }
}

/// Adds a path to trees: one for each top-level directory, or one for all if they would be too many.
fn cover(trees: &mut Vec<String>, path: &str) {
    let is_near = |tree: &String| tree.is_empty() || tree.split('/').next() == path.split('/').next();
    match trees.iter().position(is_near) {
        None if trees.len() >= UNDONE_TREES_MAX => *trees = vec![String::new()],
        None => trees.push(path.to_owned()),
        Some(at) => {
            let tree = &mut trees[at];
            while !is_in_tree(tree, path) {
                let parent = tree.strip_suffix('/').unwrap_or(tree).rfind('/').map(|slash| slash + 1);
                // The variable at the top of a directory belongs to its tree only without the slash.
                tree.truncate(parent.unwrap_or(tree.len() - 1));
            }
        }
    }
}
