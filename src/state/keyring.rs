//! The replicated part of the keyring: the public halves of the keys that sign node identities. The same key IDs name
//! the keys that encrypt variables.
//!
//! Private keys are only on the servers' disks. Source: Nomad `nomad/keyring_endpoint.go`.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::secret::copies::UNENCRYPTED;
use crate::state::section::{NomadRows, Section, tag};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State, refused};
use crate::wire::body::keyring::RootKeyMeta;
use crate::wire::entry::key::RootKey;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded, owned};

/// Bytes of a raw Ed25519 public key.
const PUBLIC_KEY_BYTES: usize = 32;
/// The cipher that encrypts variables.
pub(crate) const ALGORITHM: &str = "aes256-gcm";

/// Error text for an attempt to delete the newest key.
pub(crate) const ACTIVE_KEY: &str = "active root key cannot be deleted - call rotate first";
/// Error text for an attempt to delete a key that still encrypts variables.
pub(crate) const KEY_IN_USE: &str = "root key in use, cannot delete";

/// A public key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SigningKey {
    /// A UUID, the `kid` of tokens.
    pub(crate) key_id: String,
    /// Raw Ed25519 public key, 32 bytes.
    pub(crate) public_key: Vec<u8>,
    /// Nanoseconds since the Unix epoch.
    pub(crate) create_time: i64,
    /// Index of the entry that added the key.
    pub create_index: u64,
    /// Index of the entry that added or superseded the key.
    pub modify_index: u64,
    /// Whether all variables must be re-encrypted under this key.
    pub(crate) rekey: bool,
}

impl SigningKey {
    /// Creates a key whose indexes are not yet set.
    pub(super) fn new(key_id: &str, public_key: &[u8], create_time: i64, rekey: bool) -> SigningKey {
        let (key_id, public_key) = (key_id.to_owned(), public_key.to_vec());
        SigningKey { key_id, public_key, create_time, rekey, ..SigningKey::default() }
    }

    /// Returns the key's metadata as Nomad shows it, with a `state` such as `active`.
    pub(crate) fn meta(&self, state: &str) -> RootKeyMeta {
        RootKeyMeta {
            key_id: self.key_id.clone(),
            algorithm: ALGORITHM.to_owned(),
            create_time: self.create_time,
            create_index: self.create_index,
            modify_index: self.modify_index,
            state: state.to_owned(),
            publish_time: 0,
        }
    }
}

impl From<&RootKey> for SigningKey {
    fn from(key: &RootKey) -> SigningKey {
        SigningKey::new(&key.key_id, &key.public_key.0, key.create_time, key.rekey)
    }
}

/// The keys, newest last. There are few.
#[derive(Clone, Debug, Default)]
pub(super) struct SigningKeys {
    keys: Arc<Vec<Arc<SigningKey>>>,
    index: Index,
}

impl SigningKeys {
    pub(super) fn all(&self) -> &[Arc<SigningKey>] {
        &self.keys
    }

    pub(super) fn index(&self) -> Index {
        self.index
    }

    /// Returns the ID of the active key for Nomad's tools, or `none` if there is no key.
    pub(super) fn newest_id(&self) -> &str {
        self.keys.last().map_or("none", |key| key.key_id.as_str())
    }

    /// Adds a key. Adding a known key changes nothing: it is a retry after a lost reply.
    pub(super) fn add(&mut self, index: Index, key: SigningKey) -> Applied {
        if key.key_id.is_empty() || key.public_key.len() != PUBLIC_KEY_BYTES {
            return refused(format!("a signing key has an id and {PUBLIC_KEY_BYTES} bytes"));
        }
        if self.keys.iter().any(|known| known.key_id == key.key_id) {
            return Applied::default();
        }
        let mut keys = self.keys.to_vec();
        if let Some(before) = keys.last_mut() {
            Arc::make_mut(before).modify_index = index.0;
        }
        keys.push(Arc::new(SigningKey { create_index: index.0, modify_index: index.0, ..key }));
        self.changed(index, keys)
    }

    /// Removes a key, unless it is the newest or in use. Removing an unknown key succeeds.
    pub(super) fn delete(&mut self, index: Index, key_id: &str, is_used: bool) -> Applied {
        let Some(at) = self.keys.iter().position(|key| key.key_id == key_id) else { return Applied::default() };
        if at + 1 == self.keys.len() {
            return refused(ACTIVE_KEY);
        }
        if is_used {
            return refused(KEY_IN_USE);
        }
        let mut keys = self.keys.to_vec();
        keys.remove(at);
        self.changed(index, keys)
    }

    fn changed(&mut self, index: Index, keys: Vec<Arc<SigningKey>>) -> Applied {
        self.keys = keys.into();
        self.index = index;
        Applied::touching(WatchKey::signing_keys())
    }

    pub(super) fn retain(&mut self, keeps: impl FnMut(&Arc<SigningKey>) -> bool) {
        Arc::make_mut(&mut self.keys).retain(keeps);
    }

    /// Appends the current keys, `here`, to those of a restored snapshot. No key is lost, and the active key stays
    /// active.
    fn join(&mut self, here: &SigningKeys) {
        let is_here = |key: &Arc<SigningKey>| here.keys.iter().any(|other| other.key_id == key.key_id);
        self.keys = Arc::new(self.keys.iter().filter(|key| !is_here(key)).chain(&*here.keys).cloned().collect());
    }

