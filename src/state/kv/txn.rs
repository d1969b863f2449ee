//! Applies transactions that may also read, and that report every failure as Consul 1.7.3 does.

use std::sync::Arc;

use crate::state::table::EntryPosition;
use crate::state::{Applied, ApplyResult, State};
use crate::wire::body::kv::KvTxnError;
use crate::wire::entry::kv::{KvOp, KvVerb};
use crate::wire::msgpack::{Encoder, Msg};
use crate::wire_structs;

use super::writes::{Failure, check};
use super::{Kv, KvRow};

// These four numbers decide the replicated state, so a change needs a new command.
/// Most that the reads of one entry return, in bytes. It fits the largest value, and bounds every replica's work.
const READ_BYTES_MAX: u64 = 9 * 1024 * 1024;
/// Size that is counted for each key that is read, in addition to its name and value.
const ROW_BYTES: u64 = 256;
/// Most of such bytes that a client session stores for a replay.
const STORED_BYTES_MAX: u64 = 32 * 1024;
/// Size of the errors' texts beyond which a client session stores only the first, in bytes.
const STORED_ERROR_BYTES_MAX: usize = 4 * 1024;

/// Number of keys that an estimate of a transaction's reads visits before it assumes the limit.
const ESTIMATED_KEYS_MAX: usize = 256;

wire_structs! {
    /// A key as an operation has found or left it.
    pub struct KvResult {
        /// Whether the operation reads. Otherwise the row lacks its value.
        is_read: bool = "r",
        ..row: KvRow,
    }

    /// The outcome of a transaction. Client sessions store it in this form.
    pub struct KvResults {
        /// The keys that the operations yield, unless one has failed.
        results: Vec<KvResult> = "r",
        /// All operations that failed.
        errors: Vec<KvTxnError> = "e",
        /// Whether the results were too large to be stored.
        is_lost: bool = "l",
    }
}

impl KvResult {
    /// Returns the size that counts towards the limits on reads.
    pub(crate) fn read_bytes(&self) -> u64 {
        if self.is_read { ROW_BYTES + self.row.usage().bytes } else { 0 }
    }
}

impl KvResults {
    /// Returns the size of all that was read.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.results.iter().map(KvResult::read_bytes).sum()
    }

    /// Encodes the outcome for a client session.
    pub(in crate::state) fn encode_stored(&self, e: &mut Encoder) {
        if self.read_bytes() > STORED_BYTES_MAX {
            KvResults { is_lost: true, ..KvResults::default() }.encode(e);
        } else if self.errors.iter().map(|error| error.what.len()).sum::<usize>() > STORED_ERROR_BYTES_MAX {
            KvResults { errors: self.errors.iter().take(1).cloned().collect(), ..KvResults::default() }.encode(e);
        } else {
            self.encode(e);
        }
    }
}

impl Kv {
    /// Applies `KvTransact`: all operations or none.
    pub(in crate::state) fn transact(&mut self, at: EntryPosition, ops: &[KvOp]) -> Applied {
        let (mut changed, mut applied, mut outcome) = (self.clone(), Applied::default(), KvResults::default());
        let mut bytes = 0;
        'ops: for (op_index, op) in (0..).zip(ops) {
            let done = match op.verb.takes_session() && op.session.is_empty() {
                true => Err("missing session".to_owned()),
                false => changed.operate(at, op, &mut applied).map_err(Failure::into_text),
            };
            if let Err(what) = done {
                outcome.errors.push(KvTxnError { op_index, what });
                continue;
            }
            for result in changed.results_of(op, |_| true) {
                bytes += result.read_bytes();
                if bytes > READ_BYTES_MAX {
                    let what = format!("a transaction that writes may read {READ_BYTES_MAX} bytes: read separately");
                    outcome.errors.push(KvTxnError { op_index, what });
                    break 'ops;
                }
                outcome.results.push(result);
            }
        }
        if outcome.errors.is_empty() {
            *self = changed;
        } else {
            (applied, outcome.results) = Default::default();
        }
        Applied { result: ApplyResult::KvResults(Arc::new(outcome)), ..applied }
    }

    /// Returns the results of an operation that has succeeded. `is_visible` selects among the keys of a prefix.
    fn results_of(&self, op: &KvOp, is_visible: impl Fn(&str) -> bool) -> impl Iterator<Item = KvResult> {
        let (is_read, is_tree) = (op.verb.reads(), op.verb == KvVerb::GetTree);
        let one = match self.keys.row(&op.key) {
            _ if is_tree => None,
            Some(row) if is_read => Some(KvRow::clone(row)),
            Some(row) => {
                Some(KvRow { key: Arc::clone(&row.key), encrypted: None, session: row.session.clone(), ..**row })
            }
            None => is_read.then(|| KvRow { key: Arc::clone(&op.key), ..KvRow::default() }),
        };
        let tree = is_tree.then(|| self.keys.rows_under(&op.key, "")).into_iter().flatten();
        let visible = tree.filter(move |row| is_visible(&row.key)).map(|row| KvRow::clone(row));
        one.into_iter().chain(visible).map(move |row| KvResult { is_read, row })
    }
}

impl State {
    /// Estimates the size of all that a `KvTransact` with these operations would read.
    pub(crate) fn kv_read_bytes_about(&self, ops: &[KvOp]) -> u64 {
        let reads = ops.iter().filter(|op| op.verb.reads());
        let mut results = reads.flat_map(|op| self.kv.results_of(op, |_| true));
        let bytes: u64 = results.by_ref().take(ESTIMATED_KEYS_MAX).map(|result| result.read_bytes()).sum();
        if results.next().is_some() { READ_BYTES_MAX } else { bytes.min(READ_BYTES_MAX) }
    }

    /// Returns the results of an operation that changes nothing, or the reason why it fails.
    pub(crate) fn kv_results(
        &self,
        op: &KvOp,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<impl Iterator<Item = KvResult>, String> {
        check(op, self.kv(&op.key).map(Arc::as_ref)).map_err(Failure::into_text)?;
        Ok(self.kv.results_of(op, is_visible))
    }
}
