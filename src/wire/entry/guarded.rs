//! Log representation of a command together with the objects that its caller may affect.

use crate::wire::msgpack::{Bytes, Decoder, Encoder, Msg, Result};

use super::{Command, CommandTag};

/// The commands that can be guarded. A further one needs a new guard, since older builds could not decode its entry.
const GUARDABLE: [CommandTag; 4] = [
    CommandTag::NodeDeregister,
    CommandTag::NodeUpdateDrain,
    CommandTag::NodeUpdateEligibility,
    CommandTag::KvSessionDestroy,
];

/// A command whose effects depend on the state, and the objects for which its handler has checked the permissions.
#[derive(Clone, Debug, PartialEq)]
pub struct Guarded {
    /// A purge, a drain, a change of eligibility, or the end of a Consul session.
    pub command: Box<Command>,
    /// SHA-256 of the objects' sorted names, each followed by the byte 255. The names themselves can take megabytes.
    ///
    /// The objects of a session are its keys. Those of nodes without an agent are their IDs and their services, named as
    /// in [`Command::CatalogRegister`]. The digest is empty if all nodes have an agent.
    pub permitted: Bytes,
}

impl Default for Guarded {
    fn default() -> Guarded {
        Guarded { command: Box::new(Command::NodeDeregister { node_ids: Vec::new() }), permitted: Bytes::default() }
    }
}

/// An array of the digest, the command's tag and the command's fields.
impl Msg for Guarded {
    fn encode(&self, e: &mut Encoder) {
        self.command.encode_wrapped(&self.permitted, e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Guarded> {
        let is_guardable = |tag| GUARDABLE.iter().any(|it| *it as u64 == tag);
        let (permitted, command) = Command::decode_wrapped(d, is_guardable, "the command cannot be guarded")?;
        Ok(Guarded { command, permitted })
    }
}
