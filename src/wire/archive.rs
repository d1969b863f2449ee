//! The snapshot archive that operators save and restore: a gzipped tar of exactly `meta.json`, `state.bin` and
//! `SHA256SUMS`.
//!
//! The envelope (`helper/snapshot`) and the row format of the state (`nomad_rows`) are Nomad's, so that `nomad operator
//! snapshot` can read it. A restore uses only holdfast's own rows and refuses a foreign state. This module does not
//! interpret the state. The same state gives the same bytes: the envelope contains no timestamp and no host name.
//!
//! Source: Nomad `helper/snapshot`; POSIX.1-1988 (ustar); RFC 1952 (gzip).

mod nomad_rows;
mod reader;
mod tar;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;
use std::sync::Arc;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};

pub(crate) use self::reader::{peek_meta, scan};
pub(crate) use self::tar::small_files;
use self::tar::{BLOCK, header_at, padding};
pub(crate) use self::writer::{Envelope, Tally};

/// The `Format` value in `meta.json`.
pub(crate) const FORMAT: &str = "holdfast-2";

/// The previous format, in which `state.bin` holds only the state, without rows.
const FIRST_FORMAT: &str = "holdfast-1";

/// The `Version` value in `meta.json`. Nomad's tools require a number, and no Raft snapshot uses this one.
pub(crate) const VERSION: u64 = 4801;

/// Maximum size of an archive, in bytes: [`MAX_STATE_BYTES`] and a margin for the envelope, since encrypted items do not
/// compress.
pub(crate) const MAX_ARCHIVE_BYTES: usize = 65_usize.saturating_mul(64 * 1024 * 1024);

/// Maximum size of the state when writing or reading an archive, in bytes.
pub(crate) const MAX_STATE_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// State size in bytes above which the rows for Nomad's tools are omitted, because they double the archive's size.
const MAX_SHOWN_BYTES: usize = 256 * 1024 * 1024;

/// Maximum size of `meta.json` and of `SHA256SUMS`, in bytes.
const MAX_SMALL_BYTES: u64 = 1024 * 1024;
/// Maximum length of a file name in a tar header, in bytes.
const NAME_BYTES_MAX: usize = 100;
/// Approximate size of each piece of a written archive, in bytes.
const PIECE_BYTES: usize = 128 * 1024;

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";

/// The contents of `meta.json`. Field names follow Raft's snapshot metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Meta {
    /// `VERSION`.
    pub version: u64,
    /// `FORMAT`.
    pub format: String,
    /// Names the snapshot.
    #[serde(rename = "ID")]
    pub id: String,
    /// API index of the last entry in the snapshot.
    pub index: u64,
    /// Term in which the snapshot was saved.
    pub term: u64,
    /// Always null.
    pub peers: Option<String>,
    /// The servers.
    pub configuration: Configuration,
    /// Always 0.
    pub configuration_index: u64,
    /// Bytes of `state.bin`.
    pub size: u64,
    /// Names the cluster. Empty in the snapshots of 0.1.3.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// The keys that the state needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyring: Option<CarriedKeys>,
}

/// The warning about a snapshot that does not carry all the keys that it needs.
pub(crate) const LACKS_KEYS: &str = "this snapshot does not carry all its keys: keep a copy of \
                                     the directory keyring from a server's data directory";

/// The keys of the key ring in a snapshot.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CarriedKeys {
    /// The number of this object's format.
    pub format: u64,
    /// ID of the recovery key that encrypts the keys. Empty if they are not encrypted.
    #[serde(rename = "RecoveryKeyID")]
    pub recovery_key_id: String,
    /// The keys in hexadecimal digits, by ID.
    pub keys: BTreeMap<String, String>,
    /// The same keys for the holder of a management token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by_token: Option<TokenKeys>,
}

/// The keys of the key ring, encrypted with a key that derives from a token.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TokenKeys {
    /// The number of this object's format, which fixes the derivation.
    pub format: u64,
    /// The accessor of the token, whose digest is a random one in the snapshot's state.
    pub accessor_id: String,
    /// The salt of the derivation.
    pub salt: String,
    /// As in [`CarriedKeys`].
    pub keys: BTreeMap<String, String>,
}

impl fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenKeys({})", self.keys.len())
    }
}

impl fmt::Debug for CarriedKeys {
    /// Never shows a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CarriedKeys({})", self.keys.len())
    }
}

/// The servers of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Configuration {
    /// All servers in the configuration.
    pub servers: Vec<Server>,
}

/// One server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Server {
    /// 0 for a voter, 1 for a non-voter.
    pub suffrage: u64,
    /// A UUID.
    #[serde(rename = "ID")]
    pub id: String,
    /// `ip:port`.
    pub address: String,
}

