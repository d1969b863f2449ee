//! Handlers that create, renew, destroy and show Consul sessions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::api::answer::{Call, HandlerError, HandlerResult, blocking, body, coded, nanos, query_meta};
use crate::api::auth::caller_acl::CallerAcl;
use crate::api::auth::node::same_secret;
use crate::api::auth::secrets::secret_uuid;
use crate::api::memory::ListLimit;
use crate::api::node::holder::require_holder;
use crate::api::outcome::{Finish, Outcome};
use crate::api::service::catalog::node_named;
use crate::api::session::address_of;
use crate::api::{Ctx, Request};
use crate::base::id::Index;
use crate::base::time::parse_go_duration;
use crate::state::State;
use crate::state::acl::rules::VarCapability;
use crate::state::kv::{KvSession, NEVER, missing_check, session_not_found};
use crate::state::node::Node;
use crate::state::watch::WatchKey;
use crate::state::weight::Weight;
use crate::wire::body::kv::{
    KvSessionAgent, KvSessionCreateRequest, KvSessionCreateResponse, KvSessionStub, KvSessionsResponse,
};
use crate::wire::body::node_call::AgentFields;
use crate::wire::body::query::{GenericResponse, QueryOptions, WriteMeta};
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvSessionChecks, KvSessionSpec, SERF_HEALTH};
use crate::wire::entry::service::InstanceName;
use crate::wire::json::go_duration_text;
use crate::wire::methods::{KvSessionDestroy, KvSessionList, KvSessionNode, KvSessionRead, KvSessionRenew, RpcMethod};

use super::Permissions;

/// The shortest TTL, unless `locks.min_ttl` is shorter.
pub(in crate::api) const MIN_TTL: Duration = Duration::from_secs(10);
/// The longest TTL.
const MAX_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// A session lasts this many TTLs after its last renewal, as in Consul 1.7.3. Patroni relies on it and sends half of
/// its own `ttl`: with a shorter life, a primary that is cut off and its successor would both take writes.
const TTLS_PER_LIFETIME: u32 = 2;
/// Maximum length of a session's name and of its node's, in bytes.
const MAX_NAME_BYTES: usize = 512;
/// Maximum length of a session ID and of the text of a TTL, in bytes.
const MAX_WORD_BYTES: usize = 64;
/// Maximum number of checks that a session names.
const MAX_CHECKS: usize = 64;
/// Approximate size of a session in a reply, without its names.
const STUB_BYTES: usize = 200;

/// Validates a session ID from a request. Any short text passes, as the name of a session that does not exist.
pub(super) fn check_id(id: &str) -> Result<(), String> {
    match id.len() {
        0 => Err("Missing session".to_owned()),
        1..=MAX_WORD_BYTES => Ok(()),
        bytes => Err(format!("the session ID has {bytes} bytes, and is no UUID")),
    }
}

