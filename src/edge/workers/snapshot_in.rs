//! Receives a snapshot in chunks: stores them in a temporary file beside the current snapshots, then decodes and
//! validates it.
//!
//! Runs on its own thread, so that a slow disk never blocks the event loop. The current snapshots belong to the
//! consensus thread and are never touched. Temporary files end in `.tmp`; those left by a crash are removed when the
//! directory is opened.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender};

use crate::edge::sys::memory_limit::check_loading;
use crate::state::State;
use crate::state::snapshot::StateReader;

use super::inbox::{InboxMessage, InboxSender};

/// Chunks that may wait for the disk.
const WAITING_MAX: usize = 128;
/// Snapshots that come in at once; a server has one leader, and perhaps one before it.
const INCOMING_MAX: usize = 4;

/// Size of each read of the completed file, in bytes.
const PIECE_BYTES: usize = 1024 * 1024;

/// A request to the thread.
#[derive(Debug)]
enum ChunkRequest {
    Keep { ticket: u64, number: u32, bytes: Vec<u8>, last: bool },
    Forget(u64),
}

/// Handle to the thread that stores incoming snapshots, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    requests: Sender<ChunkRequest>,
}

impl SnapshotReceiver {
    /// Starts the thread, which creates its files in `<data_dir>/snapshots`.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn start(data_dir: &Path, inbox: &InboxSender) -> io::Result<SnapshotReceiver> {
        let (requests, receiver) = crossbeam_channel::bounded(WAITING_MAX);
        let mut keeper = ChunkWriter { folder: data_dir.join("snapshots"), incoming: BTreeMap::new() };
        let inbox = inbox.clone();
        thread::Builder::new().name("snapshot-in".to_owned()).spawn(move || keeper.run(&receiver, &inbox))?;
        Ok(SnapshotReceiver { requests })
    }

    /// Queues a chunk for writing. The last chunk, and any that cannot be stored, is answered with
    /// [`InboxMessage::SnapshotWhole`].
    ///
    /// # Errors
    /// The queue is full because the disk is too slow. The transfer must restart.
    pub(in crate::edge) fn keep(&self, ticket: u64, number: u32, bytes: Vec<u8>, last: bool) -> Result<(), String> {
        let kept = self.requests.try_send(ChunkRequest::Keep { ticket, number, bytes, last });
        kept.map_err(|_| "the disk takes its chunks too slowly".to_owned())
    }

    /// Discards a snapshot's chunks. Returns whether the request could be queued.
    pub(in crate::edge) fn forget(&self, ticket: u64) -> bool {
        self.requests.try_send(ChunkRequest::Forget(ticket)).is_ok()
    }
}

/// A partly received snapshot.
struct Incoming {
    path: PathBuf,
    /// The file, or `None` after an error. Further chunks are then discarded.
    file: Option<File>,
    /// The chunk that comes next.
    next: u32,
}

impl Drop for Incoming {
    fn drop(&mut self) {
        // The file may have been removed already, after a failed write.
        let _ = fs::remove_file(&self.path);
    }
}

struct ChunkWriter {
    folder: PathBuf,
    incoming: BTreeMap<u64, Incoming>,
}

impl ChunkWriter {
    fn run(&mut self, requests: &Receiver<ChunkRequest>, inbox: &InboxSender) {
        for request in requests {
            let (ticket, result) = match request {
                ChunkRequest::Keep { ticket, number, bytes, last } => (ticket, self.keep(ticket, number, &bytes, last)),
                ChunkRequest::Forget(ticket) => {
                    self.incoming.remove(&ticket);
                    continue;
                }
            };
            let Some(result) = result.transpose() else { continue };
            if !inbox.tell(InboxMessage::SnapshotWhole { ticket, result: result.map(Arc::new) }) {
                return;
            }
        }
    }

    /// Stores a chunk. Returns the decoded state after the last one.
    fn keep(&mut self, ticket: u64, number: u32, bytes: &[u8], last: bool) -> Result<Option<State>, String> {
        if number == 0 {
            self.begin(ticket)?;
        }
        // The snapshot was discarded, or could not be started.
        let Some(incoming) = self.incoming.get_mut(&ticket) else {
            return Err("its first chunks are not here any more".to_owned());
        };
        let Some(file) = &mut incoming.file else { return Ok(None) };
        if number < incoming.next {
            return Ok(None);
        }
        let path = incoming.path.clone();
        let written = if number == incoming.next {
            file.write_all(bytes).map_err(|error| format!("writing {}: {error}", path.display()))
        } else {
            Err(format!("received chunk {number}, expected {}", incoming.next))
        };
        if written.is_err() {
            incoming.file = None;
            // Free the space in case the disk is full.
            let _ = fs::remove_file(&path);
        }
        written?;
        incoming.next += 1;
        if !last {
            return Ok(None);
        }
        let state = read_whole(&path);
        self.incoming.remove(&ticket);
        state.map(Some)
    }

