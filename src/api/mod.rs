//! The RPC handlers: pure functions from a request and the current state to an outcome. Handlers never block and never
//! write; the outcome tells the server what to do.
//!
//! A few handler threads can therefore serve any number of blocking queries, and a handler can be tested with a table
//! of calls.

pub(crate) mod acl;
pub(crate) mod agent;
mod answer;
pub(crate) mod audit;
pub(crate) mod auth;
mod check_and_set;
pub(crate) mod cost;
pub(crate) mod dns;
pub(crate) mod enrolment;
pub(crate) mod event;
mod export;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod kv;
pub(crate) mod list;
pub(crate) mod memory;
pub(crate) mod methods;
mod namespace;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod outcome;
pub(crate) mod portions;
pub(crate) mod quotas;
pub(crate) mod replay;
pub(crate) mod reserve;
mod search;
mod server_entry;
mod server_info;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod site;
pub(crate) mod stream_error;
mod stubs;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod var;

pub(crate) use self::auth::certificates::{CertificatePolicy, Provenance};
pub(crate) use self::auth::node::ProvenNode;
pub(crate) use self::server_entry::DATABASE_UNREACHABLE;
pub use self::server_entry::ServerEntry;
pub(crate) use self::server_entry::ServerStatus;
pub use self::server_info::{RaftStatus, ServerInfo};
pub(crate) use self::session::session_key;
pub(crate) use self::stream_error::stream_error;
pub(crate) use crate::wire::access::Access;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::base::time::WallTime;
use crate::state::{ApplyResult, State};
use crate::wire::body::health::HealthCondition;
use crate::wire::body::operator::ConnectionsResponse;
use crate::wire::body::query::{GenericResponse, WarningsResponse, WriteMeta};
use crate::wire::body::service::ServicePublishResponse;
use crate::wire::body::session::{SessionKey, WriteStamp};
use crate::wire::methods::RpcMethod;

use self::acl::jwt::keys::{FetchedKeys, KeySource};
use self::answer::{body, into_outcome, stored};
use self::outcome::{Finish, Outcome, Reply, ReplyResult, Resolved};

/// The cost class of a handler, which decides the thread that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// Takes microseconds regardless of the size of the state, and runs on the event loop unless its request is large.
    Light,
    /// May read much of the state, and runs on the handler pool unless the state and its request are small.
    Heavy,
}

/// A method that can be called.
#[derive(Debug)]
pub struct Method {
    /// `Service.Method`.
    pub name: &'static str,
    /// Decides the server that answers the method.
    pub access: Access,
    /// Decides the thread that runs the handler.
    pub weight: Weight,
    /// Whether its success starts or renews a heartbeat, so that [`Ctx::heartbeat_ttl`] is drawn for it.
    pub heartbeat: bool,
    /// The handler.
    pub run: fn(&Request<'_>, &State, &Ctx) -> Outcome,
}

impl Method {
    /// Returns the method's row in the method table.
    pub(crate) fn row(&self) -> &'static methods::Row {
        methods::Row::of_method(self)
    }

    /// Whether this is the declared method.
    pub(crate) fn is(&self, declared: impl RpcMethod) -> bool {
        self.row().is(declared)
    }

    /// Whether the method is a write of a single log entry, which a session's sequence number makes exactly-once. The
    /// other writes change the cluster rather than the state, manage sessions, or need more than a log entry.
    pub(crate) fn takes_stamp(&self) -> bool {
        self.access == Access::Write && crate::wire::methods::takes_stamp(self.name)
    }

    /// Whether the method belongs to the service `ACL`, as some that only Nomad has do too.
    pub(crate) fn is_of_acls(&self) -> bool {
        self.name.starts_with("ACL.")
    }

    /// Returns the effective access class. With ACLs off, methods that need them are refused by the receiving server.
    pub(crate) fn served(&self, acl_enabled: bool) -> Access {
        let refused = !acl_enabled && self.is_of_acls() && !self.row().without_acls;
        if refused { Access::Local } else { self.access }
    }
}

/// The names of all methods.
#[cfg(test)]
pub(crate) fn method_names() -> impl Iterator<Item = &'static str> {
    methods::METHODS.iter().map(|method| method.name)
}

