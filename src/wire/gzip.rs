//! Compresses complete reply bodies with gzip (RFC 1952 around RFC 1951). The caller decides what to compress.
//!
//! Nomad compresses even a body of ten bytes, and its clients decompress according to Content-Encoding. The lowest
//! level is used: JSON shrinks to a few tenths at any level, and the client gains more from a prompt reply.

use flate2::Compress;
use flate2::Compression;
use flate2::Crc;
use flate2::FlushCompress;
use flate2::Status;

/// Largest body that is stored uncompressed, in bytes. Such a response fits one packet anyway, and resetting the
/// compressor alone takes about as long as serving a whole read.
pub(crate) const STORED_MAX_BYTES: usize = 1024;

/// Deflate, no name, no time, fastest, made on Unix.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 3];
/// Size of the header, the head of one stored block and the trailer, in bytes.
const FRAMING_BYTES: usize = HEADER.len() + 5 + 8;
/// Maximum size of a stored block, in bytes.
const BLOCK_MAX_BYTES: usize = 0xffff;

/// A reusable gzip compressor. After its first use it keeps about 300 KiB of state allocated.
#[derive(Debug, Default)]
pub(crate) struct Compressor(Option<Box<Compress>>);

impl Compressor {
    /// Returns `body` in gzip format.
    pub(crate) fn pack(&mut self, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(body.len().min(STORED_MAX_BYTES) + FRAMING_BYTES);
        out.extend_from_slice(&HEADER);
        if body.len() <= STORED_MAX_BYTES || !self.deflate(body, &mut out) {
            out.truncate(HEADER.len());
            store(body, &mut out);
        }
        let mut crc = Crc::new();
        crc.update(body);
        out.extend_from_slice(&crc.sum().to_le_bytes());
        out.extend_from_slice(&crc.amount().to_le_bytes());
        out
    }

    /// Appends a deflate stream. Returns false if compression failed.
    fn deflate(&mut self, body: &[u8], out: &mut Vec<u8>) -> bool {
        let compressor = self.0.get_or_insert_with(|| Box::new(Compress::new(Compression::fast(), false)));
        compressor.reset();
        let mut rest = body;
        loop {
            // A quarter is what JSON mostly comes to.
            out.reserve(rest.len() / 4 + 64);
            let before = compressor.total_in();
            let status = compressor.compress_vec(rest, out, FlushCompress::Finish);
            let taken = usize::try_from(compressor.total_in() - before).unwrap_or(usize::MAX);
            rest = rest.get(taken..).unwrap_or_default();
            match status {
                Ok(Status::StreamEnd) => return true,
                Ok(Status::Ok) => {}
                Ok(Status::BufError) | Err(_) => return false,
            }
        }
    }
}

/// Appends a deflate stream of stored blocks (RFC 1951 section 3.2.4).
fn store(body: &[u8], out: &mut Vec<u8>) {
    let mut rest = body;
    loop {
        let (block, later) = rest.split_at(rest.len().min(BLOCK_MAX_BYTES));
        let len = u16::try_from(block.len()).unwrap_or(u16::MAX);
        out.push(u8::from(later.is_empty()));
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(&(!len).to_le_bytes());
        out.extend_from_slice(block);
        if later.is_empty() {
            return;
        }
        rest = later;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::io::Read;

    fn unpack(compressed: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        flate2::read::GzDecoder::new(compressed).read_to_end(&mut body).unwrap();
        body
    }

    #[test]
    fn compressed_bodies_round_trip() {
        let mut compressor = Compressor::default();
        let json = r#"{"ID":"aaaa","Name":"node"},"#.repeat(10_000).into_bytes();
        for body in [&b""[..], b"[]", &[7; STORED_MAX_BYTES], &[7; STORED_MAX_BYTES + 1], &json, b"again"] {
            assert_eq!(unpack(&compressor.pack(body)), body, "{} bytes", body.len());
        }
        assert!(compressor.pack(&json).len() < json.len() / 10);
        assert!(compressor.pack(b"[]").len() < 30);
    }

    #[test]
    fn large_bodies_can_be_stored_too() {
        for len in [0, 1, BLOCK_MAX_BYTES, BLOCK_MAX_BYTES + 1, 3 * BLOCK_MAX_BYTES] {
            let body = vec![b'x'; len];
            let mut out = Vec::new();
            store(&body, &mut out);
            let mut unpacked = Vec::new();
            flate2::read::DeflateDecoder::new(out.as_slice()).read_to_end(&mut unpacked).unwrap();
            assert_eq!(unpacked, body);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bodies_round_trip(bodies in proptest::collection::vec(
            (any::<u64>(), prop_oneof![(Just(256), 0..5000), (Just(3), 0..90_000)]),
            1..4,
        )) {
            let mut compressor = Compressor::default();
            // A strategy for each byte would take most of the test's time.
            for (seed, (values, length)) in bodies {
                let mut rng = crate::base::rng::Rng::from_seed(seed);
                let body: Vec<u8> = (0..length).map(|_| rng.below(values) as u8).collect();
                prop_assert_eq!(unpack(&compressor.pack(&body)), body);
            }
        }
    }
}
