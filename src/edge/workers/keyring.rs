//! Stores the private keys that sign identities and encrypt variables, one file each in the data directory. The log
//! holds only the public halves; servers exchange the private keys over their peer connections.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::config::Config;

use super::inbox::{InboxMessage, InboxSender};
use crate::edge::storage::direct_read::read_if_present;
use crate::edge::storage::files::{list_folder, make_private_folder, sync_folder, unusable, write_whole};
use crate::edge::storage::secret_file;
use crate::edge::storage::wrapping::WrappingKeys;
use crate::edge::sys::entropy;

/// The folder below the data folder.
pub(in crate::edge) const FOLDER: &str = "keyring";
/// `<key id>.pk8`: an Ed25519 key in PKCS#8 version 2 form (RFC 8410, RFC 5958).
const EXTENSION: &str = "pk8";
/// Extension of a deleted key's file.
const LAID_ASIDE: &str = "pk8.deleted";
/// The remedy for a key's file that was copied in from a server with another wrapping key.
const FOREIGN_FILE: &str = "add its wrapping key to cluster.wrapping_key_file and restart";

/// Makes and loads signing keys.
#[derive(Clone, Debug)]
pub(crate) struct Keyring {
    folder: PathBuf,
    wrapping: Arc<WrappingKeys>,
}

impl Keyring {
    /// The keyring of a data folder. Touches no file.
    pub(crate) fn new(data_folder: &Path) -> Keyring {
        Keyring { folder: data_folder.join(FOLDER), wrapping: Arc::default() }
    }

    /// Returns this keyring with keys that encrypt its files and the cluster secret. Changes no file.
    ///
    /// # Errors
    /// The keys do not open every file. The message names one.
    pub(in crate::edge) fn wrapped_with(self, wrapping: WrappingKeys) -> Result<Keyring, String> {
        for (name, path, file) in self.secret_files() {
            wrapping.unwrap(&name, &file).map_err(|why| {
                format!(
                    "{}: {why}. Give its wrapping key in cluster.wrapping_key_file or in the systemd credential \
                     cluster.wrapping_key. Nothing was changed",
                    path.display()
                )
            })?;
        }
        Ok(Keyring { wrapping: Arc::new(wrapping), ..self })
    }

    /// Returns the keys that encrypt the files.
    pub(in crate::edge) fn wrapping(&self) -> &WrappingKeys {
        &self.wrapping
    }

    /// Writes again each file that is not as the first wrapping key makes it. Needs the lock on the data directory.
    ///
    /// # Errors
    /// A file cannot be written. The message names it.
    pub(in crate::edge) fn rewrap(&self) -> Result<(), String> {
        let outdated = self.outdated_files()?;
        for (name, path, secret) in outdated {
            self.write(&name, &path, &secret)?;
            log::info!("file rewritten as the first line of the wrapping key file asks: path={path:?}");
        }
        Ok(())
    }

    /// Returns the name, path and secret of each file that is not as the first wrapping key makes it.
    fn outdated_files(&self) -> Result<Vec<(String, PathBuf, Vec<u8>)>, String> {
        let mut outdated = Vec::new();
        for (name, path, file) in self.secret_files() {
            let secret = self.wrapping.unwrap(&name, &file).map_err(|why| format!("{}: {why}", path.display()))?;
            if self.wrapping.wrap(&name, &secret)? != file {
                outdated.push((name, path, secret));
            }
        }
        Ok(outdated)
    }

    /// Returns the name, path and contents of each file that a wrapping key covers. The cluster secret is among them,
    /// because a server that has it is sent the keys. A file that cannot be read is reported when it is loaded.
    fn secret_files(&self) -> impl Iterator<Item = (String, PathBuf, Vec<u8>)> {
        let cluster_secret = (secret_file::FILE.to_owned(), self.folder.with_file_name(secret_file::FILE));
        let files = key_files(&self.folder).unwrap_or_default().into_iter().chain([cluster_secret]);
        files.filter_map(|(name, path)| read_if_present(&path).ok()?.map(|file| (name, path, file)))
    }

    /// Reads and decrypts a key's file. Returns `None` if it does not exist.
    fn read_key(&self, key_id: &str) -> Result<Option<Vec<u8>>, String> {
        let path = self.path_of(key_id);
        let key = read_if_present(&path)?.map(|file| self.wrapping.unwrap(key_id, &file));
        key.transpose().map_err(|why| format!("{}: {why}; {FOREIGN_FILE}", path.display()))
    }

    fn write(&self, key_id: &str, path: &Path, key: &[u8]) -> Result<(), String> {
        write_whole(path, &self.wrapping.wrap(key_id, key)?).map_err(|error| unusable("writing", path, &error))
    }

