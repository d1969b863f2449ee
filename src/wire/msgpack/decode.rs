//! Decodes values from complete messages, as leniently as Go peers do. Never allocates.
//!
//! `rmp` reads the scalars and length headers. This module adds what the Go codec does differently: nil is the zero value
//! of every type, strings and byte strings are interchangeable, and errors have its wording and positions.

use rmp::Marker;
use rmp::decode::bytes::BytesReadError;
use rmp::decode::{self, Bytes, NumValueReadError};

use super::fast::FastReader;
use super::scan::{leaves, shape};
use super::{DecodeError, OVER_BUDGET, Result};

/// The type of a msgpack value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `nil`
    Nil,
    /// A boolean.
    Bool,
    /// Any integer family.
    Int,
    /// A float.
    Float,
    /// A string or byte string of any family.
    Str,
    /// An array.
    Array,
    /// A map.
    Map,
    /// An extension type. The protocol uses none.
    Ext,
}

/// A lenient decoder over a byte slice.
///
/// After an error, the position is at the start of the offending value.
#[derive(Clone, Debug)]
pub struct Decoder<'a> {
    bytes: &'a [u8],
    pos: usize,
    base: u64,
    /// Remaining memory budget for decoded values, in bytes.
    memory: usize,
}

/// Memory budget that decoded arguments get regardless of their encoded size, in bytes.
const MEMORY_BYTES: usize = 1024 * 1024;

/// Additional budget per encoded byte. Lists in arguments hold node names and IDs, which need two to three.
const MEMORY_PER_BYTE: usize = 4;

/// The encoding of nil.
const NIL: u8 = Marker::Null.to_u8();

