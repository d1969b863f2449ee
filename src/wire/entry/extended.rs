//! Log representation of a change to services that has the fields and the limits of version 0.1.5.

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};

use super::{Command, CommandTag};

/// The commands that can be extended.
const EXTENSIBLE: [CommandTag; 2] = [CommandTag::ServicesCheck, CommandTag::CatalogBatch];

/// A [`Command::ServicesCheck`] or a [`Command::CatalogBatch`].
#[derive(Clone, Debug, PartialEq)]
pub struct Extended(pub Box<Command>);

impl Default for Extended {
    fn default() -> Extended {
        Extended(Box::new(Command::CatalogBatch { steps: Vec::new(), namespace: String::new(), permitted: None }))
    }
}

/// An array of nil, the command's tag and the command's fields.
impl Msg for Extended {
    fn encode(&self, e: &mut Encoder) {
        self.0.encode_wrapped(&None::<u64>, e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Extended> {
        let is_extensible = |tag| EXTENSIBLE.iter().any(|it| *it as u64 == tag);
        let (_, command) = Command::decode_wrapped::<Option<u64>>(d, is_extensible, "the command cannot be extended")?;
        Ok(Extended(command))
    }
}

impl Command {
    /// Wraps this command into [`Command::Extended`], if that `is_needed`.
    pub(crate) fn extended_if(self, is_needed: bool) -> Command {
        if is_needed { Command::Extended(Extended(Box::new(self))) } else { self }
    }
}
