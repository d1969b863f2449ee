//! Writes structs without their zero values. Every decoder, Go's too, reads a missing field as zero, and each server on
//! a call's way has fewer fields to read.

use rmp::Marker;

use super::Encoder;

/// Most entries of a fixmap.
const ENTRIES_MAX: u8 = 15;

/// A map of up to 15 fields that is being written.
pub(crate) struct SparseMap<'e> {
    e: &'e mut Encoder,
    count: u8,
}

impl SparseMap<'_> {
    /// Appends a map with the fields that `write` adds.
    #[inline]
    pub(crate) fn write(e: &mut Encoder, write: impl FnOnce(&mut SparseMap<'_>)) {
        let start = e.out.len();
        e.out.push(0);
        let mut map = SparseMap { e, count: 0 };
        write(&mut map);
        assert!(map.count <= ENTRIES_MAX, "a sparse map has too many fields");
        map.e.out[start] = Marker::FixMap(map.count).to_u8();
    }

    /// Adds a field's name. The caller must write its value.
    #[inline]
    pub(crate) fn field(&mut self, name: &str) -> &mut Encoder {
        self.count += 1;
        self.e.str(name);
        self.e
    }

    /// Adds a string or byte string, unless it is empty.
    #[inline]
    pub(crate) fn text(&mut self, name: &str, value: impl AsRef<[u8]>) -> &mut Self {
        if !value.as_ref().is_empty() {
            self.field(name).bytes(value.as_ref());
        }
        self
    }

    /// Adds a boolean, unless it is false.
    #[inline]
    pub(crate) fn flag(&mut self, name: &str, value: bool) -> &mut Self {
        if value {
            self.field(name).bool(value);
        }
        self
    }

    /// Adds an unsigned integer, unless it is 0.
    #[inline]
    pub(crate) fn unsigned(&mut self, name: &str, value: u64) -> &mut Self {
        if value != 0 {
            self.field(name).u64(value);
        }
        self
    }

    /// Adds a signed integer, unless it is 0.
    #[inline]
    pub(crate) fn signed(&mut self, name: &str, value: i64) -> &mut Self {
        if value != 0 {
            self.field(name).i64(value);
        }
        self
    }
}
