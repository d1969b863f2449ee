//! Locks a server's data directory and recovers its contents at startup.
//!
//! ```text
//! <data_dir>/format                  version of the directory's format
//! <data_dir>/lock                    held while a process uses the directory
//! <data_dir>/raft/                   the log
//! <data_dir>/snapshots/              the newest two snapshots
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;

use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;

use crate::base::id::{Index, Term};
use crate::base::panics::panic_text;
use crate::consensus::applier::ENTRY_OVERHEAD_BYTES;
use crate::consensus::{Recovered, SnapshotMeta};
use crate::edge::storage::files::{START_ANEW, lock_with_retries, make_private_folder, unusable};
use crate::edge::storage::format;
use crate::edge::storage::log_store::{self, RaftEngineLog};
use crate::edge::storage::snapshots::{self, SnapshotFiles, SnapshotReadError};
use crate::edge::workers::keyring;
use crate::state::State;

/// Bytes of entries that are read at once.
const BATCH_BYTES: usize = 4 << 20;
/// Size from which a log is applied while it is read. A replica applies a shorter one itself, and keeps its events.
const LONG_BYTES: u64 = 32 << 20;

/// An open data directory.
pub struct DataDir {
    /// The log, open for appending.
    pub log: RaftEngineLog,
    /// The snapshot directory.
    pub snapshots: SnapshotFiles,
    /// The snapshot, entries and hard state that the replica starts from.
    pub recovered: Recovered,
    /// Problems that were repaired, as messages for the operator.
    pub warnings: Vec<String>,
    /// Lock that keeps other processes out. Must be dropped after the log, or held until the process exits.
    pub lock: DataDirLock,
}

impl DataDir {
    /// Opens the directory, creating it if necessary.
    ///
    /// If the newest snapshot is damaged, it is set aside and the previous one is used, provided the log reaches back
    /// to it. A long log is applied while it is read.
    ///
    /// # Errors
    /// Another process uses the directory, its format is too new, a file is inaccessible or missing, the disk fails, or
    /// there is irreparable damage. The message gives the file, the position and the remedy.
    pub fn open(path: &Path) -> Result<DataDir, String> {
        make_private_folder(path).map_err(|error| unusable("making the directory", path, &error))?;
        format::check(path)?;
        let lock = DataDirLock::take(path)?;
        format::check_and_mark(path)?;
        let snapshots = SnapshotFiles::open(path)?;
        check_log_beside_snapshot(path, &snapshots)?;
        let mut warnings = Vec::new();
        // Read the log and the snapshot in parallel: both mostly wait for the disk.
        let (mut log, newest) = thread::scope(|scope| {
            let opening =
                thread::Builder::new().name("log-read".to_owned()).spawn_scoped(scope, || RaftEngineLog::open(path));
            let opening = opening.map_err(|error| format!("starting the thread that reads the log: {error}"))?;
            let newest = read_newest(&snapshots, &mut warnings);
            let log = opening.join().unwrap_or_else(|panic| Err(panic_text(&*panic)));
            log.map(|log| (log, newest))
        })?;
        let recovered = recover(newest?, &mut log, &mut warnings)?;
        Ok(DataDir { log, snapshots, recovered, warnings, lock })
    }
}

/// Whether the log's folder is gone or has lost its log files. An empty folder is an operator's consent to start without.
fn is_log_missing(data_dir: &Path) -> bool {
    let is_empty = fs::read_dir(data_dir.join(log_store::FOLDER)).is_ok_and(|mut listing| listing.next().is_none());
    !is_empty && !log_store::has_files(data_dir)
}

/// Fails if a server without peers has run in this directory and its log is gone. It would start empty under its former
/// ID, and let anybody bootstrap its ACLs.
///
/// # Errors
/// Names the folder and the remedy.
pub(in crate::edge) fn check_only_log(data_dir: &Path) -> Result<(), String> {
    let has_run = format::is_marked(data_dir) && data_dir.join(keyring::FOLDER).exists();
    // With a snapshot, `check_log_beside_snapshot` has the better advice.
    let has_snapshot = || fs::read_dir(data_dir.join("snapshots")).is_ok_and(|mut listing| listing.next().is_some());
    if has_run && is_log_missing(data_dir) && !has_snapshot() {
        let folder = data_dir.join(log_store::FOLDER);
        return Err(format!(
            "the log in {} is missing, and with it all that this server has stored. Put it back. To start empty \
             instead, for example to restore a backup, make the directory anew, and empty",
            folder.display()
        ));
    }
    Ok(())
}

