//! Decides whether work is small enough for the event loop. All other work runs on the handler pool.
//!
//! The limits keep one call below about a millisecond. `tests/bench/turns` measures the result.

use std::collections::BTreeMap;

use crate::state::node::Node;
use crate::state::var::VarOutcome;
use crate::state::{ApplyResult, State};
use crate::wire::body::catalog::view;
use crate::wire::body::query::{QueryOptions, has_filter};
use crate::wire::msgpack::{Decoder, Msg};
use crate::wire::patch::text_at;

use super::answer::namespace_or_default;
use super::auth::access::rules_bytes;
use super::outcome::{Finish, Resolved};
use super::var::read::ALL_NAMESPACES;
use super::{Access, Method, Weight};

/// Largest request body that is decoded on the event loop, in bytes of JSON or msgpack.
pub(crate) const SMALL_BODY_BYTES: usize = 16 * 1024;

/// Row count up to which reading the state is faster than handing the work to another thread.
const SMALL_STATE_ROWS: usize = 64;

/// Most variables under the prefix of a list that runs on the event loop.
const SMALL_LIST_ROWS: usize = 256;
/// Most rules that may have to be checked for each row of such a list, in bytes of policy text.
const SMALL_LIST_RULES_BYTES: usize = 8 * 1024;

/// Most stored data that a handler copies or decrypts on the event loop, in bytes.
const SMALL_READ_BYTES: usize = 1024 * 1024;
/// Cost of an entry of a stored map, and of a byte of a policy's rules, in copied bytes.
const ENTRY_COST: usize = 256;
const RULES_COST: usize = 16;

/// Estimated size of an instance in a reply, and a generous one of its tags and metadata, in bytes.
const INSTANCE_BYTES: u64 = 512;
const INSTANCE_TAG_BYTES: u64 = 8 * 1024;

/// Most tokens or roles that the reply to a write lists if it is built on the event loop.
const SMALL_WRITTEN_ROWS: usize = 8;
/// The verb that deletes a prefix of Consul's keys.
const DELETE_TREE: &[u8] = b"delete-tree";

/// Whether a handler may run on the event loop: its request is small, and so is the data that it reads.
///
/// A filter is never small, because regular expressions are slow even to parse.
pub(crate) fn is_small_call(method: &Method, body: &[u8], state: &State) -> bool {
    if body.len() > SMALL_BODY_BYTES {
        return false;
    }
    match method.row().small {
        Some(is_small) => is_small(body, state),
        None => method.weight == Weight::Light || is_small_scan(body, state),
    }
}

/// Whether a call that may read the whole state is small.
fn is_small_scan(body: &[u8], state: &State) -> bool {
    state.row_count() <= SMALL_STATE_ROWS && rows_cost(state) <= SMALL_READ_BYTES && !has_filter(body)
}

/// Whether the read of a node is small. Agents read their own node often, so its size decides, not that of the state.
pub(super) fn one_node(body: &[u8], state: &State) -> bool {
    let node = text_at(body, &["NodeID"]).and_then(|id| state.node(id));
    node.is_none_or(|node| node_cost(node) <= SMALL_READ_BYTES)
}

/// Whether a bootstrap of ACLs is small. Any but the first needs the reset file, which only a job brings.
pub(super) fn bootstrap(_: &[u8], state: &State) -> bool {
    state.acl_bootstrap_index().0 == 0
}

/// Whether a write of Consul's keys is small. Checking the permissions to delete a prefix visits its keys. A value
/// that contains the verb only costs time.
pub(super) fn kv_write(body: &[u8], _: &State) -> bool {
    !body.windows(DELETE_TREE.len()).any(|window| window == DELETE_TREE)
}

/// For a method that may read much of even a small state.
pub(super) fn never(_: &[u8], _: &State) -> bool {
    false
}

/// Whether the read of a Consul key is small.
pub(super) fn kv_read(body: &[u8], state: &State) -> bool {
    let fits = |bytes: u64| bytes <= SMALL_READ_BYTES as u64;
    fits(state.kv_usage().bytes)
        || text_at(body, &["Key"]).and_then(|key| state.kv(key)).is_none_or(|row| fits(row.usage().bytes))
}

/// Whether a list of Consul's keys is small. Patroni lists its few keys all the time, however many others there are.
pub(super) fn kv_list(body: &[u8], state: &State) -> bool {
    is_small_prefix(text_at(body, &["Prefix"]).unwrap_or_default(), state)
        && text_at(body, &["Redirect", "Key"]).is_none_or(|prefix| is_small_prefix(prefix, state))
}

fn is_small_prefix(prefix: &str, state: &State) -> bool {
    let mut rows = state.kv_under(prefix, "");
    let bytes: u64 = rows.by_ref().take(SMALL_STATE_ROWS).map(|row| row.usage().bytes).sum();
    rows.next().is_none()
        && bytes <= SMALL_READ_BYTES as u64
        && state.kv_tombstones(prefix).nth(SMALL_LIST_ROWS).is_none()
}

/// Whether the lookup of a service is small. It reads one service, however many others there are.
pub(super) fn one_service(body: &[u8], state: &State) -> bool {
    let namespace = namespace_or_default(text_at(body, &["Namespace"]).unwrap_or_default());
    let service = text_at(body, &["ServiceName"]).map(|name| state.service(namespace, name));
    let is_small = service.is_some_and(|found| found.is_none_or(|it| it.counts.all() <= SMALL_STATE_ROWS));
    is_small && namespace != "*" && !has_filter(body)
}

