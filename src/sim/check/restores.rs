//! Prepares a history with restores or batches for the other checkers, which then apply unchanged.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::base::time::Instant;
use crate::sim::history::{History, Operation, Outcome, Reply, Request, SERVER, Seen};
use crate::sim::oracle::{Oracle, Step};
use crate::state::node::Node;
use crate::wire::entry::CommandTag;

/// Returns the history with API indexes in place of log indexes, and with an operation for each node that a restore
/// changed.
pub(super) fn as_clients_see_it<'a>(history: &'a History, oracle: &Oracle, steps: &[Step]) -> Cow<'a, History> {
    if steps.iter().all(|step| step.restored.is_none() && step.tag != CommandTag::KvBatch as u64) {
        return Cow::Borrowed(history);
    }
    let api_index: BTreeMap<u64, u64> = oracle.indexes().zip(steps.iter().map(|step| step.index)).collect();
    let mut history = history.clone();
    for incarnation in &mut history.incarnations {
        incarnation.applied =
            incarnation.applied.iter().filter_map(|(index, at)| Some((*api_index.get(index)?, *at))).collect();
    }
    for step in steps {
        let Some((_, state)) = &step.restored else { continue };
        let applied = history.incarnations.iter().filter_map(|incarnation| incarnation.applied.get(&step.index)).min();
        let (invoked, returned) = (applied.copied().unwrap_or(Instant::ZERO), Instant::from_nanos(u64::MAX));
        for id in &step.touched {
            let Some(node) = history.number(id) else { continue };
            let outcome = Outcome::Done(Reply::Node(step.index, state.node(id).map(|node| seen(node))));
            let request = Request::Restore { node };
            history.operations.push(Operation { client: SERVER, incarnation: 0, request, invoked, returned, outcome });
        }
    }
    Cow::Owned(history)
}

fn seen(node: &Node) -> Seen {
    let Node { status, eligible, create_index, modify_index, .. } = *node;
    Seen { status, eligible, draining: node.drain.is_some(), create_index, modify_index }
}
