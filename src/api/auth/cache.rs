//! A cache of verified identities and their claims. Verifying and parsing an identity costs ten times as much as the
//! rest of a heartbeat.
//!
//! Entries need no invalidation when a key is deleted or a node changes: every user of an entry checks the key and
//! evaluates the claims again.

use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use ring::digest::{SHA256, digest};

use crate::base::unordered_map::UnorderedMap;

use super::identity::IdentityClaims;

/// An Ed25519 key.
pub(in crate::api) type PublicKey = [u8; 32];

/// A token's SHA-256 digest, used as the cache key. It is stored as integers, which compare without a function call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::api) struct TokenDigest(u128, u128);

impl TokenDigest {
    pub(in crate::api) fn of(token: &str) -> TokenDigest {
        let hash = digest(&SHA256, token.as_bytes());
        let (halves, _) = hash.as_ref().as_chunks();
        TokenDigest(u128::from_ne_bytes(halves[0]), u128::from_ne_bytes(halves[1]))
    }
}

/// An identity's claims, and the key that signed it.
type VerifiedIdentity = (Arc<IdentityClaims>, PublicKey);

/// A cache with two generations. The older one is dropped when the newer one is full.
#[derive(Debug)]
struct GenerationCache<T> {
    newer: UnorderedMap<TokenDigest, T>,
    older: UnorderedMap<TokenDigest, T>,
}

impl<T: Clone> GenerationCache<T> {
    fn new() -> GenerationCache<T> {
        GenerationCache { newer: UnorderedMap::default(), older: UnorderedMap::default() }
    }

    fn get(&mut self, mark: &TokenDigest) -> Option<T> {
        if let Some(found) = self.newer.get(mark) {
            return Some(found.clone());
        }
        let found = self.older.remove(mark)?;
        self.newer.insert(*mark, found.clone());
        Some(found)
    }

    /// Inserts an entry. The cache holds at most twice `half` entries.
    fn add(&mut self, mark: TokenDigest, one: T, half: usize) {
        if self.newer.len() >= half {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(mark, one);
    }
}

static CACHE: LazyLock<Mutex<GenerationCache<VerifiedIdentity>>> = LazyLock::new(|| Mutex::new(GenerationCache::new()));

/// Looks up a verified token.
pub(super) fn recall(mark: &TokenDigest) -> Option<VerifiedIdentity> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner).get(mark)
}

/// Caches a verified token. The cache is sized for `nodes` nodes: each has one identity, and some have a second.
pub(super) fn remember(mark: TokenDigest, good: VerifiedIdentity, nodes: usize) {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner).add(mark, good, nodes + nodes / 4 + 1024);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_keeps_used_entries_and_evicts_the_oldest() {
        let mut all = GenerationCache::new();
        let mark = |n: usize| TokenDigest::of(&n.to_string());
        for n in 0..300 {
            all.add(mark(n), n, 100);
            // One that is in use stays.
            assert_eq!(all.get(&mark(0)), Some(0), "{n}");
        }
        assert!(all.newer.len() + all.older.len() <= 201);
        assert_eq!((all.get(&mark(1)), all.get(&mark(299))), (None, Some(299)));
    }

    #[test]
    fn cache_sized_for_the_fleet_misses_once_per_node() {
        let mut all = GenerationCache::new();
        let mut missed = 0;
        for n in (0..10 * 5000).map(|n| n % 5000) {
            let mark = TokenDigest::of(&n.to_string());
            if all.get(&mark).is_none() {
                missed += 1;
                all.add(mark, n, 5000 + 5000 / 4);
            }
        }
        assert_eq!(missed, 5000);
    }
}
