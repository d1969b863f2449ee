//! Checks that the operations on each node are linearizable, by a search over partial orders (Wing and Gong 1993; Lowe
//! 2017). An operation takes effect at one moment between its request and its reply; one without a reply at any moment
//! after its request, or never.

use std::collections::BTreeSet;

use crate::base::time::Instant;

use super::super::history::{NodeNumber, Operation, Outcome, Reply, Request};
use super::model::Node;
use super::{Case, is_unsure};

/// Search strategies, tried in order until one finishes: the maximum number of states, and whether operations of
/// unknown outcome are tried first.
const TRIES: [(usize, bool); 3] = [(400_000, false), (400_000, true), (6_000_000, false)];

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    for (node, id) in case.history.nodes.iter().enumerate().filter(|(node, _)| !case.history.machines.has_node(*node)) {
        let operations = of_node(&case.history.operations, node, id);
        let mut verdicts = TRIES.iter().map(|(most, lost_first)| search(&operations, node, *most, *lost_first));
        let verdict = verdicts.find(|verdict| !matches!(verdict, Verdict::TooLarge)).unwrap_or(Verdict::TooLarge);
        match verdict {
            Verdict::Fits => {}
            Verdict::TooLarge => violations.push(format!("too many orders of the operations on node {node}: unsure")),
            Verdict::Violation(stuck) => {
                violations.push(format!("no order of the operations on node {node} fits: {stuck}"))
            }
        }
    }
}

/// An operation and the latest time at which it can take effect.
struct Span<'a> {
    operation: &'a Operation,
    until: Instant,
    /// Whether the operation may never have taken effect.
    optional: bool,
    reads: bool,
    /// The log index of an acknowledged write.
    index: Option<u64>,
}

fn of_node<'a>(all: &'a [Operation], node: NodeNumber, id: &str) -> Vec<Span<'a>> {
    let touches = |operation: &Operation| match &operation.request {
        Request::List { prefix, .. } => id.starts_with(prefix.as_str()),
        Request::CallNode { .. } | Request::Ping | Request::Var(_) | Request::Stamped(_) | Request::Session(_) => false,
        request => request.node() == Some(node),
    };
    let gone: Vec<(Instant, Instant)> = all
        .iter()
        .filter(|one| touches(one) && matches!(one.request, Request::Deregister { .. } | Request::Restore { .. }))
        .filter(|one| !matches!(one.outcome, Outcome::Refused(_)))
        .map(|one| (one.invoked, if matches!(one.outcome, Outcome::Done(_)) { one.returned } else { NEVER }))
        .collect();
    let mut spans = Vec::new();
    for operation in all.iter().filter(|operation| touches(operation)) {
        let (writes, reads) = (operation.request.writes(), !operation.request.writes());
        // A write that races with the node's deregistration may have been applied despite "node not found".
        let races = gone.iter().any(|(from, to)| *from <= operation.returned && operation.invoked <= *to);
        let unsure = match &operation.outcome {
            Outcome::Done(_) => false,
            Outcome::Refused(text) if text == "node not found" => races && writes && operation.request.node().is_some(),
            Outcome::Refused(text) => is_unsure(text),
            Outcome::Unknown | Outcome::Pending | Outcome::TimedOut => true,
        };
        if reads && (unsure || matches!(operation.outcome, Outcome::Refused(_))) {
            continue;
        }
        let until = if unsure { NEVER } else { operation.returned };
        let index = match operation.outcome {
            Outcome::Done(Reply::Written(index) | Reply::Heard(index, _)) if index > 0 => Some(index),
            Outcome::Done(Reply::Node(index, _)) if writes => Some(index),
            _ => None,
        };
        spans.push(Span { operation, until, optional: unsure, reads, index });
    }
    spans.sort_by_key(|span| span.operation.invoked);
    spans
}

const NEVER: Instant = Instant::from_nanos(u64::MAX);

enum Verdict {
    Fits,
    TooLarge,
    Violation(String),
}

/// A search state: the node, and the operations placed so far (all before `first`, then one bit each).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Placed {
    first: usize,
    bits: Vec<u64>,
    node: Node,
}

impl Placed {
    fn has(&self, at: usize) -> bool {
        at < self.first
            || self.bits.get((at - self.first) / 64).is_some_and(|word| word >> ((at - self.first) % 64) & 1 == 1)
    }

