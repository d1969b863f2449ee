//! Headers of net/rpc requests and replies (Go's `net/rpc`, with the codec of net-rpc-msgpackrpc).
//!
//! A message is a header followed by a body, without a length or a separator. Header fields are written sorted by name.

use crate::wire::class::Class;
use crate::wire::msgpack::{Decoder, Encoder, Kind, Msg, Result};
use crate::wire_structs;

wire_structs! {
    /// The header of a request. Source: Go `net/rpc`, `Request`.
    pub struct RequestHead {
        /// Chosen by the client; echoed.
        seq: u64 = "Seq",
        /// `Service.Method`, split at the last dot.
        service_method: String = "ServiceMethod",
    }
    /// The header of a reply.
    pub struct ReplyHead {
        /// Error text, or empty on success. After an error the body is an empty map.
        error: String = "Error",
        /// Sequence number of the request.
        seq: u64 = "Seq",
        /// Method name of the request.
        service_method: String = "ServiceMethod",
        /// Name of the error's [`crate::wire::class::Class`]. Sent only between holdfast peers.
        class: String = "HoldfastClass",
        /// Name of the error's kind. Sent only with the class.
        kind: String = "HoldfastKind",
    }
}

/// The body of a reply that carries an error: an empty map.
pub(crate) const EMPTY_BODY: &[u8] = &[0x80];

/// The encoded name of the last field of a header.
#[cfg(feature = "server")]
const SERVICE_METHOD: &[u8; 14] = b"\xadServiceMethod";

/// Decodes a request header that fills `bytes`. In array form the order is ServiceMethod, Seq: the declaration order of
/// Go's `rpc.Request`, which differs from the sorted order that is written.
///
/// # Errors
/// The bytes are not a request header.
pub fn decode_request_head(bytes: &[u8]) -> Result<RequestHead> {
    decode_head(bytes, |head: &mut RequestHead, nth, d| {
        match nth {
            0 => head.service_method = Msg::decode(d)?,
            1 => head.seq = Msg::decode(d)?,
            _ => d.skip()?,
        }
        Ok(())
    })
}

/// Decodes a reply header that fills `bytes`. In array form the order is ServiceMethod, Seq, Error.
///
/// # Errors
/// The bytes are not a reply header.
pub fn decode_reply_head(bytes: &[u8]) -> Result<ReplyHead> {
    decode_head(bytes, |head: &mut ReplyHead, nth, d| {
        match nth {
            0 => head.service_method = Msg::decode(d)?,
            1 => head.seq = Msg::decode(d)?,
            2 => head.error = Msg::decode(d)?,
            _ => d.skip()?,
        }
        Ok(())
    })
}

/// Reads a request header from the start of `bytes` if it is complete and has the form that Go peers write. Returns it
/// with its length. That is several times faster than finding its end and then decoding it.
#[cfg(feature = "server")]
pub(crate) fn usual_request_head(bytes: &[u8]) -> Option<(RequestHead, usize)> {
    let mut d = Decoder::new(bytes);
    let (seq, method) =
        d.fast(|head| Some((head.after(b"\x82\xa3Seq")?.u64()?, head.after(SERVICE_METHOD)?.bytes()?)))?;
    Some((RequestHead { seq, service_method: str::from_utf8(method).ok()?.to_owned() }, d.position()))
}

/// Like [`usual_request_head`], for the header of a reply without an error. The method's name is left empty.
#[cfg(feature = "server")]
pub(crate) fn usual_reply_head(bytes: &[u8]) -> Option<(ReplyHead, usize)> {
    let mut d = Decoder::new(bytes);
    let seq = d.fast(|head| {
        let seq = head.after(b"\x83\xa5Error\xa0\xa3Seq")?.u64()?;
        head.after(SERVICE_METHOD)?.bytes()?.is_ascii().then_some(seq)
    })?;
    Some((ReplyHead { seq, ..ReplyHead::default() }, d.position()))
}

/// Appends a request header.
pub fn encode_request_head(e: &mut Encoder, seq: u64, service_method: &str) {
    e.map(2);
    e.str("Seq");
    e.u64(seq);
    e.str("ServiceMethod");
    e.str(service_method);
}

/// Returns the most bytes that [`encode_request_head`] appends for a method whose name is below 64 KiB.
#[cfg(feature = "server")]
pub(crate) fn request_head_bytes_max(service_method: &str) -> usize {
    // A number takes up to 9 bytes, and the length of the name up to 3.
    b"\x82\xa3Seq".len() + 9 + SERVICE_METHOD.len() + 3 + service_method.len()
}