/// Holdfast.KVSessionCreate and Holdfast.KVSessionCreateChecked. Requires the permission to write some key or, from
/// Consul's policies, the sessions of the node.
///
/// The second name is for requests with checks.
pub(in crate::api) fn create(
    request: &Call<'_, impl RpcMethod<Request = KvSessionCreateRequest>>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let Permissions { access, namespace } = Permissions::of(&args.write.auth_token, state, ctx)?;
    let writes_keys = access.acl.allows_some_key(namespace, VarCapability::Write);
    access.require(writes_keys || access.acl.has_consul_rules())?;
    if args.name.len().max(args.node.len()) > MAX_NAME_BYTES {
        return Err(coded(400, format_args!("Name and Node are limited to {MAX_NAME_BYTES} bytes")));
    }
    let deletes = match args.behavior.as_str() {
        "" | "release" => false,
        "delete" => true,
        _ => return Err(coded(400, "Behavior must be \"release\" or \"delete\"")),
    };
    if args.lock_delay < 0 {
        return Err(coded(400, "LockDelay must not be negative"));
    }
    let lifetime = if args.without_ttl && is_no_ttl(&args.ttl) { NEVER } else { lifetime(&args.ttl, ctx)? };
    let node = args.agent.as_ref().filter(|_| lifetime == NEVER).map(|agent| node_of(agent, state)).transpose()?;
    let node_name = node.map_or(args.node.clone(), |node| node.name.chars().take(MAX_NAME_BYTES).collect());
    let is_by_node = access.acl.creates_sessions_of(&node_name);
    access.require(writes_keys || is_by_node)?;
    let place = Place { name: &args.node, tied: node, has_ttl: lifetime != NEVER, acl: &access.acl };
    let checks = args.checks.map(|checks| located(checks, &place, state, ctx)).transpose()?.flatten();
    if let Some(checks) = checks.as_ref().filter(|checks| checks.ids().next().is_some()) {
        // Consul's policies let a session name every check of its node.
        let is_own_node = state.node(&checks.node_id).is_some_and(|it| it.name.eq_ignore_ascii_case(&node_name));
        require_readable(checks, (!is_by_node || !is_own_node).then_some(&access.acl), namespace, state)?;
    }
    let id: Arc<str> = secret_uuid(ctx, 0).into();
    let spec = KvSessionSpec {
        id: Arc::clone(&id),
        name: args.name,
        node: node_name,
        ttl_text: args.ttl,
        lifetime,
        lock_delay: args.lock_delay,
        deletes,
        owner: if ctx.server.acl_enabled { access.owner().to_string() } else { address_of(request) }.into(),
    };
    let command = match (checks, lifetime) {
        (Some(checks), _) => Command::KvSessionBind { spec, checks: Box::new(checks), is_tied: node.is_some() },
        (None, NEVER) => Command::KvSessionOpen { spec, node_id: node.map(|node| Arc::clone(&node.id)) },
        (None, _) => Command::KvSessionCreate(spec),
    };
    Ok(Outcome::Propose { command, finish: Finish::KvSessionCreated(id) })
}

/// The facts about a new session that decide its node.
struct Place<'a> {
    /// The name of the node in the request.
    name: &'a str,
    /// The node of a session without a TTL.
    tied: Option<&'a Arc<Node>>,
    has_ttl: bool,
    acl: &'a CallerAcl,
}

/// Validates the checks of a new session, and sets their node: the one that it is tied to, that of the calling agent,
/// or the one with its name. `serfHealth` stays only if it ends the session. Returns `None` if no binding is needed.
fn located(
    mut checks: KvSessionChecks,
    &Place { name, tied, has_ttl, acl }: &Place<'_>,
    state: &State,
    ctx: &Ctx,
) -> Result<Option<KvSessionChecks>, HandlerError> {
    if checks.ids().count() > MAX_CHECKS || checks.ids().any(|id| id.len() > MAX_NAME_BYTES) {
        let limits = format!("at most {MAX_CHECKS} checks, each with an ID of at most {MAX_NAME_BYTES} bytes");
        return Err(coded(400, format_args!("a session may name {limits}")));
    }
    let node = match tied {
        None if checks.node_id.is_empty() => node_named(name, state, ctx),
        None => state.node(&checks.node_id).map(Arc::as_ref),
        Some(node) => Some(&**node),
    };
    // The end of a session reveals that its node is down. A node without an agent has no `serfHealth`.
    let is_visible = !checks.node_id.is_empty() || acl.reads_consul_node(name);
    let follows_node = has_ttl && is_visible && node.is_some_and(|node| !node.is_agentless());
    let mut keeps_one = tied.is_some() || follows_node;
    for list in [&mut checks.checks, &mut checks.node_checks, &mut checks.service_checks] {
        list.retain(|id| id != SERF_HEALTH || std::mem::take(&mut keeps_one));
    }
    let needs_node = follows_node && !keeps_one;
    if checks.ids().next().is_none() && !needs_node {
        return Ok(None);
    }
    checks.node_id = Arc::clone(&node.ok_or("Missing node registration")?.id);
    if needs_node && state.fails_serf_health(&checks.node_id) {
        return Err(format!("Check '{SERF_HEALTH}' is in critical state: the node is down").into());
    }
    Ok(Some(checks))
}

