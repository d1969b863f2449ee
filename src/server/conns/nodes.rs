//! The index from node IDs to the connections over which the nodes can be reached (R1.55 to R1.59).

use std::sync::Arc;

use crate::base::id::ConnId;
use crate::base::time::WallTime;
use crate::base::unordered_map::UnorderedMap;

/// Connections by node, the latest last.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeConns {
    by_node: UnorderedMap<Arc<str>, Vec<(ConnId, WallTime)>>,
}

impl NodeConns {
    /// Binds a connection to a node. If it is already bound, renews its time and makes it the latest.
    pub(crate) fn bind(&mut self, node_id: &Arc<str>, conn: ConnId, wall: WallTime) {
        let conns = self.by_node.entry(node_id.clone()).or_default();
        conns.retain(|(held, _)| *held != conn);
        conns.push((conn, wall));
    }

    /// Unbinds a connection. The node's entry is removed with its last connection.
    pub(crate) fn unbind(&mut self, node_id: &str, conn: ConnId) {
        if let Some(conns) = self.by_node.get_mut(node_id) {
            conns.retain(|(held, _)| *held != conn);
            if conns.is_empty() {
                self.by_node.remove(node_id);
            }
        }
    }

    /// The node's connections, the latest first.
    pub(crate) fn of(&self, node_id: &str) -> impl Iterator<Item = (ConnId, WallTime)> + '_ {
        self.by_node.get(node_id).into_iter().flat_map(|conns| conns.iter().rev().copied())
    }

    /// All nodes that are connected.
    pub(crate) fn ids(&self) -> Vec<Arc<str>> {
        self.by_node.sorted_keys()
    }

    /// Returns the number of connected nodes.
    pub(crate) fn len(&self) -> usize {
        self.by_node.len()
    }

    /// Returns whether no node is connected.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_uses_its_latest_connection_and_is_removed_with_its_last() {
        // R1.56, R1.57, R1.58
        let (node, wall): (Arc<str>, _) = ("n".into(), WallTime::from_unix_nanos);
        let mut conns = NodeConns::default();
        conns.bind(&node, ConnId(1), wall(1));
        conns.bind(&node, ConnId(2), wall(2));
        assert_eq!(conns.of("n").map(|c| c.0).collect::<Vec<_>>(), [ConnId(2), ConnId(1)]);
        conns.bind(&node, ConnId(1), wall(3));
        assert_eq!(conns.of("n").next(), Some((ConnId(1), wall(3))));
        conns.unbind("n", ConnId(1));
        assert_eq!(conns.of("n").next(), Some((ConnId(2), wall(2))));
        conns.unbind("n", ConnId(7));
        assert_eq!(conns.len(), 1);
        conns.unbind("n", ConnId(2));
        assert!(conns.is_empty());
    }
}
