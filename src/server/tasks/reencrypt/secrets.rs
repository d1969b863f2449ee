//! Re-encrypts the copies of secrets. They come before the variables, because some may not be encrypted at all.

use crate::api::var::encryption::VariableCipher;
use crate::state::State;

use super::{BATCH_BYTES, BATCH_VARS, ReencryptedBatch};

/// Adds to a batch as many of the next `most` copies under these keyring keys as fit into one entry.
pub(super) fn reencrypt(
    most: usize,
    key_ids: &[&str],
    state: &State,
    cipher: &VariableCipher,
    batch: &mut ReencryptedBatch,
) {
    let mut bytes = 0;
    for copy in state.secret_copies_under(key_ids).take(most) {
        if batch.secrets.len() == BATCH_VARS || bytes > BATCH_BYTES {
            break;
        }
        match cipher.reencrypt_secret(copy) {
            Ok(copy) => {
                bytes += copy.holder.len() + copy.encrypted.bytes.0.len();
                batch.secrets.push(copy);
            }
            Err(error) => {
                batch.damaged += 1;
                batch.why = format!("secret of {:?}: {error}", copy.holder);
            }
        }
    }
}