/// Refuses a check that the caller may not read like a missing one, since the other errors would reveal its status.
/// Without `acl`, the caller may read those of the node and of the namespace.
fn require_readable(
    checks: &KvSessionChecks,
    acl: Option<&CallerAcl>,
    namespace: &str,
    state: &State,
) -> Result<(), String> {
    let node = state.node(&checks.node_id).map_or("", |node| &node.name);
    let reads_node = acl.is_none_or(|acl| acl.reads_consul_node(node));
    let of_node = state.node_report(&checks.node_id).filter(|_| reads_node).map(|report| (None, &report.checks));
    let is_readable = |name: &InstanceName| {
        *name.namespace == *namespace && acl.is_none_or(|acl| acl.reads_instance(namespace, &name.service, node))
    };
    let instances =
        state.instances_on(&checks.node_id).filter(|it| is_readable(&it.spec.name) && !it.checks.is_omitted());
    let lists = of_node.into_iter().chain(instances.map(|it| (Some(it.consul_id()), &it.checks)));
    let readable: BTreeSet<_> =
        lists.flat_map(|(owner, list)| list.iter().map(move |it| it.consul_id(owner))).collect();
    checks.ids().find(|id| !readable.contains(*id)).map_or(Ok(()), |id| Err(missing_check(id)))
}

/// Whether the text of a TTL means that there is none.
pub(in crate::api) fn is_no_ttl(text: &str) -> bool {
    text.is_empty() || (text.len() <= MAX_WORD_BYTES && parse_go_duration(text).is_some_and(|ttl| ttl.is_zero()))
}

/// Returns the nanoseconds for which a session with this TTL lasts after a renewal.
fn lifetime(text: &str, ctx: &Ctx) -> Result<i64, HandlerError> {
    if text.is_empty() {
        return Err(coded(400, "a session needs a TTL until the process with the Consul port is upgraded"));
    }
    let ttl = parse_go_duration(text).filter(|_| text.len() <= MAX_WORD_BYTES);
    let ttl = ttl.ok_or_else(|| coded(400, "TTL is not a duration: write a number and its unit, as in 15s"))?;
    let least = MIN_TTL.min(ctx.server.locks_min_ttl);
    if !(least..=MAX_TTL).contains(&ttl) {
        // Patroni recognizes the start of this text, with status 500.
        let [least, most] = [least, MAX_TTL].map(|bound| go_duration_text(nanos(bound)));
        return Err(format!("Invalid Session TTL '{}', must be between [{least}={most}]", nanos(ttl)).into());
    }
    Ok(nanos(ttl * TTLS_PER_LIFETIME))
}

/// Returns the node of an agent that has its secret and is not a clone.
fn node_of<'a>(agent: &KvSessionAgent, state: &'a State) -> Result<&'a Arc<Node>, HandlerError> {
    let node = state.node(&agent.node_id).filter(|node| same_secret(&agent.secret_id, &node.secret_id));
    let node = node.ok_or("Missing node registration: the agent's node is not registered; see the agent's health")?;
    require_holder(node, &AgentFields { boot_id: agent.boot_id.clone(), ..AgentFields::default() })?;
    Ok(node)
}

/// The reply of Holdfast.KVSessionCreate.
pub(in crate::api) fn finish_create(id: &Arc<str>, index: Index) -> HandlerResult {
    Ok(body(&KvSessionCreateResponse { id: Arc::clone(id), meta: WriteMeta { index: index.0 } }))
}

pub(in crate::api) fn renew(request: &Call<'_, KvSessionRenew>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let permissions = Permissions::of(&args.write.auth_token, state, ctx)?;
    check_id(&args.id).map_err(|text| coded(400, text))?;
    let session = state.kv_session(&args.id).ok_or_else(|| session_not_found(&args.id))?;
    permissions.access.require(permissions.may_use(session, state))?;
    let finish = Finish::KvSessionRenewed(Arc::clone(&session.spec.id));
    Ok(Outcome::Propose { command: Command::KvSessionRenew { id: args.id }, finish })
}

