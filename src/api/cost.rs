//! Decides whether work is small enough for the event loop. All other work runs on the handler pool.
//!
//! The limits keep one call below about a millisecond. `tests/bench/turns` measures the result.

use std::sync::{Arc, LazyLock};

use memchr::memmem::Finder;

use super::list::page::page_size;
use super::memory::LISTED_ROW_BYTES;
use super::service::catalog::shows_only_trouble;
use crate::base::service::TAG_BYTES_MAX;
use crate::state::node::Node;
use crate::state::service::Instance;
use crate::state::var::VarOutcome;
use crate::state::weight::Weight as _;
use crate::state::{ApplyResult, State};
use crate::wire::body::catalog::{CatalogRequest, SERVERS_SERVICE, view};
use crate::wire::body::query::{QueryOptions, has_filter};
use crate::wire::msgpack::{Decoder, Msg};
use crate::wire::patch::text_at;

use super::answer::namespace_or_default;
use super::auth::access::rules_bytes;
pub(crate) use super::list::filter_cost::{filter_bytes, patterns_bytes};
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
/// Most weight of a state that is scanned on the event loop. Maps and rules cost more than a copy of their bytes.
const SMALL_WEIGHT: usize = 320 * 1024;

/// Estimated size of an instance in a reply, and a generous one of its tags and metadata, in bytes.
const INSTANCE_BYTES: u64 = 512;
const INSTANCE_TAG_BYTES: u64 = 8 * 1024;

/// Most rows that are visited on the event loop to estimate the size of a list.
const SIZED_ROWS_MAX: usize = 512;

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
    state.row_count() <= SMALL_STATE_ROWS && state.weight() <= SMALL_WEIGHT && !has_filter(body)
}

/// Whether the read of a node is small. Agents read their own node often, so its size decides, not that of the state.
pub(super) fn one_node(body: &[u8], state: &State) -> bool {
    let node = text_at(body, &["NodeID"]).and_then(|id| state.node(id));
    node.is_none_or(|node| node.weight() <= SMALL_READ_BYTES)
}

/// Whether a bootstrap of ACLs is small. Any but the first needs the reset file, which only a job brings.
pub(super) fn bootstrap(_: &[u8], state: &State) -> bool {
    state.acl_bootstrap_index().0 == 0
}

/// Whether a write of Consul's keys is small. Checking the permissions to delete a prefix visits its keys. A value
/// that contains the verb only costs time.
pub(super) fn kv_write(body: &[u8], _: &State) -> bool {
    static VERB: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(DELETE_TREE));
    VERB.find(body).is_none()
}

/// Whether a call that checks the permissions for all keys of a Consul session is small.
pub(super) fn kv_session(body: &[u8], state: &State) -> bool {
    text_at(body, &["ID"]).is_none_or(|id| state.kv_held_count(Some(id)) <= SMALL_LIST_ROWS)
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
        && !has_filter(body)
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
    let (view, name) = (view_of(body), &*subject_of(body, state));
    if !views_one_service(view) {
        let bytes = selection_bytes(body, state, SMALL_STATE_ROWS);
        return (bytes.is_some_and(|bytes| bytes <= SMALL_WEIGHT as u64) && !has_filter(body))
            || is_small_scan(body, state);
    }
    let services = || state.services_named(name).take(SMALL_STATE_ROWS + 1);
    // DNS follows host names into other services.
    let has_hosts = || services().flat_map(|it| state.instances_of(it)).any(|it| it.unresolved_host().is_some());
    let (rows, bytes) = services().fold((0, 0), |(rows, bytes), it| (rows + it.counts.all(), bytes + it.check_bytes));
    // Each server is matched with the nodes that have its name.
    let has_namesakes =
        || name.eq_ignore_ascii_case(SERVERS_SERVICE) && state.namesakes().nth(SMALL_STATE_ROWS).is_some();
    rows <= SMALL_STATE_ROWS
        && bytes <= SMALL_WEIGHT
        && !has_filter(body)
        && !has_namesakes()
        && (!matches!(view, view::ENDPOINTS | view::QUERY_ENDPOINTS) || !has_hosts())
}

/// Returns the sum of some sizes, unless there are more than `most`.
fn sum_of_few(mut sizes: impl Iterator<Item = u64>, most: usize) -> Option<u64> {
    let sum = sizes.by_ref().take(most).sum();
    sizes.next().is_none().then_some(sum)
}

/// Returns the size of the nodes and instances that a read of the catalog selects by a node's name, by a status or by
/// metadata. Returns `None` for any other read, and if there are more than `most`.
fn selection_bytes(body: &[u8], state: &State, most: usize) -> Option<u64> {
    let CatalogRequest { view, name, node_meta, .. } = CatalogRequest::from_bytes(body).ok()?;
    let view = view.as_str();
    let of_node = |node: &Arc<Node>| {
        INSTANCE_BYTES + (node.rest.len() + state.node_report(&node.id).map_or(0, |it| it.checks.bytes())) as u64
    };
    // Each check repeats the tags.
    let of_instance = |it: &Instance| {
        (INSTANCE_BYTES + it.tag_bytes() as u64) * (1 + it.checks.iter().count() as u64) + it.checks.bytes() as u64
    };
    let nodes = match view {
        // Thousands of dead nodes can share a name, and each is compared with the others.
        _ if state.namesakes().nth(SMALL_STATE_ROWS).is_some() => return None,
        view::NODE | view::NODE_SERVICES | view::NODE_HEALTH | view::NODE_ENDPOINTS | view::ALIAS => {
            state.nodes_named(&name).chain(state.node(&name.to_ascii_lowercase())).collect()
        }
        view::CHECKS if node_meta.is_empty() && shows_only_trouble(&name) => {
            let nodes = (state.node_troubles() <= most).then(|| state.troubled_nodes())?;
            // The status of a node that is down depends on its instances, which are troubled too.
            return sum_of_few(nodes.map(of_node).chain(state.troubled_instances().map(of_instance)), most);
        }
        _ => state.nodes_with_meta(node_meta.iter().map(|(key, value)| (&**key, &**value)), most)?,
    };
    let shown = nodes.iter().filter(|_| !matches!(view, view::NODES | view::NODE_ENDPOINTS));
    let instances = shown.flat_map(|node| state.instances_on(&node.id)).map(|it| of_instance(it));
    sum_of_few(nodes.iter().map(|node| of_node(node)).chain(instances), most)
}