impl<'a> Decoder<'a> {
    /// Reads from the beginning of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Decoder<'a> {
        Decoder::with_base(bytes, 0)
    }

    /// Like [`Decoder::new`], but adds `base` to the positions in errors.
    pub fn with_base(bytes: &'a [u8], base: u64) -> Decoder<'a> {
        Decoder { bytes, pos: 0, base, memory: usize::MAX }
    }

    /// Limits the memory of decoded values in proportion to the input size, for input from a peer.
    ///
    /// This rejects lists of very many tiny elements, which would take many times their encoded size in memory.
    #[must_use]
    pub fn within_own_size(self) -> Decoder<'a> {
        let memory = self.bytes.len().saturating_mul(MEMORY_PER_BYTE).saturating_add(MEMORY_BYTES);
        Decoder { memory, ..self }
    }

    /// Charges `bytes` bytes of a decoded value to the memory budget.
    ///
    /// # Errors
    /// The budget set by [`Decoder::within_own_size`] is exceeded.
    pub fn charge(&mut self, bytes: usize) -> Result<()> {
        self.memory = self.memory.checked_sub(bytes).ok_or_else(|| self.error(OVER_BUDGET))?;
        Ok(())
    }

    /// Returns an error at the current position.
    pub fn error(&self, what: &'static str) -> DecodeError {
        DecodeError { pos: self.base.saturating_add(self.pos as u64), what, got: None }
    }

    /// Returns a type-mismatch error that names the next value's first byte and points just past it.
    fn mismatch(&self, what: &'static str) -> DecodeError {
        let error = self.error(what);
        DecodeError { pos: error.pos.saturating_add(1), got: self.bytes.get(self.pos).copied(), ..error }
    }

    /// Bytes read so far.
    pub fn position(&self) -> usize {
        self.pos
    }

    /// True when all bytes were read.
    pub fn at_end(&self) -> bool {
        self.pos == self.bytes.len()
    }

    #[inline]
    fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.pos..).unwrap_or_default()
    }

    #[inline]
    fn marker(&self) -> Result<Marker> {
        self.rest().first().map(|first| Marker::from_u8(*first)).ok_or_else(|| self.error("EOF"))
    }

    /// Returns the type of the next value without consuming it.
    ///
    /// # Errors
    /// The input has ended, or the next byte is reserved.
    pub fn kind(&self) -> Result<Kind> {
        Ok(match self.marker()? {
            Marker::Null => Kind::Nil,
            Marker::True | Marker::False => Kind::Bool,
            Marker::FixPos(_)
            | Marker::FixNeg(_)
            | Marker::U8
            | Marker::U16
            | Marker::U32
            | Marker::U64
            | Marker::I8
            | Marker::I16
            | Marker::I32
            | Marker::I64 => Kind::Int,
            Marker::F32 | Marker::F64 => Kind::Float,
            Marker::FixStr(_)
            | Marker::Str8
            | Marker::Str16
            | Marker::Str32
            | Marker::Bin8
            | Marker::Bin16
            | Marker::Bin32 => Kind::Str,
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => Kind::Array,
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => Kind::Map,
            Marker::Reserved => return Err(self.error("reserved byte c1")),
            Marker::FixExt1
            | Marker::FixExt2
            | Marker::FixExt4
            | Marker::FixExt8
            | Marker::FixExt16
            | Marker::Ext8
            | Marker::Ext16
            | Marker::Ext32 => Kind::Ext,
        })
    }

    /// Reads a scalar or a length header with `rmp`, without consuming it. Returns it with its encoded size in bytes.
    ///
    /// Nil yields the default of `T`. `mismatch` is the error text for a value of another type.
    #[inline]
    fn peek<T: Default, E: Into<NumValueReadError<BytesReadError>>>(
        &self,
        read: impl FnOnce(&mut Bytes<'a>) -> std::result::Result<T, E>,
        mismatch: &'static str,
    ) -> Result<(T, usize)> {
        let rest = self.rest();
        match rest.first() {
            None => return Err(self.error("EOF")),
            Some(&NIL) => return Ok((T::default(), 1)),
            Some(_) => {}
        }
        let mut reader = Bytes::new(rest);
        match read(&mut reader).map_err(Into::into) {
            Ok(value) => Ok((value, rest.len() - reader.remaining_slice().len())),
            Err(NumValueReadError::TypeMismatch(_)) => Err(self.mismatch(mismatch)),
            Err(_) => Err(self.error("unexpected EOF")),
        }
    }

    /// Steps over `len` bytes.
    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let taken = self.rest().get(..len).ok_or_else(|| self.error("unexpected EOF"))?;
        self.pos += len;
        Ok(taken)
    }

    /// Consumes the next byte if it equals `byte`, and returns whether it did.
    #[inline]
    pub(super) fn consume_byte(&mut self, byte: u8) -> bool {
        let is_next = self.bytes.get(self.pos) == Some(&byte);
        self.pos += usize::from(is_next);
        is_next
    }

    /// Tries a fast path. Consumes what `read` has read if it succeeds, and otherwise nothing.
    #[inline]
    pub(crate) fn fast<T>(&mut self, read: impl FnOnce(&mut FastReader<'a>) -> Option<T>) -> Option<T> {
        let mut reader = FastReader(self.rest());
        let value = read(&mut reader)?;
        self.pos = self.bytes.len() - reader.0.len();
        Some(value)
    }

    /// Reads a nil if one is next.
    ///
    /// # Errors
    /// At the end of the bytes.
    #[inline]
    pub fn nil(&mut self) -> Result<bool> {
        let is_nil = self.marker()? == Marker::Null;
        self.pos += usize::from(is_nil);
        Ok(is_nil)
    }

    /// Reads a boolean; nil is false.
    ///
    /// # Errors
    /// The value has another type.
    #[inline]
    pub fn bool(&mut self) -> Result<bool> {
        if self.consume_byte(Marker::False.to_u8()) { Ok(false) } else { self.any_bool() }
    }

    fn any_bool(&mut self) -> Result<bool> {
        let (value, size) = self.peek(decode::read_bool, "invalid byte descriptor for decoding bool")?;
        self.pos += size;
        Ok(value)
    }

    /// Reads an integer of any family, whatever its sign; nil is 0.
    ///
    /// # Errors
    /// Another kind of value.
    pub(in crate::wire) fn integer(&mut self) -> Result<i128> {
        let (value, size) = self.peek(decode::read_int, "invalid byte descriptor for decoding an integer")?;
        self.pos += size;
        Ok(value)
    }

    /// Reads an integer that fits `N`.
    pub(super) fn narrow<N: TryFrom<i128>>(&mut self) -> Result<N> {
        let start = self.pos;
        let value = self.integer()?;
        N::try_from(value).map_err(|_| {
            self.pos = start;
            self.error("integer out of range")
        })
    }

    /// Reads an unsigned integer from any integer family; nil is 0.
    ///
    /// # Errors
    /// Another kind of value, or a negative one.
    #[inline]
    pub fn u64(&mut self) -> Result<u64> {
        self.fast(FastReader::u64).map_or_else(|| self.narrow(), Ok)
    }

    /// Reads a signed integer from any integer family; nil is 0.
    ///
    /// # Errors
    /// Another kind of value, or one over 2^63 - 1.
    #[inline]
    pub fn i64(&mut self) -> Result<i64> {
        self.fast(FastReader::i64).map_or_else(|| self.narrow(), Ok)
    }

    /// Reads a float, or an integer as one; nil is 0.
    ///
    /// # Errors
    /// Another kind of value.
    pub fn f64(&mut self) -> Result<f64> {
        let mismatch = "invalid byte descriptor for decoding a float";
        let (value, size) = match self.marker()? {
            Marker::F32 => self.peek(|reader| decode::read_f32(reader).map(f64::from), mismatch)?,
            Marker::F64 => self.peek(decode::read_f64, mismatch)?,
            // The nearest double, as Go converts.
            _ => return self.integer().map(|n| n as f64),
        };
        self.pos += size;
        Ok(value)
    }

    /// Reads a string or byte string of any family as bytes; nil is empty.
    ///
    /// # Errors
    /// Another kind of value, or one that is cut off.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        // Fast path for a fixstr, which every field name is.
        if let [first @ 0xa0..=0xbf, rest @ ..] = self.rest()
            && let Some(payload) = rest.get(..usize::from(first & 0x1f))
        {
            self.pos += 1 + payload.len();
            return Ok(payload);
        }
        self.any_bytes()
    }

    fn any_bytes(&mut self) -> Result<&'a [u8]> {
        if let Some(payload) = self.fast(FastReader::bytes) {
            return Ok(payload);
        }
        let mismatch = "invalid byte descriptor for decoding bytes";
        let (len, head) = match self.marker()? {
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => self.peek(decode::read_bin_len, mismatch)?,
            _ => self.peek(decode::read_str_len, mismatch)?,
        };
        let end = usize::try_from(len).unwrap_or(usize::MAX).saturating_add(head);
        let payload = self.rest().get(head..end).ok_or_else(|| self.error("unexpected EOF"))?;
        self.pos += end;
        Ok(payload)
    }

    /// Reads a string; nil is empty.
    ///
    /// # Errors
    /// As [`Decoder::bytes`], and bytes that are not UTF-8.
    pub fn str(&mut self) -> Result<&'a str> {
        let start = self.pos;
        let bytes = self.bytes()?;
        std::str::from_utf8(bytes).map_err(|_| {
            self.pos = start;
            self.error("string is not UTF-8")
        })
    }

    /// Like [`Decoder::str`], but returns bytes, which is faster for short strings that are only compared.
    ///
    /// # Errors
    /// As [`Decoder::str`].
    #[inline]
    pub fn str_bytes(&mut self) -> Result<&'a [u8]> {
        let start = self.pos;
        let bytes = self.bytes()?;
        if bytes.is_ascii() {
            return Ok(bytes);
        }
        self.pos = start;
        self.str().map(str::as_bytes)
    }

    /// Calls `read` and also returns the bytes that it consumed. Memory that `read` charges is refunded afterwards.
    pub(crate) fn with_raw<T>(&mut self, read: impl FnOnce(&mut Decoder<'a>) -> Result<T>) -> Result<(T, &'a [u8])> {
        let mut ahead = self.clone();
        let value = read(&mut ahead)?;
        Ok((value, self.take(ahead.pos - self.pos)?))
    }

    /// Reads an array header and returns the number of elements; nil is `None`.
    ///
    /// # Errors
    /// The value has another type, or declares more elements than there are bytes left.
    pub fn array(&mut self) -> Result<Option<usize>> {
        let (len, head) = self
            .peek(|reader| decode::read_array_len(reader).map(Some), "invalid byte descriptor for decoding a list")?;
        self.consume_header(len, head, 1)
    }

    /// Reads a map header and returns the number of entries; nil is `None`.
    ///
    /// # Errors
    /// The value has another type, or declares more keys and values than there are bytes left.
    #[inline]
    pub fn map(&mut self) -> Result<Option<usize>> {
        match self.rest().first() {
            // Fast path for a fixmap, which most structs are.
            Some(first @ 0x80..=0x8f) => self.consume_header(Some(u32::from(first & 0x0f)), 1, 2),
            _ => self.any_map(),
        }
    }

    fn any_map(&mut self) -> Result<Option<usize>> {
        let (len, head) =
            self.peek(|reader| decode::read_map_len(reader).map(Some), "invalid byte descriptor for decoding a map")?;
        self.consume_header(len, head, 2)
    }

    /// Consumes a header of `head` bytes that declares `len` entries of `each` values.
    #[inline]
    fn consume_header(&mut self, len: Option<u32>, head: usize, each: u64) -> Result<Option<usize>> {
        // Every value takes at least one byte, so a larger count cannot be valid.
        let left = self.rest().len().saturating_sub(head);
        if u64::from(len.unwrap_or(0)) * each > left as u64 {
            return Err(self.error("unexpected EOF"));
        }
        self.pos += head;
        Ok(len.map(|len| usize::try_from(len).unwrap_or(usize::MAX)))
    }

    /// Consumes the next value and returns its encoded bytes.
    ///
    /// # Errors
    /// The value is truncated or malformed. Depth is not limited: this function does not recurse, and a
    /// `Scanner` has already checked all input from peers.
    pub fn raw(&mut self) -> Result<&'a [u8]> {
        let from_start = self.rest();
        let start = self.pos;
        self.pass().inspect_err(|_| self.pos = start)?;
        Ok(from_start.get(..self.pos - start).unwrap_or_default())
    }

    /// Skips the next value.
    ///
    /// # Errors
    /// As [`Decoder::raw`].
    #[inline]
    pub fn skip(&mut self) -> Result<()> {
        let (end, count) = leaves(self.bytes, self.pos, 1);
        self.pos = end;
        if count == 1 { Ok(()) } else { self.raw().map(|_| ()) }
    }

    /// Skips the next value, and returns the number of values that it consists of, keys and containers included.
    pub(crate) fn pass(&mut self) -> Result<u64> {
        self.pass_up_to(u64::MAX)
    }

    /// Like [`Decoder::pass`], but stops within the value as soon as the number exceeds `most`.
    #[inline]
    pub(crate) fn pass_up_to(&mut self, most: u64) -> Result<u64> {
        // Only the number of outstanding values matters, not the container that each belongs to.
        let (mut owed, mut values): (u64, u64) = (1, 1);
        while owed > 0 {
            let shape = shape(self.rest()).map_err(|what| self.error(what))?;
            let shape = shape.ok_or_else(|| self.error("unexpected EOF"))?;
            self.take(shape.len)?;
            owed = (owed - 1).saturating_add(shape.children);
            if owed > self.rest().len() as u64 {
                return Err(self.error("unexpected EOF"));
            }
            values += shape.children;
            if values > most {
                break;
            }
            // Leave a byte for each outstanding value, so that the check above reports truncation at the right offset.
            let safe = self.bytes.len().saturating_sub(usize::try_from(owed).unwrap_or(usize::MAX));
            let (end, count) = leaves(&self.bytes[..safe], self.pos, owed);
            (self.pos, owed) = (end, owed - count);
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests;
