//! Holdfast.KVBatch, with which a forwarder sends the Holdfast.KVApply calls of several callers as one write.

use std::ops::Range;
use std::sync::Arc;

use crate::wire::body::query::{WriteMeta, WriteRequest};
use crate::wire::entry::kv::KvVerb;
use crate::wire::msgpack::{Decoder, Msg, shared};
use crate::wire::patch::text_at;
use crate::wire_structs;

use super::{KvOperation, KvWriteResponse};

wire_structs! {
    /// Arguments of Holdfast.KVBatch.
    pub struct MergedRequest {
        writes: Vec<KvOperation> = "Writes",
        /// The port of each write's caller.
        ports: Vec<u16> = "Ports",
        ..write: WriteRequest,
    }

    /// The part of those arguments that differs between the audit lines of the writes.
    pub struct MergedOutline {
        writes: Vec<WriteOutline> = "Writes",
        ports: Vec<u16> = "Ports",
    }

    /// The part of a [`KvOperation`] that its audit line has.
    pub struct WriteOutline {
        verb: String = "Verb",
        key: String = "Key",
    }

    /// Reply of Holdfast.KVBatch. Its index is that of the last write.
    pub struct MergedResponse {
        /// Has bit N set if the condition of write N did not hold.
        unmet: u64 = "Unmet",
        ..meta: WriteMeta,
    }

}

/// Encodes the reply of Holdfast.KVApply for one write of a batch.
pub(crate) fn single_reply(index: u64, applied: bool) -> Arc<[u8]> {
    KvWriteResponse::of(index, applied).to_shared()
}

/// A request of Holdfast.KVApply that a batch may carry.
#[derive(Clone)]
pub(crate) struct Mergeable {
    request: Arc<[u8]>,
    /// The offset of the field `Ops`.
    field_start: usize,
    operation: Range<usize>,
}

impl Mergeable {
    /// Returns `None` unless the request has exactly one operation, with a verb that a batch takes.
    pub(crate) fn of(request: &Arc<[u8]>) -> Option<Mergeable> {
        let (mut d, mut found) = (Decoder::new(request), None);
        for _ in 0..d.map().ok()?? {
            let field_start = d.position();
            match d.bytes().ok()? {
                b"Ops" if found.is_none() => {
                    d.array().ok()?.filter(|count| *count == 1)?;
                    let start = d.position();
                    KvVerb::from_word(text_at(d.raw().ok()?, &["Verb"])?).filter(|verb| verb.fits_batch())?;
                    found = Some((field_start, start..d.position()));
                }
                // Any other field may belong to one call alone, as a stamp or a forwarder's note does.
                b"Region" | b"Namespace" | b"AuthToken" | b"IdempotencyToken" | b"Forwarded" => d.skip().ok()?,
                _ => return None,
            }
        }
        found.map(|(field_start, operation)| Mergeable { request: Arc::clone(request), field_start, operation })
    }

    /// Returns the encoded operation.
    pub(crate) fn operation(&self) -> &[u8] {
        &self.request[self.operation.clone()]
    }

    /// Returns the bytes before and after the field `Ops`, which all requests of a batch have in common.
    pub(crate) fn envelope(&self) -> [&[u8]; 2] {
        [&self.request[..self.field_start], &self.request[self.operation.end..]]
    }

    /// Encodes the request of a batch with this envelope. `operations` has one for each port.
    pub(crate) fn merged(&self, operations: &[u8], ports: &[u16]) -> Arc<[u8]> {
        let [before, after] = self.envelope();
        let mut d = Decoder::new(&self.request);
        let fields = d.map().ok().flatten().unwrap_or(0);
        shared(|e| {
            e.map(fields + 1);
            e.raw(&before[d.position()..]);
            e.raw(after);
            e.str("Writes");
            e.array(ports.len());
            e.raw(operations);
            e.str("Ports");
            e.array(ports.len());
            ports.iter().for_each(|port| e.u64((*port).into()));
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
    use crate::wire::body::kv::KvWriteRequest;

    #[test]
    fn a_damaged_request_means_the_same_in_a_batch_or_stays_out() {
        let ops = vec![KvOperation { verb: "cas".into(), key: "a".into(), ..KvOperation::default() }];
        let valid = KvWriteRequest { ops, write: WriteRequest { auth_token: "t".into(), ..Default::default() } };
        let (mut rng, mut merged) = (Rng::from_seed(76), 0);
        for _ in 0..20_000 {
            let mut bytes = valid.to_bytes();
            for _ in 0..=rng.below(2) {
                let at = rng.below(bytes.len() as u64) as usize;
                bytes[at] = rng.below(256) as u8;
            }
            // The connection passes on exactly one value.
            let Ok(request) = Decoder::new(&bytes).raw() else { continue };
            let Some(one) = Mergeable::of(&request.into()) else { continue };
            let batch = MergedRequest::from_bytes(&one.merged(one.operation(), &[1])).ok();
            let batch = batch.map(|MergedRequest { writes, write, .. }| KvWriteRequest { ops: writes, write });
            assert_eq!(batch, KvWriteRequest::from_bytes(request).ok(), "{bytes:?}");
            merged += 1;
        }
        assert!(merged > 1_000, "{merged}");
    }
}
