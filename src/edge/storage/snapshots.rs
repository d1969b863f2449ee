//! Snapshots on disk: `<data_dir>/snapshots/<term>-<index>.snap`, the newest two.
//!
//! A file is written under another name, synced, renamed, and its folder synced, so that a name that ends in `.snap`
//! stands for a whole file. An older one is removed only when the new one is in place, or when the log no longer
//! reaches back to it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::io::Errno;

use crate::base::id::Index;
use crate::consensus::SnapshotMeta;
use crate::edge::storage::direct_read::{AlignedBuffer, DirectReader};
use crate::edge::storage::files::{
    free_bytes, list_folder, make_private_folder, remove_durably, sync_folder, unusable,
};
use crate::edge::storage::snapshot_file::{FileReader, head};
use crate::state::{State, snapshot};
use crate::wire::raft::DiskStatus;

/// Number of snapshots kept.
const KEPT: usize = 2;

/// Bytes that are read at once.
const PIECE_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of bytes written between syncs.
const SYNCED_BYTES: usize = 4 * 1024 * 1024;

/// An error reading a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotReadError {
    /// The file is damaged; the message says where. An older snapshot and the log may make up for it.
    Damaged(String),
    /// The system refused to read the file, so its condition is unknown.
    Refused(String),
}

/// The snapshots of one server.
#[derive(Clone, Debug)]
pub struct SnapshotFiles {
    folder: PathBuf,
    surplus: Arc<Surplus>,
    /// Number of syncs that have finished. It tells a slow write from one that hangs.
    syncs: Arc<AtomicU64>,
}

/// Bytes in snapshot files other than the newest. They are counted here so that the event loop need not list the
/// directory, which could block.
#[derive(Debug, Default)]
struct Surplus {
    older: AtomicU64,
    writing: AtomicU64,
}

/// The reason why a snapshot was not written. Both texts name the file.
#[derive(Debug)]
pub(crate) enum SnapshotWriteError {
    /// The disk or the quota is too small. The existing files are intact, and a later attempt may succeed.
    NoSpace(String),
    Failed(String),
}

impl SnapshotFiles {
    /// Opens the directory, creating it if necessary, and removes what a crash left: partly written files, and
    /// snapshots older than the newest two.
    ///
    /// # Errors
    /// Any I/O error, with the path.
    pub fn open(data_dir: &Path) -> Result<SnapshotFiles, String> {
        let folder = data_dir.join("snapshots");
        make_private_folder(&folder).map_err(|error| unusable("making the directory", &folder, &error))?;
        // An unsynced rename could still be undone by a crash, but the log is compacted up to the snapshots found here.
        sync_folder(&folder)?;
        let files = SnapshotFiles { folder, surplus: Arc::default(), syncs: Arc::default() };
        for path in list_folder(&files.folder)? {
            if path.extension().is_some_and(|kind| kind == "tmp") {
                fs::remove_file(&path).map_err(|e| unusable("removing", &path, &e))?;
            }
        }
        files.remove_old()?;
        Ok(files)
    }

    /// Lists the snapshot files, newest first.
    ///
    /// # Errors
    /// Any I/O error, with the path.
    pub(crate) fn list(&self) -> Result<Vec<PathBuf>, String> {
        let mut found: Vec<(u64, u64, PathBuf)> = Vec::new();
        for path in list_folder(&self.folder)? {
            if let Some((term, index)) = parse_name(&path) {
                found.push((index, term, path));
            }
        }
        found.sort_unstable();
        Ok(found.into_iter().rev().map(|(_, _, path)| path).collect())
    }

    /// Writes a snapshot durably, and removes all but the newest two.
    ///
    /// # Errors
    /// Any I/O error, with the path. Existing snapshots are kept.
    pub fn write(&self, meta: &SnapshotMeta, state: &State) -> Result<(), String> {
        self.write_leaving(meta, state, 0)
            .map_err(|(SnapshotWriteError::NoSpace(why) | SnapshotWriteError::Failed(why))| why)
    }