/// A streaming method.
#[derive(Debug)]
pub struct StreamingMethod {
    /// `Service.Method`.
    pub name: &'static str,
    /// Decides the server that answers the method.
    pub(crate) access: Access,
    /// The handler, which runs once the argument has arrived.
    pub run: fn(&Request<'_>, &State, &Ctx) -> outcome::StreamOutcome,
    /// Whether the caller still has the permission that `run` required. Checked again while the stream is open.
    pub(crate) may_go_on: fn(&Request<'_>, &State, &Ctx) -> bool,
}

impl StreamingMethod {
    /// Returns the method's row in the method table.
    pub(crate) fn row(&self) -> &'static methods::Row {
        methods::Row::of(self.name)
    }
}

/// Error for an unknown method name, with the text that Go's net/rpc uses (R1.47).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownMethod(pub String);

/// Finds a method.
///
/// # Errors
/// `rpc: can't find service X`, `rpc: can't find method X` or `rpc: service/method request ill-formed: X`, with the
/// whole name as X.
pub fn method(name: &str) -> Result<&'static Method, UnknownMethod> {
    methods::find(name)
}

/// Returns the handler and the properties of a declared method.
pub(crate) fn served<M: methods::Served>(_: M) -> &'static Method {
    &methods::METHODS[M::AT]
}

/// Finds a streaming method.
///
/// # Errors
/// `Unknown rpc method: "X"`.
pub fn streaming_method(name: &str) -> Result<&'static StreamingMethod, UnknownMethod> {
    methods::find_streaming(name)
}

/// Runs a method on the body of a request. See `Request` for what the arguments mean.
pub fn run_call(
    method: &Method,
    body: &[u8],
    base: u64,
    caller: &Caller,
    last_run: bool,
    state: &State,
    ctx: &Ctx,
) -> Outcome {
    (method.run)(&Request { method: method.name, body, base, caller, last_run }, state, ctx)
}

/// Runs a streaming method on its argument.
pub fn run_streaming(
    method: &StreamingMethod,
    body: &[u8],
    base: u64,
    caller: &Caller,
    state: &State,
    ctx: &Ctx,
) -> outcome::StreamOutcome {
    (method.run)(&Request { method: method.name, body, base, caller, last_run: true }, state, ctx)
}

/// Builds the reply to a write after its proposal was applied. `state` includes the write.
pub fn finish(finish: &Finish, resolved: &Resolved, state: &State, ctx: &Ctx) -> Outcome {
    let index = resolved.index;
    if let ApplyResult::Refused(text) = &resolved.result {
        return into_outcome(Err(match finish {
            Finish::NamespaceDelete => namespace::refused(text, ctx).into(),
            _ => stored(text),
        }));
    }
    into_outcome(match finish {
        Finish::Nothing => Ok(Outcome::Reply(Reply::default())),
        Finish::NodeRegister { node_id, direct, sign } => {
            node::registration::finish(node_id, *direct, *sign, index, state, ctx)
        }
        Finish::NodeUpdateStatus { node_id, direct, sign } => {
            node::heartbeat::finish(node_id, *direct, *sign, index, state, ctx)
        }
        Finish::NodeDeregister { node_ids } => node::admin::finish_deregister(node_ids, index),
        Finish::NodeUpdateDrain { .. } => node::admin::finish_drain(index),
        Finish::NodeUpdateEligibility => node::admin::finish_eligibility(index),
        Finish::WriteMeta | Finish::NamespaceDelete | Finish::KeyringDelete { .. } => {
            Ok(body(&GenericResponse { meta: WriteMeta { index: index.0 } }))
        }
        Finish::Warnings(warnings) => {
            Ok(body(&WarningsResponse { meta: WriteMeta { index: index.0 }, warnings: warnings.clone() }))
        }
        Finish::VarApply(of) => var::write::finish_apply(of, resolved, state, ctx),
        Finish::VarTxn(of) => var::write::finish_txn(of, resolved, state, ctx),
        Finish::LockRenew { namespace, path, lock_id } => var::lock::finish_renew(namespace, path, lock_id, state),
        Finish::AclTokens(accessor_ids) => acl::tokens::finish_upsert(accessor_ids, index, state, ctx),
        Finish::AclRoles(ids) => acl::roles::finish_upsert(ids, index, state),
        Finish::ConsulAcl { kind, id } => acl::consul::finish(kind, id, index, state, ctx),
        Finish::OneTimeToken(accessor_id) => acl::one_time::finish_make(accessor_id, index, state, ctx),
        Finish::Exchanged(accessor_id) => acl::one_time::finish_exchange(accessor_id, index, state, ctx),
        Finish::KeyringRotate { full } => operator::keyring::finish_rotate(*full, index, state),
        Finish::AutopilotSet => operator::autopilot::finish_set(&resolved.result),
        Finish::SchedulerSet => operator::autopilot::finish_set_scheduler(index, &resolved.result),
        Finish::SessionOpen { key, ttl } => session::finish_open(key, *ttl, index),
        Finish::SessionKept { id, ttl } => session::finish_keep_alive(*id, *ttl, index),
        Finish::KvWrite { .. } => kv::write::finish(resolved, ctx),
        Finish::KvSessionCreated(id) => kv::session::finish_create(id, index),
        Finish::KvSessionRenewed(id) => kv::session::finish_renew(id, index, state, ctx),
        Finish::ServicePublish(reply) => {
            Ok(body(&ServicePublishResponse { meta: WriteMeta { index: index.0 }, ..(**reply).clone() }))
        }
        Finish::Decided(ReplyResult::Error(text)) => Err(stored(text)),
        Finish::Decided(result) => Ok(Outcome::Reply(Reply::of(result.clone()))),
    })
}

