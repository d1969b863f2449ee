//! An output buffer for the JSON of the most frequent replies. It holds bytes, because appending to a `String` would
//! validate each number and each name as UTF-8, and it formats numbers itself, because a list has four in each row.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::api::http::reply::json_bytes_reply;
use crate::wire::http::HttpReply;
use crate::wire::json::push_json_string;

/// Eight decimal digits fit one word.
const EIGHT_DIGITS: u64 = 100_000_000;
/// The ASCII digits `00000000`.
const ZEROS: u64 = u64::from_le_bytes([b'0'; 8]);

/// JSON that is being written. Its methods append only valid UTF-8.
pub(in crate::api::http) struct JsonBuffer(Vec<u8>);

impl JsonBuffer {
    /// Allocates a buffer for the JSON form of a msgpack value: names keep their length, numbers and base64 grow.
    pub(in crate::api::http) fn for_value(msgpack: &[u8]) -> JsonBuffer {
        JsonBuffer(Vec::with_capacity(msgpack.len() + msgpack.len() / 2 + 64))
    }

    /// Appends JSON as it is.
    #[inline]
    pub(in crate::api::http) fn raw(&mut self, json: &str) -> &mut JsonBuffer {
        self.0.extend_from_slice(json.as_bytes());
        self
    }

    /// Appends a number.
    #[inline]
    pub(in crate::api::http) fn unsigned(&mut self, value: u64) -> &mut JsonBuffer {
        if value < EIGHT_DIGITS { self.leading_digits(value) } else { self.large(value) }
    }

    /// Appends a number that may be negative.
    #[inline]
    pub(in crate::api::http) fn signed(&mut self, value: i64) -> &mut JsonBuffer {
        if value < 0 {
            self.0.push(b'-');
        }
        self.unsigned(value.unsigned_abs())
    }

    /// Appends a string. Go's strings need not be UTF-8, so invalid bytes are replaced, as Go's encoder does.
    #[inline]
    pub(in crate::api::http) fn text(&mut self, bytes: &[u8]) -> &mut JsonBuffer {
        if !is_plain(bytes) {
            return self.escaped(bytes);
        }
        self.0.push(b'"');
        self.0.extend_from_slice(bytes);
        self.raw("\"")
    }

    /// Appends bytes as a string in base64.
    pub(in crate::api::http) fn base64(&mut self, bytes: &[u8]) -> &mut JsonBuffer {
        let start = self.raw("\"").0.len();
        self.0.resize(start + bytes.len().div_ceil(3) * 4, 0);
        STANDARD.encode_slice(bytes, &mut self.0[start..]).expect("three bytes take four digits");
        self.raw("\"")
    }

    /// Returns a response with this JSON as its body.
    pub(in crate::api::http) fn into_reply(self, status: u16, pretty: bool) -> HttpReply {
        json_bytes_reply(status, self.0, pretty)
    }

    /// Appends a number of more than eight digits.
    #[inline(never)]
    fn large(&mut self, value: u64) -> &mut JsonBuffer {
        let (upper, lower) = (value / EIGHT_DIGITS, value % EIGHT_DIGITS);
        match upper / EIGHT_DIGITS {
            0 => self.leading_digits(upper).digits([lower]),
            first => self.leading_digits(first).digits([upper % EIGHT_DIGITS, lower]),
        }
    }

    #[inline(never)]
    fn escaped(&mut self, bytes: &[u8]) -> &mut JsonBuffer {
        let mut json = String::with_capacity(bytes.len() + bytes.len() / 4 + 8);
        match std::str::from_utf8(bytes) {
            Ok(text) => push_json_string(text, &mut json),
            Err(_) => push_json_string(&String::from_utf8_lossy(bytes), &mut json),
        }
        self.raw(&json)
    }

    /// Appends numbers below [`EIGHT_DIGITS`] with leading zeros.
    #[inline]
    fn digits<const N: usize>(&mut self, values: [u64; N]) -> &mut JsonBuffer {
        self.0.extend_from_slice(values.map(|value| (spread(value) | ZEROS).to_le_bytes()).as_flattened());
        self
    }

