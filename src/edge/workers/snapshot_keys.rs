//! Finds the keys of a snapshot for a command that reads it without a server: in the snapshot itself, with a recovery
//! key or a management token, or in a copy of the key ring.

use std::fs;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use crate::api::auth::identity::Signer;
use crate::api::operator::carried_keys;
use crate::api::operator::recovery_key::RecoveryKey;
use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::base::secret::Token;
use crate::base::{encoding, secret};
use crate::edge::storage::wrapping::WrappingKeys;
use crate::edge::sys::service_file;
use crate::wire::archive::{Meta, small_files};

use super::keyring::{FOLDER, damaged, id_of, key_files};

/// Number of bytes that are read of a key's file in a copy. A longer file counts as damaged.
const KEY_FILE_BYTES_MAX: u64 = 4096;
/// Number of bytes of a file in which a recovery key is looked for.
const HEAD_BYTES: u64 = 1024 * 1024;

/// The keys of a snapshot.
pub(crate) struct SnapshotKeys {
    /// The IDs and the files of the keys.
    pub(in crate::edge) files: Vec<(String, Vec<u8>)>,
    /// The recovery key that has opened them, if one has.
    pub(crate) recovery: Option<RecoveryKey>,
    /// The management token that has opened them, if one has.
    token: Option<Token>,
}

impl SnapshotKeys {
    /// Finds the keys with the help of `given`: a file that contains a recovery key or only a management token, or a
    /// copy of the key ring.
    ///
    /// # Errors
    /// `given` cannot be read, or is needed and missing, or has another recovery key.
    pub(crate) fn find(meta: &Meta, given: Option<&Path>, wrapping: &WrappingKeys) -> Result<SnapshotKeys, String> {
        let (head, rest) = given.filter(|path| !path.is_dir()).map(open).transpose()?.unzip();
        let head = head.unwrap_or_default();
        let text = encoding::read(&head).unwrap_or_default();
        let candidates: Vec<_> = RecoveryKey::find_all(&text).collect();
        let takes_token = meta.keyring.as_ref().is_some_and(|carried| carried.by_token.is_some());
        let is_token = |line: &&str| takes_token && !line.is_empty() && !line.contains(char::is_control);
        let token = Some(text.trim()).filter(is_token).filter(|_| candidates.is_empty()).map(|it| Token(it.to_owned()));
        if let Some(copy) = given.filter(|_| candidates.is_empty() && token.is_none()) {
            let archive = rest.map(|rest| head.chain(rest));
            return Ok(SnapshotKeys { files: read_copy(copy, archive, wrapping)?, recovery: None, token });
        }
        let none = "the snapshot carries no keys: give a copy of its key ring in --keyring";
        let carried = meta.keyring.as_ref().ok_or(none)?;
        let opened = carried_keys::open_with_token(carried, token.as_slice());
        let files = carried_keys::unpack(opened.as_ref().unwrap_or(carried), &candidates)
            .map_err(|why| format!("{why}; --keyring takes a file with that key, or a copy of the key ring"))?;
        let recovery = candidates.into_iter().find(|key| key.id() == carried.recovery_key_id);
        Ok(SnapshotKeys { files, recovery, token })
    }

    /// Returns the recovery key or the token that has opened the keys, for a server that is to do the same.
    pub(crate) fn secret(self) -> Option<String> {
        self.recovery.map(|key| key.to_text()).or(self.token.map(|token| token.0))
    }

    /// Returns the keys for decryption.
    ///
    /// # Errors
    /// There is no key.
    pub(crate) fn cipher(&self) -> Result<VariableCipher, String> {
        let derived =
            self.files.iter().map(|(id, bytes)| EncryptionKey::derive(id, bytes)).collect::<Result<_, _>>()?;
        let cipher = self.files.first().and_then(|(any_id, _)| VariableCipher::new(derived, any_id));
        cipher.ok_or_else(|| "the snapshot carries no keys".to_owned())
    }
}

/// Returns the start of a file, and the file for the rest. It may be a pipe, or a large archive of a data directory.
fn open(path: &Path) -> Result<(Vec<u8>, fs::File), String> {
    if RecoveryKey::find_all(&path.to_string_lossy()).next().is_some() {
        return Err("--keyring takes a file that contains the recovery key, and not the key itself".to_owned());
    }
    let mut head = Vec::new();
    let file = fs::File::open(path).and_then(|file| (&file).take(HEAD_BYTES).read_to_end(&mut head).map(|_| file));
    file.map(|file| (head, file)).map_err(|error| format!("{}: {error}", secret::path(path)))
}

/// Returns the IDs and the keys in a copy of a keyring, deleted ones included. `copy` is the keyring, the folder that
/// contains it, or a tar archive of either.
///
/// # Errors
/// The copy cannot be read, has no key, or has a damaged one.
fn read_copy(
    copy: &Path,
    archive: Option<impl Read>,
    wrapping: &WrappingKeys,
) -> Result<Vec<(String, Vec<u8>)>, String> {
    let wrong = |path: &Path, error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let folder = Some(copy.join(FOLDER)).filter(|inner| inner.is_dir()).unwrap_or_else(|| copy.to_owned());
    let mut files = Vec::new();
    if let Some(archive) = archive {
        let named = small_files(BufReader::new(archive), |name| id_of(name).is_some());
        for (name, file) in named.map_err(|error| wrong(copy, &format_args!("it has no recovery key, and {error}")))? {
            files.extend(id_of(&name).map(|id| (id.to_owned(), file, copy.join(&name))));
        }
    } else {
        for (id, path) in key_files(&folder).map_err(|error| wrong(&folder, &error))? {
            let file = service_file::read(&path, KEY_FILE_BYTES_MAX).map_err(|error| wrong(&path, &error))?;
            files.push((id, file, path));
        }
    }
    let open = |(id, file, path): (String, Vec<u8>, PathBuf)| {
        let bytes =
            wrapping.unwrap(&id, &file).map_err(|why| wrong(&path, &format_args!("{why}; see --wrapping-key")))?;
        Signer::new(&id, &bytes).map_err(|error| damaged(&path, &error))?;
        Ok((id, bytes))
    };
    if files.is_empty() { Err(has_no_key(&folder)) } else { files.into_iter().map(open).collect() }
}

fn has_no_key(copy: &Path) -> String {
    format!("{}: there is no key in it, which is a recovery key or a file called ID.pk8", copy.display())
}
