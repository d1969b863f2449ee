//! Log representation of a write to variables or keys that is kept in their history.

use std::sync::Arc;

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

use super::var::VarApply;
use super::{Command, CommandTag};

wire_structs! {
    /// The leader's limits of the history. Entries carry them, so that every server keeps the same versions.
    #[derive(Copy, Eq)]
    pub struct HistoryLimits {
        /// Maximum number of versions of one variable or key.
        versions: u64 = "v",
        /// Maximum memory of all versions of the write's store, in bytes.
        bytes: u64 = "b",
    }
    /// The writer of new versions, and the limits that apply to them.
    pub struct VersionTerms {
        /// The writer's name at the time of the write.
        author: Arc<str> = "a",
        ..limits: HistoryLimits,
    }
}

/// Writes to variables that make versions.
#[derive(Clone, Debug, PartialEq)]
pub struct Versioned {
    /// Always a [`Command::VarApply`].
    pub command: Box<Command>,
    /// The writer and the limits.
    pub terms: VersionTerms,
}

impl Versioned {
    /// Returns the writes.
    #[cfg(feature = "server")]
    pub(crate) fn ops(&self) -> &[super::var::VarOp] {
        if let Command::VarApply(apply) = &*self.command { &apply.ops } else { &[] }
    }
}

impl Default for Versioned {
    fn default() -> Versioned {
        Versioned { command: Box::new(Command::VarApply(VarApply::default())), terms: VersionTerms::default() }
    }
}

/// An array of the terms, the command's tag and the command's fields.
impl Msg for Versioned {
    fn encode(&self, e: &mut Encoder) {
        self.command.encode_wrapped(&self.terms, e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Versioned> {
        let is_write = |tag| tag == CommandTag::VarApply as u64;
        let (terms, command) = Command::decode_wrapped(d, is_write, "only writes to variables have versions")?;
        Ok(Versioned { command, terms })
    }
}

/// A write to Consul's keys that makes versions.
#[derive(Clone, Debug, PartialEq)]
pub struct KvVersioned {
    /// One operation, a batch, a transaction or the deletion of a prefix.
    pub command: Box<Command>,
    /// The writer and the limits.
    pub terms: VersionTerms,
}

impl Default for KvVersioned {
    fn default() -> KvVersioned {
        KvVersioned { command: Box::new(Command::KvBatch { ops: Vec::new() }), terms: VersionTerms::default() }
    }
}

/// Encoded like [`Versioned`].
impl Msg for KvVersioned {
    fn encode(&self, e: &mut Encoder) {
        self.command.encode_wrapped(&self.terms, e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<KvVersioned> {
        const WRITES: [CommandTag; 4] =
            [CommandTag::KvApply, CommandTag::KvBatch, CommandTag::KvTransact, CommandTag::KvDeleteTree];
        let is_write = |tag| WRITES.iter().any(|it| *it as u64 == tag);
        let (terms, command) = Command::decode_wrapped(d, is_write, "only writes to keys have versions of keys")?;
        Ok(KvVersioned { command, terms })
    }
}
