//! `holdfast node`: lists, shows, drains and removes nodes.

mod change;
mod host;
pub(super) mod resolve;
mod status;

use std::io::Write;

use serde_json::{Value, json};

use crate::cli::args::NodeCommand;
use crate::cli::diagnosis::warn_if_outdated;
use crate::cli::server::yes_no;
use crate::cli::{Context, Exit, Failure, output};
use crate::wire::body::node_call::NodeListItem;

/// Runs a `node` subcommand.
///
/// # Errors
/// Fails if a call fails, or if not exactly one node matches.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &NodeCommand) -> Result<Exit, Failure> {
    match command {
        NodeCommand::List { prefix } => {
            print_list(context, out, &resolve::with_prefix(context, &context.query(), prefix)?)
                .inspect(|_| warn_if_outdated(context))
        }
        NodeCommand::Status { id } => status::run(context, out, id).inspect(|_| warn_if_outdated(context)),
        NodeCommand::Drain { disable, deadline, node, .. } => {
            change::drain(context, out, node, (!disable).then_some(*deadline))
        }
        NodeCommand::Eligibility { enable, node, .. } => change::eligibility(context, out, node, *enable),
        NodeCommand::Purge { node } => change::purge(context, out, node),
    }
}

fn print_list(context: &Context, out: &mut dyn Write, nodes: &[NodeListItem]) -> Result<Exit, Failure> {
    let head = ["ID", "Name", "Address", "Datacenter", "Pool", "Class", "Version", "Drain", "Eligibility", "Status"];
    // Use short IDs if they are unique. The list is sorted, so duplicates are adjacent.
    let apart = nodes.windows(2).all(|pair| match pair {
        [one, next] => output::short_id(&one.id) != output::short_id(&next.id),
        _ => true,
    });
    context.print_list(out, nodes, stub_json, head, |node| {
        [
            if apart { output::short_id(&node.id) } else { output::clean(&node.id) },
            output::or_dash(&node.name),
            output::or_dash(&node.address),
            output::or_dash(&node.datacenter),
            output::or_dash(&node.node_pool),
            output::or_dash(&node.node_class),
            output::or_dash(&node.version),
            drain_text(node.drain, node),
            output::or_dash(&node.scheduling_eligibility),
            output::or_dash(node.shown_status()),
        ]
    })
}

/// Returns the text of the column Drain. A drain ends at once without allocations, and leaves the node ineligible.
fn drain_text(is_draining: bool, node: &NodeListItem) -> String {
    match &node.last_drain {
        Some(last) if !is_draining && is_drained(node) => output::clean(&last.status),
        _ => yes_no(is_draining),
    }
}

/// Whether a past drain is still in effect. Nomad's servers do not say, so there the last drain counts.
fn is_drained(node: &NodeListItem) -> bool {
    let is_complete = node.last_drain.as_ref().is_some_and(|last| last.status == "complete");
    node.scheduling_eligibility == "ineligible" && node.is_drained.unwrap_or(is_complete)
}

fn stub_json(node: &NodeListItem) -> Value {
    json!({
        "id": node.id, "name": node.name, "address": node.address, "datacenter": node.datacenter,
        "node_pool": node.node_pool, "node_class": node.node_class, "version": node.version, "drain": node.drain,
        "eligibility": node.scheduling_eligibility, "status": node.status,
        "status_description": node.status_description, "create_index": node.create_index,
        "modify_index": node.modify_index, "silence": node.silence,
    })
}
