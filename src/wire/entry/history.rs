//! Log representation of a write to variables that is kept in their history.

use std::sync::Arc;

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

use super::var::VarApply;
use super::{Command, CommandTag};

wire_structs! {
    /// The leader's limits of the history. Entries carry them, so that every server keeps the same versions.
    #[derive(Copy, Eq)]
    pub struct HistoryLimits {
        /// Maximum number of versions of one variable.
        versions: u64 = "v",
        /// Maximum memory of all versions, in bytes.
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
