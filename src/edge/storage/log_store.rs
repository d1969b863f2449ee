//! The Raft log on disk: raft-engine in `<data_dir>/raft`, with one write and one sync for each [`Persist`].
//!
//! The log is read at startup, and for followers that lag. It is never used again after a failed write, because what the
//! kernel kept of it is unknown. (raft-engine 0.4.2; its file access goes through `log_files`.)

use std::cell::Cell;
use std::fs;
use std::mem;
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft::eraftpb::Entry;
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};

use crate::base::id::{Index, Term};
use crate::base::panics::panic_text;
use crate::consensus::raft::log::{from_raft, to_raft};
use crate::consensus::raft::{HardState, Log, Persist};
use crate::consensus::{AppendError, LogEntry};
use crate::edge::storage::files::{START_ANEW, free_bytes, make_private_folder, remove_durably, sync_folder, unusable};
use crate::edge::storage::log_files::{LogFiles, Stamp, log_files_in};
use crate::edge::sys::panics::catch_panic;

/// Free space that an erasure needs beyond twice the entries that it copies, for a new file and its preallocation.
const ERASE_MARGIN_BYTES: u64 = 4 << 20;
/// Name of the log's directory within the data directory.
pub(crate) const FOLDER: &str = "raft";

/// raft-engine keeps many groups in one log; this daemon has one.
const GROUP: u64 = 1;

/// Key under which the record stamp is stored beside the entries.
const STAMP_KEY: &[u8] = b"stamp";

/// A file is closed, and the next one begun, at this size.
const FILE_BYTES: ReadableSize = ReadableSize::mb(16);

/// Files whose entries are all dropped are deleted once all of them are over this size together.
const PURGE_BYTES: ReadableSize = ReadableSize::mb(16);

/// Number of attempts to take a lock. A log that was just closed may stay locked briefly by a child, of this process or
/// its predecessor, that has not called `exec` yet.
pub(super) const LOCK_TRIES: u32 = 100;
pub(super) const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// Number of logs that this process has opened.
static OPENED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Serial number of the first log that this thread has read.
    static FIRST_READ: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The log of one server.
pub struct RaftEngineLog {
    /// The engine, or `None` after an error.
    engine: Option<Engine<LogFiles>>,
    files: LogFiles,
    folder: PathBuf,
    /// Kept for its buffer.
    batch: LogBatch,
    stamp: Stamp,
    /// Tells this log from all others that the process opens, also in the same folder.
    serial: u64,
}

impl RaftEngineLog {
    /// Opens the log in `<data_dir>/raft`, creating it if necessary. Drops a tail that was torn by a power cut or whose
    /// sync failed, so everything read from the log is durable.
    ///
    /// # Errors
    /// A file is inaccessible, the disk fails, or a once intact part of the log is damaged. The message gives the file,
    /// the position and the remedy.
    pub fn open(data_dir: &Path) -> Result<RaftEngineLog, String> {
        RaftEngineLog::open_folder(data_dir.join(FOLDER), FILE_BYTES)
    }

