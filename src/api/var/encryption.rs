//! Encrypts and decrypts the items of variables with AES-256-GCM, under keys that are never in the log.
//!
//! Each key is derived (HKDF-SHA-256, RFC 5869) from a root key that stays on the servers' disks. The nonce is a MAC of
//! the plaintext, its location and a random seed, so even a repeated seed repeats a nonce only for the same plaintext
//! at the same location. The location (namespace and path) is authenticated, so ciphertext cannot be moved elsewhere.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, KeyType, Salt};
use ring::hmac;
use smallvec::SmallVec;

use crate::api::answer::HandlerError;
use crate::state::watch::KV_NAMESPACE;
use crate::wire::class::ErrorKind;
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::SharedBytes;

/// The HKDF context string of the derived keys.
const INFO: &[u8] = b"holdfast variables 1";

/// Derived bytes: an AES key and a key for nonces.
const DERIVED_BYTES: usize = 64;

/// One key of the key ring.
pub struct EncryptionKey {
    id: Arc<str>,
    key: LessSafeKey,
    nonces: hmac::Key,
    /// The root key, which snapshots carry.
    root: Box<[u8]>,
}

struct Derived;

impl KeyType for Derived {
    fn len(&self) -> usize {
        DERIVED_BYTES
    }
}

impl EncryptionKey {
    /// Derives the encryption key from a root key's ID and secret.
    ///
    /// # Errors
    /// A message, if the secret cannot be used.
    pub fn derive(id: &str, secret: &[u8]) -> Result<EncryptionKey, String> {
        let fail = |_| "a key cannot be derived from this secret".to_owned();
        let mut derived = [0; DERIVED_BYTES];
        let root = Salt::new(HKDF_SHA256, id.as_bytes()).extract(secret);
        root.expand(&[INFO], Derived).and_then(|okm| okm.fill(&mut derived)).map_err(fail)?;
        let (cipher, nonces) = derived.split_at(DERIVED_BYTES / 2);
        Ok(EncryptionKey {
            id: id.into(),
            key: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, cipher).map_err(fail)?),
            nonces: hmac::Key::new(hmac::HMAC_SHA256, nonces),
            root: secret.into(),
        })
    }

    fn nonce(&self, place: &[u8], seed: u64, plain: &[u8]) -> [u8; NONCE_LEN] {
        let mut context = hmac::Context::with_key(&self.nonces);
        context.update(&(place.len() as u64).to_be_bytes());
        context.update(place);
        context.update(&seed.to_be_bytes());
        context.update(plain);
        let mut nonce = [0; NONCE_LEN];
        nonce.iter_mut().zip(context.sign().as_ref()).for_each(|(to, from)| *to = *from);
        nonce
    }
}

/// All keys that this server has.
pub struct VariableCipher {
    keys: BTreeMap<Arc<str>, EncryptionKey>,
    active: Arc<str>,
}

impl fmt::Debug for VariableCipher {
    /// Never shows a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VariableCipher({} keys)", self.keys.len())
    }
}

/// The reason why items cannot be decrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecryptError {
    /// This server does not have the key with this id.
    NoKey(String),
    /// The items were not encrypted with that key for this location, or have been modified.
    Damaged,
}

/// Suffix of the error text of [`DecryptError::NoKey`].
pub(in crate::api) const NOT_IN_RING: &str = ", which is not in this key ring";

impl DecryptError {
    pub(in crate::api) fn kind(&self) -> ErrorKind {
        if matches!(self, DecryptError::NoKey(_)) { ErrorKind::MissingKey } else { ErrorKind::Other }
    }
}

impl From<DecryptError> for HandlerError {
    fn from(error: DecryptError) -> HandlerError {
        HandlerError::new(error.kind(), error)
    }
}

impl fmt::Display for DecryptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DecryptError::NoKey(id) => write!(f, "variable is encrypted with key {id}{NOT_IN_RING}"),
            DecryptError::Damaged => f.write_str("variable cannot be decrypted: its bytes were changed"),
        }
    }
}

impl VariableCipher {
    /// Creates a key ring that encrypts with the key `active`. Returns `None` if that key is not in `keys`.
    pub fn new(keys: Vec<EncryptionKey>, active: &str) -> Option<VariableCipher> {
        let keys: BTreeMap<Arc<str>, EncryptionKey> = keys.into_iter().map(|key| (Arc::clone(&key.id), key)).collect();
        let active = Arc::clone(keys.get_key_value(active)?.0);
        Some(VariableCipher { keys, active })
    }

    /// Returns the ID of the key that encrypts new items.
    pub(crate) fn active_id(&self) -> &Arc<str> {
        &self.active
    }

    /// Whether this key is here.
    pub(crate) fn has(&self, key_id: &str) -> bool {
        self.keys.contains_key(key_id)
    }

    /// Returns the root key with this ID.
    pub(in crate::api) fn root(&self, key_id: &str) -> Option<&[u8]> {
        self.keys.get(key_id).map(|key| &*key.root)
    }

    /// Returns the IDs of all keys.
    pub(crate) fn ids(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(|key_id| &**key_id)
    }

