//! Encrypts the key ring and the cluster secret with a wrapping key that the operator keeps outside the data directory.
//!
//! A wrapped file has the line [`HEADER`], then the nonce, the ciphertext and the tag of AES-256-GCM. The cipher's key
//! derives from the wrapping key, and the key's ID, or the name of the secret's file, is authenticated.

use std::fs;
use std::path::Path;

use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::base::size::{SECRET_FILE_BYTES_MAX, read_within};
use crate::base::{encoding, secret};
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::SharedBytes;

/// The start of a wrapped file in every format, and the first line of format 1.
pub(super) const PREFIX: &[u8] = b"holdfast wrapped key ";
const HEADER: &[u8] = b"holdfast wrapped key 1\n";
/// The name under which the cipher's key is derived and used.
const CONTEXT: &str = "\u{1}wrapping";
/// Minimum length of a wrapping key. It is not stretched, so it has to be random.
const KEY_CHARS_MIN: usize = 32;
/// The line that stands for no encryption.
const NONE: &str = "none";
/// The systemd credential that gives the keys, where `cluster.wrapping_key_file` names no file.
const CREDENTIAL: &str = "cluster.wrapping_key";

/// The lines of a wrapping key file. The first encrypts, and all decrypt. The default leaves files as they are.
#[derive(Debug, Default)]
pub(crate) struct WrappingKeys(Vec<Option<VariableCipher>>);

impl WrappingKeys {
    /// Reads the file that the configuration names, or else the systemd credential. Returns `None` without either.
    ///
    /// # Errors
    /// As [`WrappingKeys::read`].
    pub(crate) fn given(named: Option<&Path>) -> Result<Option<WrappingKeys>, String> {
        let path = super::secret_file::source(named, CREDENTIAL, std::env::var_os("CREDENTIALS_DIRECTORY"));
        path.as_deref().map(WrappingKeys::read).transpose()
    }

    /// Reads a wrapping key file.
    ///
    /// # Errors
    /// The file is unreadable, is empty or has a short key. The message names it.
    pub(crate) fn read(path: &Path) -> Result<WrappingKeys, String> {
        let wrong = |why: &dyn std::fmt::Display| format!("wrapping key file {}: {why}", secret::path(path));
        let bytes = fs::File::open(path).and_then(|file| read_within(file, SECRET_FILE_BYTES_MAX));
        let text = encoding::read(&bytes.map_err(|error| wrong(&error))?).map_err(|error| wrong(&error))?;
        WrappingKeys::parse(&text).map_err(|why| wrong(&why))
    }

    fn parse(text: &str) -> Result<WrappingKeys, String> {
        const ADVICE: &str = "\"openssl rand -hex 32\" prints a key";
        let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty());
        let keys = lines.map(|(number, line)| match line {
            NONE => Ok(None),
            _ if line.len() < KEY_CHARS_MIN || line.contains(char::is_whitespace) => {
                Err(format!("line {number} is not one word of at least {KEY_CHARS_MIN} characters; {ADVICE}"))
            }
            _ => Ok(VariableCipher::new(vec![EncryptionKey::derive(CONTEXT, line.as_bytes())?], CONTEXT)),
        });
        let keys: Vec<_> = keys.collect::<Result<_, String>>()?;
        if keys.is_empty() { Err(format!("it is empty; {ADVICE}")) } else { Ok(WrappingKeys(keys)) }
    }

    /// Returns the file for a key. The same key always gives the same file.
    ///
    /// # Errors
    /// The key is larger than the cipher allows.
    pub(crate) fn wrap(&self, key_id: &str, key: &[u8]) -> Result<Vec<u8>, String> {
        let Some(Some(cipher)) = self.0.first() else { return Ok(key.to_vec()) };
        let encrypted = cipher.encrypt(CONTEXT, key_id, 0, key).map_err(|_| "the key is too large")?;
        Ok([HEADER, &encrypted.bytes.0].concat())
    }

    /// Returns the key in a file, which need not be wrapped.
    ///
    /// # Errors
    /// The file is wrapped, and none of these keys opens it.
    pub(crate) fn unwrap(&self, key_id: &str, file: &[u8]) -> Result<Vec<u8>, &'static str> {
        if !file.starts_with(PREFIX) {
            return Ok(file.to_vec());
        }
        let bytes = file.strip_prefix(HEADER).ok_or("a later version of holdfast has encrypted it")?;
        let encrypted = EncryptedItems { key_id: CONTEXT.into(), bytes: SharedBytes(bytes.into()) };
        let key = self.0.iter().flatten().find_map(|cipher| cipher.open(CONTEXT, key_id, &encrypted).ok());
        key.ok_or(match self.0.iter().flatten().next() {
            Some(_) => "it is encrypted with another wrapping key, or it is damaged",
            None => "it is encrypted, and no wrapping key is given",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_file_of_format_1_opens_only_with_its_key_and_under_its_id() {
        let file = include_bytes!("../../../tests/data_dirs/wrapped-key-1");
        let keys = WrappingKeys::parse(&format!("none\r\n\r\n {KEY} \r\n")).unwrap();
        assert_eq!(keys.unwrap("id", file).unwrap(), b"the key");
        assert_eq!(keys.wrap("id", b"the key").unwrap(), b"the key");
        assert_eq!(WrappingKeys::parse(KEY).unwrap().wrap("id", b"the key").unwrap(), file);
        assert!(keys.unwrap("other", file).unwrap_err().contains("damaged"));
        assert!(WrappingKeys::default().unwrap("id", file).unwrap_err().contains("no wrapping key"));
        assert!(keys.unwrap("id", b"holdfast wrapped key 2\n").unwrap_err().contains("later version"));
    }

    #[test]
    fn a_bad_line_is_named_and_not_shown() {
        for text in ["\nhunter2", "\n# a comment that is longer than a key has to be"] {
            let error = WrappingKeys::parse(text).unwrap_err();
            assert!(error.starts_with("line 2 is not") && !error.contains(text.trim()), "{error}");
        }
        assert!(WrappingKeys::parse(" \n").unwrap_err().starts_with("it is empty"));
    }
}
