//! Incremental snapshot reader, which buffers at most one chunk and one row.
//!
//! The counterpart of [`snapshot`](crate::state::snapshot). Never uses a length whose checksum is wrong.

use std::collections::VecDeque;

use crate::base::crc32c::crc32c;
use crate::base::id::Index;
use crate::state::section::{Section, fields};
use crate::state::snapshot::references::References;
use crate::state::snapshot::row_checker::RowChecker;
use crate::state::snapshot::sections::{MAX_SECTIONS, SECTIONS};
use crate::state::snapshot::summary::Summary;
use crate::state::snapshot::{
    CHUNK_BYTES, FIRST_FIELDS, HEAD_BYTES, KIND_DATA, KIND_END, MAGIC, SNAPSHOT_VERSION, SUM_BYTES, SectionHeader,
};
use crate::state::{State, keyring, node};
use crate::wire::msgpack::{DecodeError, Decoder, Result as Decoded, Scan, Scanner};

/// An error reading a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotError {
    /// A chunk is damaged.
    Damaged {
        /// Number of the chunk, counted from 0.
        chunk: usize,
        /// Byte offset from the start of the snapshot.
        offset: u64,
        /// Description of the damage.
        what: String,
    },
    /// A version that this build does not know.
    Version(u64),
    /// The snapshot has a section with this tag, which this build does not know. Reading it would lose data.
    Section(u64),
    /// The snapshot ends before its final chunk.
    Truncated,
}

impl std::fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            SnapshotError::Damaged { chunk, offset, what } => {
                write!(f, "snapshot is damaged in chunk {chunk} at byte {offset}: {what}")
            }
            SnapshotError::Version(version) => {
                write!(f, "snapshot is of version {version}, known is {SNAPSHOT_VERSION}")
            }
            SnapshotError::Section(tag) => {
                write!(f, "snapshot holds section {tag}, which this build does not know: a later build wrote it")
            }
            SnapshotError::Truncated => f.write_str("snapshot ends early"),
        }
    }
}

impl std::error::Error for SnapshotError {}

/// Reads a complete snapshot: the concatenated chunks of [`write()`](super::write).
///
/// # Errors
/// Fails if the bytes are damaged, truncated, followed by others, or from a later build.
pub fn read(bytes: &[u8]) -> Result<State, SnapshotError> {
    let mut reader = StateReader::new();
    reader.take(bytes)?;
    reader.finish()
}

/// Builds a state from a snapshot that arrives in pieces of any size.
#[derive(Default)]
pub(crate) struct StateReader {
    /// Buffered start of an incomplete chunk.
    partial: Vec<u8>,
    /// Number of chunks read, and the offset of the next one.
    number: u32,
    offset: u64,
    /// Payload bytes received so far, and how many of them have been decoded.
    content_bytes: u64,
    decoded_bytes: u64,
    /// Buffered start of an incomplete row, and the scanner that looks for its end.
    row: Vec<u8>,
    scanner: Scanner,
    /// Tables that are not yet complete, in order. `None` until the state header has been read.
    pending: Option<VecDeque<PendingTable>>,
    state: State,
    has_ended: bool,
    /// Set if rows are checked and counted instead of kept.
    checker: Option<RowChecker>,
}

/// A table that is being read, with the number of rows still expected and its index.
struct PendingTable {
    section: &'static Section,
    rows: u64,
    index: Index,
}

impl StateReader {
    /// Creates a reader at the start of a snapshot.
    pub(crate) fn new() -> StateReader {
        StateReader::default()
    }

    /// Creates a reader for [`StateReader::finish_summary`], whose memory does not grow with the snapshot.
    pub(super) fn for_summary(checker: RowChecker) -> StateReader {
        StateReader { checker: Some(checker), ..StateReader::default() }
    }

    /// Like [`StateReader::finish`], for a summary. Also returns the references that are left for another pass.
    pub(super) fn finish_summary(mut self) -> Result<(Summary, Option<References>), SnapshotError> {
        let (checker, bytes) = (self.checker.take().expect("the reader was made for a summary"), self.offset);
        Ok(checker.finish(self.finish()?, bytes))
    }

    /// Consumes the next bytes of the snapshot.
    ///
    /// # Errors
    /// Fails if they are damaged or from a later build. The reader must not be used after an error.
    pub(crate) fn take(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        while !bytes.is_empty() {
            // A complete chunk is read in place, without copying.
            if self.partial.is_empty()
                && let Some(len) = self.read_chunk(bytes)?
            {
                bytes = bytes.get(len..).unwrap_or_default();
                continue;
            }
            let wanted = self.head(&self.partial)?.map_or(HEAD_BYTES, |head| head.chunk_len());
            let (more, rest) = bytes.split_at((wanted - self.partial.len()).min(bytes.len()));
            self.partial.extend_from_slice(more);
            bytes = rest;
            let mut partial = std::mem::take(&mut self.partial);
            if self.read_chunk(&partial)?.is_some() {
                partial.clear();
            }
            self.partial = partial;
        }
        Ok(())
    }