    /// Like [`SnapshotFiles::write`], but gives up before it takes the space that the log needs. `floor_bytes` is
    /// `cluster.min_free_space`.
    pub(crate) fn write_if_it_fits(
        &self,
        meta: &SnapshotMeta,
        state: &State,
        floor_bytes: u64,
    ) -> Result<(), SnapshotWriteError> {
        let free_bytes = free_bytes(&self.folder).unwrap_or(0);
        self.write_leaving(
            meta,
            state,
            DiskStatus { free_bytes, floor_bytes, ..DiskStatus::default() }.log_margin_bytes(),
        )
    }

    fn write_leaving(&self, meta: &SnapshotMeta, state: &State, margin_bytes: u64) -> Result<(), SnapshotWriteError> {
        let path = self.folder.join(format!("{}-{}.snap", meta.term, meta.index));
        let temporary = path.with_extension("tmp");
        let mut counted = 0;
        let written = write_file(&temporary, meta, state, &self.syncs, |bytes| {
            if margin_bytes > 0 && free_bytes(&self.folder).is_some_and(|free| free < margin_bytes + bytes) {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "the rest of the disk is kept for the log"));
            }
            counted += bytes;
            self.surplus.writing.fetch_add(bytes, Ordering::SeqCst);
            Ok(())
        });
        let result = match written.and_then(|()| fs::rename(&temporary, &path)) {
            Ok(()) => self.sync_folder().and_then(|()| self.remove_old()).map_err(SnapshotWriteError::Failed),
            Err(error) => {
                // A full disk gets its space back; the error that counts is the first.
                let _ = fs::remove_file(&temporary);
                let why = unusable("writing", &temporary, &error);
                let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
                Err(if is_full { SnapshotWriteError::NoSpace(why) } else { SnapshotWriteError::Failed(why) })
            }
        };
        self.surplus.writing.fetch_sub(counted, Ordering::SeqCst);
        result
    }

    /// Returns the bytes in older snapshots and in those that are being written.
    pub(crate) fn surplus_bytes(&self) -> u64 {
        self.surplus.writing.load(Ordering::SeqCst) + self.surplus.older.load(Ordering::SeqCst)
    }

    /// Returns the number of syncs of snapshots and their directory that have finished.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    fn sync_folder(&self) -> Result<(), String> {
        sync_folder(&self.folder)?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn remove_old(&self) -> Result<(), String> {
        self.remove_before(Index(0))
    }

    /// Removes the snapshots before `index` and all but the newest two. The newest always stays.
    pub(crate) fn remove_before(&self, index: Index) -> Result<(), String> {
        let (mut older_bytes, mut has_removed) = (0, false);
        for (nth, old) in self.list()?.into_iter().enumerate().skip(1) {
            if nth < KEPT && parse_name(&old).is_some_and(|(_, its)| its >= index.0) {
                older_bytes += fs::metadata(&old).map_or(0, |found| found.len());
                continue;
            }
            match fs::remove_file(&old) {
                // A leader's snapshot and one of this server's own may be written at the same time.
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(unusable("removing", &old, &e)),
                _ => has_removed = true,
            }
        }
        if has_removed {
            // A journalling file system counts the blocks as free only once the removal is committed.
            self.sync_folder()?;
        }
        self.surplus.older.store(older_bytes, Ordering::SeqCst);
        Ok(())
    }

    /// Removes the snapshots before `index`, and those that were set aside as damaged.
    pub(crate) fn erase_before(&self, index: Index) -> Result<(), String> {
        for path in list_folder(&self.folder)? {
            if path.extension().is_some_and(|kind| kind == "damaged") {
                remove_durably(&path)?;
            }
        }
        self.remove_before(index)
    }

    /// Returns the data directory that the snapshots are in.
    pub(crate) fn data_dir(&self) -> &Path {
        self.folder.parent().unwrap_or(&self.folder)
    }

    /// Reads a snapshot. A second thread reads the file while this one decodes it.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn read(&self, path: &Path) -> Result<(SnapshotMeta, State), SnapshotReadError> {
        let refused = |error: io::Error| {
            let message = unusable("reading", path, &error);
            // A disk that has lost a block says so with this number.
            let is_lost = error.raw_os_error() == Some(Errno::IO.raw_os_error());
            if is_lost { SnapshotReadError::Damaged(message) } else { SnapshotReadError::Refused(message) }
        };
        let (read, pieces) = bounded(1);
        let (give_back, spare) = bounded(2);
        thread::scope(|scope| {
            let disk = thread::Builder::new().name("snapshot-read".to_owned());
            disk.spawn_scoped(scope, move || read_pieces(path, &spare, &read)).map_err(refused)?;
            let mut reader = FileReader::default();
            for piece in pieces {
                let (space, len) = piece.map_err(refused)?;
                reader.take(space.start(len)).map_err(|why| SnapshotReadError::Damaged(why.say(path)))?;
                // The send fails once the reader has reached the end of the file.
                let _ = give_back.send(space);
            }
            reader.finish(parse_name(path)).map_err(|why| SnapshotReadError::Damaged(why.say(path)))
        })
    }
}

