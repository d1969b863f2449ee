//! Node.Register: adds or updates an agent's node.
//!
//! A node's ID belongs to the holder of its SecretID, and no other agent can take it over. Source: Nomad
//! `nomad/node_endpoint.go`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::id::Index;
use crate::base::time::format_rfc3339;
use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::node::{Node, NodeStatus};
use crate::state::secret::is_digest;
use crate::wire::body::node::{NodeEvent, go_time};
use crate::wire::entry::Command;
use crate::wire::methods::NodeRegister;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Raw, Result as Decoded, shared};

use super::heartbeat::{NODE_NOT_FOUND, agent_reply, pool_of, registers_for_identity};
use super::holder;
use super::pool;
use super::register_args::{NodeSummary, RegisterArgs};
use crate::api::answer::{Call, DENIED, HandlerError, HandlerResult, arguments, body_with, coded};
use crate::api::auth::identity::{UnregisteredNode, active_signer, admits};
use crate::api::auth::introduction;
use crate::api::auth::node::{could_belong_to_node, require_tls_name, same_secret};
use crate::api::outcome::{Effect, Finish, Outcome, Reply, ReplyResult};
use crate::api::{Caller, Ctx};

/// Message of the event on a node whose ID another host tried to register.
const CONFLICT: &str = "Node registration with another secret refused";

/// The node field that the server sets when it signs an identity.
const SIGNING_KEY: &str = "IdentitySigningKeyID";

pub(in crate::api) fn register(request: &Call<'_, NodeRegister>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args: RegisterArgs = arguments(request).or_else(|why| decode_lossy(request.body).ok_or(why))?;
    require_tls_name(request, ctx)?;
    if ctx.server.acl_enabled && !may_register(&args.write.auth_token, args.node.head.as_ref(), state, ctx) {
        return Err(DENIED);
    }
    let Some(head) = args.node.head else { return Err("missing node for client registration".into()) };
    check(&head)?;
    super::size::check_node(&head, &args.node.raw.0)?;
    let names = request.caller.tls_names.as_deref().unwrap_or_default();
    state.check_node_binding(names, &head.id, &head.name).map_err(|why| coded(403, why))?;
    if !introduction::may_register(names, &head.name) {
        return Err(coded(403, "a client without a certificate may register only the node that it has connected as"));
    }
    check_new_name(&head, request.caller, state, ctx)?;
    if let Some(stored) = state.node(&head.id) {
        if !same_secret(&head.secret_id, &stored.secret_id) {
            return Ok(conflict(&head, stored, request.caller, ctx));
        }
        if holder::check_registration(stored, &args.node.raw.0, request)? {
            return finish(&head.id, !args.write.forwarded, false, Index(0), state, ctx);
        }
    }
    let sign = registers_for_identity(&head, &args.write.auth_token, state, ctx);
    let node = match active_signer(state, ctx).filter(|_| sign) {
        Some(signer) => signed_by(&args.node.raw, signer.key_id())?,
        None => args.node.raw,
    };
    let finish = Finish::NodeRegister { node_id: Arc::from(head.id), direct: !args.write.forwarded, sign };
    Ok(Outcome::Propose { command: Command::NodeRegister { node }, finish })
}

/// Builds the reply after the registration is applied. A down node gets no TTL: its next heartbeat revives it.
pub(in crate::api) fn finish(
    node_id: &str,
    direct: bool,
    sign: bool,
    index: Index,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let node = state.node(node_id).ok_or(NODE_NOT_FOUND)?;
    let (reply, effects) = agent_reply(node, direct, sign, index, state, ctx)?;
    Ok(body_with(&reply, effects))
}

/// Decodes the arguments again, after repairing invalid UTF-8 in the node's attributes and metadata, where agents pass
/// on strings from the host's firmware. Returns `None` if decoding still fails.
fn decode_lossy(body: &[u8]) -> Option<RegisterArgs> {
    let of_node = |node: &[u8]| changed(node, &["Attributes", "Meta"], &texts);
    let body = changed(body, &["Node"], &of_node).ok()?;
    RegisterArgs::decode(&mut Decoder::new(&body).within_own_size()).ok()
}