/// Whether a read of Consul's catalog is small. The namespace is not known here, so namesakes in others count too.
pub(super) fn catalog(body: &[u8], state: &State) -> bool {
    if !views_one_service(body) {
        return is_small_scan(body, state);
    }
    let services = state.services_named(text_at(body, &["Name"]).unwrap_or_default()).take(SMALL_STATE_ROWS + 1);
    services.map(|service| service.counts.all()).sum::<usize>() <= SMALL_STATE_ROWS && !has_filter(body)
}

/// Returns the estimated size of the data that a call may list. Most reads may list the whole state.
pub(crate) fn listed_bytes(method: &Method, body: &[u8], state: &State) -> u64 {
    if method.access == Access::Write || method.row().is_vital() {
        return 0;
    }
    let Some(name) = service_looked_up(method, body) else { return state.bytes_about() };
    let instances: u64 = state.services_named(name).map(|service| service.counts.all() as u64).sum();
    let all_tags: u64 = state.service_namespaces().map(|(_, usage)| usage.tag_bytes as u64).sum();
    instances * INSTANCE_BYTES + all_tags.min(instances * INSTANCE_TAG_BYTES)
}

/// Returns the name of the service, if a call reads only one.
fn service_looked_up<'a>(method: &Method, body: &'a [u8]) -> Option<&'a str> {
    let name = match method.name {
        _ if body.len() > SMALL_BODY_BYTES => None,
        "ServiceRegistration.GetService" | "Holdfast.ServiceInstances" => text_at(body, &["ServiceName"]),
        "Holdfast.Catalog" if views_one_service(body) => text_at(body, &["Name"]),
        _ => None,
    };
    name.filter(|name| !name.is_empty())
}

fn views_one_service(body: &[u8]) -> bool {
    matches!(text_at(body, &["View"]), Some(view::SERVICE | view::SERVICE_HEALTH | view::ENDPOINTS))
}

/// Whether a list of variables is small.
pub(super) fn var_list(body: &[u8], state: &State) -> bool {
    is_short_list(body, state) || is_small_scan(body, state)
}

/// Whether a call of Variables.List visits few variables, however many others there are. A blocking list never counts
/// as short: it also searches the deleted keys, and one write may wake very many of them.
fn is_short_list(body: &[u8], state: &State) -> bool {
    QueryOptions::decode(&mut Decoder::new(body)).is_ok_and(|query| {
        let namespace = namespace_or_default(&query.namespace);
        query.min_query_index == 0
            && query.filter.is_empty()
            && namespace != ALL_NAMESPACES
            && !state.has_more_vars_under(namespace, &query.prefix, SMALL_LIST_ROWS)
            && rules_bytes(&query.auth_token, state) <= SMALL_LIST_RULES_BYTES
    })
}

/// Whether the reply to an applied write may be built on the event loop.
pub(crate) fn is_small_finish(finish: &Finish, resolved: &Resolved) -> bool {
    match finish {
        Finish::AclTokens(ids) | Finish::AclRoles(ids) => ids.len() <= SMALL_WRITTEN_ROWS,
        _ => is_small_result(&resolved.result),
    }
}

/// Whether the conflicting variables or the keys that a write's reply shows may be decrypted on the event loop.
pub(crate) fn is_small_result(result: &ApplyResult) -> bool {
    if let ApplyResult::KvResults(outcome) = result {
        return outcome.read_bytes() <= SMALL_READ_BYTES as u64;
    }
    let ApplyResult::Vars(outcomes) = result else { return true };
    let shown = outcomes.iter().filter_map(|outcome| match outcome {
        VarOutcome::Conflict(Some(var)) => var.sealed.as_ref(),
        _ => None,
    });
    shown.map(|items| items.bytes.0.len()).sum::<usize>() <= SMALL_READ_BYTES
}

/// Returns the cost of reading all rows whose size only the size of a request limits.
fn rows_cost(state: &State) -> usize {
    let nodes = state.nodes_from("").map(|node| node_cost(node));
    let policies =
        state.policies_from("").map(|policy| policy.body.rules.len() * RULES_COST + policy.body.job_acl.0.len());
    let pools = state.node_pools().map(|pool| map_cost(pool.meta.as_ref()) + pool.scheduler_configuration.0.len());
    let namespaces = state.namespaces_from("").map(|namespace| {
        let opaque = [
            &namespace.capabilities,
            &namespace.node_pool_configuration,
            &namespace.vault_configuration,
            &namespace.consul_configuration,
            &namespace.required_extra_claims,
            &namespace.optional_extra_claims,
        ];
        map_cost(namespace.meta.as_ref()) + namespace.quota.len() + opaque.iter().map(|raw| raw.0.len()).sum::<usize>()
    });
    nodes.chain(policies).chain(pools).chain(namespaces).sum()
}

fn node_cost(node: &Node) -> usize {
    let texts = [&node.name, &node.datacenter, &node.node_class, &node.http_addr, &node.status_description];
    let events = node.events.iter().map(|event| event.message.len() + map_cost(event.details.as_ref()));
    let drain = node.last_drain.as_ref().map_or(0, |drain| map_cost(drain.meta.as_ref()));
    node.rest.len() + drain + texts.iter().map(|text| text.len()).chain(events).sum::<usize>()
}

/// Returns the cost of a map, without looking at more entries than it takes to exceed the limit.
fn map_cost(map: Option<&BTreeMap<String, String>>) -> usize {
    let entries = map.into_iter().flatten().take(SMALL_READ_BYTES / ENTRY_COST + 1);
    entries.map(|(name, value)| ENTRY_COST + name.len() + value.len()).sum()
}