    fn open_folder(folder: PathBuf, file_bytes: ReadableSize) -> Result<RaftEngineLog, String> {
        make_private_folder(&folder).map_err(|error| unusable("making the directory", &folder, &error))?;
        sync_folder(&folder)?;
        // The engine opens this one by itself, and does not name it when it may not.
        let lock = folder.join("LOCK");
        let opened = fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&lock);
        opened.map_err(|error| unusable("opening", &lock, &error))?;
        let files = LogFiles::opening();
        let open = || Engine::open_with_file_system(config(&folder, file_bytes), Arc::new(files.clone()));
        let mut tries = 1;
        let engine = loop {
            let engine = guarded(open);
            if tries == LOCK_TRIES || !engine.as_ref().is_err_and(|error| error.contains("Failed to lock file")) {
                break engine;
            }
            tries += 1;
            thread::sleep(LOCK_PAUSE);
        };
        let engine = engine.map_err(|e| {
            let (file, byte) = files.last_read();
            let damaged = || {
                if file.as_os_str().is_empty() {
                    return format!("opening the log in {}: {e}", folder.display());
                }
                format!("{} is damaged near byte {byte}: {e}. {START_ANEW}", file.display())
            };
            files.error().unwrap_or_else(damaged)
        })?;
        files.opened(&folder)?;
        sync_folder(&folder)?;
        let stamp = engine.get(GROUP, STAMP_KEY).unwrap_or_default();
        let stamp = if stamp.is_empty() {
            Stamp::default()
        } else {
            Stamp::decode(&stamp).ok_or_else(|| {
                format!("{} is damaged: its hard state is inconsistent. {START_ANEW}", folder.display())
            })?
        };
        let serial = OPENED.fetch_add(1, Ordering::Relaxed);
        Ok(RaftEngineLog { engine: Some(engine), files, folder, batch: LogBatch::default(), stamp, serial })
    }

    /// The hard state stored last.
    pub fn hard_state(&self) -> HardState {
        self.stamp.hard_state
    }

    /// The entries after `index`, which a snapshot on disk holds (or 0).
    ///
    /// # Errors
    /// The log begins later, or is damaged; names the file.
    pub fn entries_after(&mut self, index: Index) -> Result<Vec<LogEntry>, String> {
        let last = self.last_after(index)?;
        self.fetch(&(Index(index.0 + 1)..=last), None)
    }

    /// Returns the index at which [`RaftEngineLog::entries_after`] ends, or `index` if there are none.
    fn last_after(&mut self, index: Index) -> Result<Index, String> {
        let engine = self.engine.as_ref().ok_or("the log failed before")?;
        let (Some(first), Some(last)) = (engine.first_index(GROUP), engine.last_index(GROUP)) else { return Ok(index) };
        if last < index.0 {
            // All of it is in the snapshot; entries appended behind it must not leave a gap.
            return self.compact(index).map(|()| index);
        }
        if first > index.0 + 1 {
            return Err(format!(
                "the log in {} begins at entry {first}, and what was before it is missing: the snapshot up to there, or the \
                 first files of the log",
                self.folder.display()
            ));
        }
        Ok(Index(last))
    }

    /// Returns the last index of the entries that follow the snapshot at `index` and `term`. If the process ended just
    /// before that snapshot replaced the log, the log has another term at `index`; its entries were never committed and
    /// are dropped.
    pub(super) fn last_behind(&mut self, index: Index, term: Term) -> Result<Index, String> {
        let engine = self.engine.as_ref().ok_or("the log failed before")?;
        let holds = index.0 > 0
            && engine.first_index(GROUP).is_some_and(|first| first <= index.0)
            && engine.last_index(GROUP).is_some_and(|last| last >= index.0);
        if holds && self.fetch(&(index..=index), None)?.iter().all(|entry| entry.term != term) {
            self.begin_anew(self.stamp.hard_state)?;
        }
        self.last_after(index)
    }

    /// Reads entries. With `bytes_max` it stops at about that size, but after one entry at the earliest.
    pub(super) fn fetch(
        &self,
        range: &RangeInclusive<Index>,
        bytes_max: Option<usize>,
    ) -> Result<Vec<LogEntry>, String> {
        let engine = self.engine.as_ref().ok_or("the log failed before")?;
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let (first, end) = (range.start().0, range.end().0 + 1);
        let mut entries: Vec<Entry> = Vec::new();
        let fetch = || engine.fetch_entries_to::<RaftEntries>(GROUP, first, end, bytes_max, &mut entries);
        self.reading(fetch)?.map_err(|e| {
            let (file, byte) = self.files.last_read();
            format!("{} is damaged in the record at byte {byte}: {e}", file.display())
        })?;
        Ok(entries.into_iter().map(|entry| from_raft(&entry)).collect())
    }

    /// Makes a call that may read entries. raft-engine caches a block for each thread, under its position but not its
    /// log, so a thread that has read another log would get that one's entries.
    ///
    /// # Errors
    /// No thread can be started; the inner error is that of the call.
    fn reading<T: Send>(
        &self,
        call: impl FnOnce() -> raft_engine::Result<T> + Send,
    ) -> Result<Result<T, String>, String> {
        FIRST_READ.set(FIRST_READ.get().or(Some(self.serial)));
        if FIRST_READ.get() == Some(self.serial) {
            return Ok(guarded(call));
        }
        thread::scope(|scope| {
            let reader = thread::Builder::new().name("log-read".to_owned()).spawn_scoped(scope, || guarded(call));
            let reader = reader.map_err(|error| format!("starting the thread that reads the log: {error}"))?;
            Ok(reader.join().unwrap_or_else(|panic| Err(panic_text(&*panic))))
        })
    }

    /// Writes the current batch as one record, with one sync.
    fn write(&mut self, hard_state: Option<HardState>) -> Result<(), String> {
        let stamp = Stamp { number: self.stamp.number + 1, hard_state: hard_state.unwrap_or(self.stamp.hard_state) };
        let engine = self.engine.as_ref().ok_or("the log failed before")?;
        let batch = &mut self.batch;
        let written = guarded(|| {
            batch.put(GROUP, STAMP_KEY.to_vec(), stamp.encode())?;
            engine.write(batch, true)
        });
        written.map_err(|why| self.fail(why))?;
        if self.files.error().is_some() {
            return Err(self.fail("a write failed".to_owned()));
        }
        self.stamp = stamp;
        Ok(())
    }

    /// Repeats the entries after `index` and the hard state in one record of a new file, and closes the log.
    ///
    /// Returns the other files, in an order of removal in which the log is complete after each step.
    fn move_to_new_file(&mut self, index: Index) -> Result<Vec<PathBuf>, String> {
        let entries = self.entries_after(index)?;
        self.close()?;
        // raft-engine has no call that ends a file, but begins a new one for a write that finds the last one full.
        *self = RaftEngineLog::open_folder(self.folder.clone(), ReadableSize(1))?;
        let mut old = log_files_in(&self.folder)?;
        self.persist(&Persist { entries, ..Persist::default() }).map_err(|error| error.to_string())?;
        self.close()?;
        if log_files_in(&self.folder)?.len() <= old.len() {
            return Err(format!("the log in {} did not begin a new file", self.folder.display()));
        }
        // The rewrite queue goes first, because the other files have the commands that drop its entries.
        old.sort_by_key(|path| path.extension().is_some_and(|kind| kind == "raftlog"));
        Ok(old)
    }

    fn close(&mut self) -> Result<(), String> {
        catch_panic(|| self.engine = None)?;
        self.files.error().map_or(Ok(()), Err)
    }

    /// Gives up the engine without closing its files: that would sync them again.
    fn fail(&mut self, why: String) -> String {
        if let Some(engine) = self.engine.take() {
            mem::forget(engine);
        }
        self.files.error().unwrap_or_else(|| format!("the log in {}: {why}", self.folder.display()))
    }
}

