//! Reads what is really on disk, regardless of the page cache. All persistent data is read this way at startup.
//!
//! After a failed sync, Linux marks the cached pages clean. The next process reads them, its own sync succeeds, and a
//! power cut then loses data that never reached the disk. A file is therefore synced and evicted from the cache before
//! it is read. Pages that another process holds cannot be evicted, so they are compared with a direct read
//! (`O_DIRECT`). A read with `RWF_NOWAIT` would not detect them, because since Linux 5.10 it fetches pages itself.
//!
//! In-memory file systems and some others do not support direct reads. There the sync is the best available.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate, fcntl_setfl};
use rustix::io::Errno;

use super::files::{sync, unusable};
use crate::edge::sys::os::unallocated_ranges;
use crate::edge::sys::service_file;

/// Number of bytes compared at a time.
const PIECE_BYTES: usize = 1024 * 1024;
/// Alignment of buffer addresses and file offsets for direct reads, in bytes.
const ALIGNED_BYTES: usize = 4096;

/// Opens a file so that reads return its on-disk contents.
///
/// # Errors
/// Any I/O error, or the cache differs from the disk and another process pins it.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let file = synced(path)?;
    match first_difference(&file)? {
        None => Ok(file),
        Some(byte) => Err(io::Error::other(format!(
            "from byte {byte} on memory holds what the disk does not, and another process keeps it there: end that \
             process (fuser -v {}), or restart the machine",
            path.display()
        ))),
    }
}

/// Like [`open`], for a file that is written in place and whose last sync may have failed.
///
/// Some kernels refuse to read blocks whose first write failed until the file system is remounted, and return zeros
/// after that. Such blocks are zeroed here. A block that is allocated on disk is never touched: it may hold
/// acknowledged data.
///
/// # Errors
/// As [`open`].
pub(crate) fn open_log(path: &Path) -> io::Result<File> {
    match open(path) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
            clear_failed_writes(path).map_err(|_| error).and_then(|()| open(path))
        }
        opened => opened,
    }
}

fn clear_failed_writes(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    for lost in unallocated_ranges(&file)? {
        log::warn!("dropping a write that never reached the disk: file={} bytes={lost:?}", path.display());
        fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, lost.start, lost.end - lost.start)?;
    }
    Ok(())
}

/// Opens a file, syncs it and evicts its pages from the cache.
fn synced(path: &Path) -> io::Result<File> {
    let file = service_file::open(path)?;
    if let Err(error) = sync(&file) {
        // The error may concern an earlier process's write, and is reported only once. Data that did not reach the disk
        // is evicted, not synced again: the second sync is for the file's length and block map.
        log::warn!("syncing {}: {error}; what is on the disk counts", path.display());
        drop_pages(&file);
        sync(&file)?;
    }
    drop_pages(&file);
    Ok(file)
}

/// Reads a whole file's on-disk contents.
///
/// # Errors
/// As [`open`].
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Like [`read`], but returns `None` if the file does not exist. The error names the file.
pub(in crate::edge) fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, String> {
    match read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(Some).map_err(|error| unusable("reading", path, &error)),
    }
}

/// Like [`read_if_present`], but fails with `too_large` instead of reading a file of more than `limit` bytes.
pub(super) fn read_small(path: &Path, limit: u64, too_large: impl Fn() -> String) -> Result<Option<Vec<u8>>, String> {
    match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(found) if found.len() > limit => Err(too_large()),
        found => found.and_then(|_| read(path)).map(Some).map_err(|error| unusable("reading", path, &error)),
    }
}

/// Reader of a large file's on-disk contents, which keeps only one chunk in memory at a time.
#[derive(Debug)]
pub(crate) struct DirectReader {
    file: File,
    at: u64,
    /// Whether the file system supports direct reads, which need no comparison with the cache.
    supports_direct: bool,
}

