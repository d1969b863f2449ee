//! `holdfast operator recover`: starts a new cluster from the data folder of one stopped server. Calls no server.

use std::io::Write;
use std::path::Path;

use serde_json::{Value, json};

use crate::cli::output;
use crate::cli::progress::Progress;
use crate::cli::server::yes_no;
use crate::cli::{Context, Exit, Failure};
use crate::edge::daemon::recover;
use crate::edge::daemon::recover::{Dropped, Plan};
use crate::edge::storage::files::SERVER_ID_FILE;
use crate::edge::storage::owner::OwnerGuard;
use crate::edge::sys::service_file::as_owner;

/// Prints the recovery plan, and carries it out if `yes` is set.
///
/// # Errors
/// Fails if the folder is in use, is damaged, or is not a server's data folder.
pub(crate) fn run(context: &Context, out: &mut dyn Write, data_dir: &Path, yes: bool) -> Result<Exit, Failure> {
    // The owner controls the contents, and could make root write through a link.
    if data_dir.join(SERVER_ID_FILE).exists() {
        OwnerGuard::new(data_dir).restore();
    }
    let plan = as_owner(data_dir, || recover::plan(data_dir)).map_err(Failure::Other)?;
    let mut report = to_json(&plan);
    if !context.json {
        print(out, &plan)?;
        // Recovery cannot be undone, so the plan must be visible even if the next step fails.
        out.flush()?;
    }
    if !yes {
        return context.print(out, &report, "\nNothing was changed. Run again with --yes to recover.");
    }
    let progress = Progress::new(context, "Writing the recovered state");
    let done = as_owner(data_dir, || recover::perform(plan)).map_err(Failure::Other)?;
    progress.end();
    if context.json {
        report["done"] = json!({ "cluster_id": done.cluster_id, "index": done.index.0 });
        output::json(out, &report)?;
    } else {
        writeln!(out, "\nDone: cluster {}, index {}.", output::clean(&done.cluster_id), done.index.0)?;
        writeln!(out, "Start this server, then others with empty data directories, as holdfast-backup(7) shows.")?;
    }
    Ok(Exit::Done)
}

fn to_json(plan: &Plan) -> Value {
    let dropped = |one: &Dropped| {
        json!({
            "id": one.server_id, "replica": one.replica.0, "name": one.name, "address": one.rpc_addr, "voter": one.voter,
        })
    };
    json!({
        "server": plan.server_id, "cluster_id": plan.cluster_id, "last_index": plan.last.0,
        "last_term": plan.last_term.0, "committed": plan.committed.0, "uncertain": plan.uncertain(),
        "dropped": plan.dropped.iter().map(dropped).collect::<Vec<_>>(), "warnings": plan.warnings,
    })
}

fn print(out: &mut dyn Write, plan: &Plan) -> Result<(), Failure> {
    output::pairs(
        out,
        &[
            ("Server", output::clean(&plan.server_id)),
            ("Cluster", output::or_dash(&plan.cluster_id)),
            ("Log", format!("to index {}, term {}; committed to {}", plan.last.0, plan.last_term.0, plan.committed.0)),
        ],
    )?;
    for warning in &plan.warnings {
        writeln!(out, "Warning: {}", output::clean(warning))?;
    }
    writeln!(out, "\nThis server becomes the only member of a cluster with a new id.")?;
    if plan.uncertain() > 0 {
        writeln!(out, "Kept, but not known to be committed: {} entries.", plan.uncertain())?;
    }
    writeln!(out, "Lost: any writes after index {} that only the other servers have.", plan.last.0)?;
    if plan.dropped.is_empty() {
        writeln!(out, "No other member is removed.")?;
        return Ok(());
    }
    writeln!(out, "Removed members, which cannot rejoin with their current data:\n")?;
    output::list(out, &plan.dropped, ["ID", "Name", "Address", "Voter"], |one| {
        // A member that is missing from the server table has only its raft replica ID.
        let id =
            if one.server_id.is_empty() { format!("{:016x}", one.replica.0) } else { output::clean(&one.server_id) };
        [id, output::or_dash(&one.name), output::or_dash(&one.rpc_addr), yes_no(one.voter)]
    })?;
    Ok(())
}
