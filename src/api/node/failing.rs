//! The nodes that are ready although one of their own checks does not pass.

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerResult, query_meta};
use crate::api::auth::access::page_access;
use crate::api::list::page;
use crate::api::memory::check_list;
use crate::base::service::CheckStatus;
use crate::state::State;
use crate::state::node::{Node, NodeStatus};
use crate::wire::body::query::GenericRequest;
use crate::wire::body::service::MAINTENANCE;
use crate::wire::body::service::health::{FailingNodeCheck, FailingNodeChecksResponse};
use crate::wire::methods::FailingNodeChecks;
use crate::wire::msgpack::Msg;

use super::size::escaped_bytes;

/// Returns the first of a ready node's worst checks, unless all pass. A maintenance hides no other check.
fn worst_check(node: &Node, state: &State) -> Option<FailingNodeCheck> {
    let report = state.node_report(&node.id).filter(|_| node.status == NodeStatus::Ready)?;
    let failing = report.checks.iter().filter(|record| record.status > Some(CheckStatus::Passing));
    let worst = failing.min_by_key(|record| (record.is_maintenance(), !record.is_critical()))?;
    Some(FailingNodeCheck {
        id: node.id.to_string(),
        name: node.name.to_string(),
        check: if worst.name.is_empty() { worst.id } else { worst.name }.to_owned(),
        status: if worst.is_maintenance() { MAINTENANCE } else { worst.status?.as_str() }.to_owned(),
    })
}

/// Holdfast.FailingNodeChecks. This never blocks, but its index changes whenever the list does.
pub(in crate::api) fn list(request: &Call<'_, FailingNodeChecks>, state: &State, ctx: &Ctx) -> HandlerResult {
    let GenericRequest { query } = &request.arguments()?;
    let access = page_access(request, &query.auth_token, state, ctx)?;
    access.require(access.acl.node_read() || access.acl.has_consul_rules())?;
    let filter = page::filter(query, ctx)?;
    let nodes = state.nodes_with_troubled_checks(&page::span(query));
    let rows =
        nodes.filter(|node| access.acl.reads_consul_node(&node.name)).filter_map(|node| worst_check(node, state));
    let (nodes, next) = page::page(query, rows, |row| page::passes(filter.as_ref(), || row.to_bytes()))?;
    let bytes = |row: &FailingNodeCheck| {
        row.id.len() + escaped_bytes(row.name.as_bytes()) + escaped_bytes(row.check.as_bytes())
    };
    check_list(nodes.iter().map(bytes), state, ctx)?;
    let mut meta = query_meta(ctx, state.nodes_index().max(state.trouble_index()).0);
    meta.next_token = next.map_or_else(String::new, |row| row.id);
    Ok(request.reply(&FailingNodeChecksResponse { nodes, meta }))
}
