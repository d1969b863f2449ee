//! An output buffer for the JSON of the most frequent replies. It holds bytes, because appending to a `String` would
//! validate each number and each name as UTF-8.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rmp::Marker;

use super::push_json_string;
use crate::wire::msgpack::Encoder;

/// JSON that is being written. Its methods append only valid UTF-8.
pub(crate) struct JsonBuffer(Vec<u8>);

impl JsonBuffer {
    /// Allocates a buffer for the JSON form of a msgpack value: names keep their length, numbers and base64 grow.
    pub(crate) fn for_value(msgpack: &[u8]) -> JsonBuffer {
        JsonBuffer(Vec::with_capacity(msgpack.len() + msgpack.len() / 2 + 64))
    }

    /// Appends the JSON that `write` produces to a msgpack message, as one string.
    pub(crate) fn write_into(e: &mut Encoder, write: impl FnOnce(&mut JsonBuffer)) {
        e.raw(&[Marker::Str32.to_u8(), 0, 0, 0, 0]);
        let start = e.out.len();
        let mut json = JsonBuffer(std::mem::take(&mut e.out));
        write(&mut json);
        e.out = json.0;
        let len = u32::try_from(e.out.len() - start).expect("messages are capped far below 4 GiB");
        e.out[start - 4..start].copy_from_slice(&len.to_be_bytes());
    }

    /// Returns the number of bytes in the buffer.
    pub(crate) fn size(&self) -> usize {
        self.0.len()
    }

    /// Returns the JSON.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Appends JSON as it is.
    #[inline]
    pub(crate) fn raw(&mut self, json: &str) -> &mut JsonBuffer {
        self.0.extend_from_slice(json.as_bytes());
        self
    }

    /// Appends a number.
    pub(crate) fn integer(&mut self, value: impl itoa::Integer) -> &mut JsonBuffer {
        self.raw(itoa::Buffer::new().format(value))
    }

    /// Appends a string. Go's strings need not be UTF-8, so invalid bytes are replaced, as Go's encoder does.
    #[inline(always)]
    pub(crate) fn text(&mut self, bytes: &[u8]) -> &mut JsonBuffer {
        if !is_plain(bytes) {
            return self.escaped(bytes);
        }
        self.0.push(b'"');
        self.0.extend_from_slice(bytes);
        self.raw("\"")
    }

    /// Appends an object. `write` appends its fields, each with a comma before it.
    #[inline]
    pub(crate) fn braced(&mut self, write: impl FnOnce(&mut JsonBuffer)) {
        let start = self.0.len();
        write(self);
        match self.0.get_mut(start) {
            Some(comma) => *comma = b'{',
            None => self.0.push(b'{'),
        }
        self.0.push(b'}');
    }

    /// Appends bytes as a string in base64.
    pub(crate) fn base64(&mut self, bytes: &[u8]) -> &mut JsonBuffer {
        let start = self.raw("\"").0.len();
        self.0.resize(start + bytes.len().div_ceil(3) * 4, 0);
        STANDARD.encode_slice(bytes, &mut self.0[start..]).expect("three bytes take four digits");
        self.raw("\"")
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl FnOnce(&mut JsonBuffer) -> &mut JsonBuffer) -> String {
        String::from_utf8(write(&mut JsonBuffer::for_value(&[])).0.clone()).unwrap()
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
