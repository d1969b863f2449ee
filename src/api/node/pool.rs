//! NodePool.*: two pools are built in; any other exists because it was written or because a node names it.
//!
//! Source: Nomad `nomad/node_pool_endpoint.go`, `nomad/structs/node_pool.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::JobCapability;
use crate::state::watch::WatchKey;
use crate::state::weight::Weight;
use crate::wire::body::absent::EmptyListResponse;
use crate::wire::body::node_pool::{NodePool, NodePoolListResponse, SingleNodePoolResponse};
use crate::wire::entry::Command;
use crate::wire::methods::{DeleteNodePools, GetNodePool, NodePoolList, NodePoolListJobs, UpsertNodePools};
use crate::wire::msgpack::Msg;

use crate::api::Ctx;
use crate::api::acl::policies::description_error;
use crate::api::answer::{Call, HandlerResult, blocking, coded, namespace_or_default, query_meta};
use crate::api::auth::access::access;
use crate::api::auth::identity::IDENTITY_TTL_SECONDS;
use crate::api::list::page;
use crate::api::memory::check_list;
use crate::api::outcome::{Finish, Outcome};
use crate::api::var::check::errors;

/// The pools that are there from the start.
const BUILT_IN: [(&str, &str); 2] =
    [("all", "Node pool with all nodes in the cluster."), ("default", "Default node pool.")];

/// Create and modify index of pools that were never written.
const FIRST: u64 = 1;

/// Maximum length of a pool's name in bytes.
const MAX_NAME_BYTES: usize = 128;

/// Nanoseconds in a second.
const SECOND: i64 = 1_000_000_000;

/// NodePool.List: those that the caller may read.
pub(in crate::api) fn list(request: &Call<'_, NodePoolList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let filter = page::filter(&args.query, ctx)?;
    blocking(request, ctx, &args.query, index(state).max(access.changed_at(state)), keys, |mut meta| {
        let built_in = BUILT_IN.iter().map(|(name, what)| (*name, Arc::new(implicit_pool(name, what))));
        let mut pools: BTreeMap<&str, Arc<NodePool>> = built_in.collect();
        pools.extend(state.node_pools().map(|pool| (pool.name.as_str(), Arc::clone(pool))));
        for node in state.nodes_from("") {
            pools.entry(&*node.node_pool).or_insert_with(|| Arc::new(implicit_pool(&node.node_pool, "")));
        }
        let shown = pools.into_values().filter(|pool| !pool.name.is_empty() && access.acl.reads_node_pool(&pool.name));
        let rows = page::span(&args.query).select(shown, |pool| pool.name.clone());
        let (node_pools, next) = page::page(&args.query, rows, |row| page::passes(filter.as_ref(), || row.to_bytes()))?;
        meta.next_token = next.map_or_else(String::new, |pool| pool.name.clone());
        check_list(node_pools.iter().map(|row| row.weight()), state, ctx)?;
        let node_pools = node_pools.into_iter().map(Arc::unwrap_or_clone).collect();
        Ok(request.reply(&NodePoolListResponse { node_pools, meta }))
    })
}

pub(in crate::api) fn get(request: &Call<'_, GetNodePool>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.reads_node_pool(&args.name))?;
    blocking(request, ctx, &args.query, index(state), keys, |meta| {
        let written = state.node_pool(&args.name).map(|pool| NodePool::clone(pool));
        let built_in =
            || BUILT_IN.iter().find(|(name, _)| *name == args.name).map(|(name, what)| implicit_pool(name, what));
        let named = || has_nodes(state, &args.name).then(|| implicit_pool(&args.name, ""));
        Ok(request.reply(&SingleNodePoolResponse { node_pool: written.or_else(built_in).or_else(named), meta }))
    })
}

/// NodePool.ListJobs: there are none.
pub(in crate::api) fn jobs(request: &Call<'_, NodePoolListJobs>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let namespace = namespace_or_default(&args.query.namespace);
    let lists = namespace == "*" || access.acl.allows_jobs(namespace, JobCapability::ListJobs);
    access.require(access.acl.reads_node_pool(&args.name) && lists)?;
    Ok(request.reply(&EmptyListResponse { meta: query_meta(ctx, 0), ..EmptyListResponse::default() }))
}

