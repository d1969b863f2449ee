//! The outcomes of a handler: a reply, a wait, a write, a call to a node, or a stream.

mod streams;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::streams::{EventFilter, MonitorOptions, StreamOutcome, VariablePermissions};
use crate::api::acl::jwt::keys::KeySource;
use crate::base::id::Index;
use crate::state::ApplyResult;
use crate::state::watch::WatchKey;
use crate::wire::body::consul_acl;
use crate::wire::body::service::ServicePublishResponse;
use crate::wire::body::session::SessionKey;
use crate::wire::class::{Class, ErrorCode, ErrorKind};
use crate::wire::entry::Command;
use crate::wire::entry::var::VarOpKind;

use super::ProvenNode;
use super::reserve::ReservedWrite;

/// The action that a handler asks the server to take for its request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// Answer.
    Reply(Reply),
    /// Park the query until a watched key changes, then run it again: nothing is newer than the caller's index.
    Park(Park),
    /// Propose a write, then continue with [`super::finish`].
    Propose {
        /// The command to propose.
        command: Command,
        /// The continuation that builds the reply.
        finish: Finish,
    },
    /// Like [`Outcome::Propose`], if the reserve for nodes and instances still covers the write. If not, the handler
    /// runs again.
    ProposeFromReserve(Box<ReservedWrite>),
    /// Forward the request to a node over the connection that it dialled, and return the node's reply.
    ToNode(ToNode),
    /// Wait in a lock's queue, then run the handler again from the start. On timeout, run it one last time.
    Queue(Queue),
    /// Generate a key and store it on disk, then continue with [`super::finish`], with the key's ID in place of
    /// [`super::Resolved::result`]. The server proposes [`Command::SigningKeyAdd`] for the key.
    MakeKey {
        /// Whether the key's entry also replaces the recovery key, and begins a full rotation.
        replaces_recovery_key: bool,
        /// The continuation that builds the reply.
        finish: Finish,
    },
    /// Fetch the keys of an auth method, then run the handler a last time, whatever the result is.
    FetchKeys(KeyWait),
    /// Take a prepared query to other sites, until one has an instance.
    FailOver(Box<FailOver>),
    /// Change the cluster's membership or leader, through raft's own configuration.
    Cluster {
        /// The change to make.
        change: ClusterChange,
        /// The reply to send once the change is made.
        reply: Box<Reply>,
    },
}

/// A prepared query for which this site has no instance.
#[derive(Clone, Debug, PartialEq)]
pub struct FailOver {
    /// The sites to ask, in order.
    pub(crate) sites: Vec<String>,
    pub(crate) request: crate::wire::body::catalog::CatalogRequest,
    /// The reply if none of them has an instance either.
    pub(crate) otherwise: Arc<[u8]>,
}

/// A wait for the keys of an auth method, which arrive in [`super::Ctx::fetched_keys`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWait {
    pub(crate) source: KeySource,
    /// The longest wait.
    pub(crate) limit: Duration,
}

/// A change to the cluster that is not a write to the state. IDs are server UUIDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// Remove a member.
    RemovePeer {
        /// ID of the server to remove.
        id: String,
    },
    /// Transfer leadership to another voter.
    TransferLeadership {
        /// ID of the new leader; `None` selects the best candidate.
        to: Option<String>,
    },
    /// Generate a new secret with which the servers authenticate each other.
    RotateSecret,
}

/// A wait for a variable's lock (R8.28). Callers are served in order of arrival at this server: the first runs when the
/// lock is free, and the others keep waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// The variable's namespace.
    pub namespace: Arc<str>,
    /// The variable's path.
    pub path: Arc<str>,
    /// The caller's maximum wait, counted from the call's arrival.
    pub wait: Duration,
}

/// An answer.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reply {
    /// The body, one msgpack value, or the text of an error.
    pub result: ReplyResult,
    /// Side effects to perform, in order, before the reply is sent.
    pub effects: Vec<Effect>,
    /// The kind of the error, if the result is one.
    pub kind: ErrorKind,
    /// Its class; `None` is a refusal.
    pub class: Option<Class>,
}

impl Reply {
    /// Returns a reply with a body, or with an error of no particular kind.
    pub(crate) fn of(result: ReplyResult) -> Reply {
        Reply { result, effects: Vec::new(), kind: ErrorKind::Other, class: None }
    }

    /// Returns a reply with an error.
    pub(crate) fn error(kind: ErrorKind, text: impl Into<String>) -> Reply {
        Reply { kind, ..Reply::of(ReplyResult::Error(text.into())) }
    }

    /// Returns the code of a handler's error.
    pub(crate) fn code(&self) -> ErrorCode {
        ErrorCode { class: self.class.unwrap_or(Class::Refused), kind: self.kind }
    }
}

