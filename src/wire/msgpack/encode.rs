//! Encodes values in the dialect of Go peers. Never fails, and never writes str8, bin or ext.
//!
//! `rmp` chooses and writes the encodings. The dialect overrides its choice in [`Encoder::i64`] and [`Encoder::bytes`].

use std::cell::Cell;
use std::sync::Arc;

use rmp::{Marker, encode};

/// An encoder that appends values to a buffer, in the dialect of Go peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encoder {
    /// The encoded bytes.
    pub out: Vec<u8>,
}

thread_local! {
    /// Per-thread scratch buffer for output of unknown length, so that it grows once rather than for each value.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Largest scratch buffer that is kept for reuse, in bytes.
const SCRATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Largest output that [`owned`] copies out of the scratch buffer, in bytes. Above this it returns the buffer itself.
const COPIED_BYTES_MAX: usize = 64 * 1024;

/// Returns the output of `write` in a shared allocation of exactly its size.
pub(crate) fn shared(write: impl FnOnce(&mut Encoder)) -> Arc<[u8]> {
    let mut e = Encoder { out: SCRATCH.take() };
    write(&mut e);
    let bytes = Arc::from(e.out.as_slice());
    recycle_scratch(e.out);
    bytes
}

/// Like [`shared`], but returns a `Vec`.
pub(crate) fn owned(write: impl FnOnce(&mut Encoder)) -> Vec<u8> {
    let mut e = Encoder { out: SCRATCH.take() };
    write(&mut e);
    if e.out.len() > COPIED_BYTES_MAX {
        return e.out;
    }
    let bytes = e.out.clone();
    recycle_scratch(e.out);
    bytes
}

fn recycle_scratch(mut space: Vec<u8>) {
    if space.capacity() <= SCRATCH_BYTES_MAX {
        space.clear();
        SCRATCH.set(space);
    }
}

impl Encoder {
    /// Creates an encoder with an empty buffer.
    pub fn new() -> Encoder {
        Encoder::default()
    }

    /// Writes nil.
    #[inline]
    pub fn nil(&mut self) {
        written(encode::write_nil(&mut self.out));
    }

    /// Writes a boolean.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        written(encode::write_bool(&mut self.out, value));
    }

    /// Writes an unsigned integer (`uint` and index fields of Go).
    #[inline]
    pub fn u64(&mut self, value: u64) {
        written(encode::write_uint(&mut self.out, value));
    }

    /// Writes a signed integer (`int`, durations, enums of Go): positive values too stay in the signed families.
    #[inline]
    pub fn i64(&mut self, value: i64) {
        // From 128 on, `write_sint` would switch to the unsigned families.
        if value < 128 {
            written(encode::write_sint(&mut self.out, value));
        } else if let Ok(value) = i16::try_from(value) {
            written(encode::write_i16(&mut self.out, value));
        } else if let Ok(value) = i32::try_from(value) {
            written(encode::write_i32(&mut self.out, value));
        } else {
            written(encode::write_i64(&mut self.out, value));
        }
    }

    /// Writes a double.
    pub fn f64(&mut self, value: f64) {
        written(encode::write_f64(&mut self.out, value));
    }

    /// Writes a byte string in the old raw family. At most 4 GiB, which no message comes near.
    #[inline]
    pub fn bytes(&mut self, value: &[u8]) {
        match u8::try_from(value.len()) {
            // Inlined, so that the header of a field name is a compile-time constant.
            Ok(len @ ..=31) => self.out.push(Marker::FixStr(len).to_u8()),
            _ => self.long_str_header(value.len()),
        }
        self.out.extend_from_slice(value);
    }

    /// Writes a string.
    #[inline]
    pub fn str(&mut self, value: &str) {
        self.bytes(value.as_bytes());
    }

    /// Writes the header of an array of `len` elements.
    pub fn array(&mut self, len: usize) {
        written(encode::write_array_len(&mut self.out, wire_len(len)));
    }

    /// Writes the header of a map of `len` entries.
    #[inline]
    pub fn map(&mut self, len: usize) {
        match u8::try_from(len) {
            Ok(len @ ..=15) => self.out.push(Marker::FixMap(len).to_u8()),
            _ => written(encode::write_map_len(&mut self.out, wire_len(len))),
        }
    }

    /// Writes the header of a string of 32 bytes or more.
    fn long_str_header(&mut self, len: usize) {
        match u8::try_from(len) {
            // `write_str_len` would choose str8, which the old raw family does not have.
            Ok(len) => self.out.extend_from_slice(&[Marker::Str16.to_u8(), 0, len]),
            Err(_) => written(encode::write_str_len(&mut self.out, wire_len(len))),
        }
    }

    /// Appends values that are already encoded.
    #[inline]
    pub fn raw(&mut self, encoded: &[u8]) {
        self.out.extend_from_slice(encoded);
    }
}

/// Discards the result of a write to a `Vec`, which cannot fail.
#[inline]
fn written<T, E>(result: Result<T, E>) {
    debug_assert!(result.is_ok(), "writing to a Vec cannot fail");
}

#[inline]
fn wire_len(len: usize) -> u32 {
    u32::try_from(len).expect("messages, entries and snapshot chunks are capped far below 4 GiB")
}
