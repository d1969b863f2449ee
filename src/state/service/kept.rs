//! Decides when a *kept* instance, which stays listed although its agent is silent, must yield to another.
//!
//! A tag may name a role that only one instance can have, such as `primary`. So an instance is never kept beside one
//! that has taken one of its tags. A tag that a third, live instance has had all along is no such role.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::wire::entry::liveness::LivenessUpdate;
use crate::wire::entry::service::InstanceName;

use super::{Instance, Services, instance_key, service_key};

impl Instance {
    /// Returns whether the instance is listed without being kept.
    pub(crate) fn is_live(&self) -> bool {
        self.is_listed() && self.kept_from.is_none()
    }
}

impl Services {
    /// Returns all instances of the service to which `name` belongs.
    pub(super) fn siblings<'a>(&'a self, name: &InstanceName) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        let prefix = service_key(&name.namespace, &name.service) + "\0";
        self.instances.rows_under(&prefix, &prefix)
    }

    /// Returns the keys of the instances that the updates ask to keep, except those that are not listed or whose tag
    /// has been taken since their agent was last heard.
    pub(super) fn keepable(&self, updates: &[&LivenessUpdate]) -> BTreeSet<String> {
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

    /// Returns the kept instances that must go because an instance has changed from `old` to `new`.
    ///
    /// An instance takes a tag by gaining it, or by becoming listed if it is younger than the silence. An agent that
    /// comes back with its old instances takes nothing.
    pub(super) fn superseded(&self, old: Option<&Instance>, new: &Instance) -> Vec<Arc<Instance>> {
        let (name, tags) = (&new.spec.name, &new.spec.tags);
        let is_gained = |tag: &Arc<str>| old.is_some_and(|old| !old.spec.tags.contains(tag));
        let appears = new.is_listed() && !old.is_some_and(Instance::is_listed);
        let service = self.by_name.get(service_key(&name.namespace, &name.service).as_str());
        if service.is_none_or(|service| service.kept == 0) || !(appears || tags.iter().any(is_gained)) {
            return Vec::new();
        }
        let others = || self.siblings(name).filter(|other| other.node.id != new.node.id);
        let live = || others().filter(|other| other.is_live());
        let is_alone = live().next().is_none();
        let unshared: BTreeSet<_> = tags.iter().filter(|tag| !live().any(|one| one.spec.tags.contains(tag))).collect();
        let yields = |kept: &&Arc<Instance>| {
            let Some(from) = kept.kept_from else { return false };
            let is_successor = appears && new.create_index > from;
            let is_taken = |tag: &Arc<str>| unshared.contains(tag) && (is_successor || is_gained(tag));
            kept.spec.tags.iter().any(is_taken) || (kept.spec.tags.is_empty() && is_successor && is_alone)
        };
        others().filter(yields).cloned().collect()
    }
}