    /// Stores a key that has no file yet.
    fn add(&self, key_id: &str, key: &[u8]) -> Result<(), String> {
        self.write(key_id, &self.path_of(key_id), key)?;
        log::info!("key file added: key_id={key_id}");
        Ok(())
    }

    /// Loads the key `wanted` or, if none is named, the first one on disk. Generates a key if that does not exist.
    /// Blocks on the disk.
    ///
    /// A wanted key that is missing was generated by another server, so this one needs a key of its own.
    ///
    /// # Errors
    /// A file cannot be read or written. The message names it.
    pub(crate) fn load_or_make(&self, wanted: Option<&str>) -> Result<Signer, String> {
        self.make_folder()?;
        // A key that was renamed into place and not synced may go again.
        sync_folder(&self.folder)?;
        match wanted {
            Some(key_id) if is_key_id(key_id) => {
                if let Some(signer) = self.load(key_id)? {
                    return Ok(signer);
                }
                let file = self.path_of(key_id);
                log::warn!(
                    "the signing key is missing on this server, making a new one: key_id={key_id} missing={}; what is sealed with it \
                     can be read once another server has given it, or a copy of the file is put back",
                    file.display()
                );
            }
            Some(_) => log::warn!("the ID of the signing key is not a UUID: making a new key"),
            None => {
                // The lowest ID is taken, so that the choice does not depend on directory order.
                if let Some(key_id) = self.ids()?.into_iter().min() {
                    let vanished = || format!("{}: a key has vanished", self.folder.display());
                    return self.load(&key_id)?.ok_or_else(vanished);
                }
            }
        }
        self.make()
    }

    /// Loads a key, or generates one if `fresh`, on a new thread, which sends the result to the event loop.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn fetch(&self, wanted: Option<String>, fresh: bool, inbox: &InboxSender) -> std::io::Result<()> {
        let (keyring, inbox) = (self.clone(), inbox.clone());
        thread::Builder::new().name("signing-key".to_owned()).spawn(move || {
            let signer = if fresh { keyring.make_another() } else { keyring.load_or_make(wanted.as_deref()) };
            let result = signer.and_then(|signer| {
                let cipher = keyring.cipher(signer.key_id())?;
                Ok((Arc::new(signer), Arc::new(cipher)))
            });
            inbox.tell(InboxMessage::SigningKey { wanted, fresh, result });
        })?;
        Ok(())
    }

    /// Generates and stores a new key. Blocks on the disk.
    ///
    /// # Errors
    /// The key cannot be stored. The message names the file.
    pub(crate) fn make_another(&self) -> Result<Signer, String> {
        self.make_folder()?;
        self.make()
    }

    /// Renames a deleted key's file, if there is one, and logs the result. The key is no longer loaded, but it is kept
    /// because an older snapshot may hold variables encrypted with it. Blocks on the disk.
    pub(super) fn set_aside(&self, key_id: &str) {
        if is_key_id(key_id) && matches!(self.path_of(key_id).try_exists(), Ok(false)) {
            return;
        }
        match self.rename_deleted(key_id) {
            Ok(to) => {
                log::info!("key deleted: key_id={key_id} moved_to={}", to.display())
            }
            Err(error) => {
                log::error!("deleted key is still on disk: key_id={key_id} error=\"{error}\"")
            }
        }
    }

    /// Undoes [`Keyring::set_aside`], unless the key has a file again, and logs the result. Blocks on the disk.
    pub(super) fn put_back(&self, key_id: &str) {
        let to = self.path_of(key_id);
        let from = to.with_extension(LAID_ASIDE);
        if !is_key_id(key_id) || to.exists() || !from.exists() {
            return;
        }
        let renamed = fs::rename(&from, &to).map_err(|error| unusable("renaming", &from, &error));
        match renamed.and_then(|()| sync_folder(&self.folder)) {
            Ok(()) => log::warn!("deleted key put back, because variables need it: key_id={key_id}"),
            Err(error) => {
                log::error!("deleted key not put back: key_id={key_id} error=\"{error}\"")
            }
        }
    }

    /// Reads and validates a key's file. Returns `None` if it does not exist. Blocks on the disk.
    ///
    /// # Errors
    /// The ID is invalid, or the file is unreadable or damaged.
    pub(crate) fn read(&self, key_id: &str) -> Result<Option<Vec<u8>>, String> {
        check_key_id(key_id)?;
        let path = self.path_of(key_id);
        let Some(bytes) = self.read_key(key_id)? else { return Ok(None) };
        Signer::new(key_id, &bytes).map_err(|error| damaged(&path, &error))?;
        Ok(Some(bytes))
    }

    /// Durably stores a key that another server generated. Never replaces an existing key. Blocks on the disk.
    ///
    /// # Errors
    /// The bytes are not a key, a different key is stored under this ID, or the file cannot be written.
    pub(crate) fn keep(&self, key_id: &str, bytes: &[u8]) -> Result<(), String> {
        check_key_id(key_id)?;
        Signer::new(key_id, bytes)?;
        let path = self.path_of(key_id);
        match self.read(key_id)? {
            Some(held) if held == bytes => return Ok(()),
            Some(_) => return Err(format!("{}: another key is here under this id", path.display())),
            None => {}
        }
        self.make_folder()?;
        self.add(key_id, bytes)
    }

    fn rename_deleted(&self, key_id: &str) -> Result<PathBuf, String> {
        check_key_id(key_id)?;
        let from = self.path_of(key_id);
        let to = from.with_extension(LAID_ASIDE);
        fs::rename(&from, &to).map_err(|error| unusable("renaming", &from, &error))?;
        sync_folder(&self.folder)?;
        Ok(to)
    }

    fn path_of(&self, key_id: &str) -> PathBuf {
        self.folder.join(key_id).with_extension(EXTENSION)
    }

    fn load(&self, key_id: &str) -> Result<Option<Signer>, String> {
        let path = self.path_of(key_id);
        let Some(bytes) = self.read_key(key_id)? else { return Ok(None) };
        Signer::new(key_id, &bytes).map(Some).map_err(|error| damaged(&path, &error))
    }

    fn make_folder(&self) -> Result<(), String> {
        make_private_folder(&self.folder).map_err(|error| unusable("making the directory", &self.folder, &error))
    }

    /// Loads all keys on disk for decryption, with `active` as the key that encrypts.
    pub(in crate::edge) fn cipher(&self, active: &str) -> Result<VariableCipher, String> {
        let mut keys = Vec::new();
        for key_id in self.ids()? {
            let path = self.path_of(&key_id);
            // Skip a key that was deleted since the listing.
            let Some(file) = read_if_present(&path)? else { continue };
            match self.wrapping.unwrap(&key_id, &file) {
                Ok(key) => keys.push(EncryptionKey::derive(&key_id, &key)?),
                // A file that was copied in from another server must not cost this one its other keys.
                Err(why) => {
                    log::error!("key not loaded: file={} error={why:?}; {FOREIGN_FILE}", path.display())
                }
            }
        }
        VariableCipher::new(keys, active).ok_or_else(|| format!("{}: key {active} is missing", self.folder.display()))
    }

    /// Returns the IDs of the keys on disk.
    pub(in crate::edge) fn ids(&self) -> Result<Vec<String>, String> {
        let paths = list_folder(&self.folder)?;
        let keys = paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
        Ok(keys.filter_map(|path| path.file_stem()?.to_str()).filter(|id| is_key_id(id)).map(str::to_owned).collect())
    }

    fn make(&self) -> Result<Signer, String> {
        let key_id = entropy::uuid()?;
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new())
            .map_err(|_| "the system's random number generator failed".to_owned())?;
        let signer = Signer::new(&key_id, key.as_ref())?;
        self.add(&key_id, key.as_ref())?;
        Ok(signer)
    }
}

