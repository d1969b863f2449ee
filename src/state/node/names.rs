//! The index of the nodes by name, in any letter case. Several nodes may share a name.

use std::cmp::Ordering;
use std::sync::Arc;

use imbl::OrdSet;

use crate::base::id::Index;
use crate::state::State;
use crate::state::tombstones::Tombstones;

use super::Node;

/// A name and an ID. Names are compared from their ends, so that those of one domain are neighbours.
#[derive(Clone, Debug)]
struct Key(Arc<str>, Arc<str>);

fn backwards(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().rev().map(|byte| byte.to_ascii_lowercase())
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        backwards(&self.0).cmp(backwards(&other.0)).then_with(|| self.1.cmp(&other.1))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    keys: OrdSet<Key>,
    /// The names that several nodes have, each with an empty ID.
    shared: OrdSet<Key>,
    /// After this index, no node has given up a shared name, and the liveness of none with such a name has changed.
    pub(super) shared_until: Index,
    /// For each name in lower case, the last change that no node's index shows: a node has given the name up, or has
    /// another liveness.
    pub(super) changes: Tombstones,
    /// The index up to which a snapshot hides all changes.
    pub(super) forgotten_until: Index,
}

impl Names {
    /// Assumes that any node may have changed up to this index.
    pub(super) fn forget_changes(&mut self, index: Index) {
        (self.shared_until, self.forgotten_until, self.changes) = (index, index, Tombstones::after(index));
    }

    pub(super) fn note_change(&mut self, index: Index, name: &str) {
        self.changes.add(name.to_ascii_lowercase().into(), index);
    }

    pub(super) fn add(&mut self, node: &Node) {
        if self.with_name(&node.name).next().is_some() {
            self.shared.insert(Key(Arc::clone(&node.name), Arc::default()));
        }
        self.keys.insert(Key(Arc::clone(&node.name), Arc::clone(&node.id)));
    }

    pub(super) fn remove(&mut self, index: Index, node: &Node) {
        self.keys.remove(&Key(Arc::clone(&node.name), Arc::clone(&node.id)));
        self.note_change(index, &node.name);
        let others = self.with_name(&node.name).take(2).count();
        if others > 0 {
            self.shared_until = index;
        }
        if others == 1 {
            self.shared.remove(&Key(Arc::clone(&node.name), Arc::default()));
        }
    }

    fn with_name<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Key> {
        self.starting_at(name).take_while(move |key| key.0.eq_ignore_ascii_case(name))
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the keys from the first whose name ends with this text.
    fn starting_at<'a>(&'a self, end: &str) -> impl Iterator<Item = &'a Key> + use<'a> {
        self.keys.range(Key(end.into(), Arc::default())..)
    }
}

impl State {
    /// Returns the nodes that have this name.
    pub(crate) fn nodes_named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Arc<Node>> {
        self.nodes.names.with_name(name).filter_map(|key| self.node(&key.1))
    }

    /// Whether two nodes share a name.
    pub(crate) fn has_namesakes(&self) -> bool {
        !self.nodes.names.shared.is_empty()
    }

    /// Returns the nodes that share their name with another.
    pub(crate) fn namesakes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.names.shared.iter().flat_map(|key| self.nodes_named(&key.0))
    }

    /// Notes that the liveness of a node with a shared name may have changed at this index.
    pub(in crate::state) fn note_namesake_liveness(&mut self, index: Index) {
        self.nodes.names.shared_until = self.nodes.names.shared_until.max(index);
    }

    /// Assumes that the liveness of any node may have changed up to this index, which is that of a snapshot.
    pub(in crate::state) fn forget_liveness_changes(&mut self, index: Index) {
        self.nodes.names.forget_changes(self.nodes.names.forgotten_until.max(index));
    }

    /// Whether a node with a shared name may have been removed or renamed, or has another liveness, after this index.
    /// No node's own index shows these changes.
    pub(crate) fn has_namesake_come_or_gone(&self, seen: Index) -> bool {
        self.nodes.names.shared_until > seen
    }

    /// Whether the name of a node ends with this text.
    pub(crate) fn has_node_ending_in(&self, end: &str) -> bool {
        let first = self.nodes.names.starting_at(end).next();
        first.is_some_and(|key| backwards(&key.0).take(end.len()).eq(backwards(end)))
    }
}
