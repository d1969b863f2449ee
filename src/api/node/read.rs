//! Handlers that read and list nodes.
//!
//! Source: Nomad `nomad/node_endpoint.go`, `nomad/state/paginator`.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::auth::caller_acl::CallerAcl;
use crate::base::id::Index;
use crate::base::uuid::UUID_BYTES;
use crate::state::State;
use crate::state::node::Node;
use crate::state::watch::WatchKey;
use crate::wire::body::node_call::{
    NodeHeardResponse, NodeItemFields, NodeListFields, NodeListItem, NodeListRequest, NodeListResponse,
    SingleNodeResponse,
};
use crate::wire::body::node_pool::NodePoolNodesRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::class::{ErrorKind, with_status};
use crate::wire::entry::liveness::Contact;
use crate::wire::methods::{NodeGetNode, NodeHeard, NodeList, NodePoolListNodes};
use crate::wire::msgpack::{Decoder, Raw, owned, shared};

use crate::api::answer::{
    Call, HandlerError, HandlerResult, aged, blocking_on_part, body, malformed, nanos, query_meta,
};
use crate::api::auth::access::{access, page_access};
use crate::api::list::filter::Filter;
use crate::api::list::page;
use crate::api::memory::{SMALL_LIST_BYTES, check_list};
use crate::api::{Ctx, Request};

/// Whether the caller may read nodes, or may read this one in Consul's catalog.
pub(in crate::api) fn may_see(node_id: &str, acl: &CallerAcl, state: &State) -> bool {
    acl.node_read() || state.node(node_id).is_some_and(|node| acl.reads_consul_node(&node.name))
}

type Seen<'a> = Cow<'a, Arc<Node>>;

/// Returns a node as far as the caller may read it. Consul's policies allow only what the catalog has.
fn seen<'a>(node: &'a Arc<Node>, acl: &CallerAcl) -> Option<Seen<'a>> {
    if acl.node_read() {
        return Some(Cow::Borrowed(node));
    }
    acl.reads_consul_node(&node.name).then(|| Cow::Owned(Arc::new(node.as_in_catalog())))
}

/// Node.GetNode. A blocking query on a missing node wakes when the node registers.
pub(in crate::api) fn get_node(request: &Call<'_, NodeGetNode>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = page_access(request, &args.query.auth_token, state, ctx)?;
    let node = state.node(&args.node_id);
    // A node may read the nodes of its own pool.
    let own_pool = || access.node(state).zip(node).is_some_and(|(caller, node)| caller.node_pool == node.node_pool);
    access.require(may_see(&args.node_id, &access.acl, state) || own_pool())?;
    if args.node_id.is_empty() {
        return Err("missing node ID".into());
    }
    if node.is_none() && args.node_id.len() != UUID_BYTES {
        return Err(malformed("node lookup failed: index error: UUID must be 36 characters"));
    }
    let index = node.map_or(state.nodes_index(), |node| Index(node.modify_index));
    let keys = || vec![WatchKey::node(&args.node_id)];
    let has_changed = |seen| state.nodes_changed(&args.node_id, seen);
    blocking_on_part(request, ctx, &args.query, (index, has_changed), keys, |meta| {
        let meta = aged(meta, ctx.health_unrecorded_for);
        let node = node.map(|node| seen(node, &access.acl).unwrap_or(Cow::Borrowed(node)));
        let node = node.map_or_else(Raw::default, |node| Raw(shared(|e| node.encode_shown(drained(&node, state), e))));
        Ok(request.reply(&SingleNodeResponse { node, meta }))
    })
}

/// Holdfast.NodeHeard: the time of a node's last heartbeat, known to the leader. It changes often, so this never
/// blocks.
pub(in crate::api) fn last_heartbeat(request: &Call<'_, NodeHeard>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.node_read())?;
    if state.node(&args.node_id).is_none() {
        return Err(HandlerError::new(ErrorKind::NodeNotFound, with_status(404, "node not found")));
    }
    let at = ctx.node_heard.map_or(0, |ago| ctx.wall.unix_nanos() - nanos(ago));
    Ok(request.reply(&NodeHeardResponse { last_heartbeat: at, meta: query_meta(ctx, state.nodes_index().0) }))
}

pub(in crate::api) fn list(request: &Call<'_, NodeList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let NodeListRequest { list, query } = request.arguments()?;
    list_some(request, state, ctx, &query, list, None)
}

pub(in crate::api) fn list_of_pool(request: &Call<'_, NodePoolListNodes>, state: &State, ctx: &Ctx) -> HandlerResult {
    let NodePoolNodesRequest { name, list, query } = request.arguments()?;
    list_some(request, state, ctx, &query, list, Some(&name))
}