/// The reply of Holdfast.KVSessionRenew. A session that was destroyed since is reported as if that had happened first.
pub(in crate::api) fn finish_renew(id: &str, index: Index, state: &State, ctx: &Ctx) -> HandlerResult {
    let session = state.kv_session(id).ok_or_else(|| session_not_found(id))?;
    Ok(body(&KvSessionsResponse { sessions: vec![stub(session, state)], meta: query_meta(ctx, index.0) }))
}

/// Holdfast.KVSessionDestroy. Succeeds also if the session is gone.
pub(in crate::api) fn destroy(request: &Call<'_, KvSessionDestroy>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let permissions = Permissions::of(&args.write.auth_token, state, ctx)?;
    check_id(&args.id).map_err(|text| coded(400, text))?;
    let Some(session) = state.kv_session(&args.id) else {
        return Ok(request.reply(&GenericResponse { meta: WriteMeta { index: state.api_index().0 } }));
    };
    let mut command = Command::KvSessionDestroy { id: args.id };
    if !permissions.owns(session, state) {
        let mut deleted = state.kv_held_by(&session.spec.id).take_while(|_| session.spec.deletes);
        permissions.access.require(permissions.may_use(session, state))?;
        permissions.access.require(deleted.all(|key| permissions.allow_through(key, VarCapability::Destroy)))?;
        command = state.guard(command);
    }
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}

pub(in crate::api) fn read(request: &Call<'_, KvSessionRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    show(state.kv_session(&args.id).into_iter(), WatchKey::kv_session(&args.id), &args.query, request, state, ctx)
}

pub(in crate::api) fn list(request: &Call<'_, KvSessionList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    show(state.kv_sessions(), WatchKey::kv_sessions(), &args.query, request, state, ctx)
}

pub(in crate::api) fn list_of_node(request: &Call<'_, KvSessionNode>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let sessions = state.kv_sessions().filter(|session| session.spec.node.eq_ignore_ascii_case(&args.node));
    show(sessions, WatchKey::kv_sessions_of(&args.node), &args.query, request, state, ctx)
}

/// Answers with those of the sessions that the caller may use or read, or with all for `operator:read`. A blocking query
/// waits for a change of `watched`.
fn show<'a>(
    sessions: impl Iterator<Item = &'a Arc<KvSession>>,
    watched: WatchKey,
    query: &QueryOptions,
    request: &Request<'_>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let permissions = Permissions::of(&query.auth_token, state, ctx)?;
    let keys = || vec![watched];
    let acl = &permissions.access.acl;
    // Consul's policies decide by the node which sessions a list has, so it changes with them.
    let changed_at = if permissions.follows_consul(state) { permissions.access.changed_at(state) } else { Index(0) };
    blocking(request, ctx, query, state.kv_sessions_index().max(changed_at), keys, |meta| {
        let sees_all = acl.operator_read();
        let sees = |it: &KvSession| sees_all || acl.reads_sessions_of(&it.spec.node) || permissions.may_use(it, state);
        let (mut stubs, mut bytes, mut limit) = (Vec::new(), 0, ListLimit::new());
        for session in sessions.filter(|session| sees(session)) {
            bytes += STUB_BYTES + session.spec.name.len() + session.spec.node.len();
            bytes += state.kv_session_checks(&session.spec.id).map_or(0, Weight::weight);
            limit.check(bytes, state, ctx)?;
            stubs.push(stub(session, state));
        }
        Ok(body(&KvSessionsResponse { sessions: stubs, meta }))
    })
}

fn stub(session: &KvSession, state: &State) -> KvSessionStub {
    let spec = &session.spec;
    KvSessionStub {
        id: Arc::clone(&spec.id),
        name: spec.name.clone(),
        node: spec.node.clone(),
        ttl: spec.ttl_text.clone(),
        lock_delay: spec.lock_delay,
        behavior: if spec.deletes { "delete" } else { "release" }.to_owned(),
        owner: Arc::clone(&spec.owner),
        deadline: if session.deadline == NEVER { 0 } else { state.date_of(session.deadline) },
        node_id: state.kv_session_node(&spec.id).cloned(),
        checks: state.kv_session_checks(&spec.id).cloned(),
        held_keys: state.kv_held_count(Some(&spec.id)) as u64,
        create_index: session.create_index,
    }
}
