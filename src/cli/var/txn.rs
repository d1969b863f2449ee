//! `holdfast var txn`: writes and removes several variables in one transaction.

use std::io::Write;
use std::path::Path;

use serde_json::{Value, json};

use crate::api::http::read_ops;
use crate::cli::input;
use crate::cli::var::{dropped, spec, write};
use crate::cli::{Context, Exit, Failure, output};
use crate::wire::body::var::{TxnOp, TxnRequest, VariableLock};
use crate::wire::entry::var::VarOpKind;
use crate::wire::methods::{self};

/// Maximum size of the input, whose JSON may be several times as large as the request.
const FILE_BYTES_MAX: u64 = 64 << 20;

pub(super) fn run(context: &Context, out: &mut dyn Write, namespace: &str, file: &Path) -> Result<Exit, Failure> {
    let text = input::text(file, FILE_BYTES_MAX)?;
    let wrong = |what: String| Failure::in_file(file, what);
    if text.trim().is_empty() {
        return Err(wrong(spec::EMPTY.to_owned()));
    }
    let mut ops = read_ops(text.as_bytes()).map_err(wrong)?;
    for (nth, op) in ops.iter_mut().enumerate() {
        let word = op.op.trim().to_ascii_lowercase();
        if VarOpKind::from_word(&word).is_none() {
            let words = VarOpKind::ALL.map(|(_, word)| word).join(", ");
            return Err(wrong(format!("write {}: {:?} is not an operation: write one of {words}", nth + 1, op.op)));
        }
        op.op = word;
    }
    for var in ops.iter_mut().filter_map(|op| op.var.as_mut()) {
        if var.namespace.is_empty() {
            namespace.clone_into(&mut var.namespace);
        }
        // The input may contain a whole lock, as read with its variable. A write needs only the lock's ID.
        var.lock = var.lock.take().map(|lock| VariableLock { id: lock.id, ..VariableLock::default() });
    }
    let paths: Vec<String> = ops.iter().filter_map(|op| op.var.as_ref().map(|var| var.path.clone())).collect();
    let client = context.client();
    let loss = |op: &TxnOp| match &op.var {
        Some(var) if op.op == "set" || (op.op == "cas" && var.modify_index > 0) => {
            dropped::by_write(context, &client, var)
        }
        _ => Ok(Vec::new()),
    };
    let mut removed = ops.iter().filter(|op| op.var.is_some()).map(loss).collect::<Result<Vec<_>, _>>()?;
    let request = TxnRequest { ops, check_namespace: true, write: write(context, namespace) };
    let reply = client.invoke(methods::VariablesTxn, &request)?;
    if reply.result != "ok" {
        removed.iter_mut().for_each(Vec::clear);
    }
    let results = paths.iter().zip(reply.results.iter().map(|one| one.result.as_str())).zip(removed);
    if context.json {
        let row = |((path, result), removed): ((&String, &str), Vec<String>)| {
            let mut row = json!({"path": path, "result": result});
            if !removed.is_empty() {
                row["removed_items"] = removed.into();
            }
            row
        };
        let rows: Vec<Value> = results.map(row).collect();
        output::json(out, &json!({"result": reply.result, "index": reply.meta.index, "results": rows}))?;
    } else {
        let row = |((path, result), removed): ((&String, &str), Vec<String>)| {
            let loss = dropped::phrase(&removed).map(|items| format!("removed {items}"));
            vec![output::clean(path), result.to_owned(), loss.unwrap_or_default()]
        };
        output::table(out, &results.map(row).collect::<Vec<_>>())?;
    }
    if reply.result == "ok" {
        Ok(Exit::Done)
    } else {
        Err(Failure::Other(
            "nothing was written: another write came first, or a lock is held; read them again".to_owned(),
        ))
    }
}
