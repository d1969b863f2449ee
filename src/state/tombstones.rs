//! The indexes at which rows were recently deleted, so that a blocking query can tell whether a deletion concerns it.
//!
//! Tombstones are not replicated: snapshots and digests omit them, and they never affect the result of an entry. When
//! some are missing, a query is answered once too early, and misses nothing.
//!
//! **Invariant:** the last deletion of a key has a tombstone, or its index is at most the floor.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use crate::base::id::Index;

/// Number of tombstones in one generation. Two generations are kept.
const GENERATION_KEYS: usize = 8192;

/// The recent deletions of one table.
#[derive(Clone, Debug, Default)]
pub(super) struct Tombstones {
    newer: Generation,
    older: Generation,
    /// Index up to which deletions may have been forgotten.
    floor: Index,
}

#[derive(Clone, Debug, Default)]
struct Generation {
    by_key: OrdMap<Arc<str>, Index>,
    last: Index,
}

impl Tombstones {
    /// Returns the tombstones of a table whose deletions up to `floor` are unknown, such as one from a snapshot.
    pub(super) fn after(floor: Index) -> Tombstones {
        Tombstones { floor, ..Tombstones::default() }
    }

    /// Records a deletion.
    pub(super) fn add(&mut self, key: Arc<str>, index: Index) {
        if self.newer.by_key.len() >= GENERATION_KEYS {
            self.floor = self.floor.max(self.older.last);
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.by_key.insert(key, index);
        self.newer.last = index;
    }

    /// Returns whether this key may have been deleted after the index `seen`.
    pub(super) fn has_key(&self, key: &str, seen: Index) -> bool {
        self.floor > seen || self.since(seen).any(|all| all.get(key).is_some_and(|index| *index > seen))
    }

    /// Returns whether a key that has this prefix and is `wanted` may have been deleted after the index `seen`.
    pub(super) fn has_prefix(&self, prefix: &str, seen: Index, wanted: impl Fn(&str) -> bool) -> bool {
        self.floor > seen
            || self.since(seen).any(|all| {
                all.range::<_, str>((Bound::Included(prefix), Bound::Unbounded))
                    .take_while(|(key, _)| key.starts_with(prefix))
                    .any(|(key, index)| *index > seen && wanted(key))
            })
    }

    /// Returns the generations that have a deletion after the index `seen`.
    fn since(&self, seen: Index) -> impl Iterator<Item = &OrdMap<Arc<str>, Index>> {
        [&self.newer, &self.older].into_iter().filter(move |one| one.last > seen).map(|one| &one.by_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_concerns_its_key_and_its_prefixes_until_it_is_seen() {
        let mut deleted = Tombstones::after(Index(3));
        deleted.add("a/b".into(), Index(7));
        assert!(deleted.has_key("a/b", Index(6)) && deleted.has_prefix("a/", Index(6), |_| true));
        assert!(!deleted.has_key("a/b", Index(7)) && !deleted.has_prefix("a/", Index(7), |_| true));
        assert!(!deleted.has_key("a", Index(3)) && !deleted.has_prefix("b", Index(3), |_| true));
        assert!(!deleted.has_prefix("a/", Index(3), |key| key != "a/b"));
        assert!(deleted.has_key("a", Index(2)) && deleted.has_prefix("b", Index(2), |_| false), "below the floor");
    }

    #[test]
    fn forgotten_deletions_are_assumed_and_memory_is_bounded() {
        let mut deleted = Tombstones::default();
        let last = 3 * GENERATION_KEYS as u64 + 5;
        for index in 1..=last {
            deleted.add(index.to_string().into(), Index(index));
        }
        assert!(deleted.newer.by_key.len() + deleted.older.by_key.len() <= 2 * GENERATION_KEYS);
        assert!((1..=last).all(|index| deleted.has_key(&index.to_string(), Index(index - 1))));
        assert!(!deleted.has_key("other", Index(last - GENERATION_KEYS as u64)));
    }
}
