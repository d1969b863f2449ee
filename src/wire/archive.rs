//! The snapshot archive that operators save and restore: a gzipped tar of exactly `meta.json`, `state.bin` and
//! `SHA256SUMS`.
//!
//! The envelope (`helper/snapshot`) and the row format of the state (`nomad_rows`) are Nomad's, so that `nomad operator
//! snapshot` can read it. A restore uses only holdfast's own rows and refuses a foreign state. This module does not
//! interpret the state. The same state gives the same bytes: the envelope contains no timestamp and no host name.
//!
//! Source: Nomad `helper/snapshot`; POSIX.1-1988 (ustar); RFC 1952 (gzip).

mod nomad_rows;
mod tar;

use std::fmt;
use std::io::{Read, Write};
use std::sync::Arc;

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use ring::digest::{Context, SHA256, digest};
use serde::{Deserialize, Serialize};

use self::tar::{BLOCK, checksum, header, header_at, octal, padding};

/// The `Format` value in `meta.json`.
pub const FORMAT: &str = "holdfast-2";

/// The previous format, in which `state.bin` holds only the state, without rows.
const FIRST_FORMAT: &str = "holdfast-1";

/// The `Version` value in `meta.json`. Nomad's tools require a number, and no Raft snapshot uses this one.
pub const VERSION: u64 = 4801;

/// Maximum size of an archive, in bytes: [`MAX_STATE_BYTES`] and a margin for the envelope, since encrypted items do not
/// compress.
pub const MAX_ARCHIVE_BYTES: usize = 65_usize.saturating_mul(64 * 1024 * 1024);

/// Maximum size of the state when writing or reading an archive, in bytes.
pub const MAX_STATE_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// State size in bytes above which the rows for Nomad's tools are omitted, because they double the archive's size.
const MAX_SHOWN_BYTES: usize = 256 * 1024 * 1024;

/// Maximum size of `meta.json` and of `SHA256SUMS`, in bytes.
const MAX_SMALL_BYTES: u64 = 1024 * 1024;
/// Maximum length of a file name in a tar header, in bytes.
const NAME_BYTES_MAX: usize = 100;
/// Maximum zero padding after the end of a tar, in bytes. Some writers pad to a record of 10 KiB.
const MAX_END_BYTES: u64 = 64 * 1024;
/// Approximate size of each piece of a written archive, in bytes.
const PIECE_BYTES: usize = 256 * 1024;
/// Number of bytes decompressed at a time.
const STEP_BYTES: u64 = 256 * 1024;
/// Size of a gzip header without extra fields, in bytes.
const GZIP_HEAD_BYTES: usize = 10;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";

