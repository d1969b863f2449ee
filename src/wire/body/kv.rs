//! Requests and replies of the `Holdfast.KV*` methods, which serve Consul's keys and sessions.
//!
//! The namespace of a request is ignored: the servers' `consul.namespace` applies to all keys.

pub(crate) mod batch;
#[cfg(feature = "server")]
pub(crate) mod merged;

use std::sync::Arc;

use crate::wire::entry::kv::KvSessionChecks;
use crate::wire::msgpack::Bytes;
use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};

/// Maximum length of a key in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 4_096;
/// The default and least `consul.max_value_size`. Terraform splits a larger state into pieces of exactly this size.
pub(crate) const DEFAULT_VALUE_BYTES: usize = 512 * 1024;
/// Maximum number of operations in a transaction.
pub(crate) const MAX_TXN_OPS: usize = 128;

wire_structs! {
    /// A key with its value.
    pub struct KvEntry {
        /// The key.
        key: Arc<str> = "Key",
        /// The value; in the results of a transaction, empty unless the verb reads.
        value: Bytes = "Value",
        /// The client's flags.
        flags: u64 = "Flags",
        /// Number of times that the key got a new holder.
        lock_index: u64 = "LockIndex",
        /// ID of the session that holds the key, if any.
        session: Option<Arc<str>> = "Session",
        /// Index of the entry that created the key.
        create_index: u64 = "CreateIndex",
        /// Index of the last change.
        modify_index: u64 = "ModifyIndex",
    }

    /// The alternative to a key or prefix that has redundant slashes or dots.
    pub struct KvRedirect {
        /// The key or prefix without them.
        key: String = "Key",
        /// The text to reply with if the caller should read that one instead.
        location: String = "Location",
    }

    /// Arguments of Holdfast.KVRead.
    pub struct KvReadRequest {
        /// The key.
        key: String = "Key",
        /// The alternative if the key is missing.
        redirect: Option<KvRedirect> = "Redirect",
        ..query: QueryOptions,
        + {
            /// The keys of a forwarder's other callers; see [`batch`].
            other_keys: Vec<String> = "OtherKeys",
        }
    }

    /// Arguments of Holdfast.KVList. The prefix is that of the query options.
    pub struct KvListRequest {
        /// Whether to return only names.
        keys_only: bool = "KeysOnly",
        /// With `keys_only`: cuts each name after the first occurrence of this text behind the prefix.
        separator: String = "Separator",
        /// The alternative if the prefix has no keys.
        redirect: Option<KvRedirect> = "Redirect",
        ..query: QueryOptions,
    }

    /// Reply of Holdfast.KVRead and Holdfast.KVList.
    pub struct KvReadResponse {
        /// The entries, in byte order.
        entries: Vec<KvEntry> = "Entries",
        /// The names, if only those were requested.
        keys: Vec<Arc<str>> = "Keys",
        /// The location of the request's alternative, if that applies.
        location: String = "Location",
        ..meta: QueryMeta,
    }

    /// One operation of a write.
    pub struct KvOperation {
        /// The verb, as in Consul's transactions.
        verb: String = "Verb",
        /// The key, or the prefix of `delete-tree`.
        key: String = "Key",
        /// The value to store.
        value: Bytes = "Value",
        /// The flags to store.
        flags: u64 = "Flags",
        /// The ModifyIndex that `cas`, `delete-cas` and `check-index` demand.
        index: u64 = "Index",
        /// The session of `lock`, `unlock` and `check-session`.
        session: String = "Session",
    }

    /// Arguments of Holdfast.KVApply, which takes exactly one operation, and of Holdfast.KVTxn.
    ///
    /// With the further field `Location`, Holdfast.KVApply writes only a key that is stored.
    pub struct KvWriteRequest {
        /// The operations in order. Each sees the effects of the earlier ones, and all or none apply.
        ops: Vec<KvOperation> = "Ops",
        ..write: WriteRequest,
    }

    /// The reason why a transaction was not applied.
    pub struct KvTxnError {
        /// Position of the operation that failed, from 0.
        op_index: u64 = "OpIndex",
        /// The reason.
        what: String = "What",
    }

    /// The outcome of a transaction. Sessions store it with their results.
    pub struct KvTxnOutcome {
        /// One entry for each operation that yields one.
        results: Vec<KvEntry> = "Results",
        /// The first operation that failed, if any.
        error: Option<KvTxnError> = "Error",
    }

    /// Reply of Holdfast.KVApply and Holdfast.KVTxn.
    pub struct KvWriteResponse {
        /// Whether the conditions held, so that the operations took effect.
        applied: bool = "Applied",
        /// All operations that failed. Empty for the result of a `KvTxn` entry, which has only the first.
        errors: Vec<KvTxnError> = "Errors",
        ..outcome: KvTxnOutcome,
        ..meta: WriteMeta,
        + {
            /// The request's own `Location`, if nothing was written because its key is not stored.
            location: String = "Location",
        }
    }

    /// Arguments of Holdfast.KVTxnRead.
    pub struct KvTxnReadRequest {
        /// The operations, none of which changes a key.
        ops: Vec<KvOperation> = "Ops",
        ..query: QueryOptions,
    }

    /// Reply of Holdfast.KVTxnRead.
    pub struct KvTxnReadResponse {
        /// The entries that the operations yield, unless one has failed.
        results: Vec<KvEntry> = "Results",
        /// All operations that failed.
        errors: Vec<KvTxnError> = "Errors",
        ..meta: QueryMeta,
    }

    /// The credentials with which a node agent ties a session to its own node.
    pub struct KvSessionAgent {
        /// ID of the node.
        node_id: String = "NodeID",
        /// The node's secret.
        secret_id: String = "SecretID",
        /// Boot ID of the agent's machine, which tells it from a clone.
        boot_id: String = "BootID",
    }

    /// Arguments of Holdfast.KVSessionCreate and Holdfast.KVSessionCreateChecked.
    pub struct KvSessionCreateRequest {
        /// The client's name for the session.
        name: String = "Name",
        /// The client's host, or the name of the node that has the checks.
        node: String = "Node",
        /// The TTL as a Go duration string. The session ends twice this time after its last renewal.
        ttl: String = "TTL",
        /// Nanoseconds after the session's end for which nobody can acquire its keys.
        lock_delay: i64 = "LockDelay",
        /// `release` (also if empty) or `delete`.
        behavior: String = "Behavior",
        /// Whether the session has no TTL. An agent that is too old to name its node never sets this.
        without_ttl: bool = "WithoutTTL",
        /// With `without_ttl`: the agent whose node's loss ends the session.
        agent: Option<KvSessionAgent> = "Agent",
        /// The checks that end the session. An agent sets their node's ID if it is its own.
        checks: Option<KvSessionChecks> = "HealthChecks",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.KVSessionRenew and Holdfast.KVSessionDestroy.
    pub struct KvSessionRequest {
        /// ID of the session.
        id: String = "ID",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.KVSessionRead.
    pub struct KvSessionReadRequest {
        /// ID of the session.
        id: String = "ID",
        ..query: QueryOptions,
    }

    /// Arguments of Holdfast.KVSessionNode.
    pub struct KvSessionNodeRequest {
        /// The name of the sessions' host.
        node: String = "Node",
        ..query: QueryOptions,
    }

    /// A session.
    pub struct KvSessionStub {
        /// A UUID.
        id: Arc<str> = "ID",
        /// The client's name for the session.
        name: String = "Name",
        /// The client's host.
        node: String = "Node",
        /// The TTL as the client wrote it.
        ttl: String = "TTL",
        /// The lock delay in nanoseconds.
        lock_delay: i64 = "LockDelay",
        /// `release` or `delete`.
        behavior: String = "Behavior",
        /// The accessor of the token that created the session or, without ACLs, the caller's address.
        owner: Arc<str> = "Owner",
        /// Time at which the session ends unless it is renewed, in nanoseconds since the Unix epoch; 0 for never.
        deadline: i64 = "Deadline",
        /// Number of keys that the session holds.
        held_keys: u64 = "HeldKeys",
        /// ID of the node whose loss ends the session, if any.
        node_id: Option<Arc<str>> = "NodeID",
        /// The checks that end the session, if it names a stored one.
        checks: Option<KvSessionChecks> = "HealthChecks",
        /// Index of the entry that created the session.
        create_index: u64 = "CreateIndex",
    }

    /// Reply of Holdfast.KVSessionCreate.
    pub struct KvSessionCreateResponse {
        /// ID of the new session.
        id: Arc<str> = "ID",
        ..meta: WriteMeta,
    }

    /// Reply of Holdfast.KVSessionRenew, Holdfast.KVSessionRead and Holdfast.KVSessionList.
    pub struct KvSessionsResponse {
        /// The sessions, ordered by ID.
        sessions: Vec<KvSessionStub> = "Sessions",
        ..meta: QueryMeta,
    }
}

impl KvWriteResponse {
    /// Returns the reply to a write without results.
    pub(crate) fn of(index: u64, applied: bool) -> KvWriteResponse {
        KvWriteResponse { applied, meta: WriteMeta { index }, ..KvWriteResponse::default() }
    }
}