/// Copies an encoded map, applying `change` to the values of the `wanted` keys.
fn changed(map: &[u8], wanted: &[&str], change: &dyn Fn(&[u8]) -> Decoded<Vec<u8>>) -> Decoded<Vec<u8>> {
    let (mut d, mut e) = (Decoder::new(map), Encoder::new());
    let count = d.map()?.ok_or_else(|| d.error("a map is wanted"))?;
    e.map(count);
    for _ in 0..count {
        let (key, value) = (d.raw()?, d.raw()?);
        let name = Decoder::new(key).bytes()?;
        e.raw(key);
        if wanted.iter().any(|wanted| wanted.as_bytes() == name) { e.raw(&change(value)?) } else { e.raw(value) }
    }
    Ok(e.out)
}

/// Copies an encoded map of strings, substituting U+FFFD for invalid UTF-8.
fn texts(map: &[u8]) -> Decoded<Vec<u8>> {
    let (mut d, mut e) = (Decoder::new(map), Encoder::new());
    let Some(count) = d.map()? else { return Ok(map.to_vec()) };
    e.map(count);
    for _ in 0..count {
        e.str(&String::from_utf8_lossy(d.bytes()?));
        e.str(&String::from_utf8_lossy(d.bytes()?));
    }
    Ok(e.out)
}

/// Whether a token is acceptable for a registration: it is empty, the secret being registered, an introduction token
/// for the node, or an identity of the node. An identity that has expired or whose key is gone counts as no token, and
/// the secret decides.
///
/// An agent keeps its secret and identity on disk, and presents them even to servers that have lost its node.
fn may_register(token: &str, head: Option<&NodeSummary>, state: &State, ctx: &Ctx) -> bool {
    if token.is_empty() {
        return true;
    }
    let Some(head) = head else { return false };
    if is_uuid(token) {
        return same_secret(token, &head.secret_id);
    }
    let newcomer = UnregisteredNode { name: &head.name, pool: pool_of(head) };
    could_belong_to_node(&head.id, token, state, ctx)
        || admits(token, &newcomer, state, ctx.signer.as_deref(), ctx.wall)
}

/// Validates the required fields, in the order in which Nomad checks them.
fn check(head: &NodeSummary) -> Result<(), HandlerError> {
    for (missing, what) in [
        (head.id.is_empty(), "node ID"),
        (head.datacenter.is_empty(), "datacenter"),
        (head.name.is_empty(), "node name"),
        (head.attributes.count == 0, "attributes"),
        (head.secret_id.is_empty() || is_digest(&head.secret_id), "node secret ID"),
    ] {
        if missing {
            return Err(format!("missing {what} for client registration").into());
        }
    }
    let pool = &head.node_pool;
    if pool == "all" {
        return Err(format!("node is not allowed to register in node pool {pool:?}").into());
    }
    if let Some(fault) = pool::name_error(pool).filter(|_| !pool.is_empty()) {
        return Err(format!("invalid node pool: {fault}").into());
    }
    if !head.status.is_empty() && NodeStatus::from_word(&head.status).is_none() {
        return Err("invalid status for node".into());
    }
    Ok(())
}

