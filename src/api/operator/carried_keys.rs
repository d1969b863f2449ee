//! The keys of the key ring that a snapshot carries in its `meta.json`, encrypted with the recovery key. A container's
//! scheduled snapshot has them a second time, for the holder of the configured management token.
//!
//! The digest of that token would confirm a guess much faster than the keys do. The snapshot's state therefore has a
//! random digest in its place, and the restore makes the true one from the encrypted copy of the token's secret.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use ring::pbkdf2;

use crate::api::Ctx;
use crate::api::auth::secrets::secret_uuid;
use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::base::secret::Token;
use crate::state::State;
use crate::state::secret::copies::Holder;
use crate::state::secret::digest_of;
use crate::wire::archive::{CarriedKeys, Meta, TokenKeys};
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::SharedBytes;

use super::recovery_key::RecoveryKey;

const FORMAT: u64 = 1;
const TOKEN_FORMAT: u64 = 1;
/// Iterations of PBKDF2 with HMAC-SHA256 in [`TOKEN_FORMAT`]. People choose tokens, so each guess must be dear.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("it is not zero");
/// The name under which the cipher's key is derived and used. A key's ID is its path.
const CONTEXT: &str = "\u{1}snapshot";
/// Number of the newest keys that are carried even if they encrypt nothing.
const UNUSED_MAX: usize = 128;

fn cipher_of(key: &RecoveryKey) -> Option<VariableCipher> {
    VariableCipher::new(vec![EncryptionKey::derive(CONTEXT, &key.0).ok()?], CONTEXT)
}

/// Takes a good part of a second, which is too long for the event loop.
fn cipher_of_token(token: &Token, salt: &str) -> Option<VariableCipher> {
    let mut key = RecoveryKey(Default::default());
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt.as_bytes(), token.0.as_bytes(), &mut key.0);
    cipher_of(&key)
}

/// Returns the keys for a snapshot of `state`, as far as `ring` has them.
fn roots(state: &State, ring: &VariableCipher) -> Vec<(String, Vec<u8>)> {
    let newest = state.signing_keys().iter().rev().take(UNUSED_MAX).map(|key| key.key_id.as_str());
    let key_ids = state.key_uses().map(|(key_id, _)| key_id).chain(newest);
    key_ids.filter_map(|key_id| Some((key_id.to_owned(), ring.root(key_id)?.to_vec()))).collect()
}

fn encode(roots: Vec<(String, Vec<u8>)>, cipher: Option<&VariableCipher>) -> BTreeMap<String, String> {
    let encoded = roots.into_iter().filter_map(|(key_id, root)| {
        let text = match cipher {
            Some(cipher) => hex::encode(cipher.encrypt(CONTEXT, &key_id, 0, &root).ok()?.bytes.0),
            None => hex::encode(root),
        };
        Some((key_id, text))
    });
    encoded.collect()
}

fn decode(keys: &BTreeMap<String, String>, cipher: Option<&VariableCipher>) -> Option<Vec<(String, Vec<u8>)>> {
    let open = |(key_id, text): (&String, &String)| {
        let bytes = hex::decode(text).ok()?;
        let Some(cipher) = cipher else { return Some((key_id.clone(), bytes)) };
        let encrypted = EncryptedItems { key_id: CONTEXT.into(), bytes: SharedBytes(bytes.into()) };
        Some((key_id.clone(), cipher.open(CONTEXT, key_id, &encrypted).ok()?))
    };
    keys.iter().map(open).collect()
}

/// Returns the keys for a snapshot of `state`. Without a recovery key they are not encrypted.
pub(super) fn pack(state: &State, ring: &VariableCipher, recovery: Option<&RecoveryKey>) -> Option<CarriedKeys> {
    let cipher = recovery.map_or(Some(None), |key| cipher_of(key).map(Some))?;
    let recovery_key_id = recovery.map(RecoveryKey::id).unwrap_or_default();
    let keys = encode(roots(state, ring), cipher.as_ref());
    Some(CarriedKeys { format: FORMAT, recovery_key_id, keys, by_token: None })
}

/// The keys of a snapshot, which are still to be encrypted for the holder of a token.
#[derive(Clone)]
pub(crate) struct KeysForToken {
    token: Token,
    accessor_id: String,
    salt: String,
    roots: Vec<(String, Vec<u8>)>,
}

impl std::fmt::Debug for KeysForToken {
    /// Never shows a key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeysForToken({})", self.roots.len())
    }
}

impl KeysForToken {
    /// Also hides the token's digest in `state`. Returns `None` if the state is not ready for that.
    pub(crate) fn new(token: &Token, state: &mut State, ctx: &Ctx) -> Option<KeysForToken> {
        let ring =
            ctx.cipher.as_deref().filter(|ring| state.stores_digests() && state.is_key_listed(ring.active_id()))?;
        let accessor_id = state.token_by_secret(&token.0)?.body.accessor_id.clone();
        store_secret(state, &accessor_id, &digest_of(&secret_uuid(ctx, 1)), &token.0, ring)?;
        Some(KeysForToken { token: token.clone(), accessor_id, salt: secret_uuid(ctx, 0), roots: roots(state, ring) })
    }

    /// Encrypts the keys, which is slow, and adds them to those that the snapshot carries.
    pub(crate) fn add_to(self, meta: &mut Meta) {
        let KeysForToken { token, accessor_id, salt, roots } = self;
        if let Some(carried) = &mut meta.keyring
            && let Some(cipher) = cipher_of_token(&token, &salt)
        {
            let keys = encode(roots, Some(&cipher));
            carried.by_token = Some(TokenKeys { format: TOKEN_FORMAT, accessor_id, salt, keys });
        }
    }
}