/// Fails if there is a snapshot but no log. Snapshots are only written beside a log, so the log was lost, together with
/// every write acknowledged since the snapshot.
fn check_log_beside_snapshot(data_dir: &Path, snapshots: &SnapshotFiles) -> Result<(), String> {
    let (folder, is_missing) = (data_dir.join(log_store::FOLDER), is_log_missing(data_dir));
    match snapshots.list()?.first() {
        Some(newest) if is_missing => Err(format!(
            "the log in {} is missing: the snapshot {} exists, but everything written after it is lost. {START_ANEW}. \
             To go on with the snapshot alone, and lose what came after it, make the directory anew, and empty",
            folder.display(),
            newest.display()
        )),
        _ => Ok(()),
    }
}

/// The newest intact snapshot, and the damaged ones that are newer.
struct Newest {
    snapshot: Option<(SnapshotMeta, State)>,
    set_aside: Vec<PathBuf>,
}

fn read_newest(files: &SnapshotFiles, warnings: &mut Vec<String>) -> Result<Newest, String> {
    let mut set_aside = Vec::new();
    let mut snapshot = None;
    for path in files.list()? {
        match files.read(&path) {
            Ok(found) => {
                snapshot = Some(found);
                break;
            }
            Err(SnapshotReadError::Damaged(why)) => {
                warnings.push(why);
                set_aside.push(path);
            }
            Err(SnapshotReadError::Refused(why)) => return Err(why),
        }
    }
    Ok(Newest { snapshot, set_aside })
}

fn recover(newest: Newest, log: &mut RaftEngineLog, warnings: &mut Vec<String>) -> Result<Recovered, String> {
    let Newest { snapshot, set_aside } = newest;
    let mut recovered = Recovered { snapshot, hard_state: log.hard_state(), ..Recovered::default() };
    let (index, term) = recovered.snapshot.as_ref().map_or((Index(0), Term(0)), |(meta, _)| (meta.index, meta.term));
    let last = log.last_behind(index, term).and_then(|Index(reaches)| {
        // The older snapshot and the log must hold all that the damaged snapshots did.
        let lost = set_aside.iter().filter_map(|path| snapshots::parse_name(path)).map(|(_, index)| index).max();
        if lost.is_none_or(|lost| reaches >= lost) {
            return Ok(Index(reaches));
        }
        Err(format!("the log ends at entry {reaches}"))
    });
    let unreadable = |why| match warnings.first() {
        Some(damage) => format!("{damage}; the rest is not enough to continue: {why}. {START_ANEW}"),
        None => format!("{why}. {START_ANEW}"),
    };
    let (mut next, last, mut bytes) = (Index(index.0 + 1), last.map_err(unreadable)?, 0);
    while next <= last {
        let batch = log.fetch(&(next..=last), Some(BATCH_BYTES)).map_err(unreadable)?;
        next = Index(batch.last().ok_or_else(|| unreadable(format!("the log lacks entry {next}")))?.index.0 + 1);
        bytes += batch.iter().map(|entry| entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES).sum::<u64>();
        recovered.entries.extend(batch);
        if bytes > LONG_BYTES {
            recovered.apply_committed()?;
        }
    }
    for path in set_aside {
        let aside = path.with_extension("damaged");
        fs::rename(&path, &aside).map_err(|e| unusable("renaming", &path, &e))?;
        warnings.push(format!("{} was set aside; the log makes up for it", aside.display()));
    }
    Ok(recovered)
}

/// The lock of a data directory: two processes never share one.
#[derive(Debug)]
pub struct DataDirLock {
    _file: File,
}