/// Returns the estimated size of the data that a call may list.
pub(crate) fn listed_bytes(method: &Method, body: &[u8], state: &State) -> u64 {
    match method.row().lists {
        _ if method.access == Access::Write || method.row().is_vital() => 0,
        Some(bytes) if body.len() <= SMALL_BODY_BYTES => bytes(body, state).min(state.bytes_about()),
        _ => state.bytes_about(),
    }
}

/// For a method that lists neither keys, variables nor instances.
pub(super) fn settings_bytes(_: &[u8], state: &State) -> u64 {
    let instances: usize = state.service_namespaces().map(|(_, usage)| usage.instances).sum();
    let others = instances + state.var_count() + state.kv_usage().variables as usize;
    (state.weight() + state.row_count().saturating_sub(others) * LISTED_ROW_BYTES) as u64
}

/// For a method that lists the names and the tags of services.
pub(super) fn names_bytes(_: &[u8], state: &State) -> u64 {
    let (services, tags) = state.service_and_tag_counts();
    (services * LISTED_ROW_BYTES) as u64 + tag_bytes(state).min(tags as u64 * TAG_BYTES_MAX as u64)
}

fn tag_bytes(state: &State) -> u64 {
    state.service_namespaces().map(|(_, usage)| usage.tag_bytes as u64).sum()
}

fn one_service_bytes(name: &str, state: &State) -> u64 {
    let (instances, check_bytes) = (state.services_named(name))
        .fold((0, 0), |(rows, bytes), it| (rows + it.counts.all() as u64, bytes + it.check_bytes as u64));
    instances * INSTANCE_BYTES + check_bytes + tag_bytes(state).min(instances * INSTANCE_TAG_BYTES)
}

/// For a method that lists the instances of the service in `ServiceName`, or else any.
pub(super) fn instances_bytes(body: &[u8], state: &State) -> u64 {
    let name = text_at(body, &["ServiceName"]).filter(|name| !name.is_empty());
    name.map_or(u64::MAX, |name| one_service_bytes(name, state))
}

/// For a read of Consul's catalog.
pub(super) fn catalog_bytes(body: &[u8], state: &State) -> u64 {
    let view = view_of(body);
    if views_one_service(view) {
        return one_service_bytes(&subject_of(body, state), state);
    }
    selection_bytes(body, state, SIZED_ROWS_MAX).unwrap_or_else(|| match view {
        view::NODE_ENDPOINTS | view::ALIAS | view::OWNER => 0,
        view::NODES | view::MEMBERS => settings_bytes(body, state),
        view::SERVICES => names_bytes(body, state),
        _ => u64::MAX,
    })
}

/// For a list of Consul's keys.
pub(super) fn kv_list_bytes(body: &[u8], state: &State) -> u64 {
    let prefixes = [Some(text_at(body, &["Prefix"]).unwrap_or_default()), text_at(body, &["Redirect", "Key"])];
    let rows = prefixes.into_iter().flatten().flat_map(|prefix| state.kv_under(prefix, ""));
    sum_of_few(rows.map(|row| LISTED_ROW_BYTES as u64 + row.usage().bytes), SIZED_ROWS_MAX).unwrap_or(u64::MAX)
}

/// For a list of variables or of their locks, which has no items.
pub(super) fn var_list_bytes(body: &[u8], state: &State) -> u64 {
    let Ok(query) = QueryOptions::decode(&mut Decoder::new(body)) else { return 0 };
    let namespace = namespace_or_default(&query.namespace);
    let is_short = namespace != ALL_NAMESPACES && !state.has_more_vars_under(namespace, &query.prefix, SIZED_ROWS_MAX);
    let rows = if is_short { SIZED_ROWS_MAX } else { state.var_count() };
    (rows.min(page_size(&query)) * 2 * LISTED_ROW_BYTES) as u64
}

fn view_of(body: &[u8]) -> &str {
    text_at(body, &["View"]).unwrap_or_default()
}

fn views_one_service(view: &str) -> bool {
    matches!(view, view::SERVICE | view::SERVICE_HEALTH | view::SERVICE_CHECKS | view::ENDPOINTS) || views_query(view)
}

fn views_query(view: &str) -> bool {
    matches!(view, view::QUERY | view::QUERY_ENDPOINTS)
}

/// Returns the name that a read of the catalog is about. For a prepared query, that is the query's service.
fn subject_of<'a>(body: &'a [u8], state: &State) -> std::borrow::Cow<'a, str> {
    let name = text_at(body, &["Name"]).unwrap_or_default();
    if !views_query(view_of(body)) {
        return name.into();
    }
    let stored = || super::site::prepared::resolve(name, state).map(|it| it.service.clone()).unwrap_or_default();
    text_at(body, &["Failover", "Query", "Service"]).map_or_else(|| stored().into(), Into::into)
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
        VarOutcome::Conflict(Some(var)) => var.encrypted.as_ref(),
        _ => None,
    });
    shown.map(|items| items.bytes.0.len()).sum::<usize>() <= SMALL_READ_BYTES
}