/// A request, as a handler sees it.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    /// The method's name.
    pub method: &'a str,
    /// The body: one msgpack value.
    pub body: &'a [u8],
    /// Offset of the body in its stream, for positions in decode errors.
    pub base: u64,
    /// The connection that the request arrived on.
    pub caller: &'a Caller,
    /// True when a parked query is run for the last time: it must answer, not park.
    pub last_run: bool,
}

/// Information about the connection that a request arrived on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The remote address.
    pub peer: SocketAddr,
    /// Names in the verified client certificate (common name and DNS names), when there is one.
    pub tls_names: Option<Arc<[String]>>,
    /// The node that has authenticated on this connection.
    pub proven_node: Option<ProvenNode>,
    /// The caller's certificates and relay.
    pub provenance: Provenance,
}

impl Caller {
    /// Creates a caller of which only the address is known.
    pub fn at(peer: SocketAddr) -> Caller {
        Caller { peer, tls_names: None, proven_node: None, provenance: Provenance::default() }
    }

    /// Whether the caller has connected over loopback, to this process or to a forwarder that may vouch for that.
    pub(crate) fn is_on_loopback(&self) -> bool {
        self.provenance.is_on_loopback.unwrap_or_else(|| self.peer.ip().to_canonical().is_loopback())
    }
}

/// Numbers of callers that wait for locks, by namespace and path.
pub(crate) type WaitersByLock = BTreeMap<(Arc<str>, Arc<str>), u64>;

/// The instances of services that a shortage refuses. Each scope includes the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalScope {
    /// Those that are not stored yet.
    New,
    /// Those that would take more memory.
    Larger,
    /// Those that would change, unless they only become unlisted.
    Changed,
}

