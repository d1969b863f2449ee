//! Makes the writes of an undo to Consul's keys, in transactions that overlap.

use std::iter;

use crate::cli::Failure;
use crate::cli::kv::transfer::next_batch;
use crate::wire::body::kv::{KvOperation, KvReadRequest, KvWriteRequest, KvWriteResponse};
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self, RpcMethod};
use crate::wire_structs;

use super::calls::{Calls, overlapped};

wire_structs! {
    /// A transaction on keys that is part of an undo.
    pub struct UndoKvTxn {
        /// The index to which it returns.
        index: u64 = "UndoTo",
        ..txn: KvWriteRequest,
    }
}

/// Applies check-and-sets that return keys to an index. Returns for each whether the key is now as it wants.
pub(super) fn apply(calls: &Calls<'_>, index: u64, ops: Vec<KvOperation>) -> Result<Vec<bool>, Failure> {
    let mut ops = ops.into_iter().peekable();
    let batches = Vec::from_iter(iter::from_fn(|| Some(next_batch(&mut ops, |op| op)).filter(|it| !it.is_empty())));
    Ok(overlapped(&batches, |batch| apply_batch(calls, index, batch))?.concat())
}

/// Sends a transaction, and sends it again without the writes that conflict until it succeeds.
fn apply_batch(calls: &Calls<'_>, index: u64, batch: &[KvOperation]) -> Result<Vec<bool>, Failure> {
    let (mut are_done, mut left) = (vec![true; batch.len()], Vec::from_iter(0..batch.len()));
    while !left.is_empty() {
        let ops = left.iter().map(|nth| batch[*nth].clone()).collect();
        let request = UndoKvTxn { index, txn: KvWriteRequest { ops, write: calls.context.write() } };
        let reply: KvWriteResponse = calls.call(methods::KvTxn::NAME, &request)?;
        if reply.applied {
            break;
        }
        let failed = reply.errors.iter().filter_map(|error| left.get(usize::try_from(error.op_index).ok()?).copied());
        let failed = Vec::from_iter(failed);
        if failed.is_empty() {
            return Err(Failure::Other("the server refused a transaction without naming a conflict".to_owned()));
        }
        for nth in &failed {
            are_done[*nth] = is_done(calls, &batch[*nth])?;
        }
        left.retain(|nth| !failed.contains(nth));
    }
    Ok(are_done)
}

/// Whether a key is as a refused write wants it. An attempt whose reply was lost may have made that write.
fn is_done(calls: &Calls<'_>, op: &KvOperation) -> Result<bool, Failure> {
    let request = KvReadRequest { key: op.key.clone(), query: calls.context.fresh_query(), ..KvReadRequest::default() };
    let stored = calls.invoke(methods::KvRead, &request)?.entries.pop().map(|entry| (entry.value, entry.flags));
    Ok(stored == (op.verb == KvVerb::Cas.as_word()).then(|| (op.value.clone(), op.flags)))
}