    /// Returns the state after all bytes have been consumed.
    ///
    /// # Errors
    /// Fails if the snapshot is incomplete.
    pub(crate) fn finish(self) -> Result<State, SnapshotError> {
        if !self.has_ended {
            return Err(SnapshotError::Truncated);
        }
        let is_whole = self.row.is_empty() && self.pending.as_ref().is_some_and(VecDeque::is_empty);
        if !is_whole {
            return Err(self.wrong_content(self.content_bytes, "EOF"));
        }
        Ok(self.state)
    }

    fn damaged(&self, what: &str) -> SnapshotError {
        SnapshotError::Damaged { chunk: self.number as usize, offset: self.offset, what: what.to_owned() }
    }

    /// Returns the error for invalid content at `place`, an offset that counts only payload bytes.
    fn wrong_content(&self, place: u64, what: &str) -> SnapshotError {
        // Every data chunk but the last is full.
        let (chunk, within) = (place / CHUNK_BYTES as u64, place % CHUNK_BYTES as u64);
        let offset = chunk * (HEAD_BYTES + CHUNK_BYTES + SUM_BYTES) as u64 + HEAD_BYTES as u64 + within;
        SnapshotError::Damaged { chunk: usize::try_from(chunk).unwrap_or(usize::MAX), offset, what: what.to_owned() }
    }

    /// Parses the header of the next chunk at the start of `bytes`. Returns `None` if it is incomplete. Every later
    /// version keeps this layout.
    fn head(&self, bytes: &[u8]) -> Result<Option<ChunkHeader>, SnapshotError> {
        let Some(head) = bytes.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let [m0, m1, m2, m3, v0, v1, k0, k1, n0, n1, n2, n3, l0, l1, l2, l3, sum @ ..] = *head;
        if [m0, m1, m2, m3] != MAGIC {
            return Err(self.damaged("no chunk begins here"));
        }
        if sum != crc32c(&head[..HEAD_BYTES - SUM_BYTES]).to_be_bytes() {
            return Err(self.damaged("checksum of the head is wrong"));
        }
        let version = u16::from_be_bytes([v0, v1]);
        if version != SNAPSHOT_VERSION {
            return Err(SnapshotError::Version(version.into()));
        }
        if u32::from_be_bytes([n0, n1, n2, n3]) != self.number {
            return Err(self.damaged("chunk is out of order"));
        }
        let len = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
        if len > CHUNK_BYTES {
            return Err(self.damaged("chunk is too long"));
        }
        Ok(Some(ChunkHeader { kind: u16::from_be_bytes([k0, k1]), len }))
    }

    /// Reads the chunk at the start of `bytes` and returns its length, or `None` if it is incomplete.
    fn read_chunk(&mut self, bytes: &[u8]) -> Result<Option<usize>, SnapshotError> {
        if self.has_ended {
            let (chunk, what) = (self.number as usize - 1, "bytes after the last chunk".to_owned());
            return Err(SnapshotError::Damaged { chunk, offset: self.offset, what });
        }
        let Some(head) = self.head(bytes)? else { return Ok(None) };
        let len = head.chunk_len();
        let Some((part, sum)) = bytes.get(HEAD_BYTES..len).and_then(|body| body.split_at_checked(head.len)) else {
            return Ok(None);
        };
        if sum != crc32c(part).to_be_bytes() {
            return Err(self.damaged("checksum of the content is wrong"));
        }
        match head.kind {
            KIND_DATA => {
                self.content_bytes += part.len() as u64;
                self.read_content(part)?;
            }
            KIND_END if decode_end(part) == Ok((u64::from(self.number), self.content_bytes)) => self.has_ended = true,
            KIND_END => return Err(self.damaged("chunks are missing")),
            _ => return Err(self.damaged("unknown kind of chunk")),
        }
        self.number += 1;
        self.offset += len as u64;
        Ok(Some(len))
    }

    /// Appends payload bytes and reads all rows that they complete.
    fn read_content(&mut self, more: &[u8]) -> Result<(), SnapshotError> {
        let mut held = std::mem::take(&mut self.row);
        if held.is_empty() {
            let used = self.read_rows(more)?;
            held.extend_from_slice(more.get(used..).unwrap_or_default());
        } else {
            held.extend_from_slice(more);
            let used = self.read_rows(&held)?;
            held.drain(..used);
        }
        self.row = held;
        Ok(())
    }