/// A handler's read-only context beside the state. Except for the per-request fields, it is the same for all requests
/// in one turn of the event loop.
#[derive(Clone, Debug)]
pub struct Ctx {
    /// The server's identity and settings.
    pub server: Arc<ServerInfo>,
    /// Whether the caller's agent denies what no rule covers, whatever `consul.default_policy` says here.
    pub denies_by_default: bool,
    /// The leader's `ip:port`; empty if unknown.
    pub leader_rpc_addr: Arc<str>,
    /// ID of this server's cluster; empty until it has one.
    pub cluster_id: Arc<str>,
    /// Whether this server leads and is ready for consistent reads.
    pub is_leader: bool,
    /// Raft's last term, index and applied index, for Status.RaftStats.
    pub raft: RaftStatus,
    /// All servers of this region, this one included.
    pub servers: Arc<[ServerEntry]>,
    /// Time since the leader was heard; zero on the leader, [`Duration::MAX`] when never.
    pub last_contact: Duration,
    /// Whether a leader is known.
    pub known_leader: bool,
    /// Wall-clock time, read once for this request.
    pub wall: WallTime,
    /// The HeartbeatTTL to send to an agent, drawn for this request.
    pub heartbeat_ttl: Duration,
    /// Random seed for the IDs that this request generates.
    pub seed: u64,
    /// Session ID and sequence number of the current write. A generated lock ID derives from them, so a retry gets the
    /// same.
    pub stamp: Option<Arc<WriteStamp>>,
    /// For a parked query that runs again, the value of its last `Park::shown`.
    pub shown: Option<outcome::Shown>,
    /// Credentials of the servers linked to this one, by server ID. None is empty.
    pub passes: Arc<BTreeMap<String, SessionKey>>,
    /// Signs node identities, once there is a key.
    pub signer: Option<Arc<auth::identity::Signer>>,
    /// For a job on the handler pool: set once nobody waits for it any more.
    pub is_abandoned: Option<Arc<AtomicBool>>,
    /// The previous signing key.
    pub older_signer: Option<Arc<auth::identity::Signer>>,
    /// Encrypts and decrypts the items of variables, once there is a key.
    pub cipher: Option<Arc<var::encryption::VariableCipher>>,
    /// The recent results of fetching the keys of auth methods.
    pub fetched_keys: Arc<BTreeMap<KeySource, FetchedKeys>>,
    /// The number in `acl-bootstrap-reset` of the data folder, when that file is there.
    pub acl_bootstrap_reset: Option<u64>,
    /// The reason why that file cannot be used, if it is there.
    pub acl_bootstrap_reset_fault: Option<String>,
    /// Number of callers waiting for the requested variable's lock. The server sets it for Holdfast.LockRead.
    pub lock_waiters: u64,
    /// Number of waiting callers of every lock that has any. The server sets it for Holdfast.LockList.
    pub waiters_by_lock: Option<Arc<WaitersByLock>>,
    /// Statistics as JSON. The server sets them for Holdfast.AgentSelf.
    pub stats_json: Option<Arc<str>>,
    /// Time at which the requested node's newest connection was established. The server sets it for Status.HasNodeConn
    /// if the node is connected.
    pub node_conn_established: Option<WallTime>,
    /// Time since the requested node's last heartbeat. The server sets it for Holdfast.NodeHeard if it has received one
    /// since it became leader.
    pub node_heard: Option<Duration>,
    /// The reason why the disk takes no growth, if any. The server sets it for Holdfast.ServicePublish.
    pub growth_refusal: Option<Arc<str>>,
    /// The instances to which `growth_refusal` applies.
    pub refusal_scope: RefusalScope,
    /// The room for new and larger instances, while the data is full. The server sets it for Holdfast.ServicePublish.
    pub instance_reserve: Option<reserve::InstanceReserve>,
    /// Whether a member may lack the command `Extended`. The server sets it for the methods that register instances.
    pub has_earlier_member: bool,
    /// Age of this server's state, if it hears the leader but does not keep up with it.
    pub behind_for: Option<Duration>,
    /// Time for which failed checks and silent agents may have gone unrecorded for lack of disk space, if they may.
    pub health_unrecorded_for: Option<Duration>,
    /// The open connections. The server sets them for Holdfast.Connections.
    pub connections: Option<Arc<ConnectionsResponse>>,
    /// This server's health conditions, the worst first.
    pub conditions: Arc<[HealthCondition]>,
    /// The memory that this process may use, in bytes.
    pub memory_bytes: usize,
    /// The part of it that data and connections took when they were last measured.
    pub taken_bytes: usize,
    /// For the figures of a tree's history: the room of both histories.
    pub history_space: history::HistorySpace,
    /// The latest ranges of indexes that were skipped after the database may have lost writes.
    pub skipped_indexes: Arc<[std::ops::Range<u64>]>,
    /// The reachability of the linked sites, as this server sees it.
    pub sites: Arc<BTreeMap<String, site::SiteReach>>,
}

impl Ctx {
    /// Whether the caller may do what no rule of Consul's policies covers.
    pub(crate) fn consul_allows(&self) -> bool {
        self.server.allows_by_default() && !self.denies_by_default
    }

    /// The context of a server that knows no leader, no other server and no key.
    pub fn new(server: ServerInfo, wall: WallTime) -> Ctx {
        Ctx {
            server: Arc::new(server),
            denies_by_default: false,
            has_earlier_member: false,
            leader_rpc_addr: "".into(),
            cluster_id: "".into(),
            is_leader: false,
            raft: RaftStatus::default(),
            servers: Arc::new([]),
            last_contact: Duration::MAX,
            known_leader: false,
            wall,
            heartbeat_ttl: Duration::ZERO,
            seed: 0,
            stamp: None,
            shown: None,
            passes: Arc::default(),
            signer: None,
            is_abandoned: None,
            older_signer: None,
            cipher: None,
            fetched_keys: Arc::default(),
            acl_bootstrap_reset: None,
            acl_bootstrap_reset_fault: None,
            lock_waiters: 0,
            waiters_by_lock: None,
            stats_json: None,
            node_conn_established: None,
            node_heard: None,
            growth_refusal: None,
            refusal_scope: RefusalScope::New,
            instance_reserve: None,
            behind_for: None,
            health_unrecorded_for: None,
            connections: None,
            conditions: Arc::new([]),
            memory_bytes: usize::MAX,
            taken_bytes: 0,
            history_space: history::HistorySpace::default(),
            skipped_indexes: Arc::new([]),
            sites: Arc::default(),
        }
    }
}
