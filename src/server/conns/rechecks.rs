//! Rechecks a node's connections when its ID passes to another host.

use arc_swap::ArcSwap;

use crate::base::id::{ConnId, Index};
use crate::state::State;
use crate::state::events::{Event, NODE_DEREGISTRATION, NODE_REGISTRATION};

use super::Connections;

/// Returns the IDs of the nodes that an entry created or removed, which any previous holder has thus lost.
pub(in crate::server) fn replaced_nodes<'e>(state: &ArcSwap<State>, index: Index, events: &'e [Event]) -> Vec<&'e str> {
    let of_nodes = events.iter().filter(|event| matches!(event.kind, NODE_REGISTRATION | NODE_DEREGISTRATION));
    // A node that merely registers again has the same secret as before.
    let is_replaced = |id: &&str| state.load().node(id).is_none_or(|node| node.create_index == index.0);
    of_nodes.map(|event| &*event.key).filter(is_replaced).collect()
}

/// Unbinds the connections of a previous holder of this node ID and those that claimed it before it existed, and
/// returns them.
pub(in crate::server) fn unbind_others(conns: &mut Connections, state: &State, id: &str) -> Vec<ConnId> {
    let mut bound: Vec<ConnId> = conns.nodes.of(id).map(|(conn, _)| conn).collect();
    bound.retain(|conn| {
        let proven = conns.caller_of(*conn).and_then(|caller| caller.proven_node.clone());
        state.node(id).is_none_or(|node| proven.is_some_and(|proven| !proven.is(node)))
    });
    bound.iter().for_each(|conn| conns.unbind_node(*conn, id));
    bound
}