/// Returns the ID in the name of a key's file, which may be that of a deleted key.
pub(super) fn id_of(file_name: &str) -> Option<&str> {
    let (id, extension) = file_name.split_once('.')?;
    (is_key_id(id) && [EXTENSION, LAID_ASIDE].contains(&extension)).then_some(id)
}

/// Returns the ID and the path of each key in a folder, deleted ones included.
pub(super) fn key_files(folder: &Path) -> std::io::Result<Vec<(String, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let id = path.file_name().and_then(|name| id_of(name.to_str()?)).map(str::to_owned);
        files.extend(id.map(|id| (id, path)));
    }
    Ok(files)
}

/// Checks that the wrapping key opens the data directory. Returns a warning if a file awaits its encryption, or if one
/// is encrypted and no key is given here: the server's unit may still have a credential.
///
/// # Errors
/// The wrapping key is unreadable, malformed or wrong.
pub(crate) fn check_wrapping_key(config: &Config) -> Result<Option<String>, String> {
    let given = WrappingKeys::given(config.wrapping_key_file.as_deref())?;
    let Some(keyring) = config.data_dir.as_deref().map(Keyring::new) else { return Ok(None) };
    let Some(wrapping) = given else {
        let warning = "the key ring is encrypted and cluster.wrapping_key_file is not set: the server starts only with \
                       the systemd credential cluster.wrapping_key, which was not checked";
        return Ok(keyring.wrapped_with(WrappingKeys::default()).err().map(|_| warning.to_owned()));
    };
    let outdated = keyring.wrapped_with(wrapping)?.outdated_files()?.pop();
    Ok(outdated.map(|(_, path, _)| format!("the wrapping key applies to {} only from the next start", path.display())))
}

