//! Reads and writes the cluster secret: `<data_dir>/cluster-secret`, which is private to its owner and written
//! atomically, and the file that supplies the secret to a joining server.
//!
//! The text form ends in a checksum, so that a copying mistake is caught before the cluster rejects the server for it.
//! Error messages never repeat a file's contents.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use crate::api::auth::identity::{base64url, from_base64url};
use crate::base::crc32c::crc32c;
use crate::base::size::{SECRET_FILE_BYTES_MAX, read_within};
use crate::base::{encoding, secret};
use crate::wire::raft::{KeyFile, SecretFile};

use super::direct_read;
use super::files::{unusable, write_whole};
use super::wrapping::WrappingKeys;

/// The file's name in the data folder.
pub(in crate::edge) const FILE: &str = "cluster-secret";
/// Prefix of a secret's text form.
const PREFIX: &str = "hfs1-";
/// Bytes of a secret.
const BYTES: usize = 32;
/// Maximum size of a valid file, in bytes.
const BYTES_MAX: u64 = 4096;
/// The systemd credential that gives the secret, where `cluster.secret_file` names no file.
const CREDENTIAL: &str = "cluster.secret";

/// Encodes a secret as text, for operators and files.
pub(crate) fn to_text(secret: &KeyFile) -> String {
    let mut bytes = secret.0.clone();
    bytes.extend(crc32c(&secret.0).to_be_bytes());
    format!("{PREFIX}{}", base64url(&bytes))
}

/// Decodes the text form of a secret. Returns `None` if it is invalid.
fn from_text(text: &str) -> Option<KeyFile> {
    let bytes = from_base64url(text.strip_prefix(PREFIX)?)?;
    let (secret, sum) = bytes.split_at_checked(BYTES)?;
    (sum == crc32c(secret).to_be_bytes()).then(|| KeyFile(secret.to_vec()))
}

/// Reads the secret stored in a data directory. Returns an empty one if there is no file.
///
/// # Errors
/// The file is damaged or unreadable. The message names the file and the remedy.
pub(crate) fn read(data_dir: &Path, wrapping: &WrappingKeys) -> Result<SecretFile, String> {
    let path = data_dir.join(FILE);
    let bytes = direct_read::read_small(&path, BYTES_MAX, || damaged(&path))?;
    let Some(bytes) = bytes else { return Ok(SecretFile::default()) };
    let bytes =
        wrapping.unwrap(FILE, &bytes).map_err(|why| format!("{}: {why}; see --wrapping-key", path.display()))?;
    std::str::from_utf8(&bytes).ok().and_then(parse).ok_or_else(|| damaged(&path))
}

fn damaged(path: &Path) -> String {
    format!(
        "{} is damaged. Move it away, and give this server the cluster's secret with cluster.secret_file: \"holdfast \
         operator secret show DATA_DIR\" prints it on another member",
        path.display()
    )
}

/// All lines but the last, which has their checksum.
fn body(file: &SecretFile) -> String {
    let mut text = format!("version {}\nstrict {}\nsecret {}\n", file.number, file.is_strict, to_text(&file.secret));
    if !file.before.0.is_empty() {
        text.push_str(&format!("before {}\n", to_text(&file.before)));
    }
    text
}

fn parse(text: &str) -> Option<SecretFile> {
    let mut file = SecretFile::default();
    for line in text.lines() {
        match line.split_once(' ')? {
            ("version", number) => file.number = number.parse().ok()?,
            ("strict", word) => file.is_strict = word.parse().ok()?,
            ("secret", text) => file.secret = from_text(text)?,
            ("before", text) => file.before = from_text(text)?,
            ("sum", _) => {}
            _ => return None,
        }
    }
    // Whatever was read is what would be written.
    (whole(&file) == text).then_some(file)
}

fn whole(file: &SecretFile) -> String {
    let body = body(file);
    let sum = crc32c(body.as_bytes());
    format!("{body}sum {sum:08x}\n")
}

/// Writes the file atomically and durably.
///
/// # Errors
/// The write failed. The message names the file.
pub(in crate::edge) fn keep(data_dir: &Path, file: &SecretFile, wrapping: &WrappingKeys) -> Result<(), String> {
    let path = data_dir.join(FILE);
    write_whole(&path, &wrapping.wrap(FILE, whole(file).as_bytes())?)
        .map_err(|error| unusable("writing", &path, &error))
}

