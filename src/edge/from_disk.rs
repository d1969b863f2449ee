//! Reads files as the disk has them: the one way to all that is read when a process begins.
//!
//! After a sync that failed, Linux takes the pages in memory for written. The next process finds them there, its own
//! sync succeeds, and a power cut takes what the disk never had. A file is therefore synced, dropped from memory, and
//! only then read. Pages that another process holds cannot be dropped: they are compared with the disk by a read that
//! passes memory by (`O_DIRECT`). A read with `RWF_NOWAIT` would not tell, as it fetches pages by itself since Linux
//! 5.10.
//!
//! A file system in memory has no disk, and some others know no such read: there the sync is what can be had.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate, fcntl_setfl};
use rustix::io::Errno;

use super::files::sync;
use super::os::ranges_without_place;

/// Compared at once, bytes.
const PIECE_BYTES: usize = 1024 * 1024;
/// A read that passes memory by goes to addresses and places that are multiples of this, bytes.
const ALIGNED_BYTES: usize = 4096;

/// Opens a file to read what is on the disk.
///
/// # Errors
/// Whatever the system says. Or memory holds something else than the disk, and another process keeps it there.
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

/// The same for a file that is written in place, and whose last sync may have failed.
///
/// Some kernels refuse to read blocks whose first write failed until the file system is mounted anew, and give zeros for
/// them after that. They are made zeros here. A block that has a place on the disk is never touched: it may hold what was
/// acknowledged.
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
    for lost in ranges_without_place(&file)? {
        log::warn!("dropping a write that never reached the disk: file={} bytes={lost:?}", path.display());
        fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, lost.start, lost.end - lost.start)?;
    }
    Ok(())
}

/// Opens a file of which memory holds nothing that could be dropped.
fn synced(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if let Err(error) = sync(&file) {
        // It may tell of what an earlier process wrote, and tells it once. What did not reach the disk is dropped, not
        // synced again: the second sync is for the length of the file and the places of its blocks.
        log::warn!("syncing {}: {error}; what is on the disk counts", path.display());
        drop_pages(&file);
        sync(&file)?;
    }
    drop_pages(&file);
    Ok(file)
}

/// Reads a whole file as the disk has it.
///
/// # Errors
/// As [`open`].
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// A large file as the disk has it, piece by piece: no more of it is in memory.
#[derive(Debug)]
pub(crate) struct Pieces {
    file: File,
    at: u64,
    /// Whether the file system knows reads that pass memory by. Such a read needs no comparison.
    passes_memory: bool,
}

impl Pieces {
    /// Begins with the first byte.
    ///
    /// # Errors
    /// Whatever the system says.
    pub(crate) fn open(path: &Path) -> io::Result<Pieces> {
        Ok(Pieces { file: synced(path)?, at: 0, passes_memory: true })
    }

    /// Reads the next piece, to the start of this space: how long it is. 0 is the end.
    ///
    /// # Errors
    /// Whatever the system says.
    pub(crate) fn read(&mut self, into: &mut Space) -> io::Result<usize> {
        let into = into.aligned();
        let past_memory = self.passes_memory.then(|| read_past_memory(&self.file, into, self.at));
        let count = match past_memory {
            Some(Ok(count)) => count,
            Some(Err(error)) if !is_unknown(&error) => return Err(error),
            _ => {
                self.passes_memory = false;
                self.file.read_at(into, self.at)?
            }
        };
        self.at += count as u64;
        Ok(count)
    }
}

/// Room for a piece, at a place that a read past memory may go to.
#[derive(Debug)]
pub(crate) struct Space(Vec<u8>);

impl Space {
    /// For pieces of this many bytes.
    pub(crate) fn new(bytes: usize) -> Space {
        Space(vec![0; bytes.next_multiple_of(ALIGNED_BYTES) + ALIGNED_BYTES])
    }

    /// The first bytes in it.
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

/// Reads a whole text as the disk has it.
///
/// # Errors
/// As [`open`]; or it is not text.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

fn drop_pages(file: &File) {
    // Where it is not supported there is nothing to drop, or the comparison finds what is left.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// The first byte that a reader would be given otherwise than the disk has it.
fn first_difference(file: &File) -> io::Result<Option<u64>> {
    let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    let mut space = Space::new(length.min(PIECE_BYTES));
    let disk = space.aligned();
    let mut memory = vec![0; disk.len()];
    let mut at = 0;
    loop {
        let count = match read_past_memory(file, disk, at) {
            Ok(0) => return Ok(None),
            Ok(count) => count,
            // The file system knows no such read, or none at this place: the end of a file that is no multiple.
            Err(error) if is_unknown(&error) => return Ok(None),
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

/// Whether the file system knows no read that passes memory by, or none at this place.
fn is_unknown(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
}

fn read_past_memory(file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
    fcntl_setfl(file, OFlags::DIRECT)?;
    let read = file.read_at(into, at);
    fcntl_setfl(file, OFlags::empty())?;
    read
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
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
            let (mut pieces, mut space, mut read) = (Pieces::open(&path).unwrap(), Space::new(8192), Vec::new());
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
