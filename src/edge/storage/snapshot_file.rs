//! The format of a snapshot file: encodes its header, and decodes a file incrementally.
//!
//! ```text
//! "HFSNAP1\n"   u32 length of meta   meta   CRC-32C of all so far   chunks of the state, each with its own
//! meta: u64 index, u64 term, u32 voters, u64 each, u32 learners, u64 each (all little-endian)
//! ```

use std::path::Path;

use crate::base::crc32c::crc32c;
use crate::base::id::{Index, ReplicaId, Term};
use crate::consensus::SnapshotMeta;
use crate::edge::sys::memory_limit::check_loading;
use crate::state::State;
use crate::state::snapshot::{SnapshotError, StateReader};

/// Magic bytes at the start of each file.
const MAGIC: &[u8; 8] = b"HFSNAP1\n";

/// Bytes of the largest meta that is read.
const MAX_META_BYTES: usize = 64 * 1024;

/// Members of the largest group that is read.
const MAX_MEMBERS: u32 = 1024;

/// An error in the contents of a snapshot file.
pub(in crate::edge) enum SnapshotFileError {
    /// The file is invalid from this offset on.
    At(u64, String),
    /// The encoded state, which begins at this offset, is invalid.
    State(SnapshotError, u64),
}

impl SnapshotFileError {
    pub(super) fn say(self, path: &Path) -> String {
        let path = path.display();
        match self {
            SnapshotFileError::At(byte, what) => format!("{path} is damaged at byte {byte}: {what}"),
            SnapshotFileError::State(SnapshotError::Damaged { chunk, offset, what }, head) => {
                format!("{path} is damaged at byte {}: chunk {chunk}: {what}", offset + head)
            }
            SnapshotFileError::State(SnapshotError::Version(version), _) => {
                format!("{path} is of version {version}, which this build does not know")
            }
            SnapshotFileError::State(error, _) => format!("{path}: {error}"),
        }
    }
}

/// Incremental decoder of a snapshot file.
#[derive(Default)]
pub(in crate::edge) struct FileReader {
    bytes: u64,
    /// The decoded header and its length.
    head: Option<(SnapshotMeta, u64)>,
    state: StateReader,
}

impl FileReader {
    /// Decodes the next bytes. The first call must include the whole header, which is shorter than a read chunk.
    pub(in crate::edge) fn take(&mut self, bytes: &[u8]) -> Result<(), SnapshotFileError> {
        self.bytes += bytes.len() as u64;
        let (head, rest) = match self.head {
            Some((_, head)) => (head, bytes),
            None => {
                let (meta, len) =
                    read_head(bytes).map_err(|(byte, what)| SnapshotFileError::At(byte, what.to_owned()))?;
                self.head = Some((meta, len as u64));
                (len as u64, bytes.get(len..).unwrap_or_default())
            }
        };
        check_loading(rest.len());
        self.state.take(rest).map_err(|error| SnapshotFileError::State(error, head))
    }

    /// Returns the snapshot after the last byte. `name` is the term and index from the file name, which must match.
    pub(in crate::edge) fn finish(self, name: Option<(u64, u64)>) -> Result<(SnapshotMeta, State), SnapshotFileError> {
        let (meta, head) = self.head.ok_or_else(|| SnapshotFileError::At(0, "it is empty".to_owned()))?;
        if name != Some((meta.term.0, meta.index.0)) {
            return Err(SnapshotFileError::At(0, "it holds another snapshot than its name says".to_owned()));
        }
        let state = self.state.finish().map_err(|error| match error {
            SnapshotError::Truncated => SnapshotFileError::At(self.bytes, "it ends early".to_owned()),
            error => SnapshotFileError::State(error, head),
        })?;
        if state.index() != meta.index {
            return Err(SnapshotFileError::At(head, format!("its state is at entry {}", state.index())));
        }
        Ok((meta, state))
    }
}

/// Encodes the file header.
pub(in crate::edge) fn head(meta: &SnapshotMeta) -> Vec<u8> {
    let mut body = Vec::new();
    body.extend_from_slice(&meta.index.0.to_le_bytes());
    body.extend_from_slice(&meta.term.0.to_le_bytes());
    for members in [&meta.voters, &meta.learners] {
        let count = u32::try_from(members.len()).expect("a group of raft has few members");
        body.extend_from_slice(&count.to_le_bytes());
        members.iter().for_each(|id| body.extend_from_slice(&id.0.to_le_bytes()));
    }
    let len = u32::try_from(body.len()).expect("a group of raft has few members");
    let mut bytes = [MAGIC.as_slice(), &len.to_le_bytes(), &body].concat();
    let sum = crc32c(&bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
    bytes
}

/// Decodes the header. Returns the metadata and the offset of the first chunk, or the offset and cause of the damage.
fn read_head(bytes: &[u8]) -> Result<(SnapshotMeta, usize), (u64, &'static str)> {
    let mut rest = bytes;
    if take::<8>(&mut rest) != Some(*MAGIC) {
        return Err((0, "it does not begin as a snapshot does"));
    }
    let len = take(&mut rest).map(u32::from_le_bytes).ok_or((8, "it ends early"))?;
    let len = usize::try_from(len).ok().filter(|len| *len <= MAX_META_BYTES).ok_or((8, "its head is too long"))?;
    let end = MAGIC.len() + 4 + len;
    let (Some(body), Some(sum)) = (bytes.get(12..end), bytes.get(end..end + 4)) else {
        return Err((12, "it ends early"));
    };
    if crc32c(bytes.get(..end).unwrap_or_default()).to_le_bytes() != sum {
        return Err((12, "the checksum of its head is another"));
    }
    let meta = read_meta(body).ok_or((12, "its head makes no sense"))?;
    Ok((meta, end + 4))
}

fn read_meta(mut body: &[u8]) -> Option<SnapshotMeta> {
    let body = &mut body;
    let index = Index(u64::from_le_bytes(take(body)?));
    let term = Term(u64::from_le_bytes(take(body)?));
    let mut members = || -> Option<Vec<ReplicaId>> {
        let count = u32::from_le_bytes(take(body)?);
        if count > MAX_MEMBERS {
            return None;
        }
        (0..count).map(|_| take(body).map(|id| ReplicaId(u64::from_le_bytes(id)))).collect()
    };
    let (voters, learners) = (members()?, members()?);
    body.is_empty().then_some(SnapshotMeta { index, term, voters, learners })
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}
