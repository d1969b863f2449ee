//! Log representation of writes to variables and their locks. Field names are short because every entry carries them.

use std::sync::Arc;

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result, SharedBytes};
use crate::wire_structs;

/// Kind of a write to a variable (`Op` of Variables.Apply).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VarOpKind {
    /// Writes the items.
    #[default]
    Set,
    /// Writes the items if the variable's ModifyIndex is [`VarOp::check_index`], where 0 means that it does not exist.
    Cas,
    /// Deletes the variable.
    Delete,
    /// Deletes the variable if its ModifyIndex is [`VarOp::check_index`].
    DeleteCas,
    /// Acquires the variable's lock and writes the items.
    LockAcquire,
    /// Releases the variable's lock and keeps the items.
    LockRelease,
}

impl VarOpKind {
    /// All kinds with their names in the API. A kind's position here is its encoding in the log.
    pub const ALL: [(VarOpKind, &'static str); 6] = [
        (VarOpKind::Set, "set"),
        (VarOpKind::Cas, "cas"),
        (VarOpKind::Delete, "delete"),
        (VarOpKind::DeleteCas, "delete-cas"),
        (VarOpKind::LockAcquire, "lock-acquire"),
        (VarOpKind::LockRelease, "lock-release"),
    ];

    /// Returns the kind with this name in the API.
    pub(crate) fn from_word(word: &str) -> Option<VarOpKind> {
        VarOpKind::ALL.iter().find(|(_, name)| *name == word).map(|(kind, _)| *kind)
    }

    /// Returns the kind's name in the API.
    pub(crate) fn as_word(self) -> &'static str {
        VarOpKind::ALL.iter().find(|(kind, _)| *kind == self).map_or("", |(_, name)| name)
    }
}

impl Msg for VarOpKind {
    fn encode(&self, e: &mut Encoder) {
        e.u64(VarOpKind::ALL.iter().position(|(kind, _)| kind == self).unwrap_or(0) as u64);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let unknown = d.error("unknown kind of write to a variable");
        let place = usize::try_from(d.u64()?).map_err(|_| unknown.clone())?;
        VarOpKind::ALL.get(place).map(|(kind, _)| *kind).ok_or(unknown)
    }
}

wire_structs! {
    /// Encrypted items of a variable.
    pub struct EncryptedItems {
        /// ID of the keyring key that encrypted the items.
        key_id: Arc<str> = "k",
        /// Nonce, ciphertext and tag.
        bytes: SharedBytes = "b",
    }
    /// One write to one variable.
    pub struct VarOp {
        /// Kind of the write.
        kind: VarOpKind = "o",
        /// Never empty, never `*`.
        namespace: Arc<str> = "n",
        /// Never empty.
        path: Arc<str> = "p",
        /// The encrypted items, if any.
        encrypted: Option<EncryptedItems> = "s",
        /// The ModifyIndex that a check-and-set demands.
        check_index: u64 = "c",
        /// ID of the lock to acquire or release, or of the lock under which the write is made.
        lock_id: String = "l",
        /// Nanoseconds for which an acquired lock lasts without renewal.
        ttl: i64 = "t",
        /// Nanoseconds between the lock's expiry and the next possible acquisition.
        lock_delay: i64 = "d",
        /// Human-readable name of the holder.
        owner: String = "w",
        /// If above 0, the write is refused when the path has seen a higher fence (R8.1).
        fence: u64 = "f",
        /// Whether acquiring the lock leaves the items of an existing variable unchanged.
        keep_items: bool = "k",
    }
    /// Writes that are applied atomically.
    pub struct VarApply {
        /// The writes in order. Each sees the effects of the earlier ones.
        ops: Vec<VarOp> = "o",
    }
    /// Identifies a lock on a variable.
    pub struct LockName {
        /// The variable's namespace.
        namespace: Arc<str> = "n",
        /// The variable's path.
        path: Arc<str> = "p",
        /// The lock's id.
        lock_id: String = "l",
    }
    /// A variable's items, re-encrypted under a new key. Nothing else about the variable changes.
    pub struct ReencryptedVar {
        /// The variable's namespace.
        namespace: Arc<str> = "n",
        /// The variable's path.
        path: Arc<str> = "p",
        /// ModifyIndex at which the items were read. A variable that has been written since is skipped.
        modify_index: u64 = "m",
        /// The items, encrypted under the new key.
        encrypted: EncryptedItems = "s",
    }
}