impl Log for RaftEngineLog {
    fn persist(&mut self, what: &Persist) -> Result<(), AppendError> {
        let entries: Result<Vec<Entry>, String> = what.entries.iter().map(to_raft).collect();
        let added = entries
            .and_then(|entries| self.batch.add_entries::<RaftEntries>(GROUP, &entries).map_err(|e| e.to_string()));
        // The kernel may have kept any part of a failed write.
        added.map_err(|e| self.fail(e)).and_then(|()| self.write(what.hard_state)).map_err(AppendError::Broken)
    }

    fn read(&mut self, range: RangeInclusive<Index>) -> Result<Vec<LogEntry>, String> {
        self.fetch(&range, None)
    }

    fn compact(&mut self, up_to: Index) -> Result<(), String> {
        self.batch.add_command(GROUP, Command::Compact { index: up_to.0 + 1 });
        self.write(None)?;
        let engine = self.engine.as_ref().ok_or("the log failed before")?;
        // Without a thread, the files stay until the next compaction.
        let purged = self.reading(|| engine.purge_expired_files().map(drop)).unwrap_or(Ok(()));
        purged.map_err(|why| self.fail(why))
    }

    fn erase(&mut self, up_to: Index) -> Result<bool, String> {
        let tail_bytes: u64 = self.entries_after(up_to)?.iter().map(|entry| entry.data.len() as u64).sum();
        if free_bytes(&self.folder).is_some_and(|free| free < 2 * tail_bytes + ERASE_MARGIN_BYTES) {
            return Ok(false);
        }
        self.move_to_new_file(up_to)?.iter().try_for_each(|path| remove_durably(path))?;
        *self = RaftEngineLog::open_folder(self.folder.clone(), FILE_BYTES)?;
        Ok(true)
    }

    fn begin_anew(&mut self, hard_state: HardState) -> Result<(), String> {
        // The stamp follows in the same record: either both happened or none.
        self.batch.add_command(GROUP, Command::Clean);
        self.write(Some(hard_state))
    }
}

/// Adapter that gives raft-engine the index of an entry.
struct RaftEntries;

impl MessageExt for RaftEntries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

fn config(folder: &Path, file_bytes: ReadableSize) -> Config {
    Config {
        dir: folder.to_string_lossy().into_owned(),
        // `LogFiles` decides which tails may be truncated.
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 1,
        // The stamps must be readable in the files, and a compressor's tables are memory at rest.
        batch_compression_threshold: ReadableSize(0),
        target_file_size: file_bytes,
        purge_threshold: PURGE_BYTES,
        // An old file's records would stand behind the new ones.
        enable_log_recycle: false,
        ..Config::default()
    }
}

/// Calls raft-engine, which reports some failures, such as that of a sync, by a panic.
fn guarded<T>(call: impl FnOnce() -> raft_engine::Result<T>) -> Result<T, String> {
    catch_panic(call)?.map_err(|error| error.to_string())
}

/// Whether the data directory has any log file. An unreadable log counts as present, and fails when it is opened.
pub(super) fn has_files(data_dir: &Path) -> bool {
    match fs::read_dir(data_dir.join(FOLDER)) {
        Ok(listing) => listing.flatten().any(|entry| entry.path().extension().is_some_and(|kind| kind == "raftlog")),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests;
