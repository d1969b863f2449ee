//! Tells a blocking query whether the machines that it shows have changed, and finds the nodes that are not healthy.
//!
//! A node is *troubled* unless it is ready, its agent is heard, and its own checks pass.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::events::Payload;
use crate::state::table::Span;
use crate::state::watch::WatchKey;
use crate::state::{Applied, State};
use crate::wire::entry::Command;

use super::Node;
use super::meta::meta_keys;

impl State {
    fn troubled_sets(&self) -> [&imbl::OrdSet<Arc<str>>; 3] {
        [&self.nodes.unready, &self.liveness.unheard, self.services.nodes_with_troubled_checks()]
    }

    /// Returns the number of troubled nodes, with each counted once for every kind of its trouble.
    pub(crate) fn node_troubles(&self) -> usize {
        self.troubled_sets().iter().map(|set| set.len()).sum()
    }

    /// Returns the troubled nodes in the order of their IDs.
    pub(crate) fn troubled_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        BTreeSet::from_iter(self.troubled_sets().into_iter().flatten()).into_iter().filter_map(|id| self.node(id))
    }

    /// Returns the nodes whose IDs are in a span, and whose own checks do not all pass.
    pub(crate) fn nodes_with_troubled_checks<'a>(
        &'a self,
        span: &Span,
    ) -> impl Iterator<Item = &'a Arc<Node>> + use<'a> {
        let ids = self.services.nodes_with_troubled_checks();
        span.read(|range| ids.range::<_, Arc<str>>(range)).filter_map(|id| self.node(id))
    }

    /// Returns the index after which no node has become troubled or ceased to be so, and no failing check has changed.
    pub(crate) fn trouble_index(&self) -> Index {
        self.services.troubled_index
    }

    /// Notes what a command has done to machines. `troubles` is [`State::node_troubles`] before it.
    pub(in crate::state) fn note_machines(&mut self, at: Index, command: &Command, troubles: usize, to: &mut Applied) {
        if self.node_troubles() != troubles {
            self.services.troubled_index = at;
        }
        let overwritten = std::mem::take(&mut self.nodes.overwritten);
        let written_or_removed = to.events.iter().filter_map(|event| match &event.payload {
            Payload::Node(node) => Some(node),
            _ => None,
        });
        let (mut names, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for node in written_or_removed.chain(&overwritten) {
            names.insert(Arc::clone(&node.name));
            keys.extend(meta_keys(node));
        }
        for update in command.liveness_updates().unwrap_or_default() {
            if let Some(name) = self.node(&update.node_id).map(|node| Arc::clone(&node.name)) {
                self.nodes.names.note_change(at, &name);
                names.insert(name);
            }
        }
        for name in &names {
            self.add_keys_of_name(at, name, &mut keys);
        }
        if self.nodes.names.shared_until == at {
            keys.extend([WatchKey::namesakes(), WatchKey::trouble()]);
        }
        if self.services.troubled_index == at {
            keys.insert(WatchKey::trouble());
        }
        to.touched.names.extend(keys);
    }

    /// Adds the keys of all that shows the nodes with this name, since a change of one may hide or reveal the others.
    fn add_keys_of_name(&self, at: Index, name: &str, keys: &mut BTreeSet<WatchKey>) {
        keys.insert(WatchKey::machine(name));
        for (nth, node) in self.nodes_named(name).enumerate() {
            keys.extend((nth > 0).then(WatchKey::namesakes));
            keys.extend(self.troubled_sets().iter().any(|set| set.contains(&*node.id)).then(WatchKey::trouble));
            keys.extend(meta_keys(node));
            // No namesake hides an instance that gets traffic.
            for instance in self.instances_on(&node.id).filter(|it| node.modify_index == at.0 || !it.may_be_returned())
            {
                let name = &instance.spec.name;
                keys.extend([&*name.service, ""].map(|service| WatchKey::nodes_of_service(&name.namespace, service)));
            }
        }
    }

    /// Whether a node with this name may have been written, renamed or removed, or has another liveness, after `seen`.
    pub(crate) fn has_machine_changed(&self, name: &str, seen: Index) -> bool {
        self.nodes.names.changes.has_key(&name.to_ascii_lowercase(), seen)
            || self.nodes_named(name).any(|node| node.modify_index > seen.0)
    }

    /// Whether the node with this ID may have been removed after `seen`.
    pub(crate) fn was_node_removed(&self, id: &str, seen: Index) -> bool {
        self.nodes.deleted.has_key(id, seen)
    }

    /// Whether a troubled node or instance may have come, gone or changed after `seen`.
    pub(crate) fn has_trouble_changed(&self, seen: Index) -> bool {
        let has_new_node = || {
            let names: BTreeSet<&str> = self.troubled_nodes().map(|node| &*node.name).collect();
            names.into_iter().any(|name| self.has_machine_changed(name, seen))
        };
        self.services.troubled_index > seen
            || self.nodes.names.forgotten_until > seen
            || (self.nodes_index().max(self.liveness_index()) > seen && has_new_node())
    }
}