pub(in crate::api) fn upsert(request: &Call<'_, UpsertNodePools>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(args.node_pools.iter().all(|pool| access.acl.writes_node_pool(&pool.name)))?;
    let mut pools = args.node_pools;
    if pools.is_empty() {
        return Err(coded(400, "must specify at least one node pool"));
    }
    for pool in &mut pools {
        let name: String = pool.name.chars().take(2 * MAX_NAME_BYTES).collect();
        let mut faults = Vec::new();
        faults.extend(name_error(&name));
        faults.extend(description_error(&pool.description));
        if pool.node_identity_ttl != 0 && pool.node_identity_ttl < SECOND {
            faults.push("the TTL of node identities is below a second".to_owned());
        }
        if !faults.is_empty() {
            return Err(coded(400, format_args!("invalid node pool {name:?}: {}", errors(&faults))));
        }
        if BUILT_IN.iter().any(|(built_in, _)| *built_in == name) {
            return Err(coded(400, format_args!("modifying node pool {name:?} is not allowed")));
        }
        if pool.node_identity_ttl == 0 {
            pool.node_identity_ttl = IDENTITY_TTL_SECONDS * SECOND;
        }
    }
    Ok(Outcome::Propose { command: Command::NodePoolUpsert { pools }, finish: Finish::WriteMeta })
}

/// NodePool.DeleteNodePools: all or none. A pool that has nodes cannot be deleted.
pub(in crate::api) fn delete(request: &Call<'_, DeleteNodePools>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(args.names.iter().all(|name| access.acl.deletes_node_pool(name)))?;
    if args.names.is_empty() {
        return Err(coded(400, "must specify at least one node pool to delete"));
    }
    if args.names.iter().any(String::is_empty) {
        return Err(coded(400, "node pool name is empty"));
    }
    if let Some(name) = args.names.iter().find(|name| BUILT_IN.iter().any(|(built_in, _)| built_in == name)) {
        return Err(format!("deleting node pool {name:?} is not allowed").into());
    }
    let full = args.names.iter().filter(|name| has_nodes(state, name));
    let full: Vec<String> =
        full.map(|name| format!("node pool {name:?} has nodes in regions: [{}]", ctx.server.region)).collect();
    if !full.is_empty() {
        return Err(errors(&full).into());
    }
    Ok(Outcome::Propose { command: Command::NodePoolDelete { names: args.names }, finish: Finish::WriteMeta })
}

/// Returns the lifetime of node identities in this pool, in seconds.
pub(super) fn identity_seconds(pool: &str, state: &State) -> i64 {
    let ttl = state.node_pool(pool).map_or(0, |pool| pool.node_identity_ttl / SECOND);
    if ttl > 0 { ttl } else { IDENTITY_TTL_SECONDS }
}

/// Returns the validation error for a pool name, if any.
pub(super) fn name_error(name: &str) -> Option<String> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    let is_name = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_plain);
    (!is_name).then(|| format!("invalid name {name:?}, must match regex ^[a-zA-Z0-9-_]{{1,{MAX_NAME_BYTES}}}$"))
}

fn has_nodes(state: &State, pool: &str) -> bool {
    !pool.is_empty() && state.nodes_from("").any(|node| *node.node_pool == *pool)
}

/// Returns the index for pool queries. It includes the nodes' index, since implicit pools come and go with their nodes.
fn index(state: &State) -> Index {
    state.nodes_index().max(state.node_pools_index()).max(Index(FIRST))
}

fn keys() -> Vec<WatchKey> {
    vec![WatchKey::nodes(), WatchKey::node_pools()]
}

/// Builds a pool that exists without having been written.
fn implicit_pool(name: &str, description: &str) -> NodePool {
    NodePool {
        create_index: FIRST,
        description: description.to_owned(),
        modify_index: FIRST,
        name: name.to_owned(),
        node_identity_ttl: IDENTITY_TTL_SECONDS * SECOND,
        ..NodePool::default()
    }
}
