//! Writes header fields, and reads the two fields that decide a gRPC call. Section numbers are those of RFC 7541.

/// The symbols whose Huffman codes have five bits, from code 0, and six bits, from code 0x14 (appendix B). With the
/// colon, they spell all names and values that matter here.
const FIVE_BITS: &[u8] = b"012aceiost";
const SIX_BITS: &[u8] = b" %-./3456789=A_bdfghlmnpru";
const FIRST_OF_SIX_BITS: usize = 0x14;
const COLON: usize = 0x5c;
/// The number of entries of the static table, and the values of `:status` in it, from index 8 (appendix A).
const STATIC_ENTRIES: usize = 61;
const STATIC_STATUSES: [u32; 7] = [200, 204, 206, 304, 400, 404, 500];
const FIRST_STATIC_STATUS: usize = 8;
/// Maximum number of bytes that continue an integer.
const INTEGER_BYTES_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Name {
    Status,
    GrpcStatus,
    Other,
}

/// A field, with its value if that is a number.
type Field = (Name, Option<u32>);

/// The values of `:status` and `grpc-status` in a header block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Statuses {
    pub(super) http: Option<u32>,
    pub(super) grpc: Option<u32>,
}

/// Reads the header blocks of one connection.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    /// The dynamic table, the newest entry last. Eviction changes no index that stays valid, so nothing is evicted: the
    /// limit of a connection's bytes bounds the table.
    table: Vec<Field>,
}

impl Decoder {
    /// Reads a complete block (section 6). Returns `None` if it is malformed.
    pub(super) fn decode(&mut self, mut block: &[u8]) -> Option<Statuses> {
        let mut statuses = Statuses::default();
        while let Some(first) = block.first() {
            let field = match first {
                0x80.. => self.entry(take_integer(&mut block, 7)?)?,
                0x40.. => {
                    let field = self.take_literal(&mut block, 6)?;
                    self.table.push(field);
                    field
                }
                // The size of the table changes.
                0x20.. => take_integer(&mut block, 5).map(|_| (Name::Other, None))?,
                _ => self.take_literal(&mut block, 4)?,
            };
            match field {
                (Name::Status, value) => statuses.http = Some(value?),
                (Name::GrpcStatus, value) => statuses.grpc = Some(value?),
                (Name::Other, _) => {}
            }
        }
        Some(statuses)
    }

    fn entry(&self, index: usize) -> Option<Field> {
        match index {
            0 => None,
            1..=STATIC_ENTRIES => {
                let status = index.checked_sub(FIRST_STATIC_STATUS).and_then(|nth| STATIC_STATUSES.get(nth));
                Some(status.map_or((Name::Other, None), |status| (Name::Status, Some(*status))))
            }
            _ => self.table.iter().rev().nth(index - STATIC_ENTRIES - 1).copied(),
        }
    }

    fn take_literal(&self, block: &mut &[u8], prefix_bits: u8) -> Option<Field> {
        let name = match take_integer(block, prefix_bits)? {
            0 => match take_string(block)?.as_slice() {
                b":status" => Name::Status,
                b"grpc-status" => Name::GrpcStatus,
                _ => Name::Other,
            },
            index => self.entry(index)?.0,
        };
        Some((name, String::from_utf8(take_string(block)?).ok().and_then(|value| value.parse().ok())))
    }
}

/// Takes an integer that begins in the low bits of a byte (section 5.1).
fn take_integer(block: &mut &[u8], prefix_bits: u8) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for nth in 0..INTEGER_BYTES_MAX {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << (7 * nth);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Takes a string (section 5.2). One that has a symbol of no interest may be returned as empty.
fn take_string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_huffman = *block.first()? >= 0x80;
    let length = take_integer(block, 7)?;
    let bytes = block.split_off(..length)?;
    Some(if is_huffman { huffman_decoded(bytes).unwrap_or_default() } else { bytes.to_vec() })
}

fn huffman_decoded(bytes: &[u8]) -> Option<Vec<u8>> {
    let (mut text, mut code, mut bits) = (Vec::new(), 0, 0);
    for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |at| (byte >> at) & 1)) {
        (code, bits) = ((code << 1) | usize::from(bit), bits + 1);
        let symbol = match bits {
            5 => FIVE_BITS.get(code),
            6 => code.checked_sub(FIRST_OF_SIX_BITS).and_then(|nth| SIX_BITS.get(nth)),
            7 if code == COLON => Some(&b':'),
            8.. => return None,
            _ => None,
        };
        if let Some(symbol) = symbol {
            text.push(*symbol);
            (code, bits) = (0, 0);
        }
    }
    // The padding consists of ones.
    (code == (1 << bits) - 1).then_some(text)
}

/// Appends a field as a literal that is not indexed (section 6.2.2).
pub(super) fn push_field(block: &mut Vec<u8>, name: &str, value: &str) {
    block.push(0);
    for text in [name, value] {
        block.push(text.len().min(0x7f) as u8);
        if let Some(rest) = text.len().checked_sub(0x7f) {
            push_varint(block, rest);
        }
        block.extend_from_slice(text.as_bytes());
    }
}

/// Appends a number in groups of seven bits, the lowest first, as both HPACK and Protocol Buffers do.
pub(super) fn push_varint(bytes: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}
