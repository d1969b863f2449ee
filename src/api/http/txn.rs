//! Parses a transaction from JSON: the body of PUT `/v1/holdfast/txn`, and the file of `holdfast var txn`.
//!
//! Both use the same parser. It rejects unknown fields, because a misspelled precondition would let a write through.

use crate::api::answer::TOO_MANY_ITEMS;
use crate::wire::body::var::{TxnOp, TxnRequest};

use super::body::decode_whole;
use super::shapes;

/// Parses a list of writes, either bare or wrapped as in a request body.
///
/// # Errors
/// The problem and its position, but never the offending value.
pub(crate) fn read_ops(text: &[u8]) -> Result<Vec<TxnOp>, String> {
    if text.trim_ascii_start().starts_with(b"{") && text.windows(5).any(|name| name == b"\"Ops\"") {
        return read_body(text);
    }
    let ops = decode_whole(shapes::OPS, text).map_err(|what| match what.as_str() {
        TOO_MANY_ITEMS => what,
        _ => format!("a list of writes is wanted, in JSON: {what}"),
    })?;
    checked(ops)
}

/// Parses a request body that wraps a list of writes.
///
/// # Errors
/// As [`read_ops`].
pub(super) fn read_body(body: &[u8]) -> Result<Vec<TxnOp>, String> {
    if body.is_empty() {
        return Err("Request body is empty".to_owned());
    }
    checked(decode_whole::<TxnRequest>(shapes::TXN, body)?.ops)
}

fn checked(ops: Vec<TxnOp>) -> Result<Vec<TxnOp>, String> {
    let fault = |op: &TxnOp| match &op.var {
        _ if op.op.is_empty() => Some("it has no \"Op\""),
        None => Some("it has no \"Var\""),
        Some(var) if var.path.is_empty() => Some("its variable has no \"Path\""),
        Some(var) if var.lock.as_ref().is_some_and(|lock| lock.id.is_empty()) => Some("its \"Lock\" has no \"ID\""),
        Some(_) => None,
    };
    match ops.iter().enumerate().find_map(|(nth, op)| Some((nth + 1, fault(op)?))) {
        Some((nth, what)) => Err(format!("write {nth}: {what}")),
        None => Ok(ops),
    }
}
