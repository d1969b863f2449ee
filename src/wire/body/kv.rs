//! Requests and replies of the `Holdfast.KV*` methods, which serve Consul's keys and sessions.
//!
//! The namespace of a request is ignored: the servers' `consul.namespace` applies to all keys.

use std::sync::Arc;

use crate::wire::msgpack::Bytes;
use crate::wire_structs;

use super::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};

/// Maximum length of a key in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 4_096;
/// Maximum size of a value in bytes. Terraform splits a larger state into pieces of exactly this size.
pub(crate) const MAX_VALUE_BYTES: usize = 512 * 1024;
/// Maximum size of all keys and values of a transaction in bytes, which fits any single write.
pub(crate) const MAX_TXN_BYTES: usize = MAX_VALUE_BYTES + MAX_KEY_BYTES;
/// Maximum number of operations in a transaction.
pub(crate) const MAX_TXN_OPS: usize = 128;

wire_structs! {
    /// A key with its value.
    pub struct KvEntry {
        /// The key.
        key: Arc<str> = "Key",
        /// The value; empty in the results of a transaction.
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

    /// Arguments of Holdfast.KVRead.
    pub struct KvReadRequest {
        /// The key.
        key: String = "Key",
        ..query: QueryOptions,
    }

    /// Arguments of Holdfast.KVList. The prefix is that of the query options.
    pub struct KvListRequest {
        /// Whether to return only names.
        keys_only: bool = "KeysOnly",
        /// With `keys_only`: cuts each name after the first occurrence of this text behind the prefix.
        separator: String = "Separator",
        ..query: QueryOptions,
    }

    /// Reply of Holdfast.KVRead and Holdfast.KVList.
    pub struct KvReadResponse {
        /// The entries, in byte order.
        entries: Vec<KvEntry> = "Entries",
        /// The names, if only those were requested.
        keys: Vec<Arc<str>> = "Keys",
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
        ..outcome: KvTxnOutcome,
        ..meta: WriteMeta,
    }

    /// Arguments of Holdfast.KVSessionCreate.
    pub struct KvSessionCreateRequest {
        /// The client's name for the session.
        name: String = "Name",
        /// The client's host; only stored.
        node: String = "Node",
        /// The TTL as a Go duration string. The session ends twice this time after its last renewal.
        ttl: String = "TTL",
        /// Nanoseconds after the session's end for which nobody can acquire its keys.
        lock_delay: i64 = "LockDelay",
        /// `release` (also if empty) or `delete`.
        behavior: String = "Behavior",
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
        /// Time at which the session ends unless it is renewed, in nanoseconds since the Unix epoch.
        deadline: i64 = "Deadline",
        /// Number of keys that the session holds.
        held_keys: u64 = "HeldKeys",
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
