//! Encoding of commands: a numeric tag, followed by the fields in order. The [`commands!`] macro generates it from the
//! table in the parent module.

use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};

use super::{Command, skip_fields};

/// Defines [`Command`], [`CommandTag`](super::CommandTag), `NEWEST_COMMAND` and the codec from a table with one row per command.
///
/// A row has the tag, the name that Nomad gives to such an entry, and the variant: `Name`, `Name(body: Type)` or
/// `Name { field: Type, }`. A field is encoded by its [`Msg`] implementation or, with `field: Type as module`, by that
/// submodule of this file.
macro_rules! commands {
    ($(
        $(#[$doc:meta])*
        $tag:literal $nomad_name:literal $variant:ident
        $(($body:ident: $body_type:ty))?
        $({ $($(#[$field_doc:meta])* $field:ident: $type:ty $(as $codec:ident)?,)* })?,
    )*) => {
        /// A change to the replicated state.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Command {
            $($(#[$doc])* $variant $(($body_type))? $({ $($(#[$field_doc])* $field: $type,)* })?,)*
        }

        /// The tag of each [`Command`] in the log.
        #[derive(Clone, Copy)]
        pub(crate) enum CommandTag {
            $($variant = $tag,)*
        }

        /// Tag of the newest command that this build can apply. Servers announce it to each other.
        pub const NEWEST_COMMAND: u64 = codec::newest_tag(&[$($tag),*]);

        impl Command {
            /// Returns the command's name as Nomad's `raft_type` gives it in the warning about a large entry.
            pub(crate) fn nomad_name(&self) -> &'static str {
                match self {
                    $(Command::$variant { .. } => $nomad_name,)*
                }
            }

            /// Returns the tag and the number of fields that follow it.
            fn tag_and_len(&self) -> (u64, usize) {
                let (tag, fields): (CommandTag, &[&str]) = match self {
                    $(Command::$variant { .. } => {
                        (CommandTag::$variant, &[$(stringify!($body))? $($(stringify!($field)),*)?])
                    })*
                };
                (tag as u64, fields.len())
            }

            /// Returns the command with this tag and default fields, or `None` if the tag is unknown.
            fn empty(tag: u64) -> Option<Command> {
                Some(match tag {
                    $($tag => Command::$variant $((<$body_type>::default()))? $({ $($field: <$type>::default()),* })?,)*
                    _ => return None,
                })
            }

            fn encode_fields(&self, e: &mut Encoder) {
                match self {
                    $(Command::$variant $(($body))? $({ $($field),* })? => {
                        $(codec::encode($body, e);)?
                        $($(codec $(::$codec)? ::encode($field, e);)*)?
                    })*
                }
            }

            /// Overwrites the fields with decoded values, in the order in which they are encoded.
            fn decode_fields(mut self, d: &mut Decoder<'_>) -> Result<Command> {
                match &mut self {
                    $(Command::$variant $(($body))? $({ $($field),* })? => {
                        $(*$body = codec::decode(d)?;)?
                        $($(*$field = codec $(::$codec)? ::decode(d)?;)*)?
                    })*
                }
                Ok(self)
            }
        }
    };
}
pub(super) use commands;

/// Returns the last tag. Fails the build unless the tags count up from 0: servers assume that a build knows
/// every tag up to its newest.
pub(super) const fn newest_tag(tags: &[u64]) -> u64 {
    let mut nth = 0;
    while nth < tags.len() {
        assert!(tags[nth] == nth as u64, "a new command goes at the end of the table and takes the next tag");
        nth += 1;
    }
    tags[tags.len() - 1]
}

impl Command {
    /// Returns the tag that identifies this kind of command in the log.
    pub fn tag(&self) -> u64 {
        self.tag_and_len().0
    }

    /// Reads the tag and `fields` values after it.
    pub(super) fn decode(d: &mut Decoder<'_>, fields: usize) -> Result<Command> {
        let unknown = d.error("unknown command tag");
        let tag = d.u64()?;
        let lacking = d.error("the entry lacks a field");
        let empty = Command::empty(tag).ok_or(unknown)?;
        let known = empty.tag_and_len().1;
        let later = fields.checked_sub(known).ok_or(lacking)?;
        let command = empty.decode_fields(d)?;
        skip_fields(d, later)?;
        Ok(command)
    }

    /// Encodes a command that another one carries, as an array of the other's `data`, the tag and the fields.
    pub(super) fn encode_wrapped(&self, data: &impl Msg, e: &mut Encoder) {
        let (tag, fields) = self.tag_and_len();
        e.array(2 + fields);
        data.encode(e);
        e.u64(tag);
        self.encode_fields(e);
    }

    /// Reverses [`Command::encode_wrapped`]. Fails with `refusal` unless the tag `is_allowed`, which bounds the nesting.
    pub(super) fn decode_wrapped<T: Msg>(
        d: &mut Decoder<'_>,
        is_allowed: fn(u64) -> bool,
        refusal: &'static str,
    ) -> Result<(T, Box<Command>)> {
        let lacking = d.error("the entry lacks a field");
        let fields = d.array()?.unwrap_or(0).checked_sub(2).ok_or(lacking)?;
        let data = T::decode(d)?;
        if !is_allowed(d.clone().u64()?) {
            return Err(d.error(refusal));
        }
        Ok((data, Box::new(Command::decode(d, fields)?)))
    }
}

/// Encodes a field that names no codec of its own.
pub(super) fn encode(value: &impl Msg, e: &mut Encoder) {
    value.encode(e);
}

/// Decodes a field that names no codec of its own.
pub(super) fn decode<T: Msg>(d: &mut Decoder<'_>) -> Result<T> {
    T::decode(d)
}

/// Stores a `Vec<u8>` as a byte string instead of an array of numbers.
pub(super) mod byte_string {
    use crate::wire::msgpack::{Decoder, Encoder, Result};

    pub(crate) fn encode(value: &[u8], e: &mut Encoder) {
        e.bytes(value);
    }

    pub(crate) fn decode(d: &mut Decoder<'_>) -> Result<Vec<u8>> {
        d.bytes().map(Vec::from)
    }
}

/// Wraps a raw value in a byte string, so that the entry can be decoded whatever an agent sent in it.
pub(super) mod raw_as_bytes {
    use crate::wire::msgpack::{Decoder, Encoder, Raw, Result};

    pub(crate) fn encode(value: &Raw, e: &mut Encoder) {
        e.bytes(&value.0);
    }

    pub(crate) fn decode(d: &mut Decoder<'_>) -> Result<Raw> {
        d.bytes().map(|bytes| Raw(bytes.into()))
    }
}

/// Like [`boxed`], for a value that may be absent.
pub(super) mod optional_boxed {
    use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};

    pub(crate) fn encode(value: &Option<impl std::ops::Deref<Target: Msg>>, e: &mut Encoder) {
        match value {
            Some(value) => value.encode(e),
            None => e.nil(),
        }
    }

    pub(crate) fn decode<T: Msg>(d: &mut Decoder<'_>) -> Result<Option<Box<T>>> {
        Option::decode(d).map(|value| value.map(Box::new))
    }
}

/// Stores a boxed value like the value itself.
pub(super) mod boxed {
    use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};

    pub(crate) fn encode(value: &impl std::ops::Deref<Target: Msg>, e: &mut Encoder) {
        value.encode(e);
    }

    pub(crate) fn decode<T: Msg>(d: &mut Decoder<'_>) -> Result<Box<T>> {
        T::decode(d).map(Box::new)
    }
}
