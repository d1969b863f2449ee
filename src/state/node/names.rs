//! The index of the nodes by name, in any letter case. Several nodes may share a name.

use std::cmp::Ordering;
use std::sync::Arc;

use imbl::OrdSet;

use crate::state::State;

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
pub(super) struct Names(OrdSet<Key>);

impl Names {
    pub(super) fn add(&mut self, node: &Node) {
        self.0.insert(Key(Arc::clone(&node.name), Arc::clone(&node.id)));
    }

    pub(super) fn remove(&mut self, node: &Node) {
        self.0.remove(&Key(Arc::clone(&node.name), Arc::clone(&node.id)));
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the keys from the first whose name ends with this text.
    fn starting_at<'a>(&'a self, end: &str) -> impl Iterator<Item = &'a Key> + use<'a> {
        self.0.range(Key(end.into(), Arc::default())..)
    }
}

impl State {
    /// Returns the nodes that have this name.
    pub(crate) fn nodes_named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Arc<Node>> {
        let keys = self.nodes.names.starting_at(name).take_while(move |key| key.0.eq_ignore_ascii_case(name));
        keys.filter_map(|key| self.node(&key.1))
    }

    /// Whether the name of a node ends with this text.
    pub(crate) fn has_node_ending_in(&self, end: &str) -> bool {
        let first = self.nodes.names.starting_at(end).next();
        first.is_some_and(|key| backwards(&key.0).take(end.len()).eq(backwards(end)))
    }
}
