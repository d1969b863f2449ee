//! The simulated clients' requests about variables and locks, with their encoding and the decoding of replies,
//! independently of any connection.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{
    TxnOp, TxnRequest, TxnResponse, Variable, VariableLock, VariablesApplyRequest, VariablesApplyResponse,
    VariablesListResponse, VariablesReadRequest, VariablesReadResponse, VariablesRenewLockRequest,
    VariablesRenewLockResponse,
};
use crate::wire::entry::var::{EncryptedItems, VarOpKind};
use crate::wire::msgpack::Msg;
use crate::wire::patch::{Patch, patched};

use super::requests::{nanos, options, write_request};

/// The variable paths used in a simulation; locks are taken on the last two.
pub(crate) const PATHS: [&str; 6] = ["app/a", "app/b", "app", "web", "lock/x", "lock/y"];
/// Prefixes that are listed.
pub(super) const PREFIXES: [&str; 4] = ["", "app", "app/", "lock/"];
/// Index in [`PATHS`] of the first lock path.
pub(in crate::sim) const FIRST_LOCK: usize = 4;
/// The namespace of all variables.
pub(crate) const NAMESPACE: &str = "default";
/// The item whose value is the nonce.
const ITEM: &str = "nonce";

/// Index of a path in [`PATHS`].
pub(crate) type PathNumber = usize;

/// One write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VarWrite {
    /// The kind of write.
    pub kind: VarOpKind,
    /// The target variable.
    pub path: PathNumber,
    /// The item's value; 0 for no items.
    pub nonce: u64,
    /// The expected ModifyIndex of a check-and-set.
    pub check: u64,
    /// The lock's id.
    pub(crate) lock_id: String,
    /// TTL of the lock to acquire.
    pub(crate) ttl: Duration,
    /// Delay of the lock to acquire.
    pub(crate) delay: Duration,
    /// The fence that the write presents; 0 for none.
    pub(crate) fence: u64,
    /// Time for which a lock acquisition may wait in the queue.
    pub wait: Duration,
    /// Size of an additional item that only makes the variable larger; 0 for none.
    pub(crate) padding_bytes: usize,
}

/// A request about variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VarRequest {
    /// Variables.Apply.
    Apply(VarWrite),
    /// Holdfast.VariablesTxn.
    Txn(Vec<VarWrite>),
    /// Variables.RenewLock.
    Renew {
        /// The locked variable.
        path: PathNumber,
        /// The lock's id.
        lock_id: String,
    },
    /// Variables.Read.
    Read {
        /// The variable to read.
        path: PathNumber,
        /// MinQueryIndex.
        min: u64,
        /// MaxQueryTime, nanoseconds.
        wait_nanos: u64,
        /// Whether the server that is asked answers, after a read index. Otherwise the leader does, under its lease.
        consistent: bool,
    },
    /// A stale Variables.Read, which any server answers from its own state.
    Glance {
        /// The variable to read.
        path: PathNumber,
    },
    /// Variables.List.
    List {
        /// The path prefix.
        prefix: &'static str,
        /// MinQueryIndex.
        min: u64,
        /// MaxQueryTime, nanoseconds.
        wait_nanos: u64,
    },
}

/// A variable as a reply showed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenVar {
    /// The variable's ModifyIndex.
    pub modify_index: u64,
    /// The item's value; 0 for no items.
    pub nonce: u64,
    /// Whether it is locked.
    pub(crate) locked: bool,
}

/// A decoded reply about variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VarReply {
    /// Writes at this index: whether they were done, and the fence of the first where it has one.
    Written {
        /// The index.
        index: u64,
        /// Whether the writes succeeded rather than conflicted.
        ok: bool,
        /// The variable's fence.
        fence: u64,
    },
    /// The lock was renewed.
    Renewed,
    /// The index, and the variable if there is one.
    Read(u64, Option<SeenVar>),
    /// The reply to a stale read.
    Glanced {
        /// The index.
        index: u64,
        /// The variable, if there is one.
        seen: Option<SeenVar>,
        /// The server's reported time since its last contact with the leader.
        last_contact: Duration,
    },
    /// The index, and the ModifyIndex of each.
    List(u64, BTreeMap<PathNumber, u64>),
}