/// A body, or the text of an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyResult {
    /// The body, shared so that equal parked queries can be answered with one.
    Body(Arc<[u8]>),
    /// The error of the method; the stream stays usable.
    Error(String),
    /// The arguments could not be read: the error is sent, then the stream is closed (R1.45).
    BadArguments(String),
}

impl Default for ReplyResult {
    fn default() -> Self {
        ReplyResult::Body(Arc::from(crate::wire::rpc::EMPTY_BODY))
    }
}

/// A side effect that the server performs along with a reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Marks the connection as authenticated for this node (only if the request was not forwarded).
    ProveNode(ProvenNode),
    /// Records that this connection leads to the node (only if the request was not forwarded).
    BindNode(Arc<str>),
    /// Sets the node's heartbeat timer to the TTL that it was sent ([`super::Ctx::heartbeat_ttl`]) plus the grace
    /// period.
    ResetHeartbeat(Arc<str>),
    /// The node is gone: its timer is dropped.
    ClearHeartbeat(Arc<str>),
    /// Makes the heartbeat timer of a node whose agent is stopping expire soon.
    ShortenHeartbeat(Arc<str>),
    /// Removes a node once its agent counts as silent, unless the agent goes on pinging.
    RemoveIfSilent(Arc<str>),
    /// A write that follows from this one and that nobody waits for.
    Propose(Command),
    /// Read the configuration again, as SIGHUP does.
    Reload,
    /// Finish the calls in progress and shut down, as SIGTERM does.
    Drain,
    /// Replaces the reply with the counts of the heaviest clients.
    ReportUsage,
    /// Does nothing, and no handler returns it: the leader derives the work of re-encryption from the state.
    Reseal,
    /// Does nothing, and no handler returns it: every server sets a key aside when it applies the removal.
    ForgetKey(String),
    /// Records that a node agent is alive.
    Ping(Ping),
}

/// An authenticated ping of a node agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ping {
    pub(crate) node_id: Arc<str>,
    /// API index of the state at the time of the ping.
    pub(crate) index: u64,
    /// Time that the agent asks for beyond `heartbeat.unlist_after`.
    pub(crate) slack: Duration,
    /// Whether the node is ready and the stored health of its instances is current.
    pub(crate) may_list: bool,
    /// Whether the agent is stopping.
    pub(crate) is_leaving: bool,
    /// Whether the machine is shutting down, so that its instances must not be listed.
    pub(crate) withdraws: bool,
}

/// A wait for a change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Park {
    /// Wake on any of these.
    pub keys: Vec<WatchKey>,
    /// The caller's maximum wait, or zero for the default. Not yet clamped or jittered.
    pub max_query_time: Duration,
    /// Side effects to perform at once, when the call is first parked.
    pub effects: Vec<Effect>,
    /// The answer that the caller has, for a query that shows only a selection of what it watches.
    pub shown: Option<Shown>,
    /// The token whose permissions the wait depends on. The table of methods replaces it with the keys of those.
    pub auth_token: Option<Redacted>,
}

/// The contents of a blocking query's answer at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shown {
    pub(super) index: u64,
    pub(super) digest: [u8; 16],
}

impl Shown {
    /// Asks for one more run with this value, which finds the contents for all callers that wait together.
    pub(crate) const WANTED: Shown = Shown { index: 0, digest: [0; 16] };
}