    /// Reads the complete rows in `bytes` and returns the number of bytes consumed.
    fn read_rows(&mut self, bytes: &[u8]) -> Result<usize, SnapshotError> {
        let mut used = 0;
        loop {
            let rest = bytes.get(used..).unwrap_or_default();
            let wrong = |reader: &StateReader, error: &DecodeError| reader.wrong_content(error.pos, error.what);
            let scanned = self.scanner.scan(rest, usize::MAX);
            let len = match scanned {
                Ok(Scan::Complete(len)) => len,
                Ok(Scan::Partial) => return Ok(used),
                Err(error) => return Err(self.wrong_content(self.decoded_bytes + error.pos, error.what)),
            };
            self.scanner.start_again();
            let mut row = Decoder::with_base(rest.get(..len).unwrap_or_default(), self.decoded_bytes);
            if self.pending.is_none() {
                self.read_head(&mut row).map_err(|error| error.unwrap_or_else(|error| wrong(self, &error)))?;
            } else {
                self.read_row(&mut row).map_err(|error| wrong(self, &error))?;
            }
            self.end_tables();
            self.decoded_bytes += len as u64;
            used += len;
        }
    }

    fn read_head(&mut self, d: &mut Decoder<'_>) -> Result<(), Result<SnapshotError, DecodeError>> {
        let head = StateHeader::decode(d).map_err(Err)?;
        self.state.index = head.index;
        self.state.time_unix_nanos = head.time_unix_nanos;
        let mut coming = VecDeque::from([
            PendingTable { section: &node::rows::SECTION, rows: head.nodes, index: head.nodes_index },
            PendingTable { section: &keyring::SECTION, rows: head.keys, index: head.keys_index },
        ]);
        for listed in &head.sections {
            let known = SECTIONS.iter().find(|section| section.tag == listed.tag && !section.has_fixed_fields());
            let section = known.ok_or(Ok(SnapshotError::Section(listed.tag)))?;
            coming.push_back(PendingTable { section, rows: listed.rows, index: listed.index });
        }
        self.pending = Some(coming);
        Ok(())
    }

    fn read_row(&mut self, d: &mut Decoder<'_>) -> Decoded<()> {
        let at = d.error("bytes after the last record");
        let coming = self.pending.as_mut().and_then(VecDeque::front_mut).ok_or(at)?;
        match &mut self.checker {
            Some(checker) => checker.add_row(coming.section, &mut self.state, d)?,
            None => (coming.section.restore_row)(&mut self.state, d)?,
        }
        coming.rows -= 1;
        Ok(())
    }

    /// Finishes each table whose last row has been read.
    fn end_tables(&mut self) {
        let Some(coming) = &mut self.pending else { return };
        while let Some(PendingTable { section, index, .. }) = coming.pop_front_if(|coming| coming.rows == 0) {
            (section.restore_index)(&mut self.state, index);
            self.checker.iter_mut().for_each(|checker| checker.end_table(section, index));
        }
    }
}

/// A validated chunk header.
struct ChunkHeader {
    kind: u16,
    len: usize,
}

impl ChunkHeader {
    /// Returns the size of the whole chunk in bytes.
    fn chunk_len(&self) -> usize {
        HEAD_BYTES + self.len + SUM_BYTES
    }
}

fn decode_end(payload: &[u8]) -> Decoded<(u64, u64)> {
    let mut d = Decoder::new(payload);
    fields(&mut d, 2, |d| Ok((d.u64()?, d.u64()?)))
}

/// The first record of a snapshot, with the index and row count of each table that follows.
struct StateHeader {
    index: Index,
    time_unix_nanos: i64,
    nodes_index: Index,
    keys_index: Index,
    nodes: u64,
    keys: u64,
    sections: Vec<SectionHeader>,
}

impl StateHeader {
    fn decode(d: &mut Decoder<'_>) -> Decoded<StateHeader> {
        let len = d.array()?.unwrap_or(0);
        let later = len.checked_sub(FIRST_FIELDS).ok_or_else(|| d.error("a field is missing"))?;
        let mut head = StateHeader {
            index: Index(d.u64()?),
            time_unix_nanos: d.i64()?,
            nodes_index: Index(d.u64()?),
            keys_index: Index(d.u64()?),
            nodes: d.u64()?,
            keys: d.u64()?,
            sections: Vec::new(),
        };
        if later == 0 {
            return Ok(head);
        }
        let at = d.error("too many sections");
        let sections = d.array()?.unwrap_or(0);
        if sections > MAX_SECTIONS {
            return Err(at);
        }
        for _ in 0..sections {
            let at = d.error("a section comes twice");
            let section =
                fields(d, 3, |d| Ok(SectionHeader { tag: d.u64()?, index: Index(d.u64()?), rows: d.u64()? }))?;
            if head.sections.iter().any(|other| other.tag == section.tag) {
                return Err(at);
            }
            head.sections.push(section);
        }
        (1..later).try_for_each(|_| d.skip())?;
        Ok(head)
    }
}