impl VarRequest {
    /// Whether it may change something.
    pub fn writes(&self) -> bool {
        matches!(self, VarRequest::Apply(_) | VarRequest::Txn(_) | VarRequest::Renew { .. })
    }

    /// MinQueryIndex and MaxQueryTime in nanoseconds of a read.
    pub fn query(&self) -> Option<(u64, u64)> {
        match self {
            VarRequest::Read { min, wait_nanos, .. } | VarRequest::List { min, wait_nanos, .. } => {
                Some((*min, *wait_nanos))
            }
            _ => None,
        }
    }

    /// Returns the longest time that the request allows the server to block.
    pub fn wait(&self) -> Duration {
        match self {
            VarRequest::Apply(write) => write.wait,
            other => other.query().map_or(Duration::ZERO, |(_, nanos)| Duration::from_nanos(nanos / 16 * 17)),
        }
    }

    /// Returns all writes in the request.
    pub(crate) fn all_writes(&self) -> &[VarWrite] {
        match self {
            VarRequest::Apply(write) => std::slice::from_ref(write),
            VarRequest::Txn(writes) => writes,
            _ => &[],
        }
    }

    /// Returns whether the request reads this path.
    pub(crate) fn reads(&self, path: &str) -> bool {
        match self {
            VarRequest::Read { path: own, .. } => PATHS.get(*own) == Some(&path),
            VarRequest::List { prefix, .. } => path.starts_with(prefix),
            _ => false,
        }
    }
}

fn variable(write: &VarWrite) -> Variable {
    let lock = VariableLock { id: write.lock_id.clone(), ttl: nanos(write.ttl), lock_delay: nanos(write.delay) };
    let padding = (write.padding_bytes > 0).then(|| ("padding".to_owned(), "x".repeat(write.padding_bytes)));
    Variable {
        namespace: NAMESPACE.to_owned(),
        path: PATHS.get(write.path).copied().unwrap_or_default().to_owned(),
        lock: (!write.lock_id.is_empty()).then_some(lock),
        modify_index: write.check,
        items: (write.nonce > 0)
            .then(|| padding.into_iter().chain([(ITEM.to_owned(), write.nonce.to_string())]).collect()),
        ..Variable::default()
    }
}

/// Returns the method and encoded body of a request.
pub(crate) fn request(request: &VarRequest) -> (&'static str, Vec<u8>) {
    let write = write_request();
    let path_of = |path: &PathNumber| PATHS.get(*path).copied().unwrap_or_default().to_owned();
    match request {
        VarRequest::Apply(one) => {
            let request = VariablesApplyRequest {
                op: one.kind.as_word().to_owned(),
                var: Some(variable(one)),
                fence: one.fence,
                wait_time: nanos(one.wait),
                write,
                ..VariablesApplyRequest::default()
            };
            ("Variables.Apply", request.to_bytes())
        }
        VarRequest::Txn(writes) => {
            let op = |one: &VarWrite| TxnOp {
                op: one.kind.as_word().to_owned(),
                var: Some(variable(one)),
                fence: one.fence,
            };
            let request = TxnRequest { ops: writes.iter().map(op).collect(), write, ..TxnRequest::default() };
            ("Holdfast.VariablesTxn", request.to_bytes())
        }
        VarRequest::Renew { path, lock_id } => {
            let request = VariablesRenewLockRequest { path: path_of(path), lock_id: lock_id.clone(), write };
            ("Variables.RenewLock", request.to_bytes())
        }
        VarRequest::Read { path, min, wait_nanos, consistent } => {
            let body = VariablesReadRequest { path: path_of(path), query: options(*min, *wait_nanos, "") }.to_bytes();
            let marked = consistent.then(|| patched(&body, &Patch { consistent: true, ..Patch::default() }));
            ("Variables.Read", marked.flatten().unwrap_or(body))
        }
        VarRequest::Glance { path } => {
            let query = QueryOptions { allow_stale: true, ..options(0, 0, "") };
            ("Variables.Read", VariablesReadRequest { path: path_of(path), query }.to_bytes())
        }
        VarRequest::List { prefix, min, wait_nanos } => {
            ("Variables.List", GenericRequest { query: options(*min, *wait_nanos, prefix) }.to_bytes())
        }
    }
}

