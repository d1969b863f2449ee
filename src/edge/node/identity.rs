//! Keeps the node's ID and secret in `<state_dir>/node-identity`, bound to the machine on which they were made.
//!
//! The file consists of lines of a name and a value: `format`, `id`, `secret`, a hash for each known identifier of the
//! machine, and `sum`, the CRC-32C of the other lines. Error messages never repeat its contents.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use ring::hmac;
use serde::{Deserialize, Serialize};

use super::state_dir::unwritable;
use crate::base::crc32c::crc32c;
use crate::base::uuid::is_uuid;
use crate::edge::storage::files::{unusable, write_whole};
use crate::edge::storage::owner::OwnerGuard;
use crate::edge::sys::entropy;
use crate::edge::sys::service_file;
use crate::server::io::Token;

/// The file's name in the state directory.
pub(crate) const FILE: &str = "node-identity";
/// The format that this build writes, and the newest that it reads.
const FORMAT: u32 = 1;
/// Maximum number of bytes that are read of the file.
const FILE_BYTES_MAX: u64 = 4096;
/// Identifiers of a machine and their files. Only root may read the product UUID. On EC2 the asset tag is the
/// instance ID. Other DMI fields are the same on all clones, or change when a machine is resized.
const IDENTIFIERS: [(&str, &str); 3] = [
    ("machine-id", "etc/machine-id"),
    ("product-uuid", "sys/class/dmi/id/product_uuid"),
    ("board-asset-tag", "sys/class/dmi/id/board_asset_tag"),
];

/// Hashes of those identifiers of a machine that could be read, by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint(BTreeMap<String, String>);

impl Fingerprint {
    pub(crate) fn of_this_machine() -> Fingerprint {
        Fingerprint::below(Path::new("/"))
    }

    fn below(root: &Path) -> Fingerprint {
        // The machine ID is confidential, and should be stored only as a keyed hash (`machine-id(5)`).
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"holdfast node identity");
        let hashes = IDENTIFIERS.iter().filter_map(|(name, file)| {
            let text = fs::read_to_string(root.join(file)).ok()?;
            let value = Some(text.trim()).filter(|value| !["", "uninitialized"].contains(value))?;
            Some(((*name).to_owned(), hex::encode(hmac::sign(&key, value.as_bytes()))))
        });
        Fingerprint(hashes.collect())
    }

    /// Returns the name of an identifier that both know and that differs.
    pub(crate) fn difference(&self, other: &Fingerprint) -> Option<&str> {
        let differing = self.0.iter().find(|(name, hash)| other.0.get(*name).is_some_and(|other| other != *hash));
        differing.map(|(name, _)| name.as_str())
    }
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::edge) struct Identity {
    pub(in crate::edge) id: String,
    pub(in crate::edge) secret: Token,
    machine: Fingerprint,
}

impl Identity {
    fn to_text(&self) -> String {
        let machine: String = self.machine.0.iter().flat_map(|(name, hash)| [name.as_str(), " ", hash, "\n"]).collect();
        let body = format!("format {FORMAT}\nid {}\nsecret {}\n{machine}", self.id, self.secret.0);
        format!("{body}sum {:08x}\n", crc32c(body.as_bytes()))
    }

    fn parse(text: &str) -> Option<Identity> {
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        let mut fields: BTreeMap<String, String> = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        let (id, secret) = (fields.remove("id")?, Token(fields.remove("secret")?));
        fields.retain(|name, _| name != "format" && name != "sum");
        let identity = Identity { id, secret, machine: Fingerprint(fields) };
        (is_uuid(&identity.id) && identity.to_text() == text).then_some(identity)
    }
}

/// Reads the stored identity, if there is one.
///
/// # Errors
/// The file is unreadable, damaged or of a newer format. The message names it and the remedy.
pub(super) fn read(state_dir: &Path) -> Result<Option<Identity>, String> {
    let path = state_dir.join(FILE);
    let bytes = match service_file::read(&path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| unusable("reading", &path, &error))?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let format = text.lines().next().and_then(|line| line.strip_prefix("format ")?.parse::<u32>().ok());
    let shown = path.display();
    match (Identity::parse(&text), format) {
        (Some(identity), _) => Ok(Some(identity)),
        (None, Some(format)) if format > FORMAT => {
            Err(format!("{shown} has format {format}, and this version reads up to {FORMAT}: install a newer version"))
        }
        _ => Err(format!(
            "{shown} is damaged: put back a copy of it, or delete it to join as a new node and remove the old one with \
             \"holdfast node purge\""
        )),
    }
}

