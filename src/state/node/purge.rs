//! The removal of nodes that have been down for long.

use std::collections::BTreeMap;

use crate::state::table::EntryPosition;
use crate::state::{Applied, State};

use super::{Node, NodeStatus};

impl State {
    /// Returns whether a node is down and not drained. A drained one would lose its drain, and get traffic on its return.
    pub(crate) fn is_purgeable(&self, node: &Node) -> bool {
        node.status == NodeStatus::Down && !self.is_drained(node)
    }

    /// Applies `NodesPurge`.
    pub(in crate::state) fn purge_nodes(&mut self, at: EntryPosition, nodes: &BTreeMap<String, u64>) -> Applied {
        let unchanged = nodes.iter().filter_map(|(id, index)| self.node(id).filter(|node| node.modify_index == *index));
        let ids: Vec<String> =
            unchanged.filter(|node| self.is_purgeable(node)).map(|node| node.id.to_string()).collect();
        if ids.is_empty() { Applied::default() } else { self.nodes.deregister(at, &ids) }
    }
}
