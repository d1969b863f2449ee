//! The stored form of secrets, and the lookup of the node or token that has a SecretID.
//!
//! Once a state is converted, a row has the SHA-256 of its secret in place of the secret, and so do the commands. The
//! tables compare these texts as they compared the secrets. A digest is no credential: a text that a caller presents is
//! always hashed first.
//!
//! The index is keyed by the same hash, so the duration of a lookup does not reveal how much of a guess was right.

pub(crate) mod commands;
pub(super) mod conversion;
pub(crate) mod copies;

use std::sync::Arc;

use imbl::OrdMap;
use ring::digest;

/// First byte of a digest, which its hexadecimal digits follow.
const MARK: u8 = 1;
const HASH_BYTES: usize = 32;
const DIGEST_BYTES: usize = 1 + 2 * HASH_BYTES;

/// Returns whether a stored text is a digest rather than a secret.
pub(crate) fn is_digest(stored: &str) -> bool {
    stored.len() == DIGEST_BYTES && stored.as_bytes()[0] == MARK
}

/// Returns the text that is stored in place of a secret.
pub(crate) fn digest_of(secret: &str) -> String {
    Presented::new(secret).digest().map(char::from).iter().collect()
}

/// Returns the bytes that are stored in place of a session's key: its hash, and one more byte if the key itself has been
/// stored before. A key is shorter than either.
pub(super) fn key_digest(key: &[u8], was_stored: bool) -> Vec<u8> {
    hash_of(key).into_iter().chain(was_stored.then_some(MARK)).collect()
}

pub(super) fn is_key_digest(stored: &[u8]) -> bool {
    stored.len() == HASH_BYTES || was_key_stored(stored)
}

pub(super) fn was_key_stored(stored: &[u8]) -> bool {
    stored.len() == HASH_BYTES + 1
}

/// Returns whether `key` is the session key for which the state has `stored`.
pub(super) fn is_key(key: &[u8], stored: &[u8]) -> bool {
    if is_key_digest(stored) { stored.starts_with(&hash_of(key)) } else { same_secret_bytes(key, stored) }
}

/// Returns whether `shown` is the secret for which a row has `stored`.
pub(crate) fn is_secret(shown: &str, stored: &str) -> bool {
    if is_digest(stored) { Presented::new(shown).is(stored) } else { same_secret_text(shown, stored) }
}

/// A secret that a caller has presented, hashed once.
pub(super) struct Presented<'a> {
    secret: &'a str,
    hash: [u8; HASH_BYTES],
}

impl Presented<'_> {
    pub(super) fn new(secret: &str) -> Presented<'_> {
        Presented { secret, hash: hash_of(secret.as_bytes()) }
    }

    /// Returns whether this is the secret for which a row has `stored`.
    pub(super) fn is(&self, stored: &str) -> bool {
        if is_digest(stored) { *stored.as_bytes() == self.digest() } else { same_secret_text(self.secret, stored) }
    }

    fn digest(&self) -> [u8; DIGEST_BYTES] {
        let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
        let mut text = [MARK; DIGEST_BYTES];
        for (pair, byte) in text[1..].as_chunks_mut().0.iter_mut().zip(self.hash) {
            *pair = [digit(byte >> 4), digit(byte & 15)];
        }
        text
    }

    /// Returns the first half of the hash.
    fn key(&self) -> u128 {
        u128::from_be_bytes(std::array::from_fn(|nth| self.hash[nth]))
    }
}

fn hash_of(secret: &[u8]) -> [u8; HASH_BYTES] {
    let mut hash = [0; HASH_BYTES];
    hash.copy_from_slice(digest::digest(&digest::SHA256, secret).as_ref());
    hash
}

/// Node IDs or token accessors by the hash of their secret.
///
/// Cloned hosts may share a secret under two IDs. Both are kept, sorted by ID, and a lookup finds the first.
#[derive(Clone, Debug, Default)]
pub(super) struct SecretIndex {
    ids: OrdMap<u128, Arc<[Arc<str>]>>,
}

impl SecretIndex {
    /// Returns the IDs whose rows may have this secret or digest. The caller must confirm with [`same_secret_text`].
    pub(super) fn candidates(&self, stored: &str) -> &[Arc<str>] {
        self.ids.get(&key_of(stored)).map_or(&[], |ids| ids)
    }

    /// Returns the IDs that may have a presented secret. The caller must confirm with [`Presented::is`].
    pub(super) fn candidates_for(&self, presented: &Presented<'_>) -> &[Arc<str>] {
        self.ids.get(&presented.key()).map_or(&[], |ids| ids)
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

/// Returns the key of a stored text in the index, which is the same for a secret and for its digest.
pub(super) fn key_of(stored: &str) -> u128 {
    let digits = stored.get(1..=HASH_BYTES).filter(|_| is_digest(stored));
    digits.and_then(|digits| u128::from_str_radix(digits, 16).ok()).unwrap_or_else(|| Presented::new(stored).key())
}

/// Compares two secrets in a time that depends only on their lengths.
pub(super) fn same_secret_text(a: &str, b: &str) -> bool {
    same_secret_bytes(a.as_bytes(), b.as_bytes())
}

/// Compares two binary secrets in a time that depends only on their lengths.
pub(crate) fn same_secret_bytes(a: &[u8], b: &[u8]) -> bool {
    let differing = a.iter().zip(b).fold(0, |all, (a, b)| std::hint::black_box(all | (a ^ b)));
    a.len() == b.len() && differing == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_index_maps_each_secret_to_its_ids() {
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
    fn secret_comparison_matches_only_equal_strings() {
        for (a, b, same) in [("", "", true), ("ab", "ab", true), ("ab", "ac", false), ("ab", "abc", false)] {
            assert_eq!(same_secret_text(a, b), same, "{a} {b}");
        }
    }
}
