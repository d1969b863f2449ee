//! MessagePack in the dialect that Go peers use (go-msgpack with Nomad's handle).
//!
//! The encoder writes strings and byte strings in the old raw family (never str8 or bin), signed integers as signed,
//! unsigned ones as unsigned, and structs as maps with every field in declaration order. The decoder accepts any
//! equivalent encoding and any key order, skips unknown keys, and reads nil as the zero value. Source: go-msgpack
//! `codec/msgpack.go`.
//!
//! **Invariant:** every length from the wire is checked against the available input before it is used. Nothing is
//! allocated for elements that have not arrived, and nothing recurses.

use std::fmt;

mod decode;
mod encode;
mod fast;
mod messages;
pub(crate) mod msg;
pub(crate) mod scan;
#[cfg(feature = "server")]
mod sparse;

pub use decode::{Decoder, Kind};
pub use encode::Encoder;
pub(crate) use encode::{owned, shared};
pub(crate) use messages::Messages;
pub use msg::{Bytes, Fields, Msg, Raw, decode_struct};
pub(crate) use msg::{SharedBytes, charge_copy};
pub(crate) use scan::{Scan, Scanner};
#[cfg(feature = "server")]
pub(crate) use sparse::SparseMap;

/// An error from decoding or scanning msgpack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError {
    /// Byte offset in the decoder's input, plus its base. For a type mismatch this is the offset after the value's
    /// first byte, as in the Go codec.
    pub pos: u64,
    /// Description of the problem.
    pub what: &'static str,
    /// First byte of the value, for a type mismatch.
    got: Option<u8>,
}

/// The problem with a value that would take more memory than [`Decoder::within_own_size`] allows.
const OVER_BUDGET: &str = "too many elements";

#[cfg(feature = "server")]
impl DecodeError {
    /// Whether the input is well formed as far as it was read, but has too many elements for its size.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.what == OVER_BUDGET
    }
}

impl fmt::Display for DecodeError {
    /// Uses the Go codec's wording: `msgpack decode error [pos 43]: invalid byte descriptor ..., got: 0x81`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "msgpack decode error [pos {}]: {}", self.pos, self.what)?;
        match self.got {
            Some(byte) => write!(f, ", got: {byte:#04x}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for DecodeError {}

/// The result of a decoding operation.
pub type Result<T> = std::result::Result<T, DecodeError>;