impl DataDirLock {
    /// Takes the lock `<data_dir>/lock` and writes this process's ID into it.
    ///
    /// # Errors
    /// Another process holds the lock (the message names it, if known), or an I/O error occurs.
    pub fn take(data_dir: &Path) -> Result<DataDirLock, String> {
        let path = data_dir.join("lock");
        let failed = |e: std::io::Error| unusable("taking the lock", &path, &e);
        // The file is truncated below, so root must not follow a link of the service's user.
        let opened = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o644)
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(&path);
        let mut file = opened.map_err(failed)?;
        match lock_with_retries(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => return Err(held(data_dir, &mut file)),
            other => other.map_err(|e| failed(e.into()))?,
        }
        file.set_len(0).map_err(failed)?;
        file.seek(SeekFrom::Start(0)).map_err(failed)?;
        writeln!(file, "{}", std::process::id()).map_err(failed)?;
        Ok(DataDirLock { _file: file })
    }
}

/// Returns the device and inode of a data directory's lock file, log folder and key folder. They change if the directory
/// or a folder is deleted or replaced.
pub(crate) fn part_ids(data_dir: &Path) -> [Option<(u64, u64)>; 3] {
    let id = |name| fs::metadata(data_dir.join(name)).ok().map(|meta| (meta.dev(), meta.ino()));
    ["lock", log_store::FOLDER, keyring::FOLDER].map(id)
}