/// The contents of `meta.json`. Field names follow Raft's snapshot metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Meta {
    /// [`VERSION`].
    pub version: u64,
    /// [`FORMAT`].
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
pub struct Archive {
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

// Writing.

/// Writes an archive of a state, and fills in `Version`, `Format` and `Size` of `meta`.
///
/// `state` must yield the same chunks on every call. It is called more than once, so that the whole state need not be
/// held in memory.
///
/// # Errors
/// The state exceeds [`MAX_STATE_BYTES`].
pub fn write<C: Iterator<Item = Vec<u8>>>(meta: Meta, state: impl Fn() -> C) -> Result<Archive, ArchiveError> {
    write_with(meta, state, std::iter::empty)
}

/// Like [`write()`], but appends `rows` for Nomad's tools unless the state exceeds 256 MiB.
///
/// # Errors
/// The state exceeds [`MAX_STATE_BYTES`].
pub fn write_with<C: Iterator<Item = Vec<u8>>, R: Iterator<Item = Vec<u8>>>(
    meta: Meta,
    state: impl Fn() -> C,
    rows: impl Fn() -> R,
) -> Result<Archive, ArchiveError> {
    let own = || std::iter::once(nomad_rows::header()).chain(state().map(|chunk| nomad_rows::wrap_chunk(&chunk)));
    let is_shown = own().map(|piece| piece.len()).sum::<usize>() <= MAX_SHOWN_BYTES;
    let content = || own().chain(is_shown.then(&rows).into_iter().flatten());
    let (mut size, mut state_sum) = (0u64, Context::new(&SHA256));
    for piece in content() {
        size = size.saturating_add(piece.len() as u64);
        state_sum.update(&piece);
    }
    if size > MAX_STATE_BYTES {
        return Err(ArchiveError::TooLarge(MAX_STATE_BYTES));
    }
    let meta = Meta { version: VERSION, format: FORMAT.to_owned(), size, ..meta };
    let meta = serde_json::to_vec(&meta).map_err(|error| ArchiveError::Metadata(error.to_string()))?;
    let meta_sum = digest(&SHA256, &meta);
    let sums = format!("{}  {META}\n{}  {STATE}\n", hex::encode(meta_sum), hex::encode(state_sum.finish()));

    let mut out = GzEncoder::new(PieceWriter::default(), Compression::fast());
    let mut put = |bytes: &[u8]| out.write_all(bytes).expect("memory takes every byte");
    put_file(&mut put, META, &meta, 0);
    put(&header(STATE, size));
    for piece in content() {
        put(&piece);
    }
    put(padding(size));
    put_file(&mut put, SUMS, sums.as_bytes(), 0);
    put(&[0; 2 * BLOCK]);
    let archive = out.finish().expect("memory takes every byte").end();
    // An archive that no server would accept must not pass for a backup.
    if archive.pieces.iter().map(|piece| piece.len()).sum::<usize>() > MAX_ARCHIVE_BYTES {
        return Err(ArchiveError::TooLarge(MAX_STATE_BYTES));
    }
    Ok(archive)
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

/// A writer that collects its output in pieces and hashes it.
struct PieceWriter {
    pieces: Vec<Arc<[u8]>>,
    open: Vec<u8>,
    sum: Context,
}

impl Default for PieceWriter {
    fn default() -> PieceWriter {
        PieceWriter { pieces: Vec::new(), open: Vec::new(), sum: Context::new(&SHA256) }
    }
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.sum.update(bytes);
        self.open.extend_from_slice(bytes);
        if self.open.len() >= PIECE_BYTES {
            self.pieces.push(std::mem::take(&mut self.open).into());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl PieceWriter {
    fn end(mut self) -> Archive {
        if !self.open.is_empty() {
            self.pieces.push(self.open.into());
        }
        Archive { pieces: self.pieces, sha256: bytes_of(self.sum) }
    }
}

fn bytes_of(sum: Context) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(sum.finish().as_ref());
    bytes
}

// Reading.

/// Reads an archive, verifies every checksum, and returns the metadata and the state.
///
/// # Errors
/// The bytes are not an intact archive as [`write()`] produces it.
pub fn read(bytes: &[u8]) -> Result<(Meta, Vec<u8>), ArchiveError> {
    read_within(bytes, MAX_STATE_BYTES)
}

fn read_within(bytes: &[u8], max_state_bytes: u64) -> Result<(Meta, Vec<u8>), ArchiveError> {
    match bytes {
        [] => return Err(ArchiveError::Decompress("EOF")),
        short if short.len() < GZIP_HEAD_BYTES => return Err(ArchiveError::Decompress("unexpected EOF")),
        other if !other.starts_with(&GZIP_MAGIC) => return Err(ArchiveError::Decompress("gzip: invalid header")),
        _ => {}
    }
    let mut tar = Tar { gzip: GzDecoder::new(bytes) };
    let mut files = Files::default();
    while let Some((name, size)) = tar.next_header()? {
        let (place, max) = match name.as_str() {
            META => (&mut files.meta, MAX_SMALL_BYTES),
            STATE => (&mut files.state, max_state_bytes),
            SUMS => (&mut files.sums, MAX_SMALL_BYTES),
            _ => return Err(ArchiveError::Read(format!("unexpected file {name:?} in snapshot"))),
        };
        if place.is_some() {
            return Err(ArchiveError::Read(format!("file {name:?} comes twice in snapshot")));
        }
        if size > max {
            return Err(if name == STATE {
                ArchiveError::TooLarge(max)
            } else {
                ArchiveError::Read(format!("file {name:?} is larger than {max} bytes"))
            });
        }
        *place = Some(tar.content(size)?);
    }
    tar.end()?;
    files.check()
}

/// The three files of an archive, each with the checksum computed while reading it.
#[derive(Default)]
struct Files {
    meta: Option<(Vec<u8>, String)>,
    state: Option<(Vec<u8>, String)>,
    sums: Option<(Vec<u8>, String)>,
}

impl Files {
    fn check(self) -> Result<(Meta, Vec<u8>), ArchiveError> {
        let missing = |name: &str| ArchiveError::Integrity(format!("file missing for {name:?}"));
        let (meta, meta_sum) = self.meta.ok_or_else(|| missing(META))?;
        let (state, state_sum) = self.state.ok_or_else(|| missing(STATE))?;
        let (sums, _) = self.sums.ok_or_else(|| missing(SUMS))?;
        let sums = String::from_utf8(sums).map_err(|_| ArchiveError::Integrity("sums are no text".to_owned()))?;
        let mut listed: Vec<(&str, &str)> = Vec::new();
        for line in sums.lines() {
            let (sum, name) = line
                .split_once("  ")
                .ok_or_else(|| ArchiveError::Integrity(format!("a line of the sums is malformed: {line:?}")))?;
            if name != META && name != STATE || listed.iter().any(|(known, _)| *known == name) {
                return Err(ArchiveError::Integrity(format!("a sum too many for {name:?}")));
            }
            listed.push((name, sum));
        }
        for (name, is) in [(META, &meta_sum), (STATE, &state_sum)] {
            match listed.iter().find(|(known, _)| *known == name) {
                None => return Err(ArchiveError::Integrity(format!("list missing hash for {name:?}"))),
                Some((_, sum)) if !sum.eq_ignore_ascii_case(is) => {
                    return Err(ArchiveError::Integrity(format!("hash check failed for {name:?}")));
                }
                Some(_) => {}
            }
        }
        let meta: Meta = serde_json::from_slice(&meta).map_err(|error| ArchiveError::Metadata(error.to_string()))?;
        if ![FORMAT, FIRST_FORMAT].contains(&&*meta.format) || meta.version != VERSION {
            let what = match meta.format.as_str() {
                "" => format!("its version is {}, known is {FORMAT} only", meta.version),
                other => {
                    format!("its format is {other:?} version {}, known is {FORMAT} version {VERSION}", meta.version)
                }
            };
            return Err(ArchiveError::Foreign(what));
        }
        if meta.size != state.len() as u64 {
            return Err(ArchiveError::Integrity(format!("state is of {} bytes, not {}", state.len(), meta.size)));
        }
        if meta.format == FIRST_FORMAT {
            return Ok((meta, state));
        }
        let own =
            nomad_rows::extract_state(&state).ok_or_else(|| ArchiveError::Read("state is cut short".to_owned()))?;
        Ok((meta, own))
    }
}

/// A reader for a gzipped tar. It allocates for the bytes actually read, never for a declared length.
struct Tar<'a> {
    gzip: GzDecoder<&'a [u8]>,
}

impl Tar<'_> {
    /// Appends `count` bytes to `into`.
    fn take(&mut self, count: u64, into: &mut Vec<u8>) -> Result<(), ArchiveError> {
        let got = self.gzip.by_ref().take(count).read_to_end(into).map_err(|error| read_error(&error))?;
        if (got as u64) < count { Err(ArchiveError::Read("unexpected EOF".to_owned())) } else { Ok(()) }
    }

    fn block(&mut self) -> Result<[u8; BLOCK], ArchiveError> {
        let mut bytes = Vec::with_capacity(BLOCK);
        self.take(BLOCK as u64, &mut bytes)?;
        bytes.try_into().map_err(|_| ArchiveError::Read("unexpected EOF".to_owned()))
    }

    /// Name and size of the next file; `None` at the end.
    fn next_header(&mut self) -> Result<Option<(String, u64)>, ArchiveError> {
        let malformed = |what: &str| ArchiveError::Read(format!("archive/tar: {what}"));
        let block = self.block()?;
        if block == [0; BLOCK] {
            return if self.block()? == [0; BLOCK] { Ok(None) } else { Err(malformed("one block of zeros")) };
        }
        if octal(&block[148..156]) != Some(checksum(&block)) || !block[257..].starts_with(b"ustar") {
            return Err(malformed("invalid tar header"));
        }
        let name = block[..100].split(|byte| *byte == 0).next().unwrap_or_default();
        let name = std::str::from_utf8(name).map_err(|_| malformed("a name must be a text"))?;
        if !matches!(block[156], b'0' | 0) {
            return Err(ArchiveError::Read(format!("file {name:?} in snapshot is no plain file")));
        }
        let size = octal(&block[124..136]).ok_or_else(|| malformed("invalid tar header"))?;
        Ok(Some((name.to_owned(), size)))
    }

    /// The bytes of a file, and their sum.
    fn content(&mut self, size: u64) -> Result<(Vec<u8>, String), ArchiveError> {
        let mut bytes = Vec::new();
        let mut left = size;
        while left > 0 {
            let step = left.min(STEP_BYTES);
            self.take(step, &mut bytes)?;
            left -= step;
        }
        let mut rest = Vec::new();
        self.take(padding(size).len() as u64, &mut rest)?;
        if rest.iter().any(|byte| *byte != 0) {
            return Err(ArchiveError::Read("archive/tar: bytes between files".to_owned()));
        }
        let sum = hex::encode(digest(&SHA256, &bytes));
        Ok((bytes, sum))
    }

    /// Checks that only zeros follow, and that the gzip checksum is correct.
    fn end(mut self) -> Result<(), ArchiveError> {
        let mut rest = Vec::new();
        self.gzip.by_ref().take(MAX_END_BYTES + 1).read_to_end(&mut rest).map_err(|error| read_error(&error))?;
        let left_over = rest.len() as u64 > MAX_END_BYTES || rest.iter().any(|byte| *byte != 0);
        if left_over || !self.gzip.into_inner().is_empty() {
            return Err(ArchiveError::Read("bytes after the end of the snapshot".to_owned()));
        }
        Ok(())
    }
}

fn read_error(error: &std::io::Error) -> ArchiveError {
    ArchiveError::Read(match error.kind() {
        std::io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
        _ => format!("gzip: {error}"),
    })
}

#[cfg(test)]
mod tests;