pub(super) fn damaged(path: &Path, what: &str) -> String {
    format!("{} is damaged: {what}. Put back a copy of it: each server of a cluster has the same file", path.display())
}

/// Whether `text` has the length and characters of a UUID, and so is safe as a file name.
pub(super) fn is_key_id(text: &str) -> bool {
    text.len() == 36 && text.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-')
}

fn check_key_id(text: &str) -> Result<(), &'static str> {
    if is_key_id(text) { Ok(()) } else { Err("its id is no UUID") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_key_is_made_once_and_found_again() {
        let folder = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(folder.path());
        let made = keyring.load_or_make(None).unwrap();
        let path = folder.path().join("keyring").join(format!("{}.pk8", made.key_id()));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(path.parent().unwrap()).unwrap().permissions().mode() & 0o777, 0o700);
        let again = keyring.load_or_make(None).unwrap();
        assert_eq!((again.key_id(), again.public_key()), (made.key_id(), made.public_key()));
        let by_id = keyring.load_or_make(Some(made.key_id())).unwrap();
        assert_eq!(by_id.public_key(), made.public_key());
        // The key of another server is not here; an id that is none never becomes a path.
        for other in ["2f2d1c08-9e27-4b0a-a3b5-7d5f9be7a111", "../../etc/passwd"] {
            assert_ne!(keyring.load_or_make(Some(other)).unwrap().key_id(), made.key_id());
        }
    }

    #[test]
    fn another_key_is_made_beside_the_first_and_a_deleted_one_is_laid_aside() {
        let folder = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(folder.path());
        let first = keyring.load_or_make(None).unwrap();
        let second = keyring.make_another().unwrap();
        assert_ne!(first.key_id(), second.key_id());
        let cipher = keyring.cipher(second.key_id()).unwrap();
        assert!(cipher.has(first.key_id()) && **cipher.active_id() == *second.key_id());
        let laid = keyring.rename_deleted(first.key_id()).unwrap();
        assert_eq!(laid.file_name().unwrap().to_str().unwrap(), format!("{}.pk8.deleted", first.key_id()));
        assert!(laid.exists());
        assert!(!keyring.cipher(second.key_id()).unwrap().has(first.key_id()), "it is loaded no more");
        // Once only, and nothing outside the folder.
        assert!(keyring.rename_deleted(first.key_id()).unwrap_err().contains(first.key_id()));
        assert!(keyring.rename_deleted("../../etc/passwd").is_err());
        // Restoring the file's name brings the key back.
        fs::rename(&laid, laid.with_extension("")).unwrap();
        assert!(keyring.cipher(second.key_id()).unwrap().has(first.key_id()));
        for _ in 0..2 {
            keyring.set_aside(first.key_id());
            assert_eq!(keyring.ids().unwrap(), [second.key_id()]);
        }
        keyring.put_back(first.key_id());
        assert!(!laid.exists() && keyring.cipher(second.key_id()).unwrap().has(first.key_id()));
    }

    #[test]
    fn a_key_of_another_server_is_kept_once_and_never_replaced() {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (ours, theirs) = (Keyring::new(here.path()), Keyring::new(there.path()));
        let made = theirs.load_or_make(None).unwrap();
        let other = theirs.make_another().unwrap();
        let bytes = theirs.read(made.key_id()).unwrap().unwrap();
        assert_eq!(ours.read(made.key_id()), Ok(None));
        ours.keep(made.key_id(), &bytes).unwrap();
        ours.keep(made.key_id(), &bytes).unwrap();
        assert_eq!(ours.read(made.key_id()).unwrap().unwrap(), bytes);
        let mode = fs::metadata(ours.path_of(made.key_id())).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(ours.load_or_make(None).unwrap().public_key(), made.public_key());
        let wrong = theirs.read(other.key_id()).unwrap().unwrap();
        assert!(ours.keep(made.key_id(), &wrong).unwrap_err().contains("another key is here"));
        assert!(ours.keep(other.key_id(), b"no key").is_err());
        for no_id in ["", "../../etc/passwd", "x"] {
            assert!(ours.keep(no_id, &bytes).is_err() && ours.read(no_id).is_err());
        }
        assert_eq!(ours.read(made.key_id()).unwrap().unwrap(), bytes);
    }

    #[test]
    fn a_damaged_key_is_an_error_that_names_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(folder.path());
        let made = keyring.load_or_make(None).unwrap();
        let path = folder.path().join("keyring").join(format!("{}.pk8", made.key_id()));
        fs::write(&path, b"no key").unwrap();
        assert!(keyring.load_or_make(None).unwrap_err().contains(made.key_id()));
    }
}
