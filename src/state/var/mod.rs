//! Variables, their locks, and the outcomes of writes to them.
//!
//! Items are encrypted before they reach the state, which holds neither plaintext nor keys. All time comes from the
//! entries. Source: Nomad `nomad/structs/variables.go`. Rules: R8.1, R8.3, R8.29.
//!
//! **Invariants:** the deadline index has exactly the held locks; a variable's fence never decreases, even if the
//! variable is deleted and created again.

mod changes;
pub(super) mod fences;
pub(super) mod floor;
pub(super) mod locks;
mod restore;
pub(super) mod rows;
pub(super) mod table;
pub(crate) mod usage;
mod writes;

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use crate::base::time::format_duration;
use crate::wire::entry::var::{EncryptedItems, LockName};
use crate::wire::json::push_json_string;

/// A variable.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Var {
    /// The variable's namespace.
    pub namespace: Arc<str>,
    /// The variable's path.
    pub path: Arc<str>,
    /// The encrypted items; `None` if a lock created the variable without any.
    pub encrypted: Option<EncryptedItems>,
    /// The lock on the variable, which stays held until its delay has passed.
    pub lock: Option<Arc<VarLock>>,
    /// Highest fence seen at this path, from the last lock acquisition or a fenced write; 0 for none.
    pub fence: u64,
    /// Index of the entry that created the variable.
    pub create_index: u64,
    /// Nanoseconds since the Unix epoch.
    pub create_time: i64,
    /// Index of the last change. Renewing the lock does not count as a change.
    pub modify_index: u64,
    /// Nanoseconds since the Unix epoch.
    pub modify_time: i64,
}

impl Var {
    /// Appends the metadata as JSON, as the HTTP API shows it to callers that do not hold the lock: with the lock, but
    /// without its ID. `Fence` is an extension, omitted when it is 0.
    pub fn write_json(&self, out: &mut String) {
        // Writing to a text cannot fail.
        let _ = write!(out, "{{\"CreateIndex\":{},\"CreateTime\":{}", self.create_index, self.create_time);
        if self.fence != 0 {
            let _ = write!(out, ",\"Fence\":{}", self.fence);
        }
        if let Some(lock) = &self.lock {
            let text = |nanos: i64| format_duration(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)));
            let (ttl, delay) = (text(lock.ttl), text(lock.delay));
            let _ = write!(out, ",\"Lock\":{{\"ID\":\"\",\"LockDelay\":\"{delay}\",\"TTL\":\"{ttl}\"}}");
        }
        let _ = write!(out, ",\"ModifyIndex\":{},\"ModifyTime\":{}", self.modify_index, self.modify_time);
        out.push_str(",\"Namespace\":");
        push_json_string(&self.namespace, out);
        out.push_str(",\"Path\":");
        push_json_string(&self.path, out);
        out.push('}');
    }
}

/// A lock that is held.
#[derive(Clone, Default, PartialEq)]
pub struct VarLock {
    /// The lock's ID, a bearer secret, or its digest once the state is converted.
    pub id: Arc<str>,
    /// Nanoseconds for which the lock lasts without renewal.
    pub(crate) ttl: i64,
    /// Nanoseconds for which the lock stays held after its deadline.
    pub(crate) delay: i64,
    /// Human-readable name of the holder.
    pub(crate) owner: Arc<str>,
    /// Date of the entry that acquired the lock, in nanoseconds since the Unix epoch.
    pub(crate) since: i64,
    /// Log time after which the lock cannot be renewed, in nanoseconds. It is released `delay` later.
    pub(crate) deadline: i64,
    /// Whether a new leader has extended the deadline since the last renewal.
    pub(crate) graced: bool,
}

impl std::fmt::Debug for VarLock {
    /// Omits the ID, which is a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut lock = f.debug_struct("VarLock");
        lock.field("owner", &self.owner).field("ttl", &self.ttl).field("delay", &self.delay);
        lock.field("since", &self.since).field("deadline", &self.deadline).field("graced", &self.graced);
        lock.finish_non_exhaustive()
    }
}

/// Outcome of one write of a [`crate::wire::entry::Command::VarApply`].
#[derive(Clone, Debug, PartialEq)]
pub enum VarOutcome {
    /// Applied. Holds the new variable, or `None` for a deletion.
    Ok(Option<Arc<Var>>),
    /// Refused because of a conflict. Holds the conflicting variable if the caller is to see it, or `None` for Nomad's
    /// empty conflict.
    Conflict(Option<Arc<Var>>),
    /// Refused, with the text of a plain error (`variable doesn't exist`).
    Refused(Cow<'static, str>),
    /// Not applied, because another write of the same entry was refused.
    Skipped,
}

/// An expired lock that the leader must release.
pub(crate) type DueLock = LockName;
