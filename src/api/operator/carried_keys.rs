//! The keys of the key ring that a snapshot carries in its `meta.json`, encrypted with the recovery key.

use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::state::State;
use crate::wire::archive::CarriedKeys;
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::SharedBytes;

use super::recovery_key::RecoveryKey;

const FORMAT: u64 = 1;
/// The name under which the cipher's key is derived and used. A key's ID is its path.
const CONTEXT: &str = "\u{1}snapshot";
/// Number of the newest keys that are carried even if they encrypt nothing.
const UNUSED_MAX: usize = 128;

fn cipher_of(key: &RecoveryKey) -> Option<VariableCipher> {
    VariableCipher::new(vec![EncryptionKey::derive(CONTEXT, &key.0).ok()?], CONTEXT)
}

/// Returns the keys for a snapshot of `state`, as far as `ring` has them. Without a recovery key they are not encrypted.
pub(super) fn pack(state: &State, ring: &VariableCipher, recovery: Option<&RecoveryKey>) -> Option<CarriedKeys> {
    let cipher = recovery.map_or(Some(None), |key| cipher_of(key).map(Some))?;
    let newest = state.signing_keys().iter().rev().take(UNUSED_MAX).map(|key| key.key_id.as_str());
    let keys = state.key_uses().map(|(key_id, _)| key_id).chain(newest).filter_map(|key_id| {
        let root = ring.root(key_id)?;
        let text = match &cipher {
            Some(cipher) => hex::encode(cipher.encrypt(CONTEXT, key_id, 0, root).ok()?.bytes.0),
            None => hex::encode(root),
        };
        Some((key_id.to_owned(), text))
    });
    let recovery_key_id = recovery.map(RecoveryKey::id).unwrap_or_default();
    Some(CarriedKeys { format: FORMAT, recovery_key_id, keys: keys.collect() })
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
        return Err(format!("the snapshot's keys need the recovery key with the ID {needed:?}{others}"));
    }
    let open = |(key_id, text): (&String, &String)| {
        let bytes = hex::decode(text).ok()?;
        let Some(cipher) = &cipher else { return Some((key_id.clone(), bytes)) };
        let encrypted = EncryptedItems { key_id: CONTEXT.into(), bytes: SharedBytes(bytes.into()) };
        Some((key_id.clone(), cipher.open(CONTEXT, key_id, &encrypted).ok()?))
    };
    carried.keys.iter().map(open).collect::<Option<_>>().ok_or_else(|| "the snapshot's keys are damaged".to_owned())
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
}
