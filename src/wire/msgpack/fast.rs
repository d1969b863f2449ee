//! Reads the most common encodings, for fast paths. Any other input yields `None`, and the caller then falls back on
//! the [`Decoder`](super::Decoder), which accepts every encoding and reports errors.

/// The unread part of a message.
pub(crate) struct FastReader<'a>(pub(super) &'a [u8]);

impl<'a> FastReader<'a> {
    /// Reads exactly these bytes, such as an encoded field name.
    #[cfg(feature = "server")]
    #[inline]
    pub(crate) fn after<const N: usize>(&mut self, encoded: &[u8; N]) -> Option<&mut FastReader<'a>> {
        (self.take()? == *encoded).then_some(self)
    }

    /// Reads a fixstr or a str16.
    #[inline]
    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = match self.take()? {
            [first @ 0xa0..=0xbf] => usize::from(first & 0x1f),
            [0xda] => usize::from(u16::from_be_bytes(self.take()?)),
            _ => return None,
        };
        self.0.split_off(..len)
    }

    /// Reads a positive fixint or an unsigned integer, as indexes are written.
    #[inline]
    pub(crate) fn u64(&mut self) -> Option<u64> {
        match self.take()? {
            [value @ ..=0x7f] => Some(value.into()),
            [0xcc] => self.take().map(|bytes| u8::from_be_bytes(bytes).into()),
            [0xcd] => self.take().map(|bytes| u16::from_be_bytes(bytes).into()),
            [0xce] => self.take().map(|bytes| u32::from_be_bytes(bytes).into()),
            [0xcf] => self.take().map(u64::from_be_bytes),
            _ => None,
        }
    }

    /// Reads a positive fixint or a signed integer of 64 bits, as times are written.
    #[inline]
    pub(crate) fn i64(&mut self) -> Option<i64> {
        match self.take()? {
            [value @ ..=0x7f] => Some(value.into()),
            [0xd3] => self.take().map(i64::from_be_bytes),
            _ => None,
        }
    }

    #[inline]
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest): (_, &'a [u8]) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::FastReader;
    use crate::wire::msgpack::Decoder;

    proptest! {
        #[test]
        fn a_fast_path_agrees_with_the_decoder_or_reads_nothing(
            rest in prop::collection::vec(prop_oneof![0u8..2, any::<u8>()], 0..12),
        ) {
            for first in 0..=u8::MAX {
                let input = [&[first], &rest[..]].concat();
                let [mut unsigned, mut signed, mut text] = [(); 3].map(|()| Decoder::new(&input));
                let (mut number, mut bytes) = (unsigned.clone(), text.clone());
                let expected = (number.integer().ok(), number.position());
                for found in [
                    (unsigned.fast(FastReader::u64).map(i128::from), unsigned.position()),
                    (signed.fast(FastReader::i64).map(i128::from), signed.position()),
                ] {
                    prop_assert!(found == (None, 0) || found == expected, "{:02x?}", input);
                }
                let found = (text.fast(FastReader::bytes), text.position());
                prop_assert!(found == (None, 0) || found == (bytes.bytes().ok(), bytes.position()), "{:02x?}", input);
            }
        }
    }
}