/// The continuation of a write: the parts of the request that are needed to build the reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Finish {
    /// No caller waits for the write.
    Nothing,
    /// Node.Register.
    NodeRegister {
        /// The node.
        node_id: Arc<str>,
        /// Whether the request came straight from the agent.
        direct: bool,
        /// Whether an identity is to be signed.
        sign: bool,
    },
    /// Node.UpdateStatus.
    NodeUpdateStatus {
        /// The node.
        node_id: Arc<str>,
        /// Whether the request came straight from the agent.
        direct: bool,
        /// Whether an identity is to be signed.
        sign: bool,
    },
    /// Node.Deregister and Node.BatchDeregister.
    NodeDeregister {
        /// The nodes.
        node_ids: Vec<Arc<str>>,
    },
    /// Node.UpdateDrain.
    NodeUpdateDrain {
        /// The node.
        node_id: Arc<str>,
    },
    /// Node.UpdateEligibility.
    NodeUpdateEligibility,
    /// A reply that holds the index only (WriteMeta).
    WriteMeta,
    /// Like [`Finish::WriteMeta`], with warnings for the caller.
    Warnings(Vec<String>),
    /// Variables.Apply: what the reply repeats of the request.
    VarApply(Box<VarFinish>),
    /// Variables.RenewLock.
    LockRenew {
        /// The variable's namespace.
        namespace: Arc<str>,
        /// The variable's path.
        path: Arc<str>,
        /// The lock ID that the caller presented.
        lock_id: Redacted,
    },
    /// Holdfast.VariablesTxn.
    VarTxn(Box<[VarFinish]>),
    /// ACL.Bootstrap and ACL.UpsertTokens: accessors of the written tokens.
    AclTokens(Vec<String>),
    /// ACL.UpsertRoles: IDs of the written roles.
    AclRoles(Vec<String>),
    /// ACL.UpsertOneTimeToken: the accessor of the token that it stands for.
    OneTimeToken(String),
    /// ACL.ExchangeOneTimeToken: the accessor of the token to return.
    Exchanged(String),
    /// Namespace.DeleteNamespaces.
    NamespaceDelete,
    /// Keyring.Rotate.
    KeyringRotate {
        /// Whether to re-encrypt all variables with the new key.
        full: bool,
    },
    /// Keyring.Delete.
    KeyringDelete {
        /// ID of the deleted key.
        key_id: String,
    },
    /// Operator.AutopilotSetConfiguration: a bare boolean.
    AutopilotSet,
    /// Operator.SchedulerSetConfiguration.
    SchedulerSet,
    /// Session.Open.
    SessionOpen {
        /// The key with which the owner authenticates.
        key: SessionKey,
        /// The session's TTL in nanoseconds.
        ttl: i64,
    },
    /// Session.KeepAlive.
    SessionKept {
        /// The session's ID.
        id: u64,
        /// The session's TTL in nanoseconds.
        ttl: i64,
    },
    /// Holdfast.KVApply, Holdfast.KVBatch and Holdfast.KVTxn.
    KvWrite {
        /// The caller's name, for the history of keys. A stored result lacks it.
        author: Arc<str>,
    },
    /// Holdfast.KVSessionCreate: the session's ID.
    KvSessionCreated(Arc<str>),
    /// Holdfast.KVSessionRenew: the session's ID.
    KvSessionRenewed(Arc<str>),
    /// Holdfast.ServicePublish and its parts, with the reply apart from its index.
    ServicePublish(Box<ServicePublishResponse>),
    /// A resent write that its handler answered without a change. The entry only takes the write's sequence number.
    Decided(ReplyResult),
    /// Holdfast.ConsulACLWrite that has created or updated one object, and Holdfast.ConsulLogin.
    ConsulAcl {
        /// One of [`consul_acl::kind`].
        kind: String,
        /// The object's ID or accessor.
        id: String,
    },
}

impl Finish {
    /// Whether the reply has a secret that the request does not contain.
    pub(crate) fn hands_out_secret(&self) -> bool {
        match self {
            Finish::VarApply(write) => write.generates_lock_id,
            Finish::ConsulAcl { kind, .. } => matches!(kind.as_str(), consul_acl::kind::TOKEN),
            _ => matches!(self, Finish::AclTokens(_) | Finish::OneTimeToken(_) | Finish::Exchanged(_)),
        }
    }
}

/// A secret that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Redacted(pub String);

impl fmt::Debug for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden")
    }
}

/// The parts of a variable write's request that its reply needs.
#[derive(Clone, PartialEq)]
pub struct VarFinish {
    /// The requested operation.
    pub kind: VarOpKind,
    /// The namespace.
    pub namespace: Arc<str>,
    /// The path.
    pub path: Arc<str>,
    /// The variable of the request as the reply repeats it (`Input`), one msgpack map.
    pub input: Arc<[u8]>,
    /// The items as they were given, one msgpack map; empty for none.
    pub items: Arc<[u8]>,
    /// Whether an existing variable keeps its items instead.
    pub(crate) keep_items: bool,
    /// Whether the caller may read the variable.
    pub(crate) may_read: bool,
    /// Whether the caller may see locks' ids.
    pub(crate) management: bool,
    /// The lock ID that the caller presented or was assigned.
    pub(crate) lock_id: String,
    /// Whether the server has assigned that ID.
    pub(crate) generates_lock_id: bool,
    /// The fence that was demanded; 0 for none.
    pub(crate) fence: u64,
    /// The caller's name, for the variable's history.
    pub author: Arc<str>,
    /// Maximum time for which a lock-acquire queues; zero means that it is refused if the lock is held.
    pub wait: Duration,
}

impl fmt::Debug for VarFinish {
    /// Never shows items or a lock's id.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VarFinish({} {:?} {:?})", self.kind.as_word(), self.namespace, self.path)
    }
}

/// The result of an applied write.
#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    /// Index of the write's log entry.
    pub index: Index,
    /// The result of applying the entry.
    pub result: ApplyResult,
}

/// A call for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToNode {
    /// ID of the target node.
    pub node_id: Arc<str>,
    /// The method's name on the node.
    pub method: String,
    /// The body to send.
    pub body: Arc<[u8]>,
    /// The error when no server has a connection to the node (`No path to node`, coded where the method says so).
    pub(crate) no_path: String,
}
