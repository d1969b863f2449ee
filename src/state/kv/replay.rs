//! The rules of `KvTxn`, which only earlier releases propose. They must not change; `txn` has the live ones.

use std::sync::Arc;

use crate::state::table::EntryPosition;
use crate::state::{Applied, ApplyResult};
use crate::wire::body::kv::{KvTxnError, KvTxnOutcome};
use crate::wire::entry::kv::KvOp;

use super::Kv;
use super::writes::Failure;

impl Kv {
    /// Applies `KvTxn`: all operations or none.
    pub(in crate::state) fn apply_all(&mut self, at: EntryPosition, ops: &[KvOp]) -> Applied {
        let (mut changed, mut applied, mut results) = (self.clone(), Applied::default(), Vec::new());
        for (op_index, op) in (0..).zip(ops) {
            if let Err(Failure::Condition(what) | Failure::Error(what)) = changed.operate(at, op, &mut applied) {
                let outcome = KvTxnOutcome { results: Vec::new(), error: Some(KvTxnError { op_index, what }) };
                return Applied { result: ApplyResult::KvTxn(Arc::new(outcome)), ..Applied::default() };
            }
            if !op.verb.deletes() {
                results.extend(changed.keys.row(&op.key).map(|row| row.entry(Vec::new())));
            }
        }
        *self = changed;
        Applied { result: ApplyResult::KvTxn(Arc::new(KvTxnOutcome { results, error: None })), ..applied }
    }
}