/// Returns the stored identity if it was made on this machine. Otherwise makes a new one and stores it durably.
///
/// # Errors
/// As [`read`], or a new identity cannot be stored.
pub(in crate::edge) fn load_or_create(state_dir: &Path, machine: &Fingerprint) -> Result<Identity, String> {
    let _owner = OwnerGuard::new(state_dir);
    let path = state_dir.join(FILE);
    let store = |identity: &Identity| {
        write_whole(&path, identity.to_text().as_bytes()).map_err(|error| unwritable("writing", &path, &error))
    };
    if let Some(mut stored) = read(state_dir)? {
        let Some(name) = machine.difference(&stored.machine) else {
            let known = stored.machine.0.len();
            stored.machine.0.extend(machine.0.clone());
            if stored.machine.0.len() > known
                && let Err(why) = store(&stored)
            {
                log::warn!("the node's identity is not bound to this machine: {why}");
            }
            return Ok(stored);
        };
        log::warn!(
            "the stored identity was made on a machine with another {name}, so this one joins as a new node: old_id={}",
            stored.id
        );
    }
    let identity =
        Identity { id: entropy::secret_uuid()?, secret: Token(entropy::secret_uuid()?), machine: machine.clone() };
    store(&identity)?;
    Ok(identity)
}

/// Returns the ID and the secret with which this machine's node will register, as [`load_or_create`] decides them.
///
/// # Errors
/// As there.
pub(crate) fn of_this_machine(state_dir: &Path) -> Result<(String, String), String> {
    load_or_create(state_dir, &Fingerprint::of_this_machine()).map(|identity| (identity.id, identity.secret.0))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    /// A file of format 1, made on a machine whose ID is `one`.
    const FORMAT_1: &str = include_str!("../../../tests/released/node/identity-1");

    /// Returns the fingerprint of a machine with these values of [`IDENTIFIERS`].
    fn machine(values: &[&str]) -> Fingerprint {
        let root = tempfile::tempdir().unwrap();
        for ((_, file), value) in IDENTIFIERS.iter().zip(values) {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        }
        Fingerprint::below(root.path())
    }

    #[test]
    fn node_identity_persists_until_the_machine_changes() {
        let folder = tempfile::tempdir().unwrap();
        let load = |values: &[&str]| load_or_create(folder.path(), &machine(values)).map(|made| (made.id, made.secret));
        let first = load(&["uninitialized"]).unwrap();
        assert!(is_uuid(&first.0) && is_uuid(&first.1.0) && first.0 != first.1.0);
        assert_eq!(fs::metadata(folder.path().join(FILE)).unwrap().mode() & 0o777, 0o600);
        for same in [&["one"][..], &["one", "board"], &["one"], &[]] {
            assert_eq!(load(same).unwrap(), first, "{same:?}");
        }
        let second = load(&["one", "other board"]).unwrap();
        let third = load(&["two"]).unwrap();
        assert!(first.0 != second.0 && second.0 != third.0 && second.1 != third.1);
        assert_eq!(load(&["two"]).unwrap(), third);
    }

    #[test]
    fn format_1_is_read() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), FORMAT_1).unwrap();
        let identity = load_or_create(folder.path(), &machine(&["one"])).unwrap();
        assert_eq!(identity.id, "11111111-1111-4111-8111-111111111111");
        assert_eq!(identity.secret.0, "22222222-2222-4222-8222-222222222222");
    }

    #[test]
    fn a_damaged_or_newer_file_is_refused_and_kept() {
        let folder = tempfile::tempdir().unwrap();
        let (path, whole, machine) = (folder.path().join(FILE), FORMAT_1.as_bytes(), machine(&["two"]));
        for at in 0..whole.len() {
            let mut flipped = whole.to_vec();
            flipped[at] ^= 1;
            for bytes in [&flipped[..], &whole[..at]] {
                fs::write(&path, bytes).unwrap();
                let why = load_or_create(folder.path(), &machine).unwrap_err();
                assert!(why.contains("is damaged") && !why.contains("22222222"), "byte {at}: {why}");
                assert_eq!(fs::read(&path).unwrap(), bytes);
            }
        }
        fs::write(&path, "format 2\n").unwrap();
        assert!(load_or_create(folder.path(), &machine).unwrap_err().contains("install a newer version"));
    }

    #[test]
    fn a_full_disk_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        symlink("/dev/full", folder.path().join(FILE).with_extension("new")).unwrap();
        let why = load_or_create(folder.path(), &machine(&["one"])).unwrap_err();
        assert!(why.contains("No space left") && why.ends_with("free some space"), "{why}");
        assert_eq!(read(folder.path()), Ok(None));
    }
}
