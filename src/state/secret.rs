//! Finds the node or token that has a SecretID, without a timing side channel.
//!
//! The index is keyed by a hash of the secret, so the duration of a lookup does not reveal how much of a guess was
//! right. It never holds the secrets themselves.

use std::sync::Arc;

use imbl::OrdMap;
use ring::digest;

/// Node IDs or token accessors by the hash of their secret.
///
/// Cloned hosts may share a secret under two IDs. Both are kept, sorted by ID, and a lookup finds the first.
#[derive(Clone, Debug, Default)]
pub(super) struct SecretIndex {
    ids: OrdMap<u128, Arc<[Arc<str>]>>,
}

impl SecretIndex {
    /// Returns the IDs that may have this secret. The caller must confirm the match with [`same_secret`].
    pub(super) fn candidates(&self, secret: &str) -> &[Arc<str>] {
        self.ids.get(&key_of(secret)).map_or(&[], |ids| ids)
    }

    /// Records that `id` has this secret.
    pub(super) fn add(&mut self, secret: &str, id: &Arc<str>) {
        let key = key_of(secret);
        let mut ids = self.ids.get(&key).map_or_else(Vec::new, |ids| ids.to_vec());
        if let Err(place) = ids.binary_search(id) {
            ids.insert(place, Arc::clone(id));
            self.ids.insert(key, ids.into());
        }
    }

    /// Removes the record that `id` has this secret.
    pub(super) fn remove(&mut self, secret: &str, id: &str) {
        let key = key_of(secret);
        let Some(ids) = self.ids.get(&key) else { return };
        let left: Arc<[Arc<str>]> = ids.iter().filter(|known| &***known != id).cloned().collect();
        if left.is_empty() {
            self.ids.remove(&key);
        } else {
            self.ids.insert(key, left);
        }
    }

    /// Returns the number of pairs of secret and ID.
    #[cfg(test)]
    pub(super) fn pairs(&self) -> usize {
        self.ids.values().map(|ids| ids.len()).sum()
    }
}

/// Returns the first half of the secret's SHA-256, which is the same on every replica.
fn key_of(secret: &str) -> u128 {
    let hash = digest::digest(&digest::SHA256, secret.as_bytes());
    hash.as_ref().iter().take(16).fold(0, |key, byte| key << 8 | u128::from(*byte))
}

/// Compares two secrets in a time that depends only on their lengths.
pub(super) fn same_secret(a: &str, b: &str) -> bool {
    same_secret_bytes(a.as_bytes(), b.as_bytes())
}

/// Compares two binary secrets in a time that depends only on their lengths.
pub fn same_secret_bytes(a: &[u8], b: &[u8]) -> bool {
    let differing = a.iter().zip(b).fold(0, |all, (a, b)| std::hint::black_box(all | (a ^ b)));
    a.len() == b.len() && differing == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_secret_leads_to_its_ids() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut index = SecretIndex::default();
        assert_eq!(index.pairs(), 0);
        index.add("s", &b);
        index.add("s", &a);
        index.add("s", &a);
        index.add("t", &b);
        assert_eq!(index.candidates("s"), [Arc::clone(&a), Arc::clone(&b)]);
        assert_eq!(index.candidates("u"), []);
        assert_eq!(index.pairs(), 3);
        index.remove("s", "a");
        index.remove("u", "a");
        assert_eq!(index.candidates("s"), [b]);
        index.remove("s", "b");
        index.remove("t", "b");
        assert_eq!(index.pairs(), 0);
    }

    #[test]
    fn only_equal_secrets_are_the_same() {
        for (a, b, same) in [("", "", true), ("ab", "ab", true), ("ab", "ac", false), ("ab", "abc", false)] {
            assert_eq!(same_secret(a, b), same, "{a} {b}");
        }
    }
}
