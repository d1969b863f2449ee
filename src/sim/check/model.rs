//! A sequential model of one node in the registry: the results that each operation may return, and the state it leaves.

use crate::state::node::NodeStatus;

use super::super::history::{NodeNumber, Operation, Outcome, Reply, Request, Seen};

/// The modelled state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Node {
    /// Whether the node is registered.
    pub(super) there: bool,
    status: NodeStatus,
    eligible: bool,
    draining: bool,
    /// The node's ModifyIndex; `None` after a write whose index is unknown.
    index: Option<u64>,
    /// Every later write has an index above this one.
    last: u64,
}

impl Node {
    /// Returns the state of a node that was never registered.
    pub(super) fn nothing() -> Node {
        Node { there: false, status: NodeStatus::Initializing, eligible: true, draining: false, index: None, last: 0 }
    }

    /// Returns the node's ModifyIndex, if known.
    pub(super) fn index(self) -> Option<u64> {
        self.index
    }

    /// Applies a write at `index`, if known. Returns `None` if the index does not increase.
    fn written(mut self, index: Option<u64>) -> Option<Node> {
        if let Some(index) = index {
            if index <= self.last {
                return None;
            }
            self.last = index;
        }
        self.index = index;
        Some(self)
    }

    /// Returns the state after an operation, or `None` if its result is impossible in this state.
    pub(super) fn after(self, operation: &Operation, node: NodeNumber) -> Option<Node> {
        match (&operation.request, &operation.outcome) {
            (Request::Get { .. }, Outcome::Done(Reply::Node(_, seen))) => self.is_seen(seen.as_ref()),
            (Request::Restore { .. }, Outcome::Done(Reply::Node(index, seen))) => {
                let restored =
                    |&Seen { status, eligible, draining, .. }| Node { there: true, status, eligible, draining, ..self };
                seen.as_ref().map_or(Node { there: false, ..self }, restored).written(Some(*index))
            }
            (Request::List { .. }, Outcome::Done(Reply::Nodes(_, nodes))) => self.is_seen(nodes.get(&node)),
            (_, Outcome::Done(Reply::Written(0) | Reply::Heard(0, _))) => self.unchanged(&operation.request),
            (request, Outcome::Done(Reply::Written(index) | Reply::Heard(index, _))) => {
                self.change(request, Some(*index))
            }
            (request, Outcome::Refused(text)) => self.refused(request, text),
            (request, _) => self.change(request, None),
        }
    }

    /// Applies a read. The first read after a write of unknown index reveals that index.
    fn is_seen(mut self, seen: Option<&Seen>) -> Option<Node> {
        let Some(seen) = seen else { return (!self.there).then_some(self) };
        let same = (self.there, self.status, self.eligible, self.draining)
            == (true, seen.status, seen.eligible, seen.draining);
        if !same || self.index.is_some_and(|index| index != seen.modify_index) {
            return None;
        }
        if self.index.is_none() {
            if seen.modify_index <= self.last {
                return None;
            }
            self.index = Some(seen.modify_index);
            self.last = seen.modify_index;
        }
        Some(self)
    }

    /// Applies a write that reported no change. Returns `None` if it should have changed the node.
    fn unchanged(self, request: &Request) -> Option<Node> {
        let is_so = match request {
            Request::Status { status, .. } => self.status == *status,
            Request::Eligibility { eligible, .. } => self.eligible == *eligible,
            _ => false,
        };
        (self.there && is_so).then_some(self)
    }

    fn refused(self, request: &Request, text: &str) -> Option<Node> {
        let may = match (request, text) {
            (Request::DrainComplete { .. } | Request::Expire { .. }, _) => true,
            (_, "node not found") => !self.there,
            (Request::Eligibility { .. }, text) if text.starts_with("can not set node's") => {
                self.there && self.draining
            }
            _ => true,
        };
        may.then_some(self)
    }

    fn change(mut self, request: &Request, index: Option<u64>) -> Option<Node> {
        if !self.there && !matches!(request, Request::Register { .. }) {
            return None;
        }
        match request {
            Request::Register { .. } => {
                if !self.there {
                    self = Node { there: true, index: None, last: self.last, ..Node::nothing() };
                }
            }
            Request::Status { status, .. } => self.status = *status,
            Request::Expire { expected, .. } => {
                if self.index.is_some_and(|index| index != *expected) {
                    return None;
                }
                self.status = NodeStatus::Down;
            }
            Request::Drain { .. } => (self.draining, self.eligible) = (true, false),
            Request::EndDrain { mark, .. } => {
                self.draining = false;
                self.eligible |= mark;
            }
            Request::DrainComplete { .. } => {
                if !self.draining {
                    return None;
                }
                self.draining = false;
            }
            Request::Eligibility { eligible, .. } => {
                if *eligible && self.draining {
                    return None;
                }
                if self.eligible == *eligible {
                    return Some(self);
                }
                self.eligible = *eligible;
            }
            Request::Deregister { .. } => self.there = false,
            // The node counts as unchanged.
            Request::Emit { .. } => return Some(self),
            Request::Ping | Request::Get { .. } | Request::List { .. } | Request::CallNode { .. } => return Some(self),
            Request::Var(_) | Request::Key(_) | Request::Transfer { .. } | Request::Remove { .. } => return Some(self),
            Request::Stamped(_)
            | Request::Login(_)
            | Request::Session(_)
            | Request::Kv(_)
            | Request::Service(_)
            | Request::Restore { .. } => return Some(self),
        }
        self.written(index)
    }
}
