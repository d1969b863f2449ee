//! Checks that the fences of a lock never repeat and never decrease. It uses only the clients' replies, so it also holds
//! where the database has lost acknowledged writes.

use crate::sim::history::History;
use crate::wire::entry::var::VarOpKind;

use super::locks::written;

/// Returns a description of each violation.
pub(in crate::sim) fn check(history: &History) -> Vec<String> {
    let granted = history.operations.iter().filter_map(|operation| match written(operation)? {
        (write, _, true, fence) if write.kind == VarOpKind::LockAcquire => Some((operation, write, fence)),
        _ => None,
    });
    let granted: Vec<_> = granted.collect();
    let mut violations = Vec::new();
    for (operation, write, fence) in &granted {
        let mut others =
            granted.iter().filter(|(_, other, _)| other.path == write.path && other.lock_id != write.lock_id);
        let clash = others.find(|(other, _, at)| at == fence || at > fence && other.returned < operation.invoked);
        if let Some((other, _, at)) = clash {
            violations.push(format!("the fence {fence} after {at}: {operation:?} and {other:?}"));
        }
    }
    violations
}
