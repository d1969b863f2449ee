//! Encrypts the secrets that a write stores, and decrypts them for replies. The rows themselves have only digests.

use crate::api::Ctx;
use crate::api::answer::HandlerError;
use crate::api::var::encryption::{DecryptError, NOT_IN_RING, VariableCipher};
use crate::api::var::read::NO_KEY_RING;
use crate::state::State;
use crate::state::secret::commands::{Source, with_digests};
use crate::state::secret::copies::{Holder, UNENCRYPTED};
use crate::state::secret::is_digest;
use crate::wire::class::ErrorKind;
use crate::wire::entry::Command;
use crate::wire::entry::secret::SecretCopy;
use crate::wire::entry::var::EncryptedItems;

/// The namespace under which secrets are encrypted, with their digests as paths. No variable can be in it.
const NAMESPACE: &str = "\u{1}secret";

impl VariableCipher {
    /// Encrypts the secret that has this digest.
    pub(crate) fn encrypt_secret(&self, digest: &str, secret: &[u8]) -> Result<EncryptedItems, DecryptError> {
        self.encrypt(NAMESPACE, digest, 0, secret)
    }

    /// Decrypts the copy of a secret.
    pub(crate) fn decrypt_secret(&self, copy: &SecretCopy) -> Result<Vec<u8>, DecryptError> {
        match &*copy.encrypted.key_id {
            UNENCRYPTED => Ok(copy.encrypted.bytes.0.to_vec()),
            _ => self.open(NAMESPACE, &copy.digest, &copy.encrypted),
        }
    }

    /// Returns a copy that is encrypted under the newest key.
    pub(crate) fn reencrypt_secret(&self, copy: &SecretCopy) -> Result<SecretCopy, DecryptError> {
        Ok(SecretCopy { encrypted: self.encrypt_secret(&copy.digest, &self.decrypt_secret(copy)?)?, ..copy.clone() })
    }
}

/// Returns a command as it goes into the log: without its secrets, once the state has been converted.
///
/// A leader without any key leaves the copies unencrypted until it has one, so that a bootstrap can still repair it.
pub(crate) fn for_log(command: Command, state: &State, ctx: &Ctx) -> Command {
    if !state.stores_digests() {
        return command;
    }
    with_digests(command, Source::Caller, |digest, secret| {
        ctx.cipher.as_ref()?.encrypt_secret(digest, secret.as_bytes()).ok()
    })
}

/// Returns the secret for which a holder's row has `stored`. It is empty if the holder has lost that secret since.
///
/// # Errors
/// The key that encrypted the secret is missing, or the copy is damaged.
pub(in crate::api) fn reveal(
    holder: Holder<'_>,
    stored: &str,
    state: &State,
    ctx: &Ctx,
) -> Result<String, HandlerError> {
    if !is_digest(stored) {
        return Ok(stored.to_owned());
    }
    let Some(copy) = state.secret_copy(holder, stored) else { return Ok(String::new()) };
    let secret = match ctx.cipher.as_deref() {
        Some(cipher) => cipher.decrypt_secret(copy).map_err(|error| match error {
            DecryptError::NoKey(id) => {
                HandlerError::new(ErrorKind::MissingKey, format!("the secret is encrypted with key {id}{NOT_IN_RING}"))
            }
            DecryptError::Damaged => "the secret cannot be decrypted: its bytes were changed".into(),
        })?,
        None if *copy.encrypted.key_id == *UNENCRYPTED => copy.encrypted.bytes.0.to_vec(),
        None => return Err(NO_KEY_RING),
    };
    Ok(String::from_utf8_lossy(&secret).into_owned())
}