/// A written archive.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Archive {
    /// The archive's bytes, in order.
    pub pieces: Vec<Arc<[u8]>>,
    /// SHA-256 of all pieces.
    pub sha256: [u8; 32],
}

impl fmt::Debug for Archive {
    /// Prints the number of pieces, never their contents.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Archive({} pieces)", self.pieces.len())
    }
}

/// An error from reading or writing an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveError {
    /// The gzip header is missing or invalid.
    Decompress(&'static str),
    /// The archive is truncated or malformed.
    Read(String),
    /// The files do not match their checksums.
    Integrity(String),
    /// `meta.json` cannot be read.
    Metadata(String),
    /// The archive was written by another program or a later version.
    Foreign(String),
    /// The state exceeds this many bytes.
    TooLarge(u64),
}

impl fmt::Display for ArchiveError {
    /// Uses Nomad's wording.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ArchiveError::Decompress(what) => write!(f, "failed to decompress snapshot: {what}"),
            ArchiveError::Read(what) => write!(f, "failed to read snapshot file: {what}"),
            ArchiveError::Integrity(what) => write!(f, "failed checking integrity of snapshot: {what}"),
            ArchiveError::Metadata(what) => write!(f, "failed to decode snapshot metadata: {what}"),
            ArchiveError::Foreign(what) => write!(f, "snapshot is not of holdfast: {what}"),
            ArchiveError::TooLarge(max) => write!(f, "state in snapshot is larger than {max} bytes"),
        }
    }
}

impl std::error::Error for ArchiveError {}

/// Writes an archive of a state, and fills in `Version`, `Format` and `Size` of `meta`.
///
/// `state` must yield the same chunks on every call. It is called more than once, so that the whole state need not be
/// held in memory.
///
/// # Errors
/// The state exceeds [`MAX_STATE_BYTES`].
pub(crate) fn write<C: Iterator<Item = Vec<u8>>>(meta: Meta, state: impl Fn() -> C) -> Result<Archive, ArchiveError> {
    write_with(meta, state, std::iter::empty)
}

/// Like [`write()`], but appends `rows` for Nomad's tools unless the state exceeds 256 MiB.
///
/// # Errors
/// The state exceeds [`MAX_STATE_BYTES`].
pub(crate) fn write_with<C: Iterator<Item = Vec<u8>>, R: Iterator<Item = Vec<u8>>>(
    meta: Meta,
    state: impl Fn() -> C,
    rows: impl Fn() -> R,
) -> Result<Archive, ArchiveError> {
    let mut tally = Tally::default();
    let pieces = Envelope::new(meta, state(), rows())?.pieces(state(), rows());
    let pieces = pieces.inspect(|piece| tally.add(piece)).map(Arc::from).collect();
    Ok(Archive { pieces, sha256: tally.finish()? })
}

/// Writes a gzipped tar of arbitrary files, each with mode 0600 and the modification time `unix_seconds`.
///
/// # Errors
/// A file name is empty or longer than 100 bytes.
pub fn pack(files: &[(String, Vec<u8>)], unix_seconds: u64) -> Result<Vec<u8>, ArchiveError> {
    let mut out = GzEncoder::new(Vec::new(), Compression::fast());
    let mut put = |bytes: &[u8]| out.write_all(bytes).expect("memory takes every byte");
    for (name, content) in files {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(ArchiveError::Metadata(format!("{name:?} is no name for a file in an archive")));
        }
        put_file(&mut put, name, content, unix_seconds);
    }
    put(&[0; 2 * BLOCK]);
    Ok(out.finish().expect("memory takes every byte"))
}

/// Passes a file's tar header, content and padding to `put`.
fn put_file(mut put: impl FnMut(&[u8]), name: &str, content: &[u8], unix_seconds: u64) {
    put(&header_at(name, content.len() as u64, unix_seconds));
    put(content);
    put(padding(content.len() as u64));
}

/// Reads an archive, verifies every checksum, and returns the metadata and the state.
///
/// # Errors
/// The bytes are not an intact archive as `write` produces it.
pub fn read(bytes: &[u8]) -> Result<(Meta, Vec<u8>), ArchiveError> {
    read_within(bytes, MAX_STATE_BYTES)
}

fn read_within(bytes: &[u8], max_state_bytes: u64) -> Result<(Meta, Vec<u8>), ArchiveError> {
    let mut state = Vec::new();
    let (meta, _) = reader::scan_within(bytes, max_state_bytes, &mut |piece| state.extend_from_slice(piece))?;
    Ok((meta, state))
}

#[cfg(test)]
mod tests;