/// Stores a token's secret under `digest`.
fn store_secret(state: &mut State, accessor_id: &str, digest: &str, secret: &str, ring: &VariableCipher) -> Option<()> {
    let encrypted = ring.encrypt_secret(digest, secret.as_bytes()).ok()?;
    state.replace_token_digest(accessor_id, digest, encrypted);
    Some(())
}

/// The token whose digest a snapshot hides, and the snapshot's keys.
pub(crate) struct HiddenToken {
    accessor_id: String,
    roots: Vec<(String, Vec<u8>)>,
}

impl HiddenToken {
    /// Finds the token if one of `secrets`, which are tokens or recovery keys, opens the snapshot. This is slow. If a
    /// token does, `carried` is left unencrypted.
    pub(crate) fn find(carried: &mut CarriedKeys, secrets: &[Token]) -> Option<HiddenToken> {
        let accessor_id = carried.by_token.as_ref()?.accessor_id.clone();
        if let Some(opened) = open_with_token(carried, secrets) {
            *carried = opened;
        }
        let recovery_keys: Vec<_> = secrets.iter().flat_map(|secret| RecoveryKey::find_all(&secret.0)).collect();
        Some(HiddenToken { accessor_id, roots: unpack(carried, &recovery_keys).ok()? })
    }

    /// Gives the token its true digest in the snapshot's state. Returns `None` if its secret cannot be decrypted.
    pub(crate) fn reveal(&self, state: &mut State) -> Option<()> {
        let stored = &state.token(&self.accessor_id)?.body.secret_id;
        let copy = state.secret_copy(Holder::Token(&self.accessor_id), stored)?;
        let (key_id, root) = self.roots.iter().find(|(key_id, _)| **key_id == *copy.encrypted.key_id)?;
        let ring = VariableCipher::new(vec![EncryptionKey::derive(key_id, root).ok()?], key_id)?;
        let secret = String::from_utf8(ring.decrypt_secret(copy).ok()?).ok()?;
        store_secret(state, &self.accessor_id, &digest_of(&secret), &secret, &ring)
    }
}

/// Returns the keys unencrypted, if one of `tokens` opens them. Each attempt is slow.
pub(crate) fn open_with_token(carried: &CarriedKeys, tokens: &[Token]) -> Option<CarriedKeys> {
    let TokenKeys { salt, keys, .. } = carried.by_token.as_ref().filter(|it| it.format == TOKEN_FORMAT)?;
    let mut given = tokens.iter().filter(|token| !token.0.is_empty());
    let roots = given.find_map(|token| decode(keys, Some(&cipher_of_token(token, salt)?)))?;
    Some(CarriedKeys { format: FORMAT, keys: encode(roots, None), ..CarriedKeys::default() })
}

/// Returns the IDs and the files of the keys, if they are not encrypted or one of `candidates` opens them.
///
/// # Errors
/// Says which recovery key is needed, or what is wrong with the keys.
pub(crate) fn unpack<'a>(
    carried: &CarriedKeys,
    candidates: impl IntoIterator<Item = &'a RecoveryKey>,
) -> Result<Vec<(String, Vec<u8>)>, String> {
    if carried.format != FORMAT {
        return Err("a later version of holdfast has written the snapshot's keys".to_owned());
    }
    let needed = &carried.recovery_key_id;
    let candidates: Vec<_> = candidates.into_iter().collect();
    let cipher = candidates.iter().copied().find(|key| key.id() == *needed).and_then(cipher_of);
    if cipher.is_none() && !needed.is_empty() {
        let others: String = candidates.iter().take(2).map(|key| format!(", not {:?}", key.id())).collect();
        let token = if carried.by_token.is_some() { "their cluster's configured management token, or " } else { "" };
        return Err(format!("the snapshot's keys need {token}the recovery key with the ID {needed:?}{others}"));
    }
    decode(&carried.keys, cipher.as_ref()).ok_or_else(|| "the snapshot's keys are damaged".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_format_1_open_only_with_their_recovery_key_and_under_their_ids() {
        let stored = include_str!("../../../tests/data_dirs/carried-keys-1.json");
        let mut carried: CarriedKeys = serde_json::from_str(stored).unwrap();
        let text = format!("{{\"recovery_key\": \"hfr1-{}\"}}\r\nhfr1-short hfr1-{}", "08".repeat(32), "07".repeat(32));
        let keys: Vec<_> = RecoveryKey::find_all(&text).collect();
        assert_eq!(unpack(&carried, &keys).unwrap(), [("id".to_owned(), b"the key".to_vec())]);
        assert!(unpack(&carried, &keys[..1]).unwrap_err().contains(&keys[1].id()));
        carried.keys.insert("other".to_owned(), carried.keys["id"].clone());
        assert!(unpack(&carried, &keys).unwrap_err().contains("damaged"));
        assert!(unpack(&CarriedKeys { format: 2, ..carried }, &keys).unwrap_err().contains("later version"));
    }

    #[test]
    fn keys_for_a_token_of_format_1_open_only_with_that_token() {
        let stored = include_str!("../../../tests/data_dirs/token-keys-1.json");
        let carried: CarriedKeys = serde_json::from_str(stored).unwrap();
        let tokens = ["", "my toor", "my root"].map(|text| Token(text.to_owned()));
        assert!(unpack(&carried, []).unwrap_err().contains("management token"));
        assert_eq!(open_with_token(&carried, &tokens[..2]), None);
        let opened = open_with_token(&carried, &tokens[2..]).unwrap();
        assert_eq!(unpack(&opened, []).unwrap(), [("id".to_owned(), b"the key".to_vec())]);
    }
}
