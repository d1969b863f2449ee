//! Re-encrypts the values of Consul's keys, once no variable is left to do.

use std::sync::Arc;

use crate::api::var::encryption::VariableCipher;
use crate::state::State;
use crate::wire::entry::kv::ReencryptedKey;

use super::{BATCH_BYTES, BATCH_VARS, ReencryptedBatch};

/// Adds to a batch as many of the next `most` values under these keyring keys as fit into one entry.
pub(super) fn reencrypt(
    most: usize,
    key_ids: &[&str],
    state: &State,
    cipher: &VariableCipher,
    batch: &mut ReencryptedBatch,
) {
    let mut bytes = 0;
    for row in state.kv_under_keys(key_ids).take(most) {
        let Some(old) = &row.encrypted else { continue };
        let size = row.key.len() + old.bytes.0.len();
        if batch.keys.len() == BATCH_VARS || bytes > 0 && bytes + size > BATCH_BYTES {
            break;
        }
        match cipher.decrypt_value(&row.key, old).and_then(|plain| cipher.encrypt_value(0, &row.key, &plain)) {
            Ok(encrypted) => {
                bytes += size;
                batch.keys.push(ReencryptedKey {
                    key: Arc::clone(&row.key),
                    modify_index: row.modify_index,
                    encrypted,
                });
            }
            Err(error) => {
                batch.damaged += 1;
                batch.why = format!("key {:?}: {error}", row.key);
            }
        }
    }
}
