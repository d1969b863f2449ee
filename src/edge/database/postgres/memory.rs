//! The files in which a server remembers its database: the highest API index that it has seen, and the newest timeline.
//!
//! Each is one line of decimal numbers, of which the first is the format. The index is overwritten in place before each
//! state is published, so it survives the death of the process, and is synced within a second. The timeline has a file
//! of its own, which an operator deletes to go back to an older one.

use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Builder};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use log::warn;

use crate::consensus::lease::history::Memory;
use crate::edge::storage::files::{unusable, write_whole};
use crate::edge::workers::keyring::Keyring;
use crate::wire::raft::Timeline;

const INDEX_FILE: &str = "database-index";
const TIMELINE_FILE: &str = "database-timeline";
/// Version of both files.
const FORMAT: u64 = 1;
/// Minimum interval between two syncs of the index.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The open files.
#[derive(Debug)]
pub(super) struct MemoryFiles {
    data_dir: PathBuf,
    index: File,
    /// Asks the thread that syncs the index for another sync.
    dirty: Sender<()>,
    is_failing: AtomicBool,
    /// Whether this server has applied an entry, in any process.
    has_index: AtomicBool,
    /// The timeline that was stored at the start.
    pub(super) first_timeline: Option<Timeline>,
}

/// Returns the line of the index file, whose length never changes.
fn index_line(index: u64) -> String {
    format!("{FORMAT} {index:020}\n")
}

/// Reads the `N` numbers that follow a file's format. Returns `None` if the file does not exist.
fn read<const N: usize>(path: &Path) -> Result<Option<[u64; N]>, String> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        other => other.map_err(|error| unusable("reading", path, &error))?,
    };
    let numbers: Option<Vec<u64>> =
        String::from_utf8_lossy(&bytes).split_whitespace().map(|n| n.parse().ok()).collect();
    let numbers = numbers.and_then(|numbers| numbers.strip_prefix(&[FORMAT])?.try_into().ok());
    numbers.map(Some).ok_or_else(|| {
        let remedy = "check that the database is the current one, then delete the file";
        format!("{} is damaged, or a later version wrote it: {remedy}", path.display())
    })
}

fn sync_when_dirty(file: &File, path: &Path, dirty: &Receiver<()>) {
    let mut is_failing = false;
    for () in dirty {
        let failure = file.sync_data().err();
        if let Some(error) = failure.as_ref().filter(|_| !is_failing) {
            warn!("{}", unusable("syncing", path, error));
        }
        is_failing = failure.is_some();
        thread::sleep(SYNC_INTERVAL);
    }
}

impl MemoryFiles {
    /// Opens the files of a data directory, and returns them with all that the replica needs to know of it.
    ///
    /// # Errors
    /// A file is damaged or cannot be used. The message names it.
    pub(super) fn open(data_dir: &Path, has_secret: bool) -> Result<(Arc<MemoryFiles>, Memory), String> {
        let path = data_dir.join(INDEX_FILE);
        let stored = read(&path)?;
        let timeline = read(&data_dir.join(TIMELINE_FILE))?.map(|[system, number]| Timeline { system, number });
        let failed = |error| unusable("writing", &path, &error);
        if stored.is_none() {
            write_whole(&path, index_line(0).as_bytes()).map_err(failed)?;
        }
        let file = OpenOptions::new().write(true).open(&path).map_err(failed)?;
        let (dirty, wanted) = bounded(1);
        let (copy, name) = (file.try_clone().map_err(failed)?, path.clone());
        let syncer = Builder::new().name("index-sync".to_owned());
        syncer.spawn(move || sync_when_dirty(&copy, &name, &wanted)).map_err(failed)?;
        // A new server has no key ring. One that cannot be read is reported when its keys are loaded.
        let key_ids = Keyring::new(data_dir).ids().unwrap_or_default();
        let memory = Memory { index: stored.map_or(0, |[index]| index), timeline, key_ids, has_secret };
        let (data_dir, is_failing) = (data_dir.to_owned(), AtomicBool::new(false));
        let has_index = AtomicBool::new(memory.index > 0);
        let files = MemoryFiles { data_dir, index: file, dirty, is_failing, has_index, first_timeline: timeline };
        Ok((Arc::new(files), memory))
    }

    /// Whether this server has ever applied an entry.
    pub(super) fn has_index(&self) -> bool {
        self.has_index.load(Ordering::Relaxed)
    }

    /// Stores the index without waiting for the disk.
    pub(super) fn keep_index(&self, index: u64) {
        self.has_index.store(true, Ordering::Relaxed);
        let failure = self.index.write_all_at(index_line(index).as_bytes(), 0).err();
        let was_failing = self.is_failing.swap(failure.is_some(), Ordering::Relaxed);
        if let Some(error) = failure.filter(|_| !was_failing) {
            let why = unusable("writing", &self.data_dir.join(INDEX_FILE), &error);
            warn!("after a restart this server may not notice lost entries: {why}");
        }
        // A full channel means that a sync is due already.
        let _ = self.dirty.try_send(());
    }

    /// Stores the timeline durably.
    pub(super) fn keep_timeline(&self, Timeline { system, number }: Timeline) {
        let path = self.data_dir.join(TIMELINE_FILE);
        if let Err(error) = write_whole(&path, format!("{FORMAT} {system} {number}\n").as_bytes()) {
            let why = unusable("writing", &path, &error);
            warn!("after a restart this server may not recognize a former primary: {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_written_and_read() {
        let dir = tempfile::tempdir().unwrap();
        let timeline = Timeline { system: 7_300_000_000_000_000_001, number: 3 };
        let (files, memory) = MemoryFiles::open(dir.path(), false).unwrap();
        assert_eq!(memory, Memory::default());
        files.keep_index(39);
        files.keep_timeline(timeline);
        let text = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!([text(INDEX_FILE), text(TIMELINE_FILE)], ["1 00000000000000000039\n", "1 7300000000000000001 3\n"]);
        let (_, memory) = MemoryFiles::open(dir.path(), false).unwrap();
        assert_eq!((memory.index, memory.timeline), (39, Some(timeline)));
    }

    #[test]
    fn a_damaged_file_is_named() {
        for text in ["", "1", "2 39", "1 x", "1 39 4"] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(INDEX_FILE), text).unwrap();
            let why = MemoryFiles::open(dir.path(), false).unwrap_err();
            assert!(why.contains("database-index is damaged"), "{text:?}: {why}");
        }
    }
}
