//! `holdfast consul import`: makes holdfast's keys, Consul tokens, prepared queries and external nodes equal to a
//! running Consul's.
//!
//! A run reads both clusters and compares them (`compare.rs`) before it writes anything. The record in the cluster
//! (`record.rs`) tells whether holdfast has only what earlier runs have put there.

mod acl;
mod acl_order;
mod acl_source;
mod auth_source;
mod compare;
mod keys;
mod nodes;
mod queries;
mod record;
mod report;
mod survey;

use std::io::Write;

use crate::cli::progress::Progress;
use crate::cli::{Context, Exit, Failure, output};
use crate::client::{self, Client};
use crate::console::log_line;
use crate::wire::class::{split_status, without_hops};

use self::record::{Found, Journal, Part};
use self::report::{Report, some_of};
use self::survey::{Source, Target};
use super::http::{self, Consul};
use super::{Fields, environment, items, text};

/// Maximum number of passes. Each copies as many values as [`keys`] keeps in memory.
const PASSES_MAX: usize = 256;

/// The two clusters, and the line of progress.
struct Run<'a> {
    context: &'a Context,
    client: Client,
    consul: Consul,
    progress: Progress,
}

/// Runs the import, and prints its report.
pub(super) fn run(context: &Context, out: &mut dyn Write, is_dry: bool, force: bool) -> Result<Exit, Failure> {
    let consul = environment::consul(crate::cli::environment).map_err(Failure::Usage)?;
    let run = Run { context, client: context.client(), consul, progress: Progress::new(context, "Connecting") };
    let (source, target) = (Source::read(&run.consul)?, Target::read(&run)?);
    let mut report = Report::new(&source, is_dry);
    survey::advise(&source, &target, &mut report);
    survey::find_omissions(&run.consul, &source, &mut report)?;
    let mut is_complete = pass(&run, (&source, &target), force, &mut report)?;
    // The first pass has reported all differences.
    for _ in 1..PASSES_MAX {
        is_complete = is_complete || pass(&run, (&source, &target), false, &mut Report::new(&source, false))?;
    }
    if !is_complete {
        return Err(Failure::Other("some keys are not copied yet: run the import again".to_owned()));
    }
    drop(run);
    if context.json {
        output::json(out, &report.to_json())?;
    } else {
        report.write(out)?;
    }
    Ok(if report.refusal.is_some() { Exit::Failed } else { Exit::Done })
}

/// Compares the clusters and copies the differences. Returns `false` if some values have not fitted into memory.
fn pass(
    run: &Run<'_>,
    (source, target): (&Source, &Target),
    force: bool,
    report: &mut Report,
) -> Result<bool, Failure> {
    let mut journal = Journal::read(run)?;
    let (table, acl) = acl::plan(run, source, target, report)?;
    let nodes = nodes::plan(run, report)?;
    let queries = queries::plan(run, report)?;
    // The keys change most often, so they are read last.
    let (keys, has_no_keys) = keys::plan(run, target, report)?;
    report.count(&acl);
    report.count(&nodes);
    report.count(&queries);
    report.count(&keys);
    let is_foreign = table.has_foreign_token(&acl, journal.acl_index());
    let found = [
        Found { is_foreign, is_absent: !source.has_acls, ..Found::of(&acl) },
        Found { is_absent: has_no_keys, ..Found::of(&keys) },
        Found::of(&nodes),
        Found::of(&queries),
    ];
    // One option overrides all reasons, so a refusal names them all.
    let reasons = journal.begin(source, found).into_iter().chain(report.objection.map(str::to_owned));
    if let Some(why) = reasons.reduce(|one, other| format!("{one}; {other}")) {
        let lost = report.losses();
        let effect = match lost.len() {
            0 => "adds what Consul has and holdfast lacks".to_owned(),
            _ => format!("replaces or deletes {}", some_of(&lost)),
        };
        report.lists_losses = true;
        if !force {
            let refusal = format!("{why}. With --force, the import {effect}");
            if !report.is_dry {
                return Err(Failure::Other(format!("nothing was changed: {refusal}; --dry-run shows more")));
            }
            report.refusal = Some(refusal);
        } else if !report.is_dry {
            // A run that is interrupted prints no report.
            run.progress.suspend(|| log_line(&format!("warning: {why}; the import {effect}")));
        }
    }
    if report.is_dry {
        return Ok(true);
    }
    journal.save()?;
    let copied = acl::copy(run, table, acl, &mut journal, report).and_then(|()| {
        let is_complete = keys::copy(run, keys, &mut journal)?;
        nodes::copy(run, nodes, &mut journal, report)?;
        queries::copy(run, queries, &mut journal, report).map(|()| is_complete)
    });
    copied.inspect_err(|_| run.progress.suspend(|| log_line("the import is incomplete; running it again is safe")))
}

/// Returns the servers' reason if they refuse an object as invalid or too large. Any other error ends the run.
fn rejection(error: client::Error) -> Result<String, Failure> {
    match error.refusal().and_then(|text| split_status(without_hops(text))) {
        Some((400 | 413, why)) => Ok(why.to_owned()),
        _ => Err(error.into()),
    }
}

/// Returns the failure of a run that has met another writer.
fn changed_meanwhile(part: Part) -> Failure {
    Failure::Other(format!(
        "somebody else has changed holdfast's {} during the import, which has stopped",
        part.words()
    ))
}
