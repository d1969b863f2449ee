//! The index of the nodes by their metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdSet;

use crate::state::watch::WatchKey;
use crate::state::{State, fnv};

use super::Node;

/// Most pairs by which a node is indexed. One with more is a candidate for every pair.
const PAIRS_MAX: usize = 64;
/// The hash under which such a node is filed.
const ANY_PAIR: u64 = 0;
/// Memory of an entry of the index, in bytes.
const ENTRY_BYTES: usize = 48;

fn hash_of((key, value): (&str, &str)) -> u64 {
    [key, "\0", value].iter().fold(fnv::OFFSET_BASIS, |hash, text| fnv::extend(hash, text.as_bytes()))
}

fn entries_of(node: &Node) -> impl Iterator<Item = (u64, Arc<str>)> {
    let hashes: Vec<u64> = node.pairs("Meta").take(PAIRS_MAX + 1).map(hash_of).collect();
    if hashes.len() > PAIRS_MAX { vec![ANY_PAIR] } else { hashes }.into_iter().map(|hash| (hash, Arc::clone(&node.id)))
}

/// Returns the keys that a change of this node touches for the queries that select by metadata.
pub(super) fn meta_keys(node: &Node) -> impl Iterator<Item = WatchKey> {
    entries_of(node).map(|(hash, _)| WatchKey::nodes_with_meta(hash))
}

impl WatchKey {
    /// Returns the keys of the nodes that have this pair of metadata, or had it before their change.
    pub(crate) fn nodes_with_pair(key: &str, value: &str) -> [WatchKey; 2] {
        [hash_of((key, value)), ANY_PAIR].map(WatchKey::nodes_with_meta)
    }
}

/// The hash of each pair with the ID of its node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct MetaIndex(OrdSet<(u64, Arc<str>)>);

impl MetaIndex {
    /// Follows the addition, the replacement or the removal of a node.
    pub(super) fn replace(&mut self, old: Option<&Node>, new: Option<&Node>) {
        if old.zip(new).is_none_or(|(old, new)| old.rest != new.rest) {
            old.into_iter().flat_map(entries_of).for_each(|entry| _ = self.0.remove(&entry));
            self.0.extend(new.into_iter().flat_map(entries_of));
        }
    }

    fn ids(&self, hash: u64) -> impl Iterator<Item = &Arc<str>> {
        let from = self.0.range::<_, (u64, Arc<str>)>((hash, Arc::default())..);
        from.take_while(move |(other, _)| *other == hash).map(|(_, id)| id)
    }
}

impl State {
    /// Returns the nodes that may have all these pairs of metadata, in the order of their IDs. Returns `None` if there are
    /// more than `most` for each pair, or there is no pair.
    pub(crate) fn nodes_with_meta<'a>(
        &self,
        pairs: impl Iterator<Item = (&'a str, &'a str)>,
        most: usize,
    ) -> Option<Vec<&Arc<Node>>> {
        let index = &self.nodes.by_meta;
        let candidates = |hash| index.ids(hash).chain(index.ids(ANY_PAIR)).take(most.saturating_add(1));
        let rarest = pairs.take(PAIRS_MAX).map(hash_of).min_by_key(|hash| candidates(*hash).count())?;
        let ids = (candidates(rarest).count() <= most).then(|| BTreeSet::from_iter(candidates(rarest)))?;
        Some(ids.into_iter().filter_map(|id| self.node(id)).collect())
    }

    /// Estimates the memory of the index, in bytes.
    pub(in crate::state) fn meta_index_bytes(&self) -> usize {
        self.nodes.by_meta.0.len() * ENTRY_BYTES
    }
}