/// Appends a reply header.
pub fn encode_reply_head(e: &mut Encoder, error: &str, seq: u64, service_method: &str) {
    e.map(3);
    e.str("Error");
    e.str(error);
    e.str("Seq");
    e.u64(seq);
    e.str("ServiceMethod");
    e.str(service_method);
}

/// Appends a reply header with the error's class and, unless that is empty, the name of its kind.
pub(crate) fn encode_coded_head(
    e: &mut Encoder,
    error: &str,
    (class, kind): (Class, &str),
    seq: u64,
    service_method: &str,
) {
    e.map(4 + usize::from(!kind.is_empty()));
    e.str("Error");
    e.str(error);
    e.str("HoldfastClass");
    e.str(class.word());
    if !kind.is_empty() {
        e.str("HoldfastKind");
        e.str(kind);
    }
    e.str("Seq");
    e.u64(seq);
    e.str("ServiceMethod");
    e.str(service_method);
}

/// Decodes a header from a map or an array. Unlike a body, a header cannot be nil, and no bytes may follow it.
fn decode_head<T: Msg + Default>(
    bytes: &[u8],
    set_nth: impl Fn(&mut T, usize, &mut Decoder<'_>) -> Result<()>,
) -> Result<T> {
    let mut d = Decoder::new(bytes);
    let head = match d.kind()? {
        Kind::Map => T::decode(&mut d)?,
        Kind::Array => {
            let mut head = T::default();
            for nth in 0..d.array()?.unwrap_or(0) {
                set_nth(&mut head, nth, &mut d)?;
            }
            head
        }
        _ => return Err(d.error("only encoded map or array can be decoded into a struct")),
    };
    if d.at_end() { Ok(head) } else { Err(d.error("bytes after the head")) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request(seq: u64, service_method: &str) -> RequestHead {
        RequestHead { seq, service_method: service_method.to_owned() }
    }

    #[test]
    fn usual_heads_agree_with_the_decoder_whichever_byte_changes() {
        let (mut call, mut reply) = (Encoder::new(), Encoder::new());
        encode_request_head(&mut call, 300, "A.B");
        encode_reply_head(&mut reply, "", 1 << 40, "A.B");
        assert_eq!(usual_request_head(&call.out), Some((request(300, "A.B"), call.out.len())));
        assert_eq!(usual_reply_head(&reply.out).map(|(head, len)| (head.seq, len)), Some((1 << 40, reply.out.len())));
        for whole in [call.out, reply.out] {
            for (at, byte) in (0..whole.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let changed = [&whole[..at], &[byte], &whole[at + 1..]].concat();
                for bytes in [&changed[..], &changed[..=at]] {
                    if let Some((head, len)) = usual_request_head(bytes) {
                        assert_eq!(decode_request_head(&bytes[..len]), Ok(head));
                    }
                    if let Some((head, len)) = usual_reply_head(bytes) {
                        let full = decode_reply_head(&bytes[..len]).unwrap();
                        assert_eq!(ReplyHead { service_method: String::new(), ..full }, head);
                    }
                }
            }
        }
    }

    // R1.45, R1.105: what a Go peer takes for a head.
    #[test]
    fn a_request_head_stays_within_its_bound() {
        for name in [3, 128, 300].map(|bytes| "m".repeat(bytes)) {
            let mut e = Encoder::new();
            encode_request_head(&mut e, u64::MAX, &name);
            assert!((e.out.len()..e.out.len() + 3).contains(&request_head_bytes_max(&name)), "{name}");
        }
    }

    #[test]
    fn request_heads_are_read_leniently() {
        for (bytes, head) in [
            (&b"\x82\xa3Seq\x01\xadServiceMethod\xabStatus.Ping"[..], request(1, "Status.Ping")),
            (b"\x82\xadServiceMethod\xabStatus.Ping\xa3Seq\x01", request(1, "Status.Ping")),
            // str8 keys and values, an unknown key (captured: codec_header_seq_first).
            (
                b"\x83\xd9\x03Seq\xcd\x01\x00\xd9\x0dServiceMethod\xd9\x0bStatus.Ping\xa1X\xc0",
                request(256, "Status.Ping"),
            ),
            (b"\x82\xc4\x03Seq\xd3\0\0\0\0\0\0\0\x09\xadServiceMethod\xc4\x01a", request(9, "a")),
            (b"\x82\xa3Seq\xc0\xadServiceMethod\xa1a", request(0, "a")),
            (b"\x81\xadServiceMethod\xa1a", request(0, "a")),
            (b"\x83\xa3Seq\x01\xa3Seq\x02\xadServiceMethod\xa1a", request(2, "a")),
            (b"\x82\xa3Seq\xcf\xff\xff\xff\xff\xff\xff\xff\xff\xadServiceMethod\xa1a", request(u64::MAX, "a")),
            // Keys are case-sensitive.
            (b"\x82\xa3seq\x01\xadServiceMethod\xa1a", request(0, "a")),
            // A key that only replies have is an unknown one.
            (b"\x82\xa5Error\x07\xadServiceMethod\xa1a", request(0, "a")),
            (b"\x92\xabStatus.Ping\x07", request(7, "Status.Ping")),
            (b"\x91\xa1a", request(0, "a")),
            (b"\x93\xa1a\x07\x91\x80", request(7, "a")),
            (b"\x92\xa1a\xc0", request(0, "a")),
            (b"\x80", request(0, "")),
            (b"\x90", request(0, "")),
        ] {
            assert_eq!(decode_request_head(bytes), Ok(head), "{bytes:02x?}");
        }
    }

    #[test]
    fn reply_heads_are_read_leniently() {
        let head =
            ReplyHead { error: "no".to_owned(), seq: 3, service_method: "A.B".to_owned(), ..ReplyHead::default() };
        for bytes in [
            &b"\x83\xa5Error\xa2no\xa3Seq\x03\xadServiceMethod\xa3A.B"[..],
            b"\x84\xadServiceMethod\xa3A.B\xa1X\x81\x01\x02\xa3Seq\x03\xa5Error\xd9\x02no",
            b"\x93\xa3A.B\x03\xa2no",
        ] {
            assert_eq!(decode_reply_head(bytes).as_ref(), Ok(&head), "{bytes:02x?}");
        }
        assert_eq!(decode_reply_head(b"\x92\xa3A.B\x03").unwrap().error, "");
    }

    #[test]
    fn malformed_heads_are_refused() {
        for bytes in [
            &b""[..],
            b"\xc0",
            b"\xa3abc",
            b"\xc1\xc1\xc1",
            b"\x07",
            b"\x81\xa3Seq",
            b"\x81\x01\x02",
            b"\x81\xa3Seq\xff",
            b"\x81\xa3Seq\xa1x",
            b"\x81\xadServiceMethod\x05",
            b"\x80\x80",
            b"\x91\x05",
            b"\xdf\xff\xff\xff\xff",
            b"\xdd\xff\xff\xff\xff",
        ] {
            assert!(decode_request_head(bytes).is_err(), "{bytes:02x?}");
            assert!(decode_reply_head(bytes).is_err(), "{bytes:02x?}");
        }
    }

    #[test]
    fn heads_are_written_in_name_order() {
        let mut e = Encoder::new();
        encode_request_head(&mut e, 32, "Status.Ping");
        assert_eq!(e.out, b"\x82\xa3Seq\x20\xadServiceMethod\xabStatus.Ping");
        let mut e = Encoder::new();
        encode_reply_head(&mut e, "", 200, "Status.Ping");
        assert_eq!(e.out, b"\x83\xa5Error\xa0\xa3Seq\xcc\xc8\xadServiceMethod\xabStatus.Ping");
    }

    proptest! {
        #[test]
        fn heads_come_back_as_written(error: String, seq: u64, service_method: String, junk in prop::collection::vec(any::<u8>(), 1..40)) {
            let mut e = Encoder::new();
            encode_request_head(&mut e, seq, &service_method);
            prop_assert_eq!(decode_request_head(&e.out), Ok(request(seq, &service_method)));
            prop_assert_eq!(&request(seq, &service_method).to_bytes(), &e.out);
            let mut e = Encoder::new();
            encode_reply_head(&mut e, &error, seq, &service_method);
            let head = ReplyHead { error, seq, service_method, ..ReplyHead::default() };
            prop_assert_eq!(decode_reply_head(&e.out), Ok(head.clone()));
            let mut classed = Encoder::new();
            encode_coded_head(&mut classed, &head.error, (Class::NotLeader, ""), seq, &head.service_method);
            let head = ReplyHead { class: "not-leader".to_owned(), ..head };
            prop_assert_eq!(decode_reply_head(&classed.out), Ok(head));
            // Anything at all gives a verdict, and anything behind a head is refused.
            let _ = (decode_request_head(&junk), decode_reply_head(&junk));
            e.raw(&junk);
            prop_assert!(decode_reply_head(&e.out).is_err());
        }
    }
}