impl DirectReader {
    /// Opens a file for reading from its start.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) fn open(path: &Path) -> io::Result<DirectReader> {
        Ok(DirectReader { file: synced(path)?, at: 0, supports_direct: true })
    }

    /// Reads the next chunk into `into` and returns its length, which is 0 at the end of the file.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) fn read(&mut self, into: &mut AlignedBuffer) -> io::Result<usize> {
        let into = into.aligned();
        let past_memory = self.supports_direct.then(|| read_direct(&self.file, into, self.at));
        let count = match past_memory {
            Some(Ok(count)) => count,
            Some(Err(error)) if !is_unsupported(&error) => return Err(error),
            _ => {
                self.supports_direct = false;
                self.file.read_at(into, self.at)?
            }
        };
        self.at += count as u64;
        Ok(count)
    }
}

/// A buffer aligned for direct reads.
#[derive(Debug)]
pub(crate) struct AlignedBuffer(Vec<u8>);

impl AlignedBuffer {
    /// Allocates a buffer for chunks of `bytes` bytes.
    pub(crate) fn new(bytes: usize) -> AlignedBuffer {
        AlignedBuffer(vec![0; bytes.next_multiple_of(ALIGNED_BYTES) + ALIGNED_BYTES])
    }

    /// Returns the first `len` bytes.
    pub(crate) fn start(&self, len: usize) -> &[u8] {
        self.0.get(self.first()..).and_then(|rest| rest.get(..len)).unwrap_or_default()
    }

    fn aligned(&mut self) -> &mut [u8] {
        let (first, len) = (self.first(), self.0.len() - ALIGNED_BYTES);
        self.0.get_mut(first..first + len).unwrap_or_default()
    }

    fn first(&self) -> usize {
        self.0.as_ptr().align_offset(ALIGNED_BYTES).min(ALIGNED_BYTES)
    }
}

/// Reads a whole file's on-disk contents as text.
///
/// # Errors
/// As [`open`], or the file is not UTF-8.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

fn drop_pages(file: &File) {
    // Where it is not supported there is nothing to drop, or the comparison finds what is left.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Returns the offset of the first byte at which the cache differs from the disk, if any.
fn first_difference(file: &File) -> io::Result<Option<u64>> {
    let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    let mut space = AlignedBuffer::new(length.min(PIECE_BYTES));
    let disk = space.aligned();
    let mut memory = vec![0; disk.len()];
    let mut at = 0;
    loop {
        let count = match read_direct(file, disk, at) {
            Ok(0) => return Ok(None),
            Ok(count) => count,
            // Direct reads are unsupported, either at all or at this offset: the unaligned end of a file.
            Err(error) if is_unsupported(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let (disk, memory) = (disk.get(..count).unwrap_or_default(), memory.get_mut(..count).unwrap_or_default());
        file.read_exact_at(memory, at)?;
        if disk != memory {
            let same = disk.iter().zip(&*memory).take_while(|(one, other)| one == other).count();
            return Ok(Some(at + same as u64));
        }
        at += count as u64;
    }
}

/// Whether an error means that direct reads are unsupported, either at all or at this offset.
fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
}

fn read_direct(file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
    fcntl_setfl(file, OFlags::DIRECT)?;
    let read = file.read_at(into, at);
    fcntl_setfl(file, OFlags::empty())?;
    read
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn files_of_any_length_are_read_whole() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        for length in [0, 1, 4095, 4096, 4097, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES + 5000] {
            let bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            fs::write(&path, &bytes).unwrap();
            assert!(read(&path).unwrap() == bytes, "{length}");
            let (mut pieces, mut space, mut read) =
                (DirectReader::open(&path).unwrap(), AlignedBuffer::new(8192), Vec::new());
            loop {
                let len = pieces.read(&mut space).unwrap();
                if len == 0 {
                    break;
                }
                read.extend_from_slice(space.start(len));
            }
            assert!(read == bytes, "{length}");
        }
        assert_eq!(read(&folder.path().join("none")).unwrap_err().kind(), ErrorKind::NotFound);
        fs::write(&path, b"\xff").unwrap();
        assert_eq!(read_text(&path).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