    /// Appends a number below [`EIGHT_DIGITS`] without leading zeros.
    #[inline]
    fn leading_digits(&mut self, value: u64) -> &mut JsonBuffer {
        let digits = spread(value);
        let zeros = (digits.trailing_zeros() / 8).min(7);
        let end = self.0.len() + 8 - zeros as usize;
        // Copying a fixed length and truncating is faster than copying the exact length.
        self.0.extend_from_slice(&((digits | ZEROS) >> (8 * zeros)).to_le_bytes());
        self.0.truncate(end);
        self
    }
}

/// Returns whether all bytes are ASCII that needs no escaping. Tests eight at a time, the last eight overlapping.
#[inline]
fn is_plain(bytes: &[u8]) -> bool {
    let each = |byte| u64::from_le_bytes([byte; 8]);
    // A subtraction sets the top bit of an ASCII byte only if that byte or an earlier one is too small for it.
    let is_plain_word = |word: u64| {
        let equals = |byte| (word ^ each(byte)).wrapping_sub(each(1));
        (word | word.wrapping_sub(each(b' ')) | equals(b'"') | equals(b'\\')) & each(0x80) == 0
    };
    let last = match (bytes.last_chunk(), bytes.first_chunk().zip(bytes.last_chunk())) {
        (Some(last), _) => u64::from_le_bytes(*last),
        (None, Some((a, b))) => u64::from(u32::from_le_bytes(*a)) << 32 | u64::from(u32::from_le_bytes(*b)),
        (None, None) => bytes.iter().fold(each(b' '), |word, byte| word << 8 | u64::from(*byte)),
    };
    is_plain_word(last) && bytes.as_chunks().0.iter().all(|word| is_plain_word(u64::from_le_bytes(*word)))
}

/// Returns the decimal digits of a number below [`EIGHT_DIGITS`], one in each byte, the first in the lowest.
///
/// Each step halves all groups of digits at once. For groups this small, `* 10_486 >> 20` divides by 100 exactly, and
/// `* 103 >> 10` by 10.
#[inline]
fn spread(value: u64) -> u64 {
    let fours = (value / 10_000) | ((value % 10_000) << 32);
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007f_0000_007f;
    let twos = hundreds | ((fours - 100 * hundreds) << 16);
    let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | ((twos - 10 * tens) << 8)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl FnOnce(&mut JsonBuffer) -> &mut JsonBuffer) -> String {
        String::from_utf8(write(&mut JsonBuffer::for_value(&[])).0.clone()).unwrap()
    }

    #[test]
    fn numbers_of_every_length_and_every_group_of_digits_are_exact() {
        let powers = (0..20).map(|exponent| 10u64.pow(exponent)).flat_map(|power| [power - 1, power, power + 1]);
        let groups = (0..10_000).flat_map(|group| [group, group * 10_000 + 9_999, group * 1_000_100_010_001]);
        for value in powers.chain(groups).chain([u64::MAX, 1 << 63]) {
            assert_eq!(written(|out| out.unsigned(value)), value.to_string());
            assert_eq!(written(|out| out.signed(value.cast_signed())), value.cast_signed().to_string());
        }
    }

    #[test]
    fn any_byte_at_any_position_is_escaped_by_itself() {
        for byte in 0..=u8::MAX {
            let alone = match byte {
                // These two have short forms that we do not use.
                0x08 | 0x0c => format!("\"\\u{byte:04x}\""),
                _ => serde_json::to_string(&String::from_utf8_lossy(&[byte])).unwrap(),
            };
            for (len, at) in (1..=9).chain([16, 17, 40]).flat_map(|len| (0..len).map(move |at| (len, at))) {
                let (before, after) = ("a".repeat(at), "b".repeat(len - 1 - at));
                let bytes = [before.as_bytes(), &[byte], after.as_bytes()].concat();
                assert_eq!(
                    written(|out| out.text(&bytes)),
                    format!("\"{before}{}{after}\"", &alone[1..alone.len() - 1])
                );
            }
        }
    }

    proptest! {
        #[test]
        fn texts_and_bytes_are_read_back(text in "[a\"\\\\\n\u{1}é\u{2028}😀]{0,50}") {
            let read = |json: String| serde_json::from_str::<String>(&json).unwrap();
            prop_assert_eq!(&read(written(|out| out.text(text.as_bytes()))), &text);
            prop_assert_eq!(read(written(|out| out.base64(text.as_bytes()))), STANDARD.encode(&text));
        }
    }
}
