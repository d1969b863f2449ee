//! `holdfast node drain`, `eligibility` and `purge`.

use std::io::Write;
use std::time::Duration;

use serde_json::json;

use crate::cli::node::resolve::{Purpose, Target, resolve};
use crate::cli::{Context, Exit, Failure, output};
use crate::wire::body::node::{DrainStrategy, go_zero_time};
use crate::wire::body::node_call::{NodeDeregisterRequest, NodeUpdateDrainRequest, NodeUpdateEligibilityRequest};
use crate::wire::methods::{self};

/// Drains a node within `deadline`. Without one, cancels the drain and makes the node eligible.
pub(super) fn drain(
    context: &Context,
    out: &mut dyn Write,
    node: &str,
    deadline: Option<Duration>,
) -> Result<Exit, Failure> {
    let target = resolve(context, out, node, Purpose::Change)?;
    let drain_strategy = deadline.map(|deadline| DrainStrategy {
        deadline: i64::try_from(deadline.as_nanos()).unwrap_or(i64::MAX),
        ignore_system_jobs: false,
        force_deadline: go_zero_time(),
        started_at: go_zero_time(),
    });
    let request = NodeUpdateDrainRequest {
        node_id: target.id.clone(),
        drain_strategy,
        mark_eligible: deadline.is_none(),
        write: context.write(),
        ..NodeUpdateDrainRequest::default()
    };
    let reply = context.client().invoke(methods::NodeUpdateDrain, &request)?;
    let (what, note) = match deadline {
        Some(_) => ("Enabled the drain of", "The node is ineligible and its services get no traffic until --disable."),
        None => {
            ("Disabled the drain of", "The node is eligible, and its instances whose checks pass are healthy again.")
        }
    };
    done(context, out, what, &target, reply.meta.index, Some(note))
}

pub(super) fn eligibility(context: &Context, out: &mut dyn Write, node: &str, enable: bool) -> Result<Exit, Failure> {
    let target = resolve(context, out, node, Purpose::Change)?;
    let eligibility = if enable { "eligible" } else { "ineligible" };
    let request = NodeUpdateEligibilityRequest {
        node_id: target.id.clone(),
        eligibility: eligibility.to_owned(),
        write: context.write(),
        ..NodeUpdateEligibilityRequest::default()
    };
    let reply = context.client().invoke(methods::NodeUpdateEligibility, &request)?;
    // The servers write nothing, and report the index 0, if the node already has that eligibility.
    let what = format!("{} {eligibility}:", if reply.meta.index == 0 { "Already" } else { "Marked" });
    done(context, out, &what, &target, reply.meta.index, None)
}

pub(super) fn purge(context: &Context, out: &mut dyn Write, node: &str) -> Result<Exit, Failure> {
    let target = resolve(context, out, node, Purpose::Remove)?;
    let request = NodeDeregisterRequest { node_id: target.id.clone(), write: context.write() };
    let reply = context.client().invoke(methods::NodeDeregister, &request)?;
    let note = "The node registers again only if it has an agent that is still running.";
    done(context, out, "Removed", &target, reply.meta.index, Some(note))
}

fn done(
    context: &Context,
    out: &mut dyn Write,
    what: &str,
    Target { id, name, .. }: &Target,
    index: u64,
    note: Option<&str>,
) -> Result<Exit, Failure> {
    if context.json {
        output::json(out, &json!({ "id": id, "name": name, "index": index }))?;
        return Ok(Exit::Done);
    }
    let node = if name.is_empty() { id.clone() } else { format!("{name} ({})", output::short_id(id)) };
    let at = if index == 0 { String::new() } else { format!(", index {index}") };
    writeln!(out, "{what} node {}{at}", output::clean(&node))?;
    if let Some(note) = note {
        writeln!(out, "{note}")?;
    }
    Ok(Exit::Done)
}
