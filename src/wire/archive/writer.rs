//! Writes an archive in pieces, in constant memory. The size of the state precedes it, so the state is encoded twice.

use std::io::Write;
use std::iter::{from_fn, once};

use flate2::Compression;
use flate2::write::GzEncoder;
use ring::digest::{Context, SHA256, digest};

use super::tar::{BLOCK, header, padding};
use super::{
    ArchiveError, FORMAT, MAX_ARCHIVE_BYTES, MAX_SHOWN_BYTES, MAX_STATE_BYTES, META, Meta, PIECE_BYTES, STATE, SUMS,
    VERSION, nomad_rows, put_file,
};

/// The bytes of the tar before and after the contents of `state.bin`.
#[derive(Clone)]
pub(crate) struct Envelope {
    before: Vec<u8>,
    after: Vec<u8>,
    /// Size of `state.bin` in bytes.
    size: u64,
    /// Whether the rows for Nomad's tools are included.
    is_shown: bool,
}

fn own_rows(state: impl Iterator<Item = Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
    once(nomad_rows::header()).chain(state.map(|chunk| nomad_rows::wrap_chunk(&chunk)))
}

impl Envelope {
    /// Measures the chunks of a state and the `rows` for Nomad's tools.
    ///
    /// # Errors
    /// The state exceeds [`MAX_STATE_BYTES`].
    pub(crate) fn new(
        meta: Meta,
        state: impl Iterator<Item = Vec<u8>>,
        rows: impl Iterator<Item = Vec<u8>>,
    ) -> Result<Envelope, ArchiveError> {
        let mut content = Tally::default();
        own_rows(state).for_each(|row| content.add(&row));
        let is_shown = content.bytes <= MAX_SHOWN_BYTES as u64;
        if is_shown {
            rows.for_each(|row| content.add(&row));
        }
        let size = content.bytes;
        if size > MAX_STATE_BYTES {
            return Err(ArchiveError::TooLarge(MAX_STATE_BYTES));
        }
        let meta = Meta { version: VERSION, format: FORMAT.to_owned(), size, ..meta };
        let meta = serde_json::to_vec(&meta).map_err(|error| ArchiveError::Metadata(error.to_string()))?;
        let (meta_sum, state_sum) = (hex::encode(digest(&SHA256, &meta)), hex::encode(content.sum.finish()));
        let sums = format!("{meta_sum}  {META}\n{state_sum}  {STATE}\n");
        let (mut before, mut after) = (Vec::new(), padding(size).to_vec());
        put_file(|bytes| before.extend_from_slice(bytes), META, &meta, 0);
        before.extend(header(STATE, size));
        put_file(|bytes| after.extend_from_slice(bytes), SUMS, sums.as_bytes(), 0);
        after.extend([0; 2 * BLOCK]);
        Ok(Envelope { before, after, size, is_shown })
    }

    /// Returns an upper bound of the archive's size.
    pub(crate) fn max_archive_bytes(&self) -> u64 {
        self.size + self.size / 8 + (self.before.len() + self.after.len()) as u64
    }

    /// Returns the archive, which is compressed as it is consumed. `state` and `rows` must be those that were measured.
    pub(crate) fn pieces(
        self,
        state: impl Iterator<Item = Vec<u8>>,
        rows: impl Iterator<Item = Vec<u8>>,
    ) -> impl Iterator<Item = Vec<u8>> {
        let rows = self.is_shown.then_some(rows).into_iter().flatten();
        let mut tar = once(self.before).chain(own_rows(state)).chain(rows).chain(once(self.after));
        let mut gzip = Some(GzEncoder::new(Vec::new(), Compression::fast()));
        from_fn(move || {
            let out = gzip.as_mut()?;
            for bytes in tar.by_ref() {
                out.write_all(&bytes).expect("memory takes every byte");
                if out.get_ref().len() >= PIECE_BYTES {
                    return Some(std::mem::take(out.get_mut()));
                }
            }
            Some(gzip.take()?.finish().expect("memory takes every byte"))
        })
    }
}

/// The size and the SHA-256 of a sequence of pieces.
pub(crate) struct Tally {
    pub(crate) bytes: u64,
    sum: Context,
}

impl Default for Tally {
    fn default() -> Tally {
        Tally { bytes: 0, sum: Context::new(&SHA256) }
    }
}

impl Tally {
    pub(crate) fn add(&mut self, piece: &[u8]) {
        self.bytes += piece.len() as u64;
        self.sum.update(piece);
    }

    /// Returns the SHA-256.
    ///
    /// # Errors
    /// No server would accept an archive of this size, so it must not pass for a backup.
    pub(crate) fn finish(self) -> Result<[u8; 32], ArchiveError> {
        if self.bytes > MAX_ARCHIVE_BYTES as u64 {
            return Err(ArchiveError::TooLarge(MAX_STATE_BYTES));
        }
        let mut sum = [0; 32];
        sum.copy_from_slice(self.sum.finish().as_ref());
        Ok(sum)
    }
}
