//! Serializes the state as checksummed chunks. [`read()`] does the reverse.
//!
//! A chunk consists of magic, version, kind, number, payload length, the CRC-32C of those, the payload, and its
//! CRC-32C. Numbers are big-endian. The concatenated payloads of the data chunks are msgpack values: the state's
//! header, the nodes in ID order, the signing keys, and the sections that the header lists. A final chunk gives the
//! number of chunks and payload bytes before it.

pub(crate) mod digests;
pub(crate) mod nomad_rows;
pub(crate) mod read;
mod references;
mod row_checker;
mod sections;
pub(crate) mod summary;
#[cfg(test)]
mod tests;

use crate::base::crc32c::crc32c;
use crate::base::id::Index;
use crate::state::State;
use crate::state::section::Section;
use crate::state::snapshot::sections::SECTIONS;
use crate::wire::msgpack::{Encoder, owned};

pub use self::read::read;
pub(crate) use self::read::{SnapshotError, StateReader};

/// Maximum payload of a chunk in bytes. All chunks but the last two are full.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;

/// Version of the format.
pub(crate) const SNAPSHOT_VERSION: u16 = 1;

pub(super) const MAGIC: [u8; 4] = *b"HFSN";
/// Size of a chunk header: 4 bytes magic, 2 version, 2 kind, 4 number, 4 length, 4 checksum.
pub(super) const HEAD_BYTES: usize = 20;
/// Bytes of a checksum.
pub(super) const SUM_BYTES: usize = 4;
pub(super) const KIND_DATA: u16 = 1;
pub(super) const KIND_END: u16 = 2;
/// Number of fields in a state header from before there were sections. Such headers are still accepted.
pub(super) const FIRST_FIELDS: usize = 6;

/// Writes the state as chunks. The same state gives the same bytes.
pub fn write(state: &State) -> impl Iterator<Item = Vec<u8>> + '_ {
    let sections = SECTIONS.iter().flat_map(|section| (section.rows)(state));
    let records = std::iter::once(owned(|e| encode_head(state, e))).chain(sections);
    Chunks { records, pending: Vec::new(), number: 0, payload_bytes: 0, ended: false }
}

/// Cuts records into chunks.
struct Chunks<I> {
    records: I,
    pending: Vec<u8>,
    number: u32,
    payload_bytes: u64,
    ended: bool,
}

impl<I: Iterator<Item = Vec<u8>>> Iterator for Chunks<I> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        while self.pending.len() < CHUNK_BYTES {
            let Some(record) = self.records.next() else { break };
            self.pending.extend(record);
        }
        if self.ended {
            return None;
        }
        if self.pending.is_empty() {
            self.ended = true;
            let end = owned(|e| {
                e.array(2);
                e.u64(u64::from(self.number));
                e.u64(self.payload_bytes);
            });
            return Some(chunk(KIND_END, self.number, &end));
        }
        let rest = self.pending.split_off(self.pending.len().min(CHUNK_BYTES));
        let payload = std::mem::replace(&mut self.pending, rest);
        let made = chunk(KIND_DATA, self.number, &payload);
        self.number += 1;
        self.payload_bytes += payload.len() as u64;
        Some(made)
    }
}

fn chunk(kind: u16, number: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).expect("a payload is no longer than CHUNK_BYTES");
    let mut bytes = Vec::with_capacity(HEAD_BYTES + payload.len() + SUM_BYTES);
    bytes.extend(MAGIC);
    bytes.extend(SNAPSHOT_VERSION.to_be_bytes());
    bytes.extend(kind.to_be_bytes());
    bytes.extend(number.to_be_bytes());
    bytes.extend(len.to_be_bytes());
    bytes.extend(crc32c(&bytes).to_be_bytes());
    bytes.extend(payload);
    bytes.extend(crc32c(payload).to_be_bytes());
    bytes
}

fn encode_head(state: &State, e: &mut Encoder) {
    e.array(FIRST_FIELDS + 1);
    e.u64(state.index().0);
    e.i64(state.time_unix_nanos());
    e.u64(state.nodes_index().0);
    e.u64(state.signing_keys_index().0);
    e.u64(state.node_count() as u64);
    e.u64(state.signing_keys().len() as u64);
    let sections =
        SECTIONS.iter().filter(|section| !section.has_fixed_fields()).map(|section| SectionHeader::of(section, state));
    let sections: Vec<_> = sections.filter(|section| section.index != Index(0) || section.rows != 0).collect();
    e.array(sections.len());
    for section in sections {
        e.array(3);
        e.u64(section.tag);
        e.u64(section.index.0);
        e.u64(section.rows);
    }
}

/// A section's entry in the state header.
pub(super) struct SectionHeader {
    pub(super) tag: u64,
    pub(super) index: Index,
    pub(super) rows: u64,
}

impl SectionHeader {
    fn of(section: &Section, state: &State) -> SectionHeader {
        let rows = (section.rows)(state);
        // Most tables know how many rows they have, without going through them.
        let rows = match rows.size_hint() {
            (least, Some(most)) if least == most => least,
            _ => rows.count(),
        };
        SectionHeader { tag: section.tag, index: (section.index)(state), rows: rows as u64 }
    }
}
