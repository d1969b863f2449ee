//! The nodes that are ready although their agent is not heard. A node is down only when its heartbeat's TTL has passed
//! too, which takes minutes after a change of leader.

use crate::state::State;
use crate::state::liveness::AgentLiveness;
use crate::state::node::{Node, NodeStatus};
use crate::state::table::Span;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::silent_nodes::{SilentNode, SilentNodes};
use crate::wire::entry::liveness::Contact;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerResult, aged, query_meta};
use crate::api::auth::access::page_access;
use crate::api::list::page;
use crate::api::memory::check_list;

/// Returns `silent` or `stopped` for a ready node whose agent is not heard.
pub(super) fn word(node: &Node, agent: &AgentLiveness) -> Option<&'static str> {
    match agent.contact {
        _ if node.status != NodeStatus::Ready => None,
        Contact::Heard => None,
        Contact::Stopped => Some("stopped"),
        Contact::Silent | Contact::MassSilent => Some("silent"),
    }
}

/// Returns the silent and the stopped nodes whose IDs are in a span, each with its agent and its [`word`].
fn silent_in<'a>(
    state: &'a State,
    span: &Span,
) -> impl Iterator<Item = (&'a Node, &'a AgentLiveness, &'static str)> + use<'a> {
    state.unheard_agents(span).filter_map(|agent| {
        let node = &**state.node(&agent.node_id)?;
        Some((node, agent, word(node, agent)?))
    })
}

/// Returns all such nodes, in the order of their IDs.
pub(crate) fn silent_nodes(state: &State) -> impl Iterator<Item = (&Node, &AgentLiveness, &'static str)> {
    silent_in(state, &Span::new("", "", false))
}

/// Holdfast.SilentNodes. Silence wakes no watcher, so this never blocks, but its index changes whenever the list does.
pub(in crate::api) fn list(request: &Call<'_, methods::SilentNodes>, state: &State, ctx: &Ctx) -> HandlerResult {
    let GenericRequest { query } = &request.arguments()?;
    let access = page_access(request, &query.auth_token, state, ctx)?;
    access.require(access.acl.node_read() || access.acl.has_consul_rules())?;
    let filter = page::filter(query, ctx)?;
    let rows = silent_in(state, &page::span(query)).filter(|(node, ..)| access.acl.reads_consul_node(&node.name));
    let rows = rows.map(|(node, agent, word)| SilentNode {
        id: node.id.to_string(),
        name: node.name.to_string(),
        silence: word.to_owned(),
        since: agent.since,
    });
    let (nodes, next) = page::page(query, rows, |row| page::passes(filter.as_ref(), || row.to_bytes()))?;
    check_list(nodes.iter().map(|row| row.id.len() + super::size::escaped_bytes(row.name.as_bytes())), state, ctx)?;
    let mut meta = aged(query_meta(ctx, state.nodes_index().max(state.liveness_index()).0), ctx.health_unrecorded_for);
    meta.next_token = next.map_or_else(String::new, |row| row.id);
    Ok(request.reply(&SilentNodes { nodes, meta }))
}
