//! Log representation of the encrypted copies of secrets. The commands themselves carry only the secrets' digests.

use std::sync::Arc;

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

use super::var::EncryptedItems;
use super::{Command, CommandTag};

wire_structs! {
    /// The encrypted copy of a secret that the API can return.
    #[non_exhaustive]
    pub struct SecretCopy {
        /// The token, one-time token or lock that has the secret.
        holder: Arc<str> = "h",
        /// The digest that stands for the secret in the holder's row.
        digest: Arc<str> = "d",
        /// The secret. With an empty key ID, it still awaits its encryption.
        sealed: EncryptedItems = "s",
    }
}

/// A command that creates secrets, and their copies.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct WithSecrets {
    /// Never another [`Command::WithSecrets`].
    pub command: Box<Command>,
    /// Each copy is stored if its holder has that secret after the command.
    pub copies: Vec<SecretCopy>,
}

impl Default for WithSecrets {
    fn default() -> WithSecrets {
        WithSecrets { command: Box::new(Command::Noop), copies: Vec::new() }
    }
}

/// An array of the copies, the command's tag and the command's fields.
impl Msg for WithSecrets {
    fn encode(&self, e: &mut Encoder) {
        let (tag, fields) = self.command.tag_and_len();
        e.array(2 + fields);
        self.copies.encode(e);
        e.u64(tag);
        self.command.encode_fields(e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<WithSecrets> {
        let lacking = d.error("the entry lacks a field");
        let fields = d.array()?.unwrap_or(0).checked_sub(2).ok_or(lacking)?;
        let copies = Msg::decode(d)?;
        if d.clone().u64()? == CommandTag::WithSecrets as u64 {
            return Err(d.error("commands with secrets are nested"));
        }
        Ok(WithSecrets { command: Box::new(Command::decode(d, fields)?), copies })
    }
}

impl Command {
    /// Returns the command that a [`Command::WithSecrets`] carries, or else this one.
    pub(crate) fn inner(&self) -> &Command {
        if let Command::WithSecrets(with) = self { &with.command } else { self }
    }
}