    /// Encrypts `plain` for a namespace and path. `seed` should be random, but need not be of high quality.
    ///
    /// # Errors
    /// The plaintext is longer than any variable can be (64 GiB).
    pub(crate) fn encrypt(
        &self,
        namespace: &str,
        path: &str,
        seed: u64,
        plain: &[u8],
    ) -> Result<EncryptedItems, DecryptError> {
        let key = self.keys.get(&self.active).ok_or_else(|| DecryptError::NoKey(self.active.to_string()))?;
        let place = place(namespace, path);
        let nonce = key.nonce(&place, seed, plain);
        let mut bytes = Vec::with_capacity(NONCE_LEN + plain.len() + AES_256_GCM.tag_len());
        bytes.extend(nonce);
        bytes.extend(plain);
        let body = &mut bytes[NONCE_LEN..];
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag =
            key.key.seal_in_place_separate_tag(nonce, Aad::from(&place), body).map_err(|_| DecryptError::Damaged)?;
        bytes.extend(tag.as_ref());
        Ok(EncryptedItems { key_id: Arc::clone(&self.active), bytes: SharedBytes(bytes.into()) })
    }

    /// Encrypts the value of a Consul key, to bytes that differ for each seed. With the seed 0 the nonce is a keyed digest
    /// of the key and the value, so the state can tell from equal bytes that a write changes nothing.
    pub(crate) fn encrypt_value(&self, seed: u64, key: &str, plain: &[u8]) -> Result<EncryptedItems, DecryptError> {
        self.encrypt(KV_NAMESPACE, key, seed, plain)
    }

    /// Decrypts the value of a Consul key.
    pub(crate) fn decrypt_value(&self, key: &str, encrypted: &EncryptedItems) -> Result<Vec<u8>, DecryptError> {
        self.open(KV_NAMESPACE, key, encrypted)
    }

    /// Decrypts the items of the variable at this namespace and path.
    ///
    /// # Errors
    /// The key is missing, or the bytes were not encrypted with it for this location.
    pub fn open(&self, namespace: &str, path: &str, encrypted: &EncryptedItems) -> Result<Vec<u8>, DecryptError> {
        let key = self.keys.get(&encrypted.key_id).ok_or_else(|| DecryptError::NoKey(encrypted.key_id.to_string()))?;
        let (nonce, body) = encrypted.bytes.0.split_first_chunk::<NONCE_LEN>().ok_or(DecryptError::Damaged)?;
        let mut plain = body.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = key
            .key
            .open_in_place(nonce, Aad::from(&place(namespace, path)), &mut plain)
            .map_err(|_| DecryptError::Damaged)?;
        let len = opened.len();
        plain.truncate(len);
        Ok(plain)
    }
}

/// Returns the additional authenticated data for a variable's location.
fn place(namespace: &str, path: &str) -> SmallVec<u8, 128> {
    namespace.bytes().chain([0]).chain(path.bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cipher(ids: &[&str]) -> VariableCipher {
        let keys = ids.iter().map(|id| EncryptionKey::derive(id, b"secret").unwrap()).collect();
        VariableCipher::new(keys, ids.last().unwrap()).unwrap()
    }

    #[test]
    fn ciphertext_decrypts_only_intact_and_at_its_own_path() {
        let cipher = cipher(&["a", "b"]);
        let encrypted = cipher.encrypt("default", "app/x", 7, b"items").unwrap();
        assert_eq!((&*encrypted.key_id, encrypted.bytes.0.len()), ("b", 12 + 5 + 16));
        assert_eq!(cipher.open("default", "app/x", &encrypted).unwrap(), b"items");
        for (namespace, path) in [("default", "app/y"), ("other", "app/x"), ("defaul", "tapp/x")] {
            assert_eq!(cipher.open(namespace, path, &encrypted), Err(DecryptError::Damaged));
        }
        for at in 0..encrypted.bytes.0.len() {
            let mut bent = encrypted.clone();
            Arc::make_mut(&mut bent.bytes.0)[at] ^= 1;
            assert_eq!(cipher.open("default", "app/x", &bent), Err(DecryptError::Damaged), "byte {at}");
        }
        let short = EncryptedItems { bytes: SharedBytes(vec![1; 11].into()), ..encrypted };
        assert_eq!(cipher.open("default", "app/x", &short), Err(DecryptError::Damaged));
    }

    #[test]
    fn ciphertext_differs_by_key_and_randomness() {
        let (one, two) = (cipher(&["a"]), cipher(&["a", "b"]));
        let by_a = one.encrypt("n", "p", 1, b"x").unwrap();
        assert_eq!(two.open("n", "p", &by_a).unwrap(), b"x");
        assert_ne!(by_a, one.encrypt("n", "p", 2, b"x").unwrap());
        assert_ne!(by_a.bytes.0[..12], one.encrypt("n", "p", 1, b"y").unwrap().bytes.0[..12]);
        let by_b = two.encrypt("n", "p", 1, b"x").unwrap();
        assert_eq!(one.open("n", "p", &by_b), Err(DecryptError::NoKey("b".to_owned())));
        assert_eq!(format!("{two:?}"), "VariableCipher(2 keys)");
    }
}
