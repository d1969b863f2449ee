//! Requests and replies of Variables.*, and of holdfast's own methods for locks and multi-variable transactions.
//!
//! Source: Nomad `nomad/structs/variables.go`. `Fence`, `Owner`, `WaitTime` and `KeepItems` are extensions, which Nomad
//! ignores. A reply includes them only if they are not 0, or if it differs from Nomad's anyway.

pub mod history;

use std::collections::BTreeMap;

use crate::wire::body::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};
use crate::wire::msgpack::Raw;
use crate::wire_structs;

wire_structs! {
    /// A lock, as a variable carries it.
    pub struct VariableLock {
        /// The lock ID, a bearer secret. Empty for callers that do not hold the lock.
        id: String = "ID",
        /// Nanoseconds.
        ttl: i64 = "TTL",
        /// Nanoseconds.
        lock_delay: i64 = "LockDelay",
    }
    /// A variable in a request. Replies encode it by hand, copying the items in their stored encoding.
    pub struct Variable {
        /// Empty means the request's.
        namespace: String = "Namespace",
        /// The path.
        path: String = "Path",
        /// The variable's lock.
        lock: Option<VariableLock> = "Lock",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Nanoseconds since the Unix epoch.
        create_time: i64 = "CreateTime",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
        /// Nanoseconds since the Unix epoch.
        modify_time: i64 = "ModifyTime",
        /// Names and values.
        items: Option<BTreeMap<String, String>> = "Items",
    }
    /// A variable without its items, as returned by lists and by RenewLock.
    pub struct VariableMetadata {
        /// The variable's namespace.
        namespace: String = "Namespace",
        /// The path.
        path: String = "Path",
        /// The variable's lock.
        lock: Option<VariableLock> = "Lock",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Nanoseconds since the Unix epoch.
        create_time: i64 = "CreateTime",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
        /// Nanoseconds since the Unix epoch.
        modify_time: i64 = "ModifyTime",
    }
    /// Arguments of Variables.Apply.
    pub struct VariablesApplyRequest {
        /// `set`, `cas`, `delete`, `delete-cas`, `lock-acquire` or `lock-release`.
        op: String = "Op",
        /// The variable.
        var: Option<Variable> = "Var",
        /// Extension: above 0, refuse below this fence (R8.1).
        fence: u64 = "Fence",
        /// Extension: human-readable name of the lock's new holder.
        owner: String = "Owner",
        /// Extension: nanoseconds that a lock-acquire waits for its turn; 0 answers at once (R8.28).
        wait_time: i64 = "WaitTime",
        /// Extension: whether a lock-acquire keeps the items of an existing variable instead of those in the request,
        /// so that the holder need not read them first. A lock-acquire without items always keeps them.
        keep_items: bool = "KeepItems",
        /// Extension: whether to refuse the write if its namespace neither exists nor holds variables or history.
        check_namespace: bool = "CheckNamespace",
        ..write: WriteRequest,
    }
    /// Reply of Variables.Apply, as clients read it. `Fence` is an extension, left out when 0.
    pub struct VariablesApplyResponse {
        /// As asked.
        op: String = "Op",
        /// As asked.
        input: Option<Variable> = "Input",
        /// `ok`, `conflict` or `conflict-redacted`.
        result: String = "Result",
        /// Always nil.
        error: Raw = "Error",
        /// The conflicting variable.
        conflict: Option<Variable> = "Conflict",
        /// As written.
        output: Option<Variable> = "Output",
        /// Extension: the variable's fence after the write.
        fence: u64 = "Fence",
        ..meta: WriteMeta,
    }
    /// Arguments of Variables.Read.
    pub struct VariablesReadRequest {
        /// The path.
        path: String = "Path",
        ..query: QueryOptions,
    }
    /// Reply of Variables.Read, as clients read it.
    pub struct VariablesReadResponse {
        /// nil when there is none.
        data: Option<Variable> = "Data",
        ..meta: QueryMeta,
    }
    /// Reply of Variables.List.
    pub struct VariablesListResponse {
        /// In the order of namespace and path.
        data: Vec<VariableMetadata> = "Data",
        ..meta: QueryMeta,
    }
    /// Arguments of Variables.RenewLock.
    pub struct VariablesRenewLockRequest {
        /// The path.
        path: String = "Path",
        /// The lock's id.
        lock_id: String = "LockID",
        ..write: WriteRequest,
    }
    /// Reply of Variables.RenewLock.
    pub struct VariablesRenewLockResponse {
        /// The variable.
        var_meta: Option<VariableMetadata> = "VarMeta",
        ..meta: WriteMeta,
    }
    /// One write of a `Holdfast.VariablesTxn`.
    pub struct TxnOp {
        /// `set`, `cas`, `delete` or `delete-cas`.
        op: String = "Op",
        /// The variable.
        var: Option<Variable> = "Var",
        /// Above 0: refuse below this fence.
        fence: u64 = "Fence",
    }
    /// Arguments of `Holdfast.VariablesTxn`: all or nothing (R8.29).
    pub struct TxnRequest {
        /// In order; at most 64, each of another variable.
        ops: Vec<TxnOp> = "Ops",
        /// Whether to refuse all writes if the namespace of one neither exists nor holds variables or history.
        check_namespace: bool = "CheckNamespace",
        ..write: WriteRequest,
    }
    /// The result of one write in a transaction.
    pub struct TxnResult {
        /// `ok`, `conflict`, `conflict-redacted`, or `skipped` beside a conflict.
        result: String = "Result",
        /// The conflicting variable.
        conflict: Option<Variable> = "Conflict",
        /// As written; nil for deletes.
        output: Option<VariableMetadata> = "Output",
    }
    /// Reply of `Holdfast.VariablesTxn`.
    pub struct TxnResponse {
        /// `ok` when all was written, `conflict` when nothing was.
        result: String = "Result",
        /// One for each write.
        results: Vec<TxnResult> = "Results",
        ..meta: WriteMeta,
    }
    /// The status of a lock, without its ID. Requires the capability `lock-read` (R8.10).
    pub struct LockStub {
        /// The variable's namespace.
        namespace: String = "Namespace",
        /// The variable's path.
        path: String = "Path",
        /// Whether it is held; a fence outlives its lock.
        held: bool = "Held",
        /// Human-readable name of the holder.
        owner: String = "Owner",
        /// Nanoseconds since the Unix epoch when it was acquired.
        since: i64 = "Since",
        /// Nanoseconds since the Unix epoch when it ends unless it is renewed.
        deadline: i64 = "Deadline",
        /// Nanoseconds.
        ttl: i64 = "TTL",
        /// Nanoseconds.
        lock_delay: i64 = "LockDelay",
        /// Rises with each acquire and never repeats.
        fence: u64 = "Fence",
        /// Callers that wait for their turn, on the server that answers.
        waiters: u64 = "Waiters",
    }
    /// Reply of `Holdfast.LockList` (arguments: the options of a list).
    pub struct LockListResponse {
        /// In the order of namespace and path.
        locks: Vec<LockStub> = "Locks",
        ..meta: QueryMeta,
    }
    /// Arguments of `Holdfast.LockRead`.
    pub struct LockReadRequest {
        /// The variable's path.
        path: String = "Path",
        ..query: QueryOptions,
    }
    /// Reply of `Holdfast.LockRead`.
    pub struct LockReadResponse {
        /// nil when the variable is not there or never had a lock.
        lock: Option<LockStub> = "Lock",
        ..meta: QueryMeta,
    }
    /// Arguments of `Holdfast.FencesForget`, for operators: the request's namespace, or `*` for the floor of all.
    pub struct FencesForgetRequest {
        ..write: WriteRequest,
    }
    /// Arguments of `Holdfast.LockBreak` (capability `destroy`).
    pub struct LockBreakRequest {
        /// The variable's path.
        path: String = "Path",
        ..write: WriteRequest,
    }
}
