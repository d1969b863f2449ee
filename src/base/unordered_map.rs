//! A hash map for tables that grow with the fleet and need constant-time lookups.
//!
//! The map never exposes its iteration order, which differs between processes, so a run replays from its seed.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::hash::Hash;

/// A hash map without iteration.
#[derive(Clone)]
pub(crate) struct UnorderedMap<K, V>(HashMap<K, V>);

impl<K, V> Default for UnorderedMap<K, V> {
    fn default() -> UnorderedMap<K, V> {
        UnorderedMap(HashMap::new())
    }
}

impl<K, V> fmt::Debug for UnorderedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lookup({} keys)", self.0.len())
    }
}

impl<K: Hash + Eq, V> UnorderedMap<K, V> {
    pub(crate) fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0.get(key)
    }

    pub(crate) fn get_mut<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.0.get_mut(key)
    }

    pub(crate) fn sorted_keys(&self) -> Vec<K>
    where
        K: Clone + Ord,
    {
        let mut keys: Vec<K> = self.0.keys().cloned().collect();
        keys.sort_unstable();
        keys
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        self.0.entry(key)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, value);
    }

    /// Removes a key, and shrinks the map when most of its capacity is unused.
    pub(crate) fn remove<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let removed = self.0.remove(key);
        if self.0.len() < self.0.capacity() / 8 {
            self.0.shrink_to(self.0.len() * 2);
        }
        removed
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_capacity_shrinks_after_removals() {
        let mut all = UnorderedMap::default();
        (0..10_000).for_each(|n| all.insert(n, n));
        assert!((10..10_000).all(|n| all.remove(&n) == Some(n)));
        assert!((0..10).all(|n| all.get(&n) == Some(&n)));
        assert_eq!(all.sorted_keys(), Vec::from_iter(0..10));
        assert!(all.0.capacity() < 200);
    }
}