    /// Caps every key's indexes at `most` and sets the table's index to it.
    fn lower_indexes(&mut self, most: Index) {
        let lowered = |key: &Arc<SigningKey>| {
            let mut key = SigningKey::clone(key);
            key.create_index = key.create_index.min(most.0);
            key.modify_index = key.modify_index.min(most.0);
            Arc::new(key)
        };
        self.keys = Arc::new(self.keys.iter().map(lowered).collect());
        self.index = most;
    }
}

impl State {
    /// Returns the keys that encrypt rows, each with the number of those rows. A key appears once per table.
    ///
    /// Every table with encrypted rows must be included here: this decides which keys may be removed, which ones a
    /// server needs, and whether re-encryption has work left.
    pub(crate) fn key_uses(&self) -> impl Iterator<Item = (&str, u64)> {
        self.rows_by_key().filter(|(key_id, _)| *key_id != UNENCRYPTED)
    }

    /// Like [`State::key_uses`], but also counts the copies of secrets that are [`UNENCRYPTED`].
    fn rows_by_key(&self) -> impl Iterator<Item = (&str, u64)> {
        let tables = [
            &self.vars.key_uses,
            self.history.key_uses(),
            &self.kv.key_uses,
            self.key_history.key_uses(),
            &self.secret_copies.key_uses,
        ];
        tables.into_iter().flat_map(|uses| uses.all())
    }

    /// Returns whether any row or the recovery key is encrypted under this key.
    pub(crate) fn is_key_used(&self, key_id: &str) -> bool {
        self.key_uses().any(|(used, _)| used == key_id) || self.is_recovery_key_under(key_id)
    }

    /// Returns whether the recovery key is encrypted under this key. The leader moves it to each new key.
    pub(crate) fn is_recovery_key_under(&self, key_id: &str) -> bool {
        self.recovery().is_some_and(|it| *it.encrypted.key_id == *key_id)
    }

    /// Returns whether the keyring has this key.
    pub(crate) fn is_key_listed(&self, key_id: &str) -> bool {
        self.signing_keys().iter().any(|key| key.key_id == key_id)
    }

    /// Returns those of [`State::key_uses`] whose rows must be re-encrypted under the newest key: the keys from before
    /// a full rotation, any key that was removed while a write under it was on its way to the log, and [`UNENCRYPTED`].
    pub(crate) fn keys_to_reencrypt(&self) -> impl Iterator<Item = (&str, u64)> {
        let keys = self.signing_keys();
        let exempt = &keys[keys.iter().rposition(|key| key.rekey).unwrap_or(0)..];
        self.rows_by_key()
            .filter(move |(used, _)| !keys.is_empty() && exempt.iter().rev().all(|key| key.key_id != *used))
    }

    /// Returns the number of rows that must be re-encrypted under the newest key.
    pub(crate) fn rows_to_reencrypt(&self) -> u64 {
        self.keys_to_reencrypt().map(|(_, rows)| rows).sum()
    }
}

/// Snapshot section of the keys, newest last.
pub(super) const SECTION: Section = Section {
    tag: tag::SIGNING_KEYS,
    name: "signing keys",
    introduced_with: None,
    index: State::signing_keys_index,
    rows: |state| Box::new(state.signing_keys().iter().map(|key| owned(|e| encode_key(key, e)))),
    restore_row: |state, d| {
        Arc::make_mut(&mut state.signing_keys.keys).push(Arc::new(decode_key(d)?));
        Ok(())
    },
    restore_index: |state, index| state.signing_keys.index = index,
    reconcile: |_, _, _| {},
    on_restore: |restored, current, _| restored.signing_keys.join(&current.signing_keys),
    lower_indexes: |state, most| state.signing_keys.lower_indexes(most),
    listed_rows: |_| 0,
    nomad_rows: Some(NomadRows {
        position: 3,
        kind: 24,
        rows: |state| {
            let newest = state.signing_keys.newest_id();
            let status = move |key: &SigningKey| if key.key_id == newest { "active" } else { "inactive" };
            Box::new(state.signing_keys().iter().map(move |key| key.meta(status(key)).to_bytes()))
        },
    }),
};

fn encode_key(key: &SigningKey, e: &mut Encoder) {
    e.array(6);
    e.str(&key.key_id);
    e.bytes(&key.public_key);
    e.i64(key.create_time);
    e.u64(key.create_index);
    e.u64(key.modify_index);
    e.bool(key.rekey);
}

fn decode_key(d: &mut Decoder<'_>) -> Decoded<SigningKey> {
    let len = d.array()?.unwrap_or(0);
    let later = len.checked_sub(4).ok_or_else(|| d.error("a field is missing"))?;
    let mut key = SigningKey {
        key_id: Msg::decode(d)?,
        public_key: d.bytes()?.to_vec(),
        create_time: d.i64()?,
        create_index: d.u64()?,
        ..SigningKey::default()
    };
    // The first builds wrote the fields up to here.
    key.modify_index = if later > 0 { d.u64()? } else { key.create_index };
    key.rekey = later > 1 && d.bool()?;
    (2..later).try_for_each(|_| d.skip())?;
    Ok(key)
}