/// Term and index of the snapshot that a file is named after.
pub(crate) fn parse_name(path: &Path) -> Option<(u64, u64)> {
    if path.extension()? != "snap" {
        return None;
    }
    let (term, index) = path.file_stem()?.to_str()?.split_once('-')?;
    Some((term.parse().ok()?, index.parse().ok()?))
}

/// Writes and syncs a snapshot file, counting its `syncs`. `admit` is asked for the bytes of each chunk before it is written.
fn write_file(
    path: &Path,
    meta: &SnapshotMeta,
    state: &State,
    syncs: &AtomicU64,
    mut admit: impl FnMut(u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&head(meta))?;
    let mut not_synced = 0;
    for chunk in snapshot::write(state) {
        admit(chunk.len() as u64)?;
        file.write_all(&chunk)?;
        not_synced += chunk.len();
        // Otherwise the log, whose syncs writers wait for, would stand behind all of it.
        if not_synced >= SYNCED_BYTES {
            file.sync_data()?;
            syncs.fetch_add(1, Ordering::Relaxed);
            not_synced = 0;
        }
    }
    file.sync_all()?;
    syncs.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Sends a file's chunks until the end of the file, an error, or until the receiver is dropped.
fn read_pieces(path: &Path, spare: &Receiver<AlignedBuffer>, read: &Sender<io::Result<(AlignedBuffer, usize)>>) {
    let mut pieces = match DirectReader::open(path) {
        Ok(pieces) => pieces,
        Err(error) => return drop(read.send(Err(error))),
    };
    loop {
        let mut space = spare.try_recv().unwrap_or_else(|_| AlignedBuffer::new(PIECE_BYTES));
        let piece = pieces.read(&mut space);
        if matches!(piece, Ok(0)) || read.send(piece.map(|len| (space, len))).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Index, ReplicaId, Term};
    use crate::wire::entry::{Command, Entry};

    fn state(index: u64) -> State {
        let mut state = State::new();
        for at in 1..=index {
            let command =
                Command::SigningKeyAdd { key_id: format!("key-{at}"), public_key: vec![7; 32], create_time: 1 };
            state.apply(Index(at), Term(2), &Entry { time_unix_nanos: 5, session: None, command });
        }
        state
    }

    fn meta(index: u64) -> SnapshotMeta {
        let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect();
        SnapshotMeta { index: Index(index), term: Term(2), voters: ids(&[1, 2]), learners: ids(&[9]) }
    }

    #[test]
    fn the_newest_two_are_kept_and_read_back() {
        let folder = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        assert!(files.list().unwrap().is_empty());
        for index in [1, 2, 10] {
            files.write(&meta(index), &state(index)).unwrap();
        }
        fs::write(folder.path().join("snapshots/3-11.tmp"), b"cut short").unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        let names: Vec<_> = files.list().unwrap().iter().map(|p| p.file_name().unwrap().to_owned()).collect();
        assert_eq!(names, ["2-10.snap", "2-2.snap"]);
        assert_eq!(fs::read_dir(folder.path().join("snapshots")).unwrap().count(), 2);
        let (found, root) = files.read(&files.list().unwrap()[0]).unwrap();
        assert_eq!((found, root.digest()), (meta(10), state(10).digest()));
    }

    #[test]
    fn a_crash_between_rename_and_removal_leaves_no_third_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        for index in [1, 2, 3] {
            let path = files.folder.join(format!("2-{index}.snap"));
            write_file(&path, &meta(index), &state(index), &files.syncs, |_| Ok(())).unwrap();
        }
        let kept = SnapshotFiles::open(folder.path()).unwrap().list().unwrap();
        assert_eq!(kept, ["2-3.snap", "2-2.snap"].map(|name| files.folder.join(name)));
    }

    #[test]
    fn a_snapshot_that_would_take_the_space_of_the_log_is_abandoned() {
        let folder = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        files.write(&meta(3), &state(3)).unwrap();
        let result = files.write_leaving(&meta(4), &state(4), 1 << 60);
        assert!(matches!(result, Err(SnapshotWriteError::NoSpace(_))), "{result:?}");
        assert_eq!((list_folder(&files.folder).unwrap().len(), files.surplus_bytes()), (1, 0));
    }

    #[test]
    fn the_older_snapshot_is_surplus_until_the_log_passes_it() {
        let folder = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        (1..=2).for_each(|index| files.write(&meta(index), &state(index)).unwrap());
        files.remove_before(Index(1)).unwrap();
        assert_eq!(files.surplus_bytes(), fs::metadata(files.folder.join("2-1.snap")).unwrap().len());
        files.remove_before(Index(9)).unwrap();
        assert_eq!((files.list().unwrap(), files.surplus_bytes()), (vec![files.folder.join("2-2.snap")], 0));
    }

    // R7.15
    #[test]
    fn every_flipped_byte_and_every_missing_end_is_found() {
        // In memory: each read syncs first.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        files.write(&meta(3), &state(3)).unwrap();
        let path = files.list().unwrap().remove(0);
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x10;
            fs::write(&path, &damaged).unwrap();
            let SnapshotReadError::Damaged(why) = files.read(&path).map(|_| ()).unwrap_err() else {
                panic!("byte {at}")
            };
            assert!(why.contains("2-3.snap is damaged at byte ") || why.contains("is of version"), "{at}: {why}");
            fs::write(&path, &whole[..at]).unwrap();
            assert!(files.read(&path).is_err(), "{at} bytes of {}", whole.len());
        }
        fs::write(&path, [&whole[..], &[0]].concat()).unwrap();
        assert!(files.read(&path).is_err(), "nothing follows the end");
    }

    #[test]
    fn a_snapshot_under_another_name_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        files.write(&meta(3), &state(3)).unwrap();
        let other = folder.path().join("snapshots/2-4.snap");
        fs::rename(files.list().unwrap().remove(0), &other).unwrap();
        assert!(files.read(&other).is_err());
    }

    #[test]
    fn failed_snapshot_write_keeps_the_previous_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::open(folder.path()).unwrap();
        files.write(&meta(3), &state(3)).unwrap();
        // A folder where the temporary file is to be.
        fs::create_dir(folder.path().join("snapshots/2-4.tmp")).unwrap();
        let why = files.write(&meta(4), &state(4)).unwrap_err();
        assert!(why.contains("2-4.tmp"), "{why}");
        assert!(files.read(&files.list().unwrap()[0]).is_ok());
    }
}
