//! Log representation of the encrypted copies of secrets. The commands themselves carry only the secrets' digests.

use std::sync::Arc;

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

use super::var::EncryptedItems;
use super::{Command, CommandTag};

wire_structs! {
    /// The encrypted copy of a secret that the API can return.
    pub struct SecretCopy {
        /// The token, one-time token or lock that has the secret.
        holder: Arc<str> = "h",
        /// The digest that stands for the secret in the holder's row.
        digest: Arc<str> = "d",
        /// The secret. With an empty key ID, it still awaits its encryption.
        encrypted: EncryptedItems = "s",
    }
}

/// A command that creates secrets, and their copies.
#[derive(Clone, Debug, PartialEq)]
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
        self.command.encode_wrapped(&self.copies, e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<WithSecrets> {
        let is_other = |tag| tag != CommandTag::WithSecrets as u64;
        let (copies, command) = Command::decode_wrapped(d, is_other, "commands with secrets are nested")?;
        Ok(WithSecrets { command, copies })
    }
}
