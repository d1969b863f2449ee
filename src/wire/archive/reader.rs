//! Reads and verifies an archive in one pass, in constant memory.

use std::io::{self, BufReader, Read};

use flate2::bufread::GzDecoder;
use ring::digest::{Context, SHA256};

use super::nomad_rows::{self, Unwrapper};
use super::tar::{BLOCK, checksum, octal, padding};
use super::{ArchiveError, FIRST_FORMAT, FORMAT, MAX_SMALL_BYTES, MAX_STATE_BYTES, META, Meta, STATE, SUMS, VERSION};

/// Number of bytes decompressed at a time.
const STEP_BYTES: u64 = 256 * 1024;
/// Size of a gzip header without extra fields, in bytes.
const GZIP_HEAD_BYTES: usize = 10;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Maximum zero padding after the end of a tar, in bytes. Some writers pad to a record of 10 KiB.
const MAX_END_BYTES: u64 = 64 * 1024;

/// Reads an archive and passes its state to `sink` in pieces. Returns the metadata and the archive's size in bytes.
///
/// # Errors
/// The archive is not intact. The checksums come last, so `sink` may have received damaged bytes.
pub(crate) fn scan(mut source: impl Read, mut sink: impl FnMut(&[u8])) -> Result<(Meta, u64), ArchiveError> {
    scan_within(&mut source as &mut dyn Read, MAX_STATE_BYTES, &mut sink)
}

/// Returns the metadata from the first bytes of an archive of any version, unverified. `None` if they are damaged.
pub(crate) fn peek_meta(mut head: &[u8]) -> Option<Meta> {
    let mut tar = Tar { gzip: GzDecoder::new(BufReader::new(&mut head)) };
    let (_, size) = tar.next_header().ok()?.filter(|(name, size)| name == META && *size <= MAX_SMALL_BYTES)?;
    serde_json::from_slice(&tar.small_file(size).ok()?.0).ok()
}

pub(super) fn scan_within(
    source: impl Read,
    max_state_bytes: u64,
    sink: &mut dyn FnMut(&[u8]),
) -> Result<(Meta, u64), ArchiveError> {
    // The limit counts the bytes.
    let (mut source, mut head) = (source.take(u64::MAX), Vec::new());
    source.by_ref().take(GZIP_HEAD_BYTES as u64).read_to_end(&mut head).map_err(|error| read_error(&error))?;
    match head.as_slice() {
        [] => return Err(ArchiveError::Decompress("EOF")),
        short if short.len() < GZIP_HEAD_BYTES => return Err(ArchiveError::Decompress("unexpected EOF")),
        other if !other.starts_with(&GZIP_MAGIC) => return Err(ArchiveError::Decompress("gzip: invalid header")),
        _ => {}
    }
    let mut whole = head.as_slice().chain(&mut source);
    let mut tar = Tar { gzip: GzDecoder::new(BufReader::new(&mut whole)) };
    let mut files = Files::default();
    while let Some((name, size)) = tar.next_header()? {
        let (is_repeated, max) = match name.as_str() {
            META => (files.meta.is_some(), MAX_SMALL_BYTES),
            STATE => (files.state.is_some(), max_state_bytes),
            SUMS => (files.sums.is_some(), MAX_SMALL_BYTES),
            _ => return Err(ArchiveError::Read(format!("unexpected file {name:?} in snapshot"))),
        };
        if is_repeated {
            return Err(ArchiveError::Read(format!("file {name:?} comes twice in snapshot")));
        }
        if size > max {
            return Err(if name == STATE {
                ArchiveError::TooLarge(max)
            } else {
                ArchiveError::Read(format!("file {name:?} is larger than {max} bytes"))
            });
        }
        match name.as_str() {
            META => files.meta = Some(tar.small_file(size)?),
            SUMS => files.sums = Some(tar.small_file(size)?),
            _ => files.state = Some(tar.state_file(size, sink)?),
        }
    }
    tar.end()?;
    Ok((files.check()?, u64::MAX - source.limit()))
}

/// The facts about a `state.bin` that has been read.
struct StateFile {
    bytes: u64,
    /// The parser of its rows, unless it is in the first format.
    rows: Option<Unwrapper>,
}

