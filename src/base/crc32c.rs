//! CRC-32C (Castagnoli): the checksum of snapshots, of files and of PROXY headers. Finds damage, not forgery.
//!
//! The values of the tests are those of RFC 3720, appendix B.4.

pub(crate) use ::crc32c::crc32c;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn crc_matches_known_vectors() {
        let rising: Vec<u8> = (0..32).collect();
        for (bytes, crc) in [
            (&b"123456789"[..], 0xe306_9283),
            (b"", 0),
            (&[0; 32], 0x8a91_36aa),
            (&[0xff; 32], 0x62a8_ab43),
            (&rising, 0x46dd_794e),
        ] {
            assert_eq!(crc32c(bytes), crc, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn changed_byte_changes_the_crc(
            bytes in proptest::collection::vec(any::<u8>(), 1..100), at: prop::sample::Index, flip in 1u8..,
        ) {
            let mut other = bytes.clone();
            other[at.index(bytes.len())] ^= flip;
            prop_assert_ne!(crc32c(&bytes), crc32c(&other));
        }
    }
}
