//! Parameters of statements, and their encoding.

/// A statement parameter. A cast in the statement determines its type.
#[derive(Clone, Debug)]
pub(in crate::edge) enum Param {
    /// A value in text format.
    Text(String),
    /// A value in binary format.
    Bytes(Vec<u8>),
    /// SQL `NULL`.
    Null,
}

impl Param {
    /// A list of numbers of eight bytes, for `int8[]`.
    pub(in crate::edge) fn numbers(all: impl ExactSizeIterator<Item = i64>) -> Param {
        Param::Bytes(array(20, all.map(|number| number.to_be_bytes())))
    }

    /// A list of byte strings, for `bytea[]`.
    pub(in crate::edge) fn all_bytes<'a>(all: impl ExactSizeIterator<Item = &'a [u8]>) -> Param {
        Param::Bytes(array(17, all))
    }
}

impl From<u64> for Param {
    fn from(number: u64) -> Param {
        // Values above `i64::MAX` are stored as negative numbers and read back unchanged.
        Param::Text(number.cast_signed().to_string())
    }
}

impl From<&str> for Param {
    fn from(text: &str) -> Param {
        Param::Text(text.to_owned())
    }
}

/// Encodes an array in PostgreSQL's binary format: dimensions, null flag, element type, length and lower bound, then
/// each element with its length.
fn array<T: AsRef<[u8]>>(oid: i32, all: impl ExactSizeIterator<Item = T>) -> Vec<u8> {
    let count = i32::try_from(all.len()).unwrap_or(i32::MAX);
    let mut bytes = Vec::new();
    for number in [1, 0, oid, count, 1] {
        bytes.extend(number.to_be_bytes());
    }
    for one in all {
        let one = one.as_ref();
        bytes.extend(i32::try_from(one.len()).unwrap_or(i32::MAX).to_be_bytes());
        bytes.extend(one);
    }
    bytes
}