/// The three files of an archive, each with the checksum computed while reading it.
#[derive(Default)]
struct Files {
    meta: Option<(Vec<u8>, String)>,
    state: Option<(StateFile, String)>,
    sums: Option<(Vec<u8>, String)>,
}

impl Files {
    fn check(self) -> Result<Meta, ArchiveError> {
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
        if ![FORMAT, FIRST_FORMAT].contains(&&*meta.format) || VERSION != meta.version {
            let what = match meta.format.as_str() {
                "" => format!(
                    "its version is {}, known is {FORMAT} only. If it is Consul's, restore it in Consul, and copy the data \
                     with \"holdfast consul import\"",
                    meta.version
                ),
                other => {
                    format!("its format is {other:?} version {}, known is {FORMAT} version {VERSION}", meta.version)
                }
            };
            return Err(ArchiveError::Foreign(what));
        }
        if meta.size != state.bytes {
            return Err(ArchiveError::Integrity(format!("state is of {} bytes, not {}", state.bytes, meta.size)));
        }
        let is_whole = match state.rows {
            Some(rows) => meta.format == FORMAT && rows.is_whole(),
            None => meta.format == FIRST_FORMAT,
        };
        if is_whole { Ok(meta) } else { Err(ArchiveError::Read("state is cut short".to_owned())) }
    }
}

/// A reader for a gzipped tar. It allocates for the bytes actually read, never for a declared length.
struct Tar<'a> {
    gzip: GzDecoder<BufReader<&'a mut dyn Read>>,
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

    /// Returns the bytes of a file, and their sum.
    fn small_file(&mut self, size: u64) -> Result<(Vec<u8>, String), ArchiveError> {
        let mut bytes = Vec::new();
        let sum = self.content(size, |piece| bytes.extend_from_slice(piece))?;
        Ok((bytes, sum))
    }

    /// Passes the state in `state.bin` to `sink`. The first byte tells the format, because `meta.json` may come later.
    fn state_file(&mut self, size: u64, sink: &mut dyn FnMut(&[u8])) -> Result<(StateFile, String), ArchiveError> {
        let (mut rows, mut is_first) = (None, true);
        let sum = self.content(size, |mut piece| {
            if std::mem::take(&mut is_first)
                && let Some(rest) = piece.strip_prefix(&*nomad_rows::header())
            {
                (rows, piece) = (Some(Unwrapper::default()), rest);
            }
            match &mut rows {
                Some(rows) => rows.take(piece, sink),
                None => sink(piece),
            }
        })?;
        Ok((StateFile { bytes: size, rows }, sum))
    }

    /// Passes the bytes of a file to `sink`, and returns their sum.
    fn content(&mut self, size: u64, mut sink: impl FnMut(&[u8])) -> Result<String, ArchiveError> {
        let (mut bytes, mut sum) = (Vec::new(), Context::new(&SHA256));
        let mut left = size;
        while left > 0 {
            let step = left.min(STEP_BYTES);
            bytes.clear();
            self.take(step, &mut bytes)?;
            sum.update(&bytes);
            sink(&bytes);
            left -= step;
        }
        let mut rest = Vec::new();
        self.take(padding(size).len() as u64, &mut rest)?;
        if rest.iter().any(|byte| *byte != 0) {
            return Err(ArchiveError::Read("archive/tar: bytes between files".to_owned()));
        }
        Ok(hex::encode(sum.finish()))
    }

    /// Checks that only zeros follow, and that the gzip checksum is correct.
    fn end(mut self) -> Result<(), ArchiveError> {
        let mut rest = Vec::new();
        self.gzip.by_ref().take(MAX_END_BYTES + 1).read_to_end(&mut rest).map_err(|error| read_error(&error))?;
        let left_over = rest.len() as u64 > MAX_END_BYTES || rest.iter().any(|byte| *byte != 0);
        if left_over || self.gzip.into_inner().bytes().next().is_some() {
            return Err(ArchiveError::Read("bytes after the end of the snapshot".to_owned()));
        }
        Ok(())
    }
}

fn read_error(error: &io::Error) -> ArchiveError {
    ArchiveError::Read(match error.kind() {
        io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
        _ if error.raw_os_error().is_some() => error.to_string(),
        _ => format!("gzip: {error}"),
    })
}