    fn with(&self, at: usize, node: Node) -> Placed {
        let mut next = self.clone();
        next.node = node;
        let word = (at - self.first) / 64;
        if next.bits.len() <= word {
            next.bits.resize(word + 1, 0);
        }
        if let Some(word) = next.bits.get_mut(word) {
            *word |= 1 << ((at - self.first) % 64);
        }
        // Whole words at the front are dropped, so that states stay small.
        while next.bits.first() == Some(&u64::MAX) {
            next.bits.remove(0);
            next.first += 64;
        }
        while next.bits.last() == Some(&0) {
            next.bits.pop();
        }
        next
    }
}

fn search(spans: &[Span<'_>], node: NodeNumber, most: usize, lost_first: bool) -> Verdict {
    let mut seen = BTreeSet::new();
    let known: BTreeSet<u64> = spans.iter().filter_map(|span| span.index).collect();
    let mut stack = vec![Placed { first: 0, bits: Vec::new(), node: Node::nothing() }];
    let (mut best, mut stuck) = (0, None);
    while let Some(placed) = stack.pop() {
        if seen.len() > most {
            return Verdict::TooLarge;
        }
        let mut earliest_end = NEVER;
        let mut left = 0;
        for (at, span) in spans.iter().enumerate().skip(placed.first) {
            if !placed.has(at) && !span.optional {
                left += 1;
                earliest_end = earliest_end.min(span.until);
            }
        }
        if left == 0 {
            return Verdict::Fits;
        }
        let done = spans.len() - left;
        if done > best {
            best = done;
            stuck = Some(placed.clone());
        }
        // The log orders writes by their indexes: none with a higher one can go first.
        let lowest = spans.iter().enumerate().skip(placed.first).filter(|(at, _)| !placed.has(*at));
        let lowest = lowest.filter_map(|(_, span)| span.index).min().unwrap_or(u64::MAX);
        let candidates = spans.iter().enumerate().skip(placed.first);
        let candidates = candidates.filter(|(_, span)| span.index.is_none_or(|index| index <= lowest));
        let candidates = candidates.filter(|(at, span)| !placed.has(*at) && span.operation.invoked <= earliest_end);
        let mut nexts = Vec::new();
        for (at, span) in candidates {
            let mut operation = span.operation.clone();
            if span.optional {
                operation.outcome = Outcome::Unknown;
            }
            let Some(after) = placed.node.after(&operation, node) else { continue };
            // If a read reveals the index of an unacknowledged write, no other write may have that index.
            if span.reads && after != placed.node && after.index().is_some_and(|index| known.contains(&index)) {
                continue;
            }
            let next = placed.with(at, after);
            if span.reads && after == placed.node {
                // A read that fits now changes nothing: to place it at once is never wrong.
                nexts = vec![(span.until, next)];
                break;
            }
            // Of lost operations that would do the same, the first asked is tried; one that does nothing never is.
            let tried = |(other, earlier): &(usize, &Span<'_>)| {
                earlier.optional
                    && !placed.has(*other)
                    && same_effect(&earlier.operation.request, &span.operation.request)
            };
            if span.optional
                && (after == placed.node || spans.iter().enumerate().take(at).skip(placed.first).any(|one| tried(&one)))
            {
                continue;
            }
            nexts.push((span.until, next));
        }
        // Those that ended first are tried first: the stack gives back the last one.
        nexts.sort_by_key(|(until, _)| {
            std::cmp::Reverse(if lost_first && *until == NEVER { Instant::ZERO } else { *until })
        });
        for (_, next) in nexts {
            if seen.insert(next.clone()) {
                stack.push(next);
            }
        }
    }
    Verdict::Violation(stuck.map(|placed| describe(spans, &placed, node)).unwrap_or_default())
}

fn same_effect(a: &Request, b: &Request) -> bool {
    match (a, b) {
        (Request::Register { .. }, Request::Register { .. }) | (Request::Drain { .. }, Request::Drain { .. }) => true,
        (Request::EndDrain { mark, .. }, Request::EndDrain { mark: other, .. }) => mark == other,
        (a, b) => a == b,
    }
}

fn describe(spans: &[Span<'_>], placed: &Placed, node: NodeNumber) -> String {
    let mut left: Vec<&Span<'_>> = spans
        .iter()
        .enumerate()
        .filter(|(at, span)| !placed.has(*at) && !span.optional)
        .map(|(_, span)| span)
        .collect();
    left.sort_by_key(|span| span.until);
    let next: Vec<String> = left
        .iter()
        .take(3)
        .map(|span| {
            format!(
                "{} {:?} {:?} t={}..{}",
                span.operation.client,
                span.operation.request,
                span.operation.outcome,
                span.operation.invoked,
                span.until
            )
        })
        .collect();
    format!("node {node} is {:?}, next {next:?}", placed.node)
}

#[cfg(test)]
mod tests {
    use super::super::super::history::Seen;
    use super::*;
    use crate::state::node::NodeStatus;

    fn op(request: Request, times: (u64, u64), outcome: Outcome) -> Operation {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        Operation { client: 0, incarnation: 0, request, invoked: at(times.0), returned: at(times.1), outcome }
    }

    fn register(times: (u64, u64), index: u64) -> Operation {
        op(Request::Register { node: 0, nonce: index }, times, Outcome::Done(Reply::Heard(index, 1)))
    }

    fn eligibility(times: (u64, u64), eligible: bool, outcome: Outcome) -> Operation {
        op(Request::Eligibility { node: 0, eligible }, times, outcome)
    }

    fn read(times: (u64, u64), eligible: bool, modify_index: u64) -> Operation {
        let status = NodeStatus::Initializing;
        let seen = Seen { status, eligible, draining: false, create_index: 1, modify_index };
        let outcome = Outcome::Done(Reply::Node(modify_index, Some(seen)));
        op(Request::Get { node: 0, min: 0, wait_nanos: 0 }, times, outcome)
    }

    fn nothing(times: (u64, u64)) -> Operation {
        op(Request::Get { node: 0, min: 0, wait_nanos: 0 }, times, Outcome::Done(Reply::Node(1, None)))
    }

    fn fits(operations: &[Operation]) -> bool {
        TRIES.iter().all(|(most, lost_first)| {
            matches!(search(&of_node(operations, 0, "a"), 0, *most, *lost_first), Verdict::Fits)
        })
    }

    #[test]
    fn linearizable_histories_are_accepted() {
        let written = |index| Outcome::Done(Reply::Written(index));
        assert!(fits(&[nothing((0, 1)), register((1, 2), 5), read((3, 4), true, 5)]));
        // At the same time, either order.
        assert!(fits(&[register((1, 4), 5), nothing((2, 3))]));
        assert!(fits(&[register((1, 4), 5), read((2, 3), true, 5)]));
        // An answer that never came: it happened, later than it seemed, or never.
        let lost = eligibility((3, 4), false, Outcome::Unknown);
        assert!(fits(&[register((1, 2), 5), lost.clone(), read((5, 6), true, 5)]));
        assert!(fits(&[register((1, 2), 5), lost.clone(), read((5, 6), false, 7)]));
        assert!(fits(&[register((1, 2), 5), lost, read((5, 6), true, 5), read((7, 8), false, 7)]));
        assert!(fits(&[register((1, 2), 5), eligibility((3, 4), true, written(0))]));
        assert!(fits(&[register((1, 2), 5), eligibility((3, 6), false, written(6)), read((4, 5), true, 5)]));
    }

    #[test]
    fn non_linearizable_histories_are_rejected() {
        let written = |index| Outcome::Done(Reply::Written(index));
        // Read before and after it was there.
        assert!(!fits(&[register((1, 2), 5), nothing((3, 4))]));
        assert!(!fits(&[read((0, 1), true, 5), register((2, 3), 5)]));
        // A stale read.
        let set = eligibility((3, 4), false, written(6));
        assert!(!fits(&[register((1, 2), 5), set.clone(), read((5, 6), true, 5)]));
        // Two readers that disagree about the order.
        assert!(!fits(&[
            register((1, 2), 5),
            eligibility((3, 9), false, written(6)),
            read((4, 5), false, 6),
            read((6, 7), true, 5)
        ]));
        // Indexes that go back.
        assert!(!fits(&[register((1, 2), 5), eligibility((3, 4), false, written(4))]));
        // A change that nobody made.
        assert!(!fits(&[register((1, 2), 5), read((3, 4), false, 6)]));
        // A write that happened twice.
        let lost = eligibility((3, 4), false, Outcome::Unknown);
        let back = eligibility((5, 6), true, written(7));
        assert!(!fits(&[register((1, 2), 5), lost, read((4, 5), false, 6), back, read((7, 8), false, 8)]));
    }
}