/// Lists the nodes, only those of `pool` if it is given. The pool `all` contains every node.
fn list_some(
    request: &Request<'_>,
    state: &State,
    ctx: &Ctx,
    query: &QueryOptions,
    list: NodeListFields,
    pool: Option<&str>,
) -> HandlerResult {
    let access = page_access(request, &query.auth_token, state, ctx)?;
    let acl = &access.acl;
    access.require(pool.is_none_or(|pool| acl.reads_node_pool(pool)) && (acl.node_read() || acl.has_consul_rules()))?;
    let filter = page::filter(query, ctx)?;
    let fields = list.fields.unwrap_or_default();
    let pool = pool.filter(|pool| *pool != "all");
    let keys = || vec![WatchKey::nodes()];
    let has_changed = |seen| query.prefix.is_empty() || state.nodes_changed(&query.prefix, seen);
    blocking_on_part(request, ctx, query, (state.nodes_index(), has_changed), keys, |meta| {
        let mut meta = aged(meta, ctx.health_unrecorded_for);
        let (nodes, next) = page(state, query, (pool, acl), filter.as_ref())?;
        meta.next_token = next;
        let shows_silence = list.wants_silence && state.agent_count(Contact::Heard) < state.agents().len();
        let listed = |node: &Node| {
            let silence = shows_silence.then(|| silence(node, state)).flatten();
            NodeListItem { is_drained: drained(node, state), silence, ..item(node, &fields) }
        };
        // An entry is mostly far smaller than its node, so the node's weight would refuse too much.
        if state.weight() > SMALL_LIST_BYTES {
            check_list(nodes.iter().map(|node| listed_bytes(node, &fields)), state, ctx)?;
        }
        Ok(body(&NodeListResponse { nodes: nodes.iter().map(|node| listed(node)).collect(), meta }))
    })
}

/// Returns one page of nodes and the next page's token, limited to `pool` if it is given.
fn page<'a>(
    state: &'a State,
    query: &'a QueryOptions,
    (pool, acl): (Option<&'a str>, &CallerAcl),
    filter: Option<&Filter>,
) -> Result<(Vec<Seen<'a>>, String), HandlerError> {
    let rows = state.nodes_in(&page::span(query)).filter(|node| pool.is_none_or(|pool| *node.node_pool == *pool));
    let (nodes, next) = page::page(query, rows.filter_map(|node| seen(node, acl)), |node| {
        let Some(filter) = filter else { return Ok(true) };
        filter.matches(&owned(|e| node.encode(e))).map_err(page::unreadable)
    })?;
    Ok((nodes, next.map_or_else(String::new, |node| node.id.to_string())))
}

/// Says whether a node is drained, where its other fields leave that open.
fn drained(node: &Node, state: &State) -> Option<bool> {
    let is_open = !node.eligible && node.drain.is_none() && node.last_drain.is_some();
    is_open.then(|| state.is_drained(node))
}

/// Says whether the agent of a ready node is not heard.
fn silence(node: &Node, state: &State) -> Option<String> {
    state.agent(&node.id).and_then(|agent| super::silence::word(node, agent)).map(str::to_owned)
}

/// Returns the size in JSON of the parts of a node's list entry that the agent chooses.
fn listed_bytes(node: &Node, fields: &NodeItemFields) -> usize {
    let texts = [&node.id, &node.name, &node.datacenter, &node.node_class, &node.version, &node.status_description];
    let resources = ["NodeResources", "ReservedResources"].iter().filter(|_| fields.resources);
    let copied = ["Drivers", "HostVolumes"].iter().chain(resources).filter_map(|key| node.field(key));
    let os = fields.os.then(|| os_name(node)).flatten().unwrap_or_default();
    let drain = node.last_drain.iter().flat_map(|it| it.meta.iter().flatten()).flat_map(|(name, value)| [name, value]);
    let others = drain.chain([&os]).map(String::as_bytes).chain([node.http_addr.as_bytes()]);
    let parts = copied.chain(texts.map(|text| text.as_bytes())).chain(others);
    // Each text has quotes and a separator.
    parts.map(|part| super::size::escaped_bytes(part) + 3).sum()
}

/// Builds a node's list entry.
fn item(node: &Node, fields: &NodeItemFields) -> NodeListItem {
    let as_it_came = |key| node.field(key).map_or_else(Raw::default, |value| Raw(value.into()));
    let resource = |key| if fields.resources { as_it_came(key) } else { Raw::default() };
    NodeListItem {
        address: host(&node.http_addr),
        id: node.id.to_string(),
        attributes: fields.os.then(|| os_name(node).into_iter().map(|name| ("os.name".to_owned(), name)).collect()),
        datacenter: node.datacenter.to_string(),
        name: node.name.to_string(),
        node_pool: node.node_pool.to_string(),
        node_class: node.node_class.to_string(),
        version: node.version.to_string(),
        drain: node.drain.is_some(),
        scheduling_eligibility: node.eligibility().to_owned(),
        status: node.status.as_str().to_owned(),
        status_description: node.status_description.to_string(),
        drivers: as_it_came("Drivers"),
        host_volumes: as_it_came("HostVolumes"),
        node_resources: resource("NodeResources"),
        reserved_resources: resource("ReservedResources"),
        last_drain: node.last_drain.clone(),
        create_index: node.create_index,
        modify_index: node.modify_index,
        is_drained: None,
        silence: None,
    }
}

/// The host of `host:port`; empty when it is something else.
fn host(addr: &str) -> String {
    if let Ok(addr) = addr.parse::<SocketAddr>() {
        return addr.ip().to_string();
    }
    addr.rsplit_once(':').map_or("", |(host, _)| host).to_owned()
}

/// The attribute `os.name`.
fn os_name(node: &Node) -> Option<String> {
    let mut d = Decoder::new(node.field("Attributes")?);
    for _ in 0..d.map().ok()?.unwrap_or(0) {
        if d.bytes().ok()? == b"os.name" {
            return d.str().ok().map(str::to_owned);
        }
        d.skip().ok()?;
    }
    None
}
