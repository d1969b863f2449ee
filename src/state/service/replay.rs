//! The rules of `LivenessSet` and `LivenessSetAny`, which only earlier releases propose, and which must not change. They
//! decide when an instance that is [`Kept::Listed`] must yield to another. `unconfirmed` has the live rules.
//!
//! A tag may name a role that only one instance can have, such as `primary`. So an instance is never kept beside one
//! that has taken one of its tags. A tag that a third, live instance has had all along is no such role.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::state::node::Node;
use crate::state::table::EntryPosition;
use crate::state::{Applied, State};
use crate::wire::entry::liveness::LivenessUpdate;

use super::writes::Change;
use super::{Instance, Kept, Services, instance_key};

impl Services {
    /// Returns the keys of the instances that the updates ask to keep, except those that are not listed or whose tag
    /// has been taken since their agent was last heard.
    fn keepable(&self, updates: &[&LivenessUpdate]) -> BTreeSet<String> {
        let nodes: BTreeSet<&str> = updates.iter().map(|update| &*update.node_id).collect();
        // By service and tag: the index since which a live instance on another node has had the tag for certain.
        let mut held_since: BTreeMap<(&str, &str), BTreeMap<&str, u64>> = BTreeMap::new();
        let mut keys = BTreeSet::new();
        for (update, name) in updates.iter().flat_map(|update| update.keep.iter().map(move |name| (update, name))) {
            let by_tag = held_since.entry((&name.namespace, &name.service)).or_insert_with(|| {
                let mut by_tag = BTreeMap::new();
                for other in self.siblings(name).filter(|other| other.is_live() && !nodes.contains(&*other.node.id)) {
                    for tag in &other.spec.tags {
                        let since = by_tag.entry(&**tag).or_insert(u64::MAX);
                        *since = other.modify_index.min(*since);
                    }
                }
                by_tag
            });
            let is_taken = |tag: &Arc<str>| by_tag.get(&**tag).is_some_and(|since| *since > update.heard_index);
            let key = instance_key(name);
            if self.instances.row(&key).is_some_and(|one| one.is_listed() && !one.spec.tags.iter().any(is_taken)) {
                keys.insert(key);
            }
        }
        keys
    }

    /// Returns the kept instances that must go because a node publishes `new` in place of `old`.
    ///
    /// An instance takes the tags that it gains. When its check begins to pass, it takes all its tags if it is younger
    /// than the silence, and otherwise those that only one kept instance has: the check may be what decides the role.
    pub(super) fn superseded(&self, old: Option<&Instance>, new: &Instance) -> Vec<Arc<Instance>> {
        let (name, tags) = (&new.spec.name, &new.spec.tags);
        let is_gained = |tag: &Arc<str>| old.is_some_and(|old| !old.spec.tags.contains(tag));
        let can_serve = new.spec.failure.is_none() && !new.node.is_drained;
        let begins = can_serve && old.is_none_or(|old| old.spec.failure.is_some());
        if self.service_of(name).is_none_or(|service| service.kept == 0) || !(begins || tags.iter().any(is_gained)) {
            return Vec::new();
        }
        let others = self.siblings(name).filter(|other| other.node.id != new.node.id);
        let (kept, mut live): (Vec<_>, Vec<_>) = others.partition(|other| other.kept.listed_from().is_some());
        live.retain(|other| other.is_listed());
        let holders =
            |all: &[&Arc<Instance>], tag| all.iter().filter(|one| one.spec.tags.contains(tag)).take(2).count();
        let unshared = tags.iter().filter(|tag| holders(&live, tag) == 0);
        // For each tag that no live instance has: whether even an old instance takes it.
        let claims: BTreeMap<_, _> =
            unshared.map(|tag| (tag, is_gained(tag) || (begins && holders(&kept, tag) == 1))).collect();
        let yields = |one: &&Arc<Instance>| {
            let is_successor = begins && old.is_none_or(|old| Some(old.create_index) > one.kept.listed_from());
            let is_taken = |tag| claims.get(tag).is_some_and(|is_claimed| *is_claimed || is_successor);
            one.spec.tags.iter().any(is_taken) || (one.spec.tags.is_empty() && is_successor && live.is_empty())
        };
        kept.iter().copied().filter(yields).cloned().collect()
    }
}

impl State {
    /// Updates the instances of the nodes whose liveness has been set.
    pub(in crate::state) fn follow_liveness(
        &mut self,
        at: EntryPosition,
        updates: &[(Arc<Node>, &LivenessUpdate)],
    ) -> Applied {
        let kept = self.services.keepable(&updates.iter().map(|(_, update)| *update).collect::<Vec<_>>());
        let mut change = Change::new(&mut self.services, at);
        for (node, update) in updates {
            let listed = Kept::Listed(update.heard_index);
            change.follow(node, update.contact, |key, _| if kept.contains(key) { listed } else { Kept::No });
        }
        change.finish(Applied::default())
    }
}
