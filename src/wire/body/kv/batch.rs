//! The form of Holdfast.KVRead with which a forwarder reads the keys of several callers in one call.
//!
//! The request has the further field `OtherKeys`. The reply is either a map whose only field, `Replies`, has an ordinary
//! reply for `Key` and for each other key, or else the ordinary reply for `Key`.

use std::sync::Arc;

use crate::wire::msgpack::{Decoder, Encoder, Msg, shared};
use crate::wire::patch::{Patch, rewrite};

use super::KvReadResponse;

/// Maximum number of keys in one call.
pub(crate) const BATCH_KEYS_MAX: usize = 64;

/// The start of a reply for several keys.
const REPLIES: &[u8] = b"\x81\xa7Replies";

/// Splits a request whose first field is its key into that key and the encoded other fields.
pub(crate) fn split_key(request: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut d = Decoder::new(request);
    d.map().ok()?;
    d.bytes().ok().filter(|name| *name == b"Key")?;
    Some((d.str_bytes().ok()?, request.get(d.position()..)?))
}

/// Returns a request with this number of other keys, which `keys` has encoded one after the other.
pub(crate) fn with_other_keys(request: &[u8], count: usize, keys: &Encoder) -> Option<Arc<[u8]>> {
    let write = |e: &mut Encoder| {
        e.array(count);
        e.raw(&keys.out);
    };
    rewrite(request, &Patch::default(), Some(("OtherKeys", &write))).map(Arc::from)
}

/// Encodes the reply for several keys.
pub(crate) fn join_replies(replies: &[KvReadResponse]) -> Arc<[u8]> {
    shared(|e| {
        e.raw(REPLIES);
        e.array(replies.len());
        replies.iter().for_each(|reply| reply.encode(e));
    })
}

/// Returns the number of replies within a reply for several keys, and a decoder that is at the first.
pub(crate) fn split_replies(reply: &[u8]) -> Option<(usize, Decoder<'_>)> {
    let mut d = Decoder::new(reply.strip_prefix(REPLIES)?);
    Some((d.array().ok()??, d))
}
