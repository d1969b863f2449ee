//! Log representation of a snapshot restore: a begin entry, the bytes in order, and an end entry.
//!
//! Every replica swaps in the new state at the end entry. An unfinished restore is dropped by the next begin entry.

use crate::wire::msgpack::{Bytes, Decoder, Encoder, Msg, Result};
use crate::wire_structs;

/// The parts of a snapshot that a restore brings back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// Everything.
    #[default]
    All,
    /// All but policies, roles and tokens, for a snapshot that has no ACLs.
    DataAndHistory,
    /// All but policies, roles, tokens, history and removed keys, any of which may have gone because it had leaked.
    Data,
    /// Like [`Scope::Data`], with the changes to policies, roles and tokens that the snapshot's cluster has made after
    /// the snapshot from which this one was rebuilt.
    DataAndLaterAcls,
}

impl Scope {
    /// All values. A value's position here is its encoding.
    const ALL: [Scope; 4] = [Scope::All, Scope::DataAndHistory, Scope::Data, Scope::DataAndLaterAcls];
}

impl Msg for Scope {
    fn encode(&self, e: &mut Encoder) {
        e.u64(*self as u64);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let unknown = d.error("unknown scope of a restore");
        usize::try_from(d.u64()?).ok().and_then(|nth| Scope::ALL.get(nth).copied()).ok_or(unknown)
    }
}

wire_structs! {
    /// Start of a restore. Drops any restore in progress.
    pub struct RestoreBegin {
        /// ID by which the following entries refer to the restore.
        id: u64 = "i",
        /// Size of the state snapshot in bytes.
        total_bytes: u64 = "t",
    }
    /// The next part of the snapshot.
    pub struct RestoreChunk {
        /// ID of the restore.
        id: u64 = "i",
        /// Offset of `bytes` in the snapshot.
        offset: u64 = "o",
        /// The bytes.
        bytes: Bytes = "b",
    }
    /// End of a restore: the snapshot is complete and replaces the state.
    pub struct RestoreEnd {
        /// ID of the restore.
        id: u64 = "i",
        /// SHA-256 of the whole snapshot.
        sha256: Bytes = "s",
    }
}