/// Decodes the reply to a request.
///
/// # Errors
/// Says why the body is not a valid reply to this request.
pub(crate) fn answer(request: &VarRequest, body: &[u8]) -> Result<VarReply, String> {
    let undecodable = |error: crate::wire::msgpack::DecodeError| format!("the answer to {request:?}: {error}");
    match request {
        VarRequest::Apply(_) => {
            let reply = VariablesApplyResponse::from_bytes(body).map_err(undecodable)?;
            Ok(VarReply::Written { index: reply.meta.index, ok: reply.result == "ok", fence: reply.fence })
        }
        VarRequest::Txn(writes) => {
            let reply = TxnResponse::from_bytes(body).map_err(undecodable)?;
            if reply.results.len() != writes.len() {
                return Err(format!("the answer to {request:?} has {} results", reply.results.len()));
            }
            Ok(VarReply::Written { index: reply.meta.index, ok: reply.result == "ok", fence: 0 })
        }
        VarRequest::Renew { .. } => {
            VariablesRenewLockResponse::from_bytes(body).map(|_| VarReply::Renewed).map_err(undecodable)
        }
        VarRequest::Read { path, .. } => {
            let reply = VariablesReadResponse::from_bytes(body).map_err(undecodable)?;
            Ok(VarReply::Read(reply.meta.index, seen_in(*path, reply.data)?))
        }
        VarRequest::Glance { path } => {
            let reply = VariablesReadResponse::from_bytes(body).map_err(undecodable)?;
            let last_contact = Duration::from_nanos(u64::try_from(reply.meta.last_contact).unwrap_or(0));
            Ok(VarReply::Glanced { index: reply.meta.index, seen: seen_in(*path, reply.data)?, last_contact })
        }
        VarRequest::List { prefix, .. } => {
            let reply = VariablesListResponse::from_bytes(body).map_err(undecodable)?;
            let mut vars = BTreeMap::new();
            for var in reply.data {
                let number = PATHS.iter().position(|path| *path == var.path && path.starts_with(prefix));
                let number = number.ok_or_else(|| format!("a list of {prefix:?} holds {}", var.path))?;
                vars.insert(number, var.modify_index);
            }
            Ok(VarReply::List(reply.meta.index, vars))
        }
    }
}

fn seen_in(path: PathNumber, var: Option<Variable>) -> Result<Option<SeenVar>, String> {
    match var {
        None => Ok(None),
        Some(var) if Some(&var.path.as_str()) != PATHS.get(path) => {
            Err(format!("a read of {:?} was answered with {}", PATHS.get(path), var.path))
        }
        Some(var) => Ok(Some(SeenVar {
            modify_index: var.modify_index,
            nonce: var.items.as_ref().map_or(0, nonce_in),
            locked: var.lock.is_some(),
        })),
    }
}

fn nonce_in(items: &BTreeMap<String, String>) -> u64 {
    items.get(ITEM).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns the simulation's keyring for one key, whose secret is its ID.
pub(crate) fn cipher(key_id: &str) -> Option<VariableCipher> {
    VariableCipher::new(vec![EncryptionKey::derive(key_id, key_id.as_bytes()).ok()?], key_id)
}

/// The nonce in the items of an entry; 0 for no items.
pub(crate) fn encrypted_nonce(path: &str, encrypted: Option<&EncryptedItems>) -> Option<u64> {
    let Some(encrypted) = encrypted else { return Some(0) };
    let plain = cipher(&encrypted.key_id)?.open(NAMESPACE, path, encrypted).ok()?;
    let items: BTreeMap<String, String> = Msg::from_bytes(&plain).ok()?;
    Some(nonce_in(&items))
}
