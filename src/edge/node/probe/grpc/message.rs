//! The two messages of `grpc.health.v1.Health/Check`, each in Protocol Buffers behind gRPC's prefix of five bytes.

use super::hpack::push_varint;

/// The keys of the request's field `service` and of the response's field `status`.
const SERVICE_KEY: u8 = 0x0a;
const STATUS_KEY: u64 = 0x08;
const VARINT_BYTES_MAX: usize = 10;

/// Returns the request about a service, or about the whole server if the name is empty.
pub(super) fn request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        message.push(SERVICE_KEY);
        push_varint(&mut message, service.len());
        message.extend_from_slice(service.as_bytes());
    }
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()
}

/// Returns the `ServingStatus` in the data of a stream, or `None` unless that is exactly one uncompressed message.
pub(super) fn serving_status(data: &[u8]) -> Option<u64> {
    let (length, mut rest) = data.strip_prefix(&[0])?.split_first_chunk()?;
    if u32::from_be_bytes(*length) as usize != rest.len() {
        return None;
    }
    let mut status = 0;
    while !rest.is_empty() {
        let key = take_varint(&mut rest)?;
        // A later version of the message may have further fields.
        let skipped = match key & 7 {
            0 if key == STATUS_KEY => {
                status = take_varint(&mut rest)?;
                0
            }
            0 => take_varint(&mut rest).map(|_| 0)?,
            1 => 8,
            2 => usize::try_from(take_varint(&mut rest)?).ok()?,
            5 => 4,
            _ => return None,
        };
        rest = rest.get(skipped..)?;
    }
    Some(status)
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let last = rest.iter().take(VARINT_BYTES_MAX).position(|byte| *byte < 0x80)?;
    Some(rest.split_off(..=last)?.iter().rev().fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f)))
}