/// Refuses to rename a node to the name of a node without an agent, or to that of a server on another machine. The node
/// would take their place in the catalog and in DNS. It may have the name that it has, or under which it has joined.
fn check_new_name(head: &NodeSummary, caller: &Caller, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let enrolment = state.enrolment_named(caller.tls_names.as_deref().unwrap_or_default());
    let enrolled = enrolment.filter(|row| row.machine_id == head.id).map(|row| row.name.as_str());
    let mut own = state.node(&head.id).map(|node| &*node.name).into_iter().chain(enrolled).peekable();
    if own.peek().is_none() || own.any(|name| name.eq_ignore_ascii_case(&head.name)) {
        return Ok(());
    }
    // The node's address is only its own claim, so the call must come from there too.
    let ip_of = |address: &str| Some(address.parse::<SocketAddr>().ok()?.ip().to_canonical());
    let peer = caller.peer.ip().to_canonical();
    let address = ip_of(&head.http_addr).filter(|ip| *ip == peer || (ip.is_loopback() && peer.is_loopback()));
    let mut servers = ctx.servers.iter().filter(|server| server.name.eq_ignore_ascii_case(&head.name));
    // A replaced container of `holdfastd agent` renames its server and its node together.
    let (holder, remedy) =
        if !ctx.server.is_open && servers.any(|server| address.is_none() || ip_of(&server.rpc_addr) != address) {
            (
                "a server that advertises another address",
                "; on the server's own machine, join again with --reset and --name",
            )
        } else if state.agentless_node(&head.name).is_some() {
            ("a node without an agent", "")
        } else {
            return Ok(());
        };
    Err(coded(
        403,
        format_args!("{holder} is called {:?} already; give the agent its former name, or another{remedy}", head.name),
    ))
}

/// Returns the encoded node with its identity signing key set to `key_id`.
fn signed_by(node: &Raw, key_id: &str) -> Decoded<Raw> {
    let mut d = Decoder::new(&node.0);
    let mut count = d.map()?.unwrap_or(0);
    let (mut kept, mut from) = (Vec::new(), d.position());
    for _ in 0..count {
        let (start, key) = (d.position(), d.bytes()?);
        d.skip()?;
        if key == SIGNING_KEY.as_bytes() {
            kept.push(from..start);
            from = d.position();
        }
    }
    count -= kept.len();
    kept.push(from..d.position());
    Ok(Raw(shared(|e| {
        e.map(count + 1);
        kept.into_iter().for_each(|pairs| e.raw(&node.0[pairs]));
        e.str(SIGNING_KEY);
        e.str(key_id);
    })))
}

/// Refuses a node whose ID is held by another secret; the error names the holder and the remedy (R8.21). The holder
/// gets an event with both addresses, once per address that tries.
fn conflict(head: &NodeSummary, stored: &Node, caller: &Caller, ctx: &Ctx) -> Outcome {
    let start = |text: &str| -> String { text.chars().take(256).collect() };
    let text = format!(
        "node secret ID does not match. Not registering node. Node ID {} is held by node {:?} at {}, registered at \
         index {}, status {:?} since {}. If this machine was cloned from that one, stop its agent, remove the files \
         \"client-id\" and \"secret-id\" from the directory \"client\" below the agent's data_dir, and start it again",
        start(&stored.id),
        start(&stored.name),
        start(&stored.http_addr),
        stored.create_index,
        stored.status.as_str(),
        format_rfc3339(stored.status_updated_at, 0),
    );
    let from = caller.peer.ip().to_string();
    let known = |event: &NodeEvent| {
        event.message == CONFLICT && event.details.as_ref().and_then(|details| details.get("from")) == Some(&from)
    };
    let mut effects = Vec::new();
    if !stored.events.iter().any(known) {
        let details: BTreeMap<_, _> = [
            ("from".to_owned(), from),
            ("http_addr".to_owned(), start(&head.http_addr)),
            ("holder_http_addr".to_owned(), start(&stored.http_addr)),
        ]
        .into();
        let event = NodeEvent {
            message: CONFLICT.to_owned(),
            subsystem: "Cluster".to_owned(),
            details: Some(details),
            timestamp: go_time(ctx.wall.unix_nanos()),
            create_index: 0,
        };
        let events = [(stored.id.to_string(), vec![event])].into();
        effects.push(Effect::Propose(Command::NodeEmitEvents { events }));
    }
    Outcome::Reply(Reply { effects, ..Reply::of(ReplyResult::Error(text)) })
}
