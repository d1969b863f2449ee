//! Encodes values in the dialect of Go peers. Never fails, and never writes str8, bin or ext.

use std::cell::Cell;
use std::sync::Arc;

use rmp::Marker;

/// An encoder that appends values to a buffer, in the dialect of Go peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encoder {
    /// The encoded bytes.
    pub out: Vec<u8>,
}

thread_local! {
    /// Per-thread scratch buffer for output of unknown length, so that it grows once rather than for each value.
    static SPACE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Largest scratch buffer that is kept for reuse, in bytes.
const SPACE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Largest output that [`owned`] copies out of the scratch buffer, in bytes. Above this it returns the buffer itself.
const COPIED_BYTES_MAX: usize = 64 * 1024;

/// Returns the output of `write` in a shared allocation of exactly its size.
pub fn shared(write: impl FnOnce(&mut Encoder)) -> Arc<[u8]> {
    let mut e = Encoder { out: SPACE.take() };
    write(&mut e);
    let bytes = Arc::from(e.out.as_slice());
    give_back(e.out);
    bytes
}

/// Like [`shared`], but returns a `Vec`.
pub fn owned(write: impl FnOnce(&mut Encoder)) -> Vec<u8> {
    let mut e = Encoder { out: SPACE.take() };
    write(&mut e);
    if e.out.len() > COPIED_BYTES_MAX {
        return e.out;
    }
    let bytes = e.out.clone();
    give_back(e.out);
    bytes
}

fn give_back(mut space: Vec<u8>) {
    if space.capacity() <= SPACE_BYTES_MAX {
        space.clear();
        SPACE.set(space);
    }
}

impl Encoder {
    /// Creates an encoder with an empty buffer.
    pub fn new() -> Encoder {
        Encoder::default()
    }

    fn head<const N: usize>(&mut self, marker: Marker, digits: [u8; N]) {
        self.out.push(marker.to_u8());
        self.out.extend_from_slice(&digits);
    }

    /// Writes nil.
    pub fn nil(&mut self) {
        self.head(Marker::Null, []);
    }

    /// Writes a boolean.
    pub fn bool(&mut self, value: bool) {
        self.head(if value { Marker::True } else { Marker::False }, []);
    }

    /// Writes an unsigned integer (`uint` and index fields of Go).
    pub fn u64(&mut self, value: u64) {
        if let Ok(byte) = u8::try_from(value) {
            if byte < 0x80 { self.out.push(byte) } else { self.head(Marker::U8, [byte]) }
        } else if let Ok(value) = u16::try_from(value) {
            self.head(Marker::U16, value.to_be_bytes());
        } else if let Ok(value) = u32::try_from(value) {
            self.head(Marker::U32, value.to_be_bytes());
        } else {
            self.head(Marker::U64, value.to_be_bytes());
        }
    }

    /// Writes a signed integer (`int`, durations, enums of Go): positive values too stay in the signed families.
    pub fn i64(&mut self, value: i64) {
        if let Ok(byte) = i8::try_from(value) {
            let digit = byte.to_be_bytes();
            if byte >= -32 { self.out.extend(digit) } else { self.head(Marker::I8, digit) }
        } else if let Ok(value) = i16::try_from(value) {
            self.head(Marker::I16, value.to_be_bytes());
        } else if let Ok(value) = i32::try_from(value) {
            self.head(Marker::I32, value.to_be_bytes());
        } else {
            self.head(Marker::I64, value.to_be_bytes());
        }
    }

    /// Writes a double.
    pub fn f64(&mut self, value: f64) {
        self.head(Marker::F64, value.to_be_bytes());
    }

    /// Writes a byte string in the old raw family. At most 4 GiB, which no message comes near.
    #[inline]
    pub fn bytes(&mut self, value: &[u8]) {
        match u8::try_from(value.len()) {
            // For the name of a field the compiler knows this, and copies it without a call.
            Ok(len @ ..=31) => self.out.push(Marker::FixStr(len).to_u8()),
            _ => self.len(value.len(), 31, Marker::FixStr, Marker::Str16, Marker::Str32),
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
        self.len(len, 15, Marker::FixArray, Marker::Array16, Marker::Array32);
    }

    /// Writes the header of a map of `len` entries.
    pub fn map(&mut self, len: usize) {
        self.len(len, 15, Marker::FixMap, Marker::Map16, Marker::Map32);
    }

    /// Writes a length in the shortest family that Go peers use.
    fn len(&mut self, len: usize, fix_max: u8, fix: fn(u8) -> Marker, mid: Marker, long: Marker) {
        match (u8::try_from(len), u16::try_from(len)) {
            (Ok(len), _) if len <= fix_max => self.head(fix(len), []),
            (_, Ok(len)) => self.head(mid, len.to_be_bytes()),
            _ => {
                let len = u32::try_from(len).expect("messages, entries and snapshot chunks are capped far below 4 GiB");
                self.head(long, len.to_be_bytes());
            }
        }
    }

    /// Appends values that are already encoded.
    #[inline]
    pub fn raw(&mut self, encoded: &[u8]) {
        self.out.extend_from_slice(encoded);
    }
}