/// Returns the path of an operator-supplied secret: the configured file, or else the systemd credential `name`.
pub(in crate::edge) fn source(named: Option<&Path>, name: &str, credentials: Option<OsString>) -> Option<PathBuf> {
    let credential = || credentials.map(|folder| PathBuf::from(folder).join(name)).filter(|path| path.exists());
    named.map(Path::to_owned).or_else(credential)
}

/// Reads the operator-supplied secret. Returns an empty one if there is none.
///
/// # Errors
/// The file is unreadable or holds no secret. The message names it.
pub(crate) fn given(named: Option<&Path>) -> Result<KeyFile, String> {
    match source(named, CREDENTIAL, std::env::var_os("CREDENTIALS_DIRECTORY")) {
        Some(path) => read_given(&path),
        None => Ok(KeyFile::default()),
    }
}

fn read_given(path: &Path) -> Result<KeyFile, String> {
    let shown = secret::path(path);
    let wrong = |error: &dyn std::fmt::Display| format!("cluster.secret_file: {shown}: {error}");
    let bytes = fs::File::open(path)
        .and_then(|file| read_within(file, SECRET_FILE_BYTES_MAX))
        .map_err(|error| wrong(&error))?;
    if bytes.starts_with(super::wrapping::PREFIX) {
        return Err(wrong(
            &"it is encrypted: use what \"holdfast operator secret show --wrapping-key FILE DATA_DIR\" prints",
        ));
    }
    let text = encoding::read(&bytes).map_err(|error| wrong(&error))?;
    from_text(text.trim()).ok_or_else(|| {
        format!(
            "cluster.secret_file: {shown}: it does not hold a cluster's secret, or not all of it: write into it what \
             \"holdfast operator secret show DATA_DIR\" prints on a member"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn sample() -> SecretFile {
        SecretFile { number: 65_537, secret: KeyFile(vec![7; 32]), before: KeyFile(vec![8; 32]), is_strict: true }
    }

    #[test]
    fn secret_file_round_trips_with_mode_0600() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(folder.path(), &WrappingKeys::default()), Ok(SecretFile::default()));
        for file in [sample(), SecretFile { before: KeyFile::default(), is_strict: false, ..sample() }] {
            keep(folder.path(), &file, &WrappingKeys::default()).unwrap();
            assert_eq!(read(folder.path(), &WrappingKeys::default()), Ok(file));
        }
        let mode = fs::metadata(folder.path().join(FILE)).unwrap().permissions().mode();
        assert_eq!((mode & 0o777, fs::read_dir(folder.path()).unwrap().count()), (0o600, 1));
    }

    #[test]
    fn damaged_secret_file_is_refused_without_showing_the_secret() {
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        keep(folder.path(), &sample(), &WrappingKeys::default()).unwrap();
        let path = folder.path().join(FILE);
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            for bytes in [&damaged[..], &whole[..at]] {
                fs::write(&path, bytes).unwrap();
                let why = read(folder.path(), &WrappingKeys::default()).unwrap_err();
                assert!(why.contains("is damaged") && !why.contains(PREFIX), "byte {at}: {why}");
            }
        }
    }

    #[test]
    fn a_secret_is_given_by_file_or_by_credential() {
        let folder = tempfile::tempdir().unwrap();
        let (named, credentials) = (folder.path().join("named"), folder.path().join("credentials"));
        fs::create_dir(&credentials).unwrap();
        let found = |file: Option<&Path>| source(file, CREDENTIAL, Some(credentials.clone().into_os_string()));
        assert_eq!((found(None), source(None, CREDENTIAL, None)), (None, None));
        let text = to_text(&sample().secret);
        fs::write(credentials.join(CREDENTIAL), format!("{text}\n")).unwrap();
        assert_eq!(found(None), Some(credentials.join(CREDENTIAL)));
        assert_eq!(read_given(&found(None).unwrap()), Ok(sample().secret));
        assert_eq!(found(Some(&named)), Some(named.clone()));
        assert!(read_given(&named).unwrap_err().contains("named"));
        fs::write(&named, include_bytes!("../../../tests/data_dirs/wrapped-key-1")).unwrap();
        assert!(read_given(&named).unwrap_err().contains("--wrapping-key"));
        for wrong in [&text[1..], &text[..text.len() - 1], "", "hfs1-"] {
            fs::write(&named, wrong).unwrap();
            let why = read_given(&named).unwrap_err();
            assert!(why.contains("not all of it") && (wrong.len() < 9 || !why.contains(wrong)), "{why}");
        }
    }
}
