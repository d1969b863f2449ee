//! The [`Msg`] trait for encodable types, and a macro that maps structs to msgpack the way Go peers do.
//!
//! Source: go-msgpack `codec/msgpack.go`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::{Decoder, Encoder, Kind, Result, owned, shared};

/// A type with a msgpack encoding.
pub trait Msg: Sized {
    /// Writes the value.
    fn encode(&self, e: &mut Encoder);
    /// Reads the value; nil is the zero value.
    ///
    /// # Errors
    /// The input does not encode this type.
    fn decode(d: &mut Decoder<'_>) -> Result<Self>;

    /// Encodes the value into a new `Vec`.
    fn to_bytes(&self) -> Vec<u8> {
        owned(|e| self.encode(e))
    }

    /// Encodes the value into a shared slice.
    fn to_shared(&self) -> Arc<[u8]> {
        shared(|e| self.encode(e))
    }

    /// Reads the value from the start of `bytes` and ignores the rest.
    ///
    /// # Errors
    /// The input does not encode this type.
    fn from_bytes(bytes: &[u8]) -> Result<Self> {
        Self::decode(&mut Decoder::new(bytes))
    }
}

/// Field-level access to a struct, so that it can be flattened into another, like an embedded struct in Go.
pub trait Fields: Default {
    /// Number of fields, including those of embedded structs, but no extensions.
    const COUNT: usize;
    /// Returns the number of extensions that are set, including those of embedded structs.
    fn extension_count(&self) -> usize {
        0
    }
    /// Writes every field with its name, in declaration order, and the extensions that are set.
    fn encode_fields(&self, e: &mut Encoder);
    /// Reads the value of the field named `key`. Returns false and reads nothing if there is no such field.
    ///
    /// # Errors
    /// The value has the wrong type.
    fn set_field(&mut self, key: &[u8], d: &mut Decoder<'_>) -> Result<bool>;
    /// Reads the value of the `nth` field in declaration order. Returns false and reads nothing past the last field.
    ///
    /// # Errors
    /// The value has the wrong type.
    fn set_nth(&mut self, nth: usize, d: &mut Decoder<'_>) -> Result<bool>;
}

/// Reads a struct from a map (keys in any order, unknown ones skipped), an array in declaration order, or nil.
///
/// # Errors
/// The input does not encode this type.
pub fn decode_struct<T: Fields>(d: &mut Decoder<'_>) -> Result<T> {
    let mut value = T::default();
    match d.kind()? {
        Kind::Nil => {
            d.nil()?;
        }
        Kind::Array => {
            for nth in 0..d.array()?.unwrap_or(0) {
                if !value.set_nth(nth, d)? {
                    d.skip()?;
                }
            }
        }
        Kind::Map => {
            for _ in 0..d.map()?.unwrap_or(0) {
                let key = d.bytes()?;
                if !value.set_field(key, d)? {
                    d.skip()?;
                }
            }
        }
        _ => return Err(d.error("only encoded map or array can be decoded into a struct")),
    }
    Ok(value)
}

macro_rules! plain {
    ($($type:ty: |$d:ident| $read:expr, |$v:ident, $e:ident| $write:expr;)*) => {$(
        impl Msg for $type {
            fn encode(&self, $e: &mut Encoder) {
                let $v = self;
                $write
            }
            #[inline]
            fn decode($d: &mut Decoder<'_>) -> Result<Self> {
                $read
            }
        }
    )*};
}

plain! {
    bool: |d| d.bool(), |v, e| e.bool(*v);
    u64: |d| d.u64(), |v, e| e.u64(*v);
    u32: |d| d.narrow(), |v, e| e.u64(u64::from(*v));
    u8: |d| d.narrow(), |v, e| e.u64(u64::from(*v));
    u16: |d| d.narrow(), |v, e| e.u64(u64::from(*v));
    i64: |d| d.i64(), |v, e| e.i64(*v);
    i32: |d| d.narrow(), |v, e| e.i64(i64::from(*v));
    f64: |d| d.f64(), |v, e| e.f64(*v);
    String: |d| if d.consume_byte(EMPTY_TEXT) { Ok(String::new()) } else { string(d) }, |v, e| e.str(v);
    Arc<str>: |d| d.str().and_then(|s| charge_copy(d, s.len()).map(|()| Arc::from(s))), |v, e| e.str(v);
    Bytes: |d| d.bytes().and_then(|b| charge_copy(d, b.len()).map(|()| Bytes(b.to_vec()))), |v, e| e.bytes(&v.0);
    SharedBytes: |d| d.bytes().and_then(|b| charge_copy(d, b.len()).map(|()| SharedBytes(b.into()))), |v, e| e.bytes(&v.0);
    Raw: |d| d.raw().and_then(|b| charge_copy(d, b.len()).map(|()| Raw(b.into()))),
        |v, e| if v.0.is_empty() { e.nil() } else { e.raw(&v.0) };
}

/// The encoded empty string. It has a fast path because Go peers send every field, and most strings are empty.
const EMPTY_TEXT: u8 = 0xa0;

fn string(d: &mut Decoder<'_>) -> Result<String> {
    d.str().and_then(|text| charge_copy(d, text.len()).map(|()| text.to_owned()))
}

/// Allocator overhead per heap block, in bytes.
const BLOCK_BYTES: usize = 16;

/// Charges a heap copy of `bytes` bytes to the decoder's memory budget.
pub(crate) fn charge_copy(d: &mut Decoder<'_>, bytes: usize) -> Result<()> {
    if bytes == 0 { Ok(()) } else { d.charge(bytes.saturating_add(BLOCK_BYTES)) }
}

/// A byte string (`[]byte` of Go).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bytes(pub Vec<u8>);

/// A reference-counted byte string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedBytes(pub Arc<[u8]>);

/// Any single value, kept in its encoded form. Empty means nil.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Raw(pub Arc<[u8]>);

impl fmt::Debug for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Raw({} bytes)", self.0.len())
    }
}

impl Raw {
    /// Whether the value is nil or absent.
    pub fn is_nil(&self) -> bool {
        self.0.is_empty() || self.0[..] == [0xc0]
    }
}

impl<T: Msg> Msg for Option<T> {
    fn encode(&self, e: &mut Encoder) {
        match self {
            Some(value) => value.encode(e),
            None => e.nil(),
        }
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        if d.nil()? { Ok(None) } else { T::decode(d).map(Some) }
    }
}

impl<T: Msg> Msg for Vec<T> {
    fn encode(&self, e: &mut Encoder) {
        e.array(self.len());
        for value in self {
            value.encode(e);
        }
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let len = d.array()?.unwrap_or(0);
        // Charge the declared length up front, but grow the vector only as elements are actually decoded.
        d.charge(len.saturating_mul(size_of::<T>()))?;
        let mut values = Vec::with_capacity(len.min(4));
        for _ in 0..len {
            values.push(T::decode(d)?);
        }
        Ok(values)
    }
}

impl<T: Msg> Msg for BTreeMap<String, T> {
    fn encode(&self, e: &mut Encoder) {
        e.map(self.len());
        for (key, value) in self {
            e.str(key);
            value.encode(e);
        }
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let len = d.map()?.unwrap_or(0);
        d.charge(len.saturating_mul(size_of::<(String, T)>()))?;
        let mut values = Self::new();
        for _ in 0..len {
            let key = String::decode(d)?;
            values.insert(key, T::decode(d)?);
        }
        Ok(values)
    }
}

/// Declares structs with Go's msgpack encoding. List the fields in declaration order with their wire names, then,
/// each after `..`, the structs whose fields are flattened into the same map (Go's embedding).
///
/// *Extensions* come last, in `+ { }`. They are written only if they differ from their default, so that a message without
/// them has Nomad's bytes, and they have no place in the array form. `if` after a wire name gives a `cfg` condition.
///
/// ```
/// holdfast::wire_structs! {
///     /// Metadata of a reply.
///     pub struct Meta {
///         /// The index.
///         index: u64 = "Index",
///     }
///     /// A reply.
///     pub struct Reply {
///         /// The name.
///         name: String = "Name",
///         ..meta: Meta,
///     }
/// }
/// use holdfast::wire::msgpack::Msg;
/// let reply = Reply { name: "a".into(), meta: Meta { index: 7 } };
/// assert_eq!(reply.to_bytes(), b"\x82\xa4Name\xa1a\xa5Index\x07");
/// assert_eq!(Reply::from_bytes(b"\x92\xa1a\x07").unwrap(), reply);
/// ```
#[macro_export]
macro_rules! wire_structs {
    ($(
        $(#[$meta:meta])*
        pub struct $name:ident {
            $($(#[$field_meta:meta])* $field:ident: $type:ty = $key:literal,)*
            $(..$(#[$flat_meta:meta])* $flat:ident: $flat_type:ty,)*
            $(+ { $($(#[$extra_meta:meta])* $extra:ident: $extra_type:ty = $extra_key:literal $(if $when:meta)?,)* })?
        }
    )*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq)]
        #[allow(unreachable_pub)]
        pub struct $name {
            $($(#[$field_meta])* pub $field: $type,)*
            $(
                $(#[$flat_meta])*
                #[doc = "Fields that are flattened into the same map."]
                pub $flat: $flat_type,
            )*
            $($($(#[$extra_meta])* $(#[cfg($when)])? pub $extra: $extra_type,)*)?
        }

        impl $crate::wire::msgpack::Fields for $name {
            const COUNT: usize = 0 $(+ { let _ = $key; 1 })*
                $(+ <$flat_type as $crate::wire::msgpack::Fields>::COUNT)*;

            #[inline]
            #[allow(unused_mut)]
            fn extension_count(&self) -> usize {
                let mut count = 0;
                $(count += $crate::wire::msgpack::Fields::extension_count(&self.$flat);)*
                $($(
                    $(#[cfg($when)])?
                    if self.$extra != <$extra_type>::default() {
                        count += 1;
                    }
                )*)?
                count
            }

            fn encode_fields(&self, _e: &mut $crate::wire::msgpack::Encoder) {
                $(
                    _e.str($key);
                    $crate::wire::msgpack::Msg::encode(&self.$field, _e);
                )*
                $($crate::wire::msgpack::Fields::encode_fields(&self.$flat, _e);)*
                $($(
                    $(#[cfg($when)])?
                    if self.$extra != <$extra_type>::default() {
                        _e.str($extra_key);
                        $crate::wire::msgpack::Msg::encode(&self.$extra, _e);
                    }
                )*)?
            }

            fn set_field(
                &mut self,
                key: &[u8],
                _d: &mut $crate::wire::msgpack::Decoder<'_>,
            ) -> $crate::wire::msgpack::Result<bool> {
                $(
                    if key == $key.as_bytes() {
                        self.$field = $crate::wire::msgpack::Msg::decode(_d)?;
                        return Ok(true);
                    }
                )*
                $(
                    if $crate::wire::msgpack::Fields::set_field(&mut self.$flat, key, _d)? {
                        return Ok(true);
                    }
                )*
                $($(
                    $(#[cfg($when)])?
                    if key == $extra_key.as_bytes() {
                        self.$extra = $crate::wire::msgpack::Msg::decode(_d)?;
                        return Ok(true);
                    }
                )*)?
                Ok(false)
            }

            #[allow(unused_assignments, unused_mut, unused_variables)]
            fn set_nth(
                &mut self,
                nth: usize,
                _d: &mut $crate::wire::msgpack::Decoder<'_>,
            ) -> $crate::wire::msgpack::Result<bool> {
                let mut _at = 0;
                $(
                    if nth == _at {
                        self.$field = $crate::wire::msgpack::Msg::decode(_d)?;
                        return Ok(true);
                    }
                    _at += 1;
                    let _ = $key;
                )*
                $(
                    let count = <$flat_type as $crate::wire::msgpack::Fields>::COUNT;
                    if nth < _at + count {
                        return $crate::wire::msgpack::Fields::set_nth(&mut self.$flat, nth - _at, _d);
                    }
                    _at += count;
                )*
                Ok(false)
            }
        }

        impl $crate::wire::msgpack::Msg for $name {
            fn encode(&self, e: &mut $crate::wire::msgpack::Encoder) {
                let extensions = $crate::wire::msgpack::Fields::extension_count(self);
                e.map(<$name as $crate::wire::msgpack::Fields>::COUNT + extensions);
                $crate::wire::msgpack::Fields::encode_fields(self, e);
            }

            fn decode(d: &mut $crate::wire::msgpack::Decoder<'_>) -> $crate::wire::msgpack::Result<Self> {
                $crate::wire::msgpack::decode_struct(d)
            }
        }
    )*};
}