    fn begin(&mut self, ticket: u64) -> Result<(), String> {
        self.incoming.remove(&ticket);
        if self.incoming.len() >= INCOMING_MAX {
            // The oldest ticket belongs to a transfer that was silently abandoned.
            self.incoming.pop_first();
        }
        let path = self.folder.join(format!("incoming-{ticket}.tmp"));
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(|error| format!("making {}: {error}", path.display()))?;
        self.incoming.insert(ticket, Incoming { path, file: Some(file), next: 0 });
        Ok(())
    }
}

fn read_whole(path: &Path) -> Result<State, String> {
    let failed = |error: io::Error| format!("reading {}: {error}", path.display());
    let mut file = File::open(path).map_err(failed)?;
    let (mut reader, mut piece) = (StateReader::new(), vec![0; PIECE_BYTES]);
    loop {
        check_loading(PIECE_BYTES);
        match file.read(&mut piece).map_err(failed)? {
            0 => return reader.finish().map_err(|error| error.to_string()),
            len => reader.take(piece.get(..len).unwrap_or_default()).map_err(|error| error.to_string())?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::snapshot_out::tests::large_state;
    use super::*;
    use crate::state::snapshot;

    fn chunks() -> Vec<Vec<u8>> {
        snapshot::write(&large_state()).collect()
    }

    fn keeper() -> (tempfile::TempDir, ChunkWriter) {
        let folder = tempfile::tempdir().unwrap();
        let keeper = ChunkWriter { folder: folder.path().to_owned(), incoming: BTreeMap::new() };
        (folder, keeper)
    }

    fn files(folder: &tempfile::TempDir) -> usize {
        fs::read_dir(folder.path()).unwrap().count()
    }

    fn give(keeper: &mut ChunkWriter, ticket: u64, chunks: &[Vec<u8>], from: usize) -> Result<Option<State>, String> {
        let mut last = Ok(None);
        for (number, chunk) in chunks.iter().enumerate().skip(from) {
            last = keeper.keep(ticket, number as u32, chunk, number + 1 == chunks.len());
            if number + 1 < chunks.len() {
                assert!(matches!(last, Ok(None)), "chunk {number}");
            }
        }
        last
    }

    #[test]
    fn chunks_become_the_state_and_leave_no_file() {
        let (folder, mut keeper) = keeper();
        let chunks = chunks();
        let (some, _) = chunks.split_at(3);
        some.iter()
            .enumerate()
            .for_each(|(at, chunk)| assert!(matches!(keeper.keep(1, at as u32, chunk, false), Ok(None))));
        assert_eq!(files(&folder), 1);
        // A chunk that came twice changes nothing; the rest goes on from the middle.
        assert!(matches!(keeper.keep(1, 1, &chunks[1], false), Ok(None)));
        let state = give(&mut keeper, 1, &chunks, 3).unwrap().unwrap();
        assert_eq!(state.digest(), large_state().digest());
        assert_eq!(files(&folder), 0);
        // Another try from the beginning is another snapshot.
        assert!(give(&mut keeper, 1, &chunks, 0).unwrap().is_some());
    }

    // R7.15
    #[test]
    fn damaged_or_missing_chunks_fail_and_leave_no_file() {
        let (folder, mut keeper) = keeper();
        let whole = chunks();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at][50 % whole[at].len()] ^= 4;
            assert!(give(&mut keeper, 1, &damaged, 0).is_err(), "{at}");
            assert_eq!(files(&folder), 0);
        }
        keeper.keep(1, 0, &whole[0], false).unwrap();
        assert_eq!(keeper.keep(1, 2, &whole[2], false).err().unwrap(), "received chunk 2, expected 1");
        assert_eq!(files(&folder), 0);
        assert!(matches!(keeper.keep(1, 3, &whole[3], true), Ok(None)), "a failure is told once");
        assert!(keeper.keep(2, 7, &whole[0], false).err().unwrap().contains("not here any more"));
    }

    #[test]
    fn unfinished_incoming_snapshots_are_bounded() {
        let (folder, mut keeper) = keeper();
        let whole = chunks();
        for ticket in 0..20 {
            keeper.keep(ticket, 0, &whole[0], false).unwrap();
        }
        assert_eq!(files(&folder), INCOMING_MAX);
        drop(keeper);
        assert_eq!(files(&folder), 0);
    }
}