fn held(data_dir: &Path, file: &mut File) -> String {
    let mut text = String::new();
    let known = file.take(32).read_to_string(&mut text).ok().and_then(|_| text.trim().parse::<u32>().ok());
    let holder = known.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"));
    format!("the data directory {} is in use by {holder}", data_dir.display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{ReplicaId, Term};
    use crate::consensus::raft::{HardState, Log, Persist};
    use crate::consensus::{LogEntry, SnapshotMeta};
    use crate::wire::body::namespace::Namespace;
    use crate::wire::entry::{Command, Entry};

    /// Entries 1 to 30, snapshots at 10 and 20, the log cut up to `cut`.
    fn filled(cut: u64) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let mut dir = DataDir::open(folder.path()).unwrap();
        let mut state = State::new();
        for index in 1..=30 {
            let entry = Entry { time_unix_nanos: 1, session: None, command: Command::Noop };
            let data = entry.encode();
            let hard_state = Some(HardState { term: Term(1), vote: ReplicaId(1), commit: Index(index - 1) });
            let logged = LogEntry { index: Index(index), term: Term(1), kind: 0, data };
            dir.log.persist(&Persist { ticket: index, entries: vec![logged], hard_state }).unwrap();
            state.apply(Index(index), Term(1), &entry);
            if index % 10 == 0 && index < 30 {
                let meta = SnapshotMeta { index: Index(index), term: Term(1), ..SnapshotMeta::default() };
                dir.snapshots.write(&meta, &state).unwrap();
            }
        }
        if cut > 0 {
            dir.log.compact(Index(cut)).unwrap();
        }
        folder
    }

    fn damage(folder: &Path, name: &str) {
        let path = folder.join("snapshots").join(name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[40] ^= 1;
        fs::write(&path, bytes).unwrap();
    }

    fn found(folder: &Path) -> Result<(u64, usize, usize), String> {
        let dir = DataDir::open(folder)?;
        let index = dir.recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.index.0);
        Ok((index, dir.recovered.entries.len(), dir.warnings.len()))
    }

    #[test]
    fn a_long_log_is_applied_up_to_its_commit_index_without_a_snapshot() {
        const COMMITTED: u64 = 45;
        let (folder, mut expected) = (tempfile::tempdir().unwrap(), State::new());
        let mut dir = DataDir::open(folder.path()).unwrap();
        for index in 1..=COMMITTED + 2 {
            let large =
                Namespace { name: format!("n{}", index % 3), quota: "q".repeat(1 << 20), ..Namespace::default() };
            let command = Command::NamespaceUpsert { namespaces: vec![large] };
            let entry = Entry { time_unix_nanos: 1, session: None, command };
            let hard_state = Some(HardState { term: Term(2), vote: ReplicaId(1), commit: Index(index.min(COMMITTED)) });
            let entries = vec![LogEntry { index: Index(index), term: Term(1), kind: 0, data: entry.encode() }];
            dir.log.persist(&Persist { ticket: index, entries, hard_state }).unwrap();
            if index <= COMMITTED {
                expected.apply(Index(index), Term(1), &entry);
            }
        }
        drop(dir);
        let DataDir { recovered, snapshots, .. } = DataDir::open(folder.path()).unwrap();
        let (meta, state) = recovered.snapshot.unwrap();
        assert_eq!((meta.index.0, recovered.entries.len(), snapshots.list().unwrap().len()), (COMMITTED, 2, 0));
        assert_eq!(state.digest(), expected.digest());
    }

    #[test]
    fn the_newest_snapshot_and_the_entries_after_it_come_back() {
        let folder = filled(10);
        assert_eq!(found(folder.path()), Ok((20, 10, 0)));
        assert_eq!(DataDir::open(folder.path()).unwrap().recovered.hard_state.commit, Index(29));
    }

    // R6.18: without a service manager too.
    #[test]
    fn new_data_directory_is_private_to_its_owner() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("above/data");
        DataDir::open(&path).unwrap();
        for made in [&path, &path.join("raft"), &path.join("snapshots")] {
            assert_eq!(fs::metadata(made).unwrap().permissions().mode() & 0o777, 0o700, "{}", made.display());
        }
    }

    // R7.15
    #[test]
    fn damaged_snapshot_is_recoverable_only_if_the_log_covers_it() {
        let folder = filled(10);
        damage(folder.path(), "1-20.snap");
        assert_eq!(found(folder.path()), Ok((10, 20, 2)));
        assert!(folder.path().join("snapshots/1-20.damaged").exists());
        assert_eq!(found(folder.path()), Ok((10, 20, 0)), "it was set aside");
        damage(folder.path(), "1-10.snap");
        let why = found(folder.path()).unwrap_err();
        assert!(why.contains("1-10.snap is damaged at byte ") && why.contains("begins at entry 11"), "{why}");

        let folder = filled(20);
        damage(folder.path(), "1-20.snap");
        let why = found(folder.path()).unwrap_err();
        assert!(why.contains("1-20.snap is damaged at byte ") && why.contains("begins at entry 21"), "{why}");
        assert!(folder.path().join("snapshots/1-20.snap").exists(), "and nothing was moved");

        let folder = filled(0);
        damage(folder.path(), "1-20.snap");
        damage(folder.path(), "1-10.snap");
        assert_eq!(found(folder.path()), Ok((0, 30, 4)), "the log alone is enough");
    }

    #[test]
    fn damaged_snapshot_without_a_log_is_an_error() {
        let folder = filled(10);
        damage(folder.path(), "1-20.snap");
        fs::remove_dir_all(folder.path().join("raft")).unwrap();
        assert!(found(folder.path()).unwrap_err().contains("1-20.snap"));
    }

    #[test]
    fn missing_log_is_recreated_only_in_an_empty_raft_directory() {
        let folder = filled(10);
        let raft = folder.path().join("raft");
        for file in fs::read_dir(&raft).unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some_and(|kind| kind == "raftlog") {
                fs::remove_file(path).unwrap();
            }
        }
        let missing = format!("the log in {} is missing", raft.display());
        assert!(found(folder.path()).unwrap_err().starts_with(&missing));
        fs::remove_dir_all(&raft).unwrap();
        let why = found(folder.path()).unwrap_err();
        assert!(why.starts_with(&missing) && why.contains("1-20.snap"), "{why}");
        fs::create_dir(&raft).unwrap();
        assert_eq!(found(folder.path()), Ok((20, 0, 0)));
    }

    #[test]
    fn two_processes_never_share_a_directory() {
        let folder = tempfile::tempdir().unwrap();
        let first = DataDir::open(folder.path()).unwrap();
        let why = found(folder.path()).unwrap_err();
        assert!(why.contains(&format!("in use by process {}", std::process::id())), "{why}");
        drop(first);
        assert!(found(folder.path()).is_ok());
    }

    #[test]
    fn a_lone_server_does_not_start_empty_after_losing_its_log() {
        let folder = tempfile::tempdir().unwrap();
        let (path, log) = (folder.path(), folder.path().join(log_store::FOLDER));
        fs::create_dir(path.join(keyring::FOLDER)).unwrap();
        assert_eq!(check_only_log(path), Ok(()), "keys were copied into a new directory");
        drop(DataDir::open(path).unwrap());
        assert_eq!(check_only_log(path), Ok(()));
        fs::remove_dir_all(&log).unwrap();
        assert!(check_only_log(path).unwrap_err().contains("is missing"));
        fs::create_dir(&log).unwrap();
        assert_eq!(check_only_log(path), Ok(()));
    }
}
