//! Log representation of writes to Consul's keys and sessions. Field names are short because every entry carries them.

use std::sync::Arc;

use crate::base::words::words;
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

/// Maximum number of writes in a batch. Its result has one bit for each.
pub(crate) const BATCH_WRITES_MAX: usize = 64;

words! {
    /// Kind of an operation on a key. A verb's position is its encoding in the log.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum KvVerb {
        /// Writes the value and the flags.
        #[default]
        Set = "set",
        /// Writes if the key's ModifyIndex is [`KvOp::index`], where 0 means that the key is missing.
        Cas = "cas",
        /// Writes and takes the key for a session, unless another holds it or a lock delay runs.
        Lock = "lock",
        /// Writes and frees the key, if the session holds it.
        Unlock = "unlock",
        /// Deletes the key.
        Delete = "delete",
        /// Deletes the key if its ModifyIndex is [`KvOp::index`]. Succeeds if it is missing.
        DeleteCas = "delete-cas",
        /// Deletes all keys under a prefix.
        DeleteTree = "delete-tree",
        /// Fails unless the session holds the key.
        CheckSession = "check-session",
        /// Fails unless the key's ModifyIndex is [`KvOp::index`].
        CheckIndex = "check-index",
        /// Fails if the key exists.
        CheckNotExists = "check-not-exists",
        /// Returns the key with its value. Fails if it is missing.
        Get = "get",
        /// Returns the keys under a prefix with their values.
        GetTree = "get-tree",
        /// Returns the key with its value, or an empty entry if it is missing.
        GetOrEmpty = "get-or-empty",
    }
    /// Returns the verb's name in Consul's transactions.
    pub(crate) fn as_word;
    fn from_word;
}

impl KvVerb {
    /// Whether the verb stores a value.
    pub fn writes(self) -> bool {
        matches!(self, KvVerb::Set | KvVerb::Cas | KvVerb::Lock | KvVerb::Unlock)
    }

    /// Whether the verb removes keys.
    pub(crate) fn deletes(self) -> bool {
        matches!(self, KvVerb::Delete | KvVerb::DeleteCas | KvVerb::DeleteTree)
    }

    /// Whether the verb returns values.
    pub(crate) fn reads(self) -> bool {
        matches!(self, KvVerb::Get | KvVerb::GetTree | KvVerb::GetOrEmpty)
    }

    /// Whether the verb can change a key.
    pub(crate) fn changes(self) -> bool {
        self.writes() || self.deletes()
    }

    /// Whether a batch takes the verb: it changes one key, and only a condition can make it fail.
    pub(crate) fn fits_batch(self) -> bool {
        matches!(self, KvVerb::Set | KvVerb::Cas | KvVerb::Delete | KvVerb::DeleteCas)
    }

    /// Whether the verb names a session.
    pub(crate) fn takes_session(self) -> bool {
        matches!(self, KvVerb::Lock | KvVerb::Unlock | KvVerb::CheckSession)
    }
}

impl Msg for KvVerb {
    fn encode(&self, e: &mut Encoder) {
        e.u64(*self as u64);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let unknown = d.error("unknown kind of operation on a key");
        let place = usize::try_from(d.u64()?).map_err(|_| unknown.clone())?;
        KvVerb::ALL.get(place).copied().ok_or(unknown)
    }
}

wire_structs! {
    /// One operation on one key, or on a prefix.
    pub struct KvOp {
        /// Kind of the operation.
        verb: KvVerb = "o",
        /// The key, or the prefix of [`KvVerb::DeleteTree`].
        key: Arc<str> = "k",
        /// The encrypted value; `None` for an empty one. Equal values under one keyring key have equal bytes.
        encrypted: Option<EncryptedItems> = "v",
        /// The client's flags.
        flags: u64 = "f",
        /// The ModifyIndex that the verb demands. For [`KvVerb::DeleteTree`], if above 0: the index at which the
        /// caller's permissions were checked. The deletion fails if a key under the prefix was created later.
        index: u64 = "i",
        /// ID of the session that the verb names.
        session: String = "s",
        /// If above 0: a ModifyIndex at which the key has this very value, perhaps under another keyring key.
        same_at: u64 = "a",
    }

    /// The unchanging part of a session.
    pub struct KvSessionSpec {
        /// A UUID.
        id: Arc<str> = "i",
        /// The client's name for the session.
        name: String = "n",
        /// The node that the client named, or the server or relay that it called.
        node: String = "o",
        /// The TTL as the client wrote it.
        ttl_text: String = "x",
        /// Nanoseconds for which the session lasts after a renewal: twice its TTL.
        lifetime: i64 = "t",
        /// Nanoseconds after the session's end for which nobody can acquire its keys, as requested.
        lock_delay: i64 = "d",
        /// Whether the session's end deletes the keys that it holds, instead of freeing them.
        deletes: bool = "b",
        /// The accessor of the token that created the session or, without ACLs, the caller's address.
        owner: Arc<str> = "w",
    }

    /// The checks that a session names, in the lists of Consul's API. A check of any kind may be in any list.
    pub struct KvSessionChecks {
        /// ID of the node that has the checks.
        node_id: Arc<str> = "NodeID",
        /// The IDs in Consul's oldest list.
        checks: Vec<String> = "Checks",
        /// The IDs that were given as those of the node's checks.
        node_checks: Vec<String> = "NodeChecks",
        /// The IDs that were given as those of its instances' checks.
        service_checks: Vec<String> = "ServiceChecks",
    }

    /// A key's value, re-encrypted under a new keyring key. Nothing else about the key changes.
    pub struct ReencryptedKey {
        /// The key.
        key: Arc<str> = "k",
        /// ModifyIndex at which the value was read. A key that has been written since is skipped.
        modify_index: u64 = "m",
        /// The value, encrypted under the new keyring key.
        encrypted: EncryptedItems = "v",
    }
}

/// ID of the check that stands for the liveness of a node's agent. No record of it is stored.
pub(crate) const SERF_HEALTH: &str = "serfHealth";

impl KvSessionChecks {
    /// Returns the IDs in all lists.
    pub(crate) fn all(&self) -> impl Iterator<Item = &str> {
        self.checks.iter().chain(&self.node_checks).chain(&self.service_checks).map(String::as_str)
    }

    /// Returns the IDs of the stored checks, which are all but [`SERF_HEALTH`].
    pub(crate) fn ids(&self) -> impl Iterator<Item = &str> {
        self.all().filter(|id| *id != SERF_HEALTH)
    }
}
