//! The list of a node's instances. It finds one by the ID that Consul's API shows, without reading the others.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ring::digest::{SHA256, digest};

use crate::state::State;

use super::Instance;

/// Returns the hash of the ID by which Consul's API shows an instance. Agents name their instances by it, so no
/// program must be able to choose an ID with the hash of another.
pub(crate) fn id_hash(consul_id: &str) -> u64 {
    digest(&SHA256, consul_id.as_bytes()).as_ref().first_chunk().map_or(0, |head| u64::from_be_bytes(*head))
}

/// The keys of the instances in ascending order, each with its [`id_hash`]. A clone shares them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Members(Arc<Vec<(Arc<str>, u64)>>);

impl Members {
    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &Arc<str>> {
        self.0.iter().map(|(key, _)| key)
    }

    fn position(&self, key: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| (**other).cmp(key))
    }

    /// Adds or updates an instance. The key is the one that the table of instances has.
    pub(super) fn put(&mut self, key: &Arc<str>, instance: &Instance) {
        let hash = id_hash(instance.consul_id());
        match self.position(key) {
            Ok(at) if self.0[at].1 == hash => {}
            Ok(at) => Arc::make_mut(&mut self.0)[at].1 = hash,
            Err(at) => {
                let all = Arc::make_mut(&mut self.0);
                all.reserve_exact(1);
                all.insert(at, (Arc::clone(key), hash));
            }
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        if let Ok(at) = self.position(key) {
            Arc::make_mut(&mut self.0).remove(at);
        }
    }
}

impl State {
    /// Returns the number of a node's instances.
    pub(crate) fn instance_count_on(&self, node_id: &str) -> usize {
        self.services.publishers.row(node_id).map_or(0, |publisher| publisher.members.0.len())
    }

    /// Returns the instances of a node whose [`id_hash`] is in one of these ranges, which ascend and do not overlap.
    pub(crate) fn instances_within(&self, node_id: &str, ranges: &[RangeInclusive<u64>]) -> Vec<&Arc<Instance>> {
        let is_within =
            |hash: &u64| ranges.get(ranges.partition_point(|it| it.end() < hash)).is_some_and(|it| it.contains(hash));
        let members = self.services.publishers.row(node_id).into_iter().flat_map(|publisher| &*publisher.members.0);
        members.filter(|(_, hash)| is_within(hash)).filter_map(|(key, _)| self.services.instances.row(key)).collect()
    }

    /// Returns the instance that Consul's API shows on a node under this ID.
    pub(crate) fn instance_with_id(&self, node_id: &str, consul_id: &str) -> Option<&Arc<Instance>> {
        let hash = id_hash(consul_id);
        self.instances_within(node_id, std::slice::from_ref(&(hash..=hash)))
            .into_iter()
            .find(|it| it.consul_id() == consul_id)
    }
}
