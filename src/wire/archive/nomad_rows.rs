//! The layout of `state.bin` that Nomad's tools can read: an empty header, then rows of a type byte and a msgpack
//! value.
//!
//! holdfast's own state chunks come first. Each is disguised as the one row type that those tools read and discard, the
//! time table, with the chunk in a field that they do not know. The rows for those tools follow; a restore ignores
//! them.
//!
//! Source: Nomad `nomad/fsm.go`.

/// A map without fields.
const HEADER: u8 = 0x80;
/// Prefix of a state chunk's row: type 5, then a list of one map whose only field, `Holdfast`, is a bin32. It is
/// spelled out because the format fixes the length at 32 bits, whereas `rmp` picks the shortest header.
const OWN: [u8; 13] = *b"\x05\x91\x81\xa8Holdfast\xc6";

/// Returns the header that starts `state.bin`.
pub(super) fn header() -> Vec<u8> {
    vec![HEADER]
}

/// Wraps a chunk of holdfast's state in a row.
pub(super) fn wrap_chunk(chunk: &[u8]) -> Vec<u8> {
    let len = u32::try_from(chunk.len()).expect("a chunk is far shorter");
    [&OWN[..], &len.to_be_bytes(), chunk].concat()
}

/// Extracts holdfast's state from the rows after the header, which arrive in pieces of any size.
#[derive(Default)]
pub(super) struct Unwrapper {
    /// The start of the next row, up to the end of its length.
    head: Vec<u8>,
    /// Bytes of the current chunk that have not arrived.
    left_bytes: usize,
}

impl Unwrapper {
    /// Passes the state in `bytes` to `sink`. Ignores everything from the first row of another kind on.
    pub(super) fn take(&mut self, mut bytes: &[u8], sink: &mut dyn FnMut(&[u8])) {
        while !bytes.is_empty() && self.head.len() < OWN.len() + 4 {
            let (chunk, rest) = bytes.split_at(self.left_bytes.min(bytes.len()));
            sink(chunk);
            self.left_bytes -= chunk.len();
            let (head, rest) = rest.split_at((OWN.len() + 4 - self.head.len()).min(rest.len()));
            self.head.extend_from_slice(head);
            bytes = rest;
            if let Some(len) = self.head.strip_prefix(&OWN).and_then(<[u8]>::first_chunk) {
                self.left_bytes = u32::from_be_bytes(*len) as usize;
                self.head.clear();
            }
        }
    }

    /// Returns whether the last chunk is complete.
    pub(super) fn is_whole(&self) -> bool {
        self.left_bytes == 0 && !self.head.starts_with(&OWN)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn chunks_are_found_however_the_rows_are_cut(
            chunks in vec(vec(any::<u8>(), 0..40), 1..5), others in vec(any::<u8>(), 0..40), step in 1..60usize,
        ) {
            let unwrap = |bytes: &[u8]| {
                let (mut rows, mut state) = (Unwrapper::default(), Vec::new());
                bytes.chunks(step).for_each(|piece| rows.take(piece, &mut |chunk| state.extend_from_slice(chunk)));
                rows.is_whole().then_some(state)
            };
            let own: Vec<u8> = chunks.iter().flat_map(|chunk| wrap_chunk(chunk)).collect();
            prop_assert_eq!(unwrap(&own[..own.len() - 1]), None);
            prop_assert_eq!(unwrap(&[own, others].concat()), Some(chunks.concat()));
        }
    }
}
